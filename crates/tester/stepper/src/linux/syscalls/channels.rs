//! The calls that create and configure [`channels`](crate::channels).
//!
//! A channel's placeholder is a file of the same kind. The kernel therefore checks the arguments of the call
//! that creates it, and answers `fstat` and `F_GETFL`.

mod ancillary;
mod fifos;
mod sockets;
mod transfers;

use std::rc::Rc;

use libc::{O_ASYNC, O_DIRECT, O_NONBLOCK, c_int};

use super::transfers::Transfer;
use super::{Action, Call, Syscall};
use crate::capabilities::SYS_RESOURCE;
use crate::channels::{Id, Kind, Mode, Side};
use crate::host::tracee::Errno;
use crate::linux::kernel::arch::libc;
use crate::linux::kernel::open_files::{Channel, File};
use crate::linux::kernel::signals::RESTART;
use crate::linux::kernel::table::commands::{
    F_GETSIG, F_SETSIG, FIOASYNC, FIONBIO, FIONREAD, SIOCATMARK, SIOCOUTQ,
};
use crate::linux::kernel::table::{self, Flag};
use crate::linux::kernel::threads::{Blocked, Until, Wake};

impl Syscall<'_> {
    pub(super) fn channel_of(&self, fd: c_int) -> Option<Rc<Channel>> {
        self.kernel.descriptors.channel(self.call.process, fd)
    }

    pub(super) fn create_counter(&mut self, value: u32, flags: c_int) -> Action {
        self.kernel.shared.charge_file_call();
        if let Some(number @ 0..) = self.kernel.complete(self.call) {
            let is_semaphore = flags & libc::EFD_SEMAPHORE != 0;
            let id = self.kernel.net.channels().create_counter(value, is_semaphore);
            self.install(number as c_int, id, flags);
        }
        Action::Resume
    }

    pub(super) fn create_pipe(&mut self, address: u64, flags: c_int) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if let Some(numbers) = self.complete_pair(address)? {
            let [reader, writer] = self.kernel.net.channels().create_pipe();
            self.install(numbers[0], reader, flags);
            self.install(numbers[1], writer, flags);
        }
        Ok(Action::Resume)
    }

    /// Handles `F_SETFL`, and the commands of `fcntl` that concern SIGIO or a pipe's capacity.
    pub(super) fn control_channel(
        &mut self,
        fd: c_int,
        channel: &Channel,
        command: c_int,
        argument: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let value = argument as c_int;
        match (command, channel.kind) {
            (libc::F_SETFL, Kind::Counter | Kind::Socket(_)) if value & O_DIRECT != 0 => {
                return Err(Errno::INVAL);
            }
            (libc::F_SETFL, _) => {
                channel.change_mode(|mode| {
                    set_flags(mode, value);
                    set_async(mode, fd, value & O_ASYNC != 0);
                });
                return Ok(Action::Pass);
            }
            (libc::F_SETPIPE_SZ | libc::F_GETPIPE_SZ, Kind::Pipe(end)) => {
                if command == libc::F_SETPIPE_SZ {
                    let is_privileged = self.kernel.task().credentials().may(SYS_RESOURCE);
                    channel.table().set_capacity(end, value as u32, is_privileged)?;
                }
                return Ok(Action::Return(channel.table().capacity(end) as i64));
            }
            (F_SETSIG, _) if (0..=64).contains(&value) => channel.change_mode(|mode| mode.signal = value),
            (F_GETSIG, _) => return Ok(Action::Return(channel.mode().signal.into())),
            // The placeholder has the right error.
            _ => return Ok(Action::Pass),
        }
        Ok(Action::Return(0))
    }

    /// Continues a call whose wait on a channel is over.
    pub(super) fn end_channel_wait(
        &mut self,
        Blocked { channel, side, done, .. }: Blocked,
        wake: Wake,
        has_timeout: bool,
    ) -> Result<Action, Errno> {
        match (self.call.number(), wake) {
            (number, _) if table::row(number).has(Flag::Opening) => {
                self.meet_other_end(channel, done as c_int, wake)
            }
            (libc::SYS_connect, Wake::Ready) => self.connect_unix(channel),
            (libc::SYS_accept | libc::SYS_accept4, Wake::Ready) => self.accept_unix(channel),
            (_, Wake::Ready) if side == Side::Writing => {
                self.write_channel(&Transfer::of(self.call), channel, done)
            }
            (_, Wake::Ready) => self.read_channel(&Transfer::of(self.call), channel, done),
            _ if done > 0 => transfers::end_early(&Transfer::of(self.call), done),
            (_, Wake::Timeout) => Err(Errno::AGAIN),
            (_, Wake::Signal) => Err(if has_timeout { Errno::INTR } else { RESTART }),
        }
    }

    /// The deadline for the timeout that a socket may have.
    pub(super) fn channel_deadline(&mut self, channel: &Channel, side: Side) -> Option<u64> {
        let Kind::Socket(_) = channel.kind else { return None };
        let option = if side == Side::Writing { libc::SO_SNDTIMEO } else { libc::SO_RCVTIMEO };
        let value = channel.table().socket(channel.id).options.get(&option).cloned();
        self.timeout_deadline(value)
    }

    fn wait_on_channel(&mut self, channel: Rc<Channel>, side: Side, done: usize) -> Action {
        let deadline_ns = self.channel_deadline(&channel, side);
        let wakes = channel.table().wakes(channel.id, side);
        self.call.wait(Until::Channel(Blocked { channel, side, wakes, done }), deadline_ns)
    }

    /// Runs a call that stores two new descriptors at `address`, and returns them unless it fails.
    fn complete_pair(&mut self, address: u64) -> Result<Option<[c_int; 2]>, Errno> {
        // The kernel can write to a page that the stepper cannot read, which would leave them untracked.
        self.call.tracee.read_words::<1>(address)?;
        if self.kernel.complete(self.call) != Some(0) {
            return Ok(None);
        }
        let [numbers] = self.call.tracee.read_words(address)?;
        Ok(Some([numbers as c_int, (numbers >> 32) as c_int]))
    }

    /// Makes a placeholder stand for a new channel.
    fn install(&mut self, number: c_int, id: Id, flags: c_int) {
        let channel = Channel::hold(&self.kernel.net, id);
        channel.change_mode(|mode| set_flags(mode, flags));
        self.kernel.descriptors.set(self.call.process, number, Some(File::Channel(channel)));
    }
}

/// Handles `ioctl`.
pub(super) fn answer_request(
    call: &Call,
    fd: c_int,
    channel: &Channel,
    request: c_int,
    address: u64,
) -> Result<Action, Errno> {
    let count = match (request, channel.kind) {
        (FIONREAD, _) => channel.table().unread_bytes(channel.id)?,
        (SIOCOUTQ, Kind::Socket(_)) => channel.table().socket(channel.id).charged_bytes,
        (SIOCATMARK, Kind::Socket(libc::SOCK_STREAM)) => {
            channel.table().socket(channel.id).is_at_mark().into()
        }
        (FIONBIO | FIOASYNC, _) => {
            let is_on = call.tracee.read_u32(address)? != 0;
            channel.change_mode(|mode| match request {
                FIONBIO => mode.is_nonblocking = is_on,
                _ => set_async(mode, fd, is_on),
            });
            return Ok(Action::Pass);
        }
        _ => return Ok(Action::Pass),
    };
    call.tracee.write(address, &(count as u32).to_ne_bytes()).map(|()| Action::Return(0))
}

fn set_flags(mode: &mut Mode, flags: c_int) {
    mode.is_nonblocking = flags & O_NONBLOCK != 0;
    mode.is_direct = flags & O_DIRECT != 0;
}

fn set_async(mode: &mut Mode, number: c_int, is_on: bool) {
    mode.async_number = is_on.then_some(mode.async_number.unwrap_or(number));
}
