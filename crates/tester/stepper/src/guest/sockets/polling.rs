//! `poll`, `select` and epoll.

use super::{
    Attempt, CHANNEL, ENTRIES_MAX, claim_outbox, done, load, mailbox_of, outbox_room, route, socket_of,
    store, wait,
};
use crate::errno::Errno;
use crate::shared;
use crate::shared::clock::Layout;
use crate::shared::epolls::{Control, ERROR_OR_HANGUP, EpollEvent, Member, ROOM};
use crate::shared::mailboxes::{Entry, Mailbox, Operation, SELECTED_EVENTS};
use crate::shared::number;

#[repr(C)]
#[derive(Clone, Copy)]
struct PollEntry {
    file: i32,
    wanted: u16,
    found: u16,
}

/// What a call does if no file is ready.
#[derive(Clone, Copy)]
struct Blocking {
    timeout_ns: Option<u64>,
    /// Even without a timeout, another mask can let a signal through.
    has_mask: bool,
}

pub(super) fn control([epoll, operation, file, address, ..]: [u64; 6]) -> Attempt {
    let file = file as i32;
    let member = Member { set: set_of(epoll as i32)?, socket: socket_of(file)?, file };
    let event = || if address == 0 { Err(Errno::FAULT) } else { Ok(load(address, 0)) };
    let control = Control::decode(operation as i32, event).ok()?;
    let events = match control {
        // Such a watch would notice the reads that the guest makes at the other end.
        Control::Add(event) | Control::Modify(event)
            if event.events & ROOM != 0 && mailbox_of(file)?.get().flags & CHANNEL != 0 =>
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
    Some(shared().epolls.control(member, control, events).map(|()| Some(0)))
}

pub(super) fn take_events(call: i64, [epoll, address, count_max, timeout, mask, _]: [u64; 6]) -> Attempt {
    let (all, file) = (&shared().mailboxes, epoll as i32);
    let set = set_of(file).filter(|&set| set == all.plain_set.get())?;
    let count_max = usize::try_from(count_max as i32).ok().filter(|&it| it > 0 && address != 0)?;
    let mut count = 0;
    for (socket, wanted) in shared().epolls.queued(set) {
        count += usize::from(events_of(socket)? & wanted != 0);
        if count == count_max {
            break;
        }
    }
    let blocking = Blocking::of_milliseconds(timeout, call == number::EPOLL_PWAIT && mask != 0);
    // An epoll descriptor is readable when it has events.
    let watched = [PollEntry { file, wanted: INPUT, found: 0 }];
    let answer = conclude(count, blocking, watched.into_iter())?;
    if answer == Ok(None) {
        all.is_set_awaited.set(true);
    }
    let report = |index, event: EpollEvent| store(address, index, event);
    shared().epolls.take_events(set, count_max, |socket| events_of(socket).unwrap_or(0), report);
    Some(answer)
}

pub(super) fn poll(call: i64, [address, length, timeout, mask, ..]: [u64; 6]) -> Attempt {
    let length = Some(length as usize).filter(|&length| address != 0 && length <= ENTRIES_MAX)?;
    let blocking = if call == number::POLL {
        Blocking::of_milliseconds(timeout, false)
    } else {
        Blocking::of_struct(timeout, Layout::Timespec, mask != 0)?
    };
    let watched = (0..length).map(|index| load::<PollEntry>(address, index)).filter(|entry| entry.file >= 0);
    let watched = watched.map(|entry| PollEntry { wanted: entry.wanted | ERROR_OR_HANGUP as u16, ..entry });
    let answer = conclude(count_ready(watched.clone())?, blocking, watched)?;
    for index in (0..length).filter(|_| answer != Ok(None)) {
        let entry: PollEntry = load(address, index);
        let found = found(entry.file, entry.wanted | ERROR_OR_HANGUP as u16).unwrap_or(0);
        store(address, index, PollEntry { found, ..entry });
    }
    Some(answer)
}

pub(super) fn select(call: i64, [size, read, write, except, timeout, mask]: [u64; 6]) -> Attempt {
    let size = Some(size as u32 as usize).filter(|&size| size <= ENTRIES_MAX)?;
    let blocking = if call == number::SELECT {
        Blocking::of_struct(timeout, Layout::Timeval, false)?
    } else {
        Blocking::of_struct(timeout, Layout::Timespec, mask != 0 && load::<u64>(mask, 0) != 0)?
    };
    let sets = [read, write, except].into_iter().zip(SELECTED_EVENTS).filter(|&(set, _)| set != 0);
    let words = sets.flat_map(|(set, wanted)| (0..size.div_ceil(64)).map(move |index| (set, index, wanted)));
    let members = |(set, index, wanted): (u64, usize, u16)| {
        let (word, first): (u64, _) = (load(set, index), 64 * index);
        let files = (first..size.min(first + 64)).filter(move |file| word >> (file % 64) & 1 == 1);
        files.map(move |file| PollEntry { file: file.cast_signed() as i32, wanted, found: 0 })
    };
    let watched = words.clone().flat_map(members);
    let answer = conclude(count_ready(watched.clone())?, blocking, watched)?;
    for word @ (set, index, _) in words.filter(|_| answer != Ok(None)) {
        let ready = members(word).filter(|it| found(it.file, it.wanted) != Some(0));
        store(set, index, ready.fold(0_u64, |bits, it| bits | 1 << (it.file % 64)));
    }
    Some(answer)
}

impl Blocking {
    /// A negative number stands for no timeout.
    fn of_milliseconds(count: u64, has_mask: bool) -> Self {
        Self { timeout_ns: u64::try_from(count as i32).ok().map(|count| count * 1_000_000), has_mask }
    }

    fn of_struct(address: u64, layout: Layout, has_mask: bool) -> Option<Self> {
        let timeout_ns = (address != 0).then(|| layout.decode(load(address, 0))).transpose().ok()?;
        Some(Self { timeout_ns, has_mask })
    }
}

/// Charges for a call that has found `count` ready files, and begins its wait if it has to wait.
fn conclude(count: usize, blocking: Blocking, watched: impl Iterator<Item = PollEntry>) -> Attempt {
    if count > 0 {
        shared().charge_call();
        shared().charge_ready_poll();
        return done(count);
    } else if blocking.has_mask {
        return None;
    } else if blocking.timeout_ns == Some(0) {
        shared().charge_call();
        shared().charge_poll();
        return done(0);
    }
    let mut length = 0;
    for entry in watched {
        store(outbox_room(length, size_of::<PollEntry>())?, 0, entry);
        length += size_of::<PollEntry>();
    }
    shared().charge_call();
    wait(Entry { operation: Operation::AWAIT_FILES, ..claim_outbox(length) }, blocking.timeout_ns)
}

fn count_ready(mut watched: impl Iterator<Item = PollEntry>) -> Option<usize> {
    watched.try_fold(0, |count, it| Some(count + usize::from(found(it.file, it.wanted)? != 0)))
}

/// Those of the wanted events that a descriptor has.
fn found(file: i32, wanted: u16) -> Option<u16> {
    Some(events_of(socket_of(file)?)? as u16 & wanted)
}

fn events_of(socket: u32) -> Option<u32> {
    let mailbox = shared().mailboxes.mailbox(socket).get();
    (mailbox.flags & Mailbox::KNOWN != 0).then_some(mailbox.events.into())
}

fn set_of(file: i32) -> Option<u32> {
    Some(route(file)?.set).filter(|&set| set != 0)
}

/// `POLLIN`.
const INPUT: u16 = 1;
