//! Counts the work of all steppers in this process, for `--costs` and for the ledger in CI.
//!
//! The same runs give the same counts on one machine. What the watchdog causes depends on the real clock, so
//! its stops are counted apart, and the tracer's calls at those stops are left out.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

/// The work between two moments: counts by group and name.
#[derive(Clone, Debug, Default)]
pub struct Costs(BTreeMap<(Group, String), u64>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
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

        const KINDS: &[(Group, &str)] = &[$((Group::$group, $name),)*];
    };
}

kinds! {
    Step Runs "steps";
    Start Runs "hosts started";
    Copy Runs "hosts copied";
    Fork Runs "processes forked";
    Execution Runs "programs executed";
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

    pub(crate) fn add(self, amount: u64) {
        let is_left_out = IS_INTERRUPTED.get() && KINDS[self as usize].0 == Group::Tracer;
        if !is_left_out {
            add(self as usize, amount);
        }
    }
}

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
pub(crate) mod stops {
    use super::{CALLS, IS_INTERRUPTED, KINDS, Work, add};
    use crate::host::injection::BOUNDARY;

    /// Counts the stop that `waitpid` has reported with `status`.
    pub(crate) fn count(status: libc::c_int) {
        let work = match (status >> 16, status >> 8) {
            _ if !libc::WIFSTOPPED(status) => Work::ProcessStop,
            (libc::PTRACE_EVENT_SECCOMP, _) => Work::CallStop,
            (1.., _) => Work::ProcessStop,
            (_, BOUNDARY) => Work::ReturnStop,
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

    /// Leaves out the tracer's calls for a task that the real clock has started.
    pub(crate) fn uncounted(task: impl FnOnce()) {
        let was_interrupted = IS_INTERRUPTED.replace(true);
        task();
        IS_INTERRUPTED.set(was_interrupted);
    }

    /// Says at which of its own calls the program has stopped.
    pub(crate) fn count_call(number: libc::c_long) {
        add(KINDS.len() + (number as usize).min(CALLS - 1), 1);
    }
}

impl Costs {
    /// All work of this process so far. The programs' CPU time is known once they have ended.
    pub fn so_far() -> Self {
        let threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
        let sum = |index: usize| threads.iter().map(|counts| counts[index].load(Relaxed)).sum();
        let kinds = KINDS.iter().map(|&(group, name)| (group, name.to_owned()));
        let calls = (0..CALLS).map(|number| (Group::Calls, crate::linux::call_name(number)));
        let mut costs = Self(kinds.chain(calls).zip((0..).map(sum)).collect());
        for (name, time) in ["ovid", "programs"].into_iter().zip(crate::linux::cpu_times()) {
            costs.0.insert((Group::Time, name.to_owned()), time.as_millis().try_into().unwrap_or(u64::MAX));
        }
        costs
    }

    /// The work that was done after `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let added = |key, count: u64| count.saturating_sub(earlier.0.get(key).copied().unwrap_or(0));
        Self(self.0.iter().map(|(key, &count)| (key.clone(), added(key, count))).collect())
    }
}

/// `master/ovid_master/system/costs.py` reads this table.
impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Costs")?;
        for (group, title) in TITLES {
            let mut rows: Vec<_> =
                self.0.iter().filter(|(key, count)| key.0 == group && **count > 0).collect();
            rows.sort_by_key(|&(_, count)| std::cmp::Reverse(count));
            write!(f, "\n  {title}")?;
            rows.iter().try_for_each(|((_, name), count)| write!(f, "\n    {count:>10}  {name}"))?;
        }
        Ok(())
    }
}

fn add(index: usize, amount: u64) {
    // A stepper can be dropped while its thread ends. Only this thread writes, so no locked addition is needed.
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

/// One for each kind of work, and then one for each system call.
type Counts = Arc<[AtomicU64]>;

static THREADS: Mutex<Vec<Counts>> = Mutex::new(Vec::new());

thread_local! {
    static COUNTS: Counts = register_thread();
    /// Whether the watchdog has caused this thread's latest stop.
    static IS_INTERRUPTED: Cell<bool> = const { Cell::new(false) };
}

/// More than the number of any system call.
const CALLS: usize = 512;

const TITLES: [(Group, &str); 5] = [
    (Group::Time, "CPU milliseconds"),
    (Group::Runs, "work"),
    (Group::Stops, "stops, by cause"),
    (Group::Calls, "stops at system calls, by call"),
    (Group::Tracer, "calls of the tracer"),
];
