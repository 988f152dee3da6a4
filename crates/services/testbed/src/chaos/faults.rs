//! A random fault schedule, determined by a seed.

use std::fmt;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};

use super::injector::{Due, Step, steps};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum FaultKind {
    /// SIGKILL to one, several or all servers, which restart later.
    Kill,
    /// SIGSTOP to one server, and SIGCONT later.
    Freeze,
    /// One server's network link is cut, and later restored.
    Cut,
    /// SIGKILL to one server, whose data is deleted or replaced by an older copy before it restarts. To avoid
    /// losing the last copy of a record, the data is kept unless all servers have complete data.
    Wipe,
    /// One server gets a new address. This applies only to the gossip daemon, since the members of a
    /// replicated log have fixed addresses.
    Move,
}

impl FaultKind {
    /// The name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Cut => "cut",
            Self::Wipe => "wipe",
            Self::Move => "move",
        }
    }
}

/// A fault and the servers that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// See [`FaultKind::Kill`].
    Kill(Vec<usize>),
    /// See [`FaultKind::Freeze`].
    Freeze(usize),
    /// See [`FaultKind::Cut`].
    Cut(usize),
    /// See [`FaultKind::Wipe`].
    Wipe(usize),
}

impl Fault {
    /// The kind of the fault.
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Kill(_) => FaultKind::Kill,
            Self::Freeze(_) => FaultKind::Freeze,
            Self::Cut(_) => FaultKind::Cut,
            Self::Wipe(_) => FaultKind::Wipe,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(servers) => {
                let servers: Vec<String> = servers.iter().map(|server| (server + 1).to_string()).collect();
                write!(f, "kill -9 of server {}", servers.join(", "))
            }
            Self::Freeze(server) => write!(f, "server {} is frozen", server + 1),
            Self::Cut(server) => write!(f, "server {} is cut off", server + 1),
            Self::Wipe(server) => write!(f, "server {} loses its disk", server + 1),
        }
    }
}

/// A fault and its timing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// The fault-free time before this fault.
    pub pause: Duration,
    pub fault: Fault,
    /// How long the fault lasts.
    pub duration: Duration,
}

/// The faults of a run.
#[derive(Debug)]
pub struct FaultSchedule {
    rng: Rng,
    servers: usize,
    kinds: Vec<FaultKind>,
}

impl FaultSchedule {
    /// Creates the schedule for `servers` servers from `seed`. If `kinds` is empty, no fault is ever due.
    pub fn new(seed: u64, servers: usize, kinds: &[FaultKind]) -> Self {
        Self { rng: Rng::new(seed), servers, kinds: kinds.to_vec() }
    }

    /// The kinds of faults that can occur.
    pub fn kinds(&self) -> &[FaultKind] {
        &self.kinds
    }

    /// Draws the next fault.
    pub fn draw(&mut self) -> ScheduledFault {
        let pause = if self.kinds.is_empty() { NEVER } else { self.rng.duration(PAUSE_MIN, PAUSE_MAX) };
        let kind = self.rng.pick(&self.kinds).copied().unwrap_or(FaultKind::Kill);
        let server = self.rng.index(self.servers);
        let fault = match kind {
            FaultKind::Kill | FaultKind::Move => Fault::Kill(self.servers_to_kill(server)),
            FaultKind::Freeze => Fault::Freeze(server),
            FaultKind::Cut => Fault::Cut(server),
            FaultKind::Wipe => Fault::Wipe(server),
        };
        // Most faults are short, so that a run has many of them. Some are long enough to trigger an election.
        let longest =
            if self.rng.chance(Probability::percent(30)) { DURATION_MAX } else { SHORT_DURATION_MAX };
        ScheduledFault { pause, fault, duration: self.rng.duration(Duration::ZERO, longest) }
    }

    /// An endless sequence of non-overlapping faults, with all times multiplied by `slowdown`.
    pub(super) fn steps(&mut self, slowdown: u32) -> impl Iterator<Item = Step<Fault>> {
        std::iter::repeat_with(|| self.draw()).flat_map(move |ScheduledFault { pause, fault, duration }| {
            steps(fault.kind(), &fault, Due::After(pause * slowdown), Due::After(duration * slowdown))
        })
    }

    /// Picks the servers to kill: usually one, sometimes a random subset, and sometimes all, as in a power
    /// failure.
    fn servers_to_kill(&mut self, first: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..self.servers).collect();
        match self.rng.below(10) {
            0..7 => vec![first],
            7 => all,
            _ => {
                self.rng.shuffle(&mut all);
                all.truncate(1 + self.rng.index(self.servers));
                all
            }
        }
    }
}

const NEVER: Duration = Duration::from_secs(u32::MAX as u64);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(1500);
const SHORT_DURATION_MAX: Duration = Duration::from_millis(600);
const DURATION_MAX: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_the_faults_and_every_kind_occurs() {
        let kinds = [FaultKind::Kill, FaultKind::Freeze, FaultKind::Cut, FaultKind::Wipe];
        let draw = |seed| {
            let mut faults = FaultSchedule::new(seed, 5, &kinds);
            (0..200).map(|_| faults.draw()).collect::<Vec<_>>()
        };
        let faults = draw(7);
        assert_eq!(faults, draw(7));
        assert_ne!(faults, draw(8));
        for kind in kinds {
            assert!(faults.iter().any(|scheduled| scheduled.fault.kind() == kind), "{kind:?}");
        }
        let killed = |count| {
            faults
                .iter()
                .any(|scheduled| matches!(&scheduled.fault, Fault::Kill(servers) if servers.len() == count))
        };
        assert!(killed(1) && killed(5), "both single and total failures occur");
    }

    #[test]
    fn only_existing_servers_are_killed() {
        let mut faults = FaultSchedule::new(1, 3, &[FaultKind::Kill]);
        for _ in 0..200 {
            let Fault::Kill(servers) = faults.draw().fault else { panic!("only kills were requested") };
            assert!(!servers.is_empty() && servers.iter().all(|server| *server < 3), "{servers:?}");
            let mut once = servers.clone();
            once.sort_unstable();
            once.dedup();
            assert_eq!(once.len(), servers.len(), "{servers:?}");
        }
    }
}
