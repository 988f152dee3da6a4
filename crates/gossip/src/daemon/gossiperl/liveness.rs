//! How a member that is not heard of is given up, step by step.

use std::time::Duration;

use ovid_agent::time::Time;

use super::settings::{Settings, seconds};

/// What happens to a member. Clients subscribe to these by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    In,
    Quarantine,
    Unreachable,
    Drop,
    Out,
    Rejoin,
}

impl Change {
    const ALL: [Self; 6] =
        [Self::In, Self::Quarantine, Self::Unreachable, Self::Drop, Self::Out, Self::Rejoin];

    /// The type of the event.
    pub fn name(self) -> &'static str {
        match self {
            Self::In => "member_in",
            Self::Quarantine => "member_quarantine",
            Self::Unreachable => "member_unreachable",
            Self::Drop => "member_drop",
            Self::Out => "member_out",
            Self::Rejoin => "member_rejoin",
        }
    }

    /// Whether events of this type are about members. Only this host's clients get those from this daemon.
    pub fn is_name(kind: &str) -> bool {
        Self::ALL.iter().any(|change| change.name() == kind)
    }
}

/// The state of a member, as the original names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Reachable,
    Quarantine,
    Unreachable,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            Self::Reachable => "reachable",
            Self::Quarantine => "quarantine",
            Self::Unreachable => "unreachable",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Liveness {
    /// When the member was last heard of.
    pub heard: Time,
    pub state: State,
}

impl Liveness {
    pub fn new(now: Time) -> Self {
        Self { heard: now, state: State::Reachable }
    }

    pub fn is_reachable(&self) -> bool {
        self.state == State::Reachable
    }

    /// Applies the news that the member was alive at a time. Older news than what is known changes nothing.
    pub fn hear(&mut self, now: Time, at: Time, settings: &Settings) -> Option<Change> {
        self.heard = self.heard.max(at);
        let is_back = !self.is_reachable() && now.since(self.heard) < seconds(settings.quarantine_after);
        is_back.then(|| {
            self.state = State::Reachable;
            Change::Rejoin
        })
    }

    /// Takes the next step if it is time for it. After [`Change::Drop`] the member is to be removed.
    pub fn check(&mut self, now: Time, settings: &Settings) -> Option<Change> {
        let age = now.since(self.heard);
        let quarantine = seconds(settings.quarantine_after);
        let unreachable = quarantine + seconds(settings.max_quarantined);
        match self.state {
            State::Reachable if age >= quarantine => {
                self.state = State::Quarantine;
                Some(Change::Quarantine)
            }
            State::Quarantine if age >= unreachable => {
                self.state = State::Unreachable;
                Some(Change::Unreachable)
            }
            State::Unreachable => {
                let drop = seconds(settings.drop_unreachable_after);
                (!drop.is_zero() && age >= drop).then_some(Change::Drop)
            }
            State::Reachable | State::Quarantine => None,
        }
    }

    /// Leaves out a time in which this daemon itself was stopped.
    pub fn excuse(&mut self, pause: Duration) {
        self.heard = self.heard + pause;
    }
}

/// The regular checks of a table. There are none while it is empty.
#[derive(Debug, Default)]
pub struct Checks {
    next: Option<Time>,
}

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A check that comes later than this comes after a pause of this process or of its machine.
const PAUSE_MIN: Duration = Duration::from_secs(5);

impl Checks {
    pub fn start(&mut self, now: Time) {
        self.next.get_or_insert(now + CHECK_EVERY);
    }

    pub fn stop(&mut self) {
        self.next = None;
    }

    pub fn deadline(&self) -> Option<Time> {
        self.next
    }

    /// Whether it is time for a check. Returns the length of the pause before it, which is zero as a rule.
    pub fn due(&mut self, now: Time) -> Option<Duration> {
        let planned = self.next.filter(|next| *next <= now)?;
        self.next = Some(now + CHECK_EVERY);
        let late = now.since(planned);
        Some(if late < PAUSE_MIN { Duration::ZERO } else { late })
    }
}
