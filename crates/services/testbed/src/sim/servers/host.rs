//! One simulated process: a server, and the state that a real server's event loop would keep.

use bytes::{Bytes, BytesMut};
use ovid_agent::Exchange;
use ovid_agent::grid::ServerId;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_server::server::{ConnId, ListenerId, OutQueue, PortKind, Server};

use super::datagrams::Inbox;
use super::ends::{EndId, Holder};
use super::http::{HttpConnection, HttpPort};

/// A running server.
pub(super) struct Host {
    pub(super) server: Server,
    pub(super) incarnation: u32,
    pub(super) frozen: bool,
    /// The server's connections, keyed by the ids that the server assigned to them.
    pub(super) ends: SortedMap<ConnId, EndId>,
    /// The connections that are waiting to be accepted, oldest first. They wait because the process is frozen
    /// or an HTTP port is at its connection limit.
    pub(super) backlog: SortedSet<EndId>,
    /// The dials that completed while the process was frozen, and whether each succeeded.
    pub(super) late_dials: Vec<(ConnId, bool)>,
    /// The datagrams that have arrived while the process was frozen.
    pub(super) datagrams: SortedMap<ListenerId, Inbox>,
    /// Whether a disk batch completed while the process was frozen.
    pub(super) disk_is_late: bool,
    pub(super) http_ports: SortedMap<ListenerId, HttpPort>,
    /// The connections at the HTTP ports.
    pub(super) http: SortedMap<EndId, HttpConnection>,
    /// The client connections that the server has temporarily stopped reading, including those of its agents.
    pub(super) waiting: SortedSet<ConnId>,
    /// The time for which the server's timer is set.
    pub(super) armed: Option<Time>,
    /// The links that were up after the last turn (event loop iteration), keyed by the id that the server
    /// uses for each peer. Each value is the link's connection end and the number of the server at the other
    /// end.
    pub(super) links: SortedMap<ServerId, (EndId, u16)>,
    /// Why each connection failed, kept until its link is recorded as down.
    pub(super) failures: SortedMap<EndId, &'static str>,
    /// Whether the server writes its own trace.
    pub(super) traces: bool,
    /// An internal connection for commands, used by `ServerWorld::ask_inside`. It bypasses the network, so it
    /// has no delay.
    console: ConnId,
}

impl Host {
    pub(super) fn new(mut server: Server, incarnation: u32, now: Time) -> Self {
        let console = server.accepted(PortKind::Console, now);
        Self {
            server,
            incarnation,
            frozen: false,
            ends: SortedMap::new(),
            backlog: SortedSet::new(),
            late_dials: Vec::new(),
            datagrams: SortedMap::new(),
            disk_is_late: false,
            http_ports: SortedMap::new(),
            http: SortedMap::new(),
            waiting: SortedSet::new(),
            armed: None,
            links: SortedMap::new(),
            failures: SortedMap::new(),
            traces: false,
            console,
        }
    }

    pub(super) fn holder(&self, id: u16) -> Holder {
        Holder::Server { server: id, incarnation: self.incarnation }
    }

    /// Removes a connection and returns its end.
    pub(super) fn disconnect(&mut self, conn: ConnId) -> Option<EndId> {
        self.waiting.remove(&conn);
        self.ends.remove(&conn)
    }

    /// The connection on which to send the response to an HTTP request.
    pub(super) fn exchange(&mut self, exchange: Exchange) -> Option<(EndId, &mut HttpConnection)> {
        let mut connections = self.http.iter_mut();
        connections
            .find(|(_, connection)| connection.is_for(exchange))
            .map(|(end, connection)| (*end, connection))
    }

    /// Takes up to `count` bytes from the send queue of `conn`.
    pub(super) fn take(&mut self, conn: ConnId, count: usize, now: Time) -> BytesMut {
        let mut taken = BytesMut::new();
        if let Some(queue) = self.server.outgoing(conn) {
            let count = count.min(queue.bytes());
            taken.reserve(count);
            for slice in queue.slices() {
                let share = slice.len().min(count - taken.len());
                taken.extend_from_slice(&slice[..share]);
            }
        }
        if !taken.is_empty() {
            self.server.wrote(conn, taken.len(), now);
        }
        taken
    }

    /// Runs a command inside the process, in zero time and even if the process is frozen. The response is
    /// returned in chunks that share memory with the server's message log. The newline is a separate chunk.
    pub(super) fn ask(&mut self, command: &str, now: Time) -> Vec<Bytes> {
        self.server.received(self.console, format!("{command}\n").as_bytes(), now);
        let mut parts = Vec::new();
        while let Some(part) = self.server.outgoing(self.console).and_then(OutQueue::front) {
            self.server.wrote(self.console, part.len(), now);
            parts.push(part);
        }
        parts
    }
}
