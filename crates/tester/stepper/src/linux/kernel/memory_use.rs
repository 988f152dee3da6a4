//! Estimates how much memory a process uses.
//!
//! Which pages are really resident depends on the machine's page cache and huge pages, and differs in a
//! snapshot. The estimate therefore takes only the process's mappings, which repeat. It errs on the low side,
//! because servers refuse work when they believe that memory is short.

use std::ops::Range;

use libc::{PROT_EXEC, PROT_READ, PROT_WRITE};

use super::area;
use crate::files::PAGE;
use crate::host::SCRATCH_HINT;
use crate::host::tracee::Tracee;
use crate::maps::{self, Mapping};
use crate::shared::BASE;

#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_field_names, reason = "a name ends in its unit")]
pub(crate) struct MemoryUse {
    pub(crate) mapped_bytes: u64,
    /// The mappings that are private and writable.
    pub(crate) data_bytes: u64,
    /// The resident parts of those, and of the code.
    pub(crate) anonymous_bytes: u64,
    pub(crate) code_bytes: u64,
}

/// Adjacent mappings of one kind. The kernel merges those too, but not in a snapshot.
struct Region {
    range: Range<u64>,
    access: i32,
    is_shared: bool,
    is_file: bool,
}

impl MemoryUse {
    pub(crate) fn of(process: Tracee) -> Self {
        let regions = regions(&maps::of(process.0));
        let mut total =
            Self { mapped_bytes: STACK_BYTES, data_bytes: 0, anonymous_bytes: STACK_BYTES, code_bytes: 0 };
        for (region, resident) in regions.iter().zip(resident_parts(&regions)) {
            total.mapped_bytes += length(&region.range);
            if region.is_data() {
                total.data_bytes += length(&region.range);
                total.anonymous_bytes += length(&resident);
            } else {
                total.code_bytes += length(&resident);
            }
        }
        Self { anonymous_bytes: damped(total.anonymous_bytes), ..total }
    }

    pub(crate) fn resident_bytes(self) -> u64 {
        self.anonymous_bytes + self.code_bytes
    }
}

/// The addresses that count as resident, in ascending order.
pub(crate) fn resident_ranges(process: Tracee) -> Vec<Range<u64>> {
    resident_parts(&regions(&maps::of(process.0))).collect()
}

/// Whole pages. The result follows `bytes` up to a point, and then approaches twice that.
pub(crate) fn damped(bytes: u64) -> u64 {
    let damped = if bytes <= LINEAR_BYTES { bytes } else { 2 * LINEAR_BYTES - LINEAR_BYTES.pow(2) / bytes };
    damped / PAGE * PAGE
}

impl Region {
    fn is_data(&self) -> bool {
        self.access & PROT_WRITE != 0 && !self.is_shared
    }

    fn is_guard(&self) -> bool {
        self.access == 0 && !self.is_file && length(&self.range) <= GUARD_BYTES_MAX
    }
}

fn regions(mappings: &[Mapping]) -> Vec<Region> {
    let mut regions: Vec<Region> = Vec::new();
    for mapping in mappings.iter().filter(|it| is_counted(it)) {
        let Mapping { ref range, access, is_shared, inode, .. } = *mapping;
        let is_file = inode != 0;
        match regions.last_mut() {
            Some(last)
                if (last.range.end, last.access, last.is_shared, last.is_file)
                    == (range.start, access, is_shared, is_file) =>
            {
                last.range.end = range.end;
            }
            _ => regions.push(Region { range: range.clone(), access, is_shared, is_file }),
        }
    }
    regions
}

/// What ovid maps for its shortcuts and measurements must not show. Apart from two fixed places, that is both
/// writable and executable. The first stack also grows by the guest's frames.
fn is_counted(mapping: &Mapping) -> bool {
    let name = mapping.path.as_os_str().as_encoded_bytes();
    let start = mapping.range.start;
    mapping.access != PROT_READ | PROT_WRITE | PROT_EXEC
        && !(BASE..BASE + area::BYTES).contains(&start)
        && start != SCRATCH_HINT
        && (!name.starts_with(b"[") || name == b"[heap]" || name.starts_with(b"[anon"))
}

/// One range for each region.
fn resident_parts(regions: &[Region]) -> impl Iterator<Item = Range<u64>> {
    regions.iter().enumerate().map(|(place, region)| {
        let Range { start, end } = region.range;
        let is_stack = regions[..place].last().is_some_and(|it| it.is_guard() && it.range.end == start);
        if end - start >= RESERVATION_BYTES_MIN {
            start..start
        } else if region.is_data() && is_stack {
            // A thread uses the top of its stack, which other memory may follow without a gap.
            (end.min(start + THREAD_STACK_BYTES).saturating_sub(STACK_BYTES)).max(start)..end
        } else if region.is_data() {
            start..end
        } else if region.is_file && region.access & PROT_EXEC != 0 {
            start..start + (length(&region.range) / 2).next_multiple_of(PAGE)
        } else {
            start..start
        }
    })
}

fn length(range: &Range<u64>) -> u64 {
    range.end - range.start
}

/// The part of a stack that is taken to be in use.
pub(crate) const STACK_BYTES: u64 = 132 << 10;
/// The C library's default.
const THREAD_STACK_BYTES: u64 = 8 << 20;
const GUARD_BYTES_MAX: u64 = 64 << 10;
/// Sanitizers and some allocators map this much, and touch little of it.
const RESERVATION_BYTES_MIN: u64 = 1 << 30;
const LINEAR_BYTES: u64 = 512 << 20;
