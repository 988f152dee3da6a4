//! gossiperl's failure detection: a silent member is first quarantined (suspected), then marked unreachable,
//! and finally dropped from the member list.

use std::time::Duration;

use ovid_agent::time::Time;

use super::settings::{Settings, seconds};

/// A membership event. Clients subscribe to these by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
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

    /// The event type that clients subscribe to.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::In => "member_in",
            Self::Quarantine => "member_quarantine",
            Self::Unreachable => "member_unreachable",
            Self::Drop => "member_drop",
            Self::Out => "member_out",
            Self::Rejoin => "member_rejoin",
        }
    }

    /// Whether `kind` is a membership event type. The daemon sends such events only to local clients.
    pub(crate) fn is_name(kind: &str) -> bool {
        Self::ALL.iter().any(|change| change.name() == kind)
    }
}

/// A member's state, using gossiperl's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Reachable,
    Quarantine,
    Unreachable,
}

impl State {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Reachable => "reachable",
            Self::Quarantine => "quarantine",
            Self::Unreachable => "unreachable",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Liveness {
    /// The time at which the member was last heard from.
    pub heard: Time,
    pub state: State,
}

impl Liveness {
    pub(crate) fn new(now: Time) -> Self {
        Self { heard: now, state: State::Reachable }
    }

    pub(crate) fn is_reachable(&self) -> bool {
        self.state == State::Reachable
    }

    /// Notes that the member was alive at time `at`. Stale heartbeats are ignored.
    pub(crate) fn hear(&mut self, now: Time, at: Time, settings: &Settings) -> Option<Change> {
        self.heard = self.heard.max(at);
        let is_back = !self.is_reachable() && now.since(self.heard) < seconds(settings.quarantine_after);
        is_back.then(|| {
            self.state = State::Reachable;
            Change::Rejoin
        })
    }

    /// Moves to the next state if its timeout has expired. After [`Change::Drop`], the caller removes the
    /// member.
    pub(crate) fn check(&mut self, now: Time, settings: &Settings) -> Option<Change> {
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

    /// Extends the member's timeouts by `pause`, the time for which this daemon was itself paused.
    pub(crate) fn excuse(&mut self, pause: Duration) {
        self.heard = self.heard + pause;
    }
}

/// The timer for a member table's periodic liveness checks. It is stopped while the table is empty.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    next: Option<Time>,
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// If a liveness check is late by at least this much, the process or machine must have been paused.
const PAUSE_MIN: Duration = Duration::from_secs(5);

impl Checks {
    pub(crate) fn start(&mut self, now: Time) {
        self.next.get_or_insert(now + CHECK_INTERVAL);
    }

    pub(crate) fn stop(&mut self) {
        self.next = None;
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next
    }

    /// Returns `None` if no check is due. Otherwise returns how long this process was paused, which is
    /// normally zero.
    pub(crate) fn due(&mut self, now: Time) -> Option<Duration> {
        let planned = self.next.filter(|next| *next <= now)?;
        self.next = Some(now + CHECK_INTERVAL);
        let late = now.since(planned);
        Some(if late < PAUSE_MIN { Duration::ZERO } else { late })
    }
}
