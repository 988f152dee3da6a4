//! The tables of simulated TCP connections. This module holds only the data; the behaviour is in `streams`.

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::wire::StreamCutter;
use ovid_agent::{Conn, Framing, Opening, Peer, PortId};

/// Identifies a connection. Ids are unique within a world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u32);

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {}", self.0)
    }
}

/// One end of a connection: `end` is 0 for the dialler and 1 for the acceptor. Also identifies the direction
/// in which that end sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) struct PipeEnd {
    pub(in crate::world) pipe: ConnectionId,
    pub(in crate::world) end: usize,
}

impl PipeEnd {
    /// Decodes an agent's connection id.
    pub(in crate::world) fn of(conn: Conn) -> Self {
        let pipe = ConnectionId(u32::try_from(conn.0 >> 1).unwrap_or(u32::MAX));
        Self { pipe, end: usize::from(conn.0 & 1 == 1) }
    }

    /// The connection id that the agent at this end sees.
    pub(super) fn conn(self) -> Conn {
        Conn(u64::from(self.pipe.0) << 1 | u64::from(self.end == 1))
    }

    /// The opposite end.
    pub(super) fn other(self) -> Self {
        Self { end: 1 - self.end, ..self }
    }
}

#[derive(Debug)]
pub(super) struct Pipe {
    pub(super) ends: [End; 2],
    /// Nothing arrives before this time.
    pub(super) stalled_until: Time,
}

/// One end of a connection, with its outgoing bytes.
#[derive(Debug)]
pub(super) struct End {
    pub(super) peer: Peer,
    pub(super) by: Opening,
    pub(super) stage: Stage,
    /// The state for splitting received bytes into frames. `None` while a decoded frame is being delivered.
    pub(super) cutter: Option<StreamCutter>,
    pub(super) lane: Lane,
    /// Several ports can share an address, and a connection's first bytes then name its port. This field is
    /// set until that name has arrived.
    pub(super) naming: Option<Naming>,
}

/// The state of port selection on a shared address.
#[derive(Debug)]
pub(super) struct Naming {
    /// The bytes of the port name received so far.
    pub(super) name: Vec<u8>,
    /// The dialled address and the dialler's address.
    pub(super) to: SocketAddr,
    pub(super) from: SocketAddr,
}

/// The state of an end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The port has not been selected yet, so no agent knows about this end.
    Unnamed,
    Open,
    /// The agent has hung up and has not been told yet that the connection is closed.
    HangingUp,
    /// The agent has been told that the connection is closed, or the notification is queued.
    Closed,
    /// The agent has crashed.
    Dead,
}

/// The bytes that one end sends.
#[derive(Debug, Default)]
pub(super) struct Lane {
    /// Queued sends that are not in flight yet.
    pub(super) waiting: VecDeque<Sent>,
    pub(super) waiting_bytes: usize,
    /// The bytes in flight.
    pub(super) chunks: VecDeque<Chunk>,
    pub(super) travelling_bytes: usize,
    /// The number of bytes sent since the last
    /// [`NetworkEvent::Drained`](ovid_agent::NetworkEvent::Drained).
    pub(super) sent_bytes: usize,
    /// Whether any bytes have had to queue since the last `Drained`.
    pub(super) late: bool,
    /// Whether the arrival of the first chunk is scheduled.
    pub(super) scheduled: bool,
}

/// The bytes of one send request.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) bytes: Bytes,
    /// The message id in traces.
    pub(super) id: u64,
}

/// Bytes that arrive together.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) arrives: Time,
    pub(super) bytes: Vec<u8>,
    /// The ids of the sends whose last byte is in this chunk.
    pub(super) ids: Vec<u64>,
    /// Whether this marks the end of the stream.
    pub(super) last: bool,
}

impl End {
    pub(super) fn new(peer: Peer, by: Opening, framing: Framing) -> Self {
        let cutter = Some(StreamCutter::new(framing));
        Self { peer, by, stage: Stage::Open, cutter, lane: Lane::default(), naming: None }
    }

    /// Creates the accepting end of a connection to a shared address.
    pub(super) fn unnamed(peer: Peer, to: SocketAddr, from: SocketAddr) -> Self {
        let naming = Some(Naming { name: Vec::new(), to, from });
        let end = Self::new(peer, Opening::Accepted(PortId(0)), Framing::Raw);
        Self { stage: Stage::Unnamed, naming, ..end }
    }
}

#[derive(Debug, Default)]
pub(in crate::world) struct Pipes {
    table: SortedMap<ConnectionId, Pipe>,
    made: u32,
}

impl Pipes {
    /// Adds an open connection. Returns the ids of its two ends.
    pub(super) fn insert(&mut self, ends: [End; 2], now: Time) -> [Conn; 2] {
        let pipe = ConnectionId(self.made);
        self.made = self.made.checked_add(1).expect("fewer than 2^32 connections");
        self.table.insert(pipe, Pipe { ends, stalled_until: now });
        [0, 1].map(|end| PipeEnd { pipe, end }.conn())
    }

    pub(super) fn get(&self, id: ConnectionId) -> Option<&Pipe> {
        self.table.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Pipe> {
        self.table.get_mut(&id)
    }

    /// One end of a connection, if the connection still exists.
    pub(super) fn end(&self, at: PipeEnd) -> Option<&End> {
        Some(&self.table.get(&at.pipe)?.ends[at.end])
    }

    /// One end of a connection, if the connection still exists.
    pub(super) fn end_mut(&mut self, at: PipeEnd) -> Option<&mut End> {
        Some(&mut self.table.get_mut(&at.pipe)?.ends[at.end])
    }

    pub(super) fn remove(&mut self, id: ConnectionId) -> Option<Pipe> {
        self.table.remove(&id)
    }

    /// All connections, in the order in which they were opened.
    pub(super) fn ids(&self) -> Vec<ConnectionId> {
        self.table.keys().copied().collect()
    }

    /// The connections of one agent.
    pub(super) fn of(&self, peer: Peer) -> Vec<ConnectionId> {
        let its = |pipe: &Pipe| pipe.ends.iter().any(|end| end.peer == peer);
        self.table.iter().filter(|(_, pipe)| its(pipe)).map(|(&id, _)| id).collect()
    }

    /// All connections, each with its dialling and accepting agent.
    pub(super) fn ends(&self) -> impl Iterator<Item = (ConnectionId, [Peer; 2])> {
        self.table.iter().map(|(&id, pipe)| (id, [pipe.ends[0].peer, pipe.ends[1].peer]))
    }
}
