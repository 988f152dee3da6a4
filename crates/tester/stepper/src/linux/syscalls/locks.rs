//! Locks on files.

use libc::{F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_SETLK, F_SETLKW, c_int};

use super::{Action, Syscall};
use crate::host::tracee::Errno;
use crate::linux::kernel::storage::FileUse;
use crate::linux::kernel::threads::Until;

impl Syscall<'_> {
    /// Handles `flock`.
    pub(super) fn lock_file(&mut self, fd: c_int, operation: c_int) -> Result<Action, Errno> {
        self.prepare_lock(fd)?;
        match operation {
            libc::LOCK_SH | libc::LOCK_EX => self.try_lock(operation | libc::LOCK_NB),
            _ => Ok(self.pass_lock()),
        }
    }

    /// Handles the commands of `fcntl` that concern locks. `address` is that of a `struct flock`.
    pub(super) fn lock_range(&mut self, fd: c_int, command: c_int, address: u64) -> Result<Action, Errno> {
        self.prepare_lock(fd)?;
        match command {
            F_SETLKW => self.try_lock(F_SETLK),
            F_OFD_SETLKW => self.try_lock(F_OFD_SETLK),
            F_SETLK | F_OFD_SETLK => Ok(self.pass_lock()),
            F_GETLK | F_OFD_GETLK => {
                if self.kernel.complete(self.call) == Some(0)
                    && self.call.tracee.read(address, 2)? != [libc::F_UNLCK as u8, 0]
                {
                    self.translate_stored_id(address + std::mem::offset_of!(libc::flock, l_pid) as u64);
                }
                Ok(Action::Resume)
            }
            _ => unreachable!("command {command} concerns no lock"),
        }
    }

    fn prepare_lock(&mut self, fd: c_int) -> Result<(), Errno> {
        self.kernel.shared.charge_poll();
        self.kernel.on_descriptor_use(fd, FileUse::Lock)?;
        self.kernel.unshare(self.call, fd).map(drop)
    }

    /// Lets the kernel run a call that never waits.
    fn pass_lock(&mut self) -> Action {
        self.kernel.progress.changes += 1;
        self.kernel.shared.note_progress();
        Action::Pass
    }

    /// The kernel keeps the locks. A call that would wait is tried with a `command` that does not, and again
    /// after each change on this host. It is also tried from time to time, in case hosts share the file.
    fn try_lock(&mut self, command: c_int) -> Result<Action, Errno> {
        match self.kernel.interceptor.attempt(self.call, self.call.arguments_with(1, command as u64)) {
            Err(Errno::AGAIN | Errno::ACCES) => Ok(self.call.wait(
                Until::Lock(self.kernel.progress.changes),
                Some(self.kernel.shared.clock.now() + RETRY_NS),
            )),
            result => {
                self.kernel.progress.changes += 1;
                self.kernel.shared.note_progress();
                result.map(|_| Action::Return(0))
            }
        }
    }
}

const RETRY_NS: u64 = 50_000_000;
