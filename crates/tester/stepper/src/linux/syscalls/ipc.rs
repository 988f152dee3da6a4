//! The owner and the permissions of a System V object. See `sysvipc(7)`.

use crate::capabilities::{IPC_OWNER, SYS_ADMIN};
use crate::errno::Errno;
use crate::files::inode::Caller;
use crate::linux::Stepper;

#[derive(Clone, Copy)]
pub(super) struct Permissions {
    /// Each is a user and a group.
    owner: [u32; 2],
    creator: [u32; 2],
    mode: u32,
}

impl Stepper {
    /// Those of an object that the running thread creates.
    pub(super) fn new_permissions(&self, flags: i32) -> Permissions {
        let Caller { user, group, .. } = self.effective_caller();
        Permissions { owner: [user, group], creator: [user, group], mode: flags as u32 & 0o777 }
    }

    /// Linux checks the effective user, but the group for files.
    pub(super) fn ipc_caller(&self) -> Caller {
        Caller { group: self.host.caller.group, ..self.effective_caller() }
    }
}

impl Permissions {
    /// `wanted` may have its bits in any of the three places of a mode.
    pub(super) fn check(self, caller: &Caller, wanted: u32) -> Result<(), Errno> {
        let user = if caller.user == self.creator[0] { caller.user } else { self.owner[0] };
        let group = if caller.is_in_group(self.creator[1]) { self.creator[1] } else { self.owner[1] };
        let missing = (wanted | wanted >> 3 | wanted >> 6) & 7 & !caller.share_of(self.mode, user, group);
        if missing == 0 || caller.may(IPC_OWNER) { Ok(()) } else { Err(Errno::ACCES) }
    }

    pub(super) fn check_control(self, caller: &Caller) -> Result<(), Errno> {
        let is_owner = [self.owner[0], self.creator[0]].contains(&caller.user);
        if is_owner || caller.may(SYS_ADMIN) { Ok(()) } else { Err(Errno::PERM) }
    }

    /// The start of a `struct ipc64_perm`.
    pub(super) fn encode(self, key: i32) -> [u64; 3] {
        let pairs =
            [[key as u32, self.owner[0]], [self.owner[1], self.creator[0]], [self.creator[1], self.mode]];
        pairs.map(|[low, high]| u64::from(low) | u64::from(high) << 32)
    }

    /// `IPC_SET`, with the start of that struct.
    pub(super) fn set(&mut self, words: [u64; 3]) {
        self.owner = [(words[0] >> 32) as u32, words[1] as u32];
        self.mode = (words[2] >> 32) as u32 & 0o777;
    }
}
