//! Reading and writing. Emulated files have their own modules, and the kernel's are handled here.

mod arguments;

use std::io::Read as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

use libc::{POLLERR, POLLHUP, POLLOUT, POLLRDHUP};

pub(super) use self::arguments::{Data, Transfer};
use super::{Action, Call, Syscall};
use crate::channels::Side;
use crate::files::Ino;
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::environment;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::storage::FileUse;
use crate::linux::kernel::streams::Outlet;
use crate::linux::kernel::streams::REDIRECTED_BYTES_MAX;
use crate::linux::kernel::test_starts::ANNOUNCEMENT_BYTES_MAX;
use crate::linux::kernel::threads::{Interest, Until};
use crate::shared::clock::TICK_NS;
use crate::shared::costs::Price;
use crate::sys::Descriptor;

impl Syscall<'_> {
    pub(super) fn read(&mut self) -> Result<Action, Errno> {
        let transfer = &Transfer::of(self.call);
        assert!(!transfer.writes);
        match self.kernel.descriptors.emulated(self.call.process, transfer.fd).cloned() {
            Some(File::Socket(socket)) => {
                return self.receive(transfer, socket, 0);
            }
            Some(File::Channel(channel)) => return self.read_channel(transfer, channel, 0),
            _ if transfer.needs_socket => return self.reject_socket_call(transfer),
            Some(File::Terminal(end)) => return self.read_terminal(transfer, end),
            Some(File::Signals(signals)) => return self.read_signals(transfer, signals),
            _ => {}
        }
        self.kernel.on_descriptor_use(transfer.fd, FileUse::Read)?;
        if self.kernel.descriptors.is_untracked_file(self.call.process, transfer.fd) {
            self.note_read(transfer, self.kernel.inode_at(self.call.tracee, transfer.fd));
            self.kernel.shared.charge_file_call();
            return Ok(self.pass_file_read());
        }
        let (file, metadata) = self.file_of(transfer.fd)?;
        let kind = metadata.file_type();
        let inode = self.kernel.inode_of(&file);
        if let Some(watcher) =
            inode.filter(|&it| self.kernel.storage.files.table().unread_event_bytes(it).is_some())
        {
            return self.read_events(transfer, file, watcher);
        }
        if kind.is_file() || kind.is_dir() || kind.is_char_device() {
            self.note_read(transfer, inode);
            self.kernel.shared.charge_file_call();
            if kind.is_file() {
                return Ok(self.pass_file_read());
            }
            let is_random = kind.is_char_device() && RANDOM_DEVICES.contains(&metadata.rdev());
            return if is_random { self.fill_randomly(&transfer.buffers()?) } else { Ok(Action::Pass) };
        }
        if !kind.is_fifo() {
            self.update_unread_timer(transfer.fd);
        }
        let is_empty =
            matches!(transfer.data, Data::Buffer { length: 0, .. } | Data::Vector { count: 0, .. });
        let never_blocks = is_empty || transfer.offset.is_some() || transfer.has_file_flag(libc::RWF_NOWAIT);
        let blocks = !never_blocks && can_block(&file);
        // A loop that keeps reading nothing is polling, even if it reads the end of a pipe.
        if file.unread_bytes() > 0 {
            self.kernel.shared.charge_transfer(transfer.length().unwrap_or(0) as usize);
        } else if !blocks || file.ready(POLLRDHUP) != 0 {
            self.kernel.shared.charge_poll();
        } else {
            self.kernel.shared.clock.spend(TICK_NS);
        }
        Ok(if blocks { self.call.wait(Until::Input(file), None) } else { Action::Pass })
    }

    fn pass_file_read(&mut self) -> Action {
        if self.kernel.process().account.transfers.is_none() {
            return Action::Pass;
        }
        if let Some(result) = self.kernel.complete(self.call)
            && let Some(counts) = &mut self.kernel.process_mut().account.transfers
        {
            counts.reads += 1;
            counts.read_bytes += u64::try_from(result).unwrap_or(0);
        }
        Action::Resume
    }

    /// Every socket is emulated. In the kernel, the call could reach the machine through a placeholder.
    fn reject_socket_call(&self, transfer: &Transfer<'_>) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        Err(not_a_socket(transfer.call, transfer.fd))
    }

    fn note_read(&self, transfer: &Transfer<'_>, inode: Option<Ino>) {
        if let Some(inode) = inode {
            self.kernel.storage.files.table().note_access(inode, self.kernel.interceptor.caller.now_ns);
            self.notify_read(transfer, inode);
        }
    }

    pub(super) fn write(&mut self) -> Result<Action, Errno> {
        let transfer = &Transfer::of(self.call);
        assert!(transfer.writes);
        if let (libc::SYS_write, [2, _, length, ..]) = (self.call.number(), self.call.arguments())
            && environment::is_java_notice(length, || transfer.gather(usize::MAX).ok())
        {
            return Ok(Action::Return(length as i64));
        }
        if let Some(socket) = self.socket_of(transfer.fd) {
            if self.stalls_before_send(transfer) {
                return Ok(Action::Yield);
            }
            self.copy_errors(transfer, None);
            return self.send(transfer, socket, 0);
        } else if let Some(channel) = self.channel_of(transfer.fd) {
            self.copy_errors(transfer, None);
            return self.write_channel(transfer, channel, 0);
        } else if transfer.needs_socket {
            return self.reject_socket_call(transfer);
        } else if let Some(end) = self.terminal_of(transfer.fd) {
            self.copy_errors(transfer, None);
            return self.write_terminal(transfer, end);
        }
        let (file, metadata) = self.file_of(transfer.fd)?;
        if self.kernel.watches_tests() {
            self.kernel.note_announcement(&transfer.gather(ANNOUNCEMENT_BYTES_MAX).unwrap_or_default());
        }
        if let Some(stream) =
            self.kernel.streams.output_stream(&metadata).filter(|_| transfer.offset.is_none())
        {
            return Ok(self.print(stream, transfer.gather(usize::MAX)?));
        } else if self.kernel.streams.is_report_file(&metadata) {
            return Ok(self.report(transfer.gather(usize::MAX)?));
        }
        self.kernel.shared.clock.spend(TICK_NS);
        if !metadata.is_file() {
            self.kernel.shared.charge_stop(Price::Stop);
            self.copy_errors(transfer, None);
            return Ok(Action::Pass);
        }
        // After its stall, the call is handled again.
        if !self.stalls_before_change() {
            self.copy_errors(transfer, Some(&file));
            if let Some(counts) = &mut self.kernel.process_mut().account.transfers {
                counts.writes += 1;
                counts.written_bytes = counts.written_bytes.saturating_add(transfer.length().unwrap_or(0));
            }
        }
        self.write_file(transfer, &file, &metadata)
    }

    /// Call this once for each write that reaches no output stream. `file` is set for a regular one.
    fn copy_errors(&mut self, transfer: &Transfer<'_>, file: Option<&Descriptor>) {
        let process = self.kernel.task().process;
        let is_log = |file| {
            let name =
                self.kernel.inode_of(file).and_then(|it| self.kernel.storage.files.table().name_of(it));
            name.is_some_and(|name| name.ends_with(format!(".{process}").as_bytes()))
        };
        if self.kernel.program.copies_errors
            && (transfer.fd == libc::STDERR_FILENO || file.is_some_and(is_log))
            && let Ok(bytes) = transfer.gather(REDIRECTED_BYTES_MAX)
        {
            self.kernel.streams.copy_errors(process, bytes);
        }
    }

    pub(super) fn record_output(&mut self, bytes: &[u8]) {
        self.kernel.shared.note_transfer(bytes.len());
        if !self.kernel.observers.own_thread(self.kernel.current) {
            self.kernel.streams.record_sent(self.kernel.shared.clock.now(), bytes);
            self.kernel.storage.files.table().note_message();
        }
    }

    pub(super) fn report(&mut self, bytes: Vec<u8>) -> Action {
        let count = bytes.len();
        self.kernel.shared.charge_file_call();
        self.kernel.streams.report(self.kernel.ids.shown(self.call.process), bytes);
        Action::Return(count as i64)
    }

    pub(super) fn print(&mut self, stream: Outlet, bytes: Vec<u8>) -> Action {
        let count = bytes.len();
        if self.kernel.streams.is_log(stream) {
            self.kernel.shared.charge_file_call();
        } else {
            self.kernel.shared.charge_transfer(count);
        }
        self.kernel.streams.print(self.kernel.shared.clock.now(), stream, bytes);
        Action::Return(count as i64)
    }

    /// Handles a call again once `file` has one of the events, or fails it if it may not wait.
    pub(super) fn retry_when(&mut self, file: File, events: i16, may_wait: bool) -> Result<Action, Errno> {
        if !may_wait {
            return Err(Errno(libc::EAGAIN));
        }
        let side = if events == POLLOUT { Side::Writing } else { Side::Reading };
        let deadline_ns = match file {
            File::Socket(socket) => return Ok(self.wait_on_socket(socket, events, 0)),
            File::Channel(ref channel) => self.channel_deadline(channel, side),
            _ => None,
        };
        Ok(self.call.wait(Until::Retry(Interest { file, events: events | POLLERR | POLLHUP }), deadline_ns))
    }

    /// Ends a wait during which descriptors were closed. In the kernel, a blocked call keeps its open file
    /// even if the descriptor is closed or reused. Passing the call to the kernel now would look up the
    /// descriptor again, and might find a different file.
    pub(super) fn finish_transfer(&mut self, file: &Descriptor) -> Result<Action, Errno> {
        let transfer = Transfer::of(self.call);
        assert!(!transfer.writes && transfer.offset.is_none(), "only a plain read waits for input");
        let identity = |file: &Descriptor| file.metadata().map(|it| (it.dev(), it.ino())).ok();
        if self.descriptor(transfer.fd).is_ok_and(|now| identity(&now) == identity(file)) {
            return Ok(Action::Pass);
        }
        let Data::Buffer { address: buffer, length: capacity } = transfer.data else {
            return Err(Errno(libc::EBADF));
        };
        let mut bytes = vec![0; (capacity as usize).min(INPUT_BYTES_MAX)];
        let count = (&*file.file).read(&mut bytes)?;
        self.call.tracee.write(buffer, &bytes[..count])?;
        Ok(Action::Return(count as i64))
    }
}

/// The wrong end of a pipe never becomes ready. The kernel fails a transfer on it at once, with `EBADF`.
fn can_block(file: &Descriptor) -> bool {
    let flags = file.flags();
    flags & libc::O_NONBLOCK == 0 && flags & libc::O_ACCMODE != libc::O_WRONLY
}

/// The error for a descriptor that should have been a socket.
pub(super) fn not_a_socket(call: &Call, fd: i32) -> Errno {
    super::requests::of_wrong_kind(call, fd, Errno(libc::ENOTSOCK))
}

/// Reads an array of `iovec`.
pub(super) fn vector(tracee: Tracee, address: u64, count: u64) -> Result<Vec<(u64, u64)>, Errno> {
    if count > libc::UIO_MAXIOV as u64 {
        return Err(Errno(libc::EINVAL));
    }
    let bytes = tracee.read(address, 16 * count as usize)?;
    Ok(bytes
        .as_chunks()
        .0
        .iter()
        .map(|&entry| u128::from_le_bytes(entry))
        .map(|it| (it as u64, (it >> 64) as u64))
        .collect())
}

pub(super) fn total(buffers: &[(u64, u64)]) -> usize {
    buffers.iter().fold(0, |sum, &(_, length)| sum.saturating_add(length as usize))
}

/// The bytes in `buffers` after the first `skipped` ones.
pub(super) fn gather_from(
    tracee: Tracee,
    buffers: &[(u64, u64)],
    mut skipped: usize,
    length_max: usize,
) -> Result<Vec<u8>, Errno> {
    let mut bytes = Vec::new();
    let length_max = length_max.min(WRITE_BYTES_MAX);
    for &(address, length) in buffers {
        let start = skipped.min(length as usize);
        skipped -= start;
        let length = (length as usize - start).min(length_max - bytes.len());
        if length > 0 {
            bytes.append(&mut tracee.read(address.wrapping_add(start as u64), length)?);
        }
    }
    Ok(bytes)
}

/// The device numbers of /dev/random and /dev/urandom.
const RANDOM_DEVICES: [u64; 2] = [libc::makedev(1, 8), libc::makedev(1, 9)];
const WRITE_BYTES_MAX: usize = 128 << 20;
const INPUT_BYTES_MAX: usize = 1 << 20;
