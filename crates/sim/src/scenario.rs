//! Scenarios, the plan of a simulated run, and its outcome.

use std::collections::BTreeSet;

use ovid_trace::Event;

use crate::Exploration;

/// The kind of network that carries the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// Ordered links that lose nothing while they are up. They can break, stall and delay messages.
    Stream,
    /// Single messages, which may be lost, duplicated and reordered.
    Datagram,
}

/// How live servers detect that a peer has died.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureModel {
    /// Every live neighbour detects it at once, as from a reset of its connection.
    Rst,
    /// Each neighbour detects it only when it next sends to that peer.
    Send,
}

impl Carrier {
    /// The name by which the command line calls it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::Datagram => "datagram",
        }
    }

    /// The faults that this carrier can simulate.
    pub fn faults(self) -> BTreeSet<Fault> {
        let of_the_carrier = match self {
            Self::Stream => [Fault::Break, Fault::Stall].as_slice(),
            Self::Datagram => &[Fault::Loss, Fault::Duplicate, Fault::Reorder],
        };
        let of_servers = [Fault::Partition, Fault::OneWay, Fault::Pause, Fault::Crash, Fault::Torn];
        of_the_carrier.iter().copied().chain(of_servers).collect()
    }
}

impl FailureModel {
    /// The name by which the command line calls it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rst => "rst",
            Self::Send => "send",
        }
    }
}

/// A kind of fault that may occur in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Messages are lost (datagram only).
    Loss,
    /// Messages are delivered twice (datagram only).
    Duplicate,
    /// Messages are reordered (datagram only).
    Reorder,
    /// Links break and are connected again (stream only).
    Break,
    /// Links deliver nothing for a while (stream only).
    Stall,
    /// The network is partitioned between two groups of servers.
    Partition,
    /// A partition in one direction only.
    OneWay,
    /// Servers are paused for a while.
    Pause,
    /// Servers crash and restart with what their disk kept.
    Crash,
    /// Torn writes: a crash keeps a part of the data that was not synced.
    Torn,
    /// Data on the disk changes while its server is down, or the disk is replaced by an empty one. Only for
    /// services that implement a log themselves.
    Damage,
    /// A disk fails until its server restarts. Only for services that implement a log themselves.
    DiskError,
    /// Each server's clock runs at its own rate.
    Drift,
}

/// The parameters of one run. The same plan always gives the same run.
///
/// What is drawn for a step does not depend on `steps`. A plan with fewer steps is therefore a prefix of one
/// with more steps, followed by healing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The number of servers or agents.
    pub servers: u32,
    /// The seed of all random choices.
    pub seed: u64,
    /// The faults that may occur.
    pub faults: BTreeSet<Fault>,
    /// The number of steps, each of which may issue a command and begin a fault. After the last step all
    /// faults end, and the service must make progress.
    pub steps: u64,
    /// The kind of network that carries the messages.
    pub carrier: Carrier,
    /// How the death of a peer is detected.
    pub failure_model: FailureModel,
    /// Whether each message is encoded and decoded again on its way.
    pub wire: bool,
}

/// A broken rule, found by a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// The step during which it was found. It equals the plan's number of steps if it was found after
    /// healing.
    pub step: u64,
    /// The simulated time, in nanoseconds.
    pub at_ns: u64,
    /// A description for people.
    pub what: String,
}

/// The value of [`Violation::checker`] where no rule was broken but a checker could not judge the run within
/// reasonable work.
pub const UNDECIDED: &str = "undecided";

impl Violation {
    /// Whether this only reports that a checker could not judge the run. No broken rule is known then.
    pub fn is_undecided(&self) -> bool {
        self.checker == UNDECIDED
    }
}

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// The number of inputs that agents or servers handled.
    pub events: u64,
    /// The number of messages delivered.
    pub messages: u64,
    /// The simulated time that passed, in nanoseconds.
    pub simulated_ns: u64,
    /// A digest of all events in order. Equal runs have equal digests on every machine.
    pub digest: u64,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The counters.
    pub figures: Figures,
    /// The violation that ended the run; `None` if the run passed. If a checker could not judge the run, this
    /// says so: see [`Violation::is_undecided`].
    pub violation: Option<Violation>,
}

/// A service in a simulated world, together with the rules that it must keep.
pub trait Scenario: Sync {
    /// The name by which the command line calls it.
    fn name(&self) -> &'static str;

    /// A description in one line.
    fn about(&self) -> &'static str;

    /// The plan for a run without options: five servers on the first carrier, with all faults that the
    /// service tolerates there.
    fn default_plan(&self) -> Plan {
        let carrier = self.carriers()[0];
        let (faults, failure_model) = (self.faults(carrier), FailureModel::Rst);
        Plan { servers: 5, seed: 1, faults, steps: 200, carrier, failure_model, wire: false }
    }

    /// The carriers that it supports, the default first.
    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream, Carrier::Datagram]
    }

    /// The faults that the service tolerates on this carrier; by default all that the carrier can simulate.
    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        carrier.faults()
    }

    /// The largest number of servers.
    fn servers_max(&self) -> u32 {
        u32::MAX
    }

    /// Command-line options that replay this variant of the scenario, each with a space before it.
    fn options(&self) -> String {
        String::new()
    }

    /// Tries all orders of up to `depth` events, instead of random ones. `None` if the scenario does not offer this.
    fn explore(&self, _plan: &Plan, _depth: u32) -> Option<Exploration> {
        None
    }

    /// Runs `plan`, and appends the events to `trace` if one is given.
    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome;
}
