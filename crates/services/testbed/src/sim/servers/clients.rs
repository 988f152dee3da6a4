//! Simulated clients of servers and agents. The test drives them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ovid_server::server::{ConnId, PortKind};

use super::ServerWorld;
use super::ends::{EndId, Holder, Phase};
use super::pipe::ReadResult;

/// Identifies a client's connection. The client is a master, a client of an agent, or an unknown process that
/// connects to a server's link port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Visitor(pub(super) u64);

impl Visitor {
    /// The number of the connection, as in [`Seen`](super::Seen).
    pub fn connection(self) -> u64 {
        self.0
    }

    pub(super) fn own_end(self) -> EndId {
        EndId { connection: self.0, side: 0 }
    }
}

/// Clients. An agent's client runs on a numbered machine. A server's machine has the server's number, and a
/// client on that machine can reach the server's loopback addresses. [`ServerWorld::add_machine`] adds more
/// machines.
impl ServerWorld {
    /// Adds a machine without a server, and returns the number by which network faults identify it.
    pub fn add_machine(&mut self, ip: IpAddr) -> u16 {
        self.ports.add_machine(ip)
    }

    /// Connects a client to server `id`, either at its port for masters or at its port for other servers.
    /// Network faults do not affect such a connection.
    pub fn connect(&mut self, id: u16, port_kind: PortKind) -> Visitor {
        let holder = self.host(id).holder(id);
        let visitor = self.network.visit(holder, port_kind);
        self.listen(id, visitor.own_end().other());
        visitor
    }

    /// Connects a client on `machine` to an address, such as an agent's port. The client can send
    /// immediately; the data is buffered until the connection opens. A refused connection becomes
    /// [closed](ServerWorld::is_closed).
    pub fn dial(&mut self, machine: u16, to: SocketAddr) -> Visitor {
        let from = (Holder::Client { machine }, ConnId(0));
        // An unknown address is treated as a closed port on the client's own machine, so the dial is refused.
        let target = self.ports.machine_at(machine, to.ip()).unwrap_or(machine);
        let ip = self.ports.source_ip(machine, to.ip());
        Visitor(self.network.dial_address(from, ip, (target, to), self.now).connection)
    }

    /// Sends `bytes` from a client as soon as there is space in the connection's send buffer.
    pub fn send(&mut self, visitor: Visitor, bytes: &[u8]) {
        if let Some(end) = self.network.end_mut(visitor.own_end()) {
            end.outbox.extend_from_slice(bytes);
            self.flush_outbox(visitor.own_end());
        }
    }

    /// Half-closes the client's connection. The client can still read.
    pub fn end_sending(&mut self, visitor: Visitor) {
        if let Some(end) = self.network.end_mut(visitor.own_end()) {
            end.finishing = true;
            self.flush_outbox(visitor.own_end());
        }
    }

    /// Closes a client's connection.
    pub fn hang_up(&mut self, visitor: Visitor) {
        self.replies.remove(&visitor);
        self.network.close(visitor.own_end(), self.now);
    }

    /// Reads the data that a client has received.
    pub fn take(&mut self, visitor: Visitor) -> Vec<u8> {
        match self.network.read(visitor.own_end(), true, self.now) {
            ReadResult::Bytes(bytes) => bytes.into(),
            ReadResult::End | ReadResult::Reset | ReadResult::Nothing => Vec::new(),
        }
    }

    /// Returns the clients whose connections have received data, opened or closed since the last call.
    pub fn take_visited(&mut self) -> BTreeSet<Visitor> {
        std::mem::take(&mut self.visited)
    }

    /// Whether a client's connection is open. A [dialled](ServerWorld::dial) connection is not open until its
    /// handshake completes.
    pub fn is_open(&self, visitor: Visitor) -> bool {
        let end = self.network.end(visitor.own_end());
        end.is_some_and(|end| end.phase == Phase::Open && end.incoming.ending().is_none())
    }

    /// Whether the server has refused or closed a client's connection, or is no longer running.
    pub fn is_closed(&self, visitor: Visitor) -> bool {
        let end = self.network.end(visitor.own_end());
        end.is_none_or(|end| end.phase == Phase::Vanished || end.incoming.ending().is_some())
    }

    /// Whether server `id` would read the master's next command now.
    pub fn reads_master(&self, id: u16, visitor: Visitor) -> bool {
        let conn = self.network.end(visitor.own_end().other()).map(|end| end.conn);
        conn.is_some_and(|conn| self.host(id).server.may_read(conn, self.now))
    }
}
