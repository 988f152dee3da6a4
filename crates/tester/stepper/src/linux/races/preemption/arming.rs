//! Installs each process's preemption breakpoints, at its [`Places`].
//!
//! That takes three steps: [`Holds::arm_places`], the [`Request`] that this may return, and
//! [`Holds::arm_focus`].

use std::path::PathBuf;

use super::{Holds, WAIT_NS_MAX};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::linux::kernel::threads::{State, ThreadTable};
use crate::linux::races::places::Places;
use crate::linux::races::visits::{Provocation, Request};

impl Holds {
    /// The processes whose places must be armed, and why they must then be provoked. The step cannot last
    /// beyond `end_ns`.
    pub(crate) fn begin_step(
        &mut self,
        threads: ThreadTable<'_>,
        end_ns: u64,
    ) -> (Vec<i32>, Option<Provocation>) {
        self.begin_step_of_trail(threads, end_ns);
        if self.longest_ns().is_none() {
            return (if self.is_tracing() { self.due_processes(threads, false) } else { Vec::new() }, None);
        }
        let now_ns = threads.now_ns();
        let has_request =
            std::mem::take(&mut self.has_request) && self.pace.note_request(now_ns, &self.random);
        if has_request {
            self.busy_until_ns = now_ns + WAIT_NS_MAX;
        }
        let collision = self.begin_collision(now_ns);
        let is_tick = self.pace.begin_step(now_ns)
            || collision.is_some()
            || self.is_awaited()
            || self.focus().is_some();
        let awaited = self.is_awaited().then_some(Provocation::Awaited);
        (
            self.due_processes(threads, is_tick),
            awaited.or(collision).or(has_request.then_some(Provocation::Request)),
        )
    }

    fn due_processes(&self, threads: ThreadTable<'_>, is_tick: bool) -> Vec<i32> {
        let mut due = Vec::new();
        for task in threads.tasks.values().filter(|task| task.id != task.process) {
            let is_new = || self.places.get(&task.process).is_none_or(Places::are_pending);
            if !due.contains(&task.process) && (is_tick || is_new()) {
                due.push(task.process);
            }
        }
        due
    }

    pub(crate) fn lacks_places(&self, process: i32) -> bool {
        !self.places.contains_key(&process)
    }

    /// `executable` is as for [`Places::of`].
    pub(crate) fn find_places(
        &mut self,
        process: i32,
        tracee: Tracee,
        view: &View,
        executable: &(PathBuf, PathBuf),
    ) {
        let places =
            Places::of(tracee, view, executable, self.focus(), |is_go| self.interest(is_go), &self.random);
        self.add_places(process, places);
    }

    /// Call this when a process has started a thread, with which the parent can race at once.
    pub(crate) fn note_thread(&mut self, process: i32) {
        self.grant_holds_to_thread(process);
        if let Some(places) = self.places.get_mut(&process) {
            places.note_thread();
        } else if self.longest_ns().is_some() || self.is_tracing() {
            self.newly_threaded = Some(process);
        }
    }

    /// A process whose places must be armed before any of its threads continues.
    pub(crate) fn take_newly_threaded(&mut self) -> Option<i32> {
        self.newly_threaded.take()
    }

    fn add_places(&mut self, process: i32, places: Places) {
        let old = self.places.insert(process, places);
        assert!(old.is_none(), "a program's places are found or inherited once");
    }

    pub(crate) fn arm_places(
        &mut self,
        threads: ThreadTable<'_>,
        process: i32,
        tracee: Tracee,
    ) -> Option<Request> {
        self.places.get_mut(&process)?.arm(threads, tracee, &self.random)
    }

    /// Completes a [`Request::Map`], during which the process may have died.
    pub(crate) fn install_places(&mut self, process: i32, tracee: Tracee, is_mapped: bool) {
        let focus = self.focus();
        if let Some(places) = self.places.get_mut(&process) {
            places.install(tracee, is_mapped, &self.random, focus);
        }
    }

    pub(crate) fn provoke(&mut self, threads: ThreadTable<'_>, process: i32, provocation: Provocation) {
        if !must_keep_places(threads, process)
            && let Some(slot) = threads.slots_of(process).next()
            && let Some(places) = self.places.get_mut(&process)
        {
            places.provoke(threads[slot].tracee, provocation, &self.random);
        }
    }

    /// A child has its parent's memory, with the breakpoints.
    pub(crate) fn inherit_places(&mut self, parent: i32, child: i32) {
        if let Some(places) = self.places.get(&parent) {
            self.add_places(child, places.clone());
        }
    }

    pub(crate) fn forget_places(&mut self, process: i32) {
        self.places.remove(&process);
        self.calls.counts.remove(&process);
        self.forget_stalls(process);
    }

    /// By process.
    #[cfg(feature = "gdb")]
    pub(crate) fn originals(&self) -> Vec<(i32, crate::linux::races::places::Originals)> {
        self.places.iter().map(|(&id, places)| (id, places.originals())).collect()
    }

    pub(super) fn has_places(&self, process: i32) -> bool {
        self.places.get(&process).is_some_and(Places::exist)
    }
}

/// A trap would make an idle loop look as if it made progress, and the child of a `vfork` may not know the
/// places.
pub(crate) fn must_keep_places(threads: ThreadTable<'_>, process: i32) -> bool {
    threads.slots_of(process).any(|slot| matches!(threads[slot].state, State::Parked(_) | State::Vforked(_)))
}
