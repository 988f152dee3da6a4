//! Makes the places of a [`Tracing`] trap at their first few visits, and those of a late line at all.

use ovid_sorted::{SortedMap, SortedSet};

use super::text::{Change, Site};
use crate::host::tracee::Tracee;
use crate::linux::races::visits::Tracing;

#[derive(Clone)]
pub(super) struct Traced {
    pub(super) tracing: Tracing,
    /// By the address of a place in the program's own code, or the index of a counter in a library.
    visits: SortedMap<u64, u8>,
    /// The addresses of the breakpoints, or the indexes of the counters, that the late line needs.
    pub(super) kept: SortedSet<u64>,
    traps: u32,
    /// The breakpoint that has been removed for the latest thread to pass.
    lifted: Option<Site>,
}

impl Traced {
    pub(super) fn new(tracing: Tracing) -> Self {
        Self { tracing, visits: SortedMap::new(), kept: SortedSet::new(), traps: 0, lifted: None }
    }

    /// Counts a trap, and returns whether its place should trap again. So does a library's at first, because
    /// it shares its counters with the program's own code.
    pub(super) fn repeats(&mut self, key: u64, is_own: bool) -> bool {
        self.traps += 1;
        let visits = self.visits.entry(key).or_default();
        *visits = visits.saturating_add(1);
        let visits_max = if is_own { self.tracing.visits() } else { LIBRARY_VISITS_MAX };
        (*visits < visits_max || self.kept.contains(&key)) && self.traps < TRAPS_MAX
    }

    /// Whether a counter that has trapped at a place belongs to the late line, now or earlier.
    pub(super) fn keeps_counter(&mut self, index: u64, place: &str) -> bool {
        if matches!(self.tracing, Tracing::Line { focus, .. } if focus.covers(place)) {
            self.kept.insert(index);
        }
        self.kept.contains(&index)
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
