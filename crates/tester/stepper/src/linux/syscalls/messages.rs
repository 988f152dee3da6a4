//! Sending and receiving on emulated sockets.

use std::mem::offset_of;
use std::rc::Rc;

use libc::{
    MSG_DONTWAIT, MSG_ERRQUEUE, MSG_OOB, MSG_PEEK, MSG_TRUNC, MSG_WAITALL, POLLIN, POLLOUT, mmsghdr, msghdr,
};

use super::control::Control;
use super::transfers::{Data, Transfer, gather_from, total, vector};
use super::{Action, Syscall};
use crate::host::ProcessIds as _;
use crate::host::socket::Address;
use crate::host::sockets::AddressBuffer;
use crate::host::tracee::Errno;
use crate::linux::kernel::arch::libc;
use crate::linux::kernel::interfaces;
use crate::linux::kernel::network_stack::Target;
use crate::linux::kernel::open_files::Socket;
use crate::linux::kernel::signals::{Info, RESTART};
use crate::linux::kernel::threads::{Until, Wake};
use crate::linux::kernel::waits::AwaitedSend;
use crate::net::{Protocol, READ_HANGUP, URGENT};
use crate::shared::clock::TICK_NS;

/// The arguments of a call that describe one message.
pub(super) struct Message {
    pub(super) buffers: Vec<(u64, u64)>,
    /// The address of its `msghdr`, if it has one.
    pub(super) header: Option<u64>,
}

impl Syscall<'_> {
    /// Continues a call whose wait on a socket is over. It has transferred `done` bytes so far.
    pub(super) fn end_socket_wait(
        &mut self,
        (socket, done): (Rc<Socket>, usize),
        wake: Wake,
        has_timeout: bool,
    ) -> Result<Action, Errno> {
        match (self.call.number(), wake) {
            (libc::SYS_close, _) => Ok(self.close_now(self.call.fd())),
            (libc::SYS_connect, Wake::Ready) => self.connect(socket),
            (libc::SYS_accept | libc::SYS_accept4, Wake::Ready) => self.accept_connection(socket),
            (libc::SYS_sendfile | libc::SYS_splice | libc::SYS_copy_file_range, Wake::Ready) => {
                self.copy(done)
            }
            (_, Wake::Ready) => match Transfer::of(self.call) {
                transfer if transfer.writes => self.send(&transfer, socket, done),
                transfer => self.receive(&transfer, socket, done),
            },
            // After a signal or a timeout, a partial transfer is a success.
            _ if done > 0 => Ok(Action::Return(done as i64)),
            (libc::SYS_connect, Wake::Timeout) => Err(Errno::INPROGRESS),
            (_, Wake::Timeout) => Err(Errno::AGAIN),
            (_, Wake::Signal) if has_timeout => Err(Errno(libc::EINTR)),
            (_, Wake::Signal) => Err(RESTART),
        }
    }

    /// Ends the step if this is the send that [`Stepper::step_to_call`](crate::Stepper::step_to_call) awaits.
    pub(super) fn stalls_before_send(&mut self, transfer: &Transfer<'_>) -> bool {
        let Some(awaited) = &mut self.kernel.progress.awaited_send else { return false };
        let start = Message::of(transfer, 0)
            .and_then(|it| gather_from(transfer.call.tracee, &it.buffers, 0, AwaitedSend::BYTES));
        if !start.is_ok_and(|bytes| awaited.is_reached(&bytes)) {
            return false;
        }
        let caller = Some(self.kernel.task().id);
        let progress = &mut self.kernel.progress;
        (progress.awaited_send, progress.caller, progress.step_end_ns) = (None, caller, 0);
        self.kernel.shared.stall(TICK_NS..2 * TICK_NS);
        true
    }

    pub(super) fn send(
        &mut self,
        transfer: &Transfer<'_>,
        socket: Rc<Socket>,
        mut done: usize,
    ) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        check_flags(transfer, &socket)?;
        let may_wait = may_wait(transfer, &socket);
        if transfer.is_batch() {
            return match self.for_each_message(transfer, |this, it| this.send_part(transfer, &socket, it, 0))
            {
                Err(Errno::AGAIN) if may_wait => Ok(self.wait_on_socket(socket, POLLOUT, 0)),
                result => result.inspect_err(|&errno| {
                    self.note_send_error(transfer.fd, transfer.flags, errno);
                }),
            };
        }
        let message = Message::of(transfer, 0)?;
        match self.send_part(transfer, &socket, &message, done) {
            Ok(count) => done += count,
            Err(Errno::AGAIN) if may_wait => {}
            Err(_) if done > 0 => return Ok(Action::Return(done as i64)),
            Err(errno) => {
                self.note_send_error(transfer.fd, transfer.flags, errno);
                return Err(errno);
            }
        }
        let is_partial =
            socket.protocol == Protocol::Tcp && done < total(&message.buffers).min(TRANSFER_BYTES_MAX);
        let is_connecting = done == 0 && socket.events() & POLLOUT == 0;
        if may_wait && (is_partial || is_connecting) {
            return Ok(self.wait_on_socket(socket, POLLOUT, done));
        }
        Ok(Action::Return(done as i64))
    }

    pub(super) fn receive(
        &mut self,
        transfer: &Transfer<'_>,
        socket: Rc<Socket>,
        mut done: usize,
    ) -> Result<Action, Errno> {
        check_flags(transfer, &socket).inspect_err(|_| self.kernel.shared.charge_poll())?;
        let may_wait = may_wait(transfer, &socket);
        let message = Message::of(transfer, 0)?;
        let capacity = total(&message.buffers);
        if capacity == 0 && !transfer.needs_socket {
            self.kernel.shared.charge_poll();
            return Ok(Action::Return(0));
        }
        if socket.protocol == Protocol::Tcp
            && let Some(result) = self.receive_at_mark(transfer, &socket, &message, done)
        {
            return result.map(|count| Action::Return(count as i64));
        }
        let wants_all = may_wait && socket.protocol == Protocol::Tcp && transfer.has_flag(MSG_WAITALL);
        let is_open = socket.events() & READ_HANGUP == 0;
        if wants_all
            && transfer.has_flag(MSG_PEEK)
            && is_open
            && socket.status().mark.is_none()
            && (1..capacity).contains(&socket.status().unread_bytes)
        {
            let mut action = self.wait_on_socket(socket, READ_HANGUP | URGENT, 0);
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
        let result = if transfer.is_batch() {
            self.for_each_message(transfer, |this, message| this.receive_part(transfer, &socket, message, 0))
        } else {
            self.receive_part(transfer, &socket, &message, done).map(|count| Action::Return(count as i64))
        };
        match result {
            Ok(Action::Return(count @ 1..)) => {
                self.kernel.shared.charge_transfer(count as usize);
                done += count as usize;
                let wants_more = wants_all && done < capacity && socket.status().mark != Some(0);
                if !wants_more || transfer.has_flag(MSG_PEEK) || transfer.is_batch() {
                    return Ok(Action::Return(done as i64));
                }
            }
            Err(Errno::AGAIN) if may_wait && is_open => self.kernel.shared.clock.spend(TICK_NS),
            // A UDP socket that has been shut down.
            Err(Errno::AGAIN) if may_wait => {
                self.kernel.shared.charge_poll();
                return Ok(Action::Return(0));
            }
            // A loop that keeps reading nothing is polling, even if it reads the end of a closed connection.
            result => {
                self.kernel.shared.charge_poll();
                return result;
            }
        }
        // An urgent byte ends a read that has data, and any other passes it. A peek would find it for ever.
        let events = if transfer.has_flag(MSG_PEEK) { POLLIN } else { POLLIN | URGENT };
        Ok(self.wait_on_socket(socket, events, done))
    }

    /// The result of a read on TCP, if urgent data decides it.
    fn receive_at_mark(
        &self,
        transfer: &Transfer<'_>,
        socket: &Socket,
        message: &Message,
        done: usize,
    ) -> Option<Result<usize, Errno>> {
        if transfer.has_flag(MSG_OOB) && !transfer.has_flag(MSG_ERRQUEUE) {
            self.kernel.shared.charge_poll();
            let byte = socket.network().receive_urgent(socket.id, transfer.has_flag(MSG_PEEK));
            return Some(byte.and_then(|byte| message.store_urgent(transfer, byte)));
        }
        // The handler of SIGURG must find the byte, which this read would pass.
        let mask = self.kernel.shared.thread().mask.get();
        let ends_at_mark = done > 0 || self.kernel.signals.interrupts(self.kernel.current, mask);
        if !ends_at_mark || socket.status().mark != Some(0) {
            return None;
        }
        self.kernel.shared.clock.spend(TICK_NS);
        Some(match done {
            0 if may_wait(transfer, socket) => Err(RESTART),
            0 => Err(Errno::AGAIN),
            _ => Ok(done),
        })
    }

    /// Sends bytes that have no buffer in the program, for `sendfile` or `splice`.
    pub(super) fn send_bytes(&mut self, socket: &Socket, bytes: &[u8]) -> Result<usize, Errno> {
        let result = match socket.protocol {
            Protocol::Tcp => socket.network().send(socket.id, bytes, None),
            Protocol::Udp => {
                socket.network().send_datagram(socket.id, bytes, self.dispatch_of(socket, None, &[])?)
            }
        };
        let count = result.inspect_err(|&errno| self.note_send_error(self.call.fd(), 0, errno))?;
        self.record_output(&bytes[..count]);
        Ok(count)
    }

    /// Sends as much of a message as fits, from the offset `done` on.
    fn send_part(
        &mut self,
        transfer: &Transfer<'_>,
        socket: &Socket,
        message: &Message,
        done: usize,
    ) -> Result<usize, Errno> {
        let is_stream = socket.protocol == Protocol::Tcp;
        // One more byte lets the network tell a full buffer, or a datagram that is too large.
        let length_max = if is_stream { socket.status().room_bytes } else { u16::MAX.into() } + 1;
        let bytes = gather_from(transfer.call.tracee, &message.buffers, done, length_max)?;
        if socket.family == libc::AF_NETLINK {
            for reply in interfaces::answer_netlink(
                &self.kernel.interfaces,
                &bytes,
                self.kernel.ids.shown(transfer.call.process),
            ) {
                socket.network().push(socket.id, reply);
            }
            return Ok(bytes.len());
        }
        let count = if is_stream && transfer.has_flag(MSG_OOB) {
            socket.network().send_urgent(socket.id, &bytes)?
        } else if is_stream {
            socket.network().send(socket.id, &bytes, None)?
        } else {
            self.send_datagram(transfer, socket, message, &bytes)?
        };
        self.record_output(&bytes[..count]);
        Ok(count)
    }

    fn send_datagram(
        &mut self,
        transfer: &Transfer<'_>,
        socket: &Socket,
        message: &Message,
        bytes: &[u8],
    ) -> Result<usize, Errno> {
        let given = message.destination(transfer)?;
        let to = given.as_ref().map(|given| socket.decode(given, true)).transpose()?;
        let controls =
            message.header.map_or(Ok(Vec::new()), |it| Control::read_all(transfer.call.tracee, it))?;
        let mut dispatch = self.dispatch_of(socket, to, &controls)?;
        dispatch.has_more |= transfer.has_flag(libc::MSG_MORE);
        let count = socket.network().send_datagram(socket.id, bytes, dispatch)?;
        if let Some(mailbox) = socket.mailbox() {
            let given = given.map_or_default(|it| it.0);
            self.kernel.net.add_destination(mailbox, &given, Target::Receiver(socket.id, to));
        }
        Ok(count)
    }

    /// Fills a message from the offset `done` on, and returns the call's result.
    fn receive_part(
        &self,
        transfer: &Transfer<'_>,
        socket: &Socket,
        message: &Message,
        done: usize,
    ) -> Result<usize, Errno> {
        let capacity = total(&message.buffers).min(TRANSFER_BYTES_MAX) - done;
        let reads_errors = transfer.has_flag(MSG_ERRQUEUE);
        let (bytes, envelope) = if reads_errors {
            socket.network().receive_refused(socket.id)?
        } else {
            socket.network().receive(socket.id, capacity, transfer.has_flag(MSG_PEEK))?
        };
        let source = envelope.map(|envelope| envelope.source);
        if !reads_errors && !bytes.is_empty() {
            self.kernel.note_receipt(self.kernel.task().process, socket, source);
        }
        let discards = transfer.has_flag(MSG_TRUNC) && socket.protocol == Protocol::Tcp;
        let count = if discards { bytes.len() } else { message.scatter(transfer, done, &bytes)? };
        if let Some(header) = message.header {
            let mut flags = if count == bytes.len() { 0 } else { MSG_TRUNC };
            let mut controls = envelope.map_or(Ok(Vec::new()), |it| self.controls_of(socket, &it))?;
            if reads_errors {
                flags |= MSG_ERRQUEUE;
                controls.extend(source.map(|source| Control::port_unreachable(socket, source.ip())));
            }
            Control::write_all(transfer.call.tracee, header, &controls, flags)?;
        }
        message.store_source(transfer, &socket.encode(source))?;
        Ok(if transfer.has_flag(MSG_TRUNC) { bytes.len() } else { count })
    }

    /// Handles the messages of `sendmmsg` or `recvmmsg` up to the first that fails.
    pub(super) fn for_each_message(
        &mut self,
        transfer: &Transfer<'_>,
        mut handle: impl FnMut(&mut Self, &Message) -> Result<usize, Errno>,
    ) -> Result<Action, Errno> {
        let Data::Messages { count, .. } = transfer.data else {
            unreachable!("only a batch has several messages")
        };
        for index in 0..count {
            let message = Message::of(transfer, index)?;
            let length = match handle(self, &message) {
                Ok(length) => length,
                Err(_) if index > 0 => return Ok(Action::Return(index.into())),
                Err(errno) => return Err(errno),
            };
            message.store_length(transfer, length)?;
            if length < total(&message.buffers) && transfer.writes {
                return Ok(Action::Return(i64::from(index) + 1));
            }
        }
        Ok(Action::Return(count.into()))
    }

    fn note_send_error(&mut self, fd: i32, flags: i32, errno: Errno) {
        self.kernel.shared.charge_poll();
        let is_stream = self.socket_of(fd).is_none_or(|socket| socket.protocol == Protocol::Tcp);
        if errno == Errno::PIPE && is_stream && flags & libc::MSG_NOSIGNAL == 0 {
            self.raise_sigpipe();
        }
    }

    pub(super) fn raise_sigpipe(&mut self) {
        let id = self.kernel.task().process;
        self.kernel.post(
            id,
            Some(self.kernel.current),
            Info::of_process(libc::SIGPIPE, libc::SI_USER, (id, self.kernel.process().user), 0),
        );
    }
}

impl Message {
    pub(super) fn of(transfer: &Transfer<'_>, index: u32) -> Result<Self, Errno> {
        let (Data::Message { header: first } | Data::Messages { headers: first, .. }) = transfer.data else {
            return Ok(Self { buffers: transfer.buffers()?, header: None });
        };
        let (tracee, header) =
            (transfer.call.tracee, first.wrapping_add(u64::from(index) * size_of::<mmsghdr>() as u64));
        let [address, count] = tracee.read_words(header.wrapping_add(offset_of!(msghdr, msg_iov) as u64))?;
        Ok(Self { buffers: vector(tracee, address, count)?, header: Some(header) })
    }

    pub(super) fn destination(&self, transfer: &Transfer<'_>) -> Result<Option<Address>, Errno> {
        let [name, length] =
            self.header.map_or(Ok(transfer.peer), |header| transfer.call.tracee.read_words(header))?;
        Ok(Address::read(transfer.call.tracee, name, length)?.filter(|it| !it.0.is_empty()))
    }

    /// Fills the buffers after their first `skipped` bytes, and returns how much has fitted.
    pub(super) fn scatter(
        &self,
        transfer: &Transfer<'_>,
        mut skipped: usize,
        bytes: &[u8],
    ) -> Result<usize, Errno> {
        let mut rest = bytes;
        for &(address, length) in &self.buffers {
            let start = skipped.min(length as usize);
            let part;
            (part, rest) = rest.split_at(rest.len().min(length as usize - start));
            skipped -= start;
            if !part.is_empty() {
                transfer.call.tracee.write(address.wrapping_add(start as u64), part)?;
            }
        }
        Ok(bytes.len() - rest.len())
    }

    pub(super) fn store_source(&self, transfer: &Transfer<'_>, source: &Address) -> Result<(), Errno> {
        let name = match self.header {
            Some(header) => (
                transfer.call.tracee.read_words::<1>(header)?[0],
                header + offset_of!(msghdr, msg_namelen) as u64,
            ),
            None => transfer.peer.into(),
        };
        if name.0 == 0 {
            Ok(())
        } else {
            AddressBuffer::at(transfer.call.tracee, name)?.store(transfer.call.tracee, source)
        }
    }

    /// Completes a read with `MSG_OOB`, and returns its result.
    fn store_urgent(&self, transfer: &Transfer<'_>, byte: u8) -> Result<usize, Errno> {
        let count = total(&self.buffers).min(1);
        if !transfer.has_flag(MSG_TRUNC) {
            self.scatter(transfer, 0, &[byte])?;
        }
        if let Some(header) = self.header {
            let flags = if count == 0 { MSG_OOB | MSG_TRUNC } else { MSG_OOB };
            Control::write_all(transfer.call.tracee, header, &[], flags)?;
        }
        self.store_source(transfer, &Address(Vec::new()))?;
        if transfer.is_batch() {
            // A second message would find no urgent byte.
            return self.store_length(transfer, count).map(|()| 1);
        }
        Ok(count)
    }

    /// Stores the result for one message of `sendmmsg` or `recvmmsg`.
    pub(super) fn store_length(&self, transfer: &Transfer<'_>, length: usize) -> Result<(), Errno> {
        let field =
            self.header.expect("each message of a batch has a header") + offset_of!(mmsghdr, msg_len) as u64;
        transfer.call.tracee.write(field, &(length as u32).to_ne_bytes())
    }
}

fn check_flags(transfer: &Transfer<'_>, socket: &Socket) -> Result<(), Errno> {
    // UDP ignores the flag in a read, and over IPv6.
    let rejects_urgent = socket.family == libc::AF_NETLINK
        || socket.protocol == Protocol::Udp && transfer.writes && socket.family == libc::AF_INET;
    if transfer.offset.is_some() {
        Err(Errno(libc::ESPIPE))
    } else if transfer.has_flag(MSG_OOB) && rejects_urgent || transfer.has_flag(libc::MSG_FASTOPEN) {
        // The second is as with `net.ipv4.tcp_fastopen = 0`.
        Err(Errno::OPNOTSUPP)
    } else {
        Ok(())
    }
}

fn may_wait(transfer: &Transfer<'_>, socket: &Socket) -> bool {
    socket.is_blocking.get()
        && !transfer.has_flag(MSG_DONTWAIT | MSG_ERRQUEUE)
        && !transfer.has_file_flag(libc::RWF_NOWAIT)
}

/// As in Linux.
pub(super) const TRANSFER_BYTES_MAX: usize = 0x7fff_f000;
