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

/// The holder of an end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// A server in one incarnation.
    Server { server: u16, incarnation: u32 },
    /// A client on this machine, controlled by the user of the world.
    Client { machine: u16 },
    /// A master, or a stranger at the port for links. No fault of the network concerns it.
    Visitor,
}

impl Holder {
    /// The server, in any incarnation; `None` for a client.
    pub(super) fn server(self) -> Option<u16> {
        match self {
            Self::Server { server, .. } => Some(server),
            Self::Client { .. } | Self::Visitor => None,
        }
    }

    /// The machine, by which faults of the network name it.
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
    /// The dialler waits for an answer.
    Dialling,
    /// The attempt to connect has not reached a listener yet.
    Unreached,
    /// The machine has accepted the connection; its process has not.
    Backlog,
    /// A process holds this end.
    Open,
    /// The process has closed it or has ended; the machine still answers.
    Closed,
    /// The machine has disappeared.
    Vanished,
}

/// What a server uses a connection for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A connection of the server itself: a link or a master.
    Server(PortKind),
    /// A connection of an agent, and the port through which it came in; `None` if the agent has dialled.
    Agent(Option<ListenerId>),
    /// One HTTP request to this port of an agent.
    Http(ListenerId),
}

impl Purpose {
    /// The agent's port through which the connection came in.
    pub(super) fn listener(self) -> Option<ListenerId> {
        match self {
            Self::Server(_) => None,
            Self::Agent(listener) => listener,
            Self::Http(listener) => Some(listener),
        }
    }
}

/// The addresses of a connection that was dialled by address, rather than by the number of a server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

/// What an attempt to connect finds at the dialled machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listener {
    /// No listener; the machine refuses the connection.
    None,
    /// A server whose backlog is full; there is no answer.
    Full,
    /// A server that can accept the connection.
    Ready { incarnation: u32, purpose: Purpose },
}

/// One end.
#[derive(Debug)]
pub(super) struct End {
    pub(super) holder: Holder,
    /// The server's id for this end, once it has one.
    pub(super) conn: ConnId,
    pub(super) purpose: Purpose,
    pub(super) phase: Phase,
    /// The data in flight to this end.
    pub(super) incoming: Pipe,
    /// The data that a client, a saboteur of a server or an HTTP port has still to send.
    pub(super) outbox: BytesMut,
    /// Whether the stream ends after the outbox.
    pub(super) finishing: bool,
    /// Whether the holder has ended its sending direction.
    pub(super) finished: bool,
    /// Whether a read is scheduled.
    pub(super) read_scheduled: bool,
    /// Split what the process reads and writes into lines.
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

/// One connection, or an attempt at one.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) ends: [End; 2],
    /// The travel time to each end.
    pub(super) delays: [Duration; 2],
    pub(super) attempts: u32,
    /// Whether the connection was reset in the network. Both ends will receive a reset and no further data.
    pub(super) broken: bool,
    pub(super) route: Option<Route>,
}

/// Longer lines are not recorded.
const TAPPED_LINE_BYTES_MAX: usize = 1 << 20;
