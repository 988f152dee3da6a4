//! The calls that change or sync files.
//!
//! A server's thread stalls briefly before each change. That ends the step, so a crash can fall between a
//! message and a write, or between two writes. A sync takes a seeded time, and takes effect at its end. It
//! never touches the real disk, because crashes are only simulated.

use std::fs::Metadata;
use std::io::Seek as _;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;

use super::transfers::{has_file_flag, length, offset};
use super::{Action, Call};
use crate::Notice;
use crate::host::sys::Descriptor;
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::scheduler::Cause;
use crate::linux::unsynced::{Scope, Unsynced};

impl Stepper {
    pub(super) fn write_file(
        &mut self,
        call: &Call,
        file: &Descriptor,
        metadata: &Metadata,
    ) -> Result<Action, Errno> {
        if let Some(stall) = self.stall_before_change(call) {
            return Ok(stall);
        }
        let offset = match offset(call) {
            _ if file.flags() & libc::O_APPEND != 0 || has_file_flag(call, libc::RWF_APPEND) => {
                metadata.len()
            }
            Some(offset) => offset,
            None => (&*file.file).stream_position()?,
        };
        let length = length(call)?;
        self.require_space(metadata, offset, length)?;
        self.note_write(file, metadata, offset, length);
        // `O_SYNC` includes the bit of `O_DSYNC`.
        if file.flags() & libc::O_DSYNC == 0 && !has_file_flag(call, libc::RWF_DSYNC | libc::RWF_SYNC) {
            return Ok(Action::Pass);
        }
        Ok(self.complete(call).map_or(Action::GONE, |_| self.wait_for_sync(Scope::File(metadata.ino()))))
    }

    pub(super) fn allocate(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_file_call(call);
        let [_, _, offset, length, ..] = call.arguments();
        let metadata = self.file_of(call)?.1;
        self.require_space(&metadata, offset, length).map(|()| Action::Pass)
    }

    pub(super) fn require_space(&self, metadata: &Metadata, offset: u64, length: u64) -> Result<(), Errno> {
        let grows = length > 0 && offset.saturating_add(length) > metadata.len();
        if self.is_disk_full && grows { Err(Errno(libc::ENOSPC)) } else { Ok(()) }
    }

    /// Call this before `length` bytes are written to `file` at `offset`.
    pub(super) fn note_write(&mut self, file: &Descriptor, metadata: &Metadata, offset: u64, length: u64) {
        self.attributes.touch(metadata, self.clock.now());
        self.track(|unsynced| unsynced.before_write(&file.file, metadata, offset, length));
    }

    /// Call this before an `mmap`, through which the program may change a file without any further call.
    pub(super) fn note_mapping(&mut self, call: &Call) {
        let [_, _, access, flags, number, _] = call.arguments().map(|argument| argument as i32);
        let is_shared_file = flags & (libc::MAP_SHARED | libc::MAP_ANONYMOUS) == libc::MAP_SHARED;
        if self.unsynced.is_some()
            && call.number() == libc::SYS_mmap
            && is_shared_file
            && access & libc::PROT_WRITE != 0
            && let Ok(file) = self.descriptor(call, number)
            && let Ok(metadata) = file.file.metadata()
            && metadata.is_file()
        {
            self.track(|unsynced| unsynced.before_mapping(&file.file, &metadata));
        }
    }

    /// Handles a call that creates, renames, truncates or deletes a file, or changes its attributes.
    pub(super) fn change_name(&mut self, call: &Call) -> Action {
        if let Some(stall) = self.stall_before_change(call) {
            return stall;
        }
        self.charge_file_call(call);
        let Some(unsynced) = &mut self.unsynced else { return Action::Pass };
        unsynced.commit_rename();
        let is_rename = matches!(call.number(), libc::SYS_rename | libc::SYS_renameat)
            || call.number() == libc::SYS_renameat2 && call.arguments()[4] as u32 == 0;
        if is_rename && let Ok([from, to]) = self.host.real_paths(call, &self.ids).as_deref() {
            unsynced.before_rename(from, to);
        }
        Action::Pass
    }

    pub(super) fn sync(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_work(call);
        let [address, _, flags, ..] = call.arguments();
        let scope = match call.number() {
            libc::SYS_sync | libc::SYS_syncfs => Scope::All,
            libc::SYS_fsync | libc::SYS_fdatasync => match self.file_of(call)?.1 {
                metadata if metadata.is_file() || metadata.is_dir() => Scope::File(metadata.ino()),
                _ => return Ok(Action::Pass),
            },
            libc::SYS_msync if flags as i32 == libc::MS_SYNC && address % 4096 == 0 => {
                let Some((inode, _)) = call.tracee.shared_memory_at(address) else { return Ok(Action::Pass) };
                Scope::File(inode)
            }
            libc::SYS_msync => return Ok(Action::Pass),
            // `sync_file_range` promises no durability.
            _ => return Ok(Action::Return(0)),
        };
        call.skip(0);
        Ok(self.wait_for_sync(scope))
    }

    fn wait_for_sync(&mut self, scope: Scope) -> Action {
        self.is_using_disk = true;
        let factor = if self.schedule.one_in(32) { SLOW_SYNC_FACTOR } else { 2 };
        Action::Suspend(self.stall(self.sync_ns / 2..self.sync_ns * factor, Cause::Sync(scope)))
    }

    fn stall_before_change(&mut self, call: &Call) -> Option<Action> {
        if !self.is_server || self.task(call.tracee)?.has_stalled {
            return None;
        }
        self.is_using_disk = true;
        Some(Action::Suspend(self.stall(CHANGE_NS, Cause::Before(*call))))
    }

    fn track(&mut self, record: impl FnOnce(&mut Unsynced) -> std::io::Result<()>) {
        if let Some(Err(error)) = self.unsynced.as_mut().map(record) {
            self.notice(Notice::Refused(format!("writes to a file that cannot be rolled back ({error})")));
        }
    }
}

const CHANGE_NS: Range<u64> = 5_000..40_000;
const SLOW_SYNC_FACTOR: u64 = 8;
