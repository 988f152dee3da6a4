//! The ports and connections of a server's agents, with each connection's send queue. This module only keeps
//! the state; the module `network` notifies the agents of changes.

mod ports;
mod requests;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::StreamCutter;
use ovid_agent::{Carries, DRAINED_BYTES, Exchange, Framing, HttpSettings, Peer, PortId, QUEUE_BYTES_MAX};

use self::ports::Ports;
pub(super) use self::ports::{Destination, ListenOutcome, Port, Traffic};
use super::outputs::{Action, ConnId, ListenerId, Outputs, WorkId};
use super::queue::OutQueue;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// An outgoing connection is being established. Holds the agent's token.
    Dialling(u64),
    /// An incoming connection is in its TLS handshake. The agent does not know about it yet.
    Handshaking,
    /// An incoming connection on a listener that several ports share. The peer has not yet said which port it
    /// wants, so no agent knows about the connection.
    Unnamed,
    /// Both sides may send.
    Open,
    /// The agent has hung up, and gets `Closed` once the queue is flushed.
    HangingUp,
    /// The queue is flushed and the agent has received `Closed`. The server is waiting for the peer to read
    /// the remaining data and close. It does not close first, because if the peer has sent more data, closing
    /// would reset the connection and the peer could lose bytes that it has not read yet.
    Ending,
    /// The peer has closed its sending half and the agent has received `Closed`. The queue is still being
    /// flushed.
    Flushing,
}

/// A connection that an agent owns, to a client or to another server, as opposed to a link that the server
/// maintains.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) agent: Peer,
    pub(super) peer: SocketAddr,
    pub(super) stage: Stage,
    /// The port that accepted the connection, or `None` if the agent dialled.
    pub(super) port: Option<PortId>,
    pub(super) queue: OutQueue,
    /// Splits the stream into frames. `None` while those frames are being handled.
    pub(super) cutter: Option<StreamCutter>,
    /// While the port is unknown: the shared listener, and the bytes of the port name received so far.
    pub(super) naming: Option<(ListenerId, Vec<u8>)>,
    /// The connection's name in traces, the same at both ends. Empty if tracing is off.
    pub(super) label: String,
    /// The time at which data was last received.
    pub(super) received_at: Time,
    /// The time at which the peer last accepted data, or at which the queue became non-empty.
    progress_at: Time,
    /// The deadline for reaching the next stage. The connection is closed if it misses the deadline.
    limit: Option<Time>,
    /// The connection's memory usage when it was last measured.
    held_bytes: usize,
    /// Whether the connection is in the list of connections to flush.
    touched: bool,
    /// The bytes queued since the agent last received a `Drained` event.
    unannounced_bytes: usize,
    /// Whether a write has blocked since the agent last received a `Drained` event.
    write_blocked: bool,
    pub(super) pacing: Pacing,
}

/// Whether a connection is [paced](ovid_agent::NetworkRequest::pace).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pacing {
    /// The connection's framing does not support pacing.
    Unsupported,
    Off,
    On {
        /// Whether, according to the host's last report, the peer may not have received all the bytes that
        /// have left the queue.
        is_peer_behind: bool,
    },
}

impl Pacing {
    fn initial(framing: Framing) -> Self {
        if matches!(framing, Framing::Lengths { .. }) { Self::Off } else { Self::Unsupported }
    }
}

/// All ports and connections of the agents of one server.
#[derive(Debug)]
pub(super) struct Connections {
    count_max: usize,
    /// The size limit of each connection's send queue.
    queue_bytes_max: usize,
    /// The memory used by the send queues and incomplete frames of all connections.
    held_bytes: usize,
    held_bytes_max: usize,
    pub(super) ports: Ports,
    by_id: SortedMap<ConnId, Connection>,
    limits: SortedSet<(Time, ConnId)>,
    /// The agent and token of each running computation.
    works: SortedMap<WorkId, (Peer, u64)>,
    works_used: u64,
    /// The agent responsible for each unanswered HTTP request.
    exchanges: SortedMap<Exchange, Peer>,
    /// The id of the most recent HTTP request.
    last_exchange: Exchange,
    /// Connections refused because of the connection limit.
    pub(super) refused: u64,
    /// Connections closed because their queue was too long.
    pub(super) overloaded: u64,
    /// Ports that could not be opened.
    pub(super) not_opened: u64,
    /// Connections closed because their TLS handshake timed out.
    pub(super) handshakes_failed: u64,
    /// Connections closed because they sent invalid frames.
    pub(super) unreadable: u64,
}

impl Connections {
    /// Creates an empty table for at most `connections_max` concurrent connections.
    pub(super) fn new(connections_max: usize) -> Self {
        Self {
            count_max: connections_max,
            queue_bytes_max: QUEUE_BYTES_MAX,
            held_bytes: 0,
            held_bytes_max: (connections_max * BYTES_PER_CONNECTION).clamp(TOTAL_BYTES_MIN, TOTAL_BYTES_MAX),
            ports: Ports::default(),
            by_id: SortedMap::new(),
            limits: SortedSet::new(),
            works: SortedMap::new(),
            works_used: 0,
            exchanges: SortedMap::new(),
            last_exchange: Exchange(0),
            refused: 0,
            overloaded: 0,
            not_opened: 0,
            handshakes_failed: 0,
            unreadable: 0,
        }
    }

    /// Sets the size limit of each send queue, and removes the limit on their total.
    pub(super) fn allow_queues_of(&mut self, queue_bytes_max: usize) {
        (self.queue_bytes_max, self.held_bytes_max) = (queue_bytes_max, usize::MAX);
    }

    /// Opens a port for connections or datagrams.
    pub(super) fn open(
        &mut self,
        agent: Peer,
        id: PortId,
        at: SocketAddr,
        carries: Carries,
        out: &mut Outputs,
    ) -> ListenOutcome {
        let outcome = self.ports.add((agent, id), at, carries, out);
        if let ListenOutcome::New(listener) = outcome {
            out.act(Action::Listen { listener, at, carries });
        }
        outcome
    }

    /// Registers a port that the host (the event loop) has already opened. Returns its listener id.
    pub(super) fn adopt(
        &mut self,
        agent: Peer,
        id: PortId,
        at: SocketAddr,
        carries: Carries,
        out: &mut Outputs,
    ) -> Option<ListenerId> {
        let ListenOutcome::New(listener) = self.ports.add((agent, id), at, carries, out) else { return None };
        self.ports.opened(listener, at);
        Some(listener)
    }

    /// Opens a port for HTTP.
    pub(super) fn serve(
        &mut self,
        agent: Peer,
        id: PortId,
        at: SocketAddr,
        http: Box<HttpSettings>,
        out: &mut Outputs,
    ) -> ListenOutcome {
        let outcome = self.ports.add_alone((agent, id), at, Traffic::Http { tls: http.tls }, out);
        if let ListenOutcome::New(listener) = outcome {
            out.act(Action::Serve { listener, at, http });
        }
        outcome
    }

    pub(super) fn shut(&mut self, agent: Peer, id: PortId, out: &mut Outputs) {
        if let Some(listener) = self.ports.remove(agent, id) {
            out.act(Action::Shut(listener));
        }
    }

    /// Whether any agent has an HTTP port.
    pub(super) fn has_http_ports(&self) -> bool {
        self.ports.has_http()
    }

    /// The ports of one agent, in order of port id.
    pub(super) fn ports_of(&self, agent: Peer) -> impl Iterator<Item = Port> {
        self.ports.of(agent)
    }

    /// The number of an agent's connections that were accepted on `port`, or dialled if `port` is `None`.
    pub(super) fn connections_of(&self, agent: Peer, port: Option<PortId>) -> usize {
        let counts = |connection: &&Connection| {
            connection.agent == agent && connection.port == port && connection.is_known_to_agent()
        };
        self.by_id.values().filter(counts).count()
    }

    /// The number of connections refused because of the connection limit.
    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// The number of connections, and their limit.
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.by_id.len(), self.count_max)
    }

    /// Whether the connection limit is reached.
    pub(super) fn is_full(&self) -> bool {
        self.by_id.len() >= self.count_max
    }

    /// The oldest connection whose peer has not yet said which port it wants, even if it is in a TLS
    /// handshake.
    pub(super) fn oldest_unnamed(&self) -> Option<ConnId> {
        self.by_id.iter().find(|(_, connection)| connection.naming.is_some()).map(|(conn, _)| *conn)
    }

    pub(super) fn insert(&mut self, conn: ConnId, connection: Connection) {
        self.by_id.insert(conn, connection);
    }

    pub(super) fn remove(&mut self, conn: ConnId) -> Option<Connection> {
        let connection = self.by_id.remove(&conn)?;
        self.held_bytes -= connection.held_bytes;
        if let Some(at) = connection.limit {
            self.limits.remove(&(at, conn));
        }
        Some(connection)
    }

    pub(super) fn get(&self, conn: ConnId) -> Option<&Connection> {
        self.by_id.get(&conn)
    }

    pub(super) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Connection> {
        self.by_id.get_mut(&conn)
    }

    /// Whether both sides of `conn` may send.
    pub(super) fn is_open(&self, conn: ConnId) -> bool {
        self.get(conn).is_some_and(|connection| connection.stage == Stage::Open)
    }

    /// The address that `conn` is dialling.
    pub(super) fn dialled(&self, conn: ConnId) -> Option<SocketAddr> {
        let is_dialling = |connection: &&Connection| matches!(connection.stage, Stage::Dialling(_));
        self.get(conn).filter(is_dialling).map(|connection| connection.peer)
    }

    /// The total number of bytes in all send queues.
    pub(super) fn queued_bytes(&self) -> usize {
        self.by_id.values().map(|connection| connection.queue.bytes()).sum()
    }

    /// Whether some send queue is long enough to require back-pressure. Ignores connections whose peer has
    /// stopped reading.
    pub(super) fn is_congested(&self, now: Time) -> bool {
        self.by_id.values().any(|connection| {
            connection.queue.bytes() > CONGESTED_BYTES && now.since(connection.progress_at) < PROGRESS_TIMEOUT
        })
    }

    /// The open connections with queued data whose peer has neither read nor sent anything for `limit`.
    pub(super) fn stuck(&self, now: Time, limit: Duration) -> Vec<ConnId> {
        let is_stuck = |connection: &Connection| {
            connection.stage == Stage::Open
                && !connection.queue.is_empty()
                && now.since(connection.progress_at.max(connection.received_at)) >= limit
        };
        self.by_id.iter().filter(|(_, connection)| is_stuck(connection)).map(|(conn, _)| *conn).collect()
    }

    /// Whether `conn` is an agent's connection.
    pub(super) fn holds(&self, conn: ConnId) -> bool {
        self.by_id.contains_key(&conn)
    }

    /// The send queue of `conn`.
    pub(super) fn outgoing(&self, conn: ConnId) -> Option<&OutQueue> {
        self.by_id.get(&conn).map(|connection| &connection.queue)
    }

    /// Whether this connection's own state allows reading from it. An incoming connection is paused while its
    /// client does not read the replies. Outgoing connections are never paused, because two ends that both
    /// paused would deadlock.
    pub(super) fn may_read(&self, conn: ConnId) -> bool {
        self.by_id.get(&conn).is_some_and(|connection| {
            connection.port.is_none() || connection.queue.bytes() < QUEUE_BYTES_HIGH
        })
    }

    /// Adds `bytes` to the queue of an agent's open connection.
    pub(super) fn push(
        &mut self,
        agent: Peer,
        conn: ConnId,
        bytes: Bytes,
        now: Time,
        out: &mut Outputs,
    ) -> Pushed {
        let theirs =
            |connection: &&mut Connection| connection.agent == agent && connection.stage == Stage::Open;
        let Some(connection) = self.by_id.get_mut(&conn).filter(theirs) else { return Pushed::Dropped };
        if connection.queue.footprint_bytes() + bytes.len() > self.queue_bytes_max {
            return Pushed::Overloaded(conn);
        }
        if connection.queue.is_empty() {
            connection.progress_at = now;
        }
        connection.push(conn, bytes, out);
        self.update_memory_usage(conn).map_or(Pushed::Queued, Pushed::Overloaded)
    }

    /// Updates a connection's memory usage. If the total of all connections exceeds its limit, returns the
    /// one that uses the most, which the caller must close. A per-connection limit alone would have to be
    /// either too generous for many connections or too tight for a single one.
    pub(super) fn update_memory_usage(&mut self, conn: ConnId) -> Option<ConnId> {
        let connection = self.by_id.get_mut(&conn)?;
        let held =
            connection.queue.bytes() + connection.cutter.as_ref().map_or(0, StreamCutter::pending_bytes);
        self.held_bytes = self.held_bytes - connection.held_bytes + held;
        connection.held_bytes = held;
        if self.held_bytes <= self.held_bytes_max {
            return None;
        }
        self.by_id.iter().max_by_key(|(_, connection)| connection.held_bytes).map(|(conn, _)| *conn)
    }

    /// Moves a connection to another stage, with an optional deadline for leaving it.
    pub(super) fn set_stage(&mut self, conn: ConnId, stage: Stage, limit: Option<Time>) {
        let Some(connection) = self.by_id.get_mut(&conn) else { return };
        connection.stage = stage;
        if let Some(at) = std::mem::replace(&mut connection.limit, limit) {
            self.limits.remove(&(at, conn));
        }
        if let Some(at) = limit {
            self.limits.insert((at, conn));
        }
    }

    /// The next connection whose deadline has passed.
    pub(super) fn next_expired(&self, now: Time) -> Option<ConnId> {
        self.limits.first().filter(|(at, _)| *at <= now).map(|(_, conn)| *conn)
    }

    /// The earliest deadline of any connection.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.limits.first().map(|(at, _)| *at)
    }

    /// Notes that the host has taken `conn` from the list of connections to flush.
    pub(super) fn clear_touched(&mut self, conn: ConnId) {
        if let Some(connection) = self.by_id.get_mut(&conn) {
            connection.touched = false;
        }
    }

    /// Notes that a write to `conn` would have blocked.
    pub(super) fn mark_write_blocked(&mut self, conn: ConnId) {
        if let Some(connection) = self.by_id.get_mut(&conn) {
            connection.write_blocked = true;
        }
    }

    /// Closes the ports and connections of a removed agent, and forgets its computations.
    pub(super) fn forget(&mut self, agent: Peer, out: &mut Outputs) {
        self.ports.forget_failures(agent);
        let ports: Vec<PortId> = self.ports_of(agent).map(|port| port.id).collect();
        for port in ports {
            self.shut(agent, port, out);
        }
        let theirs = |(_, connection): &(&ConnId, &Connection)| connection.agent == agent;
        let conns: Vec<ConnId> = self.by_id.iter().filter(theirs).map(|(conn, _)| *conn).collect();
        for conn in conns {
            self.remove(conn);
            out.act(Action::Close(conn));
        }
        self.forget_requests(agent, out);
    }
}

/// The result of queueing bytes on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pushed {
    Queued,
    /// The connection is closed, so the bytes were dropped.
    Dropped,
    /// This connection has too much data queued and must be closed.
    Overloaded(ConnId),
}

impl Connection {
    pub(super) fn new(
        agent: Peer,
        peer: SocketAddr,
        stage: Stage,
        port: Option<PortId>,
        framing: Framing,
    ) -> Self {
        let cutter = Some(StreamCutter::new(framing));
        let queue = OutQueue::default();
        Self {
            agent,
            peer,
            stage,
            port,
            queue,
            cutter,
            naming: None,
            label: String::new(),
            received_at: Time::ZERO,
            progress_at: Time::ZERO,
            limit: None,
            held_bytes: 0,
            touched: false,
            unannounced_bytes: 0,
            write_blocked: false,
            pacing: Pacing::initial(framing),
        }
    }

    /// Whether the connection is open and paced, and its peer may not have received all of the agent's bytes.
    pub(super) fn is_backlogged(&self) -> bool {
        let Pacing::On { is_peer_behind } = self.pacing else { return false };
        self.stage == Stage::Open && (is_peer_behind || !self.queue.is_empty())
    }

    /// Whether the agent has received `Opened` for this connection but not yet `Closed`.
    pub(super) fn is_known_to_agent(&self) -> bool {
        matches!(self.stage, Stage::Open | Stage::HangingUp)
    }

    /// Call when the queue has become empty. Returns `true` if the agent should get a `Drained` event.
    pub(super) fn take_drained(&mut self) -> bool {
        let worth = self.write_blocked || self.unannounced_bytes >= DRAINED_BYTES;
        if worth {
            (self.write_blocked, self.unannounced_bytes) = (false, 0);
        }
        worth
    }

    /// Removes `written` sent bytes from the queue.
    pub(super) fn advance(&mut self, written: usize, now: Time) {
        self.queue.advance(written);
        self.progress_at = now;
    }

    /// Assigns an incoming connection to its port and that port's agent.
    pub(super) fn assign_port(&mut self, port: &Port) {
        (self.agent, self.port, self.naming) = (port.agent, Some(port.id), None);
        if let Traffic::Connections(stream) = port.carries {
            self.cutter = Some(StreamCutter::new(stream.framing));
            self.pacing = Pacing::initial(stream.framing);
        }
    }

    fn push(&mut self, conn: ConnId, bytes: Bytes, out: &mut Outputs) {
        if bytes.is_empty() && self.pacing == Pacing::Off {
            self.pacing = Pacing::On { is_peer_behind: false };
        }
        self.unannounced_bytes += bytes.len();
        // Copying a short frame into the tail buffer is cheaper than a separate slice in each vectored write.
        if bytes.len() < SHORT_BYTES && !matches!(self.pacing, Pacing::On { .. }) {
            self.queue.push_short(&bytes);
        } else {
            self.queue.push(bytes);
        }
        if !std::mem::replace(&mut self.touched, true) {
            out.touch_outside(conn);
        }
    }
}

/// The memory limit for all connections together is this many bytes per allowed connection, clamped to the
/// two bounds below.
const BYTES_PER_CONNECTION: usize = 64 * 1024;
const TOTAL_BYTES_MIN: usize = 32 * 1024 * 1024;
const TOTAL_BYTES_MAX: usize = 512 * 1024 * 1024;
/// An incoming connection is paused while its send queue is longer than this.
const QUEUE_BYTES_HIGH: usize = 1024 * 1024;
/// Frames below this length are copied into one buffer.
const SHORT_BYTES: usize = 1024;

/// The server stops reading from masters while some connection has more than this many bytes queued.
const CONGESTED_BYTES: usize = 4 * 1024 * 1024;
/// Once its peer has read nothing for this long, a connection's long queue no longer pauses masters.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a dial may take.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take for the TLS handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the peer may take to read the remaining queue of a closing connection.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the peer may take to close its side after the queue has been flushed.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
