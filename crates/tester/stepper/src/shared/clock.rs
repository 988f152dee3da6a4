//! The virtual clock of one program.
//!
//! The vDSO reads it without a system call. When a budget of such reads is used up, it makes a call, so that
//! a thread that polls the clock still yields to the others. Every reading is later than the one before.
//!
//! Reading a monotonic clock takes a tick, because programs calibrate loops by it. But a log line must not
//! change a run, so the calendar runs ahead instead of taking time. Some runtimes also read a monotonic clock
//! to print, as Python does for each lock and Go for each timestamp. Their first readings after a call only
//! count nanoseconds within the current microsecond, which deadlines almost never depend on.

use core::cell::Cell;

use super::Flag;
use crate::errno::Errno;

pub(crate) const SECOND_NS: u64 = 1_000_000_000;
/// The value of the monotonic clocks at virtual time 0.
pub(crate) const BOOT_NS: u64 = 1000 * SECOND_NS;
/// The virtual time that a call takes. It is not round, so that the last digits of timestamps vary.
pub(crate) const TICK_NS: u64 = 1013;
/// About 70 years. Longer durations are capped at this value, so that sums cannot overflow.
pub(crate) const FOREVER_NS: u64 = 1 << 61;
pub(crate) const REALTIME: i32 = 0;
pub(crate) const MONOTONIC: i32 = 1;

#[repr(C)]
pub(crate) struct Clock {
    now_ns: Cell<u64>,
    /// The reads that are left. It wraps around when there are none.
    pub(crate) budget: Cell<u64>,
    /// The passes of Go's loops that are left until the thread yields.
    pub(crate) passes: Cell<u64>,
    /// The virtual time of the last reading of the calendar.
    calendar_ns: Cell<u64>,
    /// The same for the monotonic clocks.
    monotonic_ns: Cell<u64>,
    /// A bit for each place in the budget at which the calendar has been read. Only an observer clears them.
    pub(crate) calendar_readings: Cell<u64>,
    /// The calendar time at virtual time 0.
    pub(crate) epoch_ns: Cell<u64>,
    /// The virtual time that the program spent waiting. The rest counts as its CPU time.
    waited_ns: Cell<u64>,
    /// For a debugger inside the program: whether calls and readings take no time, and how far the running
    /// thread's clocks are ahead.
    pub(crate) is_steady: Flag,
    pub(crate) lead_ns: Cell<u64>,
    /// Whether readings within the budget leave no trace, because pdb is setting itself up.
    pub(crate) are_readings_free: Flag,
}

impl Clock {
    pub(crate) fn now(&self) -> u64 {
        self.now_ns.get().min(FOREVER_NS)
    }

    pub(crate) fn spend(&self, duration_ns: u64) {
        if !self.is_steady.get() {
            self.now_ns.set(self.now() + duration_ns);
        }
    }

    pub(crate) fn advance_to(&self, now_ns: u64) {
        let waited_ns = now_ns.min(FOREVER_NS).saturating_sub(self.now());
        self.waited_ns.set(self.waited_ns.get().saturating_add(waited_ns));
        self.now_ns.set(self.now() + waited_ns);
    }

    pub(crate) fn refill_budget(&self) {
        self.budget.set(READS_MAX);
        self.passes.set(PASSES_MAX);
    }

    /// Lets time pass for a thread that has used up the budget, and so polls the clock.
    pub(crate) fn charge_reads(&self) {
        if self.budget.get() > READS_MAX {
            self.spend(READS_MAX * TICK_NS);
        }
    }

    pub(crate) fn cpu_time(&self) -> u64 {
        self.now().saturating_sub(self.waited_ns.get())
    }

    /// The value of a clock at virtual time 0. CPU clocks have none, so sleeps cannot use them.
    pub(crate) fn origin(&self, clock: i32) -> Result<u64, Errno> {
        let lead_ns = self.lead_ns.get().min(FOREVER_NS);
        match clock {
            _ if is_calendar(clock) => Ok(self.epoch_ns.get().min(FOREVER_NS) + lead_ns),
            // The raw and the coarse clock, and the time since the boot with its alarm.
            MONOTONIC | 4 | 6 | 7 | 9 => Ok(BOOT_NS + lead_ns),
            _ => Err(Errno::INVAL),
        }
    }

    pub(crate) fn read(&self, clock: i32) -> Result<u64, Errno> {
        // Negative numbers are the CPU clocks of particular threads and processes.
        if matches!(clock, ..0 | 2 | 3) {
            return Ok(self.cpu_time());
        }
        let mut now_ns = self.now();
        if self.ignores_readings() {
            let last_ns = if is_calendar(clock) { &self.calendar_ns } else { &self.monotonic_ns };
            now_ns = now_ns.max(last_ns.get().min(FOREVER_NS));
        } else if is_calendar(clock) {
            now_ns = now_ns.max(self.calendar_ns.get().min(FOREVER_NS) + TICK_NS);
            self.calendar_ns.set(now_ns);
        } else {
            now_ns = now_ns.max(self.monotonic_ns.get().min(FOREVER_NS));
            self.monotonic_ns.set(now_ns);
        }
        Ok(self.origin(clock)? + now_ns)
    }

    /// Reads the calendar, and returns the virtual time for which the reading stands.
    pub(crate) fn read_calendar(&self) -> u64 {
        let origin_ns = self.origin(REALTIME).unwrap_or(0);
        self.read(REALTIME).map_or(0, |time_ns| time_ns - origin_ns)
    }

    /// A time that is no earlier than any reading of the monotonic clocks so far, and earlier than the next.
    pub(crate) fn between_readings(&self) -> u64 {
        self.monotonic_ns.get().min(FOREVER_NS).max(self.now() / 1000 * 1000)
    }

    /// Reads a clock within the budget.
    pub(super) fn read_freely(&self, clock: i32, may_be_printing: bool) -> Option<u64> {
        self.origin(clock).ok()?;
        self.budget.set(self.budget.get().wrapping_sub(1));
        let readings = READS_MAX.checked_sub(self.budget.get())?;
        if is_calendar(clock) {
            self.calendar_readings.update(|bits| bits | 1 << (readings.wrapping_sub(1) % READS_MAX));
        } else if !self.ignores_readings() {
            let next_ns = self.between_readings() + 1;
            if may_be_printing && readings <= FREE_READS && next_ns < self.now() + COUNTED_NS_MAX {
                self.monotonic_ns.set(next_ns);
                return Some(BOOT_NS + next_ns);
            }
            self.spend(TICK_NS);
        }
        self.read(clock).ok()
    }

    fn ignores_readings(&self) -> bool {
        self.is_steady.get() || self.are_readings_free.get()
    }
}

/// Besides the real time: its coarse version, its alarm, and TAI.
pub(super) fn is_calendar(clock: i32) -> bool {
    matches!(clock, REALTIME | 5 | 8 | 11)
}

/// The two layouts of a time value: seconds with nanoseconds, and seconds with microseconds.
#[derive(Clone, Copy)]
pub(crate) enum Layout {
    Timespec = 1,
    Timeval = 1000,
}

impl Layout {
    pub(crate) fn decode(self, [seconds, fraction]: [u64; 2]) -> Result<u64, Errno> {
        if (seconds as i64) < 0 || fraction >= SECOND_NS / self as u64 {
            return Err(Errno::INVAL);
        }
        Ok(seconds.saturating_mul(SECOND_NS).saturating_add(fraction * self as u64).min(FOREVER_NS))
    }

    pub(crate) fn encode(self, time_ns: u64) -> [u64; 2] {
        [time_ns / SECOND_NS, time_ns % SECOND_NS / self as u64]
    }
}

pub(crate) const READS_MAX: u64 = 64;
/// Code that does more than poll takes about as long for these as the longest round.
const PASSES_MAX: u64 = 2048;
const FREE_READS: u64 = 32;
const COUNTED_NS_MAX: u64 = 400;
