//! System V shared memory. See `shmop(2)`.
//!
//! The kernel's segments would be shared with other hosts and outlive the run, so each is a file in memory
//! that only the stepper has open.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::rc::Rc;

use libc::{EEXIST, ENOENT, IPC_CREAT, IPC_EXCL, IPC_PRIVATE, PROT_READ, PROT_WRITE};

use super::{Action, Syscall};
use crate::files::inode::{READ, WRITE};
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::ipc::Segment;
use crate::linux::kernel::trace_error::TraceError;
use crate::maps::Mapping;
use crate::shared::clock::TICK_NS;
use crate::sys;

impl Syscall<'_> {
    pub(super) fn get_segment(&mut self, key: i32, bytes: u64, flags: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        self.free_segments();
        let (caller, segments) = (self.ipc_caller(), &self.kernel.segments);
        match segments.all.iter().find(|(_, it)| key != IPC_PRIVATE && it.key == Some(key)) {
            Some(_) if flags & (IPC_CREAT | IPC_EXCL) == IPC_CREAT | IPC_EXCL => Err(Errno(EEXIST)),
            Some((&id, segment)) if bytes <= segment.bytes => {
                segment.permissions.check(&caller, flags as u32).map(|()| Action::Return(id.into()))
            }
            None if key != IPC_PRIVATE && flags & IPC_CREAT == 0 => Err(Errno(ENOENT)),
            None if segments.all.len() >= SEGMENTS_MAX => Err(Errno(libc::ENOSPC)),
            None if (1..=BYTES_MAX).contains(&bytes) => {
                let (permissions, file) = (self.new_permissions(flags), Rc::new(sys::memory_file(bytes)?));
                let segments = &mut self.kernel.segments;
                let id = segments.next_id;
                segments.next_id = id.checked_add(1).ok_or(Errno(libc::ENOSPC))?;
                segments.all.insert(id, Segment { key: Some(key), permissions, bytes, file });
                Ok(Action::Return(id.into()))
            }
            _ => Err(Errno::INVAL),
        }
    }

    pub(super) fn attach_segment(&mut self, id: i32, address: u64, flags: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let segment = self.segment(id)?;
        if address != 0 || flags & !libc::SHM_RDONLY != 0 {
            return self.refuse(UNSUPPORTED, libc::ENOSYS);
        }
        let (wanted, access) =
            if flags == 0 { (READ | WRITE, PROT_READ | PROT_WRITE) } else { (READ, PROT_READ) };
        segment.permissions.check(&self.ipc_caller(), wanted)?;
        match self.map_segment(&segment, access) {
            Ok(address) => Ok(Action::Return(address as i64)),
            Err(TraceError::Call { errno, .. }) => Err(errno),
            Err(_) => Err(Errno(libc::ENOMEM)),
        }
    }

    pub(super) fn detach_segment(&mut self, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let is_there =
            |segment: &&Segment| attachments(segment, self.call.process).any(|it| it.range.start == address);
        let bytes = self.kernel.segments.all.values().find(is_there).ok_or(Errno::INVAL)?.bytes;
        let result = self.kernel.run_instead(self.call, libc::SYS_munmap, [address, bytes, 0, 0, 0, 0]);
        self.free_segments();
        Ok(result.map_or(Action::Yield, |_| Action::Resume))
    }

    pub(super) fn control_segment(&mut self, id: i32, command: i32, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let (caller, mut segment) = (self.ipc_caller(), self.segment(id)?);
        match command {
            libc::IPC_STAT => {
                segment.permissions.check(&caller, READ)?;
                let owners = segment.permissions.encode(segment.key.unwrap_or(IPC_PRIVATE));
                // The rest of `ipc64_perm`, the size, three times, two process ids and the attachments.
                let rest =
                    [0, 0, 0, segment.bytes, 0, 0, 0, 0, self.count_attachments(&segment) as u64, 0, 0];
                self.call.tracee.write_words(address, &[&owners[..], &rest].concat())?;
            }
            libc::IPC_SET => {
                let words = self.call.tracee.read_words(address)?;
                segment.permissions.check_control(&caller)?;
                segment.permissions.set(words);
            }
            libc::IPC_RMID => {
                segment.permissions.check_control(&caller)?;
                segment.key = None;
            }
            _ => return self.refuse(UNSUPPORTED, libc::ENOSYS),
        }
        self.kernel.segments.all.insert(id, segment);
        self.free_segments();
        Ok(Action::Return(0))
    }

    fn map_segment(&mut self, segment: &Segment, access: i32) -> Result<u64, TraceError> {
        let (tracee, number) = (self.call.tracee, self.give_lowest(segment.file.as_raw_fd(), true)? as u64);
        let arguments = [0, segment.bytes, access as u64, libc::MAP_SHARED as u64, number, 0];
        let address =
            self.kernel.inject(tracee, libc::SYS_mmap, &self.kernel.placed(libc::SYS_mmap, arguments));
        self.kernel.shared_words.forget(self.call.process);
        self.kernel.inject(tracee, libc::SYS_close, &[number])?;
        address
    }

    fn segment(&mut self, id: i32) -> Result<Segment, Errno> {
        self.free_segments();
        self.kernel.segments.all.get(&id).cloned().ok_or(Errno::INVAL)
    }

    fn count_attachments(&self, segment: &Segment) -> usize {
        self.kernel.processes.tracees().map(|process| attachments(segment, process).count()).sum()
    }

    /// A segment that has been removed lasts while it is attached.
    fn free_segments(&mut self) {
        let is_unused = |(_, it): &(&i32, &Segment)| it.key.is_none() && self.count_attachments(it) == 0;
        let unused: Vec<_> = self.kernel.segments.all.iter().filter(is_unused).map(|(&id, _)| id).collect();
        for id in unused {
            self.kernel.segments.all.remove(&id);
        }
    }
}

fn attachments(segment: &Segment, process: Tracee) -> impl Iterator<Item = Mapping> + use<> {
    let inode = segment.file.metadata().map(|it| it.ino()).ok();
    let is_start =
        move |it: &Mapping| it.is_shared && it.is_deleted() && it.offset == 0 && Some(it.inode) == inode;
    process.mappings().into_iter().filter(is_start)
}

const UNSUPPORTED: &str =
    "attaches System V shared memory at a chosen address, or uses a rare command for it";
/// Each takes one of the stepper's descriptors.
const SEGMENTS_MAX: usize = 256;
const BYTES_MAX: u64 = 1 << 40;
