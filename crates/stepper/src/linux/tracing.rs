//! Follows the running thread from stop to stop, and keeps track of threads that are created or die.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use libc::{c_int, user_regs_struct};

use super::calls::{Action, Call};
use super::scheduler::{State, Task, Wake};
use super::tracee::{Errno, Tracee};
use super::{Stepper, sys};
use crate::Notice;

impl Stepper {
    /// Runs a thread until it waits, dies or is preempted.
    pub(super) fn run(&mut self, mut tracee: Tracee, wake: Wake) {
        let Some(task) = self.task(tracee) else { return };
        let process = task.process;
        let mut continues = match std::mem::replace(&mut task.state, State::Ready) {
            State::Preempted(call) => self.handle(&call),
            State::Waiting(wait) => {
                let call = wait.call;
                let action = self.end_wait(*wait, wake);
                self.apply(&call, action)
            }
            _ => true,
        };
        let mut signal = 0;
        while continues && self.failure.is_none() {
            tracee.resume(std::mem::take(&mut signal));
            let Some(status) = self.next_stop(tracee, process) else { return };
            match status >> 16 {
                libc::PTRACE_EVENT_SECCOMP => continues = self.enter_call(tracee, process),
                libc::PTRACE_EVENT_EXEC => {
                    self.executed(tracee, process);
                    tracee = process;
                }
                event @ (libc::PTRACE_EVENT_CLONE | libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_VFORK) => {
                    self.created(tracee, event == libc::PTRACE_EVENT_VFORK);
                    continues = false;
                }
                0 => {
                    signal = self.signal_to_deliver(tracee, libc::WSTOPSIG(status));
                    continues = signal != 0 || !self.is_step_over();
                }
                _ => {}
            }
        }
    }

    fn enter_call(&mut self, tracee: Tracee, process: Tracee) -> bool {
        let Some(registers) = tracee.registers() else { return true };
        let call = Call { tracee, process, registers };
        if self.preempts() {
            self.set_state(tracee, State::Preempted(Box::new(call)));
            return false;
        }
        self.handle(&call)
    }

    fn handle(&mut self, call: &Call) -> bool {
        let action = self.dispatch(call);
        self.apply(call, action)
    }

    /// Carries out the decision about a call. Returns whether the thread keeps running.
    fn apply(&mut self, call: &Call, action: Result<Action, Errno>) -> bool {
        match action {
            Ok(Action::Pass) => return true,
            Ok(Action::Return(value)) => call.skip(value),
            Err(Errno(errno)) => call.skip(-i64::from(errno)),
            Ok(Action::Suspend(state)) => {
                self.set_state(call.tracee, state);
                return false;
            }
            Ok(Action::Wait(mut wait)) => {
                wait.closes = self.closes;
                if let Some(wake) = self.wake_now(&wait) {
                    if wake == Wake::Timeout {
                        self.charge_poll(call);
                    }
                    let action = self.end_wait(*wait, wake);
                    return self.apply(call, action);
                }
                self.note_progress(call);
                self.set_state(call.tracee, State::Waiting(wait));
                return false;
            }
        }
        true
    }

    fn signal_to_deliver(&mut self, tracee: Tracee, signal: c_int) -> c_int {
        match signal {
            libc::SIGSEGV if self.emulate_instruction(tracee) => 0,
            libc::SIGSTOP | libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU
                if tracee.status().signals("SigCgt:") >> (signal - 1) & 1 == 0 =>
            {
                self.notice(Notice::Refused("stops a process with a signal".to_owned()));
                0
            }
            _ => signal,
        }
    }

    /// Resumes a thread until the next entry or exit of a call. Returns its registers, or `None` if it died.
    pub(super) fn finish_call(&mut self, tracee: Tracee) -> Option<user_regs_struct> {
        loop {
            tracee.resume_to_call_boundary();
            if libc::WSTOPSIG(self.next_stop(tracee, tracee)?) == libc::SIGTRAP | 0x80 {
                return tracee.registers();
            }
        }
    }

    /// Waits until the running thread stops, and returns its status, or `None` if it died.
    ///
    /// This waits for any thread, because the kernel reports neither an `execve` nor the death of a process's
    /// first thread before the other threads have been reaped.
    fn next_stop(&mut self, tracee: Tracee, process: Tracee) -> Option<c_int> {
        self.watchdog.watch(tracee);
        while self.failure.is_none() {
            let (id, status) = sys::wait(-1).map_err(|error| self.fail(error)).ok()?;
            let other = Tracee(id);
            if !libc::WIFSTOPPED(status) {
                self.died(other, status);
                if other == tracee {
                    self.collect_dying();
                    break;
                }
            } else if other == tracee || other == process && status >> 16 == libc::PTRACE_EVENT_EXEC {
                return Some(status);
            } else {
                self.newborns.push(other);
            }
        }
        None
    }

    /// Waits for all threads that have been killed, in a fixed order, so that none dies in the background.
    pub(super) fn collect_dying(&mut self) {
        while self.failure.is_none() {
            let dying = self.tasks.iter().filter(|task| task.tracee.is_dying());
            let mut dying: Vec<_> = dying.map(|task| (task.tracee == task.process, task.tracee)).collect();
            if dying.is_empty() {
                return;
            }
            dying.sort_by_key(|&(is_first_thread, _)| is_first_thread);
            if self.namespace.init.is_dying() {
                return self.fail(KILLED);
            }
            for (_, tracee) in dying {
                self.died(tracee, sys::wait(tracee.0).map_or(libc::SIGKILL, |(_, status)| status));
            }
        }
    }

    fn died(&mut self, tracee: Tracee, status: c_int) {
        if tracee == self.namespace.init || self.namespace.init.is_dying() {
            return self.fail(KILLED);
        }
        let Some(place) = self.tasks.iter().position(|task| task.tracee == tracee) else { return };
        let process = self.tasks.remove(place).process;
        if tracee == process {
            self.processes.remove(&process);
            self.remove_timers(process, true);
            self.release_vfork_parent(process);
            self.exits += 1;
            self.may_have_changed_ports = true;
            self.may_have_signals = true;
        }
        if tracee == self.first {
            self.first_status.get_or_insert(ExitStatus::from_raw(status));
        }
        // The kernel has cleared the word on which `pthread_join` waits.
        self.wake_changed_futexes(|task, _| task.process == process);
    }

    fn created(&mut self, parent: Tracee, is_vfork: bool) {
        let Some(child) = parent.event_subject() else { return };
        if let Some(place) = self.newborns.iter().position(|&newborn| newborn == child) {
            self.newborns.remove(place);
        } else if !sys::wait(child.0).is_ok_and(|(_, status)| libc::WIFSTOPPED(status)) {
            return self.fail(KILLED);
        }
        self.adopt(child);
        if is_vfork {
            self.set_state(parent, State::Vforked(child));
        }
    }

    /// Registers a new thread, which is stopped.
    pub(super) fn adopt(&mut self, tracee: Tracee) {
        if self.tasks.len() >= TASKS_MAX {
            return self.fail(format!("it has more than {TASKS_MAX} threads"));
        }
        let status = tracee.status();
        let (Some(process), Some(inner_id)) = (status.id("Tgid:").map(Tracee), status.id("NSpid:")) else {
            return self.fail("its threads are not visible in /proc");
        };
        if process == tracee {
            match sys::open_pidfd(process.0) {
                Ok(pidfd) => drop(self.processes.insert(process, pidfd)),
                Err(error) => return self.fail(error),
            }
        }
        let state = State::Ready;
        self.tasks.push(Task {
            tracee,
            process,
            inner_id,
            state,
            polls: 0,
            file_calls: 0,
            found_no_child: None,
        });
    }

    /// Handles an `execve`, after which the calling thread is the only one and has the id of its process.
    fn executed(&mut self, caller: Tracee, process: Tracee) {
        self.tasks.retain(|task| task.tracee != caller || caller == process);
        self.set_state(process, State::Ready);
        self.remove_timers(process, false);
        self.may_have_changed_ports = true;
        self.release_vfork_parent(process);
        self.prepare_image(process);
    }

    fn release_vfork_parent(&mut self, child: Tracee) {
        for task in &mut self.tasks {
            if matches!(task.state, State::Vforked(awaited) if awaited == child) {
                task.state = State::Ready;
            }
        }
    }
}

const KILLED: &str = "it was killed from outside";
const TASKS_MAX: usize = 4096;
