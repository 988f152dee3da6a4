//! Reading and writing channels.

use std::rc::Rc;

use libc::{MSG_DONTWAIT, MSG_PEEK, MSG_TRUNC, SOCK_STREAM};

use super::{Action, Call};
use crate::channels::envelopes::Envelope;
use crate::channels::messages::Received;
use crate::channels::{Kind, Request, Side};
use crate::host::socket::Address;
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::calls::control::Control;
use crate::linux::calls::messages::{Message, TRANSFER_BYTES_MAX};
use crate::linux::calls::transfers::{gather_from, has_file_flag, has_flag, needs_socket, offset, total};
use crate::linux::open_files::Channel;
use crate::shared::clock::TICK_NS;

impl Stepper {
    /// The call has already got `done` bytes, or that many messages if it is `recvmmsg`.
    pub(in crate::linux::calls) fn read_channel(
        &mut self,
        call: &Call,
        channel: Rc<Channel>,
        mut done: usize,
    ) -> Result<Action, Errno> {
        let before = done;
        let result = self.check_transfer(call, &channel).and_then(|()| match call.number() {
            libc::SYS_recvmmsg => self.read_messages(call, &channel, &mut done),
            _ => self.read_message(call, &channel, &Message::of(call, 0)?, &mut done),
        });
        let waits = result == Err(Errno::AGAIN) && may_wait(call, &channel);
        if done > before {
            self.shared.charge_read(channel.mailbox_flags(), done - before);
        } else if waits {
            self.shared.clock.spend(TICK_NS);
        } else {
            // A loop that keeps reading nothing is polling, even if it reads the end of a pipe.
            self.shared.charge_poll();
        }
        match result {
            Ok(()) => Ok(Action::Return(done as i64)),
            Err(_) if waits => Ok(self.wait_on_channel(call, channel, Side::Reading, done)),
            Err(_) if done > 0 => end_early(call, done),
            Err(errno) => Err(errno),
        }
    }

    /// The call has already written `done` bytes.
    pub(in crate::linux::calls) fn write_channel(
        &mut self,
        call: &Call,
        channel: Rc<Channel>,
        mut done: usize,
    ) -> Result<Action, Errno> {
        let result = self.check_transfer(call, &channel).and_then(|()| {
            if call.number() == libc::SYS_sendmmsg {
                return self.for_each_message(call, |this, it| this.write_part(call, &channel, it, 0));
            }
            let message = Message::of(call, 0)?;
            done += self.write_part(call, &channel, &message, done)?;
            let is_whole = done >= total(&message.buffers).min(TRANSFER_BYTES_MAX);
            if is_whole { Ok(Action::Return(done as i64)) } else { Err(Errno::AGAIN) }
        });
        if result.is_ok() || done > 0 {
            self.shared.charge_write(channel.mailbox_flags());
        } else {
            self.shared.clock.spend(TICK_NS);
        }
        match result {
            Err(Errno::AGAIN) if may_wait(call, &channel) => {
                Ok(self.wait_on_channel(call, channel, Side::Writing, done))
            }
            Err(_) if done > 0 => Ok(Action::Return(done as i64)),
            result => result,
        }
    }

    /// Writes as much as fits, and raises SIGPIPE where Linux does.
    pub(in crate::linux::calls) fn write_bytes(
        &mut self,
        call: &Call,
        channel: &Channel,
        (bytes, envelope): (&[u8], Envelope),
        done: usize,
    ) -> Result<usize, Errno> {
        let parcels = envelope.parcels.clone();
        let result = channel.table().write(channel.id, bytes, envelope);
        if result.is_err() {
            channel.table().discard(&parcels);
        }
        let is_signalled = match channel.kind {
            Kind::Socket(kind) => kind == SOCK_STREAM && done == 0 && !has_flag(call, libc::MSG_NOSIGNAL),
            _ => true,
        };
        if result == Err(Errno::PIPE) && is_signalled {
            self.raise_sigpipe();
        }
        result
    }

    fn write_part(
        &mut self,
        call: &Call,
        channel: &Channel,
        message: &Message,
        done: usize,
    ) -> Result<usize, Errno> {
        let rest = total(&message.buffers).min(TRANSFER_BYTES_MAX).saturating_sub(done);
        let length = channel.table().relevant_bytes(channel.id, rest);
        let bytes = gather_from(call.tracee, &message.buffers, done, length)?;
        let envelope = match channel.kind {
            Kind::Socket(_) => self.envelope_of(call, channel, message, done == 0)?,
            _ => Envelope::default(),
        };
        self.write_bytes(call, channel, (&bytes, envelope), done)
    }

    fn read_messages(&mut self, call: &Call, channel: &Channel, done: &mut usize) -> Result<(), Errno> {
        let [_, _, count, _, timeout, _] = call.arguments();
        let needs_all = !has_flag(call, libc::MSG_WAITFORONE) && timeout == 0;
        while *done < (count as u32).min(libc::UIO_MAXIOV as u32) as usize {
            let message = Message::of(call, *done as u64)?;
            let mut length = 0;
            match self.read_message(call, channel, &message, &mut length) {
                Err(Errno::AGAIN) if *done > 0 && !needs_all => break,
                result => result?,
            }
            message.store_length(call, length)?;
            *done += 1;
        }
        Ok(())
    }

    /// Fills a message from the offset `done` on. Fails with `EAGAIN` while the call wants more.
    fn read_message(
        &mut self,
        call: &Call,
        channel: &Channel,
        message: &Message,
        done: &mut usize,
    ) -> Result<(), Errno> {
        let capacity = total(&message.buffers).min(TRANSFER_BYTES_MAX);
        let is_socket = matches!(channel.kind, Kind::Socket(_));
        if capacity == 0 && is_socket && !needs_socket(call) {
            return Ok(());
        }
        let peeks = has_flag(call, MSG_PEEK);
        let request =
            Request { capacity: capacity.saturating_sub(*done), peeks, may_wait: may_wait(call, channel) };
        let store = |bytes: &[u8]| message.scatter(call, *done, bytes).map(drop);
        let received = channel.table().read(channel.id, request, store)?;
        *done += received.count + if has_flag(call, MSG_TRUNC) { received.lost_bytes } else { 0 };
        if !is_socket {
            return Ok(());
        }
        let parcels = &received.envelope.parcels;
        let may_get_more = request.may_wait && parcels.is_empty() && channel.events() & libc::POLLIN == 0;
        if may_get_more && *done < wanted_bytes(call, channel).min(capacity) {
            return Err(Errno::AGAIN);
        }
        let result = self.store_envelope(call, channel, message, &received);
        if !peeks {
            channel.table().discard(parcels);
        }
        result
    }

    fn store_envelope(
        &mut self,
        call: &Call,
        socket: &Channel,
        message: &Message,
        received: &Received,
    ) -> Result<(), Errno> {
        if let Some(header) = message.header {
            self.store_controls(call, socket, header, received)?;
        }
        let source = received.source.as_deref().filter(|path| !path.is_empty());
        message.store_source(call, &source.map_or(Address(Vec::new()), Address::unix))
    }

    fn check_transfer(&mut self, call: &Call, channel: &Channel) -> Result<(), Errno> {
        if offset(call).is_some() {
            return Err(Errno(libc::ESPIPE));
        }
        match (channel.kind, has_flag(call, libc::MSG_OOB)) {
            (Kind::Counter | Kind::Pipe(_), _) if needs_socket(call) => Err(Errno(libc::ENOTSOCK)),
            (Kind::Socket(SOCK_STREAM), true) => {
                self.refuse("uses urgent data on a Unix socket", libc::EOPNOTSUPP)
            }
            (_, true) => Err(Errno::OPNOTSUPP),
            (_, false) => Ok(()),
        }
    }
}

/// After a signal, an error or a timeout, a partial transfer is a success.
pub(super) fn end_early(call: &Call, done: usize) -> Result<Action, Errno> {
    if call.number() == libc::SYS_recvmsg {
        Control::write_all(call.tracee, call.arguments()[1], &[], 0)?;
    }
    if matches!(call.number(), libc::SYS_recvmsg | libc::SYS_recvfrom) {
        Message::of(call, 0)?.store_source(call, &Address(Vec::new()))?;
    }
    Ok(Action::Return(done as i64))
}

/// How much a blocking read of a socket waits for.
fn wanted_bytes(call: &Call, socket: &Channel) -> usize {
    if socket.kind != Kind::Socket(SOCK_STREAM) || call.number() == libc::SYS_recvmmsg {
        0
    } else if has_flag(call, libc::MSG_WAITALL) {
        usize::MAX
    } else {
        socket.table().socket(socket.id).number(libc::SO_RCVLOWAT).unwrap_or(0) as usize
    }
}

fn may_wait(call: &Call, channel: &Channel) -> bool {
    !channel.mode().is_nonblocking && !has_flag(call, MSG_DONTWAIT) && !has_file_flag(call, libc::RWF_NOWAIT)
}
