//! A message in the queue of a Unix socket, and what travels with it.

use std::rc::Rc;

use super::{Id, Name};
use crate::errno::Errno;

/// What travels with the bytes.
#[derive(Clone, Default)]
pub(crate) struct Envelope {
    /// The destination of a datagram, unless that is the peer. A bad path is reported after other errors.
    pub(crate) to: Option<Result<Name, Errno>>,
    pub(crate) parcels: Vec<Id>,
    /// A `struct ucred`.
    pub(crate) credentials: Option<[u32; 3]>,
    /// The sender's calendar.
    pub(crate) sent_ns: u64,
    /// Whether the last byte is [urgent](super::urgent).
    pub(crate) is_urgent: bool,
}

#[derive(Clone)]
pub(super) struct Message {
    pub(super) bytes: Vec<u8>,
    pub(super) read_bytes: usize,
    pub(super) sender: Id,
    pub(super) source: Rc<[u8]>,
    pub(super) charged_bytes: usize,
    pub(super) envelope: Envelope,
    pub(super) is_peeked: bool,
}

impl Message {
    pub(super) fn unread(&self) -> &[u8] {
        &self.bytes[self.read_bytes..]
    }
}
