//! The calls that read and change the [`limits`] on resources.

use super::{Action, Syscall};
use crate::capabilities::SYS_RESOURCE;
use crate::host::ProcessIds as _;
use crate::host::tracee::Errno;
use crate::linux::kernel::limits;

impl Syscall<'_> {
    /// Handles `prlimit64`, `getrlimit` and `setrlimit`.
    pub(super) fn access_limit(
        &mut self,
        id: i32,
        resource: u32,
        new: u64,
        old: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if new == 0 && old == 0 && self.call.number() != libc::SYS_prlimit64 {
            return Err(Errno::FAULT);
        }
        let target = match self.kernel.ids.real(id) {
            _ if id == 0 => self.call.process,
            Some(target) => target,
            // Init and zombies exist, but keep no limits.
            None if id == 1 || self.kernel.processes.relations(id).is_ok() => {
                let first = limits::Limits::default().get(resource)?;
                return self.call.tracee.write_words(old, &first).map(|()| Action::Return(0));
            }
            None => return Err(Errno(libc::ESRCH)),
        };
        let own = if new != 0 || target != self.call.process {
            self.kernel.task().credentials()
        } else {
            std::rc::Rc::default()
        };
        let is_privileged = || own.may(SYS_RESOURCE);
        if target != self.call.process
            && self.kernel.credentials_of(target).user.real != own.user.real
            && !is_privileged()
        {
            return Err(Errno::PERM);
        }
        let limits = &mut self.kernel.process_of(target).map_err(|_| Errno(libc::ESRCH))?.limits;
        let before = limits.get(resource)?;
        if new != 0 {
            let new = self.call.tracee.read_words(new)?;
            limits.set(resource, new, is_privileged)?;
            if limits::enforced_by_kernel().any(|it| it == resource)
                && let Err(error) = self.kernel.set_real_limit(target, resource, new)
            {
                self.kernel.fail(format!("cannot set its limits: {error}"));
            }
        }
        self.call.tracee.write_words(old, &before)?;
        Ok(Action::Return(0))
    }

    /// Whether `RLIMIT_NPROC` keeps the running thread from creating another.
    pub(super) fn is_at_thread_limit(&self) -> bool {
        let limit = self.kernel.process().limits.soft(libc::RLIMIT_NPROC) as usize;
        if self.kernel.tasks.len() < limit {
            return false;
        }
        let user = self.kernel.task().credentials().user.real;
        user != 0
            && self.kernel.tasks.values().filter(|it| it.credentials().user.real == user).count() >= limit
    }
}
