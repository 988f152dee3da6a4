//! The strategies that give threads priorities. The ready thread with the highest one runs.
//!
//! **Invariants.**
//! - Priorities last for a short *window*, so a thread that polls starves no other.
//! - They do not depend on the holds that are left, so a limit on those changes nothing before it is reached.

use crate::Strategy;
use crate::linux::kernel::threads::ThreadTable;
use crate::shared::priority;
use crate::shared::random::Random;

#[derive(Clone)]
pub(super) struct Priorities {
    /// Determines the ranks of the places.
    seed: u64,
    random: Random,
    /// For PCT, the mean number of visits between two changes, and the priority after the latest one.
    change_odds: u64,
    lowest: u64,
}

/// How a thread compares with its rivals that are ready.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Alone,
    First,
    Outranked,
}

impl Priorities {
    pub(super) fn new(seed: u64) -> Self {
        let random = Random::new(seed);
        Self { seed, change_odds: random.spread(8..256), random, lowest: CHANGES_MAX }
    }

    pub(super) fn redraw(&self, threads: ThreadTable<'_>, slot: usize) {
        threads.shared.slot(slot).priority.set(drawn(&self.random));
    }

    /// Gives the running thread its priority at a place.
    pub(super) fn visit(
        &mut self,
        threads: ThreadTable<'_>,
        strategy: Strategy,
        place: u64,
        window_ns: u64,
    ) -> Standing {
        let shared = threads.shared;
        if !shared.has_priorities() {
            shared.begin_priorities(window_ns);
        }
        let own = &shared.thread().priority;
        own.set(match strategy {
            Strategy::Ranks => drawn(&Random::new(self.seed ^ place)),
            Strategy::Pct if self.random.one_in(self.change_odds) => {
                self.lowest -= 1;
                self.lowest
            }
            Strategy::Pct if own.get() != priority::FIRST => own.get(),
            _ => drawn(&self.random),
        });
        let rivals = threads.rivals_of(threads.current).map(|it| shared.slot(it));
        match rivals.filter(|it| it.due_ns.get() <= threads.now_ns()).map(|it| it.priority.get()).max() {
            None => Standing::Alone,
            Some(highest) if highest > own.get() => Standing::Outranked,
            Some(_) => Standing::First,
        }
    }
}

fn drawn(random: &Random) -> u64 {
    CHANGES_MAX + random.below(priority::FIRST - CHANGES_MAX)
}

/// More than a run has visits.
const CHANGES_MAX: u64 = 1 << 48;
