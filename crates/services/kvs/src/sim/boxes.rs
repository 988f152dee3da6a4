//! The `boxes` scenario, which simulates entire server processes (boxes), including their links, disks and
//! ports. Three boxes run a key-value store on a replicated log. Each further box runs a client of the store.
//! One simulated user drives each client, either through the control port or through the line-based or HTTP
//! port of a `gate` agent.
//!
//! Checked properties:
//! - *linearizable*: users get the responses that a single store executing one command at a time would give.
//! - *answered*: no user gets a response without having sent a command.
//! - *served*: within 30 s of simulated time after the last fault, every user whose box is running can read
//!   every key. The limit allows 3 s for a blocked stream to resume (the delay can be as long as the outage
//!   that blocked it), 3 s for a connection attempt to time out, and 10 s for bootstrapping a log without its
//!   third member.
//!
//! In `boxes-growing`, one configuration entry describes the whole store, and an operator keeps changing that
//! entry (see the module `growth`). That scenario also checks *moved*: within the same 30 s, all keys and
//! replicas end up where the final configuration places them.

mod gate;
mod growth;
#[cfg(test)]
mod tests;
mod users;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::Registry;
use ovid_agent::rng::Rng;
use ovid_server::config::{self, Configuration, Format};
use ovid_sim::{Carrier, Delay, Fault, Outcome, Plan, Scenario, UNDECIDED};
use ovid_testbed::sim::chatroom;
use ovid_testbed::sim::servers::{Happening, Seen, ServerFaults, ServerWorld, box_addresses, boxes};
use ovid_trace::Event;
use serde_json::{Map, Value, json};

use self::gate::Gate;
use self::growth::Growth;
use self::users::{Failure, Users};

/// The number of store boxes. The client boxes are numbered after them.
const STORES: u16 = 3;
/// The number of keys. It is small so that users contend for them.
const KEYS: u64 = 4;
/// The time limit for every user to read every key after all faults have been healed.
const SERVED_LIMIT: Duration = Duration::from_secs(30);
/// The interval between commands after healing.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum delay between starting one box and the next.
const STARTS_APART: Duration = Duration::from_millis(100);

/// The scenario `boxes`.
#[derive(Clone, Copy, Debug, Default)]
pub struct BoxesScenario;

impl Scenario for BoxesScenario {
    fn name(&self) -> &'static str {
        "boxes"
    }

    fn about(&self) -> &'static str {
        "whole boxes over byte streams: three with a replicated key-value store (servers 0 to 2), and one \
         for each of its users"
    }

    fn default_plan(&self) -> Plan {
        let defaults = chatroom::Chatroom.default_plan();
        Plan { servers: 6, faults: self.faults(defaults.carrier), ..defaults }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn servers_max(&self) -> u32 {
        1000
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        Run::new(plan, registry(), false, trace).run()
    }
}

/// The scenario `boxes-growing`.
#[derive(Clone, Copy, Debug, Default)]
pub struct GrowingScenario;

impl Scenario for GrowingScenario {
    fn name(&self) -> &'static str {
        "boxes-growing"
    }

    fn about(&self) -> &'static str {
        "whole boxes with a key-value store (servers 0 to 5) whose shards, replicas and boxes change by \
         reloads, and one box for each of its users"
    }

    fn default_plan(&self) -> Plan {
        Plan { servers: u32::from(growth::BOXES) + 2, ..BoxesScenario.default_plan() }
    }

    fn carriers(&self) -> &'static [Carrier] {
        BoxesScenario.carriers()
    }

    fn servers_max(&self) -> u32 {
        100
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        Run::new(plan, registry(), true, trace).run()
    }
}

/// The agent types used in this scenario.
fn registry() -> Registry {
    crate::registry().with::<Gate>("gate")
}

/// The state of one simulation run.
struct Run<'a> {
    plan: &'a Plan,
    world: ServerWorld,
    users: Users,
    growth: Option<Growth>,
    faults: ServerFaults,
    pace: Rng,
    acts: Rng,
    step: u64,
    trace: Option<&'a mut Vec<Event>>,
}

impl<'a> Run<'a> {
    /// Starts the boxes, using the agent types in `registry`.
    fn new(plan: &'a Plan, registry: Registry, grows: bool, trace: Option<&'a mut Vec<Event>>) -> Self {
        let stores = if grows { growth::BOXES } else { STORES };
        let clients =
            u16::try_from(plan.servers).expect("the plan was checked").saturating_sub(stores).max(1);
        let mut rng = Rng::new(plan.seed);
        let streams = chatroom::streams(&mut rng.fork());
        let growth = grows.then(|| Growth::new(clients, rng.fork()));
        let file = match &growth {
            Some(growth) => Rc::clone(&growth.file),
            None => Rc::new(configuration(clients, &registry, &mut rng.fork()).into()),
        };
        let configuration = file.borrow().clone();
        let (addresses, tracing) = (box_addresses(&configuration), trace.is_some());
        let maker = boxes(configuration, registry, move |settings, setup| {
            setup.configuration = file.borrow().clone();
            settings.tracing = tracing;
            // Raise the limit on control sessions. While a box is paused, it cannot notice that short-lived
            // sessions have closed, so they count towards the limit.
            settings.masters_max = 10_000;
        });
        let mut world = ServerWorld::new(addresses, streams, rng.number(), maker);
        if tracing {
            world.watch();
        }
        // Use slow disks, so that crashes often happen between a write and its sync.
        world.set_disks(Delay::uniform_ms(0, 20), plan.faults.contains(&Fault::Torn));
        let mut starts = rng.fork();
        for id in 0..stores + clients {
            world.start(id);
            world.run_for(starts.duration(Duration::ZERO, STARTS_APART));
        }
        let users = Users::new(&mut world, stores, clients);
        let (pace, acts) = (rng.fork(), rng.fork());
        // Network faults also affect the users' machines.
        let faults = ServerFaults::new(plan, stores + 2 * clients, rng.fork());
        Self { plan, world, users, growth, faults, pace, acts, step: 0, trace }
    }

    fn run(mut self) -> Outcome {
        let result = self.steps().and_then(|()| self.settle());
        self.world.outcome(result, self.step, self.users.answers())
    }

    /// Runs the plan's steps, each of which may send commands and inject faults.
    fn steps(&mut self) -> Result<(), Failure> {
        while self.step < self.plan.steps {
            let wait = PACE.draw(&mut self.pace);
            self.run_for(wait)?;
            if let Some(id) = self.faults.step(&mut self.world) {
                self.world.kill(id);
                self.faults.crashed(id, self.world.now());
            }
            let mut rng = self.acts.fork();
            self.users.act(&mut self.world, self.step, &mut rng);
            if let Some(growth) = &mut self.growth {
                growth.step(&mut self.world);
            }
            self.observe()?;
            self.step += 1;
        }
        Ok(())
    }

    /// Heals all faults, then checks that every user can read every key.
    fn settle(&mut self) -> Result<(), Failure> {
        self.faults.heal(&mut self.world);
        self.observe()?;
        self.finish_growth()?;
        self.users.begin_reading_all();
        let give_up = self.world.now() + SERVED_LIMIT;
        let mut rng = self.acts.fork();
        while let Some(unserved) = self.users.read_all(&mut self.world, &mut rng) {
            if self.world.now() >= give_up {
                return Err(("served", format!("{SERVED_LIMIT:?} after all faults have ended, {unserved}")));
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        self.users.check(true)?;
        self.users.undecided().map_or(Ok(()), |what| Err((UNDECIDED, format!("linearizable: {what}"))))
    }

    fn finish_growth(&mut self) -> Result<(), Failure> {
        let Some(mut growth) = self.growth.take() else { return Ok(()) };
        // Wait for the reloads in flight. Each has its own connection, so an earlier reload could otherwise
        // arrive after the final reload and undo it.
        let give_up = self.world.now() + SERVED_LIMIT;
        self.run_for(CHECK_INTERVAL * 10)?;
        while growth.is_reloading(&mut self.world) {
            if self.world.now() >= give_up {
                return Err(("moved", format!("a reload has had no response for {SERVED_LIMIT:?}")));
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        growth.finish(&mut self.world);
        let give_up = self.world.now() + SERVED_LIMIT;
        loop {
            self.run_for(CHECK_INTERVAL * 10)?;
            let Some(pending) = growth.pending(&mut self.world) else { return Ok(()) };
            if self.world.now() >= give_up {
                return Err(("moved", format!("{SERVED_LIMIT:?} after all faults have ended: {pending}")));
            }
        }
    }

    /// Advances time, healing faults as they expire and delivering responses to the users.
    fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let until = self.world.now() + duration;
        loop {
            let limit = self.faults.next_repair().map_or(until, |at| at.min(until));
            while self.world.advance(limit) {
                self.observe()?;
            }
            if !self.faults.repair_due(&mut self.world) && limit == until {
                return Ok(());
            }
            self.observe()?;
        }
    }

    fn observe(&mut self) -> Result<(), Failure> {
        if let Some(trace) = &mut self.trace {
            // Leave out box starts and link changes, because they already appear in the boxes' own traces.
            let is_new =
                |what: &Seen| !matches!(what, Seen::Started { .. } | Seen::Up { .. } | Seen::Down { .. });
            let happenings = self.world.take_happenings();
            trace.extend(happenings.iter().filter(|it| is_new(&it.what)).map(Happening::event));
        }
        self.users.read(&mut self.world)
    }
}

/// The time between two steps.
const PACE: Delay = Delay::uniform_ms(0, 40);

/// The address of a box.
fn address(id: u16) -> SocketAddr {
    SocketAddr::new(ip(FIRST_BOX, id), 4000)
}

fn ip(first: u32, number: u16) -> IpAddr {
    Ipv4Addr::from(first + u32::from(number)).into()
}

/// The addresses of the first box and of the first user's machine: 10.0.0.1 and 10.1.0.1.
const FIRST_BOX: u32 = 0x0A00_0001;
const FIRST_USER: u32 = 0x0A01_0001;

/// Builds the configuration with the stores and `clients` clients.
fn configuration(clients: u16, registry: &Registry, rng: &mut Rng) -> Configuration {
    let names: Vec<String> = (0..STORES).map(|id| format!("store-{id}")).collect();
    let mut attrs = store_attrs(clients, rng);
    attrs["log"]["members"] = json!(names);
    let mut entries = Map::new();
    for (id, name) in (0..).zip(&names) {
        entries.insert(name.clone(), json!({"type": "kvs", "box": address(id), "attrs": attrs}));
    }
    let routes = names.iter().map(|name| (format!("kvs-{name}"), json!({name: 1})));
    add_clients(&mut entries, STORES..STORES + clients, &routes.collect());
    read(entries, registry)
}

fn store_attrs(clients: u16, rng: &mut Rng) -> Value {
    // In two thirds of the runs, logs are compacted so early that a box which was down for a while must
    // install another box's snapshot.
    let (compact_bytes, keep_after_ms) = ([400, 2_000, 1_000_000][rng.index(3)], [20, 200][rng.index(2)]);
    // Keep the session limit low, so that client restarts cause evictions.
    json!({"clients": clients + 2, "log": {"compact_bytes": compact_bytes, "keep_after_ms": keep_after_ms}})
}

/// Adds two agents to each of `boxes`: a client with `routes`, and the client's gate.
fn add_clients(entries: &mut Map<String, Value>, boxes: Range<u16>, routes: &Value) {
    for id in boxes {
        let mut add = |name: String, kind: &str, attrs: Value, routes: &Value| {
            entries.insert(name, json!({"type": kind, "box": address(id), "attrs": attrs, "routes": routes}));
        };
        // Use a short timeout, so that clients give up occasionally and some commands have an unknown
        // outcome.
        let retry_policy = json!({"retry_ms": 100, "retry_ms_max": 500, "give_up_ms": 2000});
        add(client_name(id), "client", retry_policy, routes);
        add(
            format!("gate-{id}"),
            "gate",
            json!({"at": address(id).ip()}),
            &json!({"app": {client_name(id): 1}}),
        );
    }
}

fn read(entries: Map<String, Value>, registry: &Registry) -> Configuration {
    config::read(&Value::Object(entries).to_string(), Format::Json, registry).expect("a valid configuration")
}

/// The name of the client on a box.
fn client_name(id: u16) -> String {
    format!("client-{id}")
}
