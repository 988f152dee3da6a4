//! Opening a pipe by its name, or through /proc.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::rc::Rc;
use std::{fs, io};

use libc::{O_ACCMODE, O_NONBLOCK, O_WRONLY, c_int};

use super::{Action, set_flags};
use crate::channels::{Kind, Name, Side};
use crate::host::paths::Target;
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::{Channel, File};
use crate::linux::kernel::signals::RESTART;
use crate::linux::kernel::threads::Wake;
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::syscalls::{Syscall, opening, proc};

impl Syscall<'_> {
    /// The placeholder is opened before the wait, since the name may be gone after it. Linux too reserves the
    /// descriptor first.
    pub(in crate::linux::syscalls) fn open_fifo(
        &mut self,
        name: Name,
        real: &Path,
        flags: c_int,
    ) -> Result<Action, Errno> {
        let only_writes = flags & O_ACCMODE == O_WRONLY;
        if only_writes && flags & O_NONBLOCK != 0 && !self.kernel.net.channels().has_reader(&name) {
            return Err(Errno(libc::ENXIO));
        }
        let open_reader = || fs::File::options().read(true).custom_flags(O_NONBLOCK).open(real);
        let _reader = only_writes.then(open_reader).transpose()?;
        let number = self.open_instead(real, flags | O_NONBLOCK)?;
        if flags & O_NONBLOCK == 0 {
            self.kernel.try_inject(
                self.call.tracee,
                libc::SYS_fcntl,
                &[number as u64, libc::F_SETFL as u64, flags as u64],
            );
        }
        let id = self.kernel.net.channels().open_fifo(name, flags);
        let channel = Channel::hold(&self.kernel.net, id);
        channel.change_mode(|mode| set_flags(mode, flags));
        self.kernel.descriptors.reserve(self.call.process, number as c_int, id);
        self.meet_other_end(channel, number as c_int, Wake::Ready)
    }

    /// Lets the kernel open one of the machine's files. That may be a link in /proc to a pipe's placeholder.
    pub(in crate::linux::syscalls) fn pass_opening(
        &mut self,
        targets: Vec<Target>,
        flags: c_int,
    ) -> Result<Action, Errno> {
        let linked =
            proc::linked_descriptor(self.call, &targets[0].file.real).filter(|_| flags & libc::O_PATH == 0);
        let channel = linked.and_then(|(owner, number)| self.kernel.descriptors.channel(owner, number));
        let changes = flags & O_ACCMODE != libc::O_RDONLY || flags & libc::O_TRUNC != 0;
        if (targets[0].file.is_writable || !changes)
            && let Some(number) = self.open_across_commands(&targets[0].file.real, flags)?
        {
            if let Some(Kind::Pipe(end)) = channel.as_ref().map(|it| it.kind) {
                let id = self.kernel.net.channels().reopen_pipe(end, flags);
                self.install(number, id, flags);
            }
            return Ok(Action::Return(number.into()));
        }
        let action = self.pass_with(targets)?;
        if let (Action::Resume, Some(Kind::Pipe(end))) = (&action, channel.as_ref().map(|it| it.kind)) {
            let result = self.kernel.complete(self.call);
            self.kernel.interceptor.finish(self.call.tracee);
            if let Some(number @ 0..) = result {
                let id = self.kernel.net.channels().reopen_pipe(end, flags);
                self.install(number as c_int, id, flags);
            }
        }
        Ok(action)
    }

    pub(super) fn meet_other_end(
        &mut self,
        channel: Rc<Channel>,
        number: c_int,
        wake: Wake,
    ) -> Result<Action, Errno> {
        let Kind::Pipe(end) = channel.kind else { unreachable!("only a pipe is opened") };
        let is_reserved = self.kernel.descriptors.is_reserved(self.call.process, number, channel.id);
        if channel.mode().is_nonblocking || channel.table().has_met(end) {
            let number = if is_reserved { number } else { self.replace_placeholder(end.reads)? };
            self.kernel.descriptors.set(self.call.process, number, Some(File::Channel(channel)));
            return Ok(Action::Return(number.into()));
        } else if wake == Wake::Ready {
            return Ok(self.wait_on_channel(channel, Side::Reading, number as usize));
        }
        if is_reserved {
            self.kernel.try_inject(self.call.tracee, libc::SYS_close, &[number as u64]);
            self.kernel.forget_files(self.call.process, number as u32..=number as u32);
        }
        Err(RESTART)
    }

    /// Another thread has closed the placeholder during the wait. The new one is a pipe without a name.
    fn replace_placeholder(&mut self, reads: bool) -> Result<c_int, Errno> {
        let (reader, writer) = io::pipe()?;
        let file = if reads { reader.as_raw_fd() } else { writer.as_raw_fd() };
        let closes_on_exec = opening::flags_and_mode(self.call).0 & libc::O_CLOEXEC != 0;
        self.give_lowest(file, closes_on_exec).map_err(|error| {
            log::debug!("stepper: placeholder not replaced: {error}");
            if let TraceError::Call { errno, .. } = error { errno } else { Errno(libc::EMFILE) }
        })
    }
}
