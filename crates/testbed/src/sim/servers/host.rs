//! One process of the world: a server with the state that its reactor would keep.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use ovid_agent::Exchange;
use ovid_agent::grid::ServerId;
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
    /// Its connections, by the server's ids for them.
    pub(super) ends: BTreeMap<ConnId, EndId>,
    /// Connections that wait to be accepted, oldest first: the process is frozen, or an HTTP port has no room.
    pub(super) backlog: BTreeSet<EndId>,
    /// Dials that ended while the process was frozen, and whether they succeeded.
    pub(super) late_dials: Vec<(ConnId, bool)>,
    /// The datagrams that have arrived while the process was frozen.
    pub(super) datagrams: BTreeMap<ListenerId, Inbox>,
    /// Whether its disk has done a batch while the process was frozen.
    pub(super) disk_is_late: bool,
    pub(super) http_ports: BTreeMap<ListenerId, HttpPort>,
    /// The connections at these ports.
    pub(super) http: BTreeMap<EndId, HttpConnection>,
    /// Masters and clients of agents from which the server does not read now.
    pub(super) waiting: BTreeSet<ConnId>,
    /// The time for which its timer is set.
    pub(super) armed: Option<Time>,
    /// The links that were up after the last turn, by the server's numbers for its peers: the connection, and
    /// the server at its other end.
    pub(super) links: BTreeMap<ServerId, (EndId, u16)>,
    /// The reasons why connections failed, until their links are seen to be down.
    pub(super) failures: BTreeMap<EndId, &'static str>,
    /// Whether the server writes a trace of its own.
    pub(super) traces: bool,
    /// An internal master connection that takes no time, for `ServerWorld::ask_inside`.
    console: ConnId,
}

impl Host {
    pub(super) fn new(mut server: Server, incarnation: u32, now: Time) -> Self {
        let console = server.accepted(PortKind::Console, now);
        Self {
            server,
            incarnation,
            frozen: false,
            ends: BTreeMap::new(),
            backlog: BTreeSet::new(),
            late_dials: Vec::new(),
            datagrams: BTreeMap::new(),
            disk_is_late: false,
            http_ports: BTreeMap::new(),
            http: BTreeMap::new(),
            waiting: BTreeSet::new(),
            armed: None,
            links: BTreeMap::new(),
            failures: BTreeMap::new(),
            traces: false,
            console,
        }
    }

    pub(super) fn holder(&self, id: u16) -> Holder {
        Holder::Server { server: id, incarnation: self.incarnation }
    }

    /// Removes a connection; returns its end.
    pub(super) fn disconnect(&mut self, conn: ConnId) -> Option<EndId> {
        self.waiting.remove(&conn);
        self.ends.remove(&conn)
    }

    /// The connection on which an HTTP request is to be answered.
    pub(super) fn exchange(&mut self, exchange: Exchange) -> Option<(EndId, &mut HttpConnection)> {
        let mut connections = self.http.iter_mut();
        connections
            .find(|(_, connection)| connection.is_for(exchange))
            .map(|(end, connection)| (*end, connection))
    }

    /// Takes up to `count` of the bytes that wait for `conn`.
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

    /// Runs a command inside the process, in no time and even if it is frozen. The answer comes in parts that
    /// the server shares with its log; the newline is one of them.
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
