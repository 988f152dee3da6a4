//! Tracks which members consider which others dead, and how long each false positive lasts.

use std::time::Duration;

use ovid_agent::time::Time;

pub(super) struct Beliefs {
    members: Vec<Member>,
    live: usize,
    /// The number of pairs of live members in which one considers the other dead.
    pub(super) errors: usize,
    /// The duration of each false positive that has ended.
    corrections: Vec<Duration>,
}

/// The other members' view of one member.
#[derive(Clone, Default)]
struct Member {
    is_killed: bool,
    /// A bitset of the members that consider this member dead. Empty if none ever has.
    believers: Vec<u64>,
    count: usize,
    /// The time since which this member has been considered dead, without interruption, by at least one other
    /// member.
    since: Option<Time>,
    was_declared_dead: bool,
}

impl Beliefs {
    pub(super) fn new(members: usize) -> Self {
        Self { members: vec![Member::default(); members], live: members, errors: 0, corrections: Vec::new() }
    }

    pub(super) fn live(&self) -> usize {
        self.live
    }

    /// Notes whether `observer` considers `member` dead.
    pub(super) fn set(&mut self, now: Time, observer: usize, member: usize, is_dead: bool) {
        let words = self.members.len().div_ceil(64);
        let about = &mut self.members[member];
        if about.believers.is_empty() {
            if !is_dead {
                return;
            }
            about.believers = vec![0; words];
        }
        let (word, bit) = (&mut about.believers[observer / 64], 1 << (observer % 64));
        if (*word & bit != 0) == is_dead {
            return;
        }
        *word ^= bit;
        about.count = if is_dead { about.count + 1 } else { about.count - 1 };
        if about.is_killed {
            return;
        }
        self.errors = if is_dead { self.errors + 1 } else { self.errors - 1 };
        if is_dead {
            about.since.get_or_insert(now);
            about.was_declared_dead = true;
        } else if about.count == 0 {
            self.corrections.extend(about.since.take().map(|since| now.since(since)));
        }
    }

    /// Notes that a member was killed, and discards its view of the others.
    pub(super) fn killed(&mut self, member: usize) {
        self.live -= 1;
        let about = &mut self.members[member];
        about.is_killed = true;
        self.errors -= about.count;
        for about in &mut self.members {
            if let Some(word) = about.believers.get_mut(member / 64)
                && *word & 1 << (member % 64) != 0
            {
                *word ^= 1 << (member % 64);
                about.count -= 1;
                self.errors -= usize::from(!about.is_killed);
            }
        }
    }

    /// Whether all live members have detected that `killed` is dead.
    pub(super) fn all_know(&self, killed: usize) -> bool {
        self.members[killed].count == self.live
    }

    /// Whether no live member is considered dead.
    pub(super) fn are_accurate(&self) -> bool {
        self.errors == 0
    }

    /// Resets the false positive statistics.
    pub(super) fn begin(&mut self) {
        self.corrections.clear();
        for about in &mut self.members {
            about.was_declared_dead = about.since.is_some() && !about.is_killed;
        }
    }

    /// How many live members were wrongly declared dead by another member. Only members for which `counts`
    /// returns true are counted.
    pub(super) fn false_positives(&self, counts: impl Fn(usize) -> bool) -> usize {
        let members = self.members.iter().enumerate();
        members.filter(|(index, about)| about.was_declared_dead && !about.is_killed && counts(*index)).count()
    }

    /// The duration of the longest false positive.
    pub(super) fn longest(&self, now: Time) -> Duration {
        let open = self.members.iter().filter(|about| !about.is_killed).filter_map(|about| about.since);
        let open = open.map(|since| now.since(since));
        open.chain(self.corrections.iter().copied()).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> Time {
        Time::from_nanos(second * 1_000_000_000)
    }

    #[test]
    fn a_false_positive_lasts_until_every_member_has_corrected_it() {
        let mut beliefs = Beliefs::new(100);
        for (second, observer, is_dead) in [(1, 70, true), (2, 71, true), (3, 70, false), (7, 71, false)] {
            assert_eq!(beliefs.false_positives(|_| true), usize::from(second > 1));
            beliefs.set(at(second), observer, 5, is_dead);
            assert_eq!(beliefs.are_accurate(), second == 7);
        }
        assert_eq!(beliefs.longest(at(9)), Duration::from_secs(6));
        beliefs.begin();
        assert_eq!((beliefs.false_positives(|_| true), beliefs.longest(at(9))), (0, Duration::ZERO));
    }

    #[test]
    fn a_death_is_known_when_all_others_believe_it() {
        let mut beliefs = Beliefs::new(4);
        beliefs.set(at(1), 3, 1, true);
        beliefs.killed(0);
        for observer in 1..4 {
            assert!(!beliefs.all_know(0));
            beliefs.set(at(2), observer, 0, true);
        }
        assert!(beliefs.all_know(0) && !beliefs.are_accurate());
        beliefs.killed(3);
        assert!(beliefs.all_know(0) && beliefs.are_accurate(), "a dead member's view is discarded");
    }
}
