//! Follows the running thread from stop to stop, and keeps track of threads that are created or die.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use libc::{c_int, user_regs_struct};

use super::calls::Action;
use super::scheduler::{Cause, State, Task, Wake};
use super::spinning::Pursuit;
use super::{STEP_BYTES_MAX, Stepper};
use crate::Notice;
use crate::host::call::Call;
use crate::host::injection::BOUNDARY;
use crate::host::sys;
use crate::host::tracee::{Errno, Tracee};

impl Stepper {
    /// Runs a thread until it waits, dies or is preempted.
    pub(super) fn run(&mut self, tracee: Tracee, wake: Wake) {
        self.turns += 1;
        let Some(task) = self.task(tracee) else { return };
        let process = task.process;
        let is_parked = matches!(task.state, State::Parked(_));
        task.has_stalled |= matches!(task.state, State::Stalled(_));
        let continues = match std::mem::replace(&mut task.state, State::Ready) {
            State::Preempted(call) => self.handle(&call),
            State::Stalled(stall) => match stall.cause {
                Cause::Before(call) => self.handle(&call),
                Cause::Sync(barrier) => {
                    self.unsynced.iter_mut().for_each(|unsynced| unsynced.end_sync(barrier));
                    true
                }
            },
            State::Waiting(wait) => {
                let call = wait.call;
                let action = self.end_wait(*wait, wake);
                self.apply(&call, action)
            }
            _ => true,
        };
        if continues {
            let pursuit = self.begin_pursuit(tracee, is_parked, is_parked && wake == Wake::Timeout);
            self.follow(tracee, process, pursuit);
        }
    }

    fn follow(&mut self, mut tracee: Tracee, process: Tracee, mut pursuit: Pursuit) {
        let (mut signal, mut continues, mut is_same_stretch) = (0, true, false);
        while continues && self.failure.is_none() {
            if !is_same_stretch {
                let spin = self.task(tracee).and_then(|task| task.spin);
                self.watchdog.watch(tracee, self.slice_of(spin));
            }
            if signal != 0 || self.host.is_in_call(tracee) || !pursuit.single_steps(tracee) {
                pursuit.set_breakpoint(tracee);
                self.host.resume(tracee, std::mem::take(&mut signal));
            }
            let may_execute = self.task(tracee).is_some_and(|task| task.may_execute);
            let status = self.next_stop(tracee, process, may_execute);
            if status.is_none_or(|status| status >> 16 != libc::PTRACE_EVENT_EXEC) {
                // The breakpoint is in memory that the other threads share, also after this one has died.
                pursuit.restore(if status.is_some() { tracee } else { process });
            }
            let Some(status) = status else { return };
            let handled = match status >> 8 {
                libc::SIGTRAP => self.trapped(tracee, &mut pursuit),
                libc::SIGSTOP => self
                    .watchdog
                    .take_interruption(tracee)
                    .map(|it| self.interrupted(tracee, &mut pursuit, it)),
                _ => None,
            };
            is_same_stretch = handled.is_some();
            if let Some(goes_on) = handled {
                continues = goes_on;
                continue;
            }
            match status >> 16 {
                libc::PTRACE_EVENT_SECCOMP => {
                    self.end_pursuit(tracee, &pursuit);
                    continues = self.enter_call(tracee, process);
                }
                libc::PTRACE_EVENT_EXEC => {
                    self.executed(tracee, process);
                    tracee = process;
                }
                event @ (libc::PTRACE_EVENT_CLONE | libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_VFORK) => {
                    self.created(tracee, process, event == libc::PTRACE_EVENT_VFORK, &pursuit);
                    continues = false;
                }
                0 if status >> 8 == BOUNDARY => self.host.leave(tracee),
                0 => {
                    signal = self.signal_to_deliver(tracee, libc::WSTOPSIG(status));
                    continues = signal != 0 || !self.is_step_over();
                }
                _ => {}
            }
            pursuit = self.begin_pursuit(tracee, false, false);
        }
    }

    fn enter_call(&mut self, tracee: Tracee, process: Tracee) -> bool {
        let Some(registers) = tracee.registers() else { return true };
        let call = Call { tracee, process, registers };
        if let Some(task) = self.task(tracee) {
            task.has_stalled = false;
            task.may_execute = matches!(call.number(), libc::SYS_execve | libc::SYS_execveat);
        }
        self.parks_without_call = 0;
        if self.is_unobservable(&call) && self.output_bytes <= STEP_BYTES_MAX {
            return self.handle(&call);
        }
        if let Some(stall) = self.random_stall(&call) {
            self.set_state(tracee, stall);
            return false;
        }
        if self.is_step_over() || self.preempts() {
            self.set_state(tracee, State::Preempted(Box::new(call)));
            return false;
        }
        self.handle(&call)
    }

    fn handle(&mut self, call: &Call) -> bool {
        let action = self.dispatch(call);
        self.clock.refill_budget();
        self.apply(call, action)
    }

    /// Carries out the decision about a call. Returns whether the thread keeps running.
    fn apply(&mut self, call: &Call, action: Result<Action, Errno>) -> bool {
        match action {
            Ok(Action::Pass) => self.pass(call),
            Ok(Action::Resume) => {}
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
        self.task(call.tracee).is_some()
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
            _ => {
                tracee.edit_signal(|info| self.ids.translate_signal(info));
                signal
            }
        }
    }

    /// Lets the kernel run a call from its seccomp stop. Returns its result, or `None` if the thread died.
    pub(super) fn complete(&mut self, call: &Call) -> Option<i64> {
        if self.host.has_late_entry {
            self.finish_call(call.tracee)?;
        }
        Some(self.finish_call(call.tracee)?.rax as i64)
    }

    /// Runs another call in place of `call`, and gives `call` its result. Returns that, unless the thread
    /// died.
    pub(super) fn run_instead(&mut self, call: &Call, number: i64, arguments: [u64; 6]) -> Option<i64> {
        call.replace(number, arguments);
        self.complete(call).inspect(|&result| call.finish(result))
    }

    /// Resumes a thread until the next entry or exit of a call. Returns its registers, or `None` if it died.
    pub(super) fn finish_call(&mut self, tracee: Tracee) -> Option<user_regs_struct> {
        let process = self.task(tracee)?.process;
        loop {
            self.watchdog.watch(tracee, Duration::MAX);
            tracee.resume_to_call_boundary();
            if self.next_stop(tracee, process, false)? >> 8 == BOUNDARY {
                return tracee.registers();
            }
        }
    }

    /// Waits until the running thread stops, and returns its status, or `None` if it died.
    ///
    /// The kernel reports neither an `execve` nor the death of a process's first thread before the other
    /// threads have been reaped. Where that can happen, this waits for any thread, which takes time in
    /// proportion to the number of threads on all hosts.
    fn next_stop(&mut self, tracee: Tracee, process: Tracee, may_execute: bool) -> Option<c_int> {
        let is_alone = || self.threads_of(process) == 1;
        let awaited = (tracee != process && !may_execute || is_alone()).then_some(tracee);
        while self.failure.is_none() {
            let (other, status) = self.host.next_event_of(awaited).map_err(|error| self.fail(error)).ok()?;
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
            for (_, tracee) in dying {
                self.died(tracee, sys::wait(tracee.0).map_or(libc::SIGKILL, |(_, status)| status));
            }
        }
    }

    fn died(&mut self, tracee: Tracee, status: c_int) {
        if let Some(verdict) = self.watchdog.verdict() {
            self.failure.get_or_insert(verdict);
        }
        self.host.forget(tracee);
        let Some(place) = self.tasks.iter().position(|task| task.tracee == tracee) else { return };
        let process = self.tasks.remove(place).process;
        if tracee == process {
            self.forget_files(process, ..);
            self.emulated.close(process, ..);
            self.aio.forget(process);
            self.semaphores.undo(process);
            // The host's init reaps the process if it is an orphan, and the zombies that it leaves.
            self.zombies.push(process);
            self.zombies.retain(|&zombie| !zombie.reap());
            self.remove_timers(process, true);
            self.release_vfork_parent(process);
            self.fault_handlers.remove(&process);
            self.exits += 1;
            self.may_have_signals = true;
        } else {
            self.ids.remove(tracee);
        }
        if tracee == self.first {
            self.first_status.get_or_insert(ExitStatus::from_raw(status));
        }
        // The kernel has cleared the word on which `pthread_join` waits.
        self.wake_changed_futexes(process);
    }

    fn created(&mut self, parent: Tracee, process: Tracee, is_vfork: bool, pursuit: &Pursuit) {
        let Some(child) = parent.event_subject() else { return };
        if let Some(place) = self.newborns.iter().position(|&newborn| newborn == child) {
            self.newborns.remove(place);
        } else if !sys::wait(child.0).is_ok_and(|(_, status)| libc::WIFSTOPPED(status)) {
            return self.fail(KILLED);
        }
        self.adopt(child);
        if self.task(child).is_some_and(|task| task.process == child) {
            pursuit.restore(child);
            self.emulated.inherit(process, child);
            self.fault_handlers
                .extend(self.fault_handlers.get(&process).copied().map(|handler| (child, handler)));
        }
        if let Some(registers) = parent.registers() {
            self.translate_clone(&Call { tracee: parent, process, registers }, child);
        }
        if is_vfork {
            self.set_state(parent, State::Vforked(child));
        }
    }

    /// Registers a new thread, which is stopped.
    pub(super) fn adopt(&mut self, tracee: Tracee) {
        let process = tracee.status().id("Tgid:").map(Tracee);
        if process.is_none() {
            self.fail("its threads are not visible in /proc");
        } else if self.tasks.len() >= TASKS_MAX {
            self.fail(format!("it has more than {TASKS_MAX} threads"));
        }
        let process = process.unwrap_or(tracee);
        self.ids.add(tracee);
        self.tasks.push(Task {
            tracee,
            process,
            state: State::Ready,
            polls: 0,
            file_calls: 0,
            found_no_child: None,
            has_stalled: false,
            may_execute: false,
            spin: None,
        });
    }

    /// Handles an `execve`, after which the calling thread is the only one and has the id of its process.
    fn executed(&mut self, caller: Tracee, process: Tracee) {
        self.tasks.retain(|task| task.tracee != caller || caller == process);
        self.set_state(process, State::Ready);
        self.remove_timers(process, false);
        self.fault_handlers.remove(&process);
        self.host.forget(caller);
        self.host.forget(process);
        self.forget_files(process, ..);
        self.emulated.retain(process, |number| process.inode(number).is_some());
        self.aio.forget(process);
        self.task(process).into_iter().for_each(|task| task.spin = None);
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
