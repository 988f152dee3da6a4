//! TCP's urgent data, after `tcp(7)` and the observed behaviour of Linux.
//!
//! The last byte of an urgent send stays in the stream, and its place is the *mark*. A connection has one
//! mark, so the byte at an earlier one becomes ordinary data. A read stops before the mark. One that begins
//! there skips the byte, unless the socket has `SO_OOBINLINE`, and that ends the mark.
//!
//! **Differences from Linux.** A mark arrives only with its byte. So a send is not announced while its end is
//! still on its way, or if the receiver has been shut down and answers it with a reset.

use std::ops::Range;

use ovid_stepper::net::{Errno, State};

use super::socket::{Mark, Socket};

impl Socket {
    /// Call this when the last received byte is urgent.
    pub(super) fn set_mark(&mut self) {
        // A reader that has come up to the earlier byte must not find it in the stream.
        self.received.drain(..self.skipped_bytes());
        self.mark = Some(Mark { offset: self.received.len() - 1, is_taken: false });
    }

    /// The places in `received` of the bytes that a read of any size would return.
    pub(super) fn readable(&self) -> Range<usize> {
        let ahead = self.mark.map(|mark| mark.offset).filter(|&offset| offset > 0);
        self.skipped_bytes()..ahead.unwrap_or(self.received.len())
    }

    /// Removes the first received bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.received.drain(..count);
        self.mark = self.mark.and_then(|mark| Some(Mark { offset: mark.offset.checked_sub(count)?, ..mark }));
    }

    /// Keeps only the first received bytes.
    pub(super) fn truncate_received(&mut self, count: usize) {
        self.received.truncate(count);
        self.mark.take_if(|mark| mark.offset >= count);
    }

    /// `FIONREAD`.
    pub(super) fn unread_bytes(&self) -> usize {
        self.mark.filter(|_| !self.options.has_urgent_inline).map_or(self.received.len(), |mark| mark.offset)
    }

    pub(super) fn has_urgent_byte(&self) -> bool {
        self.mark.is_some_and(|mark| !mark.is_taken)
    }

    /// `recv` with `MSG_OOB`.
    pub(super) fn receive_urgent(&mut self, peeks: bool) -> Result<u8, Errno> {
        if self.state == State::Listen {
            return Err(Errno::NOTCONN);
        }
        let was_reset = self.is_closed() && !self.has_received_fin;
        let is_apart = !self.options.has_urgent_inline;
        let mark = self.mark.as_mut().filter(|mark| is_apart && !mark.is_taken).ok_or(Errno::INVAL)?;
        if was_reset {
            return Err(Errno::NOTCONN);
        }
        mark.is_taken = !peeks;
        Ok(self.received[mark.offset])
    }

    /// 1 if the next read skips the urgent byte, and otherwise 0.
    pub(super) fn skipped_bytes(&self) -> usize {
        usize::from(!self.options.has_urgent_inline && self.mark.is_some_and(|mark| mark.offset == 0))
    }
}
