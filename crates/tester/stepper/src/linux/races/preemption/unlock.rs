//! Holds a thread again when it wakes a rival, as a kernel does when it prefers the thread that has waited.
//!
//! A hold inside a critical section only makes the rivals queue for the lock. The race, if there is one, is
//! in the few instructions after the unlock. Following the thread there makes the whole section its window.

use super::{BRIEF_NS, Held, Holds, LONG_NS};
use crate::host::call::Call;
use crate::linux::kernel::threads::{State, ThreadTable};
use crate::linux::races::visits::Visit;
use crate::shared::Phase;

/// A thread during whose hold a rival has begun to wait.
#[derive(Clone)]
pub(super) struct Contended {
    until_ns: u64,
    visit: Visit,
}

impl Holds {
    /// Call this at the end of a hold.
    pub(super) fn await_unlock(&mut self, threads: ThreadTable<'_>, slot: usize, held: Held) {
        let has_queued = |other: usize| {
            let thread = threads.shared.slot(other);
            thread.phase.get() == Phase::ON_FUTEX
                && held.others_ns.get(&threads[other].id) != Some(&thread.cpu_ns.get())
        };
        let is_contended = threads.rivals_of(slot).any(has_queued);
        if is_contended && held.visit.is_own && held.visit.wakes < WAKES_MAX {
            let until_ns = threads.now_ns() + SECTION_NS_MAX;
            self.contended.insert(threads[slot].id, Contended { until_ns, visit: held.visit });
        }
    }

    /// Whether the guest must leave the running thread's calls to the stepper.
    pub(crate) fn may_hold_at_unlock(&self, threads: ThreadTable<'_>) -> bool {
        let is_current = |it: &Contended| threads.now_ns() < it.until_ns;
        self.is_held(threads.current)
            || !self.contended.is_empty() && self.contended.get(&threads.running().id).is_some_and(is_current)
    }

    /// Call this when the running thread begins to wait. It has then left its section, unless it only needs
    /// the GIL or the disk.
    pub(crate) fn note_wait(&mut self, threads: ThreadTable<'_>) {
        let (id, thread) = (threads.running().id, threads.shared.thread());
        let Some(contended) = self.contended.get(&id) else { return };
        let is_idle = thread.phase.get() == Phase::ON_FUTEX
            && !contended.visit.gil.contains(&thread.futex.get().address);
        if is_idle || matches!(threads.running().state, State::Waiting(_)) {
            self.contended.remove(&id);
        }
    }

    /// Begins a hold if the call has woken the rival.
    pub(super) fn holds_at_unlock(&mut self, threads: ThreadTable<'_>, call: &Call, result: i64) -> bool {
        if call.number() != libc::SYS_futex || result <= 0 {
            return false;
        }
        let (id, now_ns) = (threads.running().id, threads.now_ns());
        self.contended.retain(|_, it| now_ns < it.until_ns);
        let Some(contended) = self.contended.get(&id) else { return false };
        if contended.visit.gil.contains(&call.arguments()[0]) {
            return false;
        }
        let Contended { visit, .. } = self.contended.remove(&id).expect("it was just found");
        let duration_ns = self.random.spread(BRIEF_NS.end..LONG_NS.end).min(self.left_ns(now_ns, true));
        if duration_ns < BRIEF_NS.start || self.is_handing_over() {
            return false;
        }
        self.begin_hold(
            threads,
            Visit { wakes: visit.wakes + 1, update: None, ..visit },
            self.fit_to_focus(duration_ns),
        );
        true
    }
}

/// A section may sync a file.
const SECTION_NS_MAX: u64 = 10_000_000;
/// A thread may signal a condition before it unlocks.
const WAKES_MAX: u8 = 2;
