//! Converts the records of a chaos run into intervals: when each member was running, and when it was missing
//! from another member's view.
//!
//! A *life* of a member lasts from one start of its daemon until that process exits.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_testbed::chaos::members::journal::{Record, What};

/// An interval in which a member's daemon is running, is not frozen, and stays in one network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub from: Duration,
    pub until: Duration,
    pub life: u32,
    pub part: usize,
}

/// An interval in which two members are running and can reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contact {
    pub from: Duration,
    pub until: Duration,
    /// The current life of each of the two members.
    pub lives: (u32, u32),
    pub part: usize,
}

/// An interval in which a daemon does not list a member as alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Absence {
    pub from: Duration,
    pub until: Duration,
    /// True if the daemon declared the member dead. False if the daemon has just started and does not know
    /// the member yet.
    pub was_dropped: bool,
}

/// All intervals of a run.
#[derive(Debug)]
pub(crate) struct Timeline {
    pub end: Duration,
    working: Vec<Vec<Span>>,
    /// The time at which each daemon became ready (opened its HTTP port), keyed by member and life.
    ready: SortedMap<(usize, u32), Duration>,
    /// Keyed by observing daemon and absent member.
    absences: SortedMap<(usize, usize), Vec<Absence>>,
    /// Delivery times, keyed by event, daemon and the daemon's life.
    pub deliveries: BTreeMap<(u64, usize, u32), Vec<Duration>>,
}

/// The state of a member while the records are replayed.
#[derive(Clone, Copy, Debug, Default)]
struct ReplayState {
    /// The current life, if the daemon is up.
    life: Option<u32>,
    /// The last life that has ended.
    ended: u32,
    is_frozen: bool,
    part: usize,
}

impl Timeline {
    /// Replays the records of a run with `members` members. Lives are numbered from 1.
    pub(crate) fn new(members: usize, records: &[Record], end: Duration) -> Self {
        let mut timeline = Self {
            end,
            working: vec![Vec::new(); members],
            ready: SortedMap::new(),
            absences: SortedMap::new(),
            deliveries: BTreeMap::new(),
        };
        let mut conditions = vec![ReplayState::default(); members];
        let mut lives = vec![0; members];
        for Record { at, what } in records {
            let at = *at;
            match *what {
                What::Launched { member, life } => {
                    lives[member] = life;
                    for other in (0..members).filter(|other| *other != member) {
                        timeline.end_absence(at, member, other);
                        timeline.begin_absence(at, member, other, false);
                    }
                }
                What::Up { member, life } => {
                    timeline.ready.entry((member, life)).or_insert(at);
                    timeline.change(at, member, &mut conditions, |it| {
                        // The log line may be read after the daemon has exited.
                        it.life = (life > it.ended).then_some(life);
                    });
                }
                What::Down { member, life } => timeline.change(at, member, &mut conditions, |it| {
                    (it.life, it.ended, it.is_frozen) = (None, life, false);
                }),
                What::Wiped(_) => {}
                What::Frozen(member) => {
                    timeline.change(at, member, &mut conditions, |it| it.is_frozen = true);
                }
                What::Resumed(member) => {
                    timeline.change(at, member, &mut conditions, |it| it.is_frozen = false);
                }
                What::Part { member, part } => {
                    timeline.change(at, member, &mut conditions, |it| it.part = part);
                }
                What::Listed { by, member } => timeline.end_absence(at, by, member),
                What::Dropped { by, member } => timeline.begin_absence(at, by, member, true),
                What::Delivered { to, event } => {
                    timeline.deliveries.entry((event, to, lives[to])).or_default().push(at);
                }
            }
        }
        timeline
    }

    fn change(
        &mut self,
        at: Duration,
        member: usize,
        conditions: &mut [ReplayState],
        act: impl FnOnce(&mut ReplayState),
    ) {
        let condition = &mut conditions[member];
        let works = |it: &ReplayState| it.life.filter(|_| !it.is_frozen).map(|life| (life, it.part));
        let before = works(condition);
        act(condition);
        let after = works(condition);
        if before == after {
            return;
        }
        if before.is_some()
            && let Some(span) = self.working[member].last_mut()
        {
            span.until = at;
        }
        if let Some((life, part)) = after {
            self.working[member].push(Span { from: at, until: self.end, life, part });
        }
    }

    fn begin_absence(&mut self, at: Duration, by: usize, member: usize, was_dropped: bool) {
        let absences = self.absences.entry((by, member)).or_default();
        // A failed member may be reported as dead a second time, when it is removed from the member list.
        if absences.last().is_none_or(|last| last.until < self.end) {
            absences.push(Absence { from: at, until: self.end, was_dropped });
        }
    }

    fn end_absence(&mut self, at: Duration, by: usize, member: usize) {
        let last = self.absences.get_mut(&(by, member)).and_then(|absences| absences.last_mut());
        if let Some(last) = last.filter(|last| last.until == self.end) {
            last.until = at;
        }
    }

    /// The time at which a member's daemon became ready (opened its HTTP port) in the given life.
    pub(crate) fn ready(&self, member: usize, life: u32) -> Option<Duration> {
        self.ready.get(&(member, life)).copied()
    }

    /// The intervals in which a member's daemon is running and not frozen.
    pub(crate) fn working(&self, member: usize) -> &[Span] {
        &self.working[member]
    }

    /// The intervals in which `by` does not list `member` as alive.
    pub(crate) fn absences(&self, by: usize, member: usize) -> &[Absence] {
        self.absences.get(&(by, member)).map_or(&[], Vec::as_slice)
    }

    /// The intervals in which two members are running and can reach each other, in chronological order.
    pub(crate) fn contacts(&self, one: usize, other: usize) -> Vec<Contact> {
        let (mut ones, mut others) =
            (self.working[one].iter().peekable(), self.working[other].iter().peekable());
        let mut contacts = Vec::new();
        while let (Some(a), Some(b)) = (ones.peek(), others.peek()) {
            let (from, until) = (a.from.max(b.from), a.until.min(b.until));
            if from < until && a.part == b.part {
                contacts.push(Contact { from, until, lives: (a.life, b.life), part: a.part });
            }
            if a.until <= b.until {
                ones.next()
            } else {
                others.next()
            };
        }
        contacts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn members_are_in_contact_while_both_run_in_the_same_partition() {
        let up = |member, life| What::Up { member, life };
        let records = [
            (0, up(0, 1)),
            (1, up(1, 1)),
            (5, What::Frozen(0)),
            (6, What::Resumed(0)),
            (8, What::Part { member: 1, part: 2 }),
            (9, What::Part { member: 0, part: 2 }),
            (12, What::Part { member: 0, part: 0 }),
            (13, What::Part { member: 1, part: 0 }),
            (15, What::Down { member: 1, life: 1 }),
            // A late log line from the previous life.
            (16, up(1, 1)),
            (18, up(1, 2)),
        ];
        let records = records.map(|(at, what)| Record { at: s(at), what });
        let timeline = Timeline::new(2, &records, s(20));
        let contacts = timeline.contacts(0, 1);
        let times: Vec<_> =
            contacts.iter().map(|it| (it.from.as_secs(), it.until.as_secs(), it.lives.1)).collect();
        assert_eq!(times, [(1, 5, 1), (6, 8, 1), (9, 12, 1), (13, 15, 1), (18, 20, 2)]);
        assert_eq!(timeline.contacts(1, 0).len(), contacts.len());
    }
}
