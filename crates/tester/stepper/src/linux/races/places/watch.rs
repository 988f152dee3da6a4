//! The places that trap at every visit, because a [`Strategy`](crate::Strategy) decides about each.
//!
//! A thread can pass a breakpoint only while that is *lifted*. It returns at the next trap or turn, which
//! saves a single step. A loop with no other place therefore runs freely.

use ovid_sorted::SortedMap;

use super::text::{Change, Site};
use crate::Strategy;
use crate::host::tracee::Tracee;
use crate::linux::races::visits::Interest;
use crate::shared::random::Random;

#[derive(Clone)]
pub(super) struct Watch {
    interest: Interest,
    visits_left: u64,
    /// How many functions have run for the first time.
    discoveries: u64,
    /// The places, each with the number of its latest visits that have offered no choice.
    addresses: SortedMap<u64, u8>,
    lifted: Option<Site>,
    /// The thread of the latest trap, and how many of its visits in a row have offered no choice.
    visitor: (u64, u64),
}

impl Watch {
    pub(super) fn new(interest: Interest) -> Self {
        let visits_left = interest.visits;
        Self {
            interest,
            visits_left,
            discoveries: 0,
            addresses: SortedMap::new(),
            lifted: None,
            visitor: (0, 0),
        }
    }

    /// Whether the strategy treats all visits to a place alike. A call of the program's own code is then
    /// worth watching, because it tells the callers of a shared function apart.
    pub(super) fn is_by_place(&self) -> bool {
        matches!(self.interest.strategy, Strategy::Barriers | Strategy::Ranks)
    }

    /// `thread` is any number that tells it from the others.
    pub(super) fn note_visitor(&mut self, thread: u64) {
        if self.visitor.0 != thread {
            self.visitor = (thread, 0);
        }
    }

    /// Whether further places may join. A thread that works alone for long must not spend all visits.
    fn is_open(&self) -> bool {
        self.visits_left > 0
            && self.visitor.1 < LONELY_VISITS_MAX
            && (self.addresses.len() as u64) < 4 * self.interest.visits
    }

    /// Call this when one of the author's functions runs for the first time, before its places are offered.
    pub(super) fn note_discovery(&mut self) {
        self.discoveries += 1;
        if self.discoveries == self.interest.second_start {
            self.visits_left = self.interest.visits;
        }
    }

    /// Treating all threads at a place alike works only if the visits last for all of them.
    pub(super) fn note_thread(&mut self) {
        self.visitor.1 = 0;
        if self.visits_left > 0 && self.is_by_place() {
            self.visits_left = self.interest.visits.min(self.visits_left + VISITS_PER_THREAD);
        }
    }

    /// Returns whether the place is watched from now on. The first ones must not take all of the holds.
    pub(super) fn offer(&mut self, address: u64, weight: u8) -> bool {
        let odds = self.interest.odds * if self.interest.odds > 1 { 1 + self.discoveries / 32 } else { 1 };
        self.is_open()
            && Random::new(self.interest.seed ^ address).below(odds) < weight.into()
            && self.addresses.insert(address, 0).is_none()
    }

    pub(super) fn contains(&self, address: u64) -> bool {
        self.addresses.contains_key(&address)
    }

    /// Counts a visit. Returns [`Visit::watched`](crate::linux::races::visits::Visit::watched).
    pub(super) fn count_visit(&mut self, address: u64) -> Option<(Strategy, u64)> {
        if self.visits_left == 0 {
            self.addresses.remove(&address);
        }
        let is_watched = self.contains(address);
        self.visits_left -= u64::from(is_watched);
        is_watched.then_some((self.interest.strategy, address))
    }

    /// Says whether the latest visit has offered a choice. A busy place that never does is dropped.
    pub(super) fn note_use(&mut self, address: u64, is_useful: bool) {
        self.visitor.1 = if is_useful { 0 } else { self.visitor.1 + 1 };
        let Some(idle_visits) = self.addresses.get_mut(&address) else { return };
        *idle_visits = if is_useful { 0 } else { *idle_visits + 1 };
        if *idle_visits == IDLE_VISITS_MAX {
            self.addresses.remove(&address);
            self.lifted.take_if(|site| site.0 == address);
        }
    }

    /// Notes that a breakpoint has been removed for a thread to pass.
    pub(super) fn note_lifted(&mut self, site: Site) {
        assert!(self.lifted.replace(site).is_none(), "one breakpoint is lifted at a time");
    }

    /// Puts the lifted breakpoint back.
    pub(super) fn renew(&mut self, tracee: Tracee) {
        if let Some(site) = self.lifted.take() {
            Change::Arm.make(tracee, site);
        }
    }
}

const VISITS_PER_THREAD: u64 = 12;
const LONELY_VISITS_MAX: u64 = 40;
const IDLE_VISITS_MAX: u8 = 5;
