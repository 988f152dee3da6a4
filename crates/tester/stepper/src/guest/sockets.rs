//! Answers transfers, `poll` and epoll from the mailboxes. They take the same virtual time as in the stepper.
//!
//! Each function returns `None`, before it has changed anything, if the call needs the stepper. If an access
//! to the program's memory faults, the stepper makes the call fail with `EFAULT`.

#![expect(clippy::cast_possible_truncation, reason = "the kernel truncates these arguments in the same way")]

use core::cell::Cell;
use core::ptr::copy_nonoverlapping;
use core::sync::atomic::{Ordering, compiler_fence};

use crate::errno::Errno;
use crate::shared;
use crate::shared::clock::Layout;
use crate::shared::epolls::{Control, ERROR_OR_HANGUP, EpollEvent, Member, ROOM};
use crate::shared::mailboxes::{LOG_ENTRIES, Mailbox, Route, Transfer};
use crate::shared::quick::{self, number};

type Attempt = Option<Result<usize, Errno>>;

#[repr(C)]
#[derive(Clone, Copy)]
struct PollEntry {
    file: i32,
    wanted: u16,
    found: u16,
}

/// Whether a call is worth an [`attempt`]. Only the stepper can tell whether a transfer on any other file is
/// observable.
pub(crate) fn is_candidate(call: i64, [file, ..]: [u64; 6]) -> bool {
    matches!(call, number::POLL | number::PPOLL)
        || quick::uses_mailboxes(call) && route(file as i32).is_some()
}

pub(crate) fn attempt(call: i64, [first, second, third, fourth, fifth, _]: [u64; 6]) -> Attempt {
    let file = first as i32;
    let written = shared().mailboxes.written_channel.get();
    let is_write = matches!(call, number::WRITE | number::WRITEV | number::SENDTO);
    if written != 0 && !(is_write && socket_of(file) == Some(written)) {
        return None;
    }
    let is_plain = || {
        fourth as i32 & !(DONT_WAIT | NO_SIGNAL) == 0
            && fifth == 0
            && socket_of(file).is_some_and(|it| !has_flag(it, Mailbox::COUNTER | Mailbox::PIPE))
    };
    match call {
        number::READ => read(file, second, third as usize, true),
        number::RECVFROM if is_plain() => read(file, second, third as usize, fourth as i32 & DONT_WAIT == 0),
        number::WRITE => write(file, [[second, third]].into_iter()),
        number::SENDTO if is_plain() => write(file, [[second, third]].into_iter()),
        number::WRITEV if second != 0 && third <= ENTRIES_MAX as u64 => {
            write(file, (0..third as usize).map(|index| load(second, index)))
        }
        number::EPOLL_CTL => control(file, second as i32, third as i32, fourth),
        number::EPOLL_WAIT => take_events(file, second, third as i32, fourth as i32 != 0),
        // Even without a timeout, another mask can let a signal through.
        number::EPOLL_PWAIT => take_events(file, second, third as i32, fourth as i32 != 0 || fifth != 0),
        number::POLL => poll(first, second as usize, third as i32 != 0),
        number::PPOLL => {
            let may_wait = third == 0 || Layout::Timespec.decode(load(third, 0)).ok()? != 0;
            poll(first, second as usize, may_wait || fourth != 0)
        }
        _ => None,
    }
}

fn read(file: i32, buffer: u64, capacity: usize, may_wait: bool) -> Attempt {
    let cell = mailbox_for_transfer(file)?;
    let mut mailbox = cell.get();
    let capacity_min = if mailbox.flags & Mailbox::COUNTER == 0 { 1 } else { size_of::<u64>() };
    if mailbox.flags & Mailbox::LENT == 0 || capacity < capacity_min || buffer == 0 {
        return None;
    } else if mailbox.unread_bytes == 0 {
        if may_wait && mailbox.flags & Mailbox::BLOCKING != 0 {
            return None;
        }
        shared().charge_poll();
        return Some(Err(Errno::AGAIN));
    }
    let length = capacity.min(mailbox.unread_bytes as usize);
    let bytes = shared().mailboxes.inbox.part(mailbox.start as usize, length)?;
    // SAFETY: the program has asked for this access.
    unsafe { copy_nonoverlapping(bytes.as_ptr().cast(), buffer as *mut u8, length) };
    mailbox.start += length as u32;
    mailbox.unread_bytes -= length as u32;
    if mailbox.unread_bytes == 0 {
        mailbox.events &= !READABLE;
    }
    cell.set(mailbox);
    shared().charge_read(mailbox.flags, length);
    log(number::READ, file, 0, length);
    Some(Ok(length))
}

fn write(file: i32, buffers: impl Iterator<Item = [u64; 2]>) -> Attempt {
    let all = &shared().mailboxes;
    let cell = mailbox_for_transfer(file)?;
    let mut mailbox = cell.get();
    let mut length = 0;
    for [address, count] in buffers.filter(|&[_, count]| count > 0) {
        let bytes =
            all.outbox.part(all.sent_bytes.get() + length, count as usize).filter(|_| address != 0)?;
        mailbox.room_bytes = mailbox.room_bytes.checked_sub(count as u32)?;
        // SAFETY: the program has asked for this access, and cells may be written through a shared reference.
        unsafe { copy_nonoverlapping(address as *const u8, bytes.as_ptr() as *mut u8, bytes.len()) };
        length += bytes.len();
    }
    let bytes = all.outbox.part(all.sent_bytes.get(), length)?;
    let is_small_count = || length == size_of::<u64>() && bytes.iter().skip(4).all(|byte| byte.get() == 0);
    if length == 0 || mailbox.flags & Mailbox::COUNTER != 0 && !is_small_count() {
        return None;
    }
    if mailbox.flags & CHANNEL == 0 {
        shared().charge_transfer(length);
    } else {
        mailbox.room_bytes = cell.get().room_bytes.checked_sub(length.next_multiple_of(PAGE) as u32)?;
        all.written_channel.set(socket_of(file)?);
        shared().limit_ns.set(0);
        shared().charge_write(mailbox.flags);
    }
    cell.set(mailbox);
    log(number::WRITE, file, all.sent_bytes.replace(all.sent_bytes.get() + length), length);
    Some(Ok(length))
}

fn control(epoll: i32, operation: i32, file: i32, address: u64) -> Attempt {
    let member = Member { set: set_of(epoll)?, socket: socket_of(file)?, file };
    let event = || if address == 0 { Err(Errno::FAULT) } else { Ok(load(address, 0)) };
    let control = Control::decode(operation, event).ok()?;
    let events = match control {
        // Such a watch would notice the reads that the guest makes at the other end.
        Control::Add(event) | Control::Modify(event)
            if event.events & ROOM != 0 && has_flag(member.socket, CHANNEL) =>
        {
            return None;
        }
        Control::Add(event) | Control::Modify(event) => events_of(member.socket)? & event.events,
        Control::Delete => 0,
    };
    if events != 0 && shared().mailboxes.is_set_awaited.get() {
        return None;
    }
    shared().charge_file_call();
    Some(shared().epolls.control(member, control, events).map(|()| 0))
}

fn take_events(epoll: i32, address: u64, count_max: i32, may_wait: bool) -> Attempt {
    let set = set_of(epoll).filter(|&set| set == shared().mailboxes.plain_set.get())?;
    let count_max = usize::try_from(count_max).ok().filter(|&it| it > 0 && address != 0)?;
    let mut count = 0;
    for (socket, wanted) in shared().epolls.queued(set) {
        count += usize::from(events_of(socket)? & wanted != 0);
        if count == count_max {
            break;
        }
    }
    charge_wait(count, may_wait)?;
    let report = |index, event: EpollEvent| store(address, index, event);
    Some(Ok(shared().epolls.take_events(set, count_max, |socket| events_of(socket).unwrap_or(0), report)))
}

fn poll(address: u64, length: usize, may_wait: bool) -> Attempt {
    if address == 0 || length > ENTRIES_MAX {
        return None;
    }
    let answer = |index| {
        let entry: PollEntry = load(address, index);
        let events = if entry.file < 0 { 0 } else { events_of(socket_of(entry.file)?)? };
        Some(PollEntry { found: events as u16 & (entry.wanted | ERROR_OR_HANGUP as u16), ..entry })
    };
    let mut count = 0;
    for index in 0..length {
        count += usize::from(answer(index)?.found != 0);
    }
    charge_wait(count, may_wait)?;
    for index in 0..length {
        store(address, index, answer(index)?);
    }
    Some(Ok(count))
}

/// Charges for a call that has found `count` ready files, unless it has to wait.
fn charge_wait(count: usize, may_wait: bool) -> Option<()> {
    if count == 0 && may_wait {
        return None;
    }
    shared().charge_call();
    if count == 0 {
        shared().charge_poll();
    } else {
        shared().charge_ready_poll();
    }
    Some(())
}

fn log(call: i64, file: i32, start: usize, length: usize) {
    let all = &shared().mailboxes;
    let transfer = Transfer { call, at_ns: shared().clock.now(), file, start: start as u32, length };
    all.log[all.logged.get() % LOG_ENTRIES].set(transfer);
    // The stepper may look at any moment.
    compiler_fence(Ordering::SeqCst);
    all.logged.set(all.logged.get() + 1);
}

fn mailbox_for_transfer(file: i32) -> Option<&'static Cell<Mailbox>> {
    let all = &shared().mailboxes;
    socket_of(file).filter(|_| all.logged.get() < LOG_ENTRIES).map(|socket| all.mailbox(socket))
}

fn has_flag(socket: u32, flags: u16) -> bool {
    shared().mailboxes.mailbox(socket).get().flags & flags != 0
}

fn events_of(socket: u32) -> Option<u32> {
    let mailbox = shared().mailboxes.mailbox(socket).get();
    (mailbox.flags & Mailbox::KNOWN != 0).then_some(mailbox.events.into())
}

fn socket_of(file: i32) -> Option<u32> {
    Some(route(file)?.socket).filter(|&socket| socket != 0)
}

fn set_of(file: i32) -> Option<u32> {
    Some(route(file)?.set).filter(|&set| set != 0)
}

fn route(file: i32) -> Option<Route> {
    let process = shared().thread().process.get();
    Some(shared().mailboxes.route(process, file).get()).filter(|it| it.process == process && it.file == file)
}

/// Reads an element of one of the program's arrays.
fn load<T>(address: u64, index: usize) -> T {
    // SAFETY: the program has asked for this access, and the callers' types consist of integers.
    unsafe { (address as *const T).wrapping_add(index).read_unaligned() }
}

fn store<T>(address: u64, index: usize, value: T) {
    // The state must be consistent if this faults.
    compiler_fence(Ordering::SeqCst);
    // SAFETY: the program has asked for this access.
    unsafe { (address as *mut T).wrapping_add(index).write_unaligned(value) };
    compiler_fence(Ordering::SeqCst);
}

/// `MSG_DONTWAIT` and `MSG_NOSIGNAL`.
const DONT_WAIT: i32 = 0x40;
const NO_SIGNAL: i32 = 0x4000;
/// `POLLIN` and `POLLRDNORM`.
const READABLE: u16 = 0x41;
const CHANNEL: u16 = Mailbox::COUNTER | Mailbox::PIPE | Mailbox::UNIX;
const PAGE: usize = 4096;
const ENTRIES_MAX: usize = 1024;
