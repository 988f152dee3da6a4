//! Chooses whether a thread is delayed at a place, and for how long.
//!
//! A delay is useful only if a rival runs during it, and it spends a budget. So the budget goes first to rare
//! places and to a host that is busy with requests, and a delay lasts until a rival is likely to have worked.

use std::ops::Range;

use super::{BRIEF_NS, LONG_NS, WAIT_NS_MAX};
use crate::linux::visits::Visit;
use crate::shared::random::Random;

/// All that the choice depends on.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) visit: &'a Visit,
    /// The part of the budget that this place may use.
    pub(super) left_ns: u64,
    /// How soon the next rival can run by itself.
    pub(super) until_rival_ns: u64,
    /// Whether a request has arrived lately.
    pub(super) is_busy: bool,
    pub(super) is_any_held: bool,
}

impl Situation<'_> {
    pub(super) fn choose_delay(self, random: &Random) -> Option<u64> {
        let Self { visit, left_ns, until_rival_ns, is_busy, is_any_held } = self;
        let is_preferred = visit.is_own && !is_any_held;
        let duration_ns =
            if is_busy && is_preferred && until_rival_ns > BRIEF_NS.end && left_ns > REPLY_NS.end {
                // Without a rival to lose, a delay can only help.
                random.spread(REPLY_NS)
            } else if !random.one_in(if is_preferred || visit.is_rare() { 2 } else { 6 }) {
                // The first place on a path must not always be the one, and a rival should finish its work.
                return None;
            } else if self.deserves_long_delay(random) {
                self.long_delay_ns(random)
            } else {
                (until_rival_ns == 0).then(|| random.spread(BRIEF_NS))?
            };
        Some(duration_ns.min(left_ns)).filter(|&it| it >= BRIEF_NS.start)
    }

    /// The last of the budget is left to brief delays, of which it buys many.
    fn deserves_long_delay(self, random: &Random) -> bool {
        let odds = if self.is_busy { 2 } else { 4 + 2 * self.visit.familiarity };
        self.visit.is_rare() || self.left_ns > LONG_NS.end && random.one_in(odds)
    }

    /// Until a rival's timer, or a message, or now and then a timeout on another host.
    fn long_delay_ns(self, random: &Random) -> u64 {
        if (LONG_NS.start..self.left_ns.min(WAIT_NS_MAX)).contains(&self.until_rival_ns) {
            return self.until_rival_ns + BRIEF_NS.end;
        }
        let stalls = self.left_ns > LONG_NS.end && random.one_in(if self.visit.is_rare() { 4 } else { 16 });
        random.spread(if stalls { LONG_NS.end..self.left_ns } else { LONG_NS })
    }
}

/// Enough for a reply, or for the next request of a busy host.
const REPLY_NS: Range<u64> = 1_500_000..6_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn own(familiarity: u64) -> Visit {
        Visit { is_own: true, familiarity, ..Visit::default() }
    }

    fn idle(visit: &Visit, left_ns: u64, until_rival_ns: u64) -> Situation<'_> {
        Situation { visit, left_ns, until_rival_ns, is_busy: false, is_any_held: false }
    }

    fn delays(situation: Situation<'_>) -> Vec<u64> {
        (0..1000).filter_map(|seed| situation.choose_delay(&Random::new(seed))).collect()
    }

    #[test]
    fn a_busy_host_without_a_ready_rival_always_waits_for_a_message() {
        let visit = own(9);
        let busy = Situation { is_busy: true, ..idle(&visit, 50 * MS, u64::MAX) };
        assert_eq!(delays(busy).iter().filter(|&&it| it >= REPLY_NS.start).count(), 1000);
        assert!(delays(Situation { until_rival_ns: 0, ..busy }).len() < 600);
        assert!(delays(Situation { is_any_held: true, ..busy }).len() < 300);
    }

    #[test]
    fn a_familiar_place_of_an_idle_host_mostly_waits_only_for_a_ready_rival() {
        let brief = delays(idle(&own(9), 50 * MS, 0)).into_iter().filter(|&it| it <= BRIEF_NS.end);
        assert!(brief.count() > 300);
        assert!(delays(idle(&own(9), 50 * MS, u64::MAX)).len() < 50);
    }

    #[test]
    fn a_rare_place_waits_for_a_timer_if_the_budget_reaches_it() {
        let found = delays(idle(&own(0), 50 * MS, 10 * MS));
        assert!(found.len() > 400 && found.iter().all(|&it| it == 10 * MS + BRIEF_NS.end));
    }

    #[test]
    fn a_hold_is_never_too_brief_to_matter_or_longer_than_the_budget() {
        let random = Random::new(1);
        for _ in 0..10_000 {
            let visit = Visit { is_own: random.one_in(2), ..own(random.below(3)) };
            let situation = Situation {
                is_busy: random.one_in(2),
                is_any_held: random.one_in(2),
                ..idle(&visit, random.spread(1000..100 * MS), random.below(2) * random.spread(1000..100 * MS))
            };
            let duration_ns = situation.choose_delay(&random);
            assert!(duration_ns.is_none_or(|it| (BRIEF_NS.start..=situation.left_ns).contains(&it)));
        }
    }
}
