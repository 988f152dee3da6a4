//! What all sockets and channels of a program share: the network, the table of channels, and their
//! [`mailboxes`](crate::shared::mailboxes).
//!
//! **Invariant.** After [`NetworkStack::renew_mailboxes`], each mailbox is exact or empty. A socket changes
//! only by a call of the program, which marks it as stale, or with a wake.

mod destinations;

use std::cell::{OnceCell, RefCell, RefMut};
use std::rc::Rc;

use libc::c_int;
use ovid_sorted::SortedMap;

use self::destinations::Destinations;
pub(crate) use self::destinations::Target;
use super::area::Area;
use crate::Files;
use crate::channels::{Channels, Id, Kind, News};
use crate::host::socket::Address;
use crate::net::{DRAINED, FAILED, MARKED, Network, SocketId, State};
use crate::shared::mailboxes::{BUFFER_BYTES, DatagramHeader, Mailbox, new_socket};

pub(crate) struct NetworkStack {
    /// Only a server has one.
    pub(crate) network: Option<Rc<dyn Network>>,
    /// Takes the place of the network once its answers are recorded.
    recorder: OnceCell<Box<dyn Network>>,
    files: Files,
    /// The number by which the files know the program.
    pub(crate) program: u64,
    shared: Area,
    table: RefCell<Table>,
}

#[derive(Clone, Default)]
struct Table {
    indexes: SortedMap<Source, u32>,
    /// The owners of the mailboxes from 1 on.
    owners: Vec<Option<Owner>>,
    free: Vec<u32>,
    stale: Vec<u32>,
    /// Whether a wait on sockets may have ended.
    has_news: bool,
    /// The mailboxes that have got a part of the inbox, and the end of the last part.
    lent: Vec<u32>,
    lent_bytes: usize,
    destinations: Destinations,
    /// Who gets a socket's SIGURG, as a `struct f_owner_ex`, and who has yet to get one.
    receivers: SortedMap<SocketId, [c_int; 2]>,
    urged: Vec<[c_int; 2]>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Socket(SocketId),
    Channel(Id),
}

#[derive(Clone, Copy)]
struct Owner {
    id: Source,
    usage: Usage,
    is_stale: bool,
}

/// What the mailbox of a network socket depends on, besides the network.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    /// Those of the mailbox's flags that follow from the socket's protocol, mode and options.
    pub(super) flags: u16,
    /// Whether its options let the guest transfer data.
    pub(super) is_plain: bool,
    pub(super) family: i32,
}

impl NetworkStack {
    pub(crate) fn new(network: Option<Box<dyn Network>>, files: Files, program: u64, shared: Area) -> Self {
        Self {
            network: network.map(Rc::from),
            recorder: OnceCell::new(),
            files,
            program,
            shared,
            table: RefCell::default(),
        }
    }

    /// All arguments must be copies of its own.
    pub(crate) fn duplicate(&self, network: Option<Box<dyn Network>>, files: Files, shared: Area) -> Self {
        assert_eq!(network.is_some(), self.network.is_some(), "the copy of a server needs a network");
        let copy = Self::new(network, files, self.program, shared);
        copy.table.replace(self.table.borrow().clone());
        copy
    }

    pub(crate) fn network(&self) -> &dyn Network {
        self.try_network().expect("only a server has network sockets")
    }

    pub(crate) fn try_network(&self) -> Option<&dyn Network> {
        self.network.as_deref().map(|network| self.recorder.get().map_or(network, Box::as_ref))
    }

    #[cfg(feature = "gdb")]
    pub(crate) fn intercept(&self, recorder: Box<dyn Network>) {
        assert!(self.recorder.set(recorder).is_ok(), "a program is recorded only once");
    }

    pub(crate) fn channels(&self) -> RefMut<'_, Channels> {
        self.files.channels()
    }

    /// The flags that a channel's mailbox has for its kind and its mode.
    pub(super) fn flags_of(&self, id: Id) -> u16 {
        let channels = self.channels();
        let kind = match channels.kind(id) {
            Kind::Counter => Mailbox::COUNTER,
            Kind::Pipe(_) => Mailbox::PIPE,
            Kind::Socket(_) => Mailbox::UNIX,
        };
        kind | if channels.mode(id).is_nonblocking { 0 } else { Mailbox::BLOCKING }
    }

    /// The index of a socket's mailbox, which it gets now if it has none. `None` if all are in use.
    pub(super) fn mailbox_of(&self, id: Source, usage: Usage) -> Option<u32> {
        let mut table = self.table.borrow_mut();
        let index = table.indexes.get(&id).copied().or_else(|| table.add(id))?;
        table.owner(index)?.usage = usage;
        table.mark_stale(index);
        Some(index)
    }

    pub(super) fn mark_stale(&self, id: SocketId) {
        let mut table = self.table.borrow_mut();
        table.has_news = true;
        if let Some(&index) = table.indexes.get(&Source::Socket(id)) {
            table.mark_stale(index);
        }
    }

    /// Lets the guest take further calls with the `sockaddr` in `given`, if that is safe. `socket` is the
    /// mailbox of a sender, or a kind of [`new_socket`].
    pub(crate) fn add_destination(&self, socket: u32, given: &[u8], target: Target) {
        if target.is_safe(self.network()) {
            self.table.borrow_mut().destinations.add(&self.shared.mailboxes, socket, given, target);
        }
    }

    /// The slot may be forged.
    pub(super) fn destination(&self, slot: usize) -> Option<Target> {
        self.table.borrow().destinations.get(slot)
    }

    pub(crate) fn close(&self, id: SocketId) {
        self.table.borrow_mut().destinations.remove_socket(&self.shared.mailboxes, id);
        self.table.borrow_mut().receivers.remove(&id);
        self.remove_mailbox(Source::Socket(id));
        self.network().close(id);
    }

    pub(super) fn receiver_of(&self, id: SocketId) -> Option<[c_int; 2]> {
        self.table.borrow().receivers.get(&id).copied()
    }

    pub(crate) fn set_receiver(&self, id: SocketId, owner: [c_int; 2]) {
        // Data that has arrived earlier raises no signal for the new receiver.
        self.deliver_wakes();
        self.table.borrow_mut().receivers.insert(id, owner);
    }

    /// The receivers of the sockets at which urgent data has arrived since the last call.
    pub(super) fn take_urged(&self) -> Vec<[c_int; 2]> {
        if !self.table.borrow().receivers.is_empty() {
            self.deliver_wakes();
        }
        std::mem::take(&mut self.table.borrow_mut().urged)
    }

    fn remove_mailbox(&self, id: Source) {
        let mut table = self.table.borrow_mut();
        if let Some(index) = table.indexes.remove(&id) {
            table.owners[index as usize - 1] = None;
            table.free.push(index);
            self.shared.mailboxes.mailbox(index).take();
            self.shared.epolls.remove_socket(index);
        }
    }

    /// The true events of a mailbox's owner. The index may be forged. All wakes must have been delivered.
    pub(crate) fn events_of(&self, index: u32) -> u32 {
        self.table.borrow_mut().owner(index).map_or(0, |owner| match owner.id {
            Source::Socket(id) => (self.network().events(id) & !(DRAINED | FAILED)) as u32,
            Source::Channel(id) => self.channels().events(id) as u32,
        })
    }

    pub(crate) fn deliver_wakes(&self) {
        for (id, events) in self.try_network().into_iter().flat_map(Network::take_wakes) {
            if events & MARKED != 0
                && let Some(receiver) = self.receiver_of(id)
            {
                self.table.borrow_mut().urged.push(receiver);
            }
            self.wake(Source::Socket(id), events & !MARKED);
        }
        for (id, news) in self.channels().take_news(self.program) {
            match news {
                News::Changed(events) => self.wake(Source::Channel(id), events),
                News::Closed => self.remove_mailbox(Source::Channel(id)),
            }
        }
    }

    pub(crate) fn note_news(&self) {
        self.table.borrow_mut().has_news = true;
    }

    /// Whether a wait on sockets may have ended since the last call.
    pub(crate) fn take_news(&self) -> bool {
        self.deliver_wakes();
        std::mem::take(&mut self.table.borrow_mut().has_news)
    }

    pub(super) fn renew_mailboxes(&self) {
        self.deliver_wakes();
        let all = &self.shared.mailboxes;
        let mut table = self.table.borrow_mut();
        while table.lent.pop_if(|index| all.mailbox(*index).get().unread_bytes == 0).is_some() {}
        if table.lent.is_empty() {
            table.lent_bytes = 0;
        }
        if let Some(network) = self.try_network() {
            table.destinations.review(all, network);
        }
        while let Some(index) = table.stale.pop() {
            let Some(owner) = table.owner(index) else { continue };
            owner.is_stale = false;
            let owner = *owner;
            all.mailbox(index).set(match owner.id {
                Source::Socket(id) => self.fill(&mut table, index, id, owner.usage),
                Source::Channel(id) => self.fill_for_channel(&mut table, index, id),
            });
        }
    }

    fn wake(&self, id: Source, events: i16) {
        let mut table = self.table.borrow_mut();
        table.has_news = true;
        if let Some(&index) = table.indexes.get(&id) {
            table.mark_stale(index);
            self.shared.epolls.wake(index, (events as u16).into());
        }
    }

    fn fill_for_channel(&self, table: &mut Table, index: u32, id: Id) -> Mailbox {
        let awaits_room = |writer| {
            table
                .indexes
                .get(&Source::Channel(writer))
                .is_some_and(|&it| self.shared.epolls.is_watched_for_room(it))
        };
        let Some(loan) = self.channels().loan(id, awaits_room) else { return Mailbox::default() };
        let mut mailbox = Mailbox {
            flags: Mailbox::KNOWN | self.flags_of(id) | if loan.unread.is_some() { Mailbox::LENT } else { 0 },
            events: self.channels().events(id) as u16,
            room_bytes: loan.room_bytes as u32,
            ..Mailbox::default()
        };
        if self.channels().is_unused_socket(id) {
            mailbox.flags |= Mailbox::CLOSABLE;
        }
        if let Some(bytes) = loan.unread.filter(|bytes| !bytes.is_empty()) {
            mailbox.unread_bytes = bytes.len() as u32;
            mailbox.start = self.put_in_inbox(table, &bytes);
            table.lent.push(index);
        }
        mailbox
    }

    fn fill(&self, table: &mut Table, index: u32, id: SocketId, usage: Usage) -> Mailbox {
        let closable = if self.network().closes_unnoticed(id) { Mailbox::CLOSABLE } else { 0 };
        let mut mailbox = Mailbox { flags: usage.flags | closable, ..Mailbox::default() };
        let Some(loan) = self.network().loan(id) else {
            let events = self.network().events(id);
            // In the other states, the room for sending can change without a wake.
            let is_stable = match self.network().status(id).state {
                State::Listen => events == 0,
                State::SynSent | State::Closed => events & (DRAINED | FAILED) == 0,
                _ => false,
            };
            let flags = mailbox.flags | if is_stable { Mailbox::KNOWN } else { 0 };
            return Mailbox { flags, events: events as u16, ..mailbox };
        };
        mailbox.flags |= Mailbox::KNOWN;
        mailbox.events = loan.events() as u16;
        if !usage.is_plain {
            return mailbox;
        }
        mailbox.room_bytes = loan.room_bytes.min(u32::MAX as usize) as u32;
        let unread_bytes = loan.unread_bytes + loan.datagrams * size_of::<DatagramHeader>();
        if unread_bytes <= LOAN_BYTES_MAX {
            mailbox.flags |= Mailbox::LENT;
            mailbox.unread_bytes = unread_bytes as u32;
        }
        if mailbox.unread_bytes > 0 {
            let bytes = if loan.datagrams == 0 {
                self.network().receive(id, unread_bytes, true).expect("it has unread bytes").0
            } else {
                self.encode_datagrams(id, usage.family)
            };
            assert_eq!(bytes.len(), unread_bytes, "a loan is exact");
            mailbox.start = self.put_in_inbox(table, &bytes);
            table.lent.push(index);
        }
        mailbox
    }

    /// A socket's datagrams, each behind its [`DatagramHeader`].
    fn encode_datagrams(&self, id: SocketId, family: i32) -> Vec<u8> {
        let mut encoded = Vec::new();
        self.network().peek_datagrams(id, &mut |bytes, source| {
            let source = source.map_or_default(|source| Address::inet(source, family).0);
            let header_end = encoded.len() + size_of::<DatagramHeader>();
            encoded.extend([bytes.len(), source.len()].map(|it| (it as u32).to_ne_bytes()).as_flattened());
            encoded.extend(source);
            encoded.resize(header_end, 0);
            encoded.extend(bytes);
        });
        encoded
    }

    /// Returns where the bytes start. If the inbox is full, all earlier loans end.
    fn put_in_inbox(&self, table: &mut Table, bytes: &[u8]) -> u32 {
        let all = &self.shared.mailboxes;
        if table.lent_bytes + bytes.len() > BUFFER_BYTES {
            for index in table.lent.drain(..) {
                all.mailbox(index).update(|it| Mailbox { flags: it.flags & !Mailbox::LENT, ..it });
            }
            table.lent_bytes = 0;
        }
        let start = table.lent_bytes;
        for (cell, &byte) in all.inbox.part(start, bytes.len()).expect("a loan fits").iter().zip(bytes) {
            cell.set(byte);
        }
        table.lent_bytes += bytes.len();
        start as u32
    }
}

impl Drop for NetworkStack {
    fn drop(&mut self) {
        self.channels().remove_program(self.program);
    }
}

impl Table {
    fn add(&mut self, id: Source) -> Option<u32> {
        if self.free.is_empty() && self.owners.len() + 1 < new_socket::UNIX as usize {
            self.owners.push(None);
            self.free.push(self.owners.len() as u32);
        }
        let index = self.free.pop()?;
        let previous =
            self.owners[index as usize - 1].replace(Owner { id, usage: Usage::default(), is_stale: false });
        assert!(previous.is_none(), "a free mailbox has no owner");
        self.indexes.insert(id, index);
        Some(index)
    }

    fn owner(&mut self, index: u32) -> Option<&mut Owner> {
        self.owners.get_mut((index as usize).checked_sub(1)?)?.as_mut()
    }

    fn mark_stale(&mut self, index: u32) {
        if let Some(owner) = self.owner(index).filter(|owner| !owner.is_stale) {
            owner.is_stale = true;
            self.stale.push(index);
        }
    }
}

/// Copying more would cost as much as the stop that it saves.
const LOAN_BYTES_MAX: usize = 16 << 10;
