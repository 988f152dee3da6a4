//! The holds at the places that a [`Strategy`] watches.

use std::ops::Range;

use super::priorities::Standing;
use super::{BRIEF_NS, Holds, Kind};
use crate::Strategy;
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::{Interest, Visit};
use crate::shared::random::Random;

impl Holds {
    /// The places to watch in a new process.
    pub(super) fn interest(&self, is_go: bool) -> Interest {
        let random = Random::new(self.random.number());
        let strategy = match self.settings.map_or(Strategy::Delays, |it| it.strategy) {
            // Go's threads sleep before they take over a goroutine, so a rival is hardly ever ready.
            Strategy::Ranks if is_go => Strategy::Barriers,
            Strategy::Pos | Strategy::Pct if is_go => Strategy::Delays,
            strategy => strategy,
        };
        let (odds, visits) = match strategy {
            Strategy::Delays => (1, 0),
            Strategy::Barriers => (random.spread(BARRIER_ODDS), BARRIER_VISITS),
            _ => (1, random.spread(PRIORITY_VISITS)),
        };
        Interest { strategy, seed: random.number(), odds, visits, second_start: random.spread(SECOND_START) }
    }

    /// Whether a delay would spoil what the strategy is doing.
    pub(super) fn is_strategy_busy(&self, threads: ThreadTable<'_>) -> bool {
        threads.shared.has_priorities() || threads.now_ns() < self.barriers_end_ns
    }

    /// Returns whether the running thread is held at a watched place. The waits must be up to date.
    pub(super) fn follow_strategy(
        &mut self,
        threads: ThreadTable<'_>,
        visit: Visit,
        strategy: Strategy,
        place: u64,
    ) -> bool {
        let Some(settings) = self.settings.filter(|_| !self.are_suspended) else { return false };
        let may_hold = self.longest_ns().is_some() && !self.is_held(threads.current);
        let (is_held, is_useful) = if strategy == Strategy::Barriers {
            let is_held = may_hold && self.hold_at_barrier(threads, visit);
            (is_held, is_held)
        } else {
            let window_ns = settings.longest.as_nanos().min(WINDOW_NS.into()) as u64;
            let standing = self.priorities.visit(threads, strategy, place, window_ns);
            let is_held = may_hold && standing == Standing::Outranked;
            if is_held {
                self.begin_hold(threads, visit, 0).kind = Kind::Switch;
            } else {
                self.note_access(threads, &visit);
            }
            // A place keeps its rank, so one that is high enough now probably stays so.
            let least = if strategy == Strategy::Ranks { Standing::Outranked } else { Standing::First };
            (is_held, standing >= least)
        };
        if let Some(places) = self.places.get_mut(&threads.running().process) {
            places.note_use(place, is_useful);
        }
        is_held
    }

    /// Call this when a thread goes on from a place. POS then reconsiders the threads that race with it.
    pub(super) fn note_access(&self, threads: ThreadTable<'_>, visit: &Visit) {
        if matches!(visit.watched, Some((Strategy::Pos, _))) && visit.target.is_some() {
            for (&slot, _) in self.held.iter().filter(|(_, held)| held.visit.target == visit.target) {
                self.priorities.redraw(threads, slot);
            }
        }
    }

    /// Threads that wait at the same time spend the budget once.
    fn hold_at_barrier(&mut self, threads: ThreadTable<'_>, visit: Visit) -> bool {
        let (now_ns, repaid_ns) = (threads.now_ns(), self.repaid_ns);
        if now_ns < self.barriers_end_ns {
            self.begin_hold(threads, visit, self.barriers_end_ns - now_ns);
            self.repaid_ns = repaid_ns;
            return true;
        }
        let duration_ns = self.random.spread(BARRIER_NS).min(self.left_ns(now_ns, true));
        // Without barriers, the places of timers and heartbeats are soon dropped, which saves their visits.
        if duration_ns < BRIEF_NS.start || self.pace.is_idle(now_ns) || self.is_awaited() {
            return false;
        }
        self.barriers_end_ns = now_ns + duration_ns;
        self.begin_hold(threads, visit, duration_ns);
        true
    }
}

/// A place is a barrier with a chance of its weight in so many.
const BARRIER_ODDS: Range<u64> = 8..64;
const BARRIER_NS: Range<u64> = 400_000..6_400_000;
/// How many visits each strategy gets. Each costs a stop.
const BARRIER_VISITS: u64 = 300;
const PRIORITY_VISITS: Range<u64> = 200..799;
const SECOND_START: Range<u64> = 16..512;
const WINDOW_NS: u64 = 4_000_000;
