//! Ends a run in which the running thread never stops again.
//!
//! It first interrupts the thread a few times, in case [`spinning`](super::spinning) can help. Without
//! hardware counters, no other loop can be left at a repeatable point, so the stepper reports an error.
//! Spinning is measured in the thread's CPU time, which does not depend on the machine's load.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::filter;
use crate::host::sys;
use crate::host::tracee::Tracee;
use crate::{Error, Program};

pub(super) struct Watchdog {
    shared: Arc<Shared>,
    resumptions: u32,
    /// Dropping the sender ends the watchdog's thread.
    _alive: SyncSender<()>,
}

#[derive(Default)]
struct Shared {
    /// A counter in the upper half and the running thread in the lower half, or 0 between steps.
    running: AtomicU64,
    /// The threads that have not yet stopped for an interruption.
    interrupted: Mutex<BTreeSet<Tracee>>,
    verdict: OnceLock<Error>,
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
    pub(super) fn start(program: &Program) -> Result<Self, Error> {
        let cannot_start = |error| Error::Start(format!("cannot start a watchdog thread: {error}"));
        let (limit, cancel) = (program.stall_limit, Arc::clone(&program.cancel));
        let (alive, ended) = mpsc::sync_channel(0);
        let watchdog = Self { shared: Arc::default(), resumptions: 0, _alive: alive };
        let shared = Arc::clone(&watchdog.shared);
        let watch = move || {
            let mut stall = Stall::default();
            while ended.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                let running = shared.running.load(Ordering::Relaxed);
                if running == 0 || running != stall.running {
                    stall = Stall { running, ..Stall::default() };
                    continue;
                }
                let cancelled = cancel.load(Ordering::Relaxed).then_some(Error::Cancelled);
                if let Some(verdict) = cancelled.or_else(|| stall.check(limit)) {
                    shared.verdict.get_or_init(|| verdict);
                    Tracee(running as i32).kill();
                } else if stall.busy >= stall.interrupted_at * 4 + BUSY_MIN
                    && let Some(process) = Tracee(running as i32).status().id("Tgid:")
                    && shared.running.load(Ordering::Relaxed) == running
                {
                    stall.interrupted_at = stall.busy;
                    shared
                        .interrupted
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .insert(Tracee(running as i32));
                    sys::signal_thread(process, running as i32, libc::SIGSTOP);
                }
            }
        };
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch).map_err(cannot_start)?;
        Ok(watchdog)
    }

    pub(super) fn watch(&mut self, tracee: Tracee) {
        self.resumptions = self.resumptions.wrapping_add(1);
        self.shared.running.store(u64::from(self.resumptions) << 32 | tracee.0 as u64, Ordering::Relaxed);
    }

    pub(super) fn idle(&self) {
        self.shared.running.store(0, Ordering::Relaxed);
    }

    /// Whether a SIGSTOP has come from the watchdog.
    pub(super) fn has_interrupted(&self, tracee: Tracee) -> bool {
        self.shared.interrupted.lock().unwrap_or_else(PoisonError::into_inner).remove(&tracee)
    }

    /// Why the watchdog killed the program, if it did.
    pub(super) fn verdict(&self) -> Option<Error> {
        self.shared.verdict.get().cloned()
    }
}

impl Stall {
    fn check(&mut self, limit: Duration) -> Option<Error> {
        let tracee = Tracee(self.running as i32);
        let stat = tracee.proc_file(&format!("task/{}/stat", tracee.0));
        // After the name come the state and, 11 and 12 fields later, user and system time in units of 10 ms.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let ticks = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let cpu_time = Duration::from_millis(10 * (ticks(11)? + ticks(12)?));
        self.busy = cpu_time.saturating_sub(*self.cpu_time_at_start.get_or_insert(cpu_time));
        if self.busy >= limit {
            return Some(Error::Spins(describe(tracee), limit));
        }
        self.asleep = if fields[0] == "S" { self.asleep + CHECK_EVERY } else { Duration::ZERO };
        if self.asleep < limit {
            return None;
        }
        let number = tracee.proc_file("syscall").split(' ').next().and_then(|number| number.parse().ok());
        Some(Error::Blocked(number.map_or_else(|| "that it made last".to_owned(), filter::name)))
    }
}

/// Names a thread as the program's author would. Some runtimes, such as Java's, give each thread a name.
fn describe(thread: Tracee) -> String {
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
