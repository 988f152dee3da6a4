//! `SIGSTOP` and `SIGCONT`. A stopped process's threads are set aside as for a tracer.
//!
//! The other signals that stop a process depend on its terminal and on whether its group is orphaned, and are
//! refused.

use libc::{SIGCHLD, SIGSTOP, c_int};

use super::Kernel;
use super::ids::INIT;
use super::processes::CONTINUED;
use super::threads::State;

impl Kernel {
    /// The turn of the process's running thread, if it has one, must have ended.
    pub(crate) fn stop_process(&mut self, id: i32) {
        if id == INIT || self.processes[&id].is_stopped {
            return;
        }
        for slot in self.slots_of(id).collect::<Vec<_>>() {
            if !matches!(self.tasks[&slot].state, State::Attached(..)) {
                self.attach(slot, NO_TRACER);
            }
        }
        self.tell_parent(id, libc::W_STOPCODE(SIGSTOP));
    }

    pub(super) fn continue_process(&mut self, id: i32) {
        if !self.processes.get(id).is_some_and(|it| it.is_stopped) {
            return;
        }
        for slot in self.slots_of(id).collect::<Vec<_>>() {
            if matches!(self.tasks[&slot].state, State::Attached(it, _) if it.tracer == NO_TRACER) {
                self.detach(slot);
            }
        }
        self.tell_parent(id, CONTINUED);
    }

    fn tell_parent(&mut self, id: i32, status: c_int) {
        let child = self.processes.note_stop_or_continuation(id, status);
        let parent = child.relations.parent;
        if self.processes.get(parent).is_some()
            && !self.signals.handler(parent, SIGCHLD).has(libc::SA_NOCLDSTOP)
        {
            self.post(parent, None, child.info(SIGCHLD));
        }
    }
}

/// No process has this id.
const NO_TRACER: i32 = 0;
