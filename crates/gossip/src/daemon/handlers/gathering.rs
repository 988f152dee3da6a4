//! Events that are gathered until it is quiet, so that a rack that joins or fails is one call of a handler.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::time::Time;

use crate::daemon::model::{Event, Member, MemberState};

/// What has happened to a member. Calls come in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberChange {
    Joined,
    /// It has left in order.
    Left,
    Failed,
    /// Its tags or its address have changed.
    Updated,
    /// It is forgotten.
    Reaped,
}

impl MemberChange {
    /// What handlers learn about a member that was `former` before.
    pub fn of(former: Option<&Member>, member: &Member) -> Option<Self> {
        let former_state = former.map(|former| former.state);
        let is_updated = |former: &Member| {
            (former.address, &former.tags, &former.rack) != (member.address, &member.tags, &member.rack)
        };
        match member.state {
            MemberState::Left if former_state != Some(MemberState::Left) => Some(Self::Left),
            MemberState::Failed if former_state != Some(MemberState::Failed) => Some(Self::Failed),
            MemberState::Left | MemberState::Failed => None,
            _ if !former_state.is_some_and(MemberState::is_alive) => Some(Self::Joined),
            _ if former.is_some_and(is_updated) => Some(Self::Updated),
            _ => None,
        }
    }
}

/// The changes of members. Of several changes of one member the last one counts.
#[derive(Debug, Default)]
pub(super) struct MemberGathering {
    pause: Pause,
    latest: BTreeMap<String, (MemberChange, Member)>,
    /// What handlers know about each member.
    known: BTreeMap<String, MemberChange>,
}

/// The events that are gathered. Of several events of one name the last one counts.
#[derive(Debug, Default)]
pub(super) struct EventGathering {
    pause: Pause,
    latest: BTreeMap<String, Vec<Event>>,
    count: usize,
}

/// Ends after a quiet time, or when it gets too long. It has the time at which it ends in any case, and that at which it ends if nothing more comes.
#[derive(Debug, Default)]
struct Pause(Option<(Time, Time)>);

const QUIET: Duration = Duration::from_secs(1);
const GATHERING_MAX: Duration = Duration::from_secs(3);
/// How many events are gathered. More of them end the wait.
const EVENTS_MAX: usize = 1024;

impl MemberChange {
    pub(super) const ALL: [Self; 5] = [Self::Joined, Self::Left, Self::Failed, Self::Updated, Self::Reaped];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Joined => "member-join",
            Self::Left => "member-leave",
            Self::Failed => "member-failed",
            Self::Updated => "member-update",
            Self::Reaped => "member-reap",
        }
    }
}

impl MemberGathering {
    pub(super) fn add(&mut self, now: Time, change: MemberChange, members: &[Member]) {
        for member in members {
            // Who has just joined tells its tags a moment later.
            let joined =
                self.latest.get(&member.name).is_some_and(|(known, _)| *known == MemberChange::Joined);
            let change =
                if joined && change == MemberChange::Updated { MemberChange::Joined } else { change };
            self.latest.insert(member.name.clone(), (change, member.clone()));
            self.pause.prolong(now);
        }
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.pause.due()
    }

    /// The changes that handlers do not know, each with its members.
    pub(super) fn take(&mut self) -> BTreeMap<MemberChange, Vec<Member>> {
        self.pause = Pause::default();
        let mut changes: BTreeMap<MemberChange, Vec<Member>> = BTreeMap::new();
        for (name, (change, member)) in std::mem::take(&mut self.latest) {
            let former = match change {
                MemberChange::Reaped => self.known.remove(&name),
                _ => self.known.insert(name, change),
            };
            if former != Some(change) || change == MemberChange::Updated {
                changes.entry(change).or_default().push(member);
            }
        }
        changes
    }
}

impl EventGathering {
    pub(super) fn add(&mut self, now: Time, event: &Event) {
        let latest = self.latest.entry(event.name.clone()).or_default();
        let newest = latest.first().map_or(0, |first| first.number);
        if event.number > newest {
            self.count -= latest.len();
            latest.clear();
        }
        // Events that know nothing of each other may have the same number: none of them is the last.
        if event.number >= newest && !latest.iter().any(|known| known.id == event.id) {
            latest.push(event.clone());
            self.count += 1;
        }
        self.pause.prolong(now);
        if self.count >= EVENTS_MAX {
            self.pause.end(now);
        }
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.pause.due()
    }

    /// The events in their order.
    pub(super) fn take(&mut self) -> Vec<Event> {
        (self.pause, self.count) = (Pause::default(), 0);
        let mut events: Vec<Event> = std::mem::take(&mut self.latest).into_values().flatten().collect();
        events.sort_by_key(|event| event.number);
        events
    }
}

impl Pause {
    fn prolong(&mut self, now: Time) {
        let limit = self.0.map_or(now + GATHERING_MAX, |(limit, _)| limit);
        self.0 = Some((limit, limit.min(now + QUIET)));
    }

    fn end(&mut self, now: Time) {
        self.0 = Some((now, now));
    }

    fn due(&self) -> Option<Time> {
        self.0.map(|(_, due)| due)
    }
}
