//! Waiting is not work: the longer a thread goes without progress, the more time each of its rounds takes.
//!
//! A *round* is a call that only looks for news, such as a `poll`, a read of nothing, `sched_yield` or many
//! readings of a clock. *Progress* is moving data or really waiting. A ready descriptor that the thread then
//! ignores is none.
//!
//! **Invariant.** A round takes at most [`ROUND_TICKS_MAX`], which is less than a timer may be late. Spinning
//! therefore makes no thread miss a deadline that it would keep by sleeping.

use super::Shared;
use super::clock::TICK_NS;

impl Shared {
    /// Charges for a round that has found nothing.
    pub(crate) fn charge_poll(&self) {
        let polls = &self.thread().polls;
        polls.set(polls.get().saturating_add(1));
        self.clock.spend(ticks_of_round(polls.get()).max(1) * TICK_NS);
    }

    /// Charges for a `poll` that has found ready files, beyond the price of the call. A thread that hands
    /// them to other threads does not ignore them.
    pub(crate) fn charge_ready_poll(&self) {
        let polls = &self.thread().ready_polls;
        polls.set(polls.get().saturating_add(1));
        self.clock.spend(ticks_of_round(polls.get()) * TICK_NS);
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

    /// Charges for a file operation. File operations are normally free, so that a run's timing does not
    /// depend on whether a runtime has cached its compiled code. A thread that makes very many is assumed to
    /// be polling.
    pub(crate) fn charge_file_call(&self) {
        let calls = &self.thread().file_calls;
        calls.set(calls.get().saturating_add(1));
        if calls.get() > FREE_FILE_CALLS {
            self.charge_poll();
        }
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
}

/// `rounds` includes this one.
fn ticks_of_round(rounds: u64) -> u64 {
    rounds.saturating_sub(ROUNDS_AT_FULL_SPEED).min(ROUND_TICKS_MAX)
}

const ROUNDS_AT_FULL_SPEED: u64 = 32;
const ROUND_TICKS_MAX: u64 = 250;
pub(super) const FREE_FILE_CALLS: u64 = 20_000;
