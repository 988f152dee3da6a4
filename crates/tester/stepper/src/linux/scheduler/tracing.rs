//! Gives a thread its turn, and follows its process from stop to stop.

use std::sync::atomic::Ordering;

use libc::{ENOSYS, c_int};
use log::{debug, trace};

use super::spinning::Pursuit;
use super::switching::is_in_guest;
use crate::host::call::{self, Call};
use crate::host::injection::BOUNDARY;
use crate::host::tracee::{Errno, Resumption, Tracee};
use crate::linux::Stepper;
use crate::linux::kernel::addresses::IS_RANDOM;
use crate::linux::kernel::injection::TAMPERED;
use crate::linux::kernel::observer::Observer as _;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::threads::{Action, State, Turn, Wake};
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::kernel::{missing, table};
use crate::linux::syscalls::{self, filter};
use crate::shared::costs::Price;
use crate::shared::{CODE, NEVER, Phase, STATE, Shared, entry, quick};
use crate::sys::coarse_now;
use crate::{Error, Work, work};

impl Stepper {
    /// Runs a thread, and then the threads that the guest switches to, until the stepper has to choose.
    pub(crate) fn run(&mut self, slot: usize, is_signalled: bool) {
        // Most turns are shorter than a tick of this clock, but the errors cancel out in the sum.
        let began = coarse_now();
        if let Err(error) = self.take_turn(slot, is_signalled) {
            // A death or a failure has been recorded where it was noticed.
            debug!("stepper: turn cut short slot={slot}: {error}");
        }
        self.kernel.settle_wait();
        if let Some(task) = self.kernel.tasks.get_mut(&self.kernel.current) {
            task.real_time += coarse_now().saturating_sub(began);
        } else {
            // A call in which a thread has killed itself may have ended its turn with a deadline.
            self.kernel.shared.slot(self.kernel.current).due_ns.set(NEVER);
        }
    }

    fn take_turn(&mut self, slot: usize, is_signalled: bool) -> Result<(), TraceError> {
        let is_free = self.kernel.tasks.get(&slot).is_some_and(|task| matches!(task.state, State::Free));
        if is_free
            && (self.kernel.shared.slot(slot).phase.get() == Phase::READY
                || self.kernel.observers.delays(slot))
        {
            self.on_release(slot, is_signalled);
        }
        // The slot is read before the turn begins, which resets it.
        let (due_ns, result) =
            (self.kernel.shared.slot(slot).due_ns.get(), self.kernel.shared.slot(slot).result.get());
        let Some(task) = self.kernel.tasks.get_mut(&slot) else { return Err(self.tampered()) };
        let tracee = task.tracee;
        let state = std::mem::take(&mut task.state);
        let phase = self.kernel.shared.begin_turn(slot);
        let now_ns = self.kernel.shared.clock.now();
        trace!("stepper: turn begins thread={} now_ns={now_ns} signalled={is_signalled}", task.id);
        self.kernel.current = slot;
        self.kernel.ids.set_caller(task.id);
        self.on_switch();
        self.kernel.signals.set_temporary_mask(None);
        // The switch forgets at whose call the process has stopped, so this is read first.
        let is_loaded = self.kernel.process().at_call_of == Some(slot);
        self.switch_to(tracee, matches!(state, State::Waiting(_)) || phase == Phase::ENTERING)?;
        let call = Call { tracee, process: tracee, registers: self.kernel.saved_registers(slot) };
        let was_parked = matches!(state, State::Parked(_));
        let is_due = matches!(&state, State::Parked(it) if !is_signalled && it.deadline_ns.is_some_and(|at| at <= now_ns));
        if let State::Parked(parked) = state {
            self.note_unparking(parked, is_signalled);
        }
        if let State::Syncing(barrier) = state {
            self.kernel.storage.files.table().end_sync(barrier);
        }
        let turn = match (state, phase) {
            (State::Waiting(wait), _) => {
                let otherwise = if is_signalled { Wake::Signal } else { Wake::Timeout };
                let call = wait.call;
                let wake = if self.kernel.is_over(slot, &wait) { Wake::Ready } else { otherwise };
                if !is_loaded {
                    self.kernel.load(&call)?;
                }
                let action = syscalls::end_wait(&mut self.kernel, *wait, wake);
                self.apply(&call, action)
            }
            (_, Phase::READY) => self.continue_at(tracee, call.registers),
            (_, Phase::ENTERING) if is_signalled => self.continue_at(tracee, call.rewound()),
            (_, Phase::ENTERING) => {
                // Some other calls, such as `clone` and `sigreturn`, use the vector registers.
                if !quick::is_worth_patching(call.number(), call.arguments()) {
                    self.load_vectors();
                }
                self.kernel.load(&call)?;
                self.handle(&call)
            }
            (_, Phase::SLEEPING | Phase::ON_FUTEX) if due_ns > now_ns => {
                let Errno(errno) =
                    syscalls::interrupt_quick_wait(&call, (due_ns != NEVER).then(|| due_ns - now_ns));
                self.return_from(&call, -i64::from(errno))
            }
            _ => self.return_from(&call, result),
        };
        if turn? == Turn::Continues {
            // If the kernel runs the call, it returns straight to the thread's code.
            self.load_vectors();
            let pursuit = self.begin_pursuit(was_parked, is_due);
            self.follow(tracee, pursuit, false)?;
        }
        Ok(())
    }

    /// Follows the running thread until its turn ends, or until it halts for a debugger.
    pub(crate) fn follow(
        &mut self,
        tracee: Tracee,
        mut pursuit: Pursuit,
        mut is_same_stretch: bool,
    ) -> Result<(), TraceError> {
        while self.kernel.failure.is_none() {
            if !is_same_stretch {
                self.kernel.watchdog.watch(tracee, self.slice_of(self.kernel.task().spin));
                self.publish();
                self.scheduler.resumed_at_ns = self.kernel.shared.clock.now();
            }
            if pursuit.is_probing() {
                self.kernel.shared.context_address.set(0);
            }
            let how = self.prepare_resumption(tracee, &mut pursuit);
            let Some(status) = self.on_resumption(tracee, how, &mut pursuit)? else { return Ok(()) };
            if status >> 16 != libc::PTRACE_EVENT_EXEC {
                pursuit.restore(tracee);
            }
            // The guest may have switched threads, and all that follows concerns the thread that has stopped.
            self.catch_up(tracee)?;
            self.sample_usage();
            if self.kernel.program.cancel.load(Ordering::Relaxed) {
                self.kernel.failure = Some(Error::Cancelled);
                break;
            }
            // These stops do not occur on every machine or in every run, so they must not begin a new
            // stretch.
            if self.place_at_stop(tracee, status)? || self.on_stop(tracee, status) {
                is_same_stretch = true;
                continue;
            }
            let handled = match status >> 8 {
                libc::SIGTRAP => self.handle_trap(tracee, &mut pursuit)?,
                libc::SIGSTOP => Some(self.interrupted(tracee, &mut pursuit)),
                _ => None,
            };
            is_same_stretch = handled.is_some();
            let turn = match (handled, status >> 16) {
                (Some(turn), _) => turn,
                (_, libc::PTRACE_EVENT_SECCOMP) => {
                    let call =
                        tracee.registers().map(|registers| Call { tracee, process: tracee, registers });
                    if let Some(call) =
                        call.filter(|it| missing::is_watched(&self.kernel.program, it.number()))
                    {
                        self.fail_probe(&call);
                        is_same_stretch = true;
                        continue;
                    }
                    self.end_pursuit(&pursuit, call.map(|it| it.number()));
                    // If the process was killed, the next wait reports that.
                    call.map_or(Ok(Turn::Continues), |call| self.enter_call(call))?
                }
                (_, libc::PTRACE_EVENT_EXEC) => {
                    Work::Execution.count();
                    // The other threads and the closed descriptors must be forgotten before calls are
                    // injected.
                    self.kernel.executed(tracee);
                    self.prepare_program(tracee);
                    self.on_program_loaded();
                    Turn::Continues
                }
                (_, 0) if status >> 8 == BOUNDARY => {
                    self.kernel.interceptor.leave(tracee);
                    self.kernel.progress.is_kernel_due = false;
                    Turn::Continues
                }
                (_, 0) => self.handle_signal(tracee, &mut is_same_stretch)?,
                _ => Turn::Continues,
            };
            if turn == Turn::Ends || self.has_exited() {
                return Ok(());
            }
            if !is_same_stretch {
                pursuit = self.begin_pursuit(false, false);
            }
        }
        Err(TraceError::Failed)
    }

    fn prepare_resumption(&self, tracee: Tracee, pursuit: &mut Pursuit) -> Resumption {
        let is_in_call = self.kernel.interceptor.is_in_call(tracee);
        if !is_in_call && pursuit.single_steps(tracee) {
            return Resumption::Step;
        }
        pursuit.set_breakpoint(tracee);
        if is_in_call || self.kernel.observers.need_boundary(self.kernel.current) {
            Resumption::ToBoundary
        } else {
            Resumption::Free
        }
    }

    /// Resumes the running thread, and returns the status of its next stop.
    pub(crate) fn run_to_stop(&mut self, tracee: Tracee, how: Resumption) -> Result<c_int, TraceError> {
        let process = self.kernel.process_mut();
        assert_eq!(process.tracee, tracee, "only the running thread's process runs freely");
        assert!(process.at_call_of.is_none(), "the kernel never runs the call of a waiting thread");
        process.is_at_entry = false;
        self.kernel.insist(tracee.restart(how, 0))?;
        self.kernel.next_stop(tracee)
    }

    /// Handles a stop for SIGTRAP, unless it is the program's own.
    fn handle_trap(&mut self, tracee: Tracee, pursuit: &mut Pursuit) -> Result<Option<Turn>, TraceError> {
        let Some(turn) = self.on_trap(tracee)? else { return Ok(self.trapped(tracee, pursuit)) };
        pursuit.abandon_probe();
        work::stops::note_trap_in_code();
        Ok(Some(turn))
    }

    /// Finds out which thread the guest has switched to, and checks that it could have done so.
    fn catch_up(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        let slot = self.kernel.shared.current.get();
        let Some(task) = self.kernel.tasks.get(&slot) else { return Err(self.tampered()) };
        if task.tracee != tracee
            || !matches!(task.state, State::Free)
            || self.kernel.shared.clock.now() < self.scheduler.resumed_at_ns
        {
            return Err(self.tampered());
        }
        self.kernel.current = slot;
        self.kernel.ids.set_caller(task.id);
        self.on_switch();
        self.kernel.process_mut().loaded = Some(slot);
        Ok(())
    }

    fn tampered(&mut self) -> TraceError {
        self.kernel.fail(TAMPERED);
        TraceError::Failed
    }

    fn enter_call(&mut self, mut call: Call) -> Result<Turn, TraceError> {
        assert_eq!(call.tracee, self.kernel.task().tracee, "only the running thread makes a call");
        self.kernel.process_mut().is_at_entry = true;
        if *call::pc(&mut call.registers) == CODE + entry::AFTER_WAIT {
            Work::Wait.count();
            // The guest has saved all threads.
            self.kernel.process_mut().saved_last = self.kernel.process_mut().loaded.take();
            return Ok(Turn::Ends);
        }
        work::stops::count_call(call.number());
        trace!("stepper: stop call={}", table::name(call.number()));
        self.kernel.finish_traps(&call)?;
        self.on_call_entered(&call);
        if self.kernel.program.patches_calls
            && !self.kernel.observers.need_original_code()
            && quick::is_worth_patching(call.number(), call.arguments())
        {
            self.kernel.count_site(&call)?;
        }
        if self.kernel.shared.is_admitted.get() {
            return self.handle(&call);
        }
        let is_admitted = self.on_admission(&call).unwrap_or_else(|| {
            let is_unobservable = self.kernel.observers.own_call(self.kernel.threads(), &call)
                || syscalls::is_unobservable(&mut self.kernel, &call);
            self.kernel.shared.admit(call.number(), is_unobservable && !self.kernel.streams.is_full())
        });
        if is_admitted {
            return self.handle(&call);
        }
        self.apply(&call, Ok(Action::Yield))
    }

    fn handle(&mut self, call: &Call) -> Result<Turn, TraceError> {
        let action =
            self.on_call_admitted(call).unwrap_or_else(|| syscalls::dispatch(&mut self.kernel, call));
        self.kernel.shared.clock.refill_budget();
        self.apply(call, action)
    }

    /// Carries out the decision about a call.
    fn apply(&mut self, call: &Call, action: Result<Action, Errno>) -> Result<Turn, TraceError> {
        if self.has_exited() {
            return Ok(Turn::Ends);
        }
        self.kernel.progress.is_kernel_due =
            matches!(action, Ok(Action::Pass | Action::Resume)) && self.kernel.process().is_at_entry;
        match action {
            Ok(Action::Pass) => syscalls::pass(&mut self.kernel, call),
            Ok(Action::Resume) => {}
            Ok(Action::Return(value)) if self.on_call_answered(call, value) => return Ok(Turn::Ends),
            Err(Errno(errno)) if self.on_call_answered(call, -i64::from(errno)) => return Ok(Turn::Ends),
            Ok(Action::Return(value)) => return self.return_from(call, value),
            Err(Errno(errno)) => return self.return_from(call, -i64::from(errno)),
            Ok(Action::Jump(registers)) => return self.continue_at(call.tracee, *registers),
            Ok(Action::Yield) => {
                self.on_yield();
                self.kernel.save_registers(self.kernel.current, &call.registers);
                return Ok(Turn::Ends);
            }
            Ok(Action::Wait(mut wait)) => {
                // The wait is checked first, because a call that need not block keeps its turn.
                wait.closes = self.kernel.descriptors.closes();
                if let Some(wake) = self.wake_now(&mut wait) {
                    if wake == Wake::Timeout {
                        self.kernel.shared.charge_poll();
                    }
                    let action = syscalls::end_wait(&mut self.kernel, *wait, wake);
                    return self.apply(call, action);
                }
                if !wait.is_retry {
                    self.kernel.shared.add_backlog(Price::Switch);
                }
                self.kernel.shared.note_progress();
                assert_eq!(wait.call.tracee, self.kernel.task().tracee, "a thread waits in its own call");
                self.kernel.task_mut().state = State::Waiting(wait);
                self.kernel.process_mut().at_call_of =
                    self.kernel.process().is_at_entry.then_some(self.kernel.current);
                return self.apply(call, Ok(Action::Yield));
            }
        }
        self.on_call_passed(call.tracee);
        let never_returns = [libc::SYS_execve, libc::SYS_execveat, libc::SYS_exit, libc::SYS_exit_group]
            .contains(&call.number());
        if never_returns || !self.is_signalled(self.kernel.current, None) {
            return Ok(if self.has_exited() { Turn::Ends } else { Turn::Continues });
        }
        // The handler runs as soon as the call returns.
        let result = if self.kernel.process().is_at_entry {
            self.kernel.complete(call)
        } else {
            call::result(call.tracee)
        };
        self.kernel.interceptor.finish(call.tracee);
        self.kernel.progress.is_kernel_due = false;
        self.return_from(call, result.ok_or(TraceError::Died)?)
    }

    /// Handles a stop for a signal of the kernel.
    fn handle_signal(&mut self, tracee: Tracee, is_same_stretch: &mut bool) -> Result<Turn, TraceError> {
        let (fault, Some(mut registers)) = (self.kernel.take_kernel_signal(tracee), tracee.registers())
        else {
            return Ok(if self.has_exited() { Turn::Ends } else { Turn::Continues });
        };
        let Some(fault) = fault else {
            *is_same_stretch = is_in_guest(registers) || !self.is_signalled(self.kernel.current, None);
            if *is_same_stretch {
                return Ok(Turn::Continues);
            }
            return self.continue_at(tracee, registers);
        };
        if (STATE..STATE + size_of::<Shared>() as u64).contains(call::sp(&mut registers)) {
            return self.recover_from_guests_fault(tracee);
        }
        if self.kernel.ends_go_round(tracee, &registers) {
            return Ok(Turn::Ends);
        } else if self.kernel.emulate_instruction(tracee, &mut registers) {
            self.continue_at(tracee, registers)?;
        } else if self.on_fault(fault.signal()) {
            *is_same_stretch = true;
            return Ok(Turn::Continues);
        } else {
            self.raise_fault(tracee, registers, fault)?;
        }
        // A loop of faults makes no call at which the turn could end.
        if (self.kernel.is_step_over() || self.kernel.shared.is_in_the_way())
            && let Some(registers) = tracee.registers()
        {
            self.kernel.save_registers(self.kernel.current, &registers);
            return Ok(Turn::Ends);
        }
        Ok(Turn::Continues)
    }

    /// The guest has followed a bad pointer in the thread's call.
    fn recover_from_guests_fault(&mut self, tracee: Tracee) -> Result<Turn, TraceError> {
        let has_not_begun = self.kernel.shared.charges_before_attempt.take() == self.kernel.shared.charges();
        self.kernel.process_mut().loaded = None;
        let call =
            Call { tracee, process: tracee, registers: self.kernel.saved_registers(self.kernel.current) };
        self.switch_to(tracee, true)?;
        if has_not_begun {
            // The call must take the time that it takes at an unpatched site.
            self.load_vectors();
            self.kernel.load(&call)?;
            return self.handle(&call);
        }
        self.kernel.shared.clock.refill_budget();
        self.return_from(&call, -i64::from(libc::EFAULT))
    }

    /// Whether the running thread is gone.
    fn has_exited(&self) -> bool {
        !self.kernel.tasks.contains_key(&self.kernel.current)
    }

    /// Looks at a stop of the running thread. Returns whether only the layout has needed it.
    fn place_at_stop(&mut self, tracee: Tracee, status: c_int) -> Result<bool, TraceError> {
        if !*IS_RANDOM || status >> 16 != libc::PTRACE_EVENT_SECCOMP {
            return Ok(false);
        }
        // If the process was killed, the next wait reports that.
        let Some(registers) = tracee.registers() else { return Ok(true) };
        let call = Call { tracee, process: tracee, registers };
        if !matches!(call.number(), libc::SYS_mmap | libc::SYS_mremap | libc::SYS_brk)
            || tracee.event_message() != Some(filter::ONLY_PLACED.into())
        {
            return Ok(false);
        }
        let arguments = self.kernel.placed(call.number(), call.arguments());
        if arguments != call.arguments() || self.kernel.observers.need_results() {
            self.on_call_entered(&call);
            call.replace(call.number(), arguments);
            for _ in 0..=u8::from(self.kernel.interceptor.has_late_entry) {
                tracee.resume_to_call_boundary();
                self.kernel.next_stop(tracee)?;
            }
            if let Some(result) = call::result(tracee) {
                call.finish(result);
                self.on_call_returns(tracee, result);
            }
        }
        Ok(true)
    }

    /// Fails a call for which [`missing::is_watched`] holds, as the filter would have.
    fn fail_probe(&mut self, call: &Call) {
        self.on_call_entered(call);
        call.skip(-i64::from(ENOSYS));
        self.on_call_returns(call.tracee, -i64::from(ENOSYS));
        self.kernel.note_missing_call(call.number());
        let has_alternative = self.kernel.slots_of(self.kernel.task().process).count() > 1
            || self.kernel.descriptors.of(call.process).any(|(_, file)| matches!(file, File::Epoll(_)));
        self.kernel.process_mut().needs_io_uring = !has_alternative;
    }
}
