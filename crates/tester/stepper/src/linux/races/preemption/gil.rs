//! Makes a held Python thread give up the interpreter's lock, by the interpreter's own protocol.

use super::{Held, Holds};
use crate::linux::kernel::delays::{self, Delay};
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::Visit;
use crate::shared::Phase;

/// How far a held thread has come in giving up the GIL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Handover {
    /// A rival asks for the GIL when its wait times out, and so many waits have yet to. They end at once, as
    /// they would with a short switch interval.
    Awaited(u8),
    /// The thread runs on until the interpreter switches, and the hold continues there.
    Requested,
}

impl Holds {
    /// Advances the handover of a GIL before a thread is chosen.
    pub(crate) fn hand_over_gil(&mut self, threads: ThreadTable<'_>) {
        // A rival that has to wait for the thread at a point keeps the GIL until that hold is over.
        let with_gil = self.held.iter_mut().filter(|(_, held)| held.gil.is_some());
        let Some((&slot, held)) = with_gil.min_by_key(|(_, held)| held.number) else { return };
        let now_ns = threads.now_ns();
        let thread = threads.shared.slot(slot);
        match (held.gil, gil_waiter(threads, slot, &held.visit)) {
            _ if now_ns >= held.during_ns.end => {
                self.end_hold(threads, slot);
                self.hand_over_gil(threads);
            }
            (Some(Handover::Requested), _) => {
                let has_switched = held.visit.gil.contains(&thread.futex.get().address);
                if thread.phase.get() == Phase::RETURNING && has_switched {
                    held.delay_again(threads, slot);
                }
            }
            (Some(Handover::Awaited(left)), Some(waiter)) if threads.shared.next_due() > now_ns => {
                if left > 0 {
                    delays::expire_switch_interval(threads, waiter);
                } else if let Some(delay) = held.delay {
                    delay.shorten(threads, 0);
                }
                held.gil = Some(left.checked_sub(1).map_or(Handover::Requested, Handover::Awaited));
            }
            _ => {}
        }
    }

    /// Stops the thread in `slot` again if the running thread's `visit` shows that it has given up the GIL.
    /// It may have lost its turn before it could wait for the GIL, and would then never have to.
    pub(super) fn continue_hold(&mut self, threads: ThreadTable<'_>, slot: usize, visit: &Visit) {
        if let Some(held) = self.held.get_mut(&slot)
            && held.gil == Some(Handover::Requested)
            && !visit.gil.is_empty()
            && threads[slot].process == threads.running().process
        {
            held.delay_again(threads, slot);
        }
    }
}

impl Held {
    /// Continues the hold of a thread that has run on.
    fn delay_again(&mut self, threads: ThreadTable<'_>, slot: usize) {
        let added = Delay::add(threads, slot, self.during_ns.end);
        self.delay = self.delay.or(added);
    }
}

/// A thread that waits for the GIL of the one in `slot`.
pub(super) fn gil_waiter(threads: ThreadTable<'_>, slot: usize, visit: &Visit) -> Option<usize> {
    threads.slots_of(threads[slot].process).find(|&other| {
        let thread = threads.shared.slot(other);
        thread.phase.get() == Phase::ON_FUTEX
            && thread.due_ns.get() <= threads.now_ns() + GIL_WAIT_NS_MAX
            && visit.gil.contains(&thread.futex.get().address)
    })
}

/// The default switch interval with a late wake-up. A program that has chosen a longer one keeps it.
const GIL_WAIT_NS_MAX: u64 = 8_100_000;
