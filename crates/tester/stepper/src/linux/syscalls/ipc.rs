//! The owner and the permissions of a System V object. See `sysvipc(7)`.

use super::Syscall;
use crate::files::inode::Caller;
use crate::linux::kernel::ipc::Permissions;

impl Syscall<'_> {
    /// Those of an object that the running thread creates.
    pub(super) fn new_permissions(&self, flags: i32) -> Permissions {
        let Caller { user, group, .. } = self.effective_caller();
        Permissions { owner: [user, group], creator: [user, group], mode: flags as u32 & 0o777 }
    }

    /// Linux checks the effective user, but the group for files.
    pub(super) fn ipc_caller(&self) -> Caller {
        Caller { group: self.kernel.interceptor.caller.group, ..self.effective_caller() }
    }
}
