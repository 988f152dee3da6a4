//! A *mesh* manages one node's links to its peers. Nodes are identified by address, and the links are built
//! on an agent's network connections.
//!
//! **Invariants.**
//! - There is at most one link to each peer. Its first event is [`LinkEvent::Up`] and its last is
//!   [`LinkEvent::Down`]. Messages arrive only between the two.
//! - If two nodes dial each other simultaneously, the connection opened by the node with the higher address
//!   wins. Both nodes know both addresses, so they reach the same decision.
//! - A connection that does not complete the handshake times out. The number of such connections and their
//!   memory use are bounded.
//! - Messages sent on a link before it is closed are still delivered.
//!
//! Encoding is left to the [`WireFormat`].

mod handshake;
mod record;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::BoxAddress;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Conn, Epoch, Framing, NetworkRequest, Opening, Stream, Why, Wire, log_throttle};

pub use self::record::MeshRecord;
use self::record::trace_text;
use super::wire::{Arrival, Channel, OneShot, WireFormat};
use super::{Control, Message, Net};

/// The links of one node.
#[derive(Debug)]
pub(super) struct Mesh<M> {
    me: BoxAddress,
    format: Box<dyn WireFormat<M>>,
    tls: bool,
    /// The first dial token (the id of a connection attempt) that this mesh may use.
    dials_from: u64,
    connections: SortedMap<Conn, Connection<M>>,
    /// The connections that this node has asked to close, and whose closing the host has not yet confirmed.
    /// The host is the runtime that owns the sockets.
    closing: SortedSet<Conn>,
    links: SortedMap<BoxAddress, Link>,
    dials: SortedMap<u64, Dial>,
    dials_made: u64,
    epochs: u32,
    requests: VecDeque<NetworkRequest>,
    events: VecDeque<LinkEvent>,
    /// Pending trace records, or `None` if tracing is off.
    records: Option<VecDeque<MeshRecord>>,
    pub(super) counts: MeshCounts,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MeshCounts {
    /// The number of rejected connections, for example from another overlay or from a program that is not a
    /// node.
    pub(super) refused: u64,
    /// The number of messages that could not be decoded.
    pub(super) not_understood: u64,
    /// The number of one-shot messages that were dropped because too many were waiting for a connection. A
    /// one-shot message is sent without a link.
    pub(super) one_shots_dropped: u64,
}

/// The state of the link to one peer.
#[derive(Clone, Copy, Debug)]
enum Link {
    Dialling(u64),
    /// The connection is open, and the peer has not answered the handshake yet.
    Greeting(Conn),
    Up {
        conn: Conn,
        epoch: Epoch,
        /// A random id from the peer's handshake. The id changes when the peer restarts.
        life: u64,
        /// Whether this node opened the connection.
        dialled: bool,
    },
}

#[derive(Debug)]
struct Connection<M> {
    channel: Box<dyn Channel<M>>,
    role: Role,
    /// The connection is closed at this time unless the handshake has progressed.
    deadline: Option<Time>,
    /// The approximate number of bytes queued for sending.
    waiting_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// An incoming connection that has not sent its handshake yet.
    Unknown,
    /// An outgoing connection for a link to this peer. The peer has not answered the handshake yet.
    Greeting(BoxAddress, Attempt),
    Up(BoxAddress),
    /// An incoming connection that will carry a single message.
    OneShot(Option<BoxAddress>),
    /// An outgoing connection opened only to learn a node's advertised address: the address that identifies
    /// the node in the overlay.
    Finding,
}

/// The number of earlier attempts to dial a link.
type Attempt = u8;

#[derive(Clone, Debug)]
enum Dial {
    Link(BoxAddress, Attempt),
    /// The complete encoding of a one-shot message.
    OneShot(Bytes),
    Find,
}

/// A change in the state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkEvent {
    Up(BoxAddress, Epoch),
    /// A link went down or failed to come up.
    Down(BoxAddress, Epoch, Why),
    /// The advertised address of a contact that was given by host name.
    Found(BoxAddress),
}

/// The result of reading from a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Received<M> {
    /// Links may have changed. Handle their events before reading the next message.
    Links,
    /// A message from a neighbour.
    Message(BoxAddress, Message<BoxAddress, M>),
    /// A one-shot membership message.
    Control(Control<BoxAddress>),
    /// A one-shot application message.
    Application(BoxAddress, Bytes),
}

/// The handshake timeout for outgoing connections. A successful connect does not show that the peer is
/// running, because the kernel accepts connections even for a frozen process.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The handshake timeout for incoming connections.
const INCOMING_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits on incoming connections that are not links: their number, and the total size of their partial
/// messages. When a limit is exceeded, the oldest connection is closed.
const UNLINKED_MAX: usize = 1024;
const UNLINKED_BYTES_MAX: usize = 32 << 20;
/// A connection with at most this many buffered bytes is never closed because of `UNLINKED_BYTES_MAX`.
const UNLINKED_BYTES_EXEMPT: usize = 16 << 10;
/// The maximum number of one-shot messages that may be waiting for a connection.
const ONE_SHOTS_MAX: usize = 64;

impl<M: Wire> Mesh<M> {
    /// Creates a mesh with no links. Its dial tokens start at `dials_from`.
    pub(super) fn new(me: BoxAddress, format: Box<dyn WireFormat<M>>, tls: bool, dials_from: u64) -> Self {
        Self {
            me,
            format,
            tls,
            dials_from,
            connections: SortedMap::new(),
            closing: SortedSet::new(),
            links: SortedMap::new(),
            dials: SortedMap::new(),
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

    /// Enables or disables trace records.
    pub(super) fn trace(&mut self, on: bool) {
        self.records = on.then(VecDeque::new);
    }

    /// The next trace record.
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

    /// The next link event, for the caller to pass to its node.
    pub(super) fn next_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    /// Whether a connection belongs to this mesh.
    pub(super) fn holds(&self, conn: Conn) -> bool {
        self.connections.contains_key(&conn) || self.closing.contains(&conn)
    }

    /// Whether no connection is open, opening or closing.
    pub(super) fn is_idle(&self) -> bool {
        self.connections.is_empty() && self.closing.is_empty() && self.dials.is_empty()
    }

    /// The connections that carry the links that are currently up.
    pub(super) fn links_up(&self) -> impl Iterator<Item = Conn> {
        self.links
            .values()
            .filter_map(|link| if let Link::Up { conn, .. } = link { Some(*conn) } else { None })
    }

    /// The approximate size of the largest send queue, in bytes.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.connections.values().map(|connection| connection.waiting_bytes).max().unwrap_or(0)
    }

    /// Dials a contact by its DNS name, in order to learn its advertised address.
    pub(super) fn find(&mut self, contact: BoxAddress) {
        self.dial(contact, Dial::Find);
    }

    /// Sends a one-shot message over the link to `to` if there is one, or else over a temporary connection.
    /// Returns `false` if too many one-shot messages are waiting for a connection.
    pub(super) fn send_one_shot(&mut self, to: BoxAddress, message: &OneShot<'_>) -> bool {
        if let Some(Link::Up { conn, .. }) = self.links.get(&to).copied()
            && let Some(connection) = self.connections.get_mut(&conn)
            && let Some(bytes) = connection.channel.one_shot(message)
        {
            self.send_bytes(conn, bytes);
            return true;
        }
        let Some(bytes) = self.format.one_shot_connection(message) else { return true };
        let one_shots = self.dials.values().filter(|dial| matches!(dial, Dial::OneShot(_))).count();
        if one_shots >= ONE_SHOTS_MAX {
            if log_throttle::should_log(&mut self.counts.one_shots_dropped) {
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

    /// The incoming connections that are not links, oldest first.
    fn unlinked(&self) -> impl Iterator<Item = (Conn, &Connection<M>)> {
        let is_unlinked =
            |connection: &Connection<M>| matches!(connection.role, Role::Unknown | Role::OneShot(_));
        self.connections.iter().filter(move |(_, it)| is_unlinked(it)).map(|(conn, it)| (*conn, it))
    }
}

/// The size of a mesh's range of dial tokens. Tokens wrap around within the range.
pub(super) const DIALS_MAX: u64 = 1 << 32;

/// Handlers for events from the host.
impl<M: Wire> Mesh<M> {
    /// Registers a newly opened connection. The caller must then call `read`, even if no bytes have arrived.
    pub(super) fn opened(&mut self, now: Time, conn: Conn, by: Opening) {
        let Opening::Dialled(token) = by else {
            let oldest = self.unlinked().next().map(|(conn, _)| conn);
            if let Some(oldest) = oldest.filter(|_| self.unlinked().count() >= UNLINKED_MAX) {
                self.refuse(oldest, "too many connections have not completed the handshake");
            }
            let channel = self.format.accept();
            return self.add(conn, channel, Role::Unknown, now + INCOMING_TIMEOUT);
        };
        let deadline = now + HANDSHAKE_TIMEOUT;
        match self.dials.remove(&token) {
            Some(Dial::Link(peer, attempt)) => {
                let (channel, bytes) = self.format.dial(peer);
                self.links.insert(peer, Link::Greeting(conn));
                self.add(conn, channel, Role::Greeting(peer, attempt), deadline);
                self.send_bytes(conn, bytes);
            }
            Some(Dial::Find) => match self.format.find() {
                Some((channel, bytes)) => {
                    self.add(conn, channel, Role::Finding, deadline);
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

    fn add(&mut self, conn: Conn, channel: Box<dyn Channel<M>>, role: Role, deadline: Time) {
        self.connections
            .insert(conn, Connection { channel, role, deadline: Some(deadline), waiting_bytes: 0 });
    }

    pub(super) fn unreachable(&mut self, token: u64) {
        if let Some(Dial::Link(peer, _)) = self.dials.remove(&token) {
            self.fail(peer);
        }
    }

    /// Decodes `bytes` up to the next message or link change. Returns `None` once `bytes` is exhausted.
    pub(super) fn read(&mut self, conn: Conn, bytes: &mut &[u8]) -> Option<Received<M>> {
        loop {
            let connection = self.connections.get_mut(&conn)?;
            let role = connection.role;
            let arrival = match connection.channel.read(bytes) {
                Ok(Some(arrival)) => arrival,
                Ok(None) => {
                    self.limit_unlinked_memory(conn);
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
                        text: trace_text(&message),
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
                (Arrival::Malformed(error), _) => {
                    if log_throttle::should_log(&mut self.counts.not_understood) {
                        let so_far = self.counts.not_understood;
                        log::warn!("overlay: message not understood why=\"{error}\" so_far={so_far}");
                    }
                }
                _ => self.counts.not_understood += 1,
            }
        }
    }

    /// Bounds the memory used by large partial messages on connections that are not links.
    fn limit_unlinked_memory(&mut self, conn: Conn) {
        let pending_bytes = |connection: &Connection<M>| connection.channel.pending_bytes();
        let is_heavy = |connection: &Connection<M>| pending_bytes(connection) > UNLINKED_BYTES_EXEMPT;
        if self.connections.get(&conn).is_none_or(|connection| !is_heavy(connection))
            || self.unlinked().map(|(_, it)| pending_bytes(it)).sum::<usize>() <= UNLINKED_BYTES_MAX
        {
            return;
        }
        let oldest = self.unlinked().find(|(_, it)| is_heavy(it)).map(|(conn, _)| conn);
        if let Some(oldest) = oldest {
            self.refuse(oldest, "too many large one-shot messages in progress");
        }
    }

    pub(super) fn drained(&mut self, conn: Conn) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.waiting_bytes = 0;
        }
    }

    pub(super) fn closed(&mut self, conn: Conn, why: Why) {
        self.closing.remove(&conn);
        match self.connections.remove(&conn).map(|connection| connection.role) {
            // The peer closed the connection without answering. Either it still holds its end of an older
            // link, or it dialled simultaneously and its connection won. Try again.
            Some(Role::Greeting(peer, attempt)) if why == Why::Closed && attempt < ATTEMPTS_MAX => {
                self.dial_link(peer, attempt + 1);
            }
            Some(Role::Greeting(peer, _)) => self.fail(peer),
            Some(Role::Up(peer)) => self.link_is_down(peer, why),
            Some(Role::Unknown | Role::OneShot(_) | Role::Finding) | None => {}
        }
    }

    /// Closes the connections whose handshake has timed out.
    pub(super) fn timeout(&mut self, now: Time) {
        let late =
            |(_, connection): &(&Conn, &Connection<M>)| connection.deadline.is_some_and(|at| at <= now);
        let late: Vec<Conn> = self.connections.iter().filter(late).map(|(conn, _)| *conn).collect();
        for conn in late {
            self.refuse(conn, "the handshake timed out");
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.connections.values().filter_map(|connection| connection.deadline).min()
    }
}

/// How many times to redial if the peer closes the connection without answering.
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
            self.record(|| MeshRecord::Sent { to: peer, kind: message.kind(), text: trace_text(&message) });
            self.send_bytes(conn, bytes);
        }
    }

    fn post(&mut self, peer: BoxAddress, message: Message<BoxAddress, M>) {
        if let Message::Control(control) = message {
            // The message is dropped if too many one-shot messages are waiting. Ignore that failure, because
            // their delivery is best-effort.
            let _ = self.send_one_shot(peer, &OneShot::Control(&control));
        }
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        self.record(|| MeshRecord::Note(text()));
    }
}
