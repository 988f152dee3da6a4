//! The calls that map memory. [`layout`](crate::linux::kernel::layout) chooses their addresses.

use libc::MAP_ANONYMOUS;

use super::{Action, Syscall};
use crate::host::After;
use crate::host::tracee::Errno;

impl Syscall<'_> {
    /// Handles an `mmap` that stops a thread on every machine.
    pub(super) fn map_memory(&mut self, access: i32, flags: i32, fd: i32) -> Result<Action, Errno> {
        self.note_mapping(access, flags, fd)?;
        Ok(if self.kernel.map_code(self.call) { Action::Resume } else { self.place_memory() })
    }

    /// Handles `mremap` and `brk`.
    pub(super) fn resize_memory(&mut self) -> Action {
        self.kernel.shared_words.forget(self.call.process);
        self.place_memory()
    }

    fn place_memory(&mut self) -> Action {
        let arguments = self.kernel.placed(self.call.number(), self.call.arguments());
        self.kernel.interceptor.change(self.call, arguments, After::Nothing);
        Action::Pass
    }

    /// Maps new memory in place of a call, which gets the result.
    pub(super) fn map_instead(&mut self, length: u64, sharing: i32) -> Option<i64> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let arguments = [0, length, access as u64, (sharing | MAP_ANONYMOUS) as u64, u64::MAX, 0];
        self.kernel.run_instead(self.call, libc::SYS_mmap, self.kernel.placed(libc::SYS_mmap, arguments))
    }
}
