//! Makes every place of a process trap at its first few visits, for the trail of a
//! [`HoldPoint`](crate::HoldPoint).

use ovid_sorted::SortedMap;

use super::text::{Change, Site};
use crate::host::tracee::Tracee;

#[derive(Clone)]
pub(super) struct Traced {
    /// By the address of a place in the program's own code, or the index of a counter in a library.
    visits: SortedMap<u64, u8>,
    own_visits_max: u8,
    traps: u32,
    /// The breakpoint that has been removed for the latest thread to pass.
    lifted: Option<Site>,
}

impl Traced {
    pub(super) fn new(own_visits_max: u8) -> Self {
        Self { visits: SortedMap::new(), own_visits_max, traps: 0, lifted: None }
    }

    /// Counts a trap, and returns whether its place should trap again. So does a library's at first, because
    /// it shares its counters with the program's own code.
    pub(super) fn repeats(&mut self, key: u64, is_own: bool) -> bool {
        self.traps += 1;
        let visits = self.visits.entry(key).or_default();
        *visits = visits.saturating_add(1);
        *visits < if is_own { self.own_visits_max } else { LIBRARY_VISITS_MAX } && self.traps < TRAPS_MAX
    }

    /// Puts the previous breakpoint back, and leaves this one for the next trap.
    pub(super) fn lift(&mut self, tracee: Tracee, site: Site) {
        let next = self.repeats(site.0, true).then_some(site);
        if let Some(previous) = std::mem::replace(&mut self.lifted, next).filter(|&it| it != site) {
            Change::Arm.make(tracee, previous);
        }
    }
}

const LIBRARY_VISITS_MAX: u8 = 8;
const TRAPS_MAX: u32 = 20_000;
