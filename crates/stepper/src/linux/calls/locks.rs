//! Locks on files.

use libc::{F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_SETLK, F_SETLKW, c_int};

use super::{Action, Call};
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::storage::FileUse;
use crate::linux::threads::Until;

impl Stepper {
    /// The kernel keeps the locks. A call that would wait is tried without waiting, and again after each
    /// change on this host. It is also tried from time to time, in case hosts share the file.
    pub(super) fn lock(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_poll();
        let mut arguments = call.arguments();
        self.on_descriptor_use(arguments[0] as c_int, FileUse::Lock)?;
        self.unshare(call, arguments[0] as c_int)?;
        arguments[1] = match (call.number(), arguments[1] as c_int) {
            (libc::SYS_flock, operation @ (libc::LOCK_SH | libc::LOCK_EX)) => operation | libc::LOCK_NB,
            (libc::SYS_fcntl, F_SETLKW) => F_SETLK,
            (libc::SYS_fcntl, F_OFD_SETLKW) => F_OFD_SETLK,
            (libc::SYS_fcntl, F_GETLK | F_OFD_GETLK) => {
                if self.complete(call) == Some(0)
                    && call.tracee.read(arguments[2], 2)? != [libc::F_UNLCK as u8, 0]
                {
                    self.translate_stored_id(
                        call,
                        arguments[2] + std::mem::offset_of!(libc::flock, l_pid) as u64,
                    );
                }
                return Ok(Action::Resume);
            }
            _ => {
                self.progress.changes += 1;
                self.shared.note_progress();
                return Ok(Action::Pass);
            }
        } as u64;
        match self.host.attempt(call, arguments) {
            Err(Errno::AGAIN | Errno::ACCES) => {
                Ok(call.wait(Until::Lock(self.progress.changes), Some(self.shared.clock.now() + RETRY_NS)))
            }
            result => {
                self.progress.changes += 1;
                self.shared.note_progress();
                result.map(|_| Action::Return(0))
            }
        }
    }
}

const RETRY_NS: u64 = 50_000_000;
