//! Lets the guest read, write and poll sockets and channels without a stop.
//!
//! A socket's mailbox has its events, its unread bytes, and how much it can send. The stepper renews it when
//! the socket has changed. The guest logs its transfers, and the stepper repeats them on the real sockets at
//! the next stop. Nothing else runs in between, so the result is that of a stop at each call.
//!
//! A write to a channel also changes its reader, and may wake a thread. After one, the guest only continues
//! to write there. It leaves all other files, and the choice of the next thread, to the stepper.
//!
//! The guest sends datagrams only to *destinations* at which the stepper has found that nothing on this host
//! would notice them. A call that has to wait ends its thread's turn, and is logged too. The stepper then
//! takes the wait over, and completes the call.
//!
//! The guest also creates and closes the placeholders of stream sockets. A [`new_socket`] has no mailbox
//! until the next stop, but with TCP it can get options, and be refused by a destination that is known to be
//! closed.

use core::cell::Cell;

use super::Flag;

#[repr(C)]
pub(crate) struct Mailboxes {
    /// An epoll set in which only sockets can have events until the next stop, or 0.
    pub(crate) plain_set: Cell<u32>,
    /// Whether any thread waits for an epoll set. Only the stepper can wake it.
    pub(crate) is_set_awaited: Flag,
    /// Whether a call that concerns only network sockets needs none of the stepper's work on other files.
    pub(crate) are_files_quiet: Flag,
    /// Whether a thread waits for something that it checks again whenever a descriptor is closed.
    pub(crate) is_change_awaited: Flag,
    /// Whether the network has enough sockets and ports for a full log, and whether the refusals in one would
    /// take no extra time.
    pub(crate) may_open: Flag,
    pub(crate) may_dial: Flag,
    /// The mailbox of the channel that the guest has written to, or 0.
    pub(crate) written_channel: Cell<u32>,
    /// The number of entries in the log, and of those that the stepper has repeated.
    pub(crate) logged: Cell<usize>,
    pub(crate) settled: Cell<usize>,
    pub(crate) sent_bytes: Cell<usize>,
    pub(crate) log: [Cell<Entry>; LOG_ENTRIES],
    pub(crate) outbox: Buffer,
    pub(crate) inbox: Buffer,
    /// A direct-mapped cache of the processes' descriptors.
    routes: [Cell<Route>; ROUTES],
    /// Another direct-mapped cache.
    destinations: [Cell<Destination>; DESTINATIONS],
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

/// Precedes each datagram in the inbox, and counts towards the unread bytes.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct DatagramHeader {
    pub(crate) length: u32,
    pub(crate) source_length: u32,
    /// A `sockaddr_in` or a `sockaddr_in6`.
    pub(crate) source: [u8; 28],
}

/// A UDP socket and an address to which the guest may send from it, or a kind of [`new_socket`] and an
/// address that refuses it.
#[repr(C)]
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Destination {
    socket: u32,
    /// The significant words of a `sockaddr`. They are all 0 for the socket's peer.
    address: [u32; 6],
}

/// A call that the guest has answered.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Entry {
    pub(crate) operation: Operation,
    pub(crate) file: i32,
    /// Where its bytes are in the outbox. A read has only a length.
    pub(crate) start: u32,
    pub(crate) length: u32,
    pub(crate) at_ns: u64,
    /// The slot of a thread that waits, or that of a destination.
    pub(crate) slot: usize,
    /// The deadline of a wait, or a datagram's reading of the calendar.
    pub(crate) time_ns: u64,
}

/// It is no enum, because the program can store any number.
#[repr(transparent)]
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Operation(u32);

impl Operation {
    pub(crate) const READ: Self = Self(1);
    pub(crate) const WRITE: Self = Self(2);
    pub(crate) const SEND_DATAGRAM: Self = Self(3);
    /// A read of a network socket waits.
    pub(crate) const AWAIT_INPUT: Self = Self(4);
    /// A `poll`, a `select` or an `epoll_wait` waits. The bytes are an array of `pollfd`.
    pub(crate) const AWAIT_FILES: Self = Self(5);
    /// The bytes are the family and the type, as integers.
    pub(crate) const OPEN: Self = Self(6);
    /// The bytes are the level, the name and the value, as integers.
    pub(crate) const SET_OPTION: Self = Self(7);
    pub(crate) const REFUSED_DIAL: Self = Self(8);
    pub(crate) const CLOSE: Self = Self(9);
    pub(crate) const SET_BLOCKING: Self = Self(10);
    pub(crate) const SET_NONBLOCKING: Self = Self(11);
    /// The bytes are the direction, as an integer.
    pub(crate) const REFUSED_SHUTDOWN: Self = Self(12);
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

    pub(crate) fn destination(&self, slot: usize) -> &Cell<Destination> {
        &self.destinations[slot % DESTINATIONS]
    }
}

impl Destination {
    /// `word` reads a `sockaddr` of `length` bytes. `None` if that is no whole Internet address.
    pub(crate) fn new(socket: u32, length: usize, word: impl Fn(usize) -> u32) -> Option<Self> {
        let count = match (length, (length >= 8).then(|| word(0) as u16)) {
            (0, _) => 0,
            (_, Some(AF_INET)) => 2,
            (24.., Some(AF_INET6)) => 6,
            _ => return None,
        };
        Some(Self {
            socket,
            address: core::array::from_fn(|index| if index < count { word(index) } else { 0 }),
        })
    }

    /// Consecutive ports and consecutive addresses get different slots.
    pub(crate) fn slot(self) -> usize {
        let sum = self.address.iter().fold(0, |sum: u32, word| sum.wrapping_add(word.swap_bytes()));
        sum.wrapping_add(self.socket.wrapping_mul(163)) as usize % DESTINATIONS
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
    /// It is a UDP socket.
    pub(crate) const DATAGRAMS: u16 = 64;
    /// A blocking read has a timeout.
    pub(crate) const TIMED: u16 = 128;
    pub(crate) const TCP: u16 = 256;
    /// Closing it changes no other socket on this host, and never waits.
    pub(crate) const CLOSABLE: u16 = 512;
}

impl Buffer {
    /// `None` if the range is not in the buffer.
    pub(crate) fn part(&self, start: usize, length: usize) -> Option<&[Cell<u8>]> {
        self.0.get(start..)?.get(..length)
    }
}

/// What the route of a socket has in place of a mailbox, if the guest has created it since the last stop.
/// The mailboxes with these indexes stay empty.
pub(crate) mod new_socket {
    /// It can only be closed. All kinds after it have TCP.
    pub(crate) const UNIX: u32 = 50_001;
    /// It may not dial.
    pub(crate) const OTHER: u32 = UNIX + 1;
    /// It is blocking, and has neither an address nor an option that restricts its peers.
    pub(crate) const V4: u32 = OTHER + 1;
    pub(crate) const V6: u32 = OTHER + 2;
}

/// Whether Linux accepts this value for an option of any TCP socket, and its mailbox stays the same. Runtimes
/// set several of these on every connection.
pub(crate) fn is_routine_option(level: i32, name: i32, value: i32) -> bool {
    match (level, name) {
        // `SO_REUSEADDR`, `SO_KEEPALIVE` and `TCP_NODELAY`.
        (1, 2 | 9) | (6, 1) => true,
        // `TCP_KEEPIDLE` and `TCP_KEEPINTVL`, `TCP_KEEPCNT`, and `TCP_USER_TIMEOUT`.
        (6, 4 | 5) => (1..=32_767).contains(&value),
        (6, 6) => (1..=127).contains(&value),
        (6, 18) => value >= 0,
        _ => false,
    }
}

pub(crate) const SOCKETS_MAX: usize = new_socket::V6 as usize + 1;
pub(crate) const LOG_ENTRIES: usize = 256;
pub(crate) const BUFFER_BYTES: usize = 128 << 10;
/// The events that make a descriptor ready in each of the three sets of `select`.
pub(crate) const SELECTED_EVENTS: [u16; 3] = [0x19, 0xc, 0x2];
pub(crate) const AF_INET: u16 = 2;
pub(crate) const AF_INET6: u16 = 10;
const ROUTES: usize = 1 << 14;
const DESTINATIONS: usize = 512;
