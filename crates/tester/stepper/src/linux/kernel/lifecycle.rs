//! Tells each part of the kernel when a thread begins or ends, and when a process executes a program or
//! dies.

use std::rc::Rc;

use libc::c_int;
use log::debug;
use ovid_sorted::SortedSet;

use super::credentials::Credentials;
use super::open_files::File;
use super::processes::{Process, Processes};
use super::threads::{State, Task, ThreadTable};
use super::trace_error::TraceError;
use super::{Kernel, robust};
use crate::host::ProcessIds as _;
use crate::host::tracee::Tracee;
use crate::shared::costs::Price;
use crate::shared::{NEVER, Phase, THREADS_MAX};

impl Kernel {
    pub(crate) fn threads(&self) -> ThreadTable<'_> {
        ThreadTable { shared: &self.shared, tasks: &self.tasks, current: self.current }
    }

    /// The running thread.
    pub(crate) fn task(&self) -> &Task {
        &self.tasks[&self.current]
    }

    pub(crate) fn task_mut(&mut self) -> &mut Task {
        self.tasks.get_mut(&self.current).expect("a thread is running")
    }

    /// The running thread's process.
    pub(crate) fn process(&self) -> &Process {
        &self.processes[&self.task().process]
    }

    pub(crate) fn process_mut(&mut self) -> &mut Process {
        self.processes.get_mut(self.tasks[&self.current].process).expect("a thread has a process")
    }

    pub(crate) fn process_of(&mut self, tracee: Tracee) -> Result<&mut Process, TraceError> {
        self.processes.get_mut(self.ids.shown(tracee)).ok_or(TraceError::Died)
    }

    pub(crate) fn slots_of(&self, process: i32) -> impl Iterator<Item = usize> {
        self.threads().slots_of(process)
    }

    pub(crate) fn has_free_slot(&self) -> bool {
        self.tasks.len() < THREADS_MAX
    }

    /// Whether something would reach a new process that got this id. On Linux, a pidfd, a terminal and the
    /// owner of a file keep referring to the one that has ended.
    pub(crate) fn refers_to(&self, id: i32) -> bool {
        let is_tied = |file: &File| match file {
            File::Terminal(end) => {
                end.terminal().control.is_some_and(|it| [it.session, it.foreground].contains(&id))
            }
            file => file.owner().is_some_and(|[_, owner]| owner == id),
        };
        self.processes.mention(id)
            || self.descriptors.has_pidfd_for(id)
            || self.processes.tracees().any(|it| self.descriptors.of(it).any(|(_, file)| is_tied(file)))
            || self.tasks.keys().any(|&slot| self.shared.slot(slot).memory.get() == id)
    }

    /// Adds a thread that is ready to run, and returns its slot.
    pub(crate) fn add_task(&mut self, task: Task, mask: u64) -> usize {
        assert!(self.has_free_slot(), "the caller checks the number of threads");
        assert_eq!(self.processes[&task.process].tracee, task.tracee, "a process has one kernel thread");
        assert!(self.tasks.values().all(|other| other.id != task.id), "two threads have different ids");
        let slot =
            (0..).zip(self.tasks.keys()).position(|(free, &used)| free != used).unwrap_or(self.tasks.len());
        assert!(!self.observers.delays(slot), "a hold ends with its thread");
        let thread = self.shared.slot(slot);
        thread.phase.set(Phase::READY);
        thread.id.set(task.id);
        thread.process.set(task.process);
        thread.memory.set(task.process);
        thread.mask.set(mask);
        thread.priority.set(crate::shared::priority::FIRST);
        thread.is_interpreted.set(self.shared.thread().is_interpreted.get());
        let times = [&thread.due_ns, &thread.cpu_ns, &thread.debt_ns, &thread.state_at_counter];
        let rounds = [&thread.polls, &thread.ready_polls, &thread.file_calls, &thread.file_backlog_end_ns];
        for field in times.into_iter().chain(rounds).chain([&thread.inherited_cpu_ns]) {
            field.set(0);
        }
        thread.waits.set(0);
        debug!("stepper: thread started id={} process={}", task.id, task.process);
        if task.id == task.process {
            let process = self.processes.get_mut(task.process).expect("a thread has a process");
            process.account.started_ns = self.shared.clock.now();
        }
        self.signals.add_thread(slot, task.process);
        self.tasks.insert(slot, task);
        self.count_tasks();
        slot
    }

    pub(crate) fn remove_task(&mut self, slot: usize) {
        self.on_thread_exits(slot);
        let Some(task) = self.tasks.remove(&slot) else { return };
        self.shared.slot(slot).phase.set(Phase::READY);
        self.shared.slot(slot).due_ns.set(NEVER);
        self.signals.remove_thread(slot);
        self.bequeath_usage(slot, task.process);
        if let Some(process) = self.processes.get_mut(task.process)
            && process.loaded == Some(slot)
        {
            process.loaded = None;
        }
        if task.id != task.process {
            self.ids.remove(task.id);
        }
        self.count_tasks();
    }

    /// Ends a process as this signal would.
    pub(crate) fn kill_process(&mut self, id: i32, signal: c_int) {
        let Some(process) = self.processes.get_mut(id) else { return };
        process.fatal_signal = Some(signal);
        let tracee = process.tracee;
        // The list of mutexes is in the process's memory, which goes with it.
        self.release_robust_mutexes(id);
        tracee.kill();
        while self.next_stop(tracee).is_ok() {}
        assert!(
            self.processes.get(id).is_none() || self.failure.is_some(),
            "a killed process is reaped at once"
        );
    }

    /// Call this before a process dies, while its memory still exists.
    pub(crate) fn release_robust_mutexes(&self, process: i32) {
        for task in self.tasks.values().filter(|task| task.process == process) {
            robust::release(task.tracee, task.robust_list, task.id);
        }
    }

    pub(super) fn died(&mut self, tracee: Tracee, status: c_int) {
        if let Some(verdict) = self.watchdog.verdict() {
            self.failure.get_or_insert(verdict);
        }
        self.interceptor.forget(tracee);
        self.shared_words.forget(tracee);
        let id = self.ids.shown(tracee);
        let Some(process) = self.processes.get(id) else { return };
        assert_eq!(process.tracee, tracee, "the ids agree with the processes");
        debug!("stepper: process died id={id} status={status:#x}");
        self.note_unmet_need(id, status);
        let usage = self.usage_of(id);
        // The observers end their holds while the threads are still in the table.
        self.on_program_ends(id);
        for slot in self.slots_of(id).collect::<Vec<_>>() {
            self.remove_task(slot);
        }
        assert!(self.tasks.values().all(|task| task.tracee != tracee), "no thread outlives its process");
        self.on_program_ended(id);
        let signals =
            self.processes.remove(id, status, usage, |parent| self.signals.discards_zombies(parent));
        self.signals.remove_process(id);
        self.forget_files(tracee, ..);
        self.descriptors.close(tracee, ..);
        // The routes are found by the id, and a later process can have the same one.
        self.update_routes();
        self.ids.remove(id);
        self.storage.remove_process(id);
        self.announce_processes();
        self.aio.forget(tracee);
        self.detach_all(id);
        self.semaphores.undo(id);
        self.timers.remove_process(id);
        self.release_vfork_parent(id);
        self.wake_changed_futexes(id);
        // This comes last, because a signal can kill another process, which enters this method again.
        for (receiver, info) in signals {
            self.post(receiver, None, info);
        }
        if self.has_root() && self.processes.first() == Some(id) {
            // A container ends with its main process.
            for other in self.processes.ids().collect::<Vec<_>>() {
                self.kill_process(other, libc::SIGKILL);
            }
        }
    }

    /// Handles an `execve`, after which the calling thread is the only one and has the id of its process.
    pub(crate) fn executed(&mut self, tracee: Tracee) {
        let id = self.task().process;
        let caller = self.current;
        assert_eq!(self.task().tracee, tracee, "only the running thread can execute a program");
        assert!(matches!(self.task().state, State::Free), "a thread that waits executes nothing");
        self.on_program_ends(id);
        let others: Vec<_> = self.slots_of(id).filter(|&slot| slot != caller).collect();
        for slot in others {
            self.remove_task(slot);
        }
        debug!("stepper: program executed process={id}");
        let old = self.task().id;
        let credentials = self.task_mut().credentials.take();
        *self.task_mut() =
            Task { priorities: self.task().priorities, credentials, ..Task::new(id, id, tracee) };
        if old != id {
            self.ids.remove(old);
        }
        self.shared.slot(caller).id.set(id);
        self.shared.slot(caller).memory.set(id);
        self.process_mut().executed();
        self.signals.executed(id);
        self.timers.executed(id);
        self.storage.note_execution(id);
        self.interceptor.forget(tracee);
        self.shared_words.forget(tracee);
        self.forget_files(tracee, ..);
        // The real kernel has already closed the descriptors with `FD_CLOEXEC`.
        self.descriptors.retain(tracee, |number| tracee.inode(number).is_some());
        self.aio.forget(tracee);
        self.release_vfork_parent(id);
        self.shared.add_backlog(Price::Process);
        self.on_program_ended(id);
    }

    fn release_vfork_parent(&mut self, child: i32) {
        for (&slot, task) in &mut self.tasks {
            task.state.release_attached(child);
            if matches!(task.state, State::Vforked(awaited) if awaited == child) {
                task.state = State::Free;
                self.shared.slot(slot).due_ns.set(0);
            }
        }
    }

    fn count_tasks(&self) {
        self.shared.alive.set(self.tasks.len());
        self.shared.slots_used.set(self.tasks.last_key_value().map_or(0, |(&slot, _)| slot + 1));
    }

    pub(crate) fn kill_processes(&mut self) {
        let mut alive: SortedSet<Tracee> = self.processes.tracees().collect();
        self.tasks.clear();
        self.processes = Processes::default();
        for tracee in &alive {
            tracee.kill();
        }
        while let Some(&tracee) = alive.first() {
            let gone = match self.interceptor.next_event_of(Some(tracee)) {
                Ok((_, status)) if libc::WIFSTOPPED(status) => continue,
                Ok((other, _)) => other,
                Err(_) => tracee,
            };
            alive.remove(&gone);
        }
        self.touch_files();
        // The real ids must not decide the order in which the peers see the connections close.
        self.descriptors.close_all(|process| self.ids.shown(process));
        if !self.bridges.is_empty() {
            self.bridges.close(&mut self.net.channels());
        }
    }

    /// Gives the running thread new credentials.
    pub(crate) fn commit_credentials(&mut self, new: Credentials) {
        assert_eq!(new.effective & !new.permitted, 0, "only a permitted capability is effective");
        if new.is_other_identity_than(&self.task().credentials()) {
            self.process_mut().is_dumpable = false;
            self.process_mut().orphan_signal = 0;
        }
        self.process_mut().user = new.user.real;
        self.task_mut().credentials = Some(Rc::new(new));
    }
}
