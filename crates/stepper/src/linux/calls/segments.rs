//! System V shared memory, as far as Postgres uses it: a segment is attached once, and children inherit it.
//!
//! The kernel's segments would be shared with other hosts and outlive the run, so these are anonymous
//! mappings.

use libc::{EEXIST, EINVAL, ENOENT, IPC_CREAT, IPC_EXCL, IPC_PRIVATE};

use super::ipc::Permissions;
use super::{Action, Call};
use crate::files::inode::{READ, WRITE};
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::shared::clock::TICK_NS;

/// Its id is its index in `Stepper::segments`.
#[derive(Clone)]
pub(in crate::linux) struct Segment {
    /// `None` once it has been removed.
    key: Option<i32>,
    permissions: Permissions,
    bytes: u64,
    /// The inode of its mapping, once it has been attached.
    pub(in crate::linux) inode: Option<u64>,
}

impl Stepper {
    pub(super) fn segment_call(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.clock.spend(TICK_NS);
        let [first, second, third, ..] = call.arguments();
        let id = first as u32 as usize;
        let caller = self.ipc_caller();
        let segment = self.segments.get_mut(id).filter(|segment| segment.key.is_some()).ok_or(Errno(EINVAL));
        match call.number() {
            libc::SYS_shmget => self.get_segment(first as i32, second, third as i32),
            libc::SYS_shmdt => {
                let Some((inode, 0)) = self.shared_words.locate(call.process, first) else {
                    return Err(Errno(EINVAL));
                };
                let segment = self.segments.iter().rfind(|segment| segment.inode == Some(inode));
                let arguments = [first, segment.ok_or(Errno(EINVAL))?.bytes, 0, 0, 0, 0];
                Ok(self
                    .run_instead(call, libc::SYS_munmap, arguments)
                    .map_or(Action::Yield, |_| Action::Resume))
            }
            libc::SYS_shmctl if second as i32 == libc::IPC_RMID => {
                let segment = segment?;
                segment.permissions.check_control(&caller)?;
                segment.key = None;
                Ok(Action::Return(0))
            }
            libc::SYS_shmat if segment.as_ref().is_ok_and(|it| it.inode.is_none()) && second | third == 0 => {
                let Segment { bytes, permissions, .. } = *segment?;
                permissions.check(&caller, READ | WRITE)?;
                let result = self.map_instead(call, bytes, libc::MAP_SHARED);
                self.shared_words.forget(call.process);
                let mapping =
                    result.and_then(|address| self.shared_words.locate(call.process, address as u64));
                self.segments[id].inode = mapping.map(|(inode, _)| inode);
                Ok(result.map_or(Action::Yield, |_| Action::Resume))
            }
            _ => {
                segment?;
                self.refuse("uses System V shared memory other than by inheriting it", libc::ENOSYS)
            }
        }
    }

    fn get_segment(&mut self, key: i32, bytes: u64, flags: i32) -> Result<Action, Errno> {
        let caller = self.ipc_caller();
        match self.segments.iter().position(|segment| key != IPC_PRIVATE && segment.key == Some(key)) {
            Some(_) if flags & (IPC_CREAT | IPC_EXCL) == IPC_CREAT | IPC_EXCL => Err(Errno(EEXIST)),
            Some(id) if bytes <= self.segments[id].bytes => {
                self.segments[id].permissions.check(&caller, flags as u32).map(|()| Action::Return(id as i64))
            }
            None if key != IPC_PRIVATE && flags & IPC_CREAT == 0 => Err(Errno(ENOENT)),
            None if self.segments.len() >= SEGMENTS_MAX => Err(Errno(libc::ENOSPC)),
            None if bytes > 0 => {
                let permissions = self.new_permissions(flags);
                self.segments.push(Segment { key: Some(key), permissions, bytes, inode: None });
                Ok(Action::Return(self.segments.len() as i64 - 1))
            }
            _ => Err(Errno(EINVAL)),
        }
    }
}

/// Ids are not reused, so this also counts the segments that have been removed.
const SEGMENTS_MAX: usize = 4096;
