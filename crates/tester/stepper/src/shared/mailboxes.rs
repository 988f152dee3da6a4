//! Lets the guest read, write and poll sockets and channels without a stop.
//!
//! A socket's mailbox has its events, its unread bytes, and how much it can send. The stepper renews it when
//! the socket has changed. The guest logs its transfers, and the stepper repeats them on the real sockets at
//! the next stop. Nothing else runs in between, so the result is that of a stop at each call.
//!
//! A write to a channel also changes its reader, and may wake a thread. After one, the guest only continues
//! to write there. It leaves all other files, and the choice of the next thread, to the stepper.

use core::cell::Cell;

use super::Flag;

#[repr(C)]
pub(crate) struct Mailboxes {
    /// An epoll set in which only sockets can have events until the next stop, or 0.
    pub(crate) plain_set: Cell<u32>,
    /// Whether any thread waits for an epoll set. Only the stepper can wake it.
    pub(crate) is_set_awaited: Flag,
    /// The mailbox of the channel that the guest has written to, or 0.
    pub(crate) written_channel: Cell<u32>,
    /// The number of entries in the log, and of those that the stepper has repeated.
    pub(crate) logged: Cell<usize>,
    pub(crate) settled: Cell<usize>,
    pub(crate) sent_bytes: Cell<usize>,
    pub(crate) log: [Cell<Transfer>; LOG_ENTRIES],
    pub(crate) outbox: Buffer,
    pub(crate) inbox: Buffer,
    /// A direct-mapped cache of the processes' descriptors.
    routes: [Cell<Route>; ROUTES],
    sockets: [Cell<Mailbox>; SOCKETS_MAX],
}

/// What a descriptor refers to: a mailbox or an epoll set. The other index is 0.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Route {
    pub(crate) process: i32,
    pub(crate) file: i32,
    pub(crate) socket: u32,
    pub(crate) set: u32,
}

/// The default leaves every call to the stepper.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Mailbox {
    pub(crate) flags: u16,
    pub(crate) events: u16,
    /// Where its unread bytes are in the inbox.
    pub(crate) start: u32,
    pub(crate) unread_bytes: u32,
    pub(crate) room_bytes: u32,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Transfer {
    /// `number::READ` or `number::WRITE`.
    pub(crate) call: i64,
    pub(crate) at_ns: u64,
    pub(crate) file: i32,
    /// Where the bytes of a write are in the outbox.
    pub(crate) start: u32,
    pub(crate) length: usize,
}

#[repr(transparent)]
pub(crate) struct Buffer([Cell<u8>; BUFFER_BYTES]);

impl Mailboxes {
    pub(crate) fn mailbox(&self, socket: u32) -> &Cell<Mailbox> {
        &self.sockets[socket as usize % SOCKETS_MAX]
    }

    /// The entry that a descriptor's route would have. It may hold that of another one.
    pub(crate) fn route(&self, process: i32, file: i32) -> &Cell<Route> {
        &self.routes[process.wrapping_mul(163).wrapping_add(file).cast_unsigned() as usize % ROUTES]
    }
}

impl Mailbox {
    /// The events are up to date.
    pub(crate) const KNOWN: u16 = 1;
    /// The inbox has all unread bytes, and a read after them would have to wait.
    pub(crate) const LENT: u16 = 2;
    pub(crate) const BLOCKING: u16 = 4;
    /// The kinds of channels. A network socket has none of these flags.
    pub(crate) const COUNTER: u16 = 8;
    pub(crate) const PIPE: u16 = 16;
    pub(crate) const UNIX: u16 = 32;
}

impl Buffer {
    /// `None` if the range is not in the buffer.
    pub(crate) fn part(&self, start: usize, length: usize) -> Option<&[Cell<u8>]> {
        self.0.get(start..)?.get(..length)
    }
}

pub(crate) const SOCKETS_MAX: usize = 50_001;
pub(crate) const LOG_ENTRIES: usize = 256;
pub(crate) const BUFFER_BYTES: usize = 128 << 10;
const ROUTES: usize = 1 << 14;
