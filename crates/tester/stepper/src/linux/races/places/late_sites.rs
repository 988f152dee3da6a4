//! Chooses the breakpoints in one compiled file that a [`Lateness`](crate::Lateness) needs.
//!
//! A breakpoint is lifted while a thread passes it, and returns at the next trap. So each place that must
//! trap again has a breakpoint at a neighbour too.

use ovid_sorted::SortedMap;

use super::executable::Executable;
use super::instructions::Place;
use crate::Focus;

/// All addresses are the file's.
pub(super) struct LateSites {
    /// Where a thread is held: at the line's locks, or else where it enters the line.
    pub(super) heads: SortedMap<u64, Place>,
    /// Those with their neighbours.
    pub(super) of_line: SortedMap<u64, Place>,
    /// Those, and all locks in the author's functions with their neighbours.
    pub(super) with_locks: SortedMap<u64, Place>,
}

impl LateSites {
    pub(super) fn new(file: &Executable, focus: Focus) -> Self {
        let line = file.places_in(focus);
        let has_lock = line.iter().any(Place::acquires);
        let is_on_line = |place: &Place| line.binary_search_by_key(&place.address, |it| it.address).is_ok();
        let [mut heads, mut of_line, mut with_locks] = [(); 3].map(|()| SortedMap::new());
        for function in (0..file.function_count()).filter(|&it| file.is_authored(it)) {
            let places: Vec<_> = file.places_of(function..function + 1).collect();
            for (index, place) in places.iter().enumerate() {
                let previous = index.checked_sub(1).map(|it| &places[it]);
                let pair = [Some(place), places.get(index + 1).or(previous)];
                let pair = pair.into_iter().flatten().map(|&it| (it.address, it));
                let is_first = if has_lock { place.acquires() } else { !previous.is_some_and(is_on_line) };
                let is_head = is_first && is_on_line(place);
                if is_head {
                    heads.insert(place.address, *place);
                    of_line.extend(pair.clone());
                }
                if is_head || place.acquires() {
                    with_locks.extend(pair);
                }
            }
        }
        Self { heads, of_line, with_locks }
    }
}
