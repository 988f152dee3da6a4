//! Chooses whether a thread is delayed at a place, and for how long.
//!
//! **The policy.** A hold is useful only if a rival runs during it, and it spends a budget. So it lasts just
//! until a rival is likely to have worked, and the budget goes first to rare places and to a host that is
//! busy with requests. Each [`Aim`] names the work for which a hold waits.
//!
//! **Invariant.** The order of the random choices is part of every run.

use std::ops::Range;

use super::{BRIEF_NS, LONG_NS, WAIT_NS_MAX};
use crate::linux::races::visits::Visit;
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

/// The work that should happen during a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Aim {
    /// That of a rival which can already run.
    ReadyRival,
    /// That of a rival whose timer is within reach.
    Timer,
    /// That for a reply or for the next request of a busy host.
    RoundTrip,
    /// That for any message which may arrive soon.
    Message,
    /// Anything that happens within the rest of the budget, such as a timeout of another host.
    Stall,
}

impl Situation<'_> {
    pub(super) fn choose_delay(self, random: &Random) -> Option<u64> {
        let duration_ns = match self.choose_aim(random)? {
            Aim::ReadyRival => random.spread(BRIEF_NS),
            Aim::Timer => self.until_rival_ns + BRIEF_NS.end,
            Aim::RoundTrip => random.spread(ROUND_TRIP_NS),
            Aim::Message => random.spread(LONG_NS),
            Aim::Stall => random.spread(LONG_NS.end..self.left_ns),
        };
        Some(duration_ns.min(self.left_ns)).filter(|&it| it >= BRIEF_NS.start)
    }

    fn choose_aim(self, random: &Random) -> Option<Aim> {
        let Self { visit, left_ns, until_rival_ns, is_busy, is_any_held } = self;
        let is_preferred = visit.is_own && !is_any_held;
        // Without a rival to lose, a hold can only help.
        if is_busy && is_preferred && until_rival_ns > BRIEF_NS.end && left_ns > ROUND_TRIP_NS.end {
            return Some(Aim::RoundTrip);
        }
        if !random.one_in(if visit.is_rare() || is_preferred { PREFERRED_ODDS } else { OTHER_ODDS }) {
            return None;
        }
        let has_budget = left_ns > LONG_NS.end;
        let long_odds =
            if is_busy { BUSY_LONG_ODDS } else { IDLE_LONG_ODDS + ODDS_PER_FAMILIARITY * visit.familiarity };
        let is_long = visit.is_rare() || has_budget && random.one_in(long_odds);
        if !is_long {
            (until_rival_ns == 0).then_some(Aim::ReadyRival)
        } else if (LONG_NS.start..left_ns.min(WAIT_NS_MAX)).contains(&until_rival_ns) {
            Some(Aim::Timer)
        } else if has_budget && random.one_in(if visit.is_rare() { RARE_STALL_ODDS } else { STALL_ODDS }) {
            Some(Aim::Stall)
        } else {
            Some(Aim::Message)
        }
    }
}

const ROUND_TRIP_NS: Range<u64> = 1_500_000..6_000_000;

// Odds of `n` mean one time in `n`.

/// Of a hold in the program's own code. The first place on a path must not always be the one.
const PREFERRED_ODDS: u64 = 2;
/// Of a hold in a library, or during another hold, whose rival should mostly finish its work.
const OTHER_ODDS: u64 = 6;
/// That a hold at a familiar place waits for more than a ready rival. At a rare place, it always does.
const BUSY_LONG_ODDS: u64 = 2;
const IDLE_LONG_ODDS: u64 = 4;
const ODDS_PER_FAMILIARITY: u64 = 2;
/// That a long hold without a timer to wait for is an [`Aim::Stall`].
const RARE_STALL_ODDS: u64 = 4;
const STALL_ODDS: u64 = 16;

#[cfg(test)]
mod tests {
    use ovid_sorted::SortedSet;

    use super::*;

    const MS: u64 = 1_000_000;

    fn own(familiarity: u64) -> Visit {
        Visit { is_own: true, familiarity, ..Visit::default() }
    }

    fn idle(visit: &Visit, left_ns: u64, until_rival_ns: u64) -> Situation<'_> {
        Situation { visit, left_ns, until_rival_ns, is_busy: false, is_any_held: false }
    }

    fn aims(situation: Situation<'_>) -> Vec<Option<Aim>> {
        let aims: SortedSet<_> = (0..1000).map(|seed| situation.choose_aim(&Random::new(seed))).collect();
        aims.into_iter().collect()
    }

    #[test]
    fn a_busy_host_without_a_ready_rival_always_waits_for_a_round_trip() {
        let visit = own(9);
        let busy = Situation { is_busy: true, ..idle(&visit, 50 * MS, u64::MAX) };
        assert_eq!(aims(busy), [Some(Aim::RoundTrip)]);
        assert!(!aims(Situation { until_rival_ns: 0, ..busy }).contains(&Some(Aim::RoundTrip)));
        assert!(!aims(Situation { is_any_held: true, ..busy }).contains(&Some(Aim::RoundTrip)));
    }

    #[test]
    fn a_familiar_place_with_little_budget_waits_only_for_a_ready_rival() {
        assert_eq!(aims(idle(&own(9), MS, 0)), [None, Some(Aim::ReadyRival)]);
        assert_eq!(aims(idle(&own(9), MS, 1)), [None]);
    }

    #[test]
    fn a_rare_place_waits_for_a_timer_if_the_budget_reaches_it() {
        assert_eq!(aims(idle(&own(0), 50 * MS, 10 * MS)), [None, Some(Aim::Timer)]);
        assert_eq!(aims(idle(&own(0), 5 * MS, 10 * MS)), [None, Some(Aim::Message), Some(Aim::Stall)]);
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
