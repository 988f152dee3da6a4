//! The hold by which the caller times its next request or fault.
//!
//! The request is certain to meet this hold, so it may also begin at a place that a strategy watches. No
//! delay, barrier or ambush begins meanwhile, so the budget recovers.

use std::ops::Range;

use ovid_sorted::SortedMap;

use super::{Holds, WAIT_NS_MAX};
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::Visit;

#[derive(Clone, Default)]
pub(super) struct Awaited {
    /// The addresses of the places that have had their chance, with the times of their next ones.
    passed_over: SortedMap<u64, u64>,
}

impl Holds {
    /// Returns whether a hold is now awaited.
    pub(crate) fn set_awaited(&mut self, threads: ThreadTable<'_>, is_awaited: bool) -> bool {
        let is_awaited = is_awaited
            && self.longest_ns().is_some()
            && threads.tasks.values().any(|task| self.has_places(task.process));
        self.awaited = is_awaited.then(Awaited::default);
        is_awaited
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    /// Returns whether the running thread is held, which it never is unless a hold is awaited.
    pub(super) fn consider_awaited_hold(&mut self, threads: ThreadTable<'_>, visit: &Visit) -> bool {
        let (now_ns, longest_ns) = (threads.now_ns(), self.longest_ns());
        let (Some(awaited), Some(longest_ns)) = (&mut self.awaited, longest_ns) else { return false };
        if !visit.is_own || !awaited.has_chance(visit.address, now_ns) {
            return false;
        }
        let duration_ns = self.random.spread(AWAITED_NS).min(longest_ns / 2);
        let odds = ODDS + (visit.familiarity / 2).min(ODDS);
        let is_chosen = self.left_ns(now_ns, true) >= duration_ns
            && self.random.one_in(if visit.is_incidental { INCIDENTAL_FACTOR * odds } else { odds });
        if is_chosen {
            self.begin_hold(threads, visit.clone(), duration_ns);
            self.awaited = None;
        }
        is_chosen
    }
}

impl Awaited {
    /// A loop gets only one chance, or the code after it would get none.
    fn has_chance(&mut self, address: u64, now_ns: u64) -> bool {
        let next_ns = self.passed_over.entry(address).or_default();
        let has_chance = now_ns >= *next_ns;
        if has_chance {
            *next_ns = now_ns + WAIT_NS_MAX;
        }
        has_chance
    }
}

/// Enough for a request by way of another server, and often for a reply by way of several.
const AWAITED_NS: Range<u64> = 4_000_000..16_000_000;
/// A rare place gets the hold one time in so many, and a familiar one half as often.
const ODDS: u64 = 3;
/// A strategy makes about so many times as many places trap, and the first on a path would take the hold.
const INCIDENTAL_FACTOR: u64 = 6;
