//! The calls that map memory. [`layout`](crate::linux::kernel::layout) chooses their addresses.

use libc::{MAP_ANONYMOUS, PROT_WRITE, SYS_mprotect, SYS_pkey_mprotect};

use super::{Action, Syscall};
use crate::host::After;
use crate::host::filter::{self, Rule};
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

    /// Runtimes protect their own memory all the time. Only a process that could make a file writable in that
    /// way stops for it.
    pub(super) fn stop_at_mprotect(&mut self) -> Result<(), Errno> {
        if !self.kernel.process().stops_at_mprotect {
            let rules =
                [SYS_mprotect, SYS_pkey_mprotect].map(|call| (call, Rule::StopWith([(2, PROT_WRITE); 2])));
            self.kernel
                .interceptor
                .add_filter(self.call, &filter::assemble(rules.into_iter(), Rule::Allow))?;
            self.kernel.process_mut().stops_at_mprotect = true;
        }
        Ok(())
    }

    /// Handles an `mprotect` that makes memory writable, which may be that of a shared mapping.
    pub(super) fn allow_writes(&mut self, start: u64, length: u64) -> Result<Action, Errno> {
        let range = start..start.saturating_add(length);
        for mapping in self.kernel.shared_words.mappings_in(self.call.process, &range) {
            let mut table = self.kernel.storage.files.table();
            let inode = table.inode_of(&mapping.path).filter(|&it| !table.is_in_image(it));
            if let Some(inode) = inode.filter(|_| mapping.access & PROT_WRITE == 0) {
                table.note_mapping(&self.kernel.interceptor.caller, inode)?;
            }
        }
        Ok(Action::Pass)
    }

    fn place_memory(&mut self) -> Action {
        let arguments = self.kernel.placed(self.call.number(), self.call.arguments());
        self.kernel.interceptor.change(self.call, arguments, After::Nothing);
        Action::Pass
    }

    /// Maps new memory in place of a call, which gets the result.
    pub(super) fn map_instead(&mut self, length: u64, sharing: i32) -> Option<i64> {
        let access = libc::PROT_READ | PROT_WRITE;
        let arguments = [0, length, access as u64, (sharing | MAP_ANONYMOUS) as u64, u64::MAX, 0];
        self.kernel.run_instead(self.call, libc::SYS_mmap, self.kernel.placed(libc::SYS_mmap, arguments))
    }
}
