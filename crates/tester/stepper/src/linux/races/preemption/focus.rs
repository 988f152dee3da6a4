//! The holds at the places of a [`Focus`].

use super::{BRIEF_NS, Holds, LONG_NS};
use crate::Focus;
use crate::host::tracee::Tracee;
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::Visit;

impl Holds {
    pub(crate) fn focus(&self) -> Option<Focus> {
        self.settings?.focus
    }

    /// Shortens a hold if the focus asks for that.
    pub(super) fn fit_to_focus(&self, duration_ns: u64) -> u64 {
        if self.focus().is_some_and(|it| it.is_brief) {
            duration_ns.min(self.random.spread(BRIEF_NS))
        } else {
            duration_ns
        }
    }

    /// Arms the places of the focus, or those that are traced.
    pub(crate) fn arm_focus(&mut self, threads: ThreadTable<'_>, process: i32, tracee: Tracee) {
        let (tracing, is_due) = (self.tracing(), self.is_focus_due(threads));
        match self.places.get_mut(&process) {
            Some(places) if tracing.is_some() && !places.are_traced() => places.set_traced(tracee, tracing),
            Some(places) if is_due => places.arm_focus(tracee, &self.random),
            _ => {}
        }
    }

    /// Whether a hold in the focus could begin now. Otherwise its places would trap in vain.
    fn is_focus_due(&self, threads: ThreadTable<'_>) -> bool {
        self.focus().is_some()
            && self.held.is_empty()
            && self.left_ns(threads.now_ns(), true) >= self.longest_ns().unwrap_or(0) / 4
    }

    /// A rival that reaches the same lines during a hold should mostly overtake the thread.
    pub(super) fn consider_focused_hold(
        &mut self,
        threads: ThreadTable<'_>,
        visit: Visit,
        focus: Focus,
    ) -> bool {
        if self.stalls(threads, &visit) {
            return true;
        }
        let random = &self.random;
        if !random.one_in(focus.odds * if self.is_focus_due(threads) { 1 } else { 8 }) {
            return false;
        }
        let left_ns = self.left_ns(threads.now_ns(), true);
        let duration_ns = if random.one_in(2) { left_ns } else { random.spread(LONG_NS).min(left_ns) };
        self.begin_hold(threads, visit, self.fit_to_focus(duration_ns));
        true
    }
}
