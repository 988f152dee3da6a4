//! The calls of inotify. Only the host's own files have events.

use std::os::unix::fs::MetadataExt as _;

use super::transfers::{Data, Transfer};
use super::{Action, Syscall};
use crate::Notice;
use crate::files::Ino;
use crate::files::inode::{Kind, READ};
use crate::files::names::Entry;
use crate::files::watches::INSTANCES_MAX;
use crate::host::tracee::Errno;
use crate::host::view::Resolved;
use crate::linux::kernel::open_files::File;
use crate::sys::Descriptor;

impl Syscall<'_> {
    pub(super) fn create_watcher(&mut self, flags: i32) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if flags & !(libc::IN_CLOEXEC | libc::IN_NONBLOCK) != 0 {
            return Err(Errno::INVAL);
        }
        let pipe = self.kernel.storage.files.table().create_watcher(&self.kernel.interceptor.caller);
        if pipe == Err(Errno(libc::EMFILE)) {
            self.kernel.note_restriction(format!(
                "asks for more than {INSTANCES_MAX} inotify instances, which is a host's limit and Linux's default"
            ));
        }
        self.open_instead(&pipe?, flags).map(Action::Return)
    }

    pub(super) fn watch_in_table(&self, number: i32, entry: &Entry, mask: u32) -> Result<i64, Errno> {
        let watcher = self.watcher(number)?;
        let mut table = self.kernel.storage.files.table();
        let inode = table.existing(entry)?;
        if mask & libc::IN_ONLYDIR != 0 && table.kind(inode) != Kind::Folder {
            return Err(Errno::NOTDIR);
        }
        table.check_access(&self.kernel.interceptor.caller, inode, READ)?;
        table.add_watch(watcher, inode, mask).map(i64::from)
    }

    pub(super) fn watch_on_machine(&mut self, number: i32, file: &Resolved, mask: u32) -> Result<i64, Errno> {
        let (watcher, metadata) = (self.watcher(number)?, file.real.symlink_metadata()?);
        if file.is_writable && !["/dev", "/proc"].iter().any(|folder| file.shown.starts_with(folder)) {
            self.kernel
                .notice(Notice::Refused(format!("watches {} outside its own folders", file.shown.display())));
        }
        // No inode of the table has such a number.
        let target = Ino(1 << 63 | metadata.dev().rotate_left(32) ^ metadata.ino());
        self.kernel.storage.files.table().add_watch(watcher, target, mask).map(i64::from)
    }

    pub(super) fn remove_watch(&mut self, number: i32, watch: i32) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let watcher = self.watcher(number)?;
        self.kernel.storage.files.table().remove_watch(watcher, watch).map(|()| Action::Return(0))
    }

    pub(super) fn read_events(
        &mut self,
        transfer: &Transfer<'_>,
        file: Descriptor,
        watcher: Ino,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        let &(buffer, capacity) = transfer.buffers()?.first().ok_or(Errno::INVAL)?;
        let events = self.kernel.storage.files.table().read_events(watcher, capacity as usize);
        if events == Err(Errno::AGAIN) {
            let may_wait = file.is_blocking();
            return self.retry_when(File::Kernel(file), libc::POLLIN, may_wait);
        }
        let events = events?;
        transfer.call.tracee.write(buffer, &events).map(|()| Action::Return(events.len() as i64))
    }

    /// Reports a read that the kernel is about to run, unless it will fail or return nothing. Linux does
    /// report a `readv` that returns nothing.
    pub(super) fn notify_read(&self, transfer: &Transfer<'_>, inode: Ino) {
        let mut table = self.kernel.storage.files.table();
        if !table.has_watchers() || table.kind(inode) == Kind::Folder {
            return;
        }
        let info = transfer.call.tracee.proc_file(&format!("fdinfo/{}", transfer.fd));
        let field = |name: &str, radix| {
            let value = info.lines().find_map(|line| line.strip_prefix(name))?;
            u64::from_str_radix(value.trim(), radix).ok()
        };
        let (Some(position), Some(flags)) = (field("pos:", 10), field("flags:", 8)) else { return };
        let is_readable =
            flags as i32 & libc::O_ACCMODE != libc::O_WRONLY && flags as i32 & libc::O_PATH == 0;
        let is_event = match transfer.data {
            Data::Buffer { length, .. } => {
                length > 0 && table.length(inode).is_ok_and(|end| transfer.offset.unwrap_or(position) < end)
            }
            _ => true,
        };
        if is_readable && is_event {
            table.notify(inode, libc::IN_ACCESS);
        }
    }

    /// Reports that `sendfile` or one of its relatives takes bytes from a file.
    pub(super) fn notify_copied(&self, source: &Descriptor) {
        let has_watchers = self.kernel.storage.files.table().has_watchers();
        if has_watchers && let Some(inode) = self.kernel.inode_of(source) {
            self.kernel.storage.files.table().notify(inode, libc::IN_ACCESS);
        }
    }

    /// Handles `FIONREAD`, which the kernel answers for all its own files.
    pub(super) fn count_event_bytes(&self, fd: i32, address: u64) -> Result<Action, Errno> {
        let watcher = self.kernel.inode_at(self.call.tracee, fd);
        let Some(count) = watcher.and_then(|it| self.kernel.storage.files.table().unread_event_bytes(it))
        else {
            return Ok(Action::Pass);
        };
        self.call.tracee.write(address, &(count as u32).to_ne_bytes()).map(|()| Action::Return(0))
    }

    pub(super) fn watcher(&self, number: i32) -> Result<Ino, Errno> {
        let inode = self.kernel.inode_at(self.call.tracee, number);
        let watcher = inode.filter(|&it| self.kernel.storage.files.table().is_watcher(it));
        watcher.ok_or_else(|| super::requests::of_wrong_kind(self.call, number, Errno::INVAL))
    }
}
