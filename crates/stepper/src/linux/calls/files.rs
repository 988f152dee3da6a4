//! Duplicating and closing descriptors.

use std::fs::{self, Metadata};
use std::ops::RangeBounds;
use std::rc::Rc;

use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::arch::libc;
use crate::linux::open_files::File;
use crate::linux::table::commands;
use crate::linux::threads::{Interest, Until};
use crate::net::DRAINED;
use crate::shared::clock::SECOND_NS;
use crate::sys::Descriptor;

impl Stepper {
    /// The open file behind one of the caller's descriptors.
    pub(super) fn file(&mut self, call: &Call, number: i32) -> Result<File, Errno> {
        let emulated = self.descriptors.emulated(call.process, number).cloned();
        emulated.map_or_else(|| self.descriptor(call, number).map(File::Kernel), Ok)
    }

    /// Duplicates one of the caller's descriptors.
    pub(in crate::linux) fn descriptor(&mut self, call: &Call, number: i32) -> Result<Descriptor, Errno> {
        if let Some(file) = self.descriptors.fetched(call.process, number) {
            return Ok(file.clone());
        }
        let file = self.host.fetch(call, number).inspect_err(|&Errno(errno)| {
            if errno != libc::EBADF {
                self.fail(format!("cannot access its files: {}", std::io::Error::from_raw_os_error(errno)));
            }
        })?;
        self.descriptors.add_fetched(call.process, number, file.clone());
        Ok(file)
    }

    /// Drops the duplicates of descriptors that a process closes.
    pub(in crate::linux) fn forget_files(&mut self, process: Tracee, numbers: impl RangeBounds<u32>) {
        self.storage.note_closing(self.ids.shown(process), &numbers);
        self.descriptors.forget(process, numbers);
        self.touch_files();
        self.progress.changes += 1;
    }

    /// The descriptors of all processes.
    pub(in crate::linux) fn open_files(&self) -> impl Iterator<Item = (Tracee, i32)> {
        self.processes.tracees().flat_map(|process| {
            let entries = fs::read_dir(process.proc_path("fd")).into_iter().flatten();
            entries.filter_map(move |entry| Some((process, entry.ok()?.file_name().to_str()?.parse().ok()?)))
        })
    }

    pub(super) fn file_of(&mut self, call: &Call) -> Result<(Descriptor, Metadata), Errno> {
        let file =
            self.descriptor(call, call.arguments()[0] as i32).inspect_err(|_| self.shared.charge_poll())?;
        let metadata = file.metadata().map_err(|_| Errno(libc::EIO))?;
        Ok((file, metadata))
    }

    /// With `SO_LINGER`, the last `close` of a socket waits until its data has been acknowledged.
    pub(super) fn close(&mut self, call: &Call) -> Action {
        self.shared.charge_file_call();
        if call.number() == libc::SYS_close
            && let Some(socket) = self.socket_of(call).filter(|socket| Rc::strong_count(socket) == 2)
            && let Some(seconds @ 1..) = socket.linger_seconds()
        {
            let deadline_ns = self.deadline_after(u64::from(seconds) * SECOND_NS);
            let interest = Interest { file: File::Socket(socket), events: DRAINED };
            return call.wait(Until::Socket { interest, done: 0, unread_min: 0 }, deadline_ns);
        }
        self.close_now(call)
    }

    pub(super) fn close_now(&mut self, call: &Call) -> Action {
        let [first, second, flags, ..] = call.arguments().map(|argument| argument as u32);
        let is_range = call.number() == libc::SYS_close_range;
        if is_range && flags & libc::CLOSE_RANGE_CLOEXEC != 0 {
            return Action::Pass;
        } else if is_range {
            // An older kernel lacks the call.
            if self.complete(call) != Some(0) {
                return Action::Resume;
            }
            self.descriptors.close(call.process, first..=second);
        } else {
            self.descriptors.set(call.process, first as i32, None);
        }
        self.forget_files(call.process, first..=if is_range { second } else { first });
        Action::Resume
    }

    /// Handles `dup` and its variants.
    pub(super) fn duplicate_descriptor(&mut self, call: &Call) -> Action {
        self.shared.charge_file_call();
        let [old, new, ..] = call.arguments().map(|argument| argument as i32);
        let replaces = matches!(call.number(), libc::SYS_dup2 | libc::SYS_dup3);
        if replaces {
            self.forget_files(call.process, new as u32..=new as u32);
        }
        let file = self.descriptors.emulated(call.process, old).cloned();
        let awaited = self.process_behind(old).ok();
        if (file.is_some()
            || awaited.is_some()
            || replaces && self.descriptors.emulated(call.process, new).is_some())
            && let Some(number @ 0..) = self.complete(call)
        {
            self.descriptors.set(call.process, number as i32, file);
            if let Some(id) = awaited {
                self.descriptors.add_pidfd(call.process, number as i32, id);
            }
        }
        Action::Resume
    }

    /// Handles the commands of `fcntl` at which a thread stops.
    pub(super) fn control_file(&mut self, call: &Call) -> Result<Action, Errno> {
        let [_, command, flags, ..] = call.arguments().map(|argument| argument as i32);
        match (command, self.channel_of(call)) {
            (libc::F_DUPFD | libc::F_DUPFD_CLOEXEC, _) => Ok(self.duplicate_descriptor(call)),
            _ if commands::OF_LOCKS.contains(&command) => self.lock(call),
            (_, Some(channel)) => self.control_channel(call, &channel),
            (libc::F_SETFL, None) => {
                self.shared.charge_file_call();
                let Some(socket) = self.socket_of(call) else { return Ok(Action::Pass) };
                if flags & libc::O_ASYNC != 0 {
                    return self.refuse("asks for SIGIO on a network socket", libc::EINVAL);
                }
                socket.is_blocking.set(flags & libc::O_NONBLOCK == 0);
                Ok(Action::Pass)
            }
            _ if commands::OF_CHANNELS.contains(&command) => {
                self.shared.charge_file_call();
                Ok(Action::Pass)
            }
            _ => self.control_owner(call),
        }
    }
}
