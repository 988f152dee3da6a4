//! Watches the running thread in real time. One watchdog serves all steppers of a thread.
//!
//! It interrupts a thread that computes for long, so that [`spinning`](crate::linux::scheduler::spinning) can
//! preempt it. That is measured in the thread's CPU time, which does not depend on the machine's load. It
//! kills a thread that is blocked in the kernel, and one whose run has been cancelled.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::area::Mapping;
use super::table;
use crate::Error;
use crate::host::tracee::Tracee;

pub(crate) struct Watchdog {
    shared: Arc<Shared>,
    resumptions: Cell<u32>,
    /// Dropping the sender ends the watchdog's thread.
    _alive: SyncSender<()>,
}

#[derive(Default)]
struct Shared {
    /// A counter in the upper half and the running thread in the lower half, or 0 between steps.
    running: AtomicU64,
    /// The CPU time after which the running thread is overdue.
    slice_ms: AtomicU64,
    rest: Mutex<Rest>,
}

#[derive(Default)]
struct Rest {
    cancel: Arc<AtomicBool>,
    blocked_limit: Duration,
    mapping: Option<Arc<Mapping>>,
    /// The moment at which a thread was last interrupted, and why.
    interruption: Option<(Moment, Busy)>,
    verdict: Option<Error>,
}

#[derive(Clone, Copy)]
pub(crate) enum Busy {
    /// It makes few calls for its CPU time. That is too common to be worth a probe.
    Briefly,
    For(Duration),
    /// It times ever longer computations, as `timeit` does until one takes long enough.
    Calibrating,
    Overdue,
}

/// The value of `running` and the number of calls, since the guest takes calls without a stop.
type Moment = (u64, u64);

/// What is known about a thread that has made no call since the previous check.
#[derive(Default)]
struct Stall {
    moment: Moment,
    cpu_time_at_start: Option<Duration>,
    /// The CPU time since then, and its value at the last interruption.
    busy: Duration,
    interrupted_at: Duration,
    asleep: Duration,
    laps: Laps,
}

/// The CPU times between a stalled thread's readings of a clock.
#[derive(Default)]
struct Laps {
    readings: u64,
    began: Duration,
    longest: Duration,
    count: u32,
}

/// The running process at an earlier check, with the host's number of calls and its own CPU time.
#[derive(Default)]
struct Pace {
    earlier: Option<(Tracee, u64, Duration)>,
    checks: u32,
}

impl Watchdog {
    pub(super) fn of_this_thread() -> Result<Rc<Self>, Error> {
        thread_local!(static CURRENT: RefCell<Weak<Watchdog>> = const { RefCell::new(Weak::new()) });
        if let Some(watchdog) = CURRENT.with_borrow(Weak::upgrade) {
            return Ok(watchdog);
        }
        let cannot_start = |error| Error::Start(format!("cannot start a watchdog thread: {error}"));
        let (alive, ended) = mpsc::sync_channel(0);
        let watchdog = Rc::new(Self { shared: Arc::default(), resumptions: Cell::new(0), _alive: alive });
        let shared = Arc::clone(&watchdog.shared);
        let watch = move || {
            let (mut stall, mut pace) = (Stall::default(), Pace::default());
            while ended.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                pace.check(&shared);
                let mut rest = shared.lock();
                let moment = shared.moment(&rest);
                if moment.0 != 0 && moment.0 == stall.moment.0 && rest.cancel.load(Ordering::Relaxed) {
                    rest.verdict = Some(Error::Cancelled);
                    Tracee(moment.0 as i32).kill();
                } else if moment.0 == 0 || moment != stall.moment {
                    stall = Stall { moment, ..Stall::default() };
                } else {
                    drop(rest);
                    stall.check(&shared);
                }
            }
        };
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch).map_err(cannot_start)?;
        CURRENT.set(Rc::downgrade(&watchdog));
        Ok(watchdog)
    }

    /// Call this before a program runs.
    pub(crate) fn begin(&self, cancel: &Arc<AtomicBool>, blocked_limit: Duration, mapping: &Arc<Mapping>) {
        let mut rest = self.shared.lock();
        rest.mapping = Some(Arc::clone(mapping));
        rest.cancel = Arc::clone(cancel);
        rest.blocked_limit = blocked_limit;
        rest.verdict = None;
    }

    pub(crate) fn watch(&self, tracee: Tracee, slice: Duration) {
        self.resumptions.set(self.resumptions.get().wrapping_add(1));
        self.shared.slice_ms.store(slice.as_millis() as u64, Ordering::Relaxed);
        self.shared
            .running
            .store(u64::from(self.resumptions.get()) << 32 | tracee.0 as u64, Ordering::Relaxed);
    }

    pub(crate) fn idle(&self) {
        self.shared.running.store(0, Ordering::Relaxed);
    }

    /// The reason for a SIGSTOP, unless the thread has made a call since.
    pub(crate) fn interruption(&self) -> Option<Busy> {
        let rest = self.shared.lock();
        rest.interruption.filter(|(moment, _)| *moment == self.shared.moment(&rest)).map(|(_, busy)| busy)
    }

    /// Why the watchdog killed the program, if it did.
    pub(crate) fn verdict(&self) -> Option<Error> {
        self.shared.lock().verdict.clone()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Rest> {
        self.rest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn moment(&self, rest: &Rest) -> Moment {
        (self.running.load(Ordering::Relaxed), rest.mapping.as_ref().map_or(0, |mapping| mapping.calls()))
    }
}

impl Stall {
    fn check(&mut self, shared: &Shared) -> Option<()> {
        let tracee = Tracee(self.moment.0 as i32);
        let cpu_time = tracee.cpu_time()?;
        let busy = cpu_time.saturating_sub(*self.cpu_time_at_start.get_or_insert(cpu_time));
        let is_asleep = std::mem::replace(&mut self.busy, busy) == busy
            && tracee.proc_file("stat").rsplit_once(") ")?.1.starts_with('S');
        self.asleep = if is_asleep { self.asleep + CHECK_EVERY } else { Duration::ZERO };
        let slice = Duration::from_millis(shared.slice_ms.load(Ordering::Relaxed));
        let is_overdue = self.busy >= slice;
        let mut rest = shared.lock();
        self.laps.note(rest.mapping.as_ref()?.clock_readings(), busy);
        if shared.moment(&rest) != self.moment {
            return None;
        } else if self.asleep >= rest.blocked_limit {
            let number = tracee.proc_file("syscall").split(' ').next().and_then(|number| number.parse().ok());
            rest.verdict =
                Some(Error::Blocked(number.map_or_else(|| "that it made last".to_owned(), table::name)));
            tracee.kill();
        } else if !is_overdue && !is_short(shared) && self.laps.is_calibration(busy, slice) {
            rest.interruption = Some((self.moment, Busy::Calibrating));
            tracee.signal(libc::SIGSTOP);
        } else if is_overdue || self.busy >= self.interrupted_at * 4 + BUSY_MIN && !is_short(shared) {
            self.interrupted_at = self.busy;
            rest.interruption =
                Some((self.moment, if is_overdue { Busy::Overdue } else { Busy::For(self.busy) }));
            tracee.signal(libc::SIGSTOP);
        }
        Some(())
    }
}

impl Laps {
    fn note(&mut self, readings: u64, busy: Duration) {
        if std::mem::replace(&mut self.readings, readings) != readings {
            let lap = busy.saturating_sub(std::mem::replace(&mut self.began, busy));
            self.longest = self.longest.max(lap);
            self.count += 1;
        }
    }

    fn is_calibration(&self, busy: Duration, slice: Duration) -> bool {
        let lap = busy.saturating_sub(self.began);
        // Single laps vary by a factor of two, so only their sum shows that they grow.
        let have_grown = self.count > 4 && self.longest >= slice / 40 && 2 * self.began <= 7 * self.longest;
        self.readings >= CALIBRATION_READINGS_MIN && have_grown && lap >= slice / 10
    }
}

impl Pace {
    /// Now and then interrupts a process whose stretches between calls are too short for a [`Stall`].
    fn check(&mut self, shared: &Shared) -> Option<()> {
        self.checks = self.checks.wrapping_add(1);
        let moment = shared.moment(&shared.lock());
        if !self.checks.is_multiple_of(CHECKS_PER_SAMPLE) || moment.0 == 0 {
            return None;
        }
        let tracee = Tracee(moment.0 as i32);
        let cpu_time = tracee.cpu_time()?;
        let (_, calls, earlier) =
            self.earlier.replace((tracee, moment.1, cpu_time)).filter(|it| it.0 == tracee)?;
        let per_call =
            cpu_time.saturating_sub(earlier) / u32::try_from(moment.1.wrapping_sub(calls)).ok()?.max(1);
        let is_running =
            || tracee.proc_file("stat").rsplit_once(") ").is_some_and(|it| it.1.starts_with('R'));
        if per_call >= SAMPLED_STRETCH_MIN && is_running() {
            let mut rest = shared.lock();
            let is_interrupted = rest.interruption.is_some_and(|(other, _)| other == moment);
            if shared.moment(&rest) == moment && !is_interrupted {
                rest.interruption = Some((moment, Busy::Briefly));
                tracee.signal(libc::SIGSTOP);
            }
        }
        Some(())
    }
}

/// A probe is not worth its cost in a thread that is preempted soon anyway.
fn is_short(shared: &Shared) -> bool {
    shared.slice_ms.load(Ordering::Relaxed) <= SHORT_SLICE_MS
}

const CHECK_EVERY: Duration = Duration::from_millis(5);
const BUSY_MIN: Duration = Duration::from_millis(4);
const CHECKS_PER_SAMPLE: u32 = 10;
const SAMPLED_STRETCH_MIN: Duration = Duration::from_micros(400);
const SHORT_SLICE_MS: u64 = 40;
/// Two for each of eight sizes. A test that only compares a few sizes stays deterministic.
const CALIBRATION_READINGS_MIN: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn is_calibration(laps_ms: &[u64], readings_before: u64, current_ms: u64) -> bool {
        let (mut laps, mut busy) = (Laps::default(), Duration::ZERO);
        for (count, &lap_ms) in (1..).zip(laps_ms) {
            busy += Duration::from_millis(lap_ms);
            laps.note(readings_before + 2 * count, busy);
        }
        laps.is_calibration(busy + Duration::from_millis(current_ms), Duration::from_secs(3))
    }

    #[test]
    fn only_many_growing_laps_are_a_calibration() {
        assert!(is_calibration(&[0, 10, 25, 45, 95, 110], 20, 300));
        assert!(!is_calibration(&[0, 10, 25, 45, 95, 110], 20, 250));
        assert!(!is_calibration(&[0, 10, 25, 45, 95, 110], 0, 2000));
        assert!(!is_calibration(&[0, 200, 210, 190, 200], 20, 2000));
        assert!(!is_calibration(&[0, 5, 5, 5, 20], 20, 2000));
    }
}
