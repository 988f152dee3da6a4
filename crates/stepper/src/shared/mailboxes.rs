//! Lets the guest read and write sockets without a stop.
//!
//! Before a process runs, the stepper lends it the unread bytes of the sockets that it has used lately, and
//! says how much each can send. The guest logs what it does with them, and the stepper repeats that on the
//! real sockets at the next stop. Nothing else runs in between, so the result is that of a stop at each call.

use core::cell::Cell;

use super::Flag;

#[repr(C)]
pub(crate) struct Mailboxes {
    pub(crate) sockets: [Mailbox; SOCKETS],
    /// An epoll set that has nothing to report once all lent bytes are read, or -1.
    pub(crate) epoll: Cell<i32>,
    /// Whether that set is idle even before.
    pub(crate) is_epoll_idle: Flag,
    /// The number of entries in the log, and of those that the stepper has repeated.
    pub(crate) logged: Cell<usize>,
    pub(crate) settled: Cell<usize>,
    pub(crate) log: [Cell<Transfer>; LOG_ENTRIES],
    /// The lent bytes, followed by those that have been sent.
    pub(crate) used_bytes: Cell<usize>,
    pub(crate) bytes: [Cell<u8>; BYTES],
}

#[repr(C)]
pub(crate) struct Mailbox {
    /// A descriptor of the running process, or -1.
    pub(crate) file: Cell<i32>,
    /// Where its unread bytes are.
    pub(crate) start: Cell<usize>,
    pub(crate) unread_bytes: Cell<usize>,
    /// Whether a read after those bytes fails with `EAGAIN`.
    pub(crate) would_block: Flag,
    pub(crate) room_bytes: Cell<usize>,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Transfer {
    /// `number::READ`, `number::WRITE`, or `number::EPOLL_PWAIT` for a wait that has found nothing.
    pub(crate) call: i64,
    pub(crate) file: i64,
    pub(crate) at_ns: u64,
    pub(crate) start: usize,
    pub(crate) length: usize,
}

impl Mailboxes {
    /// `None` if the range is not in the buffer.
    pub(crate) fn bytes(&self, start: usize, length: usize) -> Option<&[Cell<u8>]> {
        self.bytes.get(start..)?.get(..length)
    }
}

pub(crate) const SOCKETS: usize = 12;
pub(crate) const LOG_ENTRIES: usize = 64;
pub(crate) const BYTES: usize = 32 << 10;
