//! Replaces `gdb.rs` without the feature `gdb`.

#![expect(clippy::unnecessary_wraps, reason = "the real module needs them")]

#[path = "../../../without_gdb.rs"]
mod public;

use libc::{c_int, user_regs_struct};

pub use self::public::Gdb;
use crate::host::tracee::{Errno, Resumption, Tracee};
use crate::linux::Stepper;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::observer::FileAccess;
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::scheduler::spinning::Pursuit;
use crate::{Error, Step};

#[derive(Default)]
pub(crate) struct Debugging(());

#[derive(Default)]
pub(crate) struct Replay(());

impl Debugging {
    pub(crate) fn is_tapped(&self) -> bool {
        let Self(()) = self;
        false
    }

    pub(crate) fn screen(&self, _: &Kernel, _: FileAccess<'_>) -> Result<(), Errno> {
        let Self(()) = self;
        Ok(())
    }
}

pub(crate) fn step(_: &mut Stepper, _: u64) -> Option<Result<Step, Error>> {
    None
}

pub(crate) fn input<T>(stepper: &mut Stepper, change: impl Fn(&mut Stepper) -> T) -> T {
    let Replay(()) = stepper.replay;
    change(stepper)
}

pub(crate) fn run_or_halt(
    stepper: &mut Stepper,
    tracee: Tracee,
    how: Resumption,
    _: &mut Pursuit,
) -> Result<Option<c_int>, TraceError> {
    stepper.run_to_stop(tracee, how).map(Some)
}

pub(crate) fn halts_at_fault(_: &mut Stepper, _: c_int) -> bool {
    false
}

pub(crate) fn halts_before_death(_: &mut Stepper, _: c_int, _: &user_regs_struct) -> bool {
    false
}
