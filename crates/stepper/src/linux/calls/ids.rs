//! The calls that the kernel runs once the ids in them are real.

use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::table::commands::{F_GETOWN_EX, F_SETOWN, F_SETOWN_EX};

impl Stepper {
    /// Outside a container, the kernel decides whether a change of credentials succeeds.
    pub(super) fn change_credentials(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        if call.number() == libc::SYS_umask {
            self.storage.set_umask(self.task().process, call.arguments()[0] as u32);
        } else if self.has_root() {
            return self.change_virtual_credentials(call);
        } else {
            self.storage.note_new_credentials(self.task().process);
        }
        Ok(Action::Pass)
    }

    /// Runs a command of `fcntl` that sets or gets the receiver of SIGIO.
    pub(super) fn control_owner(&mut self, call: &Call) -> Result<Action, Errno> {
        let mut arguments = call.arguments();
        // The extended commands take a struct whose second field is the id.
        let command = arguments[1] as i32;
        let field = arguments[2].wrapping_add(4);
        let real = |id| self.ids.real_argument(id);
        match command {
            F_SETOWN => arguments[2] = real(arguments[2])?,
            F_SETOWN_EX => {
                call.tracee
                    .write(field, &(real(call.tracee.read_u32(field)?.into())? as i32).to_ne_bytes())?;
            }
            _ => {}
        }
        if matches!(command, F_SETOWN | F_SETOWN_EX) {
            self.signals.expect_sigio();
        }
        call.replace(call.number(), arguments);
        let Some(result) = self.complete(call) else { return Ok(Action::Yield) };
        if command == F_SETOWN_EX || command == F_GETOWN_EX && result == 0 {
            self.translate_stored_id(call, field);
        }
        call.finish(if result > 0 { self.ids.shown(Tracee(result as i32)).into() } else { result });
        Ok(Action::Resume)
    }

    /// Translates an id that a call has stored. The stepper's id appears where it acted for the caller.
    pub(super) fn translate_stored_id(&self, call: &Call, address: u64) {
        if let Ok(id @ 1..) = call.tracee.read_u32(address) {
            let real = if id == std::process::id() { call.process } else { Tracee(id as i32) };
            let _ = call.tracee.write(address, &self.ids.shown(real).to_ne_bytes());
        }
    }

    /// Handles `capget` and `capset`, whose header has an id in its second field.
    pub(super) fn access_capabilities(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        if self.has_root() {
            return self.access_virtual_capabilities(call);
        } else if call.number() == libc::SYS_capset {
            self.storage.note_new_credentials(self.task().process);
        }
        let field = call.arguments()[0].wrapping_add(4);
        let id = call.tracee.read_u32(field)? as i32;
        if id <= 0 {
            return Ok(Action::Pass);
        }
        let real = self.ids.real(id).ok_or(Errno(libc::ESRCH))?;
        call.tracee.write(field, &real.0.to_ne_bytes())?;
        self.complete(call);
        call.tracee.write(field, &id.to_ne_bytes())?;
        Ok(Action::Resume)
    }
}
