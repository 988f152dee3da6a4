//! The clients of servers and agents, which the user of the world controls.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ovid_server::server::{ConnId, PortKind};

use super::ServerWorld;
use super::ends::{EndId, Holder, Phase};
use super::pipe::ReadResult;

/// Identifies a connection of a client that is not a server: a master, a stranger at the port for links, or a client of
/// an agent.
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

/// Clients. Those of agents are on machines. Each server's number is also that of its machine, from which a client
/// reaches the loopback addresses there. [`ServerWorld::add_machine`] adds others.
impl ServerWorld {
    /// Adds a machine without a server. Faults of the network name it by the number that is returned.
    pub fn add_machine(&mut self, ip: IpAddr) -> u16 {
        self.ports.add_machine(ip)
    }

    /// Connects a client to server `id`, as a master or at the port for links. No fault of the network concerns such a
    /// connection.
    pub fn connect(&mut self, id: u16, door: PortKind) -> Visitor {
        let holder = self.host(id).holder(id);
        let visitor = self.network.visit(holder, door);
        self.listen(id, visitor.own_end().other());
        visitor
    }

    /// Lets a client on a machine connect to an address, such as the port of an agent. It can send at once; the bytes
    /// wait until the connection is open. If it is refused, it is [closed](ServerWorld::is_closed).
    pub fn dial(&mut self, machine: u16, to: SocketAddr) -> Visitor {
        let from = (Holder::Client { machine }, ConnId(0));
        // An unknown address is dialled as a closed port of the client's own machine, and refused.
        let target = self.ports.machine_at(machine, to.ip()).unwrap_or(machine);
        let ip = self.ports.source_ip(machine, to.ip());
        Visitor(self.network.dial_address(from, ip, (target, to), self.now).connection)
    }

    /// Sends `bytes` from a client as soon as there is room.
    pub fn send(&mut self, visitor: Visitor, bytes: &[u8]) {
        if let Some(end) = self.network.end_mut(visitor.own_end()) {
            end.outbox.extend_from_slice(bytes);
            self.flush_outbox(visitor.own_end());
        }
    }

    /// Ends the client's sending direction. It can still read.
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

    /// The clients that have received data since the last call, or whose connection was opened or closed.
    pub fn take_visited(&mut self) -> BTreeSet<Visitor> {
        std::mem::take(&mut self.visited)
    }

    /// Whether a client's connection is open. One that was [dialled](ServerWorld::dial) is not at first.
    pub fn is_open(&self, visitor: Visitor) -> bool {
        let end = self.network.end(visitor.own_end());
        end.is_some_and(|end| end.phase == Phase::Open && end.incoming.ending().is_none())
    }

    /// Whether the server has refused or closed a client's connection, or no longer runs.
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
