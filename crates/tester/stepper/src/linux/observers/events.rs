//! The scheduler's events, in the order of a step. Each passes on only what an observer needs, and
//! carries out what it asks for.

use std::ops::Range;
use std::sync::atomic::Ordering;

use libc::{c_int, user_regs_struct};

use crate::host::call::{self, Call};
use crate::host::tracee::{Errno, Resumption, Tracee};
use crate::linux::Stepper;
use crate::linux::debug::debuggers::{self, Answer, Choice};
use crate::linux::debug::gdb;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::threads::{Action, ThreadTable, Turn};
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::races::places::{Probes, Subject};
use crate::linux::races::preemption::{Verdict, must_keep_places};
use crate::linux::races::visits::Request;
use crate::linux::scheduler::spinning::Pursuit;
use crate::linux::syscalls;
use crate::{Error, Step};

/// Steps and turns.
impl Stepper {
    /// Returns the result of the step if an observer has taken it in the stepper's place.
    pub(crate) fn on_step_requested(&mut self, now_ns: u64) -> Option<Result<Step, Error>> {
        gdb::step(self, now_ns)
    }

    pub(crate) fn on_step_begins(&mut self) {
        let end_ns = self.kernel.progress.step_end_ns;
        let (observers, threads) = self.kernel.observed();
        let (processes, provocation) = observers.holds.begin_step(threads, end_ns);
        for process in processes {
            update_breakpoints(self, process);
            if let Some(provocation) = provocation {
                let (observers, threads) = self.kernel.observed();
                observers.holds.provoke(threads, process, provocation);
            }
        }
    }

    /// The waits are up to date, and a thread is about to be chosen.
    pub(crate) fn on_choice_begins(&mut self) {
        if let Some(process) = self.kernel.observers.holds.take_newly_threaded() {
            update_breakpoints(self, process);
            let (observers, threads) = self.kernel.observed();
            observers.holds.provoke_for_thread(threads, process);
        }
        let (observers, threads) = self.kernel.observed();
        observers.holds.hand_over_gil(threads);
    }

    /// No signal decides the choice. Returns the thread that runs next, if any can.
    pub(crate) fn on_free_choice(&mut self) -> Option<usize> {
        if self.kernel.observers.debuggers.is_steady() {
            pick_steadily(self)
        } else {
            self.kernel.shared.pick()
        }
    }

    /// A thread that is new or has been delayed is about to get a turn.
    pub(crate) fn on_release(&mut self, slot: usize, is_signalled: bool) {
        let next = *call::pc(&mut self.kernel.saved_registers(slot));
        let (observers, threads) = self.kernel.observed();
        if observers.holds.release(threads, slot, next, is_signalled) {
            update_breakpoints(self, self.kernel.tasks[&slot].process);
        }
    }

    /// The running thread may be another one than before.
    pub(crate) fn on_switch(&mut self) {
        let (observers, threads, entropy) = self.kernel.observed_with_entropy();
        observers.debuggers.adopt_role(threads, entropy);
    }

    /// The running thread's turn ends at a call.
    pub(crate) fn on_yield(&mut self) {
        let (observers, threads) = self.kernel.observed();
        observers.holds.note_wait(threads);
    }
}

/// The stops of the running thread.
impl Stepper {
    /// Runs the thread to its next stop, and returns the status. If it halts for a debugger instead, that
    /// keeps the pursuit and continues the turn later.
    pub(crate) fn on_resumption(
        &mut self,
        tracee: Tracee,
        how: Resumption,
        pursuit: &mut Pursuit,
    ) -> Result<Option<c_int>, TraceError> {
        gdb::run_or_halt(self, tracee, how, pursuit)
    }

    /// Returns whether only an observer needs the stop.
    pub(crate) fn on_stop(&mut self, tracee: Tracee, status: c_int) -> bool {
        if self.kernel.observers.startup.note_stop(status) {
            return true;
        }
        if self.kernel.observers.probes.may_cause(self.kernel.task().process, status) && visit_probe(self) {
            return true;
        }
        let Some(log) = &mut self.kernel.observers.call_log else { return false };
        let threads = ThreadTable {
            shared: &self.kernel.shared,
            tasks: &self.kernel.tasks,
            current: self.kernel.current,
        };
        log.note_stop(threads, &self.kernel.interceptor, tracee, status)
    }

    /// Handles a stop for SIGTRAP, if an observer has caused it.
    pub(crate) fn on_trap(&mut self, tracee: Tracee) -> Result<Option<Turn>, TraceError> {
        let (observers, threads) = self.kernel.observed();
        let Some((registers, verdict)) = observers.holds.reach_place(threads, tracee) else {
            return Ok(None);
        };
        let is_held = match verdict {
            Verdict::Continues => false,
            Verdict::Held => true,
            Verdict::Open(visit) => {
                // Whether a rival is known to be ready must not depend on how many stops the guest has saved.
                self.kernel.progress.is_kernel_due = false;
                self.kernel.update_waits();
                let (observers, threads) = self.kernel.observed();
                observers.holds.weigh_rivals(threads, visit)
            }
        };
        if is_held {
            self.kernel.save_registers(self.kernel.current, &registers);
            return Ok(Some(Turn::Ends));
        }
        self.kernel.insist(tracee.set_registers(&registers))?;
        Ok(Some(Turn::Continues))
    }

    /// Returns whether the fault must wait. Its stop is then reported again.
    pub(crate) fn on_fault(&mut self, signal: c_int) -> bool {
        gdb::halts_at_fault(self, signal)
    }

    /// Returns whether an observer takes over killing the thread's process.
    pub(crate) fn on_fatal_signal(&mut self, signal: c_int, registers: &user_regs_struct) -> bool {
        gdb::halts_before_death(self, signal, registers)
    }

    /// The thread is about to run its own code, even if its call has not returned.
    pub(crate) fn on_user_code(&mut self) {
        if let Some(log) = &mut self.kernel.observers.call_log {
            log.abandon(self.kernel.current, self.kernel.shared.clock.now());
        }
    }
}

/// The calls of the running thread.
impl Stepper {
    pub(crate) fn on_call_entered(&mut self, call: &Call) {
        let (observers, threads) = self.kernel.observed();
        if let Some(log) = &mut observers.call_log {
            log.begin(threads, call);
        }
    }

    /// Returns whether the thread keeps its turn at the call, unless that is left to the scheduler.
    pub(crate) fn on_admission(&mut self, call: &Call) -> Option<bool> {
        self.kernel.observers.debuggers.is_steady().then(|| {
            let is_full = self.kernel.streams.is_full();
            let (observers, threads) = self.kernel.observed();
            observers.debuggers.admit(threads, call, is_full)
        })
    }

    /// Answers a call that is addressed to an observer, or skips the start of a program, or holds the thread.
    pub(crate) fn on_call_admitted(&mut self, call: &Call) -> Option<Result<Action, Errno>> {
        let observers = &self.kernel.observers;
        if observers.startup.is_concerned(&self.kernel, call) && !observers.need_whole_run() {
            let mut startup = std::mem::take(&mut self.kernel.observers.startup);
            let action = startup.note_call(&mut self.kernel, call);
            self.kernel.observers.startup = startup;
            if let Some(action) = action {
                return Some(Ok(action));
            }
        }
        if debuggers::is_request(call) {
            return Some(answer_debugger(self, call));
        }
        holds_before(self, call).then_some(Ok(Action::Yield))
    }

    /// The stepper has the call's result. Returns whether the turn ends before the thread gets it.
    pub(crate) fn on_call_answered(&mut self, call: &Call, result: i64) -> bool {
        let threads = ThreadTable {
            shared: &self.kernel.shared,
            tasks: &self.kernel.tasks,
            current: self.kernel.current,
        };
        let is_held =
            self.kernel.observers.holds.holds_after(threads, &self.kernel.descriptors, call, result);
        if is_held {
            self.kernel.save_registers(self.kernel.current, &call.registers);
        }
        is_held
    }

    /// The call's result comes from the kernel, which may already have run it.
    pub(crate) fn on_call_passed(&mut self, tracee: Tracee) {
        let is_due = self.kernel.observers.need_results()
            && self.kernel.process_of(tracee).is_ok_and(|it| it.is_at_entry);
        let has_late_entry = self.kernel.interceptor.has_late_entry;
        let (observers, threads) = self.kernel.observed();
        match &mut observers.call_log {
            Some(log) if is_due => log.await_kernel(threads.current, has_late_entry),
            Some(log) => log.end_in_kernel(threads, tracee),
            None => {}
        }
    }

    pub(crate) fn on_call_returns(&mut self, tracee: Tracee, result: i64) {
        let (observers, threads) = self.kernel.observed();
        if let Some(log) = &mut observers.call_log {
            log.end(threads, tracee, result);
        }
    }
}

/// The start of a program.
impl Stepper {
    /// The memory of the running thread's new program is ready.
    pub(crate) fn on_memory_prepared(&mut self) {
        if self.kernel.failure.is_none()
            && let Err(error) = begin_probes(self)
        {
            self.kernel.fail(error);
        }
    }

    /// The running thread is at the first instruction of a program, unless it has died on the way there.
    pub(crate) fn on_program_loaded(&mut self) {
        if self.kernel.observers.debuggers.is_wanted()
            && self.kernel.tasks.contains_key(&self.kernel.current)
            && let Err(error) = add_debugger(self)
        {
            self.kernel.fail(error);
        }
    }
}

fn holds_before(stepper: &mut Stepper, call: &Call) -> bool {
    let Kernel { observers, shared, tasks, current, descriptors, .. } = &mut stepper.kernel;
    if !observers.holds.may_hold_before(ThreadTable { shared, tasks, current: *current }, descriptors, call)
        || !observers.holds.is_at_point() && syscalls::is_unobservable(&mut stepper.kernel, call)
    {
        return false;
    }
    stepper.kernel.progress.is_kernel_due = false;
    stepper.kernel.update_waits();
    let (observers, threads) = stepper.kernel.observed();
    observers.holds.holds_before(threads, call)
}

/// Arms the preemption breakpoints of a process that are due. None of its threads may be running.
fn update_breakpoints(stepper: &mut Stepper, process: i32) {
    let Some(tracee) = stepper.kernel.processes.get(process).map(|it| it.tracee) else { return };
    if must_keep_places(stepper.kernel.threads(), process) {
        return;
    }
    if stepper.kernel.observers.holds.lacks_places(process) {
        let executable = stepper.kernel.executable_of(tracee);
        stepper.kernel.observers.holds.find_places(
            process,
            tracee,
            &stepper.kernel.interceptor.view,
            &executable,
        );
    }
    let (observers, threads) = stepper.kernel.observed();
    match observers.holds.arm_places(threads, process, tracee) {
        Some(Request::Notice(notice)) => stepper.kernel.notice(notice),
        Some(Request::Map(memory)) => {
            let is_mapped = map_exactly(stepper, tracee, memory);
            stepper.kernel.observers.holds.install_places(process, tracee, is_mapped);
        }
        None => {}
    }
    let (observers, threads) = stepper.kernel.observed();
    observers.holds.arm_focus(threads, process, tracee);
}

fn begin_probes(stepper: &mut Stepper) -> Result<(), TraceError> {
    let Some(memory) = Probes::needs(stepper.kernel.process().language) else { return Ok(()) };
    let (process, tracee) = (stepper.kernel.task().process, stepper.kernel.task().tracee);
    let Range { start, end } = stepper.kernel.process().auxiliary_vector;
    let vector = tracee.read(start, (end - start) as usize).unwrap_or_default();
    let words: Vec<_> = vector.as_chunks().0.iter().map(|&it| u64::from_ne_bytes(it)).collect();
    let Some(&[_, entry]) = words.as_chunks().0.iter().find(|it| it[0] == libc::AT_ENTRY) else {
        return Ok(());
    };
    let has_memory = !memory.is_empty() && map_exactly(stepper, tracee, memory.clone());
    if !stepper.kernel.tasks.contains_key(&stepper.kernel.current) {
        return Ok(());
    } else if !memory.is_empty() {
        let registers = stepper.kernel.saved_registers(stepper.kernel.current);
        stepper.kernel.insist(call::leave_kernel(tracee, registers))?;
    }
    stepper.kernel.observers.probes.begin(process, tracee, entry, has_memory);
    Ok(())
}

/// For the process of the running thread.
fn visit_probe(stepper: &mut Stepper) -> bool {
    let mut probes = std::mem::take(&mut stepper.kernel.observers.probes);
    let (process, tracee) = (stepper.kernel.task().process, stepper.kernel.task().tracee);
    let (executable, folder) = (|| stepper.kernel.executable_of(tracee), || stepper.kernel.first_directory());
    let view = &stepper.kernel.interceptor.view;
    let is_probe = probes.visit(&Subject { process, tracee, view, executable: &executable, folder: &folder });
    stepper.kernel.observers.probes = probes;
    is_probe
}

fn review_debuggers(stepper: &mut Stepper) {
    let (observers, threads, entropy) = stepper.kernel.observed_with_entropy();
    observers.review_debuggers(threads, entropy);
}

/// Returns false if the addresses are in use.
fn map_exactly(stepper: &mut Stepper, tracee: Tracee, Range { start, end }: Range<u64>) -> bool {
    let bytes = end - start;
    let access = (libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC) as u64;
    let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE) as u64;
    let Ok(address) = stepper.kernel.inject(tracee, libc::SYS_mmap, &[start, bytes, access, flags]) else {
        return false;
    };
    if address == start {
        stepper.kernel.try_inject(tracee, libc::SYS_madvise, &[start, bytes, libc::MADV_NOHUGEPAGE as u64]);
    } else {
        stepper.kernel.try_inject(tracee, libc::SYS_munmap, &[address, bytes]);
    }
    address == start
}

fn pick_steadily(stepper: &mut Stepper) -> Option<usize> {
    while !stepper.kernel.program.cancel.load(Ordering::Relaxed) {
        let Kernel { observers, shared, tasks, current, watchdog, .. } = &mut stepper.kernel;
        match observers.debuggers.choose(ThreadTable { shared, tasks, current: *current }, watchdog) {
            Choice::Run(slot) => return slot,
            Choice::Advance { duration_ns, then } => {
                observers.debuggers.advance(shared, tasks, duration_ns);
                // The debugger's threads must see what the client has sent.
                stepper.kernel.net.deliver_wakes();
                stepper.kernel.net.note_news();
                stepper.kernel.update_waits();
                if then.is_some() {
                    return then;
                }
            }
        }
    }
    stepper.kernel.failure = Some(Error::Cancelled);
    None
}

fn answer_debugger(stepper: &mut Stepper, call: &Call) -> Result<Action, Errno> {
    stepper.kernel.shared.charge_file_call();
    stepper.kernel.watchdog.idle();
    let (observers, threads) = stepper.kernel.observed();
    match observers.debuggers.answer(threads, call)? {
        Answer::Final(action) => return Ok(action),
        Answer::Granted(Some(notice)) => stepper.kernel.notice(notice),
        Answer::Granted(None) => {}
    }
    review_debuggers(stepper);
    Ok(Action::Return(0))
}

fn add_debugger(stepper: &mut Stepper) -> Result<(), TraceError> {
    let (tracee, language) = (stepper.kernel.task().tracee, stepper.kernel.process().language);
    let mut registers = stepper.kernel.saved_registers(stepper.kernel.current);
    let Some(offer) = stepper.kernel.observers.debuggers.offer(tracee, language, call::sp(&mut registers))?
    else {
        return Ok(());
    };
    stepper.kernel.save_registers(stepper.kernel.current, &registers);
    stepper.kernel.insist(call::leave_kernel(tracee, registers))?;
    let folder =
        if stepper.kernel.is_server { stepper.kernel.first_directory() } else { std::env::current_dir()? };
    let process = stepper.kernel.task().process;
    stepper.kernel.observers.debuggers.confirm(offer, process, folder);
    review_debuggers(stepper);
    Ok(())
}
