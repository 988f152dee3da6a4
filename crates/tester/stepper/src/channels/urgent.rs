//! Urgent data on Unix stream sockets, as Linux has it since 6.12.
//!
//! The urgent byte is a message of its own. After a read with `MSG_OOB`, that message stays in the queue
//! without unread bytes, and still marks the place at which other reads stop. A later urgent byte makes an
//! unread one ordinary data.

use super::envelopes::Message;
use super::messages::Received;
use super::sockets::Socket;
use super::{Cause, Channels, Id};
use crate::errno::Errno;

impl Socket {
    /// `SIOCATMARK`.
    pub(crate) fn is_at_mark(&self) -> bool {
        let is_unread = |place| self.input.get(place).is_some_and(Message::is_unread_urgent_byte);
        self.input.front().is_some_and(|first| first.envelope.is_urgent)
            && (is_unread(0) || is_unread(1) || !self.has_urgent_byte())
    }

    pub(super) fn has_urgent_byte(&self) -> bool {
        self.has_had_urgent_data && self.input.iter().any(Message::is_unread_urgent_byte)
    }

    /// Whether a read that has data ends before a message. Only the latest mark counts.
    pub(super) fn stops_before(&self, message: &Message) -> bool {
        message.is_unread_urgent_byte() || message.envelope.is_urgent && !self.has_urgent_byte()
    }

    /// Whether a read without data passes a message.
    pub(super) fn skips(&self, message: &Message) -> bool {
        message.envelope.is_urgent && (message.unread().is_empty() || !self.is_on(libc::SO_OOBINLINE))
    }
}

impl Message {
    fn is_unread_urgent_byte(&self) -> bool {
        self.envelope.is_urgent && !self.unread().is_empty()
    }
}

impl Channels {
    /// `recv` with `MSG_OOB`.
    pub(crate) fn read_urgent(
        &mut self,
        id: Id,
        peeks: bool,
        store: impl FnOnce(&[u8]) -> Result<(), Errno>,
    ) -> Result<Received, Errno> {
        let socket = self.socket_mut(id);
        let is_apart = !socket.is_on(libc::SO_OOBINLINE);
        let message = socket.input.iter_mut().find(|it| is_apart && it.is_unread_urgent_byte());
        let message = message.ok_or(Errno::INVAL)?;
        store(message.unread())?;
        message.read_bytes = usize::from(!peeks);
        self.note_change(id);
        Ok(Received::plain(1))
    }

    /// Call this before an urgent byte enters a socket's queue.
    pub(super) fn announce_urgent_byte(&mut self, id: Id) {
        let socket = self.socket_mut(id);
        socket.has_had_urgent_data = true;
        if let Some(earlier) = socket.input.iter_mut().find(|it| it.is_unread_urgent_byte()) {
            earlier.envelope.is_urgent = false;
        }
        self.signal(id, Cause::Urgent);
    }

    /// Removes the marks at which a read begins, even if it finds nothing behind them.
    pub(super) fn pass_marks(&mut self, id: Id) {
        while self.sockets[&id].input.front().is_some_and(|first| self.sockets[&id].skips(first)) {
            self.remove_first(id);
            self.note_change(id);
        }
    }
}
