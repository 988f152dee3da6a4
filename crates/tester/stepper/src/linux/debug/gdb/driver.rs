//! Runs a program from one halt of its [`Tap`] to the next.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Instant;

use libc::{c_int, user_regs_struct};

use super::answers::Tape;
use super::stretch_number;
use super::tap::{Suspended, Tap};
use crate::host::tracee::{Resumption, Tracee};
use crate::linux::Stepper;
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::scheduler::spinning::Pursuit;
use crate::{Error, Step};

pub(super) enum Outcome {
    Halted,
    Finished(Box<Result<Step, Error>>),
}

/// Like [`Stepper::run_to_stop`], but after a halt it keeps the pursuit and returns `None`.
pub(crate) fn run_or_halt(
    stepper: &mut Stepper,
    tracee: Tracee,
    how: Resumption,
    pursuit: &mut Pursuit,
) -> Result<Option<c_int>, TraceError> {
    if !runs_debuggee(stepper) {
        return stepper.run_to_stop(tracee, how).map(Some);
    }
    if let Some(signal) = stepper.tap().shown_fault() {
        return Ok(Some(libc::W_STOPCODE(signal)));
    }
    if stepper.kernel.process().is_at_entry {
        stepper.tap_mut().enter_call();
    }
    while let ControlFlow::Continue(pc) = stepper.tap_mut().halt_if_due(tracee, pursuit) {
        if let Some(status) = run_with_traps(stepper, tracee, pc, how)? {
            return Ok(Some(status));
        }
    }
    Ok(None)
}

pub(crate) fn halts_at_fault(stepper: &mut Stepper, signal: c_int) -> bool {
    runs_debuggee(stepper) && stepper.tap_mut().halts_at_fault(signal)
}

pub(crate) fn halts_before_death(stepper: &mut Stepper, signal: c_int, registers: &user_regs_struct) -> bool {
    let halts = runs_debuggee(stepper);
    if halts {
        stepper.kernel.save_registers(stepper.kernel.current, registers);
        stepper.tap_mut().halt_before_death(signal);
    }
    halts
}

/// Continues a step that has begun.
pub(super) fn proceed(stepper: &mut Stepper) -> Outcome {
    let began = real_now();
    stepper.kernel.watchdog.begin(
        &stepper.kernel.program.cancel,
        stepper.kernel.program.stall_limit,
        stepper.kernel.shared.mapping(),
    );
    match stepper.tap_mut().resume() {
        Some(Suspended::Turn(pursuit)) => continue_turn(stepper, pursuit),
        Some(Suspended::Death(signal)) => {
            let process = stepper.kernel.task().process;
            stepper.kernel.kill_process(process, signal);
        }
        None => {}
    }
    let outcome = loop {
        if stepper.tap().is_suspended() || halts_between_turns(stepper) {
            stepper.kernel.watchdog.idle();
            break Outcome::Halted;
        }
        if let Some(result) = stepper.continue_step() {
            break Outcome::Finished(Box::new(result));
        }
    };
    stepper.tap_mut().work += began.elapsed();
    outcome
}

pub(super) fn halts_between_turns(stepper: &mut Stepper) -> bool {
    let stretch = stretch_number(&stepper.kernel);
    stepper.tap_mut().halts_between_turns(stretch)
}

pub(super) fn halt_between_steps(stepper: &mut Stepper) {
    let stretch = stretch_number(&stepper.kernel);
    stepper.tap_mut().halt_between_steps(stretch);
}

pub(super) fn add_tap(stepper: &mut Stepper, tape: &Rc<Tape>) {
    stepper.kernel.observers.debugging.tap = Some(Box::new(Tap::new(tape)));
}

pub(super) fn remove_tap(stepper: &mut Stepper) {
    if let Some(tap) = stepper.kernel.observers.debugging.tap.take() {
        tap.remove(&stepper.kernel.processes);
    }
}

#[expect(clippy::disallowed_methods, reason = "it only decides when to take a snapshot")]
pub(super) fn real_now() -> Instant {
    Instant::now()
}

/// Whether the running thread is one of the debuggee's. If so, the tap is brought up to date.
fn runs_debuggee(stepper: &mut Stepper) -> bool {
    let Some(tap) = &stepper.kernel.observers.debugging.tap else { return false };
    if let Some(debuggee) = tap.debuggee.after_running_program(stepper) {
        stepper.tap_mut().debuggee = debuggee;
    }
    let is_included = stepper.tap().debuggee.includes(stepper.kernel.process());
    if is_included {
        let (stretch, thread) = (stretch_number(&stepper.kernel), stepper.kernel.task().id);
        stepper.tap_mut().enter_stretch(stretch);
        stepper.tap_mut().thread = thread;
    }
    is_included
}

fn continue_turn(stepper: &mut Stepper, mut pursuit: Pursuit) {
    let tracee = stepper.kernel.task().tracee;
    stepper.kernel.watchdog.watch(tracee, stepper.slice_of(stepper.kernel.task().spin));
    stepper.tap_mut().count_halt(tracee, &mut pursuit);
    if let Err(error) = stepper.follow(tracee, pursuit, true) {
        log::debug!("stepper: turn cut short after a halt: {error}");
    }
}

/// Runs the thread to its next stop. Returns the status, unless only the tap needs that stop.
fn run_with_traps(
    stepper: &mut Stepper,
    tracee: Tracee,
    pc: Option<u64>,
    how: Resumption,
) -> Result<Option<c_int>, TraceError> {
    let process = stepper.kernel.task().process;
    let memory = stepper.kernel.shared.slot(stepper.kernel.current).memory.get();
    let armed = stepper.tap_mut().insert_traps(process, tracee, pc, how);
    match stepper.run_to_stop(tracee, if armed.steps { Resumption::Step } else { how }) {
        Ok(status) if status >> 16 != libc::PTRACE_EVENT_EXEC => {
            let is_own = stepper.tap_mut().remove_traps(armed, tracee, how, status);
            Ok((!is_own).then_some(status))
        }
        result => {
            // After `vfork`, the breakpoints stay behind in the parent's memory.
            if let Some(owner) = stepper.kernel.processes.get(memory).filter(|_| memory != process) {
                armed.inserted.remove(owner.tracee);
            }
            stepper.tap_mut().forget_traps(process);
            result.map(Some)
        }
    }
}
