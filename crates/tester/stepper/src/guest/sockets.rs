//! Answers [`transfers`], [`polling`] and the calls on [`connections`] from the mailboxes. They take the same
//! virtual time as in the stepper.
//!
//! Each function returns `None`, before it has changed anything, if the call needs the stepper. If an access
//! to the program's memory faults, the stepper makes the call fail with `EFAULT`.

#![expect(clippy::cast_possible_truncation, reason = "the kernel truncates these arguments in the same way")]

#[path = "sockets/connections.rs"]
mod connections;
#[path = "sockets/polling.rs"]
mod polling;
#[path = "sockets/transfers.rs"]
mod transfers;

use core::cell::Cell;
use core::sync::atomic::{Ordering, compiler_fence};

use crate::shared;
use crate::shared::costs::Price;
use crate::shared::mailboxes::{Destination, Entry, LOG_ENTRIES, Mailbox, Route};
use crate::shared::number;
use crate::shared::quick::{self, Answer};
use crate::shared::{NEVER, Phase};

type Attempt = Option<Answer>;

/// Whether a call is worth an [`attempt`]. Only the stepper can tell whether a transfer on any other file is
/// observable.
pub(crate) fn is_candidate(call: i64, arguments: [u64; 6]) -> bool {
    matches!(call, number::POLL | number::PPOLL | number::SELECT | number::PSELECT6 | number::SOCKET)
        || (quick::uses_mailboxes(call) || quick::sets_mode(call, arguments))
            && route(arguments[0] as i32).is_some()
}

/// Whether no other thread can tell that one of the candidates has happened.
pub(crate) fn is_unobservable(call: i64) -> bool {
    matches!(call, number::EPOLL_CTL | number::FCNTL | number::IOCTL)
}

pub(crate) fn attempt(call: i64, arguments: [u64; 6]) -> Attempt {
    let all = &shared().mailboxes;
    let written = all.written_channel.get();
    let is_write = matches!(call, number::WRITE | number::WRITEV | number::SENDTO | number::SENDMSG);
    if all.logged.get() >= LOG_ENTRIES
        || written != 0 && !(is_write && socket_of(arguments[0] as i32) == Some(written))
    {
        return None;
    }
    match call {
        _ if is_write => transfers::write(call, arguments),
        number::READ | number::READV | number::RECVFROM | number::RECVMSG => transfers::read(call, arguments),
        number::EPOLL_CTL => polling::control(arguments),
        number::EPOLL_WAIT | number::EPOLL_PWAIT => polling::take_events(call, arguments),
        number::POLL | number::PPOLL => polling::poll(call, arguments),
        number::SELECT | number::PSELECT6 => polling::select(call, arguments),
        _ if !all.are_files_quiet.get() => None,
        number::SOCKET => connections::open(arguments),
        number::SETSOCKOPT => connections::set_option(arguments),
        number::FCNTL | number::IOCTL if quick::sets_mode(call, arguments) => {
            connections::set_mode(call, arguments)
        }
        number::CONNECT => connections::dial(arguments),
        number::GETSOCKOPT => connections::show_linger(arguments),
        number::SHUTDOWN => connections::shut_down(arguments),
        number::CLOSE => connections::close(arguments[0] as i32),
        _ => None,
    }
}

#[expect(clippy::unnecessary_wraps, reason = "it ends functions that can also decline or fail")]
fn done(count: usize) -> Attempt {
    Some(Ok(Some(count.cast_signed() as i64)))
}

/// Ends the running thread's turn in a wait that the stepper takes over.
#[expect(clippy::unnecessary_wraps, reason = "as above")]
fn wait(entry: Entry, timeout_ns: Option<u64>) -> Attempt {
    let shared = shared();
    let deadline_ns = timeout_ns.and_then(|it| shared.deadline(shared.clock.now() + it)).unwrap_or(NEVER);
    shared.add_backlog(Price::Switch);
    shared.note_progress();
    shared.end_turn(Phase::READY, 0, deadline_ns);
    log(Entry { slot: shared.current.get(), time_ns: deadline_ns, ..entry });
    Some(Ok(None))
}

fn log(entry: Entry) {
    let all = &shared().mailboxes;
    all.log[all.logged.get() % LOG_ENTRIES].set(Entry { at_ns: shared().clock.now(), ..entry });
    // The stepper may look at any moment.
    compiler_fence(Ordering::SeqCst);
    all.logged.set(all.logged.get() + 1);
}

/// The address of free room in the outbox, behind the first `used` free bytes.
fn outbox_room(used: usize, length: usize) -> Option<u64> {
    let all = &shared().mailboxes;
    all.outbox.part(all.sent_bytes.get() + used, length).map(|bytes| bytes.as_ptr() as u64)
}

/// An entry that owns the first free bytes of the outbox.
fn claim_outbox(length: usize) -> Entry {
    let sent_bytes = &shared().mailboxes.sent_bytes;
    Entry {
        start: sent_bytes.replace(sent_bytes.get() + length) as u32,
        length: length as u32,
        ..Entry::default()
    }
}

/// The slot of a known destination. `name` is the address of a `sockaddr`, or 0.
fn find_destination(socket: u32, [name, length]: [u64; 2]) -> Option<usize> {
    let length = if name == 0 { 0 } else { length as u32 as usize };
    let destination = Destination::new(socket, length, |index| load(name, index))?;
    Some(destination.slot()).filter(|&slot| shared().mailboxes.destination(slot).get() == destination)
}

fn mailbox_of(file: i32) -> Option<&'static Cell<Mailbox>> {
    socket_of(file).map(|socket| shared().mailboxes.mailbox(socket))
}

fn socket_of(file: i32) -> Option<u32> {
    Some(route(file)?.socket).filter(|&socket| socket != 0)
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

const CHANNEL: u16 = Mailbox::COUNTER | Mailbox::PIPE | Mailbox::UNIX;
/// The longest array of buffers or of descriptors.
const ENTRIES_MAX: usize = 1024;
