//! Runs the checks in the simulated world against a service that fails in every possible way.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex};

use ovid_agent::rng::Probability;
use ovid_agent::{
    Agent, Carries, CommandResult, Framing, HttpResponse, Input, NoMessage, Outbox, PortId, Stream,
};
use ovid_sim::{Carrier, Settings, World};

use super::*;
use crate::daemon::model::{Probe, Tls};

const PORT: PortId = PortId(1);
const SERVICE: &str = "192.0.2.1:80";
const TIMEOUT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(5);

struct Host {
    checks: Checks,
    announced: BTreeMap<String, Status>,
}

impl Agent for Host {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                let (interval, timeout, url) = (INTERVAL, TIMEOUT, format!("http://{SERVICE}/health"));
                let (headers, address) = (BTreeMap::new(), SERVICE.to_owned());
                let (method, body, command) = (String::new(), String::new(), vec!["check_web".to_owned()]);
                let (tls, no_redirects) = (Tls::default(), false);
                for probe in [
                    Probe::Http { url, method, headers, body, interval, timeout, tls, no_redirects },
                    Probe::Tcp { address, interval, timeout },
                    Probe::Script { command, interval, timeout },
                ] {
                    let (id, name, notes) = (probe.kind().to_owned(), String::new(), String::new());
                    let (service, status, deregister_after) = ("web".to_owned(), Status::Critical, None);
                    let check = CheckDefinition {
                        id,
                        name,
                        notes,
                        service,
                        status,
                        probe,
                        deregister_after,
                        thresholds: None,
                        alias: None,
                    };
                    self.checks.register(now, check).expect("valid");
                }
            }
            Input::Timeout => self.checks.timeout(now),
            Input::Computed { token, done } => assert!(self.checks.computed(now, token, &done)),
            Input::Outside(event) => drop(self.checks.network(now, &event)),
            _ => {}
        }
        while let Some(output) = self.checks.next_output() {
            match output {
                CheckOutput::Work { token, work } => out.compute(token, work),
                CheckOutput::Network(request) => out.outside(request),
                CheckOutput::Changed { id, check } => {
                    self.announced.insert(id, check.expect("none is deregistered").status);
                }
                CheckOutput::Command(command) => panic!("{command:?}"),
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.checks.deadline()
    }
}

/// How the service responds to requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    Answers(u16),
    /// Nothing is listening on the port.
    Stopped,
}

impl Service {
    fn status(self) -> Status {
        match self {
            Self::Answers(200) => Status::Passing,
            Self::Answers(429) => Status::Warning,
            _ => Status::Critical,
        }
    }
}

/// Repeatedly changes the service's behaviour. Each change is followed by a period in which connections break
/// and stall, and then by a period without faults, after which the announced statuses must be correct.
fn changes(seed: u64) {
    let mut rng = Rng::new(seed);
    let mut settings = Settings::new(rng.number(), Carrier::Stream);
    settings.on_the_way_bytes_max = 200;
    let mut world = World::new(settings);
    let exit = Arc::new(AtomicI32::new(0));
    let status = Arc::clone(&exit);
    world.run_commands_by(move |_, _| CommandResult::exited(status.load(Ordering::Relaxed), ""));
    let host = world.add(Host {
        checks: Checks::new(1 << 32..1 << 33, Rng::new(rng.number())),
        announced: BTreeMap::new(),
    });
    let answering = Arc::new(Mutex::new(Service::Stopped));
    let state = Arc::clone(&answering);
    world.answer_fetches_by(move |_, _| match *state.lock().expect("nothing panics") {
        Service::Answers(status) => Ok(HttpResponse::text("so").with_status(status)),
        Service::Stopped => Err("refused".to_owned()),
    });
    let mut service = Service::Stopped;
    for _ in 0..8 {
        let kinds = [200, 200, 429, 503].map(Service::Answers);
        let next = *rng.pick(&[&kinds[..], &[Service::Stopped]].concat()).expect("some");
        if next == Service::Stopped && service != next {
            world.outside(NetworkRequest::Shut { port: PORT });
        } else if next != Service::Stopped && service == Service::Stopped {
            let (at, stream) =
                (SERVICE.parse().expect("an address"), Stream { framing: Framing::Raw, tls: false });
            world.outside(NetworkRequest::Listen { port: PORT, at, carries: Carries::Stream(stream) });
        }
        service = next;
        *answering.lock().expect("nothing panics") = service;
        let code = i32::try_from(rng.below(3)).expect("small");
        exit.store(code, Ordering::Relaxed);
        for _ in 0..rng.below(200) {
            world.run_until(world.now() + Duration::from_millis(rng.between(1..=100)));
            let open = world.connections().next().map(|(id, _)| id);
            if let Some(id) = open.filter(|_| rng.chance(Probability::percent(50))) {
                world.stall_connection(id, Duration::from_millis(rng.between(1..=3000)));
            } else if let Some(id) = open {
                world.break_connection(id);
            }
        }
        // Wait for a run already in progress, the interval after it, and one more run.
        world.run_until(world.now() + TIMEOUT * 2 + INTERVAL + Duration::from_secs(1));
        let script =
            [Status::Passing, Status::Warning, Status::Critical][usize::try_from(code).expect("small")];
        let tcp = if service == Service::Stopped { Status::Critical } else { Status::Passing };
        let truth = [("http", service.status()), ("script", script), ("tcp", tcp)];
        let known = &world.agent(host).expect("it runs").announced;
        let truth = truth.map(|(id, status)| (id.to_owned(), status)).into();
        assert_eq!(*known, truth, "seed {seed}, {service:?} at {:?}", world.now());
    }
    assert!(world.connections().count() <= 2, "connections stay open");
    assert_eq!(world.wrong(), None);
}

#[test]
fn announced_statuses_converge_after_each_service_change() {
    (0..100).for_each(changes);
}
