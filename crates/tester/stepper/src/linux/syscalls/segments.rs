//! System V shared memory, as far as Postgres uses it: a segment is attached once, and children inherit it.
//!
//! The kernel's segments would be shared with other hosts and outlive the run, so these are anonymous
//! mappings.

use libc::{EEXIST, EINVAL, ENOENT, IPC_CREAT, IPC_EXCL, IPC_PRIVATE};

use super::{Action, Syscall};
use crate::files::inode::{READ, WRITE};
use crate::host::tracee::Errno;
use crate::linux::kernel::ipc::Segment;
use crate::shared::clock::TICK_NS;

impl Syscall<'_> {
    pub(super) fn attach_segment(&mut self, id: u32, address: u64, flags: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let Segment { bytes, permissions, inode, .. } = *self.segment(id)?;
        if inode.is_some() || address | flags != 0 {
            return self.refuse(UNSUPPORTED, libc::ENOSYS);
        }
        permissions.check(&self.ipc_caller(), READ | WRITE)?;
        let result = self.map_instead(bytes, libc::MAP_SHARED);
        self.kernel.shared_words.forget(self.call.process);
        let mapping =
            result.and_then(|address| self.kernel.shared_words.locate(self.call.process, address as u64));
        self.kernel.segments[id as usize].inode = mapping.map(|(inode, _)| inode);
        Ok(result.map_or(Action::Yield, |_| Action::Resume))
    }

    pub(super) fn detach_segment(&mut self, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let Some((inode, 0)) = self.kernel.shared_words.locate(self.call.process, address) else {
            return Err(Errno(EINVAL));
        };
        let segment = self.kernel.segments.iter().rfind(|segment| segment.inode == Some(inode));
        let arguments = [address, segment.ok_or(Errno(EINVAL))?.bytes, 0, 0, 0, 0];
        Ok(self
            .kernel
            .run_instead(self.call, libc::SYS_munmap, arguments)
            .map_or(Action::Yield, |_| Action::Resume))
    }

    pub(super) fn control_segment(&mut self, id: u32, command: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let caller = self.ipc_caller();
        let segment = self.segment(id)?;
        if command != libc::IPC_RMID {
            return self.refuse(UNSUPPORTED, libc::ENOSYS);
        }
        segment.permissions.check_control(&caller)?;
        segment.key = None;
        Ok(Action::Return(0))
    }

    pub(super) fn get_segment(&mut self, key: i32, bytes: u64, flags: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let caller = self.ipc_caller();
        match self.kernel.segments.iter().position(|segment| key != IPC_PRIVATE && segment.key == Some(key)) {
            Some(_) if flags & (IPC_CREAT | IPC_EXCL) == IPC_CREAT | IPC_EXCL => Err(Errno(EEXIST)),
            Some(id) if bytes <= self.kernel.segments[id].bytes => self.kernel.segments[id]
                .permissions
                .check(&caller, flags as u32)
                .map(|()| Action::Return(id as i64)),
            None if key != IPC_PRIVATE && flags & IPC_CREAT == 0 => Err(Errno(ENOENT)),
            None if self.kernel.segments.len() >= SEGMENTS_MAX => Err(Errno(libc::ENOSPC)),
            None if bytes > 0 => {
                let permissions = self.new_permissions(flags);
                self.kernel.segments.push(Segment { key: Some(key), permissions, bytes, inode: None });
                Ok(Action::Return(self.kernel.segments.len() as i64 - 1))
            }
            _ => Err(Errno(EINVAL)),
        }
    }

    fn segment(&mut self, id: u32) -> Result<&mut Segment, Errno> {
        self.kernel.segments.get_mut(id as usize).filter(|segment| segment.key.is_some()).ok_or(Errno(EINVAL))
    }
}

const UNSUPPORTED: &str = "uses System V shared memory other than by inheriting it";
/// Ids are not reused, so this also counts the segments that have been removed.
const SEGMENTS_MAX: usize = 4096;
