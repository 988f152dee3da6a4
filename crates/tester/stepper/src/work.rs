//! Counts the work of all steppers in this process, for `--costs` and for the ledger in CI.
//!
//! The same runs give the same counts on one machine. What the watchdog causes depends on the real clock, so
//! its stops are counted apart, and the tracer's calls at those stops are left out.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Group {
    Time,
    Runs,
    Stops,
    Calls,
    Tracer,
}

macro_rules! kinds {
    ($($kind:ident $group:ident $name:literal;)*) => {
        /// A kind of work.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Work {
            $(#[doc = $name] $kind,)*
        }

        pub(crate) const KINDS: &[(Group, &str)] = &[$((Group::$group, $name),)*];
    };
}

kinds! {
    Step Runs "steps";
    Start Runs "hosts started";
    Copy Runs "hosts copied";
    Recording Runs "starts of Python recorded";
    Skip Runs "starts of Python skipped";
    Fork Runs "processes forked";
    Execution Runs "programs executed";
    Wrapper Runs "scripts executed in place of Python";
    CodeByte Runs "bytes of code rewritten";
    RoundTrip Runs "round trips of the master";
    LateReply Runs "round trips forced by the real clock";
    CallStop Stops "system calls";
    ReturnStop Stops "returns from calls";
    TrapStop Stops "breakpoints and single steps";
    SignalStop Stops "trapped instructions and signals";
    ProcessStop Stops "starts and ends of processes";
    WatchdogStop Stops "interruptions by the real clock";
    Wait Calls "(waits in the guest)";
    Injection Calls "(injected by ovid)";
    Ptrace Tracer "ptrace";
    Waitpid Tracer "waitpid";
    Read Tracer "reads of memory";
    Write Tracer "writes to memory";
    ProcFile Tracer "files of /proc";
}

impl Work {
    /// Counts one piece of work.
    pub fn count(self) {
        self.add(1);
    }

    /// How much of it this process has done.
    pub fn total(self) -> u64 {
        let threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
        threads.iter().map(|counts| counts[self as usize].load(Relaxed)).sum()
    }

    pub(crate) fn add(self, amount: u64) {
        let is_left_out = IS_INTERRUPTED.get() && KINDS[self as usize].0 == Group::Tracer;
        if !is_left_out {
            add(self as usize, amount);
        }
    }
}

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
pub(crate) mod stops {
    use std::sync::atomic::Ordering::Relaxed;

    use super::{CALLS, COUNTS, IS_INTERRUPTED, KINDS, Work, add};

    /// Counts the stop that `waitpid` has reported with `status`.
    pub(crate) fn count(status: libc::c_int) {
        let work = match (status >> 16, status >> 8) {
            _ if !libc::WIFSTOPPED(status) => Work::ProcessStop,
            (libc::PTRACE_EVENT_SECCOMP, _) => Work::CallStop,
            (1.., _) => Work::ProcessStop,
            (_, signal) if signal == libc::SIGTRAP | 0x80 => Work::ReturnStop,
            (_, libc::SIGSTOP) => Work::WatchdogStop,
            // After an interruption, the stepper looks for a loop with single steps and a breakpoint.
            (_, libc::SIGTRAP) if IS_INTERRUPTED.get() => Work::WatchdogStop,
            (_, libc::SIGTRAP) => Work::TrapStop,
            _ => Work::SignalStop,
        };
        IS_INTERRUPTED.set(work == Work::WatchdogStop);
        work.count();
        Work::Waitpid.count();
    }

    /// Says that the last stop was at a trap in the program's code. It would have come without an
    /// interruption too, so it ends one.
    pub(crate) fn note_trap_in_code() {
        if IS_INTERRUPTED.replace(false) {
            let _ = COUNTS.try_with(|counts| counts[Work::WatchdogStop as usize].fetch_sub(1, Relaxed));
            Work::TrapStop.count();
            Work::Waitpid.count();
        }
    }

    /// Leaves out the tracer's calls for a task that the real clock has started.
    pub(crate) fn uncounted(task: impl FnOnce()) {
        let was_interrupted = IS_INTERRUPTED.replace(true);
        task();
        IS_INTERRUPTED.set(was_interrupted);
    }

    /// Says at which of its own calls the program has stopped.
    pub(crate) fn count_call(number: libc::c_long) {
        add(KINDS.len() + usize::try_from(number).map_or(CALLS - 1, |it| it.min(CALLS - 1)), 1);
    }
}

/// The counts of all threads: one for each of the [`KINDS`], and then one for each system call.
pub(crate) fn totals() -> Vec<u64> {
    let threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
    let sum = |index: usize| threads.iter().map(|counts| counts[index].load(Relaxed)).sum();
    (0..KINDS.len() + CALLS).map(sum).collect()
}

fn add(index: usize, amount: u64) {
    // A stepper can be dropped while its thread ends. Only this thread writes, so no locked addition is
    // needed.
    let _ = COUNTS.try_with(|counts| counts[index].store(counts[index].load(Relaxed) + amount, Relaxed));
}

fn register_thread() -> Counts {
    let mut threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
    // A new thread continues the counts of one that has ended, so the list stays short.
    if let Some(free) = threads.iter().find(|counts| Arc::strong_count(counts) == 1) {
        return Arc::clone(free);
    }
    let counts: Counts = (0..KINDS.len() + CALLS).map(|_| AtomicU64::new(0)).collect();
    threads.push(Arc::clone(&counts));
    counts
}

type Counts = Arc<[AtomicU64]>;

static THREADS: Mutex<Vec<Counts>> = Mutex::new(Vec::new());

thread_local! {
    static COUNTS: Counts = register_thread();
    /// Whether the watchdog has caused this thread's latest stop.
    static IS_INTERRUPTED: Cell<bool> = const { Cell::new(false) };
}

/// More than the number of any system call.
pub(crate) const CALLS: usize = 512;
