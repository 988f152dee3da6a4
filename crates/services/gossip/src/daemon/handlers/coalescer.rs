//! Coalesces events until there is a quiet period, so that a handler is invoked only once when a whole rack
//! joins or fails.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use crate::daemon::model::{Event, Member, MemberState};

/// A membership change. Handlers are invoked in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemberChange {
    Joined,
    /// The member left gracefully.
    Left,
    Failed,
    /// The member's tags or address changed.
    Updated,
    /// The member was removed from the membership table.
    Reaped,
}

impl MemberChange {
    /// The change between two versions of a member, `former` and `member`. `None` if handlers need not be
    /// told about it.
    pub(crate) fn of(former: Option<&Member>, member: &Member) -> Option<Self> {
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

/// Coalesces membership changes, keeping only the latest change per member.
#[derive(Debug, Default)]
pub(super) struct MemberCoalescer {
    window: Window,
    latest: SortedMap<String, (MemberChange, Member)>,
    /// The last change reported to handlers for each member.
    known: SortedMap<String, MemberChange>,
}

/// Coalesces user events, keeping only the latest event per name.
#[derive(Debug, Default)]
pub(super) struct EventCoalescer {
    window: Window,
    latest: SortedMap<String, Vec<Event>>,
    count: usize,
}

/// A coalescing window, which closes after a quiet period or at a hard deadline. While the window is open,
/// the pair holds that deadline and the time at which the window will close if no further event arrives.
#[derive(Debug, Default)]
struct Window(Option<(Time, Time)>);

const QUIESCENT_PERIOD: Duration = Duration::from_secs(1);
const COALESCE_PERIOD: Duration = Duration::from_secs(3);
/// The window closes early once it holds this many events.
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

impl MemberCoalescer {
    pub(super) fn add(&mut self, now: Time, change: MemberChange, members: &[Member]) {
        for member in members {
            // A new member publishes its tags just after joining. Report that update as part of the join.
            let joined =
                self.latest.get(&member.name).is_some_and(|(known, _)| *known == MemberChange::Joined);
            let change =
                if joined && change == MemberChange::Updated { MemberChange::Joined } else { change };
            self.latest.insert(member.name.clone(), (change, member.clone()));
            self.window.extend(now);
        }
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.window.due()
    }

    /// Takes the changes that handlers have not seen yet, grouped by type.
    pub(super) fn take(&mut self) -> SortedMap<MemberChange, Vec<Member>> {
        self.window = Window::default();
        let mut changes: SortedMap<MemberChange, Vec<Member>> = SortedMap::new();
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

impl EventCoalescer {
    pub(super) fn add(&mut self, now: Time, event: &Event) {
        let latest = self.latest.entry(event.name.clone()).or_default();
        let newest = latest.first().map_or(0, |first| first.number);
        if event.number > newest {
            self.count -= latest.len();
            latest.clear();
        }
        // Concurrent events may have the same Lamport time. Keep them all, since none is the latest.
        if event.number >= newest && !latest.iter().any(|known| known.id == event.id) {
            latest.push(event.clone());
            self.count += 1;
        }
        self.window.extend(now);
        if self.count >= EVENTS_MAX {
            self.window.end(now);
        }
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.window.due()
    }

    /// Takes the coalesced events in Lamport time order.
    pub(super) fn take(&mut self) -> Vec<Event> {
        (self.window, self.count) = (Window::default(), 0);
        let mut events: Vec<Event> = std::mem::take(&mut self.latest).into_values().flatten().collect();
        events.sort_by_key(|event| event.number);
        events
    }
}

impl Window {
    fn extend(&mut self, now: Time) {
        let limit = self.0.map_or(now + COALESCE_PERIOD, |(limit, _)| limit);
        self.0 = Some((limit, limit.min(now + QUIESCENT_PERIOD)));
    }

    fn end(&mut self, now: Time) {
        self.0 = Some((now, now));
    }

    fn due(&self) -> Option<Time> {
        self.0.map(|(_, due)| due)
    }
}
