//! Reading and writing channels.

use std::rc::Rc;

use libc::{MSG_DONTWAIT, MSG_OOB, MSG_PEEK, MSG_TRUNC, SOCK_STREAM};

use super::Action;
use crate::channels::envelopes::Envelope;
use crate::channels::messages::Received;
use crate::channels::{Kind, Request, Side};
use crate::host::socket::Address;
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::Channel;
use crate::linux::syscalls::Syscall;
use crate::linux::syscalls::control::Control;
use crate::linux::syscalls::messages::{Message, TRANSFER_BYTES_MAX};
use crate::linux::syscalls::transfers::{Data, Transfer, gather_from, total};
use crate::shared::clock::TICK_NS;

impl Syscall<'_> {
    /// The call has already got `done` bytes, or that many messages if it is `recvmmsg`.
    pub(in crate::linux::syscalls) fn read_channel(
        &mut self,
        transfer: &Transfer<'_>,
        channel: Rc<Channel>,
        mut done: usize,
    ) -> Result<Action, Errno> {
        assert!(!transfer.writes);
        let before = done;
        let result = check_transfer(transfer, &channel).and_then(|()| match transfer.data {
            Data::Messages { count, has_timeout, .. } => {
                self.read_messages(transfer, &channel, count, has_timeout, &mut done)
            }
            _ => self.read_message(transfer, &channel, &Message::of(transfer, 0)?, &mut done),
        });
        let waits = result == Err(Errno::AGAIN) && may_wait(transfer, &channel);
        if done > before {
            self.kernel.shared.charge_read(channel.mailbox_flags(), done - before);
        } else if waits {
            self.kernel.shared.clock.spend(TICK_NS);
        } else {
            // A loop that keeps reading nothing is polling, even if it reads the end of a pipe.
            self.kernel.shared.charge_poll();
        }
        match result {
            Ok(()) => Ok(Action::Return(done as i64)),
            Err(_) if waits => Ok(self.wait_on_channel(channel, Side::Reading, done)),
            Err(_) if done > 0 => end_early(transfer, done),
            Err(errno) => Err(errno),
        }
    }

    /// The call has already written `done` bytes.
    pub(in crate::linux::syscalls) fn write_channel(
        &mut self,
        transfer: &Transfer<'_>,
        channel: Rc<Channel>,
        mut done: usize,
    ) -> Result<Action, Errno> {
        assert!(transfer.writes);
        let result = check_transfer(transfer, &channel).and_then(|()| {
            if transfer.is_batch() {
                return self
                    .for_each_message(transfer, |this, it| this.write_part(transfer, &channel, it, 0));
            }
            let message = Message::of(transfer, 0)?;
            done += self.write_part(transfer, &channel, &message, done)?;
            let is_whole = done >= total(&message.buffers).min(TRANSFER_BYTES_MAX);
            if is_whole { Ok(Action::Return(done as i64)) } else { Err(Errno::AGAIN) }
        });
        if result.is_ok() || done > 0 {
            self.kernel.shared.charge_write(channel.mailbox_flags());
        } else {
            self.kernel.shared.clock.spend(TICK_NS);
        }
        match result {
            Err(Errno::AGAIN) if may_wait(transfer, &channel) => {
                Ok(self.wait_on_channel(channel, Side::Writing, done))
            }
            Err(_) if done > 0 => Ok(Action::Return(done as i64)),
            result => result,
        }
    }

    /// Writes as much as fits, and raises SIGPIPE where Linux does.
    pub(in crate::linux::syscalls) fn write_bytes(
        &mut self,
        channel: &Channel,
        (bytes, envelope): (&[u8], Envelope),
        flags: i32,
        done: usize,
    ) -> Result<usize, Errno> {
        let parcels = envelope.parcels.clone();
        let result = channel.table().write(channel.id, bytes, envelope);
        if result.is_err() {
            channel.table().discard(&parcels);
        }
        let is_signalled = match channel.kind {
            Kind::Socket(kind) => kind == SOCK_STREAM && done == 0 && flags & libc::MSG_NOSIGNAL == 0,
            _ => true,
        };
        if result == Err(Errno::PIPE) && is_signalled {
            self.raise_sigpipe();
        }
        result
    }

    fn write_part(
        &mut self,
        transfer: &Transfer<'_>,
        channel: &Channel,
        message: &Message,
        done: usize,
    ) -> Result<usize, Errno> {
        let rest = total(&message.buffers).min(TRANSFER_BYTES_MAX).saturating_sub(done);
        let length = channel.table().relevant_bytes(channel.id, rest);
        let bytes = gather_from(transfer.call.tracee, &message.buffers, done, length)?;
        let envelope = match channel.kind {
            Kind::Socket(_) => self.envelope_of(transfer, channel, message, done == 0)?,
            _ => Envelope::default(),
        };
        let is_urgent = transfer.has_flag(MSG_OOB) && length == rest;
        self.write_bytes(channel, (&bytes, Envelope { is_urgent, ..envelope }), transfer.flags, done)
    }

    fn read_messages(
        &mut self,
        transfer: &Transfer<'_>,
        channel: &Channel,
        count: u32,
        has_timeout: bool,
        done: &mut usize,
    ) -> Result<(), Errno> {
        let needs_all = !transfer.has_flag(libc::MSG_WAITFORONE) && !has_timeout;
        while *done < count as usize {
            let message = Message::of(transfer, *done as u32)?;
            let mut length = 0;
            match self.read_message(transfer, channel, &message, &mut length) {
                Err(Errno::AGAIN) if *done > 0 && !needs_all => break,
                result => result?,
            }
            message.store_length(transfer, length)?;
            *done += 1;
        }
        Ok(())
    }

    /// Fills a message from the offset `done` on. Fails with `EAGAIN` while the call wants more.
    fn read_message(
        &mut self,
        transfer: &Transfer<'_>,
        channel: &Channel,
        message: &Message,
        done: &mut usize,
    ) -> Result<(), Errno> {
        let capacity = total(&message.buffers).min(TRANSFER_BYTES_MAX);
        let is_socket = matches!(channel.kind, Kind::Socket(_));
        if capacity == 0 && is_socket && !transfer.needs_socket {
            return Ok(());
        }
        let peeks = transfer.has_flag(MSG_PEEK);
        let request = Request {
            capacity: capacity.saturating_sub(*done),
            peeks,
            may_wait: may_wait(transfer, channel),
        };
        let store = |bytes: &[u8]| message.scatter(transfer, *done, bytes).map(drop);
        let received = if transfer.has_flag(MSG_OOB) {
            channel.table().read_urgent(channel.id, peeks, store)?
        } else {
            channel.table().read(channel.id, request, store)?
        };
        *done += received.count + if transfer.has_flag(MSG_TRUNC) { received.lost_bytes } else { 0 };
        if !is_socket {
            return Ok(());
        }
        let parcels = &received.envelope.parcels;
        let may_get_more = request.may_wait && parcels.is_empty() && channel.events() & libc::POLLIN == 0;
        if may_get_more && *done < wanted_bytes(transfer, channel).min(capacity) {
            return Err(Errno::AGAIN);
        }
        let result = self.store_envelope(transfer, channel, message, &received);
        if !peeks {
            channel.table().discard(parcels);
        }
        result
    }

    fn store_envelope(
        &mut self,
        transfer: &Transfer<'_>,
        socket: &Channel,
        message: &Message,
        received: &Received,
    ) -> Result<(), Errno> {
        if let Some(header) = message.header {
            self.store_controls(transfer, socket, header, received)?;
        }
        let source = received.source.as_deref().filter(|path| !path.is_empty());
        message.store_source(transfer, &source.map_or(Address(Vec::new()), Address::unix))
    }
}

fn check_transfer(transfer: &Transfer<'_>, channel: &Channel) -> Result<(), Errno> {
    match channel.kind {
        _ if transfer.offset.is_some() => Err(Errno(libc::ESPIPE)),
        Kind::Counter | Kind::Pipe(_) if transfer.needs_socket => Err(Errno(libc::ENOTSOCK)),
        kind if kind != Kind::Socket(SOCK_STREAM) && transfer.has_flag(MSG_OOB) => Err(Errno::OPNOTSUPP),
        _ => Ok(()),
    }
}

/// After a signal, an error or a timeout, a partial transfer is a success.
pub(super) fn end_early(transfer: &Transfer<'_>, done: usize) -> Result<Action, Errno> {
    if !transfer.writes
        && let Data::Message { header } = transfer.data
    {
        Control::write_all(transfer.call.tracee, header, &[], 0)?;
    }
    if !transfer.writes && transfer.needs_socket && !transfer.is_batch() {
        Message::of(transfer, 0)?.store_source(transfer, &Address(Vec::new()))?;
    }
    Ok(Action::Return(done as i64))
}

/// How much a blocking read of a socket waits for.
fn wanted_bytes(transfer: &Transfer<'_>, socket: &Channel) -> usize {
    if socket.kind != Kind::Socket(SOCK_STREAM) || transfer.is_batch() {
        0
    } else if transfer.has_flag(libc::MSG_WAITALL) {
        usize::MAX
    } else {
        socket.table().socket(socket.id).number(libc::SO_RCVLOWAT).unwrap_or(0) as usize
    }
}

fn may_wait(transfer: &Transfer<'_>, channel: &Channel) -> bool {
    !channel.mode().is_nonblocking
        && !transfer.has_flag(MSG_DONTWAIT)
        && !transfer.has_file_flag(libc::RWF_NOWAIT)
}
