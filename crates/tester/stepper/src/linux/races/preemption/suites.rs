//! What differs for a [plain suite](crate::Preemption::is_for_suite).
//!
//! All its threads are on one host, so a hold in which none of them can run is known to be useless. Its tests
//! are too short to earn holds by their time. Its runtimes and child processes often have no places, and are
//! held at their [calls](super::calls) instead. And since it promises no timing, a thread may *stall*.

use std::ops::Range;

use ovid_sorted::{SortedMap, SortedSet};

use super::{BRIEF_NS, Holds, TIME_SHARE};
use crate::SourceLine;
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::{Provocation, Visit};

#[derive(Clone, Default)]
pub(super) struct Suite {
    /// How many brief holds the latest new thread has yet to get.
    granted: u64,
    /// The lines at which threads have stalled, by process. The build's tools must not use up the stalls.
    stalls: SortedMap<i32, SortedSet<String>>,
}

impl Holds {
    pub(super) fn is_for_suite(&self) -> bool {
        self.settings.is_some_and(|it| it.is_for_suite)
    }

    /// A new thread may be a new test, which also needs places that trap.
    pub(super) fn grant_holds_to_thread(&mut self, process: i32) {
        if self.is_for_suite() && self.longest_ns().is_some() {
            self.suite.granted = HOLDS_PER_THREAD;
            if let Some(places) = self.places.get_mut(&process) {
                places.grant(PLACES_PER_THREAD);
                self.newly_threaded = Some(process);
            }
        }
    }

    /// Call this when the places of a process have been armed for its new thread.
    pub(crate) fn provoke_for_thread(&mut self, threads: ThreadTable<'_>, process: i32) {
        if self.is_for_suite() && self.longest_ns().is_some() {
            self.provoke(threads, process, Provocation::Thread);
        }
    }

    /// The time that a hold may take even if the budget is spent.
    pub(super) fn granted_ns(&self, is_rare: bool) -> u64 {
        if self.is_for_suite() && (is_rare || self.suite.granted > 0) { BRIEF_NS.end } else { 0 }
    }

    /// Call this when a hold has been charged. A granted one leaves no debt.
    pub(super) fn settle_grant(&mut self, now_ns: u64) {
        if let Some(longest_ns) = self.longest_ns().filter(|_| self.is_for_suite()) {
            self.suite.granted = self.suite.granted.saturating_sub(1);
            self.repaid_ns = self.repaid_ns.min(now_ns + 2 * longest_ns * TIME_SHARE);
        }
    }

    /// Whether another thread may run within this time. A message may be on its way to any of them.
    pub(super) fn is_useful(&self, threads: ThreadTable<'_>, duration_ns: u64) -> bool {
        !self.is_for_suite() || self.connection_events > 0 || until_other_ns(threads) < duration_ns
    }

    /// Begins a stall, now and then. Each line of a process gets at most one.
    pub(super) fn stalls(&mut self, threads: ThreadTable<'_>, visit: &Visit) -> bool {
        let Some(settings) = self.settings.filter(|it| it.has_stalls && self.longest_ns().is_some()) else {
            return false;
        };
        let (process, now_ns) = (threads.running().process, threads.now_ns());
        let lines = self.suite.stalls.get(&process);
        let SourceLine { file, line, .. } = SourceLine::of(&visit.place);
        let is_due = visit.is_own
            && !visit.is_in_package
            && line > 0
            && file != GENERATED_BY_GO
            && self.held.is_empty()
            && lines.is_none_or(|it| {
                !it.contains(&visit.place) && (it.len() as u64) < FIRST_STALLS + now_ns / STALL_INTERVAL_NS
            })
            && self.random.one_in(if settings.focus.is_some() { 2 } else { STALL_ODDS });
        let duration_ns = is_due.then(|| self.random.spread(STALL_NS));
        let Some(duration_ns) = duration_ns.filter(|&it| self.is_useful(threads, it)) else { return false };
        self.suite.stalls.entry(process).or_default().insert(visit.place.clone());
        let repaid_ns = self.repaid_ns;
        self.begin_hold(threads, visit.clone(), duration_ns);
        self.repaid_ns = repaid_ns;
        true
    }

    pub(super) fn forget_stalls(&mut self, process: i32) {
        self.suite.stalls.remove(&process);
    }
}

/// How soon another thread of the host can run by itself.
pub(super) fn until_other_ns(threads: ThreadTable<'_>) -> u64 {
    let others = threads.tasks.keys().filter(|&&slot| slot != threads.current);
    let due_ns = others.map(|&slot| threads.shared.slot(slot).due_ns.get()).min();
    due_ns.unwrap_or(u64::MAX).saturating_sub(threads.now_ns())
}

const GENERATED_BY_GO: &str = "_testmain.go";
const PLACES_PER_THREAD: u64 = 2;
const HOLDS_PER_THREAD: u64 = 4;
const STALL_NS: Range<u64> = 40_000_000..150_000_000;
const STALL_ODDS: u64 = 3;
/// A process may have so many stalls, and one more in each interval.
const FIRST_STALLS: u64 = 8;
const STALL_INTERVAL_NS: u64 = 1_000_000_000;
