//! The virtual clock of one program. It lives in the page of the replacement [`vdso`].

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use super::vdso;
pub(super) use super::vdso::{BOOT_NS, TICK_NS};
pub(super) use crate::EPOCH_NS;
use crate::host::tracee::Errno;

pub(super) const SECOND_NS: u64 = 1_000_000_000;
/// The unit of the times in `/proc` and `times`.
pub(super) const JIFFY_NS: u64 = SECOND_NS / 100;
/// About 70 years. Longer durations are capped at this value, so that sums cannot overflow.
pub(super) const FOREVER_NS: u64 = 1 << 61;
/// The file with the vDSO, in the stepper's private folder.
pub(super) const FILE: &str = "vdso";

pub(super) struct Clock {
    page: *mut AtomicU64,
    /// The virtual time that the program spent waiting. The rest counts as its CPU time.
    waited_ns: u64,
}

impl Clock {
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let mut file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        file.write_all(&vdso::image())?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: this creates a new mapping at an address of the kernel's choice.
        let page =
            unsafe { libc::mmap(std::ptr::null_mut(), PAGE, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if page == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let clock = Self { page: page.cast(), waited_ns: 0 };
        clock.refill_budget();
        clock.set_calendar_offset(0);
        Ok(clock)
    }

    fn word(&self, offset: usize) -> &AtomicU64 {
        // SAFETY: all offsets are aligned and inside the page, which stays mapped until `self` is dropped.
        // The program writes to the page only while this thread waits for it.
        unsafe { &*self.page.add(offset / 8) }
    }

    pub(super) fn now(&self) -> u64 {
        self.word(vdso::NOW).load(Ordering::Relaxed).min(FOREVER_NS)
    }

    pub(super) fn spend(&self, duration_ns: u64) {
        self.word(vdso::NOW).store(self.now() + duration_ns, Ordering::Relaxed);
    }

    pub(super) fn advance_to(&mut self, now_ns: u64) {
        let waited_ns = now_ns.min(FOREVER_NS).saturating_sub(self.now());
        self.waited_ns += waited_ns;
        self.spend(waited_ns);
    }

    /// Refills the budget of clock reads that the program can make without a ptrace stop.
    pub(super) fn refill_budget(&self) {
        self.word(vdso::BUDGET).store(READS_MAX, Ordering::Relaxed);
    }

    pub(super) fn budget(&self) -> u64 {
        self.word(vdso::BUDGET).load(Ordering::Relaxed)
    }

    /// Lets time pass for a thread that has used up the budget, and so polls the clock.
    pub(super) fn charge_reads(&self) {
        if self.budget() > READS_MAX {
            self.spend(READS_MAX * TICK_NS);
        }
    }

    pub(super) fn set_calendar_offset(&self, offset_ns: i64) {
        self.word(vdso::EPOCH).store(EPOCH_NS.saturating_add_signed(offset_ns), Ordering::Relaxed);
    }

    /// Applies the calendar's offset to an [`origin`].
    pub(super) fn shifted(&self, origin_ns: u64) -> u64 {
        if origin_ns == EPOCH_NS {
            self.word(vdso::EPOCH).load(Ordering::Relaxed).min(FOREVER_NS)
        } else {
            origin_ns
        }
    }

    pub(super) fn cpu_time(&self) -> u64 {
        self.now().saturating_sub(self.waited_ns)
    }

    pub(super) fn read(&self, clock: i32) -> Result<u64, Errno> {
        // Negative numbers are the CPU clocks of particular threads and processes.
        if matches!(clock, ..0 | libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID) {
            return Ok(self.cpu_time());
        }
        let (origin, calendar) = (origin(clock)?, self.word(vdso::CALENDAR));
        if origin != EPOCH_NS {
            return Ok(origin + self.now());
        }
        let now = self.now().max(calendar.load(Ordering::Relaxed).min(FOREVER_NS) + TICK_NS);
        calendar.store(now, Ordering::Relaxed);
        Ok(self.shifted(origin) + now)
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        // SAFETY: `new` mapped this page, and no reference to it outlives `self`.
        unsafe { libc::munmap(self.page.cast(), PAGE) };
    }
}

/// The value of a clock at virtual time 0. CPU clocks have none, so timers and sleeps cannot use them.
pub(super) fn origin(clock: i32) -> Result<u64, Errno> {
    match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE | libc::CLOCK_REALTIME_ALARM | libc::CLOCK_TAI => {
            Ok(EPOCH_NS)
        }
        libc::CLOCK_MONOTONIC
        | libc::CLOCK_MONOTONIC_RAW
        | libc::CLOCK_MONOTONIC_COARSE
        | libc::CLOCK_BOOTTIME
        | libc::CLOCK_BOOTTIME_ALARM => Ok(BOOT_NS),
        _ => Err(Errno(libc::EINVAL)),
    }
}

/// The two layouts of a time value: seconds with nanoseconds, and seconds with microseconds.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    Timespec = 1,
    Timeval = 1000,
}

impl Layout {
    pub(super) fn decode(self, [seconds, fraction]: [u64; 2]) -> Result<u64, Errno> {
        if (seconds as i64) < 0 || fraction >= SECOND_NS / self as u64 {
            return Err(Errno(libc::EINVAL));
        }
        Ok(seconds.saturating_mul(SECOND_NS).saturating_add(fraction * self as u64).min(FOREVER_NS))
    }

    pub(super) fn encode(self, time_ns: u64) -> [u64; 2] {
        [time_ns / SECOND_NS, time_ns % SECOND_NS / self as u64]
    }
}

const PAGE: usize = 4096;
const READS_MAX: u64 = 64;
