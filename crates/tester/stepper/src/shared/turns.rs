//! The seeded choice of the thread that runs next.

use core::ops::Range;
use core::sync::atomic::Ordering;

use super::clock::{FOREVER_NS, TICK_NS};
use super::number;
use super::{NEVER, Phase, Shared, priority};

impl Shared {
    /// Chooses a thread that can run. While there are priorities, it has the highest one.
    pub(crate) fn pick(&self) -> Option<usize> {
        let now_ns = self.clock.now();
        let ready = self.threads().iter().enumerate().filter(|(_, thread)| thread.due_ns.get() <= now_ns);
        let least =
            if self.has_priorities() { ready.clone().map(|it| it.1.priority.get()).max()? } else { 0 };
        let mut ready = ready.filter(|(_, thread)| thread.priority.get() >= least);
        let count = ready.clone().count() as u64;
        ready.nth(if count > 1 { self.schedule.below(count) as usize } else { 0 }).map(|(slot, _)| slot)
    }

    pub(crate) fn has_priorities(&self) -> bool {
        self.clock.now() < self.priorities_end_ns.get()
    }

    pub(crate) fn begin_priorities(&self, duration_ns: u64) {
        self.priorities_end_ns.set(self.clock.now() + duration_ns);
        self.threads().iter().for_each(|thread| thread.priority.set(priority::FIRST));
    }

    pub(crate) fn next_due(&self) -> u64 {
        self.threads().iter().map(|thread| thread.due_ns.get()).min().unwrap_or(NEVER)
    }

    /// Lets a very short wait pass within the step, so that the step's writes stay one message. Go's runtime
    /// sleeps for a few microseconds all the time.
    pub(crate) fn skip_to(&self, due_ns: u64) -> bool {
        let skips = self.may_skip.get() && due_ns <= self.clock.now() + SHORT_WAIT_NS;
        if skips {
            self.clock.advance_to(due_ns);
        }
        skips
    }

    /// Makes a thread the running one, and returns how it continues.
    pub(crate) fn begin_turn(&self, slot: usize) -> Phase {
        self.turns.set(self.turns.get().wrapping_add(1));
        self.settle_cpu_time();
        self.current.set(slot);
        self.thread().due_ns.set(0);
        self.thread().phase.replace(Phase::READY)
    }

    /// Brings the running thread's CPU time up to date.
    pub(crate) fn settle_cpu_time(&self) {
        let total_ns = self.clock.cpu_time();
        let turn_ns = total_ns.saturating_sub(self.turn_start_ns.replace(total_ns));
        self.thread().cpu_ns.update(|cpu_ns| cpu_ns.saturating_add(turn_ns));
    }

    /// That of all threads that a process has had.
    pub(crate) fn process_cpu_time(&self, process: i32) -> u64 {
        self.settle_cpu_time();
        let own = self.threads().iter().filter(|thread| thread.process.get() == process);
        own.flat_map(|it| [it.cpu_ns.get(), it.inherited_cpu_ns.get()]).fold(0, u64::saturating_add)
    }

    pub(crate) fn end_turn(&self, phase: Phase, result: i64, due_ns: u64) {
        let thread = self.thread();
        thread.phase.set(phase);
        thread.result.set(result);
        thread.due_ns.set(due_ns);
    }

    /// Decides whether the running thread keeps its turn at the entry of a call. Preempting it exposes races
    /// between threads. It may also lose its CPU for a while before it communicates, as on a busy machine.
    ///
    /// An unobservable call is no occasion for that, because how many there are depends on the machine's
    /// libraries and on the program's print statements. But a thread that makes very many must let time pass.
    pub(crate) fn admit(&self, call: i64, is_unobservable: bool) -> bool {
        self.count_call();
        if is_unobservable && self.is_file_call_free() {
            return true;
        } else if self.stalls_for_debt() || self.stalls_for_files() {
            return false;
        }
        let communicates =
            matches!(call, number::FUTEX | number::WRITE | number::WRITEV | number::SENDTO | number::SENDMSG);
        if communicates && self.schedule.one_in(256) {
            self.stall(STALL_NS);
        } else if self.clock.now() >= self.step_end_ns.get()
            || self.alive.get() > 1 && self.schedule.one_in(8)
        {
            self.end_turn(Phase::ENTERING, 0, 0);
        } else {
            return true;
        }
        false
    }

    pub(crate) fn count_call(&self) {
        self.calls.store(self.calls.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        self.thread().has_stalled.set(false);
        self.owe_for_call();
    }

    /// Holds the running thread at the entry of its call, even if it gets a signal.
    pub(crate) fn stall(&self, duration_ns: Range<u64>) {
        self.thread().has_stalled.set(true);
        self.end_turn(Phase::ENTERING, 0, self.clock.now() + self.schedule.spread(duration_ns));
    }

    /// The deadline of a wait that should end at `due_ns`. Like a real kernel, the stepper wakes threads a
    /// little late, and sometimes by milliseconds, so that the seed decides the order of close timers.
    pub(crate) fn deadline(&self, due_ns: u64) -> Option<u64> {
        if due_ns <= self.clock.now() {
            return Some(due_ns);
        } else if self.clock.is_steady.get() {
            return (due_ns < FOREVER_NS).then_some(due_ns + TICK_NS);
        }
        let usual_ns_max = if self.schedule.one_in(6) { LATENESS_NS_MAX } else { SLACK_NS_MAX };
        let lateness_ns_max = self.speed.lateness_ns_max(usual_ns_max);
        // The next point of a grid with a random offset hardly ever moves if `due_ns` does by nanoseconds.
        let offset_ns = (due_ns < FOREVER_NS).then(|| self.schedule.below(lateness_ns_max))?;
        Some((due_ns + offset_ns).next_multiple_of(lateness_ns_max) - offset_ns)
    }
}

const STALL_NS: Range<u64> = 20_000..4_000_000;
const SHORT_WAIT_NS: u64 = 100_000;
const SLACK_NS_MAX: u64 = 50_000;
const LATENESS_NS_MAX: u64 = 3_000_000;
