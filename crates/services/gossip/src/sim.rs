//! The `gossip-daemon` scenario: daemons with services and event handlers, and client programs that register
//! services, publish events and look up services.
//!
//! Checked properties:
//! - *once*: between a start and the next crash, a daemon runs its event handler at most once per event.
//! - *agree*: within 60 s of simulated time after the last fault, all daemons list the same members, all
//!   alive, and the same services.
//!   In each phase of the fault `restarts`, the running daemons list exactly each other as alive.
//! - *kept*: an acknowledged service registration persists until a program deregisters the service. An
//!   acknowledged TTL report persists until the next report.

pub(crate) mod experiments;
pub mod keys;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Calendar;
use ovid_agent::{Attrs, CommandResult, Configure as _, HostCommand, HttpRequest, Peer, Setup};
use ovid_sim::driver::{Service, run_service};
use ovid_sim::world::address_of;
use ovid_sim::{
    Carrier, Checker, Delay, FailureModel, Fault, Outcome, Plan, Quorum, Scenario, Settings, World,
};
use ovid_trace::Event;
use serde_json::{Value, json};

use crate::daemon::model::Probe;
use crate::daemon::{Gossip, Key};

/// The port for gossip between daemons, and the HTTP port for clients.
const PORT: u16 = 7946;
const HTTP: u16 = 8080;
/// The number of distinct service names. It is small so that programs often change the same service.
const NAMES: u64 = 3;
/// The id of a TTL check that every daemon has. Its TTL is longer than any run.
const JOB: &str = "job";

#[derive(Clone, Copy, Debug, Default)]
pub struct GossipDaemon;

impl Scenario for GossipDaemon {
    fn name(&self) -> &'static str {
        "gossip-daemon"
    }

    fn about(&self) -> &'static str {
        "gossip daemons with services and event handlers, and client programs that use them over HTTP"
    }

    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Stream;
        let (faults, failure_model) = (self.faults(carrier), FailureModel::Rst);
        Plan { servers: 7, seed: 1, faults, steps: 300, carrier, failure_model, wire: false }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        let of_datagrams = [Fault::Loss, Fault::Duplicate, Fault::Reorder];
        carrier.faults().into_iter().chain(of_datagrams).filter(|fault| *fault != Fault::Torn).collect()
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Daemons::default(), plan, trace)
    }
}

/// The scenario's workload.
#[derive(Default)]
struct Daemons {
    members: u32,
    events: u64,
    /// Whether daemons start without `--join`, as they do in the phases of the fault `restarts`.
    omits_join: bool,
    handled: Arc<Mutex<Handled>>,
}

/// The handler invocations so far.
#[derive(Default)]
struct Handled {
    /// How often each daemon has started.
    starts: SortedMap<Peer, u64>,
    /// Each handled event as (daemon, the daemon's start count, event number).
    events: SortedSet<(Peer, u64, u64)>,
    repeated: Option<(Peer, u64)>,
}

impl Service for Daemons {
    type Agent = Gossip;

    fn make(&mut self, peer: Peer, seed: u64) -> Gossip {
        let at = |peer: Peer| SocketAddr::new(address_of(peer), PORT);
        let key = Key::new([7; 32]).to_text();
        let join = if self.omits_join { Vec::new() } else { vec![at(Peer(0)), at(Peer(1))] };
        let attrs = json!({
            "name": peer.to_string(),
            "rack": (peer.0 % 2).to_string(),
            "http": [format!("127.0.0.1:{HTTP}")],
            "admit_all": true,
            "handlers": ["user=handle"],
            "checks": [{
                "id": JOB,
                "name": JOB,
                "status": "warning",
                "probe": Probe::Ttl { ttl: Duration::from_hours(24) },
            }],
            "overlays": [{
                "at": at(peer),
                "key": key,
                "join": join,
            }],
        });
        let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
        let mut handled = self.handled.lock().unwrap_or_else(PoisonError::into_inner);
        let starts = handled.starts.entry(peer).or_default();
        *starts += 1;
        // Set the clock back by up to two seconds, because a host's clock may be behind after a restart.
        let calendar = Calendar::new(1_700_000_000_000 - *starts % 3 * 1000);
        let id = peer.to_string();
        let mut setup = Setup::new(&id, &attrs, &[], seed).with_calendar(calendar);
        Gossip::configure(&mut setup).expect("nothing is missing")
    }

    fn build(&mut self, world: &mut World<Gossip>, plan: &Plan) {
        self.members = plan.servers;
        let handled = Arc::clone(&self.handled);
        world.run_commands_by(move |peer, command| {
            let mut handled = handled.lock().unwrap_or_else(PoisonError::into_inner);
            let life = handled.starts.get(&peer).copied().unwrap_or(0);
            if let Some(event) = event_of(command)
                && !handled.events.insert((peer, life, event))
            {
                handled.repeated = Some((peer, event));
            }
            CommandResult::exited(0, "")
        });
        for peer in (0..plan.servers).map(Peer) {
            let agent = self.make(peer, world.seed_for(peer));
            world.add(agent);
            world.give_log(peer);
        }
    }

    fn act(&mut self, world: &mut World<Gossip>, _: u64, rng: &mut Rng) {
        let peer = Peer(u32::try_from(rng.below(u64::from(self.members))).expect("few"));
        let name = format!("service{}", rng.below(NAMES));
        let request = match rng.below(12) {
            0..4 => {
                self.events += 1;
                let target = format!("/api/event/{peer}?coalesce=false");
                HttpRequest::new("POST", &target).with_body(self.events.to_string())
            }
            4..7 => {
                let port = rng.between(1..=65_535);
                let check = json!({ "TTL": "1h", "Status": "passing" });
                let service = json!({ "Name": name, "Port": port, "Check": check });
                HttpRequest::new("PUT", "/v1/agent/service/register").with_json(&service)
            }
            7 => HttpRequest::new("PUT", &format!("/v1/agent/service/deregister/{name}")),
            8 => HttpRequest::new("PUT", &format!("/v1/agent/check/pass/{JOB}")),
            9 => HttpRequest::new("PUT", &format!("/v1/agent/check/fail/{JOB}")),
            _ => HttpRequest::new("GET", &format!("/v1/health/service/{name}?passing")),
        };
        world.request(peer, HTTP, request);
    }

    fn last_act(&mut self, world: &mut World<Gossip>) {
        for peer in (0..self.members).map(Peer) {
            world.request(peer, HTTP, HttpRequest::new("GET", "/api/members"));
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Gossip>>> {
        vec![Box::new(Once(Arc::clone(&self.handled))), Box::new(Kept::default()), Box::new(Agree)]
    }

    fn quorums(&self, world: &World<Gossip>) -> Vec<Quorum> {
        vec![Quorum::any(2, world.peers())]
    }

    fn begin_phase(&mut self, _: &mut World<Gossip>, _: u64) {
        self.omits_join = true;
    }

    fn check_phase(&mut self, world: &mut World<Gossip>) -> Result<(), String> {
        Agree.settled(world)
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 300)
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(60)
    }

    fn settings(&self, plan: &Plan) -> Settings {
        Settings { syncing: Delay::uniform_ms(0, 20), ..Settings::of(plan) }
    }
}

/// The event number in a handler's input.
fn event_of(command: &HostCommand) -> Option<u64> {
    std::str::from_utf8(&command.input).ok()?.trim().parse().ok()
}

/// Checks the property *once*.
struct Once(Arc<Mutex<Handled>>);

impl Checker<Gossip> for Once {
    fn name(&self) -> &'static str {
        "once"
    }

    fn check(&mut self, _: &World<Gossip>) -> Result<(), String> {
        match self.0.lock().unwrap_or_else(PoisonError::into_inner).repeated {
            Some((peer, event)) => Err(format!("daemon {peer} has handled event {event} twice")),
            None => Ok(()),
        }
    }
}

/// Checks the property *kept*.
#[derive(Default)]
struct Kept {
    services: SortedMap<(Peer, String), Registration>,
}

/// What the client programs know about one service, or about the check [`JOB`].
#[derive(Default)]
struct Registration {
    /// The number of changes that have no response yet.
    open: usize,
    /// Whether changes overlapped, so that their order is unknown.
    ambiguous: bool,
    /// The check's status or the service's port after the last change. It is null after a deregistration, and
    /// `None` if it is unknown.
    value: Option<Value>,
}

impl Checker<Gossip> for Kept {
    fn name(&self) -> &'static str {
        "kept"
    }

    fn check(&mut self, world: &World<Gossip>) -> Result<(), String> {
        for sent in &world.happened().requests {
            let Some((name, _)) = change_of(&sent.request) else { continue };
            let service = self.services.entry((sent.to, name)).or_default();
            service.ambiguous = service.open > 0;
            service.open += 1;
            service.value = None;
        }
        for reply in &world.happened().replies {
            let Some((name, value)) = change_of(&reply.to.request) else { continue };
            let service = self.services.entry((reply.to.to, name)).or_default();
            service.open = service.open.saturating_sub(1);
            let is_done = reply.response().is_some_and(|response| response.status == 200);
            // A request that got no success response may nevertheless have taken effect.
            service.ambiguous |= !is_done;
            service.value = (is_done && service.open == 0 && !service.ambiguous).then_some(value);
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<Gossip>) -> Result<(), String> {
        for ((peer, name), service) in &self.services {
            let Some(value) = &service.value else { continue };
            let Some(directory) = world.agent(*peer).and_then(Gossip::directory) else { continue };
            let known = if name == JOB {
                json!(directory.check(directory.own(), JOB).map(|check| check.status))
            } else {
                json!(directory.service(directory.own(), name).map(|found| found.service.port))
            };
            if known != *value {
                return Err(format!("{name} of daemon {peer} has the value {known} instead of {value}"));
            }
        }
        Ok(())
    }
}

/// The name of the service or check that a request changes, and its new [`Registration::value`].
fn change_of(request: &HttpRequest) -> Option<(String, Value)> {
    if let Some(report) = request.path.strip_prefix("/v1/agent/check/") {
        return Some((
            JOB.to_owned(),
            json!(if report.starts_with("pass") { "passing" } else { "critical" }),
        ));
    }
    if let Some(name) = request.path.strip_prefix("/v1/agent/service/deregister/") {
        return Some((name.to_owned(), Value::Null));
    }
    let is_registration = request.path == "/v1/agent/service/register";
    let service: Value = serde_json::from_slice(&request.body).ok().filter(|_| is_registration)?;
    Some((service["Name"].as_str()?.to_owned(), service["Port"].clone()))
}

/// Checks the property *agree*.
struct Agree;

impl Checker<Gossip> for Agree {
    fn name(&self) -> &'static str {
        "agree"
    }

    fn settled(&mut self, world: &World<Gossip>) -> Result<(), String> {
        let members = world.peers().filter(|peer| world.is_alive(*peer)).count();
        let mut digests = SortedMap::new();
        for peer in world.peers() {
            let Some(daemon) = world.agent(peer) else { continue };
            let (alive, digest) = daemon.view();
            if alive != members {
                return Err(format!("daemon {peer} lists {alive} live members instead of {members}"));
            }
            digests.entry(digest).or_insert(peer);
        }
        match digests.len() {
            0 | 1 => Ok(()),
            _ => Err(format!("daemons {:?} have different views", digests.values().collect::<Vec<_>>())),
        }
    }
}
