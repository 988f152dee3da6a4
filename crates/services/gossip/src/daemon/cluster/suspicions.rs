//! Suspicion timers: how long each suspected member has to refute the suspicion before it is declared dead.
//!
//! As in Lifeguard (Dadgar, Phillips and Currey, DSN-W 2018), the timeout starts long and shrinks with each
//! independent confirmation. An isolated member gets no confirmations, so it takes a long time to declare
//! others dead, whereas a real failure is confirmed quickly.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use super::MemberId;

#[derive(Debug)]
pub(super) struct Suspicions {
    own: MemberId,
    suspicions: SortedMap<MemberId, Suspicion>,
    /// The suspicions ordered by expiry time.
    ends: SortedSet<(Time, MemberId)>,
}

#[derive(Debug)]
struct Suspicion {
    since: Time,
    by: Vec<MemberId>,
    ends_at: Time,
}

/// The number of confirmations at which the timeout reaches its minimum.
const CONFIRMATIONS: usize = 2;
/// The maximum timeout as a multiple of the minimum. It applies while there are no confirmations.
const TIMEOUT_MULTIPLIER_MAX: u32 = 5;

/// Extra time before a member declares a suspect dead if it has not probed that suspect itself. Such a member
/// may simply have missed the refutation. The delay lets the members whose own probes failed declare the
/// suspect dead first.
const UNPROBED_DELAY: Duration = Duration::from_millis(1500);

impl Suspicions {
    pub(super) fn new(own: MemberId) -> Self {
        Self { own, suspicions: SortedMap::new(), ends: SortedSet::new() }
    }

    /// Records that the members in `by` suspect `member`. Returns whether the suspicion or any confirmation
    /// is new.
    pub(super) fn add(
        &mut self,
        now: Time,
        member: MemberId,
        by: &[MemberId],
        shortest: Duration,
        others: usize,
    ) -> bool {
        if by.is_empty() {
            return false;
        }
        let new = || Suspicion { since: now, by: Vec::new(), ends_at: now };
        let suspicion = self.suspicions.entry(member).or_insert_with(new);
        let known = suspicion.by.len();
        for member in by {
            if suspicion.by.len() <= CONFIRMATIONS && !suspicion.by.contains(member) {
                suspicion.by.push(*member);
            }
        }
        let is_new = suspicion.by.len() > known;
        if is_new {
            // In a small cluster, fewer members are available to confirm.
            let needed = CONFIRMATIONS.min(others.saturating_sub(1));
            let confirmations = suspicion.by.len() - 1;
            let longest = shortest * TIMEOUT_MULTIPLIER_MAX;
            let ends_at = suspicion.since
                + match needed.saturating_sub(confirmations) {
                    0 => shortest,
                    // With one of two confirmations, the timeout is ln(2) / ln(3), or 63%, of the way from
                    // `longest` to `shortest`.
                    1 if needed == CONFIRMATIONS => (longest * 37 + shortest * 63) / 100,
                    _ => longest,
                };
            let ends_at = if suspicion.by.contains(&self.own) { ends_at } else { ends_at + UNPROBED_DELAY };
            self.ends.remove(&(suspicion.ends_at, member));
            suspicion.ends_at = ends_at.max(now);
            self.ends.insert((suspicion.ends_at, member));
        }
        is_new
    }

    /// Caps the remaining time at `shortest`, because another member has declared `member` dead.
    pub(super) fn shorten(&mut self, now: Time, member: MemberId, shortest: Duration) {
        if let Some(suspicion) = self.suspicions.get_mut(&member) {
            self.ends.remove(&(suspicion.ends_at, member));
            suspicion.ends_at = suspicion.ends_at.min(now + shortest);
            self.ends.insert((suspicion.ends_at, member));
        }
    }

    /// The members that suspect `member`.
    pub(super) fn by(&self, member: MemberId) -> Vec<MemberId> {
        self.suspicions.get(&member).map_or_default(|suspicion| suspicion.by.clone())
    }

    pub(super) fn end(&mut self, member: MemberId) {
        if let Some(suspicion) = self.suspicions.remove(&member) {
            self.ends.remove(&(suspicion.ends_at, member));
        }
    }

    /// Removes and returns the members whose suspicion has timed out.
    pub(super) fn overdue(&mut self, now: Time) -> Vec<MemberId> {
        let mut due = Vec::new();
        while let Some((_, member)) = self.ends.first().copied().filter(|(at, _)| *at <= now) {
            self.end(member);
            due.push(member);
        }
        due
    }

    /// Extends every suspicion timeout by `by`.
    pub(super) fn delay_all(&mut self, by: Duration) {
        for suspicion in self.suspicions.values_mut() {
            (suspicion.since, suspicion.ends_at) = (suspicion.since + by, suspicion.ends_at + by);
        }
        self.ends = self.ends.iter().map(|(at, member)| (*at + by, *member)).collect();
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.ends.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_probed_the_suspect_declare_it_dead_first() {
        let ends_at = |by: u64| {
            let mut suspicions = Suspicions::new(MemberId(1));
            suspicions.add(Time::ZERO, MemberId(9), &[MemberId(by)], Duration::from_secs(1), 8);
            suspicions.deadline().expect("it is suspected")
        };
        assert_eq!(ends_at(2).since(ends_at(1)), UNPROBED_DELAY);
    }
}
