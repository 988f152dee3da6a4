//! The calls that read and change the [`limits`] on resources.

use super::{Action, Call};
use crate::capabilities::SYS_RESOURCE;
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::kernel::limits;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::STATE;

impl Stepper {
    /// Handles `prlimit64`, `getrlimit` and `setrlimit`.
    pub(super) fn access_limit(
        &mut self,
        call: &Call,
        id: i32,
        resource: u32,
        new: u64,
        old: u64,
    ) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let target = if id == 0 { call.process } else { self.ids.real(id).ok_or(Errno(libc::ESRCH))? };
        let own = if new != 0 || target != call.process {
            self.task().credentials()
        } else {
            std::rc::Rc::default()
        };
        let is_privileged = || own.may(SYS_RESOURCE);
        if target != call.process
            && self.credentials_of(target).user.real != own.user.real
            && !is_privileged()
        {
            return Err(Errno::PERM);
        }
        let limits = &mut self.process_of(target).map_err(|_| Errno(libc::ESRCH))?.limits;
        let before = limits.get(resource)?;
        if new != 0 {
            let new = call.tracee.read_words(new)?;
            limits.set(resource, new, is_privileged)?;
            if limits::enforced_by_kernel().any(|it| it == resource)
                && let Err(error) = self.set_real_limit(target, resource, new)
            {
                self.fail(format!("cannot set its limits: {error}"));
            }
        }
        call.tracee.write_words(old, &before)?;
        Ok(Action::Return(0))
    }

    /// Whether `RLIMIT_NPROC` keeps the running thread from creating another.
    pub(super) fn is_at_thread_limit(&self) -> bool {
        let limit = self.process().limits.soft(libc::RLIMIT_NPROC) as usize;
        if self.tasks.len() < limit {
            return false;
        }
        let user = self.task().credentials().user.real;
        user != 0 && self.tasks.values().filter(|it| it.credentials().user.real == user).count() >= limit
    }

    /// Makes the kernel enforce the limits that a process sees.
    pub(crate) fn enforce_limits(&mut self, process: Tracee) -> Result<(), TraceError> {
        let limits = self.process_of(process)?.limits;
        limits::enforced_by_kernel().try_for_each(|it| self.set_real_limit(process, it, limits.get(it)?))
    }

    /// The process may lose its general registers.
    pub(crate) fn set_real_limit(
        &mut self,
        process: Tracee,
        resource: u32,
        [soft, hard]: [u64; 2],
    ) -> Result<(), TraceError> {
        let [_, most] = crate::sys::limit(resource);
        let mut limit = libc::rlimit { rlim_cur: soft.min(most), rlim_max: most };
        // This hard limit has an effect of its own: it kills the process.
        if resource == libc::RLIMIT_CPU {
            limit.rlim_max = hard.min(limit.rlim_max);
        }
        // SAFETY: `limit` outlives the call, and the other pointer may be null.
        if unsafe { libc::prlimit(process.0, resource, &raw const limit, std::ptr::null_mut()) } != 0 {
            // The stepper is refused the limits of a process that has changed its user.
            process.write_words(STATE, &[limit.rlim_cur, limit.rlim_max])?;
            self.inject(process, libc::SYS_prlimit64, &[0, resource.into(), STATE])?;
        }
        Ok(())
    }
}
