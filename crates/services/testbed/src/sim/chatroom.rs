//! The scenarios for the chat room lab. They simulate server processes, their links, *masters* (clients that
//! send commands), and network and process faults. `checker.rs` describes the safety properties of the
//! message logs. After all faults are healed, two liveness properties must hold:
//!
//! - *alive*: within 8 s of simulated time, every server reports exactly the running servers as alive, and
//!   keeps doing so. The limit allows for four delays. A blocked stream may take as long to resume as its
//!   outage lasted (at most 3 s). An unanswered dial is abandoned after 3 s, a refused dial is retried within
//!   1 s, and a silent server is suspected after 0.8 s.
//! - *reach*: each server then sends one broadcast, which must reach every message log within 5 s.
//!
//! For servers on an overlay, the two limits are 30 s and 15 s.

mod checker;
mod masters;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::grid::{LINK_BASE_DEFAULT, MASTER_PORT_MIN};
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_sim::{Carrier, Delay, Fault, Outcome, Plan, Scenario};
use ovid_trace::Event;

use self::checker::{Checker, Failure, Instance, alive_ids};
use self::masters::Masters;
use crate::sim::servers::{
    Happening, Maker, Saboteur, Seen, ServerFaults, ServerWorld, Streams, lab, lab_addresses, overlay_lab,
};

/// How long all servers must keep reporting the correct membership. This is longer than the failure detection
/// timeout.
const STABLE_FOR: Duration = Duration::from_millis(1500);
/// The interval between checks after healing.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The time between two steps.
const PACE: Delay = Delay::LongTailed { shortest: Duration::ZERO, usual_excess: Duration::from_millis(4) };
/// Each server starts at a random time within this initial period.
const STARTS_WITHIN: Duration = Duration::from_millis(300);

/// The scenario `chatroom`: servers connected in a full mesh.
#[derive(Clone, Copy, Debug, Default)]
pub struct Chatroom;

/// The scenario `overlay-chatroom`: servers that communicate through an overlay. It checks the same
/// properties as `chatroom`, except *gap* (no message is lost while a link is up), because message loss on an
/// overlay does not depend on a single link.
#[derive(Clone, Copy, Debug, Default)]
pub struct OverlayChatroom;

/// How the servers of a run are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Topology {
    Complete,
    Overlay,
}

impl Topology {
    /// How soon after healing every server must report the correct membership.
    fn alive_timeout(self) -> Duration {
        match self {
            Self::Complete => Duration::from_secs(8),
            // An overlay needs longer. If all other servers have forgotten a live server, they rediscover it
            // only at its next refresh (periodic heartbeat). If a server's death was not announced, they
            // forget it only after three refresh intervals.
            Self::Overlay => Duration::from_secs(30),
        }
    }

    /// How soon the final broadcasts must reach all logs.
    fn reach_timeout(self) -> Duration {
        match self {
            Self::Complete => Duration::from_secs(5),
            // If a message is lost permanently, the receiver holds back that sender's later messages until it
            // gives up and skips the lost one. This may happen several times in a row.
            Self::Overlay => Duration::from_secs(15),
        }
    }

    fn maker(self, n: u16) -> Maker {
        // A paused server does not notice that short-lived masters have left, so they still count against its
        // connection limit. Raise the limit so that it is never reached.
        const MASTERS_MAX: usize = 10_000;
        match self {
            Self::Complete => lab(n, |settings| settings.server.masters_max = MASTERS_MAX),
            Self::Overlay => overlay_lab(n, |settings, setup| {
                settings.server.masters_max = MASTERS_MAX;
                setup.options.shuffle_period = Duration::from_secs(1);
                setup.options.keep_alive = Duration::from_millis(200);
                setup.options.probe_period = Duration::from_secs(1);
                setup.options.timeout = Duration::from_secs(1);
            }),
        }
    }
}

impl Scenario for Chatroom {
    fn name(&self) -> &'static str {
        "chatroom"
    }

    fn about(&self) -> &'static str {
        "whole chatroom servers over byte streams: FIFO order, no duplicates, no loss while a link is up, \
         failure detection"
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        // Lab servers have no disk, so there are no torn writes.
        carrier.faults().into_iter().filter(|fault| *fault != Fault::Torn).collect()
    }

    fn servers_max(&self) -> u32 {
        u32::from(MASTER_PORT_MIN - LINK_BASE_DEFAULT)
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        Run::new(plan, Topology::Complete, trace, None).run()
    }
}

impl Scenario for OverlayChatroom {
    fn name(&self) -> &'static str {
        "overlay-chatroom"
    }

    fn about(&self) -> &'static str {
        "whole chatroom servers on an overlay: FIFO order, no duplicates, failure detection, eventual \
         delivery"
    }

    fn default_plan(&self) -> Plan {
        Plan { servers: 9, ..Chatroom.default_plan() }
    }

    fn carriers(&self) -> &'static [Carrier] {
        Chatroom.carriers()
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        Chatroom.faults(carrier)
    }

    fn servers_max(&self) -> u32 {
        Chatroom.servers_max()
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        Run::new(plan, Topology::Overlay, trace, None).run()
    }
}

/// The state of one simulation run.
struct Run<'a> {
    plan: &'a Plan,
    topology: Topology,
    n: u16,
    world: ServerWorld,
    checker: Checker,
    masters: Masters,
    faults: ServerFaults,
    pace: Rng,
    acts: Rng,
    starts: Vec<(Time, u16)>,
    step: u64,
    trace: Option<&'a mut Vec<Event>>,
}

impl<'a> Run<'a> {
    fn new(
        plan: &'a Plan,
        topology: Topology,
        trace: Option<&'a mut Vec<Event>>,
        saboteur: Option<Box<dyn Saboteur>>,
    ) -> Self {
        let n = u16::try_from(plan.servers).expect("the plan was validated");
        let mut rng = Rng::new(plan.seed);
        let streams = streams(&mut rng.fork());
        let mut world = ServerWorld::new(lab_addresses(n), streams, rng.number(), topology.maker(n));
        world.watch();
        if let Some(saboteur) = saboteur {
            world.sabotage(saboteur);
        }
        let (pace, acts) = (rng.fork(), rng.fork());
        let faults = ServerFaults::new(plan, n, rng.fork());
        let starts =
            (0..n).map(|id| (Time::ZERO + rng.duration(Duration::ZERO, STARTS_WITHIN), id)).collect();
        let (checker, masters) = (Checker::new(topology == Topology::Complete), Masters::default());
        Self { plan, topology, n, world, checker, masters, faults, pace, acts, starts, step: 0, trace }
    }

    fn run(mut self) -> Outcome {
        let result = self.steps().and_then(|()| self.settle());
        self.world.outcome(result, self.step, self.checker.delivered())
    }

    /// Runs the steps with commands and faults.
    fn steps(&mut self) -> Result<(), Failure> {
        while self.step < self.plan.steps {
            let wait = PACE.draw(&mut self.pace);
            self.run_for(wait)?;
            if let Some(id) = self.faults.step(&mut self.world) {
                self.masters.crash(&mut self.world, id);
            }
            self.observe()?;
            let mut rng = self.acts.fork();
            let checker = &self.checker;
            self.masters.act(&mut self.world, &mut rng, |instance| checker.log_bytes(instance));
            self.observe()?;
            self.step += 1;
        }
        Ok(())
    }

    /// Heals all faults and checks the liveness properties.
    fn settle(&mut self) -> Result<(), Failure> {
        for (at, _) in &mut self.starts {
            *at = self.world.now();
        }
        self.start_due();
        self.observe()?;
        self.faults.heal(&mut self.world);
        self.observe()?;
        let mut stable_since = None;
        let limit = self.topology.alive_timeout();
        let deadline = self.world.now() + limit;
        while stable_since.is_none_or(|since| self.world.now().since(since) < STABLE_FOR) {
            self.run_for(CHECK_INTERVAL)?;
            match self.find_wrong_membership() {
                None => drop(stable_since.get_or_insert(self.world.now())),
                Some(what) if self.world.now() >= deadline => {
                    return Err(("alive", format!("{what}, {limit:?} after all faults have ended")));
                }
                Some(_) => stable_since = None,
            }
        }
        let mut rng = self.acts.fork();
        let messages = self.masters.broadcast_everywhere(&mut self.world, &mut rng);
        let deadline = self.world.now() + self.topology.reach_timeout();
        while let Some(missing) = self.not_reached(&messages) {
            if self.world.now() >= deadline {
                return Err(("reach", missing));
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Advances time, healing faults as they become due, and runs the checker after every event.
    fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let until = self.world.now() + duration;
        loop {
            let start = self.starts.iter().map(|(at, _)| *at).min();
            let limit = [self.faults.next_repair(), start].into_iter().flatten().fold(until, Time::min);
            while self.world.advance(limit) {
                self.observe()?;
            }
            let started = self.start_due();
            if !self.faults.repair_due(&mut self.world) && !started && limit == until {
                return Ok(());
            }
            self.observe()?;
        }
    }

    /// Starts the servers that are due, and returns whether there were any.
    fn start_due(&mut self) -> bool {
        let now = self.world.now();
        let due: Vec<u16> = self.starts.iter().filter(|(at, _)| *at <= now).map(|(_, id)| *id).collect();
        self.starts.retain(|(at, _)| *at > now);
        for id in &due {
            self.world.start(*id);
        }
        !due.is_empty()
    }

    /// Passes the new events to the checker, and checks the logs that may have changed.
    fn observe(&mut self) -> Result<(), Failure> {
        loop {
            let happenings = self.world.take_happenings();
            let mut touched = SortedSet::new();
            for happening in &happenings {
                if let Some(trace) = &mut self.trace {
                    trace.push(happening.event());
                }
                if self.on_event(happening) {
                    touched.insert(happening.server);
                }
            }
            for id in touched {
                self.check_log(id)?;
            }
            for (instance, connection, answer) in self.masters.read(&mut self.world) {
                self.checker.answered(instance, connection, self.n, &answer)?;
            }
            // Handling an event can cause more events, as when a master connects to a server that has just
            // started. Repeat until there are none.
            if happenings.is_empty() {
                return Ok(());
            }
        }
    }

    /// Passes an event to the checker. Returns whether the server's log may have changed.
    fn on_event(&mut self, happening: &Happening) -> bool {
        let id = happening.server;
        match &happening.what {
            Seen::Started { incarnation } => {
                let instance = Instance { server: id, incarnation: *incarnation };
                self.checker.started(instance);
                self.masters.started(&mut self.world, instance);
            }
            Seen::Crashed => {
                self.checker.crashed(id);
                self.masters.crashed(id);
                self.faults.crashed(id, happening.at);
            }
            Seen::Up { peer, peer_incarnation, connection } => {
                let peer = Instance { server: *peer, incarnation: *peer_incarnation };
                self.checker.up(id, peer, *connection);
            }
            Seen::Down { peer, connection, .. } => self.checker.down(id, *peer, *connection),
            Seen::Read { from, connection, line } => {
                if from.is_none() {
                    self.checker.command(id, *connection, line);
                }
                return true;
            }
            Seen::Paused
            | Seen::Resumed
            | Seen::Wrote { .. }
            | Seen::Traced(_)
            | Seen::Parted { .. }
            | Seen::Healed { .. } => {}
        }
        false
    }

    fn check_log(&mut self, id: u16) -> Result<(), Failure> {
        if !self.world.runs(id) {
            return Ok(());
        }
        let answer = self.world.ask_inside(id, "get");
        let settled = self.masters.are_read(&self.world, id);
        self.checker.log(self.instance(id), &answer, settled)
    }

    fn instance(&self, id: u16) -> Instance {
        Instance { server: id, incarnation: self.world.incarnation(id) }
    }

    /// Finds a server that does not report exactly the running servers as alive, and describes the mismatch.
    fn find_wrong_membership(&mut self) -> Option<String> {
        let running = self.world.running();
        running.iter().find_map(|id| {
            let answer = self.world.ask_inside(*id, "alive").concat();
            let reported = alive_ids(answer.trim_ascii_end());
            let instance = self.instance(*id);
            (reported.as_ref() != Some(&running))
                .then(|| format!("{instance} reports {reported:?} as alive, but {running:?} are running"))
        })
    }

    /// Finds a server whose log lacks one of `messages`, and describes the omission.
    fn not_reached(&self, messages: &[Vec<u8>]) -> Option<String> {
        self.world.running().into_iter().find_map(|id| {
            let instance = self.instance(id);
            let missing = messages.iter().find(|message| !self.checker.has(instance, message))?;
            Some(format!("{instance} lacks {:?}", String::from_utf8_lossy(missing)))
        })
    }
}

/// Draws random stream settings: usually LAN delays, sometimes WAN delays, and sometimes very small buffers.
pub fn streams(rng: &mut Rng) -> Streams {
    let usual = Streams::default();
    let delay = match rng.below(4) {
        0 => Delay::uniform_ms(1, 30),
        1 => Delay::LongTailed {
            shortest: Duration::from_micros(50),
            usual_excess: Duration::from_micros(100),
        },
        _ => usual.delay,
    };
    let pipe_bytes = *rng.pick(&[256 * 1024, 256 * 1024, 4096, 400]).expect("the list is not empty");
    let short_reads = Probability::percent(*rng.pick(&[0, 10, 50]).expect("the list is not empty"));
    Streams { delay, pipe_bytes, short_reads, ..usual }
}
