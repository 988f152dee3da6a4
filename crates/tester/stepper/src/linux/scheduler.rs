//! Chooses the thread that runs next, and runs it.
//!
//! Each of the [`steps`] is a sequence of turns. A process has one kernel thread, which [`switching`] lends
//! to the chosen thread. [`tracing`] follows it from stop to stop, and hands its calls to the handlers.
//! [`delivery`] enters its signal handlers, and [`spinning`] preempts it if it makes no calls.
//!
//! The guest chooses threads too, from the same shared state. This file prepares that state, and decides when
//! the guest must leave the choice to the stepper.

pub(super) mod counters;
mod delivery;
pub(super) mod memory;
pub(super) mod spinning;
pub(super) mod steps;
pub(super) mod switching;
pub(super) mod tracing;

use libc::pollfd;

use super::Stepper;
use super::kernel::observer::Observer as _;
use super::kernel::threads::{State, Until, Wait, Wake};
use crate::shared::Phase;
use crate::sys;

/// What the scheduler remembers from one turn to the next, out of the reach of the program and the handlers.
#[derive(Clone, Copy, Default)]
pub(super) struct Scheduler {
    /// The clock is never earlier than this, unless the program has set it.
    resumed_at_ns: u64,
    /// The number of calls when a thread was last parked, and how many have been parked since that call.
    parks_without_call: (u64, u32),
    /// The CPU to which the processes were last bound.
    cpu: Option<usize>,
}

impl Scheduler {
    /// The processes of a copy have yet to be bound to a CPU.
    pub(super) fn duplicate(&self) -> Self {
        Self { cpu: None, ..*self }
    }
}

impl Stepper {
    /// Chooses a thread that can continue, and says whether a signal is the reason.
    pub(super) fn pick(&mut self) -> Option<(usize, bool)> {
        if self.kernel.signals.uses_sigio() {
            self.collect_kernel_signals();
        }
        self.kernel.progress.is_kernel_due = false;
        self.kernel.update_waits();
        self.on_choice_begins();
        if !self.kernel.signals.may_be_pending() {
            return self.on_free_choice().map(|slot| (slot, false));
        }
        let now_ns = self.kernel.shared.clock.now();
        let signalled = self.kernel.tasks.iter().filter(|&(&slot, task)| {
            let thread = self.kernel.shared.slot(slot);
            let is_stalled = (matches!(thread.phase.get(), Phase::ENTERING | Phase::RETURNING)
                || self.kernel.observers.delays(slot)
                    && thread.phase.get() == Phase::READY
                    && matches!(task.state, State::Free))
                && thread.due_ns.get() > now_ns;
            !is_stalled && self.is_signalled(slot, task.mask())
        });
        // Runtimes expect a signal for the process on its first thread.
        let first = signalled.min_by_key(|(_, task)| task.id).map(|(&slot, _)| (slot, true));
        first.or_else(|| self.on_free_choice().map(|slot| (slot, false)))
    }

    /// Prepares the shared state for the guest, before the running thread is resumed.
    fn publish(&mut self) {
        self.kernel.update_waits();
        let needs_stepper = self.kernel.progress.are_files_stale
            || self.kernel.signals.uses_sigio()
            || self.kernel.progress.is_kernel_due && self.kernel.timers.has_unread_file()
            || self.kernel.observers.need_every_turn()
            || self.kernel.streams.has_queued_input()
            || self.kernel.storage.has_closes_to_report()
            || self.kernel.signals.may_be_pending()
                && self.kernel.tasks.iter().any(|(&slot, task)| self.is_signalled(slot, task.mask()));
        let step_end_ns = self.kernel.shared.step_end_ns.get();
        let limit_ns = self
            .kernel
            .next_timer(true)
            .into_iter()
            .chain(self.kernel.aio.next_deadline())
            .fold(step_end_ns, u64::min);
        self.kernel.shared.limit_ns.set(if needs_stepper { 0 } else { limit_ns });
        self.kernel.shared.is_admitted.set(false);
        self.kernel.lend_sockets();
        self.kernel.lend_files();
        self.kernel.lend_handlers();
        // The stepper must see every turn and every call of a thread that spins.
        let is_exceptional = self.kernel.streams.is_full() || self.is_signalled(self.kernel.current, None);
        if is_exceptional
            || self.kernel.observers.need_every_call(self.kernel.threads())
            || self.kernel.task().spin.is_some()
            || self.kernel.progress.is_any_parked
            || self.kernel.progress.awaited_send.is_some()
        {
            self.kernel.shared.context_address.set(0);
        } else {
            self.kernel.shared.enable_guest();
        }
    }

    /// Why a new wait of the running thread is over, if it is.
    fn wake_now(&self, wait: &mut Wait) -> Option<Wake> {
        let mut entries: Vec<pollfd> = wait.poll_entries().collect();
        sys::poll_now(&mut entries);
        wait.note_events(&entries);
        wait.check_sockets();
        if self.kernel.is_over(self.kernel.current, wait) {
            // A set whose tables are overwritten can seem ready for ever.
            return (!wait.is_retry || !matches!(wait.until, Until::Files(_))).then_some(Wake::Ready);
        }
        let is_late =
            wait.deadline_ns.is_some_and(|deadline_ns| deadline_ns <= self.kernel.shared.clock.now());
        if self.is_signalled(self.kernel.current, wait.mask) {
            Some(Wake::Signal)
        } else {
            is_late.then_some(Wake::Timeout)
        }
    }
}
