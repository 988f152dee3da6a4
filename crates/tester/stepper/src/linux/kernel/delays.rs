//! The only way in which a hold changes when a thread runs.
//!
//! **Invariant.** A hold ends no wait that it has not begun. It can make any thread later, but it can make
//! one earlier only through the [`Delay`] that it got for that. `.ci/layers` keeps the holds from writing to
//! the threads' slots themselves.

use super::threads::{State, ThreadTable};
use crate::shared::{NEVER, Phase};

/// The part of a thread's wait that a hold has added. Drop it before the thread's next turn, in which the
/// thread may begin a wait of its own.
#[derive(Clone, Copy)]
pub(crate) struct Delay {
    slot: usize,
    /// When the thread would run without it.
    own_due_ns: u64,
}

impl Delay {
    /// Ends the turn of the running thread, which continues with its registers at `end_ns`.
    pub(crate) fn begin(threads: ThreadTable<'_>, end_ns: u64) -> Self {
        threads.shared.end_turn(Phase::READY, 0, end_ns);
        Self { slot: threads.current, own_due_ns: 0 }
    }

    /// Makes the running thread, which has just been delayed, continue at the entry of its call.
    pub(crate) fn precede_call(threads: ThreadTable<'_>) {
        threads.shared.thread().phase.set(Phase::ENTERING);
    }

    /// Makes it continue with the result of its call.
    pub(crate) fn follow_call(threads: ThreadTable<'_>, result: i64) {
        threads.shared.end_turn(Phase::RETURNING, result, threads.shared.thread().due_ns.get());
    }

    /// Keeps a thread that is between two turns from running before `end_ns`. Returns `None` if that adds
    /// nothing that could be taken back. A later due time would prolong a sleep or a timeout, so those stay.
    pub(crate) fn add(threads: ThreadTable<'_>, slot: usize, end_ns: u64) -> Option<Self> {
        let thread = threads.shared.slot(slot);
        let own_due_ns = thread.due_ns.get();
        if own_due_ns >= end_ns || matches!(thread.phase.get(), Phase::SLEEPING | Phase::ON_FUTEX) {
            return None;
        }
        thread.due_ns.set(end_ns);
        matches!(threads[slot].state, State::Free).then_some(Self { slot, own_due_ns })
    }

    /// Lets the thread run at `end_ns`, unless it waits for something else until later.
    pub(crate) fn shorten(self, threads: ThreadTable<'_>, end_ns: u64) {
        // A tracer may have stopped it meanwhile.
        if matches!(threads[self.slot].state, State::Free) {
            threads.shared.slot(self.slot).due_ns.update(|due_ns| due_ns.min(end_ns.max(self.own_due_ns)));
        }
    }
}

/// Lets a thread's wait for Python's GIL time out now, as it would with a shorter switch interval. The
/// interpreter then asks for the lock and waits again, so the program's own wait goes on.
pub(crate) fn expire_switch_interval(threads: ThreadTable<'_>, slot: usize) {
    let thread = threads.shared.slot(slot);
    let is_timed = thread.phase.get() == Phase::ON_FUTEX && thread.due_ns.get() != NEVER;
    if is_timed && matches!(threads[slot].state, State::Free) {
        thread.due_ns.set(0);
    }
}
