//! Waiting is not work: the longer a thread goes without progress, the more time each of its rounds takes.
//!
//! A *round* only looks for news: a `poll`, a read of nothing, `sched_yield`, many readings of a clock, many
//! passes of one of Go's loops, or a dial that is refused. *Progress* is moving data or really waiting. A
//! ready descriptor that the thread then ignores is none.
//!
//! **Invariant.** A round that keeps the CPU takes less than a timer may be late, and it ends when a thread
//! that works is due. Spinning therefore makes no thread miss a deadline that it would keep by sleeping.

use super::clock::TICK_NS;
use super::costs::Price;
use super::{Phase, Shared, Thread};

/// How the duration of a round grows with the number of rounds.
#[derive(Clone, Copy)]
pub(crate) struct Ramp {
    free_rounds: u64,
    step_ns: u64,
    steps_max: u64,
}

impl Ramp {
    const POLL: Self = Self { free_rounds: 32, step_ns: TICK_NS, steps_max: 250 };
    /// A dial costs as much as many polls, and its thread gives up the CPU.
    pub(crate) const REDIAL: Self = Self { free_rounds: 2000, step_ns: 5_000, steps_max: 1600 };

    /// `rounds` includes this one.
    pub(crate) fn duration_ns(self, rounds: u64) -> u64 {
        rounds.saturating_sub(self.free_rounds).min(self.steps_max) * self.step_ns
    }

    /// The number of rounds after which they get no longer.
    pub(crate) fn rounds_max(self) -> u64 {
        self.free_rounds + self.steps_max
    }
}

impl Shared {
    /// Charges for a round that has found nothing.
    pub(crate) fn charge_poll(&self) {
        let polls = &self.thread().polls;
        polls.set(polls.get().saturating_add(1));
        self.clock.spend(self.round_ns(polls.get()).max(TICK_NS));
    }

    /// Charges for a `poll` that has found ready files, beyond the price of the call. A thread that hands
    /// them to other threads does not ignore them.
    pub(crate) fn charge_ready_poll(&self) {
        let polls = &self.thread().ready_polls;
        polls.set(polls.get().saturating_add(1));
        self.clock.spend(self.round_ns(polls.get()));
    }

    /// Charges for a reading of the CPU's counter. `state` is a digest of the registers that would change if
    /// the thread were timing its work, rather than waiting.
    #[cfg(target_arch = "x86_64")]
    pub(crate) fn charge_counter_reading(&self, state: u64) {
        if self.thread().state_at_counter.replace(state) == state {
            self.charge_poll();
        } else {
            self.clock.spend(TICK_NS);
        }
    }

    /// Whether a call on a file would take no time, and need not end the running thread's turn.
    pub(crate) fn is_file_call_free(&self) -> bool {
        self.thread().file_calls.get() < FREE_FILE_CALLS && !self.is_file_backlog_full()
    }

    /// Charges for a file operation. A thread that makes very many without progress is assumed to be polling.
    pub(crate) fn charge_file_call(&self) {
        self.add_file_backlog(Price::Stop);
        let calls = &self.thread().file_calls;
        calls.set(calls.get().saturating_add(1));
        if calls.get() > FREE_FILE_CALLS {
            self.charge_poll();
        }
    }

    /// A number above 0 that changes when the running thread is charged for a call.
    pub(crate) fn charges(&self) -> u64 {
        self.clock.now().wrapping_add(self.thread().file_calls.get()) << 1 | 1
    }

    pub(crate) fn note_progress(&self) {
        self.thread().polls.set(0);
        self.thread().ready_polls.set(0);
        self.thread().file_calls.set(0);
    }

    /// Notes that the running thread has woken another. It may still be polling, as Go's scheduler does.
    pub(super) fn note_handover(&self) {
        self.thread().ready_polls.set(0);
    }

    /// Whether the running thread polls while another one has work. At a call, the seed decides instead.
    pub(crate) fn is_in_the_way(&self) -> bool {
        self.thread().is_polling() && self.round_ns(u64::MAX) == 0
    }

    fn round_ns(&self, rounds: u64) -> u64 {
        let duration_ns = Ramp::POLL.duration_ns(rounds);
        if duration_ns == 0 {
            return 0;
        }
        // The guest and the stepper may learn at different moments that any other wait is over.
        let workers = self.threads().iter().filter(|it| it.phase.get() != Phase::READY && !it.is_polling());
        workers.map(|it| it.due_ns.get().saturating_sub(self.clock.now())).fold(duration_ns, u64::min)
    }
}

impl Thread {
    fn is_polling(&self) -> bool {
        self.polls.get().max(self.ready_polls.get()) > Ramp::POLL.free_rounds
    }
}

pub(crate) const FREE_FILE_CALLS: u64 = 20_000;
