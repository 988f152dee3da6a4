//! Links between nodes that know each other by address. They are made of the connections that an agent can have.
//!
//! **Invariants.**
//! - There is at most one link to a node. Its first event is [`LinkEvent::Up`] and its last one [`LinkEvent::Down`];
//!   messages arrive only between the two.
//! - If two nodes dial each other at the same time, the connection of the one with the larger address stays. Both
//!   decide alike, since each knows both addresses.
//! - A connection without a valid greeting is closed after a while. The number of such connections and what they take of
//!   the memory are bounded.
//! - What was sent on a link before it is closed still arrives.
//!
//! The [`WireFormat`] knows the bytes.

mod greeting;
mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::BoxAddress;
use ovid_agent::time::Time;
use ovid_agent::{Conn, Epoch, Framing, NetworkRequest, Opening, Stream, Why, Wire, seldom};

pub use self::record::MeshRecord;
use self::record::shown;
use super::wire::{Arrival, Channel, OneShot, WireFormat};
use super::{Control, Message, Net};

/// The links of one node.
#[derive(Debug)]
pub(super) struct Mesh<M> {
    me: BoxAddress,
    format: Box<dyn WireFormat<M>>,
    tls: bool,
    /// The tokens of its dials begin here.
    dials_from: u64,
    connections: BTreeMap<Conn, Connection<M>>,
    /// Connections that this node has closed, until the host confirms it.
    ending: BTreeSet<Conn>,
    links: BTreeMap<BoxAddress, Link>,
    dials: BTreeMap<u64, Dial>,
    dials_made: u64,
    epochs: u32,
    requests: VecDeque<NetworkRequest>,
    events: VecDeque<LinkEvent>,
    /// What a trace shows; `None` without a trace.
    records: Option<VecDeque<MeshRecord>>,
    pub(super) counts: MeshCounts,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MeshCounts {
    /// Connections that were refused: they belong to another overlay or to no node at all.
    pub(super) refused: u64,
    /// Messages that could not be decoded.
    pub(super) misunderstood: u64,
    /// One-shot messages that were dropped, because too many waited for their connections.
    pub(super) one_shots_dropped: u64,
}

/// The link to one node, or an attempt at one.
#[derive(Clone, Copy, Debug)]
enum Link {
    Dialling(u64),
    /// The connection is open, and the node has not answered yet.
    Greeting(Conn),
    Up {
        conn: Conn,
        epoch: Epoch,
        /// The life of the node, as its greeting says.
        life: u64,
        /// Whether this node has dialled.
        dialled: bool,
    },
}

#[derive(Debug)]
struct Connection<M> {
    channel: Box<dyn Channel<M>>,
    role: Role,
    /// When it is closed unless it has reached its next role.
    limit: Option<Time>,
    /// About how many bytes wait to be sent.
    waiting_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// It came in and has sent nothing.
    Unknown,
    /// It was dialled for a link to this node, which has not answered.
    Greeting(BoxAddress, Attempt),
    Up(BoxAddress),
    /// It will bring one message.
    OneShot(Option<BoxAddress>),
    /// It was dialled to learn the address of a node.
    Finding,
}

/// How often a link has been dialled before.
type Attempt = u8;

#[derive(Clone, Debug)]
enum Dial {
    Link(BoxAddress, Attempt),
    /// All bytes of a one-shot message.
    OneShot(Bytes),
    Find,
}

/// What has happened to links, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkEvent {
    Up(BoxAddress, Epoch),
    /// A link went down, or did not come up.
    Down(BoxAddress, Epoch, Why),
    /// The node behind a host name has this address.
    Found(BoxAddress),
}

/// The result of reading a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Received<M> {
    /// Links may have changed. Their events come before the next message.
    Links,
    /// A message of a neighbour.
    Message(BoxAddress, Message<BoxAddress, M>),
    /// A one-shot message of the membership.
    Control(Control<BoxAddress>),
    /// A one-shot message of the program on the overlay.
    Application(BoxAddress, Bytes),
}

/// How long a node may take to answer on a connection that was dialled. The system of a frozen one accepts connections for
/// it.
const GREETING_LIMIT: Duration = Duration::from_secs(5);
/// How long a connection that came in may take to say what it is for.
const STRANGER_LIMIT: Duration = Duration::from_secs(2);
/// How many such connections there may be, and how many bytes of unfinished messages they may have together. Further ones
/// push out the oldest.
const STRANGERS_MAX: usize = 1024;
const STRANGERS_BYTES_MAX: usize = 32 << 20;
/// Above this, a connection counts towards the limit in bytes.
const STRANGER_BYTES_FREE: usize = 16 << 10;
/// How many one-shot messages may be dialling at a time.
const ONE_SHOTS_MAX: usize = 64;

impl<M: Wire> Mesh<M> {
    /// No links. The tokens of dials begin at `dials_from`.
    pub(super) fn new(me: BoxAddress, format: Box<dyn WireFormat<M>>, tls: bool, dials_from: u64) -> Self {
        Self {
            me,
            format,
            tls,
            dials_from,
            connections: BTreeMap::new(),
            ending: BTreeSet::new(),
            links: BTreeMap::new(),
            dials: BTreeMap::new(),
            dials_made: 0,
            epochs: 0,
            requests: VecDeque::new(),
            events: VecDeque::new(),
            records: None,
            counts: MeshCounts::default(),
        }
    }

    pub(super) fn format(&self) -> &dyn WireFormat<M> {
        &*self.format
    }

    /// Whether there are records for a trace from now on.
    pub(super) fn trace(&mut self, on: bool) {
        self.records = on.then(VecDeque::new);
    }

    /// The next record for the trace.
    pub(super) fn next_record(&mut self) -> Option<MeshRecord> {
        self.records.as_mut()?.pop_front()
    }

    fn record(&mut self, record: impl FnOnce() -> MeshRecord) {
        if let Some(records) = &mut self.records {
            records.push_back(record());
        }
    }

    /// The next request for the host.
    pub(super) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front()
    }

    /// The next event, which the owner passes to its node.
    pub(super) fn next_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    /// Whether a connection belongs to this mesh.
    pub(super) fn holds(&self, conn: Conn) -> bool {
        self.connections.contains_key(&conn) || self.ending.contains(&conn)
    }

    /// Whether there is no connection at all.
    pub(super) fn is_idle(&self) -> bool {
        self.connections.is_empty() && self.ending.is_empty() && self.dials.is_empty()
    }

    /// The connections of the links that are up.
    pub(super) fn links_up(&self) -> impl Iterator<Item = Conn> {
        self.links
            .values()
            .filter_map(|link| if let Link::Up { conn, .. } = link { Some(*conn) } else { None })
    }

    /// The most bytes that wait for one neighbour, more or less.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.connections.values().map(|connection| connection.waiting_bytes).max().unwrap_or(0)
    }

    /// Dials the node behind a host name, to learn its address.
    pub(super) fn find(&mut self, contact: BoxAddress) {
        self.dial(contact, Dial::Find);
    }

    /// Sends a one-shot message: on the link to the node if there is one, or on a connection of its own. `false` if too
    /// many wait for their connections.
    pub(super) fn send_one_shot(&mut self, to: BoxAddress, message: &OneShot<'_>) -> bool {
        if let Some(Link::Up { conn, .. }) = self.links.get(&to).copied()
            && let Some(connection) = self.connections.get_mut(&conn)
            && let Some(bytes) = connection.channel.one_shot(message)
        {
            self.send_bytes(conn, bytes);
            return true;
        }
        let Some(bytes) = self.format.alone(message) else { return true };
        let one_shots = self.dials.values().filter(|dial| matches!(dial, Dial::OneShot(_))).count();
        if one_shots >= ONE_SHOTS_MAX {
            if seldom::should_log(&mut self.counts.one_shots_dropped) {
                let so_far = self.counts.one_shots_dropped;
                log::warn!("overlay: one-shot message dropped to={to} so_far={so_far}");
            }
            return false;
        }
        self.dial(to, Dial::OneShot(bytes));
        true
    }

    fn dial(&mut self, to: BoxAddress, dial: Dial) -> u64 {
        let token = self.dials_from + self.dials_made;
        self.dials_made = (self.dials_made + 1) % DIALS_MAX;
        self.dials.insert(token, dial);
        let stream = Stream { framing: Framing::Raw, tls: self.tls };
        self.requests.push_back(NetworkRequest::Connect { token, to: to.socket(), stream });
        token
    }

    fn dial_link(&mut self, peer: BoxAddress, attempt: Attempt) {
        let token = self.dial(peer, Dial::Link(peer, attempt));
        self.links.insert(peer, Link::Dialling(token));
    }

    fn send_bytes(&mut self, conn: Conn, bytes: Bytes) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.waiting_bytes += bytes.len();
        }
        self.requests.push_back(NetworkRequest::Frames { conn, bytes });
    }

    fn next_epoch(&mut self) -> Epoch {
        self.epochs = self.epochs.wrapping_add(1);
        Epoch(self.epochs)
    }

    /// The connections of nodes that have no link, the oldest first.
    fn strangers(&self) -> impl Iterator<Item = (Conn, &Connection<M>)> {
        let is_stranger =
            |connection: &Connection<M>| matches!(connection.role, Role::Unknown | Role::OneShot(_));
        self.connections.iter().filter(move |(_, it)| is_stranger(it)).map(|(conn, it)| (*conn, it))
    }
}

/// How many tokens a mesh uses for its dials before it begins anew.
pub(super) const DIALS_MAX: u64 = 1 << 32;

/// Events of the host.
impl<M: Wire> Mesh<M> {
    /// A connection is open. Afterwards it is to be read, even without bytes.
    pub(super) fn opened(&mut self, now: Time, conn: Conn, by: Opening) {
        let Opening::Dialled(token) = by else {
            let oldest = self.strangers().next().map(|(conn, _)| conn);
            if let Some(oldest) = oldest.filter(|_| self.strangers().count() >= STRANGERS_MAX) {
                self.refuse(oldest, "too many connections without a greeting");
            }
            let channel = self.format.accept();
            return self.add(conn, channel, Role::Unknown, now + STRANGER_LIMIT);
        };
        let limit = now + GREETING_LIMIT;
        match self.dials.remove(&token) {
            Some(Dial::Link(peer, attempt)) => {
                let (channel, bytes) = self.format.dial(peer);
                self.links.insert(peer, Link::Greeting(conn));
                self.add(conn, channel, Role::Greeting(peer, attempt), limit);
                self.send_bytes(conn, bytes);
            }
            Some(Dial::Find) => match self.format.find() {
                Some((channel, bytes)) => {
                    self.add(conn, channel, Role::Finding, limit);
                    self.send_bytes(conn, bytes);
                }
                None => self.hang_up(conn),
            },
            Some(Dial::OneShot(bytes)) => {
                self.requests.push_back(NetworkRequest::Frames { conn, bytes });
                self.hang_up(conn);
            }
            None => self.hang_up(conn),
        }
    }

    fn add(&mut self, conn: Conn, channel: Box<dyn Channel<M>>, role: Role, limit: Time) {
        self.connections.insert(conn, Connection { channel, role, limit: Some(limit), waiting_bytes: 0 });
    }

    pub(super) fn unreachable(&mut self, token: u64) {
        if let Some(Dial::Link(peer, _)) = self.dials.remove(&token) {
            self.fail(peer);
        }
    }

    /// Reads a connection up to the next message or change of links. `None` once `bytes` are used up.
    pub(super) fn read(&mut self, conn: Conn, bytes: &mut &[u8]) -> Option<Received<M>> {
        loop {
            let connection = self.connections.get_mut(&conn)?;
            let role = connection.role;
            let arrival = match connection.channel.read(bytes) {
                Ok(Some(arrival)) => arrival,
                Ok(None) => {
                    self.bound_strangers(conn);
                    return None;
                }
                Err(error) => {
                    self.refuse(conn, &error.to_string());
                    return None;
                }
            };
            if matches!(role, Role::OneShot(_)) {
                self.hang_up(conn);
            }
            match (arrival, role) {
                (Arrival::Greeting(greeting), _) => {
                    self.greeted(conn, role, greeting);
                    return Some(Received::Links);
                }
                (Arrival::Message(message), Role::Up(from)) => {
                    self.record(|| MeshRecord::Received {
                        from,
                        kind: message.kind(),
                        text: shown(&message),
                    });
                    return Some(Received::Message(from, message));
                }
                (Arrival::Control(control), Role::Up(_) | Role::OneShot(_)) => {
                    self.record(|| MeshRecord::Note("a one-shot message".to_owned()));
                    return Some(Received::Control(control));
                }
                (Arrival::Application(bytes), Role::Up(from) | Role::OneShot(Some(from))) => {
                    return Some(Received::Application(from, bytes));
                }
                (Arrival::Garbled(error), _) => {
                    if seldom::should_log(&mut self.counts.misunderstood) {
                        let so_far = self.counts.misunderstood;
                        log::warn!("overlay: message not understood why=\"{error}\" so_far={so_far}");
                    }
                }
                _ => self.counts.misunderstood += 1,
            }
        }
    }

    /// Nodes that send long messages without a link may take only so much memory.
    fn bound_strangers(&mut self, conn: Conn) {
        let pending_bytes = |connection: &Connection<M>| connection.channel.pending_bytes();
        let is_heavy = |connection: &Connection<M>| pending_bytes(connection) > STRANGER_BYTES_FREE;
        if self.connections.get(&conn).is_none_or(|connection| !is_heavy(connection))
            || self.strangers().map(|(_, it)| pending_bytes(it)).sum::<usize>() <= STRANGERS_BYTES_MAX
        {
            return;
        }
        let oldest = self.strangers().find(|(_, it)| is_heavy(it)).map(|(conn, _)| conn);
        if let Some(oldest) = oldest {
            self.refuse(oldest, "too many long messages at a time");
        }
    }

    pub(super) fn drained(&mut self, conn: Conn) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.waiting_bytes = 0;
        }
    }

    pub(super) fn closed(&mut self, conn: Conn, why: Why) {
        self.ending.remove(&conn);
        match self.connections.remove(&conn).map(|connection| connection.role) {
            // The node still has the end of an older link, or its own dial comes first.
            Some(Role::Greeting(peer, attempt)) if why == Why::Closed && attempt < ATTEMPTS_MAX => {
                self.dial_link(peer, attempt + 1);
            }
            Some(Role::Greeting(peer, _)) => self.fail(peer),
            Some(Role::Up(peer)) => self.link_is_down(peer, why),
            Some(Role::Unknown | Role::OneShot(_) | Role::Finding) | None => {}
        }
    }

    /// Closes the connections whose other side has taken too long.
    pub(super) fn timeout(&mut self, now: Time) {
        let late = |(_, connection): &(&Conn, &Connection<M>)| connection.limit.is_some_and(|at| at <= now);
        let late: Vec<Conn> = self.connections.iter().filter(late).map(|(conn, _)| *conn).collect();
        for conn in late {
            self.refuse(conn, "it has taken too long");
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.connections.values().filter_map(|connection| connection.limit).min()
    }
}

/// How often a link is dialled again if the other side closes the connection without an answer.
const ATTEMPTS_MAX: Attempt = 2;

impl<M: Wire> Net<BoxAddress, M> for Mesh<M> {
    fn link(&mut self, peer: BoxAddress) {
        if !self.links.contains_key(&peer) && peer != self.me {
            self.dial_link(peer, 0);
        }
    }

    fn unlink(&mut self, peer: BoxAddress) {
        match self.links.get(&peer).copied() {
            None => {}
            Some(Link::Dialling(token)) => {
                self.links.remove(&peer);
                self.dials.remove(&token);
            }
            Some(Link::Greeting(conn)) => {
                self.links.remove(&peer);
                self.hang_up(conn);
            }
            Some(Link::Up { conn, .. }) => {
                self.hang_up(conn);
                self.link_is_down(peer, Why::Closed);
            }
        }
    }

    fn send(&mut self, peer: BoxAddress, message: Message<BoxAddress, M>) {
        if let Some(Link::Up { conn, .. }) = self.links.get(&peer).copied()
            && let Some(connection) = self.connections.get_mut(&conn)
            && let Some(bytes) = connection.channel.message(&message)
        {
            self.record(|| MeshRecord::Sent { to: peer, kind: message.kind(), text: shown(&message) });
            self.send_bytes(conn, bytes);
        }
    }

    fn post(&mut self, peer: BoxAddress, message: Message<BoxAddress, M>) {
        if let Message::Control(control) = message {
            // Like a network, this may lose one-shot messages.
            let _ = self.send_one_shot(peer, &OneShot::Control(&control));
        }
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        self.record(|| MeshRecord::Note(text()));
    }
}
