//! The calls that the kernel runs once the ids in them are real.

use super::{Action, Syscall};
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::table::commands::{F_GETOWN_EX, F_SETOWN, F_SETOWN_EX};

impl Syscall<'_> {
    /// Runs a command of `fcntl` that sets or gets the receiver of SIGIO.
    pub(super) fn control_real_owner(&mut self, command: i32, argument: u64) -> Result<Action, Errno> {
        // The extended commands take a struct whose second field is the id.
        let field = argument.wrapping_add(4);
        let real = |id| self.kernel.ids.real_argument(id);
        let mut real_argument = argument;
        match command {
            F_SETOWN => real_argument = real(argument)?,
            F_SETOWN_EX => {
                self.call
                    .tracee
                    .write(field, &(real(self.call.tracee.read_u32(field)?.into())? as i32).to_ne_bytes())?;
            }
            _ => {}
        }
        if matches!(command, F_SETOWN | F_SETOWN_EX) {
            self.kernel.signals.expect_sigio();
        }
        self.call.replace(self.call.number(), self.call.arguments_with(2, real_argument));
        let Some(result) = self.kernel.complete(self.call) else { return Ok(Action::Yield) };
        if command == F_SETOWN_EX || command == F_GETOWN_EX && result == 0 {
            self.translate_stored_id(field);
        }
        self.call.finish(if result > 0 {
            self.kernel.ids.shown(Tracee(result as i32)).into()
        } else {
            result
        });
        Ok(Action::Resume)
    }

    /// Translates an id that a call has stored. The stepper's id appears where it acted for the caller.
    pub(super) fn translate_stored_id(&self, address: u64) {
        if let Ok(id @ 1..) = self.call.tracee.read_u32(address) {
            let real = if id == std::process::id() { self.call.process } else { Tracee(id as i32) };
            let _ = self.call.tracee.write(address, &self.kernel.ids.shown(real).to_ne_bytes());
        }
    }

    /// Runs `capget` or `capset`, whose header has an id in its second field.
    pub(super) fn pass_capabilities(&mut self, header: u64) -> Result<Action, Errno> {
        assert!(!self.kernel.has_root(), "the capabilities in a container are virtual");
        let field = header.wrapping_add(4);
        let id = self.call.tracee.read_u32(field)? as i32;
        if id <= 0 {
            return Ok(Action::Pass);
        }
        let real = self.kernel.ids.real(id).ok_or(Errno(libc::ESRCH))?;
        self.call.tracee.write(field, &real.0.to_ne_bytes())?;
        self.kernel.complete(self.call);
        self.call.tracee.write(field, &id.to_ne_bytes())?;
        Ok(Action::Resume)
    }
}
