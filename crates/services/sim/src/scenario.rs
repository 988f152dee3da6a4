//! Scenarios, the plan of a simulated run, and its outcome.

use std::collections::BTreeSet;

use ovid_trace::Event;

use crate::Exploration;

/// The kind of network that carries the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// Ordered links that are reliable while they are up. A link can delay messages, stall or break.
    Stream,
    /// Individual messages, which may be lost, duplicated and reordered.
    Datagram,
}

/// How live servers detect that a peer has died.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureModel {
    /// Every live neighbour detects the failure immediately, as with a TCP reset.
    Rst,
    /// A neighbour detects the failure only when it next sends to the dead peer.
    Send,
}

impl Carrier {
    /// The carrier's name on the command line.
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
    /// The failure model's name on the command line.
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
    /// Messages are lost (only on the `datagram` carrier).
    Loss,
    /// Messages are delivered twice (only on the `datagram` carrier).
    Duplicate,
    /// Messages are reordered (only on the `datagram` carrier).
    Reorder,
    /// Links break and reconnect (only on the `stream` carrier).
    Break,
    /// Links deliver nothing for a while (only on the `stream` carrier).
    Stall,
    /// The network is partitioned between two groups of servers.
    Partition,
    /// A partition in one direction only.
    OneWay,
    /// Servers are paused for a while.
    Pause,
    /// Servers crash and restart from the data on their disk.
    Crash,
    /// Torn writes: a crash keeps part of the unsynced data.
    Torn,
    /// A disk is corrupted, or replaced with an empty one, while its server is down. Only for services that
    /// run a log protocol such as Raft themselves, instead of using a log that the world provides.
    Damage,
    /// A disk fails until its server restarts, or disks are full for a while. Applies to the same services as
    /// `Damage`.
    DiskError,
    /// Each server's clock runs at its own rate.
    Drift,
    /// After the last step, the servers stop and start in phases, and the service must make progress while
    /// only a majority runs. This makes a run several times as long, so it is never part of the default.
    Restarts,
}

/// The parameters of one run. The same plan always produces the same run.
///
/// The random choices in each step do not depend on `steps`. Reducing `steps` therefore gives a prefix of the
/// original run, after which all faults are healed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The number of servers or agents.
    pub servers: u32,
    /// The seed of all random choices.
    pub seed: u64,
    /// The faults that may occur.
    pub faults: BTreeSet<Fault>,
    /// The number of steps, each of which may issue a command and inject a fault. After the last step all
    /// faults are healed, and the service must make progress.
    pub steps: u64,
    /// The kind of network that carries the messages.
    pub carrier: Carrier,
    /// How a peer's failure is detected.
    pub failure_model: FailureModel,
    /// Whether each message is encoded to its wire format and decoded again before delivery.
    pub wire: bool,
}

/// A property violation found by a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// The step in which the violation was found. For a violation found after the last step, when all faults
    /// have healed, this equals [`Plan::steps`].
    pub step: u64,
    /// The simulated time, in nanoseconds.
    pub at_ns: u64,
    /// A human-readable description.
    pub what: String,
}

/// The value of [`Violation::checker`] when no violation was found but a checker could not decide the run
/// within its work limit.
pub const UNDECIDED: &str = "undecided";

impl Violation {
    /// Whether this only reports that a checker could not decide the run, rather than an actual violation.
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
    /// The elapsed simulated time, in nanoseconds.
    pub simulated_ns: u64,
    /// A digest of all events, in order. Identical runs have the same digest on every machine.
    pub digest: u64,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The counters.
    pub figures: Figures,
    /// The violation that ended the run, or `None` if the run passed. An undecided check is also reported
    /// here: see [`Violation::is_undecided`].
    pub violation: Option<Violation>,
}

/// A service in a simulated world, together with the properties that it must satisfy.
pub trait Scenario: Sync {
    /// The scenario's name on the command line.
    fn name(&self) -> &'static str;

    /// A one-line description.
    fn about(&self) -> &'static str;

    /// The plan to use when no options are given: five servers on the first carrier, with all the faults that
    /// the service tolerates on it.
    fn default_plan(&self) -> Plan {
        let carrier = self.carriers()[0];
        let (faults, failure_model) = (self.faults(carrier), FailureModel::Rst);
        Plan { servers: 5, seed: 1, faults, steps: 200, carrier, failure_model, wire: false }
    }

    /// The supported carriers, with the default first.
    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream, Carrier::Datagram]
    }

    /// The faults that the service tolerates on this carrier. By default, these are all the faults that the
    /// carrier can simulate.
    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        carrier.faults()
    }

    /// Whether the scenario supports [`Fault::Restarts`] in addition to its [`faults`](Self::faults).
    #[doc(hidden)]
    fn supports_restarts(&self) -> bool {
        false
    }

    /// The maximum number of servers.
    fn servers_max(&self) -> u32 {
        u32::MAX
    }

    /// The command-line options that select this variant of the scenario, each preceded by a space.
    fn options(&self) -> String {
        String::new()
    }

    /// Model-checks all interleavings of up to `depth` events. Returns `None` if the scenario does not
    /// support this.
    fn explore(&self, _plan: &Plan, _depth: u32) -> Option<Exploration> {
        None
    }

    /// Runs `plan`, and appends the events to `trace` if one is given.
    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome;
}
