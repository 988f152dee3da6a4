//! Gives a program the same addresses in every run, since some hash tables are ordered by address.
//!
//! Normally the kernel does that on request. Docker refuses the request, so there the stepper puts each
//! mapping where the kernel would have: into the highest gap below the room for the stack. A new program gets
//! there by [`relocation`](crate::linux::exec::relocation).
//!
//! **Invariant.** A stop that only the layout needs takes no virtual time, draws no random number, and is not
//! seen by the scheduler or the watchdog. A seed therefore gives the same run with and without such stops.

use std::fs::File;

use libc::{MAP_ANONYMOUS, MAP_FIXED, MAP_FIXED_NOREPLACE, c_int};

use super::Kernel;
use super::addresses::{HUGE_PAGE, IS_RANDOM, Landmarks, LatestSpace, PAGE, Space, huge_page_offset};
use crate::host::tracee::Tracee;

impl Kernel {
    /// The arguments that leave the kernel no random choice in the running thread's `mmap`, `mremap` or
    /// `brk`.
    pub(crate) fn placed(&self, number: i64, arguments: [u64; 6]) -> [u64; 6] {
        let (process, ceiling) = (self.process().tracee, self.process().mapping_ceiling);
        let changed = match number {
            _ if !*IS_RANDOM => None,
            libc::SYS_mmap => place_new(&self.latest_space, process, ceiling, arguments),
            libc::SYS_mremap => {
                self.latest_space.forget();
                place_moved(process, ceiling, arguments)
            }
            // This kernel cannot move the heap. A static program needs a small one to start. Beyond that,
            // `malloc` falls back to `mmap`.
            _ => Landmarks::of(process)
                .filter(|it| arguments[0] > it.first_break + BREAK_BYTES_MAX)
                .map(|_| [0; 6]),
        };
        changed.unwrap_or(arguments)
    }
}

fn place_new(
    latest: &LatestSpace,
    process: Tracee,
    ceiling: u64,
    [hint, length, access, flags, number, offset]: [u64; 6],
) -> Option<[u64; 6]> {
    let has = |flag: c_int| flags as c_int & flag != 0;
    if has(MAP_FIXED | MAP_FIXED_NOREPLACE) {
        latest.forget();
        return None;
    }
    let (pages, space) = latest.take(process)?;
    let (hint, bytes) = (hint & !(*PAGE - 1), length.checked_next_multiple_of(*PAGE)?);
    let alignment = if has(libc::MAP_HUGETLB) {
        Some(0)
    } else if bytes < HUGE_PAGE || has(MAP_ANONYMOUS) && (hint != 0 || has(libc::MAP_SHARED)) {
        None
    } else if has(MAP_ANONYMOUS) {
        huge_page_offset(None, 0, bytes)
    } else {
        file_alignment(&process.proc_path(&format!("fd/{}", number as c_int)), offset, bytes)
    };
    if hint != 0 && space.is_free(hint, bytes.checked_add(alignment.map_or(0, |_| HUGE_PAGE))?) {
        return None;
    }
    let address = if has(MAP_32BIT) {
        space.lowest(1 << 30..1 << 31, bytes, alignment)
    } else if has(libc::MAP_HUGETLB) {
        space.highest(ceiling, bytes.checked_next_multiple_of(HUGE_PAGE)?, alignment)
    } else {
        space.highest(ceiling, bytes, alignment)
    }?;
    latest.extend(process, pages, space, address..address + bytes);
    Some([address, length, access, flags | MAP_FIXED as u64, number, offset])
}

fn place_moved(
    process: Tracee,
    ceiling: u64,
    [old, length, new_length, flags, ..]: [u64; 6],
) -> Option<[u64; 6]> {
    let (before, bytes) =
        (length.checked_next_multiple_of(*PAGE)?, new_length.checked_next_multiple_of(*PAGE)?);
    let must_move = flags as c_int == libc::MREMAP_MAYMOVE | libc::MREMAP_DONTUNMAP;
    let may_move = flags as c_int == libc::MREMAP_MAYMOVE && bytes > before;
    let space = (must_move || may_move).then(|| Space::of(process))??;
    if may_move && space.is_free(old.checked_add(before)?, bytes - before) {
        return None;
    }
    let mapping = process.mappings().into_iter().find(|it| it.range.contains(&old))?;
    let alignment = match mapping.inode {
        0 => huge_page_offset(None, 0, bytes),
        _ => file_alignment(&mapping.path, mapping.offset + old - mapping.range.start, bytes),
    };
    Some([
        old,
        length,
        new_length,
        flags | libc::MREMAP_FIXED as u64,
        space.highest(ceiling, bytes, alignment)?,
        0,
    ])
}

pub(crate) fn file_alignment(path: &std::path::Path, offset: u64, bytes: u64) -> Option<u64> {
    // Opening a pipe or a device could block.
    let file = (bytes >= HUGE_PAGE && path.is_file()).then(|| File::open(path))?.ok()?;
    huge_page_offset(Some(&file), offset, bytes)
}

const MAP_32BIT: c_int = if cfg!(target_arch = "x86_64") { 0x40 } else { 0 };

const BREAK_BYTES_MAX: u64 = 64 << 10;
