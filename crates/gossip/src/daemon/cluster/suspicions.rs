//! Suspected members: how long each has to defend itself.
//!
//! Lifeguard: the time begins long, and shrinks with every member that confirms the suspicion on its own. So a member that is cut off alone
//! suspects others for long, and a dead one is noticed soon.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::time::Time;

use super::MemberId;

#[derive(Debug)]
pub(super) struct Suspicions {
    own: MemberId,
    suspicions: BTreeMap<MemberId, Suspicion>,
    /// When each of them ends.
    ends: BTreeSet<(Time, MemberId)>,
}

#[derive(Debug)]
struct Suspicion {
    since: Time,
    by: Vec<MemberId>,
    ends_at: Time,
}

/// Confirmations after which the time is shortest.
const CONFIRMATIONS: usize = 2;
/// How much longer the time is without confirmations.
const LONGEST: u32 = 5;

/// Members that have probed a member in vain call it dead first. The others wait longer, since they may have missed its defence.
const UNPROBED_DELAY: Duration = Duration::from_millis(1500);

impl Suspicions {
    pub(super) fn new(own: MemberId) -> Self {
        Self { own, suspicions: BTreeMap::new(), ends: BTreeSet::new() }
    }

    /// Members suspect `member`. Returns whether that is new: the suspicion, or one of those who have it.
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
            // Few others can confirm it in a small overlay.
            let needed = CONFIRMATIONS.min(others.saturating_sub(1));
            let confirmations = suspicion.by.len() - 1;
            let longest = shortest * LONGEST;
            let ends_at = suspicion.since
                + match needed.saturating_sub(confirmations) {
                    0 => shortest,
                    // The first confirmation saves most of it: ln(2) / ln(3) with two.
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

    /// Others call the member dead: it has the shortest time from now on.
    pub(super) fn hurry(&mut self, now: Time, member: MemberId, shortest: Duration) {
        if let Some(suspicion) = self.suspicions.get_mut(&member) {
            self.ends.remove(&(suspicion.ends_at, member));
            suspicion.ends_at = suspicion.ends_at.min(now + shortest);
            self.ends.insert((suspicion.ends_at, member));
        }
    }

    /// Those who suspect a member.
    pub(super) fn by(&self, member: MemberId) -> Vec<MemberId> {
        self.suspicions.get(&member).map(|suspicion| suspicion.by.clone()).unwrap_or_default()
    }

    pub(super) fn end(&mut self, member: MemberId) {
        if let Some(suspicion) = self.suspicions.remove(&member) {
            self.ends.remove(&(suspicion.ends_at, member));
        }
    }

    /// Takes the members whose time is over.
    pub(super) fn overdue(&mut self, now: Time) -> Vec<MemberId> {
        let mut due = Vec::new();
        while let Some((_, member)) = self.ends.first().copied().filter(|(at, _)| *at <= now) {
            self.end(member);
            due.push(member);
        }
        due
    }

    /// Gives all of them more time.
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
    fn those_who_have_probed_a_member_call_it_dead_first() {
        let ends_at = |by: u64| {
            let mut suspicions = Suspicions::new(MemberId(1));
            suspicions.add(Time::ZERO, MemberId(9), &[MemberId(by)], Duration::from_secs(1), 8);
            suspicions.deadline().expect("it is suspected")
        };
        assert_eq!(ends_at(2).since(ends_at(1)), UNPROBED_DELAY);
    }
}
