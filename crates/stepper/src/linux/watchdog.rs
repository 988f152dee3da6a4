//! Watches the running thread in real time. One watchdog serves all steppers of a thread.
//!
//! It interrupts a thread that computes for long, so that [`spinning`](super::spinning) can preempt it. That
//! is measured in the thread's CPU time, which does not depend on the machine's load. It kills a thread that
//! is blocked in the kernel, and one whose run has been cancelled.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::table;
use crate::Error;
use crate::host::sys;
use crate::host::tracee::Tracee;

pub(super) struct Watchdog {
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
    /// The value of `running` when a thread was last found overdue.
    overdue: u64,
    verdict: Option<Error>,
}

/// What is known about a thread that has not stopped since the previous check.
#[derive(Default)]
struct Stall {
    running: u64,
    cpu_time_at_start: Option<Duration>,
    /// The CPU time since then, and its value at the last interruption.
    busy: Duration,
    interrupted_at: Duration,
    asleep: Duration,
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
            let mut stall = Stall::default();
            while ended.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                let running = shared.running.load(Ordering::Relaxed);
                if running == 0 || running != stall.running {
                    stall = Stall { running, ..Stall::default() };
                } else {
                    stall.check(&shared);
                }
            }
        };
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch).map_err(cannot_start)?;
        CURRENT.set(Rc::downgrade(&watchdog));
        Ok(watchdog)
    }

    /// Call this before a program runs.
    pub(super) fn begin(&self, cancel: &Arc<AtomicBool>, blocked_limit: Duration) {
        let mut rest = self.shared.lock();
        (rest.cancel, rest.blocked_limit, rest.verdict) = (Arc::clone(cancel), blocked_limit, None);
    }

    pub(super) fn watch(&self, tracee: Tracee, slice: Duration) {
        self.resumptions.set(self.resumptions.get().wrapping_add(1));
        self.shared.slice_ms.store(slice.as_millis() as u64, Ordering::Relaxed);
        self.shared
            .running
            .store(u64::from(self.resumptions.get()) << 32 | tracee.0 as u64, Ordering::Relaxed);
    }

    pub(super) fn idle(&self) {
        self.shared.running.store(0, Ordering::Relaxed);
    }

    /// If a SIGSTOP has come from the watchdog, whether the thread is overdue.
    pub(super) fn take_interruption(&self, tracee: Tracee) -> Option<bool> {
        let mut is_ours = false;
        tracee
            .edit_signal(|info| is_ours = (info[2], info[4]) == (libc::SI_TKILL, std::process::id() as i32));
        is_ours.then(|| self.shared.lock().overdue == self.shared.running.load(Ordering::Relaxed))
    }

    /// Why the watchdog killed the program, if it did.
    pub(super) fn verdict(&self) -> Option<Error> {
        self.shared.lock().verdict.clone()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Rest> {
        self.rest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stall {
    fn check(&mut self, shared: &Shared) -> Option<()> {
        let tracee = Tracee(self.running as i32);
        let stat = tracee.proc_file(&format!("task/{}/stat", tracee.0));
        // After the name come the state and, 11 and 12 fields later, user and system time in units of 10 ms.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let ticks = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let cpu_time = Duration::from_millis(10 * (ticks(11)? + ticks(12)?));
        self.busy = cpu_time.saturating_sub(*self.cpu_time_at_start.get_or_insert(cpu_time));
        self.asleep = if fields[0] == "S" { self.asleep + CHECK_EVERY } else { Duration::ZERO };
        let is_overdue = self.busy.as_millis() >= shared.slice_ms.load(Ordering::Relaxed).into();
        let process = tracee.status().id("Tgid:")?;
        let mut rest = shared.lock();
        if shared.running.load(Ordering::Relaxed) != self.running {
            return None;
        } else if rest.cancel.load(Ordering::Relaxed) {
            rest.verdict = Some(Error::Cancelled);
            tracee.kill();
        } else if self.asleep >= rest.blocked_limit {
            let number = tracee.proc_file("syscall").split(' ').next().and_then(|number| number.parse().ok());
            rest.verdict =
                Some(Error::Blocked(number.map_or_else(|| "that it made last".to_owned(), table::name)));
            tracee.kill();
        } else if is_overdue || self.busy >= self.interrupted_at * 4 + BUSY_MIN && !is_short(shared) {
            self.interrupted_at = self.busy;
            rest.overdue = if is_overdue { self.running } else { 0 };
            sys::signal_thread(process, tracee.0, libc::SIGSTOP);
        }
        Some(())
    }
}

/// A probe is not worth its cost in a thread that is preempted soon anyway.
fn is_short(shared: &Shared) -> bool {
    shared.slice_ms.load(Ordering::Relaxed) <= 4 * BUSY_MIN.as_millis() as u64
}

/// Names a thread as the program's author would. Some runtimes, such as Java's, give each thread a name.
pub(super) fn describe(thread: Tracee) -> String {
    let process = thread.status().id("Tgid:").map_or(thread, Tracee);
    let [name, program] = [thread, process].map(|it| it.proc_file(&format!("task/{}/comm", it.0)));
    let (name, program) = (name.trim_end(), program.trim_end());
    // The kernel lists the threads in the order of their creation.
    let mut threads = std::fs::read_dir(process.proc_path("task")).into_iter().flatten().flatten();
    match threads.position(|entry| entry.file_name() == *thread.0.to_string()) {
        _ if thread == process => format!("the main thread of `{program}`"),
        // Java's launcher runs `main` in the first thread that it starts.
        Some(1) if program == "java" => "the main thread of `java`".to_owned(),
        Some(older) if name == program => format!("thread {} of `{program}` (counted by age)", older + 1),
        _ => format!("the thread `{name}` of `{program}`"),
    }
}

const CHECK_EVERY: Duration = Duration::from_millis(8);
const BUSY_MIN: Duration = Duration::from_millis(10);
