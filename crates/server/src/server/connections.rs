//! The ports and connections of a server's agents, and the queue of each connection. This module knows no agents: `network` notifies them.

mod ports;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::wire::StreamCutter;
use ovid_agent::{Carries, DRAINED_BYTES, Exchange, Framing, HttpSettings, Peer, PortId, QUEUE_BYTES_MAX};

use self::ports::Ports;
pub(super) use self::ports::{Arriving, Asked, Port, Traffic};
use super::outputs::{Action, ConnId, ListenerId, Outputs, WorkId};
use super::queue::OutQueue;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The agent has dialled, with this token.
    Dialling(u64),
    /// The connection came in through a port, and the TLS handshake is not finished. The agent does not know the connection.
    Handshaking,
    /// The connection came in where several ports share an address, and has not named one of them. No agent knows it.
    Unnamed,
    /// Both sides may send.
    Open,
    /// The agent has hung up. It gets the event once everything is sent.
    HangingUp,
    /// Everything is sent, and the agent has got the event. The other side may read the rest and close the connection. Closing it at once could lose bytes that the
    /// other side has not read, if that has sent something meanwhile.
    Ending,
    /// The other side sends no more, and the agent has got the event. The queue is still sent.
    Flushing,
}

/// A connection of an agent with a client or a server outside of the grid.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) agent: Peer,
    pub(super) peer: SocketAddr,
    pub(super) stage: Stage,
    /// The port through which it came in; `None` if the agent has dialled.
    pub(super) port: Option<PortId>,
    pub(super) queue: OutQueue,
    /// Taken out while its frames are handled.
    pub(super) cutter: Option<StreamCutter>,
    /// The shared entrance through which it came in, and the beginning of the name of its port.
    pub(super) naming: Option<(ListenerId, Vec<u8>)>,
    /// Its name in traces, the same at both ends. Empty without a trace.
    pub(super) label: String,
    /// When the other side last sent something.
    pub(super) received_at: Time,
    /// When the other side last took something, or the queue began to grow.
    progress_at: Time,
    /// When it is closed unless it has reached its next state.
    limit: Option<Time>,
    /// The memory that it held when it was last measured.
    held_bytes: usize,
    /// Whether it is in the list of connections with new bytes to send.
    touched: bool,
    /// How many bytes were queued since the agent last got a `Drained` event.
    unannounced_bytes: usize,
    /// Whether the host could not send some of them at once.
    write_blocked: bool,
}

/// All ports and connections of the agents of one server.
#[derive(Debug)]
pub(super) struct Connections {
    count_max: usize,
    /// The most bytes that may wait on one connection.
    queue_bytes_max: usize,
    /// The memory that all connections hold, and its limit: queues, and frames that are not complete.
    held_bytes: usize,
    held_bytes_max: usize,
    pub(super) ports: Ports,
    by_id: BTreeMap<ConnId, Connection>,
    limits: BTreeSet<(Time, ConnId)>,
    /// The agent and the token of each long computation.
    works: BTreeMap<WorkId, (Peer, u64)>,
    works_used: u64,
    /// The HTTP requests that are not answered, each with its agent.
    exchanges: BTreeMap<Exchange, Peer>,
    /// The number of the last one.
    last_exchange: Exchange,
    /// How many connections were refused because there were too many.
    pub(super) refused: u64,
    /// How many were closed because their queue was too long.
    pub(super) overloaded: u64,
    /// How many ports could not be opened.
    pub(super) not_opened: u64,
    /// How many were closed without a TLS handshake in time.
    pub(super) handshakes_failed: u64,
    /// How many were closed because they received no valid frames.
    pub(super) unreadable: u64,
}

impl Connections {
    /// No ports and connections. There may be at most `connections_max` connections at a time.
    pub(super) fn new(connections_max: usize) -> Self {
        Self {
            count_max: connections_max,
            queue_bytes_max: QUEUE_BYTES_MAX,
            held_bytes: 0,
            held_bytes_max: (connections_max * HELD_BYTES_EACH).clamp(HELD_BYTES_LEAST, HELD_BYTES_MOST),
            ports: Ports::default(),
            by_id: BTreeMap::new(),
            limits: BTreeSet::new(),
            works: BTreeMap::new(),
            works_used: 0,
            exchanges: BTreeMap::new(),
            last_exchange: Exchange(0),
            refused: 0,
            overloaded: 0,
            not_opened: 0,
            handshakes_failed: 0,
            unreadable: 0,
        }
    }

    /// Allows up to `queue_bytes_max` bytes to wait on each connection, whatever all together hold.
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
    ) -> Asked {
        let asked = self.ports.add((agent, id), at, carries, out);
        if let Asked::New(listener) = asked {
            out.act(Action::Listen { listener, at, carries });
        }
        asked
    }

    /// Adds a port that the host has opened by itself. Returns the host's id of it.
    pub(super) fn adopt(
        &mut self,
        agent: Peer,
        id: PortId,
        at: SocketAddr,
        carries: Carries,
        out: &mut Outputs,
    ) -> Option<ListenerId> {
        let Asked::New(listener) = self.ports.add((agent, id), at, carries, out) else { return None };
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
    ) -> Asked {
        let asked = self.ports.add_alone((agent, id), at, Traffic::Http { tls: http.tls }, out);
        if let Asked::New(listener) = asked {
            out.act(Action::Serve { listener, at, http });
        }
        asked
    }

    pub(super) fn shut(&mut self, agent: Peer, id: PortId, out: &mut Outputs) {
        if let Some(listener) = self.ports.remove(agent, id) {
            out.act(Action::Shut(listener));
        }
    }

    /// Whether an agent has a port for HTTP.
    pub(super) fn has_http_ports(&self) -> bool {
        self.ports.has_http()
    }

    /// The ports of one agent, ascending by the agent's names for them.
    pub(super) fn ports_of(&self, agent: Peer) -> impl Iterator<Item = Port> {
        self.ports.of(agent)
    }

    /// How many connections of one agent came in through `port`, or were dialled if that is `None`.
    pub(super) fn connections_of(&self, agent: Peer, port: Option<PortId>) -> usize {
        let counts = |connection: &&Connection| {
            connection.agent == agent && connection.port == port && connection.is_known_to_agent()
        };
        self.by_id.values().filter(counts).count()
    }

    /// How many connections were refused because there were too many.
    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// Whether there is no room for another connection.
    pub(super) fn is_full(&self) -> bool {
        self.by_id.len() >= self.count_max
    }

    /// The oldest connection that has not named its port.
    pub(super) fn oldest_unnamed(&self) -> Option<ConnId> {
        self.by_id.iter().find(|(_, connection)| connection.stage == Stage::Unnamed).map(|(conn, _)| *conn)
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

    /// The address that `conn` dials.
    pub(super) fn dialled(&self, conn: ConnId) -> Option<SocketAddr> {
        let is_dialling = |connection: &&Connection| matches!(connection.stage, Stage::Dialling(_));
        self.get(conn).filter(is_dialling).map(|connection| connection.peer)
    }

    /// How many bytes wait to be sent on all connections.
    pub(super) fn queued_bytes(&self) -> usize {
        self.by_id.values().map(|connection| connection.queue.bytes()).sum()
    }

    /// Whether so much waits on a connection that no more should be sent for now. A connection whose other side takes nothing does not count.
    pub(super) fn is_congested(&self, now: Time) -> bool {
        self.by_id.values().any(|connection| {
            connection.queue.bytes() > CONGESTED_BYTES && now.since(connection.progress_at) < PROGRESS_LIMIT
        })
    }

    /// The open connections whose other side has neither taken nor sent anything for this long, although something waits for it.
    pub(super) fn stuck(&self, now: Time, limit: Duration) -> Vec<ConnId> {
        let is_stuck = |connection: &Connection| {
            connection.stage == Stage::Open
                && !connection.queue.is_empty()
                && now.since(connection.progress_at.max(connection.received_at)) >= limit
        };
        self.by_id.iter().filter(|(_, connection)| is_stuck(connection)).map(|(conn, _)| *conn).collect()
    }

    /// Whether `conn` is one of the connections.
    pub(super) fn holds(&self, conn: ConnId) -> bool {
        self.by_id.contains_key(&conn)
    }

    /// What waits to be sent on `conn`.
    pub(super) fn outgoing(&self, conn: ConnId) -> Option<&OutQueue> {
        self.by_id.get(&conn).map(|connection| &connection.queue)
    }

    /// Whether the host may read from `conn`, as far as this connection is concerned. A client that does not read is not read either. A dialled connection is always
    /// read: if both ends belonged to such hosts, they could wait for each other forever.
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
        self.weigh(conn).map_or(Pushed::Queued, Pushed::Overloaded)
    }

    /// Measures the memory of a connection again. If all connections together hold too much, returns the one that holds the most, to be closed. A limit for each
    /// connection would either be too large for all together or too small for one.
    pub(super) fn weigh(&mut self, conn: ConnId) -> Option<ConnId> {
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

    /// Moves a connection to another state, with a time limit for it.
    pub(super) fn go_on(&mut self, conn: ConnId, stage: Stage, limit: Option<Time>) {
        let Some(connection) = self.by_id.get_mut(&conn) else { return };
        connection.stage = stage;
        if let Some(at) = std::mem::replace(&mut connection.limit, limit) {
            self.limits.remove(&(at, conn));
        }
        if let Some(at) = limit {
            self.limits.insert((at, conn));
        }
    }

    /// The next connection whose time limit has passed.
    pub(super) fn next_late(&self, now: Time) -> Option<ConnId> {
        self.limits.first().filter(|(at, _)| *at <= now).map(|(_, conn)| *conn)
    }

    /// The first time limit of a connection.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.limits.first().map(|(at, _)| *at)
    }

    /// Notes that the host has taken `conn` from the list of connections with new bytes to send.
    pub(super) fn note_taken(&mut self, conn: ConnId) {
        if let Some(connection) = self.by_id.get_mut(&conn) {
            connection.touched = false;
        }
    }

    /// Notes that the host could not send the queue of `conn` at once.
    pub(super) fn note_held_up(&mut self, conn: ConnId) {
        if let Some(connection) = self.by_id.get_mut(&conn) {
            connection.write_blocked = true;
        }
    }

    /// Closes the ports and connections of a removed agent, and forgets its computations.
    pub(super) fn forget(&mut self, agent: Peer, out: &mut Outputs) {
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

/// What has become of bytes for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pushed {
    Queued,
    /// The connection is closed.
    Dropped,
    /// Too much waits on this connection, which has to be closed.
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
        }
    }

    /// Whether its agent has got the event that it opened, and not the one that it closed.
    pub(super) fn is_known_to_agent(&self) -> bool {
        matches!(self.stage, Stage::Open | Stage::HangingUp)
    }

    /// The queue is empty. `true` if the agent is to get a `Drained` event.
    pub(super) fn take_drained(&mut self) -> bool {
        let worth = self.write_blocked || self.unannounced_bytes >= DRAINED_BYTES;
        if worth {
            (self.write_blocked, self.unannounced_bytes) = (false, 0);
        }
        worth
    }

    /// The other side has taken `written` bytes of the queue.
    pub(super) fn advance(&mut self, written: usize, now: Time) {
        self.queue.advance(written);
        self.progress_at = now;
    }

    /// The port is known through which the connection came in.
    pub(super) fn lead_to(&mut self, port: &Port) {
        (self.agent, self.port, self.naming) = (port.agent, Some(port.id), None);
        if let Traffic::Connections(stream) = port.carries {
            self.cutter = Some(StreamCutter::new(stream.framing));
        }
    }

    fn push(&mut self, conn: ConnId, bytes: Bytes, out: &mut Outputs) {
        self.unannounced_bytes += bytes.len();
        // Copying a short frame behind the others costs less than a part of its own in each vectored write.
        if bytes.len() < SHORT_BYTES {
            self.queue.push_short(&bytes);
        } else {
            self.queue.push(bytes);
        }
        if !std::mem::replace(&mut self.touched, true) {
            out.touch_outside(conn);
        }
    }
}

/// The memory of each connection on average, and the bounds of the limit for all together.
const HELD_BYTES_EACH: usize = 64 * 1024;
const HELD_BYTES_LEAST: usize = 32 * 1024 * 1024;
const HELD_BYTES_MOST: usize = 512 * 1024 * 1024;
/// A connection that came in through a port is not read while its queue is longer than this.
const QUEUE_BYTES_HIGH: usize = 1024 * 1024;
/// Frames below this length are copied into one buffer.
const SHORT_BYTES: usize = 1024;

/// Above this many bytes on one connection, masters have to wait.
const CONGESTED_BYTES: usize = 4 * 1024 * 1024;
/// A connection whose other side has taken nothing for this long no longer holds back masters.
const PROGRESS_LIMIT: Duration = Duration::from_secs(2);

/// How long a dial may take.
pub(super) const DIAL_LIMIT: Duration = Duration::from_secs(5);
/// How long a client may take for the TLS handshake.
pub(super) const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
/// How long the other side may take to read the queue before the connection ends.
pub(super) const FLUSH_LIMIT: Duration = Duration::from_secs(10);
/// How long it may then take to close the connection.
pub(super) const ENDING_LIMIT: Duration = Duration::from_secs(2);
