//! Connections and their two ends.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use ovid_agent::wire::LineCutter;
use ovid_server::server::{ConnId, ListenerId, PortKind};

use super::pipe::Pipe;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EndId {
    pub(super) connection: u64,
    /// 0 for the dialler, 1 for the acceptor.
    pub(super) side: usize,
}

impl EndId {
    pub(super) fn other(self) -> Self {
        Self { connection: self.connection, side: 1 - self.side }
    }
}

/// The owner of one end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// One incarnation of a server.
    Server { server: u16, incarnation: u32 },
    /// A client on the given machine, driven by the test.
    Client { machine: u16 },
    /// A master, or an unknown process that connects to a server's link port. Network faults do not affect
    /// it.
    Visitor,
}

impl Holder {
    /// The number of the server that holds the end, whatever its incarnation; `None` for a client.
    pub(super) fn server(self) -> Option<u16> {
        match self {
            Self::Server { server, .. } => Some(server),
            Self::Client { .. } | Self::Visitor => None,
        }
    }

    /// The machine number by which network faults identify the holder.
    pub(super) fn machine(self) -> Option<u16> {
        match self {
            Self::Server { server: machine, .. } | Self::Client { machine } => Some(machine),
            Self::Visitor => None,
        }
    }
}

/// The state of an end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The dialler is waiting for a response.
    Dialling,
    /// The connection attempt has not yet reached a listener.
    Unreached,
    /// The machine has accepted the connection, but the process has not.
    Backlog,
    /// A process holds this end.
    Open,
    /// The process has closed this end or has exited. Its machine responds to incoming data with a reset.
    Closed,
    /// The machine has disappeared.
    Vanished,
}

/// What a server uses a connection for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The server's own connection, to another server or to a master.
    Server(PortKind),
    /// An agent's connection. Holds the port that accepted it, or `None` if the agent dialled.
    Agent(Option<ListenerId>),
    /// A connection that carries one HTTP request to the given port of an agent.
    Http(ListenerId),
}

impl Purpose {
    /// The agent's port that accepted the connection.
    pub(super) fn listener(self) -> Option<ListenerId> {
        match self {
            Self::Server(_) => None,
            Self::Agent(listener) => listener,
            Self::Http(listener) => Some(listener),
        }
    }
}

/// The addresses of a connection that was dialled by address rather than by server number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

/// What a connection attempt finds at the target machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listener {
    /// No listener; the machine refuses the connection.
    None,
    /// A server whose backlog is full, so there is no response.
    Full,
    /// A server that can accept the connection.
    Ready { incarnation: u32, purpose: Purpose },
}

/// One end of a connection.
#[derive(Debug)]
pub(super) struct End {
    pub(super) holder: Holder,
    /// The id by which the server knows this connection, once it has assigned one.
    pub(super) conn: ConnId,
    pub(super) purpose: Purpose,
    pub(super) phase: Phase,
    /// The data in flight to this end.
    pub(super) incoming: Pipe,
    /// Data that has yet to be sent: a client's writes, an HTTP response, or server output that a test has
    /// rewritten with a `Saboteur`.
    pub(super) outbox: BytesMut,
    /// Whether to half-close the connection once the outbox is empty.
    pub(super) finishing: bool,
    /// Whether the holder has half-closed the connection.
    pub(super) finished: bool,
    /// Whether a read is scheduled.
    pub(super) read_scheduled: bool,
    /// Two line splitters, one for the data that the process reads and one for the data that it writes. The
    /// lines are recorded, or passed to a `Saboteur`.
    pub(super) taps: [LineCutter; 2],
}

impl End {
    pub(super) fn new(holder: Holder, purpose: Purpose, phase: Phase) -> Self {
        Self {
            holder,
            conn: ConnId(0),
            purpose,
            phase,
            incoming: Pipe::default(),
            outbox: BytesMut::new(),
            finishing: false,
            finished: false,
            read_scheduled: false,
            taps: [LineCutter::new(TAPPED_LINE_BYTES_MAX), LineCutter::new(TAPPED_LINE_BYTES_MAX)],
        }
    }
}

/// A connection or a connection attempt.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) ends: [End; 2],
    /// The one-way delay to each end.
    pub(super) delays: [Duration; 2],
    pub(super) attempts: u32,
    /// Whether the connection was reset in the network. Both ends will receive a reset and no further data.
    pub(super) broken: bool,
    pub(super) route: Option<Route>,
}

/// Longer lines are not recorded.
const TAPPED_LINE_BYTES_MAX: usize = 1 << 20;
