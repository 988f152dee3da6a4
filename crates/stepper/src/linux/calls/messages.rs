//! Sending and receiving on emulated sockets.

use std::mem::offset_of;
use std::rc::Rc;

use libc::{MSG_DONTWAIT, MSG_ERRQUEUE, MSG_PEEK, MSG_TRUNC, MSG_WAITALL, POLLIN, POLLOUT, mmsghdr, msghdr};

use super::control::Control;
use super::transfers::{buffers, gather_from, has_file_flag, has_flag, offset, total, vector};
use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::socket::Address;
use crate::host::sockets::AddressBuffer;
use crate::host::tracee::Errno;
use crate::linux::arch::libc;
use crate::linux::open_files::Socket;
use crate::linux::signals::{Info, RESTART};
use crate::linux::threads::{Until, Wake};
use crate::linux::{Stepper, interfaces};
use crate::net::{Protocol, READ_HANGUP};
use crate::shared::clock::TICK_NS;

/// The arguments of a call that describe one message.
pub(super) struct Message {
    pub(super) buffers: Vec<(u64, u64)>,
    /// The address of its `msghdr`, if it has one.
    pub(super) header: Option<u64>,
}

impl Stepper {
    /// Continues a call whose wait on a socket is over. It has transferred `done` bytes so far.
    pub(super) fn end_socket_wait(
        &mut self,
        call: &Call,
        (socket, done): (Rc<Socket>, usize),
        wake: Wake,
        has_timeout: bool,
    ) -> Result<Action, Errno> {
        match (call.number(), wake) {
            (libc::SYS_close, _) => Ok(self.close_now(call)),
            (libc::SYS_connect, Wake::Ready) => self.connect(call, socket),
            (libc::SYS_accept | libc::SYS_accept4, Wake::Ready) => self.accept_connection(call, socket),
            (libc::SYS_sendfile | libc::SYS_splice, Wake::Ready) => self.copy(call, done),
            (number, Wake::Ready) if WRITES.contains(&number) => self.send(call, socket, done),
            (_, Wake::Ready) => self.receive(call, socket, done),
            // After a signal or a timeout, a partial transfer is a success.
            _ if done > 0 => Ok(Action::Return(done as i64)),
            (libc::SYS_connect, Wake::Timeout) => Err(Errno::INPROGRESS),
            (_, Wake::Timeout) => Err(Errno::AGAIN),
            (_, Wake::Signal) if has_timeout => Err(Errno(libc::EINTR)),
            (_, Wake::Signal) => Err(RESTART),
        }
    }

    pub(super) fn send(&mut self, call: &Call, socket: Rc<Socket>, mut done: usize) -> Result<Action, Errno> {
        self.shared.clock.spend(TICK_NS);
        self.check_flags(call)?;
        let may_wait = may_wait(call, &socket);
        if call.number() == libc::SYS_sendmmsg {
            return match self.for_each_message(call, |this, it| this.send_part(call, &socket, it, 0)) {
                Err(Errno::AGAIN) if may_wait => Ok(self.wait_on_socket(call, socket, POLLOUT, 0)),
                result => result.inspect_err(|&errno| self.note_send_error(call, errno)),
            };
        }
        let message = Message::of(call, 0)?;
        match self.send_part(call, &socket, &message, done) {
            Ok(count) => done += count,
            Err(Errno::AGAIN) if may_wait => {}
            Err(_) if done > 0 => return Ok(Action::Return(done as i64)),
            Err(errno) => {
                self.note_send_error(call, errno);
                return Err(errno);
            }
        }
        let is_partial =
            socket.protocol == Protocol::Tcp && done < total(&message.buffers).min(TRANSFER_BYTES_MAX);
        let is_connecting = done == 0 && socket.events() & POLLOUT == 0;
        if may_wait && (is_partial || is_connecting) {
            return Ok(self.wait_on_socket(call, socket, POLLOUT, done));
        }
        Ok(Action::Return(done as i64))
    }

    pub(super) fn receive(
        &mut self,
        call: &Call,
        socket: Rc<Socket>,
        mut done: usize,
    ) -> Result<Action, Errno> {
        self.check_flags(call).inspect_err(|_| self.shared.charge_poll())?;
        let may_wait = may_wait(call, &socket);
        let message = Message::of(call, 0)?;
        let capacity = total(&message.buffers);
        let is_plain = matches!(call.number(), libc::SYS_read | libc::SYS_readv | libc::SYS_preadv2);
        if capacity == 0 && is_plain {
            self.shared.charge_poll();
            return Ok(Action::Return(0));
        }
        let wants_all = may_wait && socket.protocol == Protocol::Tcp && has_flag(call, MSG_WAITALL);
        let is_open = socket.events() & READ_HANGUP == 0;
        if wants_all
            && has_flag(call, MSG_PEEK)
            && is_open
            && (1..capacity).contains(&socket.status().unread_bytes)
        {
            let mut action = self.wait_on_socket(call, socket, READ_HANGUP, 0);
            if let Action::Wait(wait) = &mut action
                && let Until::Socket { unread_min, .. } = &mut wait.until
            {
                *unread_min = capacity;
            }
            return Ok(action);
        }
        // An error after part of the data is left for the next call.
        if done > 0 && socket.status().unread_bytes == 0 && !is_open {
            return Ok(Action::Return(done as i64));
        }
        let result = if call.number() == libc::SYS_recvmmsg {
            self.for_each_message(call, |this, message| this.receive_part(call, &socket, message, 0))
        } else {
            self.receive_part(call, &socket, &message, done).map(|count| Action::Return(count as i64))
        };
        match result {
            Ok(Action::Return(count @ 1..)) => {
                self.shared.charge_transfer(count as usize);
                done += count as usize;
                if !wants_all
                    || done >= capacity
                    || has_flag(call, MSG_PEEK)
                    || call.number() == libc::SYS_recvmmsg
                {
                    return Ok(Action::Return(done as i64));
                }
            }
            Err(Errno::AGAIN) if may_wait && is_open => self.shared.clock.spend(TICK_NS),
            // A UDP socket that has been shut down.
            Err(Errno::AGAIN) if may_wait => {
                self.shared.charge_poll();
                return Ok(Action::Return(0));
            }
            // A loop that keeps reading nothing is polling, even if it reads the end of a closed connection.
            result => {
                self.shared.charge_poll();
                return result;
            }
        }
        Ok(self.wait_on_socket(call, socket, POLLIN, done))
    }

    /// Sends bytes that have no buffer in the program.
    pub(super) fn send_bytes(&mut self, call: &Call, socket: &Socket, bytes: &[u8]) -> Result<usize, Errno> {
        let result = match socket.protocol {
            Protocol::Tcp => socket.network().send(socket.id, bytes, None),
            Protocol::Udp => {
                socket.network().send_datagram(socket.id, bytes, self.dispatch_of(socket, None, &[])?)
            }
        };
        let count = result.inspect_err(|&errno| self.note_send_error(call, errno))?;
        self.record_output(&bytes[..count]);
        Ok(count)
    }

    /// Sends as much of a message as fits, from the offset `done` on.
    fn send_part(
        &mut self,
        call: &Call,
        socket: &Socket,
        message: &Message,
        done: usize,
    ) -> Result<usize, Errno> {
        let is_stream = socket.protocol == Protocol::Tcp;
        // One more byte lets the network tell a full buffer, or a datagram that is too large.
        let length_max = if is_stream { socket.status().room_bytes } else { u16::MAX.into() } + 1;
        let bytes = gather_from(call.tracee, &message.buffers, done, length_max)?;
        if socket.family == libc::AF_NETLINK {
            for reply in interfaces::answer_netlink(&self.interfaces, &bytes, self.ids.shown(call.process)) {
                socket.network().push(socket.id, reply);
            }
            return Ok(bytes.len());
        }
        let count = if is_stream {
            socket.network().send(socket.id, &bytes, None)?
        } else {
            self.send_datagram(call, socket, message, &bytes)?
        };
        self.record_output(&bytes[..count]);
        Ok(count)
    }

    fn send_datagram(
        &mut self,
        call: &Call,
        socket: &Socket,
        message: &Message,
        bytes: &[u8],
    ) -> Result<usize, Errno> {
        let to = message.destination(call)?.map(|given| socket.decode(&given, true)).transpose()?;
        let controls = message.header.map_or(Ok(Vec::new()), |it| Control::read_all(call.tracee, it))?;
        let mut dispatch = self.dispatch_of(socket, to, &controls)?;
        dispatch.has_more |= has_flag(call, libc::MSG_MORE);
        socket.network().send_datagram(socket.id, bytes, dispatch)
    }

    /// Fills a message from the offset `done` on, and returns the call's result.
    fn receive_part(
        &self,
        call: &Call,
        socket: &Socket,
        message: &Message,
        done: usize,
    ) -> Result<usize, Errno> {
        let capacity = total(&message.buffers).min(TRANSFER_BYTES_MAX) - done;
        let reads_errors = has_flag(call, MSG_ERRQUEUE);
        let (bytes, envelope) = if reads_errors {
            socket.network().receive_refused(socket.id)?
        } else {
            socket.network().receive(socket.id, capacity, has_flag(call, MSG_PEEK))?
        };
        let source = envelope.map(|envelope| envelope.source);
        let discards = has_flag(call, MSG_TRUNC) && socket.protocol == Protocol::Tcp;
        let count = if discards { bytes.len() } else { message.scatter(call, done, &bytes)? };
        if let Some(header) = message.header {
            let mut flags = if count == bytes.len() { 0 } else { MSG_TRUNC };
            let mut controls = envelope.map_or(Ok(Vec::new()), |it| self.controls_of(socket, &it))?;
            if reads_errors {
                flags |= MSG_ERRQUEUE;
                controls.extend(source.map(|source| Control::port_unreachable(socket, source.ip())));
            }
            Control::write_all(call.tracee, header, &controls, flags)?;
        }
        message.store_source(call, &socket.encode(source))?;
        Ok(if has_flag(call, MSG_TRUNC) { bytes.len() } else { count })
    }

    /// Handles the messages of `sendmmsg` or `recvmmsg` up to the first that fails.
    pub(super) fn for_each_message(
        &mut self,
        call: &Call,
        mut transfer: impl FnMut(&mut Self, &Message) -> Result<usize, Errno>,
    ) -> Result<Action, Errno> {
        let count = u64::from(call.arguments()[2] as u32).min(libc::UIO_MAXIOV as u64);
        for index in 0..count {
            let message = Message::of(call, index)?;
            let length = match transfer(self, &message) {
                Ok(length) => length,
                Err(_) if index > 0 => return Ok(Action::Return(index as i64)),
                Err(errno) => return Err(errno),
            };
            message.store_length(call, length)?;
            if length < total(&message.buffers) && call.number() == libc::SYS_sendmmsg {
                return Ok(Action::Return(index as i64 + 1));
            }
        }
        Ok(Action::Return(count as i64))
    }

    fn check_flags(&mut self, call: &Call) -> Result<(), Errno> {
        if offset(call).is_some() {
            Err(Errno(libc::ESPIPE))
        } else if has_flag(call, libc::MSG_OOB) {
            self.refuse("uses urgent TCP data", libc::EOPNOTSUPP)
        } else if has_flag(call, libc::MSG_FASTOPEN) {
            // As with `net.ipv4.tcp_fastopen = 0`.
            Err(Errno(libc::EOPNOTSUPP))
        } else {
            Ok(())
        }
    }

    fn note_send_error(&mut self, call: &Call, errno: Errno) {
        self.shared.charge_poll();
        let is_stream = self.socket_of(call).is_none_or(|socket| socket.protocol == Protocol::Tcp);
        if errno == Errno::PIPE && is_stream && !has_flag(call, libc::MSG_NOSIGNAL) {
            self.raise_sigpipe();
        }
    }

    pub(super) fn raise_sigpipe(&mut self) {
        let id = self.task().process;
        self.post(
            id,
            Some(self.current),
            Info::of_process(libc::SIGPIPE, libc::SI_USER, (id, self.process().user), 0),
        );
    }
}

impl Message {
    pub(super) fn of(call: &Call, index: u64) -> Result<Self, Errno> {
        if !WITH_HEADER.contains(&call.number()) {
            return Ok(Self { buffers: buffers(call)?, header: None });
        }
        let header = call.arguments()[1].wrapping_add(index * size_of::<mmsghdr>() as u64);
        let [address, count] =
            call.tracee.read_words(header.wrapping_add(offset_of!(msghdr, msg_iov) as u64))?;
        Ok(Self { buffers: vector(call.tracee, address, count)?, header: Some(header) })
    }

    pub(super) fn destination(&self, call: &Call) -> Result<Option<Address>, Errno> {
        let [name, length] = match (self.header, call.arguments()) {
            (Some(header), _) => call.tracee.read_words(header)?,
            (None, [.., name, length]) if call.number() == libc::SYS_sendto => [name, length],
            (None, _) => [0, 0],
        };
        Ok(Address::read(call.tracee, name, length)?.filter(|it| !it.0.is_empty()))
    }

    /// Fills the buffers after their first `skipped` bytes, and returns how much has fitted.
    pub(super) fn scatter(&self, call: &Call, mut skipped: usize, bytes: &[u8]) -> Result<usize, Errno> {
        let mut rest = bytes;
        for &(address, length) in &self.buffers {
            let start = skipped.min(length as usize);
            let part;
            (part, rest) = rest.split_at(rest.len().min(length as usize - start));
            skipped -= start;
            if !part.is_empty() {
                call.tracee.write(address.wrapping_add(start as u64), part)?;
            }
        }
        Ok(bytes.len() - rest.len())
    }

    pub(super) fn store_source(&self, call: &Call, source: &Address) -> Result<(), Errno> {
        let name = match (self.header, call.arguments()) {
            (Some(header), _) => {
                (call.tracee.read_words::<1>(header)?[0], header + offset_of!(msghdr, msg_namelen) as u64)
            }
            (None, [.., name, length]) if call.number() == libc::SYS_recvfrom => (name, length),
            (None, _) => (0, 0),
        };
        if name.0 == 0 { Ok(()) } else { AddressBuffer::at(call.tracee, name)?.store(call.tracee, source) }
    }

    /// Stores the result for one message of `sendmmsg` or `recvmmsg`.
    pub(super) fn store_length(&self, call: &Call, length: usize) -> Result<(), Errno> {
        let field = self.header.unwrap_or(0) + offset_of!(mmsghdr, msg_len) as u64;
        call.tracee.write(field, &(length as u32).to_ne_bytes())
    }
}

fn may_wait(call: &Call, socket: &Socket) -> bool {
    socket.is_blocking.get()
        && !has_flag(call, MSG_DONTWAIT | MSG_ERRQUEUE)
        && !has_file_flag(call, libc::RWF_NOWAIT)
}

const WRITES: [i64; 6] = [
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwritev2,
    libc::SYS_sendto,
    libc::SYS_sendmsg,
    libc::SYS_sendmmsg,
];
const WITH_HEADER: [i64; 4] = [libc::SYS_sendmsg, libc::SYS_sendmmsg, libc::SYS_recvmsg, libc::SYS_recvmmsg];
/// As in Linux.
pub(super) const TRANSFER_BYTES_MAX: usize = 0x7fff_f000;
