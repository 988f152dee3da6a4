//! Creates and closes stream sockets. Also configures those with TCP, and fails their dials of closed ports.

use super::{Attempt, claim_outbox, done, find_destination, load, log, outbox_room, socket_of, store};
use crate::errno::Errno;
use crate::shared::clock::TICK_NS;
use crate::shared::mailboxes::{
    AF_INET, AF_INET6, Entry, Mailbox, Operation, Route, is_routine_option, new_socket,
};
use crate::shared::number;
use crate::{own_call, shared};

pub(super) fn open([family, kind, protocol, ..]: [u64; 6]) -> Attempt {
    let (family, kind) = (u16::try_from(family as i32).ok()?, kind as i32);
    let socket = match (family, kind & !(NONBLOCK | CLOEXEC), protocol as i32) {
        (AF_INET | AF_INET6, STREAM, 0 | TCP) if kind & NONBLOCK != 0 => new_socket::OTHER,
        (AF_UNIX, STREAM, 0) => new_socket::UNIX,
        (AF_INET, STREAM, 0 | TCP) => new_socket::V4,
        (AF_INET6, STREAM, 0 | TCP) => new_socket::V6,
        _ => return None,
    };
    let bytes = outbox_room(0, size_of::<[i32; 2]>()).filter(|_| shared().mailboxes.may_open.get())?;
    let file = own_call(number::SOCKET, [AF_UNIX.into(), kind.cast_unsigned().into(), 0, 0]);
    let file = i32::try_from(file).ok().filter(|&file| file >= 0)?;
    store(bytes, 0, [family.into(), kind]);
    set_route(file, socket);
    shared().clock.spend(TICK_NS);
    log(Entry { operation: Operation::OPEN, file, ..claim_outbox(size_of::<[i32; 2]>()) });
    Some(Ok(Some(file.into())))
}

pub(super) fn set_option([file, level, name, address, length, _]: [u64; 6]) -> Attempt {
    let (file, level, name) = (file as i32, level as i32, name as i32);
    let socket = socket_with(file, Mailbox::TCP).filter(|_| address != 0 && length as u32 == 4)?;
    let value = load(address, 0);
    // Java turns this off on every socket, although that is the default.
    let keeps_both_families = socket == new_socket::V6 && (level, name, value) == (IPV6, V6_ONLY, 0);
    if !keeps_both_families && !is_routine_option(level, name, value) {
        return None;
    }
    store(outbox_room(0, size_of::<[i32; 3]>())?, 0, [level, name, value]);
    shared().charge_file_call();
    log(Entry { operation: Operation::SET_OPTION, file, ..claim_outbox(size_of::<[i32; 3]>()) });
    done(0)
}

/// The placeholder has the flags that the program can ask for.
pub(super) fn set_mode(call: i64, [file, _, argument, ..]: [u64; 6]) -> Attempt {
    let socket = socket_with(file as i32, Mailbox::TCP | Mailbox::DATAGRAMS)?;
    let flags = if call == number::FCNTL {
        argument as i32
    } else {
        let is_nonblocking = (argument != 0).then(|| load::<i32>(argument, 0))? != 0;
        let others = own_call(number::FCNTL, [file, GET_FLAGS, 0, 0]) as i32 & !NONBLOCK;
        if is_nonblocking { others | NONBLOCK } else { others }
    };
    if flags & ASYNC != 0 || own_call(number::FCNTL, [file, SET_FLAGS, flags.cast_unsigned().into(), 0]) != 0
    {
        return None;
    }
    let (file, is_blocking) = (file as i32, flags & NONBLOCK == 0);
    if socket < new_socket::OTHER {
        let blocking = if is_blocking { Mailbox::BLOCKING } else { 0 };
        shared()
            .mailboxes
            .mailbox(socket)
            .update(|it| Mailbox { flags: it.flags & !Mailbox::BLOCKING | blocking, ..it });
    } else if !is_blocking {
        set_route(file, new_socket::OTHER);
    }
    shared().charge_file_call();
    let operation = if is_blocking { Operation::SET_BLOCKING } else { Operation::SET_NONBLOCKING };
    log(Entry { operation, file, ..Entry::default() });
    done(0)
}

pub(super) fn dial([file, name, length, ..]: [u64; 6]) -> Attempt {
    let file = file as i32;
    let socket = socket_of(file).filter(|&it| matches!(it, new_socket::V4 | new_socket::V6))?;
    let slot = find_destination(socket, [name, length]).filter(|_| shared().mailboxes.may_dial.get())?;
    set_route(file, new_socket::OTHER);
    shared().charge_work();
    log(Entry { operation: Operation::REFUSED_DIAL, file, slot, ..Entry::default() });
    Some(Err(Errno::CONNREFUSED))
}

/// Java asks this before it closes a socket, even after a refusal.
pub(super) fn show_linger([file, level, name, address, length, _]: [u64; 6]) -> Attempt {
    let is_new = socket_of(file as i32)? >= new_socket::OTHER;
    if !is_new
        || (level as i32, name as i32) != LINGER
        || address == 0
        || length == 0
        || load::<u32>(length, 0) != 8
    {
        return None;
    }
    shared().charge_file_call();
    store(address, 0, 0_u64);
    done(0)
}

/// A new socket has no connection.
pub(super) fn shut_down([file, how, ..]: [u64; 6]) -> Attempt {
    let (file, how) = (file as i32, how as i32);
    socket_of(file).filter(|&socket| socket >= new_socket::OTHER && (0..=2).contains(&how))?;
    store(outbox_room(0, size_of::<i32>())?, 0, how);
    set_route(file, new_socket::OTHER);
    shared().charge_file_call();
    log(Entry { operation: Operation::REFUSED_SHUTDOWN, file, ..claim_outbox(size_of::<i32>()) });
    Some(Err(Errno::NOTCONN))
}

pub(super) fn close(file: i32) -> Attempt {
    let new_unix_socket = socket_of(file).filter(|&it| it == new_socket::UNIX);
    let socket = new_unix_socket.or_else(|| socket_with(file, Mailbox::CLOSABLE))?;
    // Only the stepper knows whether this is the last descriptor, which would take the watches with it.
    if shared().epolls.is_watched(socket) || shared().mailboxes.is_change_awaited.get() {
        return None;
    }
    own_call(number::CLOSE, [file.cast_unsigned().into(), 0, 0, 0]);
    shared().mailboxes.route(shared().thread().process.get(), file).take();
    shared().charge_file_call();
    log(Entry { operation: Operation::CLOSE, file, ..Entry::default() });
    done(0)
}

/// The socket behind a descriptor, if it is a new one with TCP, or its mailbox has one of the flags.
fn socket_with(file: i32, flags: u16) -> Option<u32> {
    let has_flag = |socket| shared().mailboxes.mailbox(socket).get().flags & flags != 0;
    socket_of(file).filter(|&socket| socket >= new_socket::OTHER || has_flag(socket))
}

fn set_route(file: i32, socket: u32) {
    let process = shared().thread().process.get();
    shared().mailboxes.route(process, file).set(Route { process, file, socket, set: 0 });
}

const AF_UNIX: u16 = 1;
/// `SOCK_STREAM` and its flags.
const STREAM: i32 = 1;
const NONBLOCK: i32 = 0x800;
const CLOEXEC: i32 = 0x8_0000;
/// `F_GETFL`, `F_SETFL` and `O_ASYNC`.
const GET_FLAGS: u64 = 3;
const SET_FLAGS: u64 = 4;
const ASYNC: i32 = 0x2000;
/// `SOL_SOCKET` and `SO_LINGER`.
const LINGER: (i32, i32) = (1, 13);
/// Two protocols, and `IPV6_V6ONLY`.
const TCP: i32 = 6;
const IPV6: i32 = 41;
const V6_ONLY: i32 = 26;
