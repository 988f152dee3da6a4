//! The data of Unix sockets. A message waits in its receiver's queue, and counts against its sender's buffer.

use std::rc::Rc;

use libc::{SO_PASSCRED, SOCK_DGRAM, SOCK_SEQPACKET};

use super::envelopes::{Envelope, Message};
use super::sockets::Socket;
use super::{Channels, Id, LOAN_BYTES_MAX, Loan, Name, News, PAGE, Request, WRITABLE};
use crate::errno::Errno;

#[derive(Default)]
pub(crate) struct Received {
    pub(crate) count: usize,
    /// The part of a datagram that has not fitted.
    pub(crate) lost_bytes: usize,
    /// The sender's address. `None` if there was no message.
    pub(crate) source: Option<Rc<[u8]>>,
    /// Unless it has only peeked, the caller must [discard](Channels::discard) the parcels.
    pub(crate) envelope: Envelope,
}

impl Received {
    pub(super) fn plain(count: usize) -> Self {
        Self { count, ..Self::default() }
    }
}

impl Socket {
    pub(super) fn queued_bytes(&self) -> usize {
        self.input.iter().map(|message| message.unread().len()).sum()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let messages: usize = self.input.iter().map(|message| message.charged_bytes).sum();
        messages + self.input.capacity() * size_of::<Message>() + self.refused.len() * size_of::<Id>()
    }

    pub(super) fn unread_bytes(&self) -> Result<usize, Errno> {
        match self.kind {
            _ if self.is_listening() => Err(Errno::INVAL),
            SOCK_DGRAM => Ok(self.input.front().map_or(0, |message| message.bytes.len())),
            _ => Ok(self.queued_bytes()),
        }
    }

    /// No write is charged more than three times its pages.
    pub(super) fn room_bytes(&self) -> usize {
        self.send_buffer_bytes().saturating_sub(self.charged_bytes) / 3
    }

    fn move_peek_offset(&mut self, count: usize, peeks: bool) {
        self.peek_offset =
            self.peek_offset.map(|it| if peeks { it + count } else { it.saturating_sub(count) });
    }
}

impl Channels {
    /// Whether anybody may ask who has sent a message.
    pub(crate) fn needs_credentials(&self, id: Id, to: Option<&Name>) -> bool {
        let receiver = to.map_or_else(|| self.living_peer(id), |name| self.find(id, name).ok());
        let mut both = receiver.into_iter().chain([id]).map(|it| &self.sockets[&it]);
        both.any(|socket| socket.is_on(SO_PASSCRED) || socket.is_unaccepted)
    }

    pub(super) fn write_stream(
        &mut self,
        id: Id,
        bytes: &[u8],
        mut envelope: Envelope,
    ) -> Result<usize, Errno> {
        let socket = &self.sockets[&id];
        let peer = match (&envelope.to, socket.peer_id()) {
            _ if envelope.is_urgent && bytes.is_empty() => return Err(Errno::OPNOTSUPP),
            (Some(_), Some(_)) => return Err(Errno::ISCONN),
            (Some(_), None) => return Err(Errno::OPNOTSUPP),
            (None, None) => return Err(Errno::NOTCONN),
            _ if socket.is_output_shut => return Err(Errno::PIPE),
            (None, Some(peer)) => peer,
        };
        let mut count = 0;
        let (ordinary, urgent) = bytes.split_at(bytes.len() - usize::from(envelope.is_urgent));
        let part_bytes_max = (socket.send_buffer_bytes() / 2 - 64).min(SEGMENT_BYTES_MAX);
        for part in ordinary.chunks(part_bytes_max).chain(urgent.chunks(1)) {
            match self.check_room(id) {
                Err(_) if count > 0 => break,
                result => result?,
            }
            if self.sockets[&peer].is_input_shut {
                return Err(Errno::PIPE);
            }
            let is_urgent = count == ordinary.len();
            if is_urgent {
                self.announce_urgent_byte(peer);
            }
            let parcels = std::mem::take(&mut envelope.parcels);
            let charged_bytes = charge(part.len(), PAGE);
            self.deliver(
                [id, peer],
                part,
                charged_bytes,
                Envelope { parcels, to: None, is_urgent, ..envelope },
            );
            count += part.len();
        }
        self.discard(&envelope.parcels);
        Ok(count)
    }

    pub(super) fn write_datagram(
        &mut self,
        id: Id,
        bytes: &[u8],
        mut envelope: Envelope,
    ) -> Result<usize, Errno> {
        let is_connection = self.sockets[&id].kind == SOCK_SEQPACKET;
        let to = envelope.to.take().filter(|_| !is_connection);
        if is_connection {
            self.take_error(id)?;
            self.sockets[&id].peer_id().ok_or(Errno::NOTCONN)?;
        }
        if bytes.len() > self.sockets[&id].send_buffer_bytes() - 32 {
            return Err(Errno::MSGSIZE);
        }
        self.check_room(id)?;
        let receiver = self.admitting_receiver(id, to).inspect_err(|_| {
            // Linux has already charged for the message, and now frees it.
            if self.sockets[&id].is_writable() {
                self.tell(id, News::Changed(WRITABLE));
            }
        })?;
        self.deliver([id, receiver], bytes, charge(bytes.len(), 4 * PAGE), envelope);
        Ok(bytes.len())
    }

    pub(super) fn read_stream(
        &mut self,
        id: Id,
        Request { capacity, peeks, .. }: Request,
        store: impl FnOnce(&[u8]) -> Result<(), Errno>,
    ) -> Result<Received, Errno> {
        self.sockets[&id].peer_id().ok_or(Errno::INVAL)?;
        if !peeks {
            self.pass_marks(id);
        }
        let socket = &self.sockets[&id];
        let mut skipped = socket.peek_offset.filter(|_| peeks).unwrap_or(0);
        let mut received = Received::default();
        let mut bytes = Vec::new();
        for message in &socket.input {
            if received.source.is_some() && socket.stops_before(message) {
                break;
            } else if socket.skips(message) {
                continue;
            }
            let Some(unread @ [_, ..]) = message.unread().get(skipped..) else {
                skipped -= message.unread().len();
                continue;
            };
            skipped = 0;
            if received.source.is_none() {
                received.source = Some(Rc::clone(&message.source));
            } else if socket.is_on(SO_PASSCRED)
                && message.envelope.credentials != received.envelope.credentials
            {
                break;
            }
            received.envelope.clone_from(&message.envelope);
            bytes.extend_from_slice(&unread[..unread.len().min(capacity - bytes.len())]);
            if bytes.len() == capacity || !message.envelope.parcels.is_empty() {
                break;
            }
        }
        if received.source.is_none() {
            self.take_error(id)?;
            return if self.sockets[&id].is_input_shut { Ok(received) } else { Err(Errno::AGAIN) };
        }
        store(&bytes)?;
        self.socket_mut(id).move_peek_offset(bytes.len(), peeks);
        if !peeks {
            self.consume(id, bytes.len());
        }
        Ok(Received { count: bytes.len(), ..received })
    }

    pub(super) fn read_datagram(
        &mut self,
        id: Id,
        Request { capacity, peeks, may_wait }: Request,
        store: impl FnOnce(&[u8]) -> Result<(), Errno>,
    ) -> Result<Received, Errno> {
        self.take_error(id)?;
        let socket = &self.sockets[&id];
        let is_connection = socket.kind == SOCK_SEQPACKET;
        if is_connection && socket.peer.is_none() {
            return Err(Errno::NOTCONN);
        }
        let mut offset = socket.peek_offset.filter(|_| peeks);
        let place = socket.input.iter().position(|message| match &mut offset {
            Some(offset) if *offset >= message.bytes.len() && (*offset > 0 || message.is_peeked) => {
                *offset -= message.bytes.len();
                false
            }
            _ => true,
        });
        let Some(place) = place else {
            let is_at_end = socket.is_input_shut && (is_connection || may_wait);
            return if is_at_end { Ok(Received::default()) } else { Err(Errno::AGAIN) };
        };
        let message = &socket.input[place];
        let bytes = &message.bytes[offset.unwrap_or(0)..];
        let count = bytes.len().min(capacity);
        store(&bytes[..count])?;
        let received = Received {
            count,
            lost_bytes: bytes.len() - count,
            source: Some(Rc::clone(&message.source)),
            envelope: message.envelope.clone(),
        };
        let socket = self.socket_mut(id);
        socket.input[place].is_peeked = true;
        socket.move_peek_offset(if peeks { count } else { count + received.lost_bytes }, peeks);
        if !peeks {
            self.remove_first(id);
        }
        Ok(received)
    }

    pub(super) fn stream_loan(&self, id: Id) -> Loan {
        let socket = &self.sockets[&id];
        let Some(peer) = self.living_peer(id).map(|it| &self.sockets[&it]) else { return Loan::default() };
        if self.needs_credentials(id, None) {
            return Loan::default();
        }
        let is_lent = !socket.is_input_shut
            && !socket.is_on(libc::SO_RCVLOWAT)
            && peer.is_writable()
            && socket.queued_bytes() <= LOAN_BYTES_MAX
            && socket.input.iter().all(|it| it.envelope.parcels.is_empty() && !it.envelope.is_urgent);
        Loan {
            unread: is_lent.then(|| socket.input.iter().flat_map(Message::unread).copied().collect()),
            room_bytes: if socket.is_output_shut || peer.is_input_shut { 0 } else { socket.room_bytes() },
        }
    }

    /// Empties a socket's queue, and returns the parcels in it.
    pub(super) fn purge(&mut self, id: Id) -> Vec<Id> {
        (0..self.sockets[&id].input.len()).flat_map(|_| self.remove_first(id).envelope.parcels).collect()
    }

    fn admitting_receiver(&mut self, id: Id, to: Option<Result<Name, Errno>>) -> Result<Id, Errno> {
        let receiver = match to {
            Some(name) => self.find(id, &name?)?,
            None => self.sockets[&id].peer_id().ok_or(Errno::NOTCONN)?,
        };
        let Some(other) = self.sockets.get(&receiver) else {
            self.disconnect(id);
            return Err(Errno::CONNREFUSED);
        };
        if other.peer_id().is_some_and(|peer| peer != id) {
            return Err(Errno::PERM);
        } else if other.is_input_shut {
            return Err(Errno::PIPE);
        } else if receiver != id && other.is_full_for(id) {
            self.note_refusal(receiver, id);
            return Err(Errno::AGAIN);
        }
        Ok(receiver)
    }

    fn check_room(&mut self, id: Id) -> Result<(), Errno> {
        self.take_error(id)?;
        let socket = self.socket_mut(id);
        if socket.is_output_shut {
            return Err(Errno::PIPE);
        }
        socket.lacks_room = socket.charged_bytes >= socket.send_buffer_bytes();
        if socket.lacks_room { Err(Errno::AGAIN) } else { Ok(()) }
    }

    fn deliver(
        &mut self,
        [sender, receiver]: [Id; 2],
        bytes: &[u8],
        charged_bytes: usize,
        envelope: Envelope,
    ) {
        let socket = self.socket_mut(sender);
        socket.charged_bytes += charged_bytes;
        let source = Rc::clone(&socket.address);
        let bytes = bytes.to_vec();
        let message =
            Message { bytes, read_bytes: 0, sender, source, charged_bytes, envelope, is_peeked: false };
        self.socket_mut(receiver).input.push_back(message);
        self.announce_input(receiver);
    }

    /// The parcels of a message leave with the first read that reaches it, even with an empty one.
    fn consume(&mut self, id: Id, mut count: usize) {
        loop {
            let message = &mut self.socket_mut(id).input[0];
            let taken = count.min(message.unread().len());
            message.envelope.parcels.clear();
            message.read_bytes += taken;
            count -= taken;
            if message.unread().is_empty() {
                self.remove_first(id);
            }
            if count == 0 {
                return;
            }
        }
    }

    pub(super) fn remove_first(&mut self, id: Id) -> Message {
        self.wake_refused(id);
        let message = self.socket_mut(id).input.pop_front().expect("the queue has a message");
        if self.open.contains_key(&message.sender) {
            self.socket_mut(message.sender).charged_bytes -= message.charged_bytes;
            self.announce_room(message.sender);
        }
        message
    }
}

/// The memory that Linux needs for a message: a header, a block of at most `block_bytes_max`, and whole pages
/// for the rest. Its versions differ a little.
fn charge(length: usize, block_bytes_max: usize) -> usize {
    let paged_bytes = (length + TRAILER_BYTES).saturating_sub(block_bytes_max).next_multiple_of(PAGE);
    HEADER_BYTES + (length.saturating_sub(paged_bytes) + TRAILER_BYTES).next_power_of_two() + paged_bytes
}

/// The longest message of a stream.
pub(super) const SEGMENT_BYTES_MAX: usize = 9 * PAGE - TRAILER_BYTES;
/// The sizes of `struct sk_buff` and `struct skb_shared_info`.
const HEADER_BYTES: usize = 256;
const TRAILER_BYTES: usize = 320;
