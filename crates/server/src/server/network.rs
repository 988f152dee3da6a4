//! The connections of agents: with clients, with other servers, and with the neighbours of an overlay. The host has the sockets. This module turns requests of
//! agents into actions for the host, and the host's reports into events for agents ([`Role::network_event`]).
//!
//! **Invariants.**
//! - An agent gets one event when a connection opens and one when it closes, and no event of the connection after that.
//! - The queue of each connection and the number of connections are bounded. An agent is notified when it reaches a limit.
//! - A client that does not read is not read either. Other clients do not wait for it.

use std::net::SocketAddr;

use bytes::Bytes;
use log::warn;
use ovid_agent::time::Time;
use ovid_agent::wire::is_tls;
use ovid_agent::{Conn, Framing, NetworkEvent, Opening, Peer, Stream, Why, seldom};

use super::connections::{
    Arriving, Connection, DIAL_LIMIT, ENDING_LIMIT, FLUSH_LIMIT, HANDSHAKE_LIMIT, Pushed, Stage, Traffic,
};
use super::core::{Core, Role};
use super::hosting::{NetworkOutcome, Waiting};
use super::outputs::{Action, ConnId, ListenerId};

/// Requests of agents.
impl<R: Role> Core<R> {
    /// An agent wants a connection. The caller lets the host dial; `None` if there is no room.
    pub(super) fn connect(
        &mut self,
        agent: Peer,
        token: u64,
        to: SocketAddr,
        framing: Framing,
        now: Time,
    ) -> Option<ConnId> {
        if self.connections.is_full() {
            self.count_refused(to);
            self.agents.post(agent, Waiting::Network(NetworkOutcome::NoRoom { token }));
            return None;
        }
        let (conn, stage) = (self.outputs.new_conn(), Stage::Dialling(token));
        self.connections.insert(conn, Connection::new(agent, to, stage, None, framing));
        self.connections.go_on(conn, stage, Some(now + DIAL_LIMIT));
        Some(conn)
    }

    /// An agent sends bytes on a connection.
    pub(super) fn send_bytes(&mut self, agent: Peer, conn: Conn, bytes: Bytes, now: Time) {
        let pushed = self.connections.push(agent, conn_id(conn), bytes, now, &mut self.outputs);
        if let Pushed::Overloaded(conn) = pushed {
            self.drop_connection(conn, Why::QueueFull);
        }
    }

    /// An agent closes a connection.
    pub(super) fn hang_up(&mut self, agent: Peer, conn: Conn, now: Time) {
        let conn = conn_id(conn);
        let theirs = |connection: &&Connection| connection.agent == agent && connection.stage == Stage::Open;
        let Some(connection) = self.connections.get(conn).filter(theirs) else { return };
        if connection.queue.is_empty() {
            self.end_connection(conn, now);
            self.agents.post(agent, Waiting::Network(NetworkOutcome::Closed { conn, why: Why::Closed }));
        } else {
            self.connections.go_on(conn, Stage::HangingUp, Some(now + FLUSH_LIMIT));
        }
    }

    /// Everything is sent: the other side may now close the connection.
    fn end_connection(&mut self, conn: ConnId, now: Time) {
        self.outputs.act(Action::Finish(conn));
        self.connections.go_on(conn, Stage::Ending, Some(now + ENDING_LIMIT));
    }

    /// Closes a connection whose queue is too long. Its agent gets the event later, since its outputs are being carried out.
    fn drop_connection(&mut self, conn: ConnId, why: Why) {
        self.count_overloaded(conn);
        let Some(connection) = self.connections.remove(conn) else { return };
        self.outputs.act(Action::Close(conn));
        if connection.is_known_to_agent() {
            self.agents.post(connection.agent, Waiting::Network(NetworkOutcome::Closed { conn, why }));
        }
    }

    fn count_overloaded(&mut self, conn: ConnId) {
        let Some(peer) = self.connections.get(conn).map(|connection| connection.peer) else { return };
        if seldom::should_log(&mut self.connections.overloaded) {
            let so_far = self.connections.overloaded;
            warn!(
                "server: connection closed, its queue is too long conn={} peer={peer} so_far={so_far}",
                conn.0
            );
        }
    }

    fn count_refused(&mut self, peer: SocketAddr) {
        if seldom::should_log(&mut self.connections.refused) {
            let so_far = self.connections.refused;
            warn!("server: too many connections refused={peer} so_far={so_far}");
        }
    }
}

/// Reports of the host.
impl<R: Role> Core<R> {
    /// A connection came in through a port. Returns its id, or `None` if there are too many. With TLS the agent gets its event after the handshake.
    pub(super) fn accepted_for_agent(
        &mut self,
        listener: ListenerId,
        peer: SocketAddr,
        now: Time,
    ) -> Option<ConnId> {
        let arriving = self.connections.ports.arriving(listener).filter(|_| !self.ending)?;
        let (port, tls) = match arriving {
            Arriving::At(port) => {
                let Traffic::Connections(Stream { tls, .. }) = port.carries else { return None };
                (Some(port), tls)
            }
            Arriving::AtShared { tls } => (None, tls),
        };
        if self.connections.is_full()
            && let Some(oldest) = self.connections.oldest_unnamed()
        {
            self.outputs.act(Action::Close(oldest));
            self.connection_failed(oldest, "others need the room", now);
        }
        if self.connections.is_full() {
            self.count_refused(peer);
            return None;
        }
        let conn = self.outputs.new_conn();
        let mut connection = Connection::new(UNNAMED, peer, Stage::Handshaking, None, Framing::Raw);
        match port {
            Some(port) => connection.lead_to(&port),
            None => connection.naming = Some((listener, Vec::new())),
        }
        self.connections.insert(conn, connection);
        if tls {
            self.connections.go_on(conn, Stage::Handshaking, Some(now + HANDSHAKE_LIMIT));
        } else {
            self.handshake_done(conn, now);
        }
        Some(conn)
    }

    /// A connection that came in is ready.
    pub(super) fn handshake_done(&mut self, conn: ConnId, now: Time) {
        let handshaking = |connection: &&Connection| connection.stage == Stage::Handshaking;
        let Some(connection) = self.connections.get(conn).filter(handshaking) else { return };
        if connection.naming.is_some() {
            self.connections.go_on(conn, Stage::Unnamed, Some(now + HANDSHAKE_LIMIT));
        } else {
            self.open_connection(conn, now);
        }
    }

    /// A connection that came in belongs to an agent from now on.
    fn open_connection(&mut self, conn: ConnId, now: Time) {
        let Some(connection) = self.connections.get(conn) else { return };
        let (agent, peer, Some(port)) = (connection.agent, connection.peer, connection.port) else { return };
        self.connections.go_on(conn, Stage::Open, None);
        let by = Opening::Accepted(port);
        self.deliver_event(agent, NetworkEvent::Opened { conn: conn_of(conn), by, peer }, now);
    }

    /// A connection that came in where several ports share an address has received bytes. They begin with the name of its port.
    fn name_port(&mut self, conn: ConnId, bytes: &mut &[u8], now: Time) {
        let Some((listener, name)) =
            self.connections.get_mut(conn).and_then(|connection| connection.naming.as_mut())
        else {
            return;
        };
        let (more, rest) = bytes.split_at((NAME_BYTES - name.len()).min(bytes.len()));
        name.extend_from_slice(more);
        *bytes = rest;
        let (listener, Some(name)) = (*listener, name.first_chunk().copied()) else { return };
        let port = self.connections.ports.named(listener, u64::from_be_bytes(name));
        if let (Some(port), Some(connection)) = (port, self.connections.get_mut(conn)) {
            connection.lead_to(&port);
            return self.open_connection(conn, now);
        }
        let why = if name.starts_with(b"ping ") {
            "it speaks lines, as servers without --overlay do, and those of older versions"
        } else if is_tls(&name) {
            "the peer uses TLS, but this connection is not encrypted"
        } else {
            "no port at this address has the name with which it begins"
        };
        self.count_unreadable(conn, why);
        self.outputs.act(Action::Close(conn));
        self.connection_failed(conn, "not understood", now);
    }

    fn count_unreadable(&mut self, conn: ConnId, why: &str) {
        if seldom::should_log(&mut self.connections.unreadable) {
            let so_far = self.connections.unreadable;
            warn!("server: connection not understood conn={} why=\"{why}\" so_far={so_far}", conn.0);
        }
    }

    /// A dial of an agent has succeeded.
    pub(super) fn connection_connected(&mut self, conn: ConnId, now: Time) {
        let Some(connection) = self.connections.get(conn) else { return };
        let (agent, peer, Stage::Dialling(token)) = (connection.agent, connection.peer, connection.stage)
        else {
            return;
        };
        self.connections.go_on(conn, Stage::Open, None);
        let by = Opening::Dialled(token);
        self.deliver_event(agent, NetworkEvent::Opened { conn: conn_of(conn), by, peer }, now);
    }

    /// A connection has received bytes.
    pub(super) fn connection_received(&mut self, conn: ConnId, mut bytes: &[u8], now: Time) {
        if self.connections.get(conn).is_some_and(|connection| connection.stage == Stage::Unnamed) {
            self.name_port(conn, &mut bytes, now);
        }
        let Some(connection) =
            self.connections.get_mut(conn).filter(|connection| connection.stage == Stage::Open)
        else {
            return;
        };
        connection.received_at = now;
        // The cutter is taken out while its frames are handled, since they are borrowed from it.
        let (agent, Some(mut cutter)) = (connection.agent, connection.cutter.take()) else { return };
        while !bytes.is_empty() && self.connections.is_open(conn) {
            match cutter.cut(&mut bytes) {
                Ok(None) => {}
                Ok(Some(pieces)) => {
                    self.deliver_event(agent, NetworkEvent::of_pieces(conn_of(conn), pieces), now);
                }
                Err(error) => {
                    self.count_unreadable(conn, &error.to_string());
                    let (bytes, bytes_max) = (error.bytes, error.bytes_max);
                    let event = NetworkEvent::FrameTooLong { conn: conn_of(conn), bytes, bytes_max };
                    self.deliver_event(agent, event, now);
                    if self.connections.is_open(conn) {
                        self.outputs.act(Action::Close(conn));
                        self.connection_failed(conn, "not understood", now);
                    }
                    return;
                }
            }
        }
        if let Some(connection) = self.connections.get_mut(conn) {
            connection.cutter = Some(cutter);
        }
        if let Some(heaviest) = self.connections.weigh(conn) {
            self.count_overloaded(heaviest);
            self.outputs.act(Action::Close(heaviest));
            self.connection_failed(heaviest, "its queue is too long", now);
        }
    }

    /// The other side sends no more, which ends the connection. Its queue is still sent.
    pub(super) fn connection_ended(&mut self, conn: ConnId, now: Time) {
        let Some(connection) = self.connections.get(conn) else { return };
        let (agent, known_to_agent, all_sent) =
            (connection.agent, connection.is_known_to_agent(), connection.queue.is_empty());
        if all_sent {
            self.connections.remove(conn);
            self.outputs.act(Action::Close(conn));
        } else {
            self.connections.go_on(conn, Stage::Flushing, Some(now + FLUSH_LIMIT));
        }
        if known_to_agent {
            self.deliver_event(agent, NetworkEvent::Closed { conn: conn_of(conn), why: Why::Closed }, now);
        }
    }

    /// A connection broke, or could not be made. The host has closed it, or is about to.
    pub(super) fn connection_failed(&mut self, conn: ConnId, why: &str, now: Time) {
        let Some(connection) = self.connections.remove(conn) else { return };
        let event = match connection.stage {
            Stage::Dialling(token) => NetworkEvent::Unreachable { token, why },
            Stage::Open | Stage::HangingUp => NetworkEvent::Closed { conn: conn_of(conn), why: Why::Broken },
            Stage::Handshaking | Stage::Unnamed | Stage::Ending | Stage::Flushing => return,
        };
        self.deliver_event(connection.agent, event, now);
    }

    /// The host has taken `written` bytes from the queue of a connection.
    pub(super) fn connection_wrote(&mut self, conn: ConnId, written: usize, now: Time) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        connection.advance(written, now);
        let (is_empty, agent, stage) = (connection.queue.is_empty(), connection.agent, connection.stage);
        self.connections.weigh(conn);
        if !is_empty {
            return;
        }
        match stage {
            Stage::Open => {
                if self.connections.get_mut(conn).is_some_and(Connection::take_drained) {
                    self.deliver_event(agent, NetworkEvent::Drained { conn: conn_of(conn) }, now);
                }
            }
            Stage::HangingUp => {
                self.end_connection(conn, now);
                self.deliver_event(
                    agent,
                    NetworkEvent::Closed { conn: conn_of(conn), why: Why::Closed },
                    now,
                );
            }
            Stage::Flushing => {
                self.connections.remove(conn);
                self.outputs.act(Action::Close(conn));
            }
            Stage::Dialling(_) | Stage::Handshaking | Stage::Unnamed | Stage::Ending => {}
        }
    }

    /// Closes the connections whose time limit has passed.
    pub(super) fn close_late_connections(&mut self, now: Time) {
        while let Some(conn) = self.connections.next_late(now) {
            self.outputs.act(Action::Close(conn));
            if let Some(connection) =
                self.connections.get(conn).filter(|connection| connection.stage == Stage::Handshaking)
            {
                let peer = connection.peer;
                if seldom::should_log(&mut self.connections.handshakes_failed) {
                    let so_far = self.connections.handshakes_failed;
                    warn!("server: no TLS handshake in time peer={peer} so_far={so_far}");
                }
            }
            self.connection_failed(conn, "nobody has answered in time", now);
        }
    }

    /// Delivers a result that was found while the agent's outputs were carried out.
    pub(super) fn deliver_outcome(&mut self, agent: Peer, outcome: NetworkOutcome, now: Time) {
        let event = match outcome {
            NetworkOutcome::Listening { port, at } => NetworkEvent::Listening { port, at },
            NetworkOutcome::NotListening { port, why } => NetworkEvent::NotListening { port, why },
            NetworkOutcome::NoRoom { token } => {
                NetworkEvent::Unreachable { token, why: "too many connections" }
            }
            NetworkOutcome::Closed { conn, why } => NetworkEvent::Closed { conn: conn_of(conn), why },
        };
        self.deliver_event(agent, event, now);
    }

    pub(super) fn deliver_event(&mut self, agent: Peer, event: NetworkEvent<'_>, now: Time) {
        if !self.ending {
            R::network_event(self, agent, event, now);
        }
    }
}

/// Stands for the agent of a connection that has not named its port.
const UNNAMED: Peer = Peer(u32::MAX);
/// The length of the name of a port that shares its address.
const NAME_BYTES: usize = 8;

/// The id by which agents know a connection.
pub(super) fn conn_of(conn: ConnId) -> Conn {
    Conn(conn.0 as u64)
}

/// The id by which the host knows a connection. An invalid number belongs to none.
pub(super) fn conn_id(conn: Conn) -> ConnId {
    ConnId(usize::try_from(conn.0).unwrap_or(usize::MAX))
}
