//! Tells which word of which file an address in shared memory is, so that futexes work between processes.

use std::cell::RefCell;
use std::ops::Range;

use ovid_sorted::SortedMap;

use crate::host::tracee::Tracee;
use crate::maps::Mapping;

/// The shared mappings of each process, as last seen. Reading them from /proc takes as long as twenty stops.
#[derive(Default)]
pub(crate) struct SharedWords(RefCell<SortedMap<Tracee, Vec<Mapping>>>);

impl SharedWords {
    /// The inode of the file, and the offset in it.
    pub(crate) fn locate(&self, process: Tracee, address: u64) -> Option<(u64, u64)> {
        let mut all = self.0.borrow_mut();
        let known = all.entry(process).or_default();
        // Unmapping and moving memory do not stop a thread.
        let still_exists = |Mapping { range, .. }: &Mapping| {
            process.proc_path(&format!("map_files/{:x}-{:x}", range.start, range.end)).is_symlink()
        };
        if !known.iter().any(|it| it.range.contains(&address) && still_exists(it)) {
            *known = process.mappings();
            known.retain(|mapping| mapping.is_shared);
        }
        let found = known.iter().find(|it| it.range.contains(&address))?;
        Some((found.inode, found.offset + address - found.range.start))
    }

    /// The shared mappings that overlap a range of addresses, as they are now.
    pub(crate) fn mappings_in(&mut self, process: Tracee, range: &Range<u64>) -> Vec<Mapping> {
        let overlaps = |it: &Mapping| it.range.start < range.end && range.start < it.range.end;
        let all = self.0.get_mut();
        if all.get(&process).is_some_and(|known| !known.iter().any(overlaps)) {
            return Vec::new();
        }
        let mut known = process.mappings();
        known.retain(|mapping| mapping.is_shared);
        let found = known.iter().filter(|it| overlaps(it)).cloned().collect();
        all.insert(process, known);
        found
    }

    /// Call this when a process maps shared memory, and when it dies.
    pub(crate) fn forget(&mut self, process: Tracee) {
        self.0.get_mut().remove(&process);
    }
}
