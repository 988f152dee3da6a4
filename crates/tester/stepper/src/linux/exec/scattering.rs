//! Moves a new program's libraries and heaps by amounts that the seed decides, as Linux does at random. Sets
//! and maps that are ordered by address then differ between machines.

use super::Stepper;
use crate::host::tracee::Tracee;
use crate::linux::kernel::addresses::{CAN_MOVE_LANDMARKS, IS_RANDOM, PAGE};
use crate::linux::kernel::language::Language;
use crate::shared::random::Random;

impl Stepper {
    /// The process has not run yet. It keeps its addresses if it is short of memory.
    pub(super) fn scatter(&mut self, tracee: Tracee) {
        let seed = self.kernel.program.variation.addresses;
        if seed == 0 || self.is_tool(tracee) {
            return;
        }
        let random = Random::new(seed << 16 ^ self.kernel.task().process as u64);
        let gap = || (1 + random.below(GAP_PAGES_MAX)) * *PAGE;
        // Each later mapping goes below this one.
        let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE) as u64;
        let arguments = self.kernel.placed(libc::SYS_mmap, [0, gap(), 0, flags, u64::MAX, 0]);
        self.kernel.try_inject(tracee, libc::SYS_mmap, &arguments);
        // The C library asks where the heap ends, and starts there.
        if (!*IS_RANDOM || *CAN_MOVE_LANDMARKS)
            && let Ok(end) = self.kernel.inject(tracee, libc::SYS_brk, &[0])
        {
            self.kernel.try_inject(tracee, libc::SYS_brk, &[end + gap()]);
        }
    }

    /// A script starts the system's own tools by the thousand, and they are not under test.
    fn is_tool(&mut self, tracee: Tracee) -> bool {
        let path = self.shown_executable(tracee);
        (path.starts_with("/usr/bin") || path.starts_with("/bin")) && !Language::of(&path).is_interpreted()
    }
}

/// Hash tables use the low bits of an address, and a gap counts against the limits on memory.
const GAP_PAGES_MAX: u64 = 1024;
