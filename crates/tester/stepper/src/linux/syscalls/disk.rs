//! The calls that change or sync the contents of files.
//!
//! Every write goes through [`Syscall::record_change`], and every sync through [`Syscall::begin_sync`].
//!
//! A server's thread stalls briefly before each change. That ends the step, so a crash can fall between a
//! message and a write, or between two writes. A sync takes a seeded time, and takes effect at its end. It
//! never touches the real disk, because crashes are only simulated.

use std::fs::Metadata;
use std::io::{Seek as _, SeekFrom};
use std::ops::Range;
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt as _;

use libc::{FALLOC_FL_KEEP_SIZE, FALLOC_FL_PUNCH_HOLE, FALLOC_FL_ZERO_RANGE};

use super::transfers::Transfer;
use super::{Action, Call, Syscall};
use crate::DiskUse;
use crate::files::contents::Change;
use crate::files::durability::{Barrier, Scope, WHOLE};
use crate::files::{Ino, PAGE};
use crate::host::ProcessIds as _;
use crate::host::tracee::Errno;
use crate::linux::kernel::storage::FileUse;
use crate::linux::kernel::threads::State;
use crate::shared::Phase;
use crate::sys::{self, Descriptor};

/// One of the caller's descriptors for a regular file.
#[derive(Clone, Copy)]
pub(super) struct Regular<'a> {
    pub(super) number: RawFd,
    pub(super) file: &'a Descriptor,
    pub(super) metadata: &'a Metadata,
}

impl Syscall<'_> {
    /// Applies the rules for a change: the stall, the free space, the record, and the flags that make a write
    /// synchronous. `perform` makes the change and returns the call's result. If it returns `None`, the
    /// kernel makes the change.
    pub(super) fn change_file(
        &mut self,
        target: Regular<'_>,
        change: &Change,
        write_flags: i32,
        perform: impl FnOnce() -> Result<Option<i64>, Errno>,
    ) -> Result<Action, Errno> {
        assert!(target.metadata.is_file());
        let flags = target.file.flags();
        if flags & libc::O_ACCMODE == libc::O_RDONLY {
            return Ok(Action::Pass);
        }
        let bytes = change.range().end.saturating_sub(change.range().start);
        if let Some(stall) =
            self.stall_before_change(|it| it.disk_use("write", it.kernel.inode_of(target.file), bytes))
        {
            return Ok(stall);
        }
        let inode = self.record_change(target, change)?;
        let result = perform()?;
        let Some(scope) = inode.and_then(|inode| implied_sync(inode, change, flags, write_flags)) else {
            return Ok(result.map_or(Action::Pass, Action::Return));
        };
        match result.or_else(|| self.kernel.complete(self.call)) {
            Some(result) => self.wait_for_sync(result, &scope, Some(target.number)),
            None => Ok(Action::Yield),
        }
    }

    /// Checks the free space, and tells the table of a change that is about to happen. Returns the inode if
    /// the file is in the table.
    pub(super) fn record_change(
        &mut self,
        target: Regular<'_>,
        change: &Change,
    ) -> Result<Option<Ino>, Errno> {
        let Some(inode) = self.kernel.inode_of(target.file) else {
            return self.kernel.on_descriptor_use(target.number, FileUse::Change).map(|()| None);
        };
        let (mut table, length) = (self.kernel.storage.files.table(), target.metadata.len());
        let fits = match change {
            _ if !self.kernel.storage.is_full => true,
            Change::Write(range) | Change::Zero(range) => {
                range.start + table.room_on_full_disk(inode, range, length) == range.end
            }
            Change::Allocate { range, .. } => !table.needs_space(inode, range),
            Change::Punch(_) => true,
        };
        if !fits {
            return Err(Errno(libc::ENOSPC));
        }
        table.change(&self.kernel.interceptor.caller, inode, change, length).map(|()| Some(inode))
    }

    pub(super) fn write_file(
        &mut self,
        transfer: &Transfer<'_>,
        file: &Descriptor,
        metadata: &Metadata,
    ) -> Result<Action, Errno> {
        let target = Regular { number: transfer.fd, file, metadata };
        let appends = file.flags() & libc::O_APPEND != 0 && !transfer.has_file_flag(RWF_NOAPPEND);
        let start = match transfer.offset {
            _ if appends || transfer.has_file_flag(libc::RWF_APPEND) => metadata.len(),
            Some(offset) => offset,
            None => (&*file.file).stream_position()?,
        };
        let range = start..start.saturating_add(transfer.length()?.min(WRITE_BYTES_MAX));
        if self.kernel.storage.is_full
            && file.flags() & libc::O_DIRECT == 0
            && let Some(inode) = self.kernel.inode_of(file)
        {
            let room = self.kernel.storage.files.table().room_on_full_disk(inode, &range, metadata.len());
            let perform = || {
                let count = file.file.write_at(&transfer.gather(room as usize)?, start)?;
                if transfer.offset.is_none() {
                    (&*file.file).seek(SeekFrom::Start(start + count as u64))?;
                }
                Ok(Some(count as i64))
            };
            if room > 0 && start + room < range.end {
                return self.change_file(
                    target,
                    &Change::Write(start..start + room),
                    transfer.file_flags,
                    perform,
                );
            }
        }
        self.change_file(target, &Change::Write(range), transfer.file_flags, || Ok(None))
    }

    /// Handles `ftruncate`.
    pub(super) fn truncate(&mut self, fd: RawFd, length: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let (file, metadata) = self.file_of(fd)?;
        let is_writable = metadata.is_file() && file.flags() & libc::O_ACCMODE != libc::O_RDONLY;
        let Some(inode) = self.kernel.inode_of(&file).filter(|_| is_writable) else {
            return self.kernel.on_descriptor_use(fd, FileUse::Change).map(|()| Action::Pass);
        };
        if let Some(stall) = self.stall_before_change(|it| it.disk_use("truncate", Some(inode), 0)) {
            return Ok(stall);
        }
        let length = allowed_length(self.call, length)?;
        self.kernel
            .storage
            .files
            .table()
            .set_length(&self.kernel.interceptor.caller, inode, length)
            .map(|()| Action::Return(0))
    }

    /// Handles `fallocate`.
    pub(super) fn allocate(
        &mut self,
        fd: RawFd,
        mode: i32,
        start: u64,
        length: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let (file, metadata) = self.file_of(fd)?;
        let (range, lengthens) = (start..start.saturating_add(length), mode & FALLOC_FL_KEEP_SIZE == 0);
        let change = match mode & !FALLOC_FL_KEEP_SIZE {
            _ if !metadata.is_file() => return Ok(Action::Pass),
            0 => Change::Allocate { range, lengthens },
            FALLOC_FL_ZERO_RANGE if lengthens => Change::Zero(range),
            FALLOC_FL_ZERO_RANGE => Change::Zero(start..range.end.min(metadata.len()).max(start)),
            FALLOC_FL_PUNCH_HOLE if !lengthens => Change::Punch(range),
            // The modes that move data. Many file systems lack them too.
            _ => return Err(Errno::OPNOTSUPP),
        };
        let target = Regular { number: fd, file: &file, metadata: &metadata };
        self.change_file(target, &change, 0, || Ok(None))
    }

    /// Call this before an `mmap`. A shared mapping sees later writes, and can change the file without a
    /// call.
    pub(super) fn note_mapping(&mut self, access: i32, flags: i32, number: RawFd) -> Result<(), Errno> {
        self.kernel.shared_words.forget(self.call.process);
        if flags & (libc::MAP_SHARED | libc::MAP_ANONYMOUS) != libc::MAP_SHARED {
            return Ok(());
        }
        self.kernel.on_descriptor_use(number, FileUse::SharedMapping)?;
        if !self.is_in_image(number)
            && let Some(inode) = self.kernel.unshare(self.call, number)?
        {
            if access & libc::PROT_WRITE != 0 {
                self.kernel.storage.files.table().note_mapping(&self.kernel.interceptor.caller, inode)?;
            } else if self.descriptor(number)?.flags() & libc::O_ACCMODE == libc::O_RDWR {
                self.stop_at_mprotect()?;
            }
        }
        Ok(())
    }

    /// Such a file is open only for reading, and not worth a copy. It can be huge, as Java's modules are.
    fn is_in_image(&self, number: i32) -> bool {
        self.kernel.has_root()
            && self
                .kernel
                .inode_at(self.call.tracee, number)
                .is_some_and(|it| self.kernel.storage.files.table().is_in_image(it))
    }

    pub(super) fn sync_everything(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.charge_work();
        self.wait_for_sync(0, &Scope::Everything, None)
    }

    pub(super) fn sync_file(&mut self, fd: RawFd) -> Result<Action, Errno> {
        self.sync_descriptor(fd, false)
    }

    pub(super) fn sync_data(&mut self, fd: RawFd) -> Result<Action, Errno> {
        self.sync_descriptor(fd, true)
    }

    /// `sync_file_range` promises no durability.
    pub(super) fn sync_range(
        &mut self,
        fd: RawFd,
        start: u64,
        length: u64,
        flags: u32,
    ) -> Result<Action, Errno> {
        const KNOWN: u32 = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        self.kernel.shared.charge_work();
        let (file, metadata) = self.file_of(fd)?;
        let is_valid = flags & !KNOWN == 0 && i64::try_from(start.saturating_add(length)).is_ok();
        let is_stored = (metadata.is_file() || metadata.is_dir()) && file.flags() & libc::O_PATH == 0;
        // The kernel knows the right error.
        Ok(if is_valid && is_stored { Action::Return(0) } else { Action::Pass })
    }

    /// Handles `syncfs`.
    pub(super) fn sync_file_system(&mut self, fd: RawFd) -> Result<Action, Errno> {
        if self.file_of(fd)?.0.flags() & libc::O_PATH != 0 {
            return Err(Errno(libc::EBADF));
        }
        self.sync_everything()
    }

    fn sync_descriptor(&mut self, fd: RawFd, is_data_only: bool) -> Result<Action, Errno> {
        self.kernel.shared.charge_work();
        let (file, metadata) = self.file_of(fd)?;
        if !metadata.is_file() && !metadata.is_dir() || file.flags() & libc::O_PATH != 0 {
            return Ok(Action::Pass);
        }
        let Some(inode) = self.kernel.inode_of(&file) else { return Ok(Action::Return(0)) };
        self.wait_for_sync(0, &Scope::File { inode, range: WHOLE, is_data_only }, Some(fd))
    }

    /// Starts a sync through the caller's descriptor `number`. Returns what it makes durable when it ends,
    /// and how long it takes.
    pub(super) fn begin_sync(
        &mut self,
        scope: &Scope,
        number: Option<RawFd>,
    ) -> Result<(Barrier, u64), Errno> {
        let has_failed =
            self.kernel.storage.are_syncs_failing && self.kernel.storage.files.table().fail_sync(scope);
        if has_failed && let &Scope::File { inode, .. } = scope {
            self.kernel.storage.activity.has_failed_sync = true;
            self.mark_open_files(inode);
        }
        let is_told =
            number.is_some_and(|number| self.kernel.storage.tell(self.kernel.task().process, number));
        if has_failed || is_told {
            return Err(Errno::IO);
        }
        let inode = if let &Scope::File { inode, .. } = scope { Some(inode) } else { None };
        self.kernel.storage.activity.disk_use = Some(self.disk_use("sync", inode, 0));
        self.kernel.progress.caller = Some(self.kernel.task().id);
        let barrier = self.kernel.storage.files.table().begin_sync(scope);
        Ok((barrier, self.kernel.storage.sync_duration_ns(&self.kernel.shared.schedule)))
    }

    pub(super) fn disk_use(&self, verb: &'static str, inode: Option<Ino>, bytes: u64) -> DiskUse {
        let name = inode.and_then(|inode| self.kernel.storage.files.table().name_of(inode));
        DiskUse { verb, name: name.unwrap_or_default(), bytes, file: inode.map(|it| it.0) }
    }

    pub(super) fn stalls_before_change(&self) -> bool {
        self.kernel.is_server && !self.kernel.shared.thread().has_stalled.get()
    }

    pub(super) fn stall_before_change(&mut self, describe: impl FnOnce(&Self) -> DiskUse) -> Option<Action> {
        if !self.stalls_before_change() {
            return None;
        }
        self.kernel.storage.activity.disk_use = Some(describe(self));
        self.kernel.progress.caller = Some(self.kernel.task().id);
        self.kernel.shared.stall(CHANGE_NS);
        Some(Action::Yield)
    }

    /// `msync` makes a range durable if it has the flag `MS_SYNC`.
    pub(super) fn sync_mapping(&mut self, start: u64, length: u64, flags: i32) -> Result<Action, Errno> {
        self.kernel.shared.charge_work();
        if flags & !libc::MS_INVALIDATE != libc::MS_SYNC || !start.is_multiple_of(PAGE) || length == 0 {
            return Ok(Action::Pass);
        }
        let (end, mut scopes) = (start.saturating_add(length), Vec::new());
        for mapping in self.call.tracee.mappings().into_iter().filter(|it| it.is_shared) {
            let part = start.max(mapping.range.start)..end.min(mapping.range.end);
            let in_file = |address: u64| address - mapping.range.start + mapping.offset;
            if !part.is_empty()
                && let Some(inode) = self.kernel.storage.files.table().inode_of(&mapping.path)
            {
                scopes.push(Scope::File {
                    inode,
                    range: in_file(part.start)..in_file(part.end),
                    is_data_only: true,
                });
            }
        }
        let Some(last) = scopes.pop() else { return Ok(Action::Pass) };
        for scope in scopes {
            let (barrier, _) = self.begin_sync(&scope, None)?;
            self.kernel.storage.files.table().end_sync(barrier);
        }
        self.wait_for_sync(0, &last, None)
    }

    fn wait_for_sync(&mut self, result: i64, scope: &Scope, number: Option<RawFd>) -> Result<Action, Errno> {
        let (barrier, duration_ns) = self.begin_sync(scope, number)?;
        self.kernel.task_mut().state = State::Syncing(barrier);
        Ok(self.suspend(Phase::RETURNING, result, self.kernel.shared.clock.now() + duration_ns))
    }

    /// Arranges for each open file of an inode to report a failed sync.
    fn mark_open_files(&mut self, inode: Ino) {
        let files = self.kernel.storage.files.clone();
        match self.kernel.descriptions(|real| files.table().inode_of(real) == Some(inode)) {
            Ok(descriptions) => {
                for description in descriptions {
                    let shown = description
                        .descriptors
                        .iter()
                        .map(|&(owner, number)| (self.kernel.ids.shown(owner), number));
                    self.kernel.storage.add_untold(shown.collect());
                }
            }
            Err(error) => self.kernel.fail(error),
        }
    }
}

/// The sync that follows a write to a file with these flags of `open` and of `pwritev2`.
pub(super) fn implied_sync(inode: Ino, change: &Change, open_flags: i32, write_flags: i32) -> Option<Scope> {
    let range = change.range();
    // `O_SYNC` includes the bit of `O_DSYNC`.
    let is_full = open_flags & libc::O_SYNC == libc::O_SYNC || write_flags & libc::RWF_SYNC != 0;
    let is_synchronous = is_full || open_flags & libc::O_DSYNC != 0 || write_flags & libc::RWF_DSYNC != 0;
    is_synchronous.then(|| Scope::File { inode, range: range.clone(), is_data_only: !is_full })
}

/// Checks a new length against the caller's limit, which the kernel cannot do for the stepper's own calls.
pub(super) fn allowed_length(call: &Call, length: u64) -> Result<u64, Errno> {
    if (length as i64) < 0 {
        Err(Errno::INVAL)
    } else if length > sys::file_size_limit(call.process.0) {
        Err(Errno(libc::EFBIG))
    } else {
        Ok(length)
    }
}

const RWF_NOAPPEND: i32 = 0x20;
const CHANGE_NS: Range<u64> = 5_000..40_000;
/// Linux writes no more in one call.
const WRITE_BYTES_MAX: u64 = 0x7fff_f000;
