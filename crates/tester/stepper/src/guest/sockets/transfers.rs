//! Reads and writes streams, datagrams and channels.

use core::ptr::copy_nonoverlapping;

use super::{
    Attempt, CHANNEL, ENTRIES_MAX, claim_outbox, done, find_destination, load, log, mailbox_of, outbox_room,
    socket_of, store, wait,
};
use crate::errno::Errno;
use crate::shared;
use crate::shared::clock::TICK_NS;
use crate::shared::mailboxes::{DatagramHeader, Entry, Mailbox, Operation};
use crate::shared::number;

/// The arguments of a read or a write.
#[derive(Clone, Copy)]
struct Message {
    file: i32,
    /// The address and the length of one buffer, or of an array of `iovec`.
    data: [u64; 2],
    is_vector: bool,
    may_wait: bool,
    /// The address of the peer's `sockaddr`, or 0. A write has its length, and a read the address of that.
    name: [u64; 2],
    /// The address of the `msghdr`, or 0.
    header: u64,
}

pub(super) fn read(call: i64, arguments: [u64; 6]) -> Attempt {
    let place = mailbox_of(arguments[0] as i32)?;
    let mut mailbox = place.get();
    let message = Message::decode(call, arguments, mailbox.flags)?;
    let capacity = message.length()?;
    let capacity_min = if mailbox.flags & Mailbox::COUNTER == 0 { 1 } else { size_of::<u64>() };
    let lacks_length = message.name[0] != 0 && message.name[1] == 0;
    if mailbox.flags & Mailbox::LENT == 0 || capacity < capacity_min || lacks_length {
        return None;
    } else if mailbox.unread_bytes == 0 {
        return read_nothing(message, mailbox.flags);
    }
    let unread = shared().mailboxes.inbox.part(mailbox.start as usize, mailbox.unread_bytes as usize)?;
    let (skipped, header) = if mailbox.flags & Mailbox::DATAGRAMS == 0 {
        (0, DatagramHeader { length: capacity.min(unread.len()) as u32, source_length: 0, source: [0; _] })
    } else {
        (size_of::<DatagramHeader>(), load(unread.as_ptr() as u64, 0))
    };
    // After an empty datagram, the stepper may hold the thread.
    let bytes = unread.get(skipped..)?.get(..header.length as usize).filter(|bytes| !bytes.is_empty())?;
    let source = header.source.get(..header.source_length as usize)?;
    let count = message.scatter(bytes.as_ptr() as u64, bytes.len());
    message.describe(source, count < bytes.len());
    mailbox.start += (skipped + bytes.len()) as u32;
    mailbox.unread_bytes -= (skipped + bytes.len()) as u32;
    if mailbox.unread_bytes == 0 {
        mailbox.events &= !READABLE;
    }
    place.set(mailbox);
    shared().charge_read(mailbox.flags, count);
    log(Entry { operation: Operation::READ, file: message.file, length: header.length, ..Entry::default() });
    done(count)
}

fn read_nothing(message: Message, flags: u16) -> Attempt {
    if !message.may_wait || flags & Mailbox::BLOCKING == 0 {
        shared().charge_poll();
        return Some(Err(Errno::AGAIN));
    } else if flags & (CHANNEL | Mailbox::TIMED) != 0 {
        return None;
    }
    shared().clock.spend(TICK_NS);
    wait(Entry { operation: Operation::AWAIT_INPUT, file: message.file, ..Entry::default() }, None)
}

pub(super) fn write(call: i64, arguments: [u64; 6]) -> Attempt {
    let place = mailbox_of(arguments[0] as i32)?;
    let mut mailbox = place.get();
    let message = Message::decode(call, arguments, mailbox.flags)?;
    let length = message.length().filter(|length| (1..=mailbox.room_bytes as usize).contains(length))?;
    let bytes = outbox_room(0, length)?;
    if mailbox.flags & Mailbox::DATAGRAMS != 0 {
        return send_datagram(message, bytes, length);
    }
    message.gather(bytes, length);
    if mailbox.flags & CHANNEL == 0 {
        mailbox.room_bytes -= length as u32;
        shared().charge_transfer(length);
    } else {
        let is_small_count = || length == size_of::<u64>() && load::<u64>(bytes, 0) >> 32 == 0;
        if mailbox.flags & Mailbox::COUNTER != 0 && !is_small_count() {
            return None;
        }
        mailbox.room_bytes = mailbox.room_bytes.checked_sub(length.next_multiple_of(PAGE) as u32)?;
        shared().mailboxes.written_channel.set(socket_of(message.file)?);
        shared().limit_ns.set(0);
        shared().charge_write(mailbox.flags);
    }
    place.set(mailbox);
    log(Entry { operation: Operation::WRITE, file: message.file, ..claim_outbox(length) });
    done(length)
}

/// `bytes` is the address of room in the outbox.
fn send_datagram(message: Message, bytes: u64, length: usize) -> Attempt {
    let slot = find_destination(socket_of(message.file)?, message.name)?;
    message.gather(bytes, length);
    shared().clock.spend(TICK_NS);
    let time_ns = shared().clock.read_calendar();
    shared().note_transfer(length);
    log(Entry {
        operation: Operation::SEND_DATAGRAM,
        file: message.file,
        slot,
        time_ns,
        ..claim_outbox(length)
    });
    done(length)
}

impl Message {
    /// `kind` has the flags of the file's mailbox.
    fn decode(call: i64, [file, second, third, fourth, fifth, sixth]: [u64; 6], kind: u16) -> Option<Self> {
        let plain = Self {
            file: file as i32,
            data: [second, third],
            is_vector: false,
            may_wait: true,
            name: [0; 2],
            header: 0,
        };
        let is_on_network = kind & CHANNEL == 0;
        let (message, flags) = match call {
            number::READ | number::WRITE => (plain, 0),
            number::READV if is_on_network => (Self { is_vector: true, ..plain }, 0),
            number::WRITEV => (Self { is_vector: true, ..plain }, 0),
            number::RECVFROM | number::SENDTO if is_on_network || kind & Mailbox::UNIX != 0 && fifth == 0 => {
                (Self { name: [fifth, sixth], ..plain }, fourth as i32)
            }
            number::RECVMSG | number::SENDMSG
                if is_on_network && second != 0 && shared().mailboxes.are_files_quiet.get() =>
            {
                let [name, name_length, buffers, count, _, control_length]: [u64; 6] = load(second, 0);
                if call == number::SENDMSG && control_length != 0 {
                    return None;
                }
                let name = [name, if call == number::SENDMSG { name_length } else { second + NAME_LENGTH }];
                (
                    Self { data: [buffers, count], is_vector: true, name, header: second, ..plain },
                    third as i32,
                )
            }
            _ => return None,
        };
        let is_valid = !message.is_vector || message.data[0] != 0 && message.data[1] <= ENTRIES_MAX as u64;
        (is_valid && flags & !(DONT_WAIT | NO_SIGNAL) == 0)
            .then_some(Self { may_wait: flags & DONT_WAIT == 0, ..message })
    }

    /// The address and the length of each buffer that is not empty.
    fn buffers(self) -> impl Iterator<Item = (u64, usize)> {
        let count = if self.is_vector { self.data[1] as usize } else { 1 };
        let all =
            (0..count).map(move |index| if self.is_vector { load(self.data[0], index) } else { self.data });
        all.map(|[address, length]| (address, length as usize)).filter(|&(_, length)| length > 0)
    }

    /// `None` if a buffer is a null pointer.
    fn length(self) -> Option<usize> {
        self.buffers()
            .try_fold(0, |sum: usize, (address, length)| sum.checked_add(length).filter(|_| address != 0))
    }

    fn gather(self, to: u64, length: usize) {
        self.for_each_part(length, |address, offset, count| copy(address, to + offset, count));
    }

    /// Returns how many of the bytes have fitted.
    fn scatter(self, from: u64, length: usize) -> usize {
        self.for_each_part(length, |address, offset, count| copy(from + offset, address, count))
    }

    /// Visits the buffers for the first `length` bytes, each with its offset and its share of them.
    fn for_each_part(self, length: usize, visit: impl Fn(u64, u64, usize)) -> usize {
        self.buffers().fold(0, |offset, (address, capacity)| {
            let count = capacity.min(length - offset);
            visit(address, offset as u64, count);
            offset + count
        })
    }

    /// Stores what a read reports besides the data. A socket that has a loan gets no control messages.
    fn describe(self, source: &[u8], is_truncated: bool) {
        if self.header != 0 {
            store(self.header + CONTROL_LENGTH, 0, [0, if is_truncated { TRUNCATED } else { 0 }]);
        }
        let [name, length] = self.name;
        if name != 0 {
            copy(source.as_ptr() as u64, name, source.len().min(load::<u32>(length, 0) as usize));
            store(length, 0, source.len() as u32);
        }
    }
}

fn copy(from: u64, to: u64, count: usize) {
    // SAFETY: the program has asked for the access to its memory, and the other side is a checked part of the
    // guest's. Cells may be written through a shared reference.
    unsafe { copy_nonoverlapping(from as *const u8, to as *mut u8, count) };
}

/// `MSG_DONTWAIT`, `MSG_NOSIGNAL` and `MSG_TRUNC`.
const DONT_WAIT: i32 = 0x40;
const NO_SIGNAL: i32 = 0x4000;
const TRUNCATED: u64 = 0x20;
/// The offsets of `msg_namelen` and of `msg_controllen`, which the flags follow.
const NAME_LENGTH: u64 = 8;
const CONTROL_LENGTH: u64 = 40;
/// `POLLIN` and `POLLRDNORM`.
const READABLE: u16 = 0x41;
const PAGE: usize = 4096;
