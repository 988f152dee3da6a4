//! Replaces `gdb.rs` without the feature `gdb`.

#![expect(clippy::unnecessary_wraps, reason = "the real module needs them")]

#[path = "../../../without_gdb.rs"]
mod public;

use std::os::fd::RawFd;
use std::path::Path;

use libc::{c_int, user_regs_struct};

pub use self::public::Gdb;
use crate::host::call::Call;
use crate::host::paths::Target;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::kernel::storage::FileUse;
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::scheduler::spinning::Pursuit;
use crate::linux::scheduler::tracing::Resumption;
use crate::{Error, Step};

#[derive(Default)]
pub(crate) struct Debugging(());

impl Debugging {
    pub(crate) fn is_tapped(&self) -> bool {
        let Self(()) = self;
        false
    }
}

pub(crate) fn step(_: &mut Stepper, _: u64) -> Option<Result<Step, Error>> {
    None
}

pub(crate) fn input<T>(stepper: &mut Stepper, change: impl Fn(&mut Stepper) -> T) -> T {
    change(stepper)
}

pub(crate) fn screen_descriptor(_: &mut Stepper, _: RawFd, _: FileUse) -> Result<(), Errno> {
    Ok(())
}

pub(crate) fn screen_targets(_: &mut Stepper, _: &Call, _: &[Target]) -> Result<(), Errno> {
    Ok(())
}

pub(crate) fn screen_change(_: &mut Stepper, _: &Path) -> Result<(), Errno> {
    Ok(())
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
