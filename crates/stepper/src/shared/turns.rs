//! The seeded choice of the thread that runs next, and the virtual time that calls take.

use core::ops::Range;
use core::sync::atomic::Ordering;

use super::clock::{FOREVER_NS, TICK_NS};
use super::quick::number;
use super::{NEVER, Phase, Shared};

impl Shared {
    /// Chooses a thread that can run.
    pub(crate) fn pick(&self) -> Option<usize> {
        let now_ns = self.clock.now();
        let mut ready = self.threads().iter().enumerate().filter(|(_, thread)| thread.due_ns.get() <= now_ns);
        let count = ready.clone().count() as u64;
        ready.nth(if count > 1 { self.schedule.below(count) as usize } else { 0 }).map(|(slot, _)| slot)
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
        self.current.set(slot);
        self.thread().due_ns.set(0);
        self.thread().phase.replace(Phase::READY)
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
    /// libraries and on the program's print statements. But a thread that makes very many is polling.
    pub(crate) fn admit(&self, call: i64, is_unobservable: bool) -> bool {
        self.calls.store(self.calls.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        self.thread().has_stalled.set(false);
        if is_unobservable && self.thread().file_calls.get() < FREE_FILE_CALLS {
            return true;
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
        }
        let lateness_ns_max = if self.schedule.one_in(6) { LATENESS_NS_MAX } else { SLACK_NS_MAX };
        (due_ns < FOREVER_NS).then(|| due_ns + self.schedule.below(lateness_ns_max))
    }

    /// Charges virtual time for a call that only polls. The longer a thread polls, the more time each call
    /// takes, so that a busy loop needs only thousands of calls per virtual second.
    pub(crate) fn charge_poll(&self) {
        let polls = &self.thread().polls;
        polls.set(polls.get().saturating_add(1));
        self.clock.spend(polls.get().saturating_sub(POLLS_AT_FULL_SPEED).clamp(1, POLL_TICKS_MAX) * TICK_NS);
    }

    /// Charges virtual time for a file operation. File operations are normally free, so that a run's timing
    /// does not depend on whether a runtime has cached its compiled code. A thread that makes very many is
    /// assumed to be polling, and is charged for that.
    pub(crate) fn charge_file_call(&self) {
        let calls = &self.thread().file_calls;
        calls.set(calls.get().saturating_add(1));
        if calls.get() > FREE_FILE_CALLS {
            self.charge_poll();
        }
    }

    /// Charges virtual time for a call that makes progress. Unlike polling, repeated calls do not get more
    /// expensive.
    pub(crate) fn charge_work(&self) {
        self.clock.spend(TICK_NS);
        self.note_progress();
    }

    pub(crate) fn note_progress(&self) {
        self.thread().polls.set(0);
        self.thread().file_calls.set(0);
    }
}

const STALL_NS: Range<u64> = 20_000..4_000_000;
const SHORT_WAIT_NS: u64 = 100_000;
const SLACK_NS_MAX: u64 = 50_000;
const LATENESS_NS_MAX: u64 = 3_000_000;
const POLLS_AT_FULL_SPEED: u64 = 32;
const POLL_TICKS_MAX: u64 = 250;
const FREE_FILE_CALLS: u64 = 20_000;
