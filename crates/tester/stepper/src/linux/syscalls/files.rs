//! Duplicating, configuring and closing descriptors.

use std::fs::Metadata;
use std::rc::Rc;

use super::{Action, Syscall, channels};
use crate::host::tracee::Errno;
use crate::linux::kernel::interfaces;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::table::commands::{
    self, FICLONE, FICLONERANGE, FIOASYNC, FIOGETOWN, FIONBIO, FIONREAD, FIOSETOWN, FS_IOC_FSSETXATTR,
    FS_IOC_SETFLAGS, SIOCATMARK, SIOCGPGRP, SIOCSPGRP,
};
use crate::linux::kernel::threads::{Interest, Until};
use crate::net::{DRAINED, Protocol, State};
use crate::shared::clock::SECOND_NS;
use crate::shared::costs::Price;
use crate::sys::Descriptor;

impl Syscall<'_> {
    /// The open file behind one of the caller's descriptors.
    pub(super) fn file(&mut self, number: i32) -> Result<File, Errno> {
        let emulated = self.kernel.descriptors.emulated(self.call.process, number).cloned();
        emulated.map_or_else(|| self.descriptor(number).map(File::Kernel), Ok)
    }

    /// Duplicates one of the caller's descriptors.
    pub(crate) fn descriptor(&mut self, number: i32) -> Result<Descriptor, Errno> {
        if let Some(file) = self.kernel.descriptors.fetched(self.call.process, number) {
            return Ok(file.clone());
        }
        let file = self.kernel.interceptor.fetch(self.call, number).inspect_err(|&Errno(errno)| {
            if errno != libc::EBADF {
                self.kernel
                    .fail(format!("cannot access its files: {}", std::io::Error::from_raw_os_error(errno)));
            }
        })?;
        // The calls on a descriptor that has a duplicate are observable.
        if let Some(metadata) = file.metadata().ok().filter(Metadata::is_file)
            && !self.kernel.storage.files.table().is_in_store(file.real_path())
        {
            self.kernel.withhold(&metadata);
        }
        self.kernel.descriptors.add_fetched(self.call.process, number, file.clone());
        Ok(file)
    }

    pub(super) fn file_of(&mut self, fd: i32) -> Result<(Descriptor, Metadata), Errno> {
        let file = self.descriptor(fd).inspect_err(|_| self.kernel.shared.charge_poll())?;
        let metadata = file.metadata().map_err(|_| Errno(libc::EIO))?;
        Ok((file, metadata))
    }

    /// With `SO_LINGER`, the last `close` of a socket waits until its data has been acknowledged.
    pub(super) fn close(&mut self, fd: i32) -> Action {
        if self.kernel.descriptors.is_unused(self.call.process, fd) {
            self.kernel.shared.add_file_backlog(Price::Trivial);
            return Action::Resume;
        }
        self.kernel.shared.charge_file_call();
        if let Some(socket) = self.socket_of(fd).filter(|socket| Rc::strong_count(socket) == 2)
            && let Some(seconds @ 1..) = socket.linger_seconds()
        {
            let deadline_ns = self.deadline_after(u64::from(seconds) * SECOND_NS);
            let interest = Interest { file: File::Socket(socket), events: DRAINED };
            return self.call.wait(Until::Socket { interest, done: 0, unread_min: 0 }, deadline_ns);
        }
        self.close_now(fd)
    }

    pub(super) fn close_now(&mut self, fd: i32) -> Action {
        self.kernel.descriptors.set(self.call.process, fd, None);
        self.kernel.forget_files(self.call.process, fd as u32..=fd as u32);
        Action::Resume
    }

    pub(super) fn close_range(&mut self, first: u32, last: u32, flags: u32) -> Action {
        self.kernel.shared.charge_file_call();
        if flags & libc::CLOSE_RANGE_CLOEXEC != 0 {
            return Action::Pass;
        }
        // An older kernel lacks the call.
        if self.kernel.complete(self.call) == Some(0) {
            self.kernel.descriptors.close(self.call.process, first..=last);
            self.kernel.forget_files(self.call.process, first..=last);
        }
        Action::Resume
    }

    /// Handles `dup` and its variants. Some of them choose the `new` number.
    pub(super) fn duplicate_descriptor(&mut self, old: i32, new: Option<i32>) -> Action {
        self.kernel.shared.charge_file_call();
        if let Some(new) = new {
            self.kernel.forget_files(self.call.process, new as u32..=new as u32);
        }
        let file = self.kernel.descriptors.emulated(self.call.process, old).cloned();
        let awaited = self.process_behind(old).ok();
        if (file.is_some()
            || awaited.is_some()
            || new.is_none() && self.kernel.inode_at(self.call.process, old).is_some()
            || new.is_some_and(|new| self.kernel.descriptors.emulated(self.call.process, new).is_some()))
            && let Some(number @ 0..) = self.kernel.complete(self.call)
        {
            self.kernel.descriptors.note_new(self.call.process, number as i32);
            self.kernel.descriptors.set(self.call.process, number as i32, file);
            if let Some(id) = awaited {
                self.kernel.descriptors.add_pidfd(self.call.process, number as i32, id);
            }
        }
        Action::Resume
    }

    /// Handles the commands of `fcntl` at which a thread stops.
    pub(super) fn control_file(&mut self, fd: i32, command: i32, argument: u64) -> Result<Action, Errno> {
        match (command, self.channel_of(fd)) {
            (libc::F_DUPFD | libc::F_DUPFD_CLOEXEC, _) => Ok(self.duplicate_descriptor(fd, None)),
            _ if commands::OF_LOCKS.contains(&command) => self.lock_range(fd, command, argument),
            _ if commands::OF_OWNERS.contains(&command) => self.control_owner(fd, command, argument),
            (_, Some(channel)) => self.control_channel(fd, &channel, command, argument),
            (libc::F_SETFL, None) => {
                self.kernel.shared.charge_file_call();
                let Some(socket) = self.socket_of(fd) else { return Ok(Action::Pass) };
                let flags = argument as i32;
                if flags & libc::O_ASYNC != 0 {
                    return self.refuse("asks for SIGIO on a network socket", libc::EINVAL);
                }
                socket.is_blocking.set(flags & libc::O_NONBLOCK == 0);
                Ok(Action::Pass)
            }
            _ => {
                self.kernel.shared.charge_file_call();
                Ok(Action::Pass)
            }
        }
    }

    /// Handles the requests of `ioctl` at which a thread stops.
    pub(super) fn control_device(&mut self, fd: i32, request: i32, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if let Some(end) = self.terminal_of(fd) {
            return self.control_terminal(&end, request, address);
        }
        if interfaces::REQUESTS.contains(&request) {
            return interfaces::answer_request(&self.kernel.interfaces, self.call.tracee, request, address)
                .map(|()| Action::Return(0));
        }
        if !commands::REQUESTS.contains(&request) {
            // The filter for terminals stops at every request.
            return Ok(Action::Pass);
        }
        if matches!(request, FICLONE | FICLONERANGE | FS_IOC_SETFLAGS | FS_IOC_FSSETXATTR) {
            // The table would not see these changes, and other hosts may share the real file.
            return Err(Errno::OPNOTSUPP);
        }
        if matches!(request, FIOSETOWN | SIOCSPGRP | FIOGETOWN | SIOCGPGRP) {
            return self.control_socket_owner(fd, address, matches!(request, FIOSETOWN | SIOCSPGRP));
        }
        if let Some(channel) = self.channel_of(fd) {
            return channels::answer_request(self.call, fd, &channel, request, address);
        }
        let Some(socket) = self.socket_of(fd) else {
            return if request == FIONREAD { self.count_event_bytes(fd, address) } else { Ok(Action::Pass) };
        };
        let status = socket.status();
        let count = match request {
            FIONBIO => {
                socket.is_blocking.set(self.call.tracee.read_u32(address)? == 0);
                return Ok(Action::Pass);
            }
            FIOASYNC => return Ok(Action::Pass),
            SIOCATMARK if socket.protocol == Protocol::Udp => return Err(Errno(libc::ENOTTY)),
            SIOCATMARK => (status.mark == Some(0)).into(),
            _ if status.state == State::Listen => return Err(Errno::INVAL),
            FIONREAD => status.unread_bytes,
            _ => status.unacknowledged_bytes,
        };
        self.call.tracee.write(address, &(count as u32).to_ne_bytes()).map(|()| Action::Return(0))
    }
}
