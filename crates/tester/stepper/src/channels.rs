//! A host's eventfds ([`counters`]), [`pipes`] and Unix [`sockets`], as state machines without I/O.
//!
//! Named pipes and sockets connect all programs that have the same [`Files`](crate::Files), so the table
//! belongs to those. Its entries refer to each other by number, and a clone of it is a snapshot.
//!
//! No operation waits. It fails with `EAGAIN`, and the caller tries again after the next wake of that
//! [`Side`]. Wakes happen where Linux has them, because edge-triggered epoll shows each one.
//!
//! **Invariant.** Whenever the events or the [`Loan`] of a channel change, its programs get [`News`].

#![expect(clippy::cast_sign_loss, reason = "Linux too takes a negative size for a large one")]

mod backlog;
mod counters;
pub(crate) mod envelopes;
pub(crate) mod messages;
pub(crate) mod parcels;
mod pipes;
pub(crate) mod sockets;
mod urgent;

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use libc::{POLLERR, POLLHUP, POLLIN, POLLOUT, POLLRDNORM, POLLWRBAND, POLLWRNORM, c_int};
use ovid_sorted::{SortedMap, SortedSet};

use self::backlog::Backlog;
use self::counters::Counter;
use self::envelopes::Envelope;
use self::messages::Received;
use self::parcels::Parcel;
use self::pipes::{End, Pipe};
use self::sockets::Socket;
use crate::errno::Errno;

#[derive(Clone, Default)]
pub(crate) struct Channels {
    open: SortedMap<Id, Description>,
    counters: SortedMap<Id, Counter>,
    pipes: SortedMap<Id, Pipe>,
    sockets: SortedMap<Id, Socket>,
    parcels: SortedMap<Id, Parcel>,
    /// The named pipes that are open, and the sockets that are bound.
    names: SortedMap<Name, Id>,
    /// The names that the host has created outside its folders.
    created: SortedSet<Name>,
    latest_id: u64,
    autobinds: u32,
    /// What each running program has yet to learn.
    inboxes: SortedMap<u64, Inbox>,
    /// The programs that may have a thread to wake.
    woken: SortedSet<u64>,
    /// About how much memory was taken since the total was last checked.
    unchecked_bytes: usize,
}

/// The number of an open channel, of a pipe or of a parcel. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) u64);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    /// The inode of a file in the host's folders.
    Own(u64),
    /// A file outside the host's folders. As on a network file system, it connects no two hosts.
    Machine { device: u64, inode: u64 },
    /// Each program and each type of socket has its own.
    Abstract { program: u64, kind: c_int, bytes: Vec<u8> },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Counter,
    Pipe(End),
    /// With its type, such as `SOCK_STREAM`.
    Socket(c_int),
}

/// What `fcntl` sets.
#[derive(Clone, Copy, Default)]
pub(crate) struct Mode {
    pub(crate) is_nonblocking: bool,
    /// `O_DIRECT`, which makes each write to a pipe a packet.
    pub(crate) is_direct: bool,
    /// The descriptor with which `O_ASYNC` was set.
    pub(crate) async_number: Option<c_int>,
    /// The receiver of SIGIO: its program, and a `struct f_owner_ex`.
    pub(crate) owner: Option<(u64, [c_int; 2])>,
    /// The signal that replaces SIGIO, or 0.
    pub(crate) signal: c_int,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Reading,
    Writing,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum News {
    /// With the events for which epoll looks at the channel again. There may be none.
    Changed(i16),
    Closed,
}

/// Why a channel signals its owner. It is the `si_code` of a SIGIO.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Input = 1,
    Room = 2,
    /// It raises SIGURG instead.
    Urgent = 5,
    Hangup = 6,
}

#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub(crate) capacity: usize,
    pub(crate) peeks: bool,
    pub(crate) may_wait: bool,
}

/// The transfers that the guest may make on its own.
#[derive(Default)]
pub(crate) struct Loan {
    /// All unread bytes, if a read after them would wait, and if taking them makes no writer writable.
    pub(crate) unread: Option<Vec<u8>>,
    /// Writes succeed while the sum of their lengths, each rounded up to whole pages, is at most this.
    pub(crate) room_bytes: usize,
}

/// An open file description.
#[derive(Clone)]
struct Description {
    kind: Kind,
    mode: Mode,
    handles: usize,
    /// Those that have had a handle. It stays in their epoll sets until it closes.
    programs: Vec<u64>,
    /// The number of wakes of each side.
    wakes: [u64; 2],
}

#[derive(Clone, Default)]
struct Inbox {
    news: Backlog<(Id, News), (Id, News)>,
    signals: Backlog<(Id, Cause), (Mode, Cause)>,
}

impl Name {
    pub(crate) fn on_machine(file: &Metadata) -> Self {
        Self::Machine { device: file.dev(), inode: file.ino() }
    }
}

impl Channels {
    /// Keeps a channel open until the matching [`Self::release`].
    pub(crate) fn hold(&mut self, id: Id, program: u64) {
        self.inboxes.entry(program).or_default();
        let description = self.description(id);
        description.handles += 1;
        if !description.programs.contains(&program) {
            description.programs.push(program);
        }
    }

    pub(crate) fn release(&mut self, id: Id) {
        let handles = &mut self.description(id).handles;
        *handles = handles.checked_sub(1).expect("the channel is held");
        if *handles == 0 {
            self.close_unreachable(vec![id]);
        }
    }

    pub(crate) fn remove_program(&mut self, program: u64) {
        self.inboxes.remove(&program);
        self.woken.remove(&program);
    }

    pub(crate) fn take_news(&mut self, program: u64) -> Vec<(Id, News)> {
        self.inboxes.get_mut(&program).map_or_default(|it| it.news.take())
    }

    pub(crate) fn take_signals(&mut self, program: u64) -> Vec<(Mode, Cause)> {
        self.inboxes.get_mut(&program).map_or_default(|it| it.signals.take())
    }

    /// The programs whose channels have had a wake since the last call.
    pub(crate) fn take_woken(&mut self) -> SortedSet<u64> {
        std::mem::take(&mut self.woken)
    }

    pub(crate) fn kind(&self, id: Id) -> Kind {
        self.open[&id].kind
    }

    pub(crate) fn mode(&self, id: Id) -> Mode {
        self.open[&id].mode
    }

    pub(crate) fn change_mode(&mut self, id: Id, change: impl FnOnce(&mut Mode)) {
        change(&mut self.description(id).mode);
        self.note_change(id);
    }

    pub(crate) fn wakes(&self, id: Id, side: Side) -> u64 {
        self.open[&id].wakes[side as usize]
    }

    /// The events of `poll`.
    pub(crate) fn events(&self, id: Id) -> i16 {
        match self.kind(id) {
            Kind::Counter => self.counters[&id].events(),
            Kind::Pipe(end) => self.pipes[&end.pipe].events(end),
            Kind::Socket(_) => self.socket_events(id),
        }
    }

    /// `store` gets the bytes. If it fails, they stay unread.
    pub(crate) fn read(
        &mut self,
        id: Id,
        request: Request,
        store: impl FnOnce(&[u8]) -> Result<(), Errno>,
    ) -> Result<Received, Errno> {
        let result = match self.kind(id) {
            Kind::Counter => self.read_counter(id, request.capacity, store).map(Received::plain),
            Kind::Pipe(end) => self.read_pipe(end, request.capacity, store).map(Received::plain),
            Kind::Socket(libc::SOCK_STREAM) => self.read_stream(id, request, store),
            Kind::Socket(_) => self.read_datagram(id, request, store),
        };
        if !matches!(result, Err(Errno::AGAIN)) {
            self.note_change(id);
        }
        result
    }

    /// Reads bytes without their control messages.
    pub(crate) fn read_bytes(&mut self, id: Id, capacity: usize) -> Result<Vec<u8>, Errno> {
        let mut bytes = Vec::new();
        let received = self.read(id, Request { capacity, peeks: false, may_wait: false }, |part| {
            bytes.extend_from_slice(part);
            Ok(())
        })?;
        self.discard(&received.envelope.parcels);
        Ok(bytes)
    }

    /// What [`Self::read_bytes`] would return. Unlike `MSG_PEEK`, this ignores `SO_PEEK_OFF`.
    pub(crate) fn peek_bytes(&mut self, id: Id, capacity: usize) -> Result<Vec<u8>, Errno> {
        let mut bytes = None;
        let result = self.read(id, Request { capacity, peeks: false, may_wait: false }, |part| {
            bytes = Some(part.to_vec());
            Err(Errno::AGAIN)
        });
        bytes.map_or_else(|| result.map(|_| Vec::new()), Ok)
    }

    /// Writes as much as fits. The envelope matters only on a socket.
    pub(crate) fn write(&mut self, id: Id, bytes: &[u8], envelope: Envelope) -> Result<usize, Errno> {
        let result = match self.kind(id) {
            Kind::Counter => self.write_counter(id, bytes),
            Kind::Pipe(end) => self.write_pipe(id, end, bytes),
            Kind::Socket(libc::SOCK_STREAM) => self.write_stream(id, bytes, envelope),
            Kind::Socket(_) => self.write_datagram(id, bytes, envelope),
        };
        self.unchecked_bytes += result.map_or(0, |count| count + OVERHEAD_BYTES);
        self.note_change(id);
        result
    }

    /// The length to which a write can be cut without changing its effect.
    pub(crate) fn relevant_bytes(&self, id: Id, length: usize) -> usize {
        length.min(match self.kind(id) {
            Kind::Counter => PAGE,
            Kind::Pipe(end) => self.pipes[&end.pipe].room_bytes() + PAGE + length % PAGE,
            Kind::Socket(_) => self.sockets[&id].send_buffer_bytes() + messages::SEGMENT_BYTES_MAX,
        })
    }

    /// How much a write takes at least, if the channel is writable.
    pub(crate) fn room_bytes(&self, id: Id) -> usize {
        match self.kind(id) {
            Kind::Counter => 0,
            Kind::Pipe(end) => self.pipes[&end.pipe].room_bytes(),
            Kind::Socket(_) => self.sockets[&id].room_bytes(),
        }
    }

    /// `FIONREAD`.
    pub(crate) fn unread_bytes(&self, id: Id) -> Result<usize, Errno> {
        match self.kind(id) {
            Kind::Counter => Err(Errno(libc::ENOTTY)),
            Kind::Pipe(end) => Ok(self.pipes[&end.pipe].unread_bytes()),
            Kind::Socket(_) => self.sockets[&id].unread_bytes(),
        }
    }

    /// `None` if even its events can change without news. `awaits_room` says whether an epoll set would
    /// notice a wake of a writer.
    pub(crate) fn loan(&self, id: Id, awaits_room: impl Fn(Id) -> bool) -> Option<Loan> {
        let mut loan = match self.kind(id) {
            Kind::Counter => self.counters[&id].loan(),
            Kind::Pipe(end) => self.pipes[&end.pipe].loan(end),
            Kind::Socket(libc::SOCK_STREAM) => self.stream_loan(id),
            Kind::Socket(_) => return None,
        };
        for partner in self.partners(id) {
            if self.mode(partner).async_number.is_some() {
                return Some(Loan::default());
            }
            // A read of a pipe that is not full wakes nobody.
            if !matches!(self.kind(id), Kind::Pipe(_)) {
                loan.unread.take_if(|bytes| !bytes.is_empty() && awaits_room(partner));
            }
        }
        Some(loan)
    }

    /// Ends the loans that depend on a channel.
    pub(crate) fn note_change(&mut self, id: Id) {
        for affected in self.partners(id).into_iter().filter(|&it| it != id).chain([id]) {
            self.tell(affected, News::Changed(0));
        }
    }

    pub(crate) fn has_names_on_machine(&self) -> bool {
        self.names.keys().any(|name| matches!(name, Name::Machine { .. }))
    }

    pub(crate) fn note_created(&mut self, name: Name) {
        self.created.insert(name);
    }

    /// Whether somebody else has created a file outside the host's folders, and may be at its other end.
    pub(crate) fn is_foreign(&self, name: &Name) -> bool {
        !self.created.contains(name)
    }

    /// Whether the channels and their data are found to take too much of the stepper's memory.
    pub(crate) fn is_over_limit(&mut self) -> bool {
        if self.unchecked_bytes < MEMORY_BYTES_MAX / 16 {
            return false;
        }
        self.unchecked_bytes = 0;
        let pipes: usize = self.pipes.values().map(Pipe::memory_bytes).sum();
        let sockets: usize = self.sockets.values().map(Socket::memory_bytes).sum();
        self.open.len() * OVERHEAD_BYTES + pipes + sockets > MEMORY_BYTES_MAX
    }

    fn new_id(&mut self) -> Id {
        self.latest_id += 1;
        Id(self.latest_id)
    }

    fn add(&mut self, kind: Kind) -> Id {
        let id = self.new_id();
        self.unchecked_bytes += OVERHEAD_BYTES;
        let mode = Mode::default();
        self.open.insert(id, Description { kind, mode, handles: 0, programs: Vec::new(), wakes: [0; 2] });
        id
    }

    /// Returns the parcels that were still in its queue.
    fn close(&mut self, id: Id) -> Vec<Id> {
        self.tell(id, News::Closed);
        match self.open.remove(&id).expect("a channel closes once").kind {
            Kind::Counter => drop(self.counters.remove(&id)),
            Kind::Pipe(end) => self.close_pipe(id, end),
            Kind::Socket(_) => return self.close_socket(id),
        }
        Vec::new()
    }

    fn description(&mut self, id: Id) -> &mut Description {
        self.open.get_mut(&id).expect("the channel is open")
    }

    /// The channels that a transfer on this one can wake.
    fn partners(&self, id: Id) -> Vec<Id> {
        match self.kind(id) {
            Kind::Counter => vec![id],
            Kind::Pipe(end) => self.pipes[&end.pipe].ends(),
            Kind::Socket(_) => self.living_peer(id).into_iter().collect(),
        }
    }

    fn tell(&mut self, id: Id, news: News) {
        for program in &self.open[&id].programs {
            if let Some(inbox) = self.inboxes.get_mut(program) {
                inbox.news.push((id, news), (id, news));
            }
        }
    }

    fn wake(&mut self, id: Id, events: i16) {
        self.wake_threads(id, events);
        self.tell(id, News::Changed(events));
    }

    /// A wake that epoll does not see.
    fn wake_threads(&mut self, id: Id, events: i16) {
        let description = self.open.get_mut(&id).expect("the channel is open");
        for (count, awaited) in description.wakes.iter_mut().zip([POLLIN, POLLOUT]) {
            *count += u64::from(events & (awaited | POLLERR | POLLHUP) != 0);
        }
        self.woken.extend(description.programs.iter().filter(|it| self.inboxes.contains_key(it)));
        self.tell(id, News::Changed(0));
    }

    /// Sends SIGIO or SIGURG, if the channel asks for it.
    fn signal(&mut self, id: Id, cause: Cause) {
        if let mode @ Mode { owner: Some((program, _)), .. } = self.mode(id)
            && (mode.async_number.is_some() || cause == Cause::Urgent)
            && let Some(inbox) = self.inboxes.get_mut(&program)
        {
            inbox.signals.push((id, cause), (mode, cause));
            self.woken.insert(program);
        }
    }
}

/// The events whose conditions hold.
fn events_if<const N: usize>(cases: [(bool, i16); N]) -> i16 {
    cases.into_iter().filter(|&(holds, _)| holds).fold(0, |all, (_, events)| all | events)
}

pub(crate) const READABLE: i16 = POLLIN | POLLRDNORM;
pub(crate) const WRITABLE: i16 = POLLOUT | POLLWRNORM | POLLWRBAND;
const ANY_EVENT: i16 = -1;
const PAGE: usize = 4096;
/// Each write renews the reader's loan, so it must be cheap to copy.
const LOAN_BYTES_MAX: usize = 1024;
/// An estimate for a channel or a message without any data.
const OVERHEAD_BYTES: usize = 2048;
const MEMORY_BYTES_MAX: usize = 1 << 30;

#[cfg(test)]
mod tests {
    use super::sockets::Identity;
    use super::*;

    fn identity() -> Identity {
        Identity { credentials: [0; 3], groups: [].into() }
    }

    #[test]
    fn empty_messages_count_as_memory() {
        let mut channels = Channels::default();
        let [one, other] = channels.create_pair(libc::SOCK_DGRAM, &identity());
        while channels.write(one, &[], Envelope::default()).is_ok() {}
        let full_bytes = channels.socket(one).send_buffer_bytes();
        assert!(channels.socket(other).memory_bytes() >= full_bytes);
        assert!(channels.unchecked_bytes >= full_bytes);
    }

    #[test]
    fn a_full_listener_forgets_closed_clients() {
        let mut channels = Channels::default();
        let name = Name::Machine { device: 0, inode: 0 };
        let listener = channels.create_socket(libc::SOCK_STREAM);
        channels.bind(listener, name.clone(), b"s").unwrap();
        channels.listen(listener, 0, identity()).unwrap();
        for round in 0..100 {
            let client = channels.create_socket(libc::SOCK_STREAM);
            assert_eq!(channels.connect(client, &name, identity()).is_ok(), round == 0);
            channels.close(client);
        }
        assert!(channels.socket(listener).refused.len() < 10);
    }
}
