//! How the kernel chooses addresses. Its randomization is turned off, where that is allowed.

use std::cell::Cell;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{LazyLock, Mutex, PoisonError};

use ovid_sorted::SortedMap;

use crate::host::tracee::Tracee;
use crate::{maps, sys};

/// Whether the kernel randomizes a program's addresses despite [`disable_randomization`].
pub(crate) static IS_RANDOM: LazyLock<bool> = LazyLock::new(|| {
    let before = disable_randomization();
    // SAFETY: the call takes no pointers. It affects only this thread.
    before == -1 || unsafe { libc::personality(before as u64) } & libc::ADDR_NO_RANDOMIZE == 0
});

/// Whether a process can change its [`Landmarks`]. That needs `CONFIG_CHECKPOINT_RESTORE`, but no privilege.
pub(crate) static CAN_MOVE_LANDMARKS: LazyLock<bool> = LazyLock::new(|| {
    let mut size = 0_u32;
    // SAFETY: the call writes one `u32`, which outlives it.
    unsafe { sys::control(libc::PR_SET_MM, libc::PR_SET_MM_MAP_SIZE as u64, &raw mut size as usize) == 0 }
});

/// The end of a process's addresses.
pub(crate) static TOP: LazyLock<u64> = LazyLock::new(|| {
    // SAFETY: the call takes no pointer.
    let on_stack = unsafe { libc::getauxval(libc::AT_RANDOM) };
    on_stack.next_power_of_two() - if cfg!(target_arch = "x86_64") { *PAGE } else { 0 }
});

/// Returns the previous personality, or -1.
pub(crate) fn disable_randomization() -> i32 {
    // SAFETY: the call takes no pointers.
    unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as u64) }
}

/// The addresses that the kernel remembers for a process. Each pair is a start and an end.
pub(crate) struct Landmarks {
    pub(crate) code: [u64; 2],
    pub(crate) data: [u64; 2],
    pub(crate) first_break: u64,
    pub(crate) stack: u64,
    pub(crate) arguments: [u64; 2],
    pub(crate) environment: [u64; 2],
}

impl Landmarks {
    /// `None` if the kernel hides them.
    pub(crate) fn of(process: Tracee) -> Option<Self> {
        let stat = process.proc_file("stat");
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        // The numbers are those of proc_pid_stat(5), where the name is the second field.
        let field = |number: usize| fields.get(number - 3)?.parse().ok();
        Some(Self {
            code: [field(26)?, field(27)?],
            data: [field(45)?, field(46)?],
            first_break: field(47).filter(|&address| address != 0)?,
            stack: field(28)?,
            arguments: [field(48)?, field(49)?],
            environment: [field(50)?, field(51)?],
        })
    }
}

/// The addresses that a process uses, in ascending order.
pub(crate) struct Space(Vec<Range<u64>>);

/// The space of the process that has mapped memory last, with the size that it should now have, in pages.
/// Reading thousands of mappings again for each new one would take quadratic time.
#[derive(Default)]
pub(crate) struct LatestSpace(Cell<Option<(Tracee, u64, Space)>>);

impl LatestSpace {
    /// The process's size, and its space. Unmapping does not stop a thread, but shows in the size.
    pub(crate) fn take(&self, process: Tracee) -> Option<(u64, Space)> {
        let pages = process.proc_file("statm").split(' ').next()?.parse().unwrap_or(0);
        match self.0.take() {
            Some((owner, expected, space)) if (owner, expected) == (process, pages) => Some((pages, space)),
            _ => Some((pages, Space::of(process)?)),
        }
    }

    /// Puts back what was taken, with a free range that is about to be mapped.
    pub(crate) fn extend(&self, process: Tracee, pages: u64, mut space: Space, range: Range<u64>) {
        const WORTHWHILE: usize = 512;
        if space.0.len() >= WORTHWHILE {
            let pages = pages + (range.end - range.start) / *PAGE;
            space.0.insert(space.0.partition_point(|it| it.start < range.start), range);
            self.0.set(Some((process, pages, space)));
        }
    }

    pub(crate) fn forget(&self) {
        self.0.take();
    }
}

impl Space {
    /// `None` if the kernel hides them.
    pub(crate) fn of(process: Tracee) -> Option<Self> {
        Some(Self(maps::ranges(process.0))).filter(|it| !it.0.is_empty())
    }

    pub(crate) fn with(mut ranges: Vec<Range<u64>>) -> Self {
        ranges.sort_by_key(|range| range.start);
        Self(ranges)
    }

    pub(crate) fn is_free(&self, start: u64, bytes: u64) -> bool {
        self.gaps(start..*TOP, bytes, None).next().is_some_and(|gap| gap.start == start)
    }

    /// Where the kernel puts a mapping. `alignment` is its [`huge_page_offset`].
    pub(crate) fn highest(&self, ceiling: u64, bytes: u64, alignment: Option<u64>) -> Option<u64> {
        let address = self.gaps(HUGE_PAGE..ceiling, bytes, alignment).next_back()?.end - bytes;
        Some(address - alignment.map_or(0, |offset| address.wrapping_sub(offset) % HUGE_PAGE))
    }

    pub(super) fn lowest(&self, within: Range<u64>, bytes: u64, alignment: Option<u64>) -> Option<u64> {
        let address = self.gaps(within, bytes, alignment).next()?.start;
        Some(address + alignment.map_or(0, |offset| offset.wrapping_sub(address) % HUGE_PAGE))
    }

    fn gaps(
        &self,
        within: Range<u64>,
        bytes: u64,
        alignment: Option<u64>,
    ) -> impl DoubleEndedIterator<Item = Range<u64>> {
        let needed = bytes.saturating_add(alignment.map_or(0, |_| HUGE_PAGE)).max(1);
        let gaps = (0..=self.0.len()).map(move |index| {
            let start = index.checked_sub(1).map_or(0, |below| self.0[below].end);
            start.max(within.start)..self.0.get(index).map_or(u64::MAX, |above| above.start).min(within.end)
        });
        gaps.filter(move |gap| gap.end.saturating_sub(gap.start) >= needed)
    }
}

/// Where in a huge page a mapping begins, if the kernel aligns it. That depends on the kernel's version and
/// on the file system, so each kind of mapping is tried once.
pub(super) fn huge_page_offset(file: Option<&File>, offset: u64, bytes: u64) -> Option<u64> {
    static KNOWN: Mutex<SortedMap<(Option<u64>, u64), bool>> = Mutex::new(SortedMap::new());
    if bytes < HUGE_PAGE + offset.wrapping_neg() % HUGE_PAGE {
        return None;
    }
    let device = file.map(File::metadata).transpose().ok()?.map(|it| it.dev());
    let trial_bytes = TRIAL_BYTES + if bytes.is_multiple_of(HUGE_PAGE) { 0 } else { 2 * *PAGE };
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    known
        .entry((device, trial_bytes))
        .or_insert_with(|| is_aligned(file, trial_bytes as usize))
        .then_some(offset % HUGE_PAGE)
}

/// One mapping may be aligned by chance. Without its first page, it keeps the next one from being so.
fn is_aligned(file: Option<&File>, bytes: usize) -> bool {
    let (flag, number) = file.map_or((libc::MAP_ANONYMOUS, -1), |file| (0, file.as_raw_fd()));
    let page = *PAGE as usize;
    // SAFETY: only the new mappings are unmapped, each part once, and nothing accesses them.
    unsafe {
        let addresses = [(); 3].map(|()| {
            let address =
                libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_NONE, libc::MAP_PRIVATE | flag, number, 0);
            (address != libc::MAP_FAILED && libc::munmap(address, page) == 0).then_some(address)
        });
        for address in addresses.iter().flatten() {
            libc::munmap(address.wrapping_byte_add(page), bytes - page);
        }
        addresses.iter().all(|address| address.is_some_and(|it| (it as u64).is_multiple_of(HUGE_PAGE)))
    }
}

// SAFETY: the call takes no pointer.
pub(crate) static PAGE: LazyLock<u64> = LazyLock::new(|| unsafe { libc::getauxval(libc::AT_PAGESZ) });
pub(super) const HUGE_PAGE: u64 = 2 << 20;
/// More than any gap between the stepper's own mappings.
const TRIAL_BYTES: u64 = 1 << 30;
