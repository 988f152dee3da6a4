//! The agents' connections to clients, other servers and overlay neighbours. The host (the event loop) owns
//! the sockets. This module turns the agents' requests into actions for the host, and the host's reports into
//! events for the agents ([`Role::network_event`]).
//!
//! **Invariants.**
//! - An agent gets one event when a connection opens and one when it closes, and no events for it once it is
//!   closed.
//! - Each connection's queue and the number of connections are bounded. An agent is notified when it hits a
//!   limit.
//! - A client that does not read its replies is paused, without delaying other clients.

use std::net::SocketAddr;

use bytes::Bytes;
use log::warn;
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::wire::is_tls;
use ovid_agent::{Conn, Framing, NetworkEvent, Opening, Peer, Stream, Why, log_throttle};

use super::agents::{NetworkOutcome, QueuedInput};
use super::connections::{
    CLOSE_TIMEOUT, Connection, DIAL_TIMEOUT, Destination, FLUSH_TIMEOUT, HANDSHAKE_TIMEOUT, Pushed, Stage,
    Traffic,
};
use super::core::{Core, Role};
use super::outputs::{Action, ConnId, ListenerId};

/// Requests from agents.
impl<R: Role> Core<R> {
    /// Registers an outgoing connection for an agent; the caller then asks the host to dial. Returns `None`
    /// if the connection limit is reached.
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
            self.agents.post(agent, QueuedInput::Network(NetworkOutcome::NoRoom { token }));
            return None;
        }
        let (conn, stage) = (self.outputs.new_conn(), Stage::Dialling(token));
        self.connections.insert(conn, Connection::new(agent, to, stage, None, framing));
        self.connections.set_stage(conn, stage, Some(now + DIAL_TIMEOUT));
        Some(conn)
    }

    /// Queues an agent's bytes on a connection.
    pub(super) fn send_bytes(&mut self, agent: Peer, conn: Conn, bytes: Bytes, now: Time) {
        let pushed = self.connections.push(agent, conn_id(conn), bytes, now, &mut self.outputs);
        if let Pushed::Overloaded(conn) = pushed {
            self.drop_connection(conn, Why::QueueFull);
        }
    }

    /// Closes a connection at its agent's request, after flushing the send queue.
    pub(super) fn hang_up(&mut self, agent: Peer, conn: Conn, now: Time) {
        let conn = conn_id(conn);
        let theirs = |connection: &&Connection| connection.agent == agent && connection.stage == Stage::Open;
        let Some(connection) = self.connections.get(conn).filter(theirs) else { return };
        if connection.queue.is_empty() {
            self.end_connection(conn, now);
            self.agents.post(agent, QueuedInput::Network(NetworkOutcome::Closed { conn, why: Why::Closed }));
        } else {
            self.connections.set_stage(conn, Stage::HangingUp, Some(now + FLUSH_TIMEOUT));
        }
    }

    /// Shuts down the sending half of a flushed connection, and waits for the peer to close.
    fn end_connection(&mut self, conn: ConnId, now: Time) {
        self.outputs.act(Action::Finish(conn));
        self.connections.set_stage(conn, Stage::Ending, Some(now + CLOSE_TIMEOUT));
    }

    /// Closes a connection whose queue is too long. The `Closed` event is queued rather than delivered,
    /// because the agent's outputs are still being executed.
    fn drop_connection(&mut self, conn: ConnId, why: Why) {
        self.count_overloaded(conn);
        let Some(connection) = self.connections.remove(conn) else { return };
        self.outputs.act(Action::Close(conn));
        if connection.is_known_to_agent() {
            self.agents.post(connection.agent, QueuedInput::Network(NetworkOutcome::Closed { conn, why }));
        }
    }

    fn count_overloaded(&mut self, conn: ConnId) {
        let Some(peer) = self.connections.get(conn).map(|connection| connection.peer) else { return };
        if log_throttle::should_log(&mut self.connections.overloaded) {
            let so_far = self.connections.overloaded;
            warn!(
                "server: connection closed, its queue is too long conn={} peer={peer} so_far={so_far}",
                conn.0
            );
        }
    }

    pub(super) fn count_refused(&mut self, peer: SocketAddr) {
        if log_throttle::should_log(&mut self.connections.refused) {
            let so_far = self.connections.refused;
            warn!("server: too many connections refused={peer} so_far={so_far}");
        }
    }
}

/// Events reported by the host.
impl<R: Role> Core<R> {
    /// Handles a connection accepted on a port. Returns its id, or `None` if the connection limit is reached.
    /// With TLS, the agent is notified after the handshake.
    pub(super) fn accepted_for_agent(
        &mut self,
        listener: ListenerId,
        peer: SocketAddr,
        now: Time,
    ) -> Option<ConnId> {
        let destination = self.connections.ports.destination(listener).filter(|_| !self.ending)?;
        let (port, tls) = match destination {
            Destination::At(port) => {
                let Traffic::Connections(Stream { tls, .. }) = port.carries else { return None };
                (Some(port), tls)
            }
            Destination::AtShared { tls } => (None, tls),
        };
        if self.connections.is_full()
            && let Some(oldest) = self.connections.oldest_unnamed()
        {
            self.outputs.act(Action::Close(oldest));
            self.connection_failed(oldest, "evicted by a newer connection", now);
        }
        if self.connections.is_full() {
            self.count_refused(peer);
            return None;
        }
        let conn = self.outputs.new_conn();
        let mut connection = Connection::new(UNNAMED, peer, Stage::Handshaking, None, Framing::Raw);
        match port {
            Some(port) => connection.assign_port(&port),
            None => connection.naming = Some((listener, Vec::new())),
        }
        self.connections.insert(conn, connection);
        if tls {
            self.connections.set_stage(conn, Stage::Handshaking, Some(now + HANDSHAKE_TIMEOUT));
        } else {
            self.handshake_done(conn, now);
        }
        Some(conn)
    }

    /// Handles an incoming connection that has completed its TLS handshake or needs none.
    pub(super) fn handshake_done(&mut self, conn: ConnId, now: Time) {
        let handshaking = |connection: &&Connection| connection.stage == Stage::Handshaking;
        let Some(connection) = self.connections.get(conn).filter(handshaking) else { return };
        if connection.naming.is_some() {
            self.connections.set_stage(conn, Stage::Unnamed, Some(now + HANDSHAKE_TIMEOUT));
        } else {
            self.open_connection(conn, now);
        }
    }

    /// Hands an incoming connection to its agent.
    fn open_connection(&mut self, conn: ConnId, now: Time) {
        let Some(connection) = self.connections.get(conn) else { return };
        let (agent, peer, Some(port)) = (connection.agent, connection.peer, connection.port) else { return };
        self.connections.set_stage(conn, Stage::Open, None);
        let by = Opening::Accepted(port);
        self.deliver_event(agent, NetworkEvent::Opened { conn: conn_of(conn), by, peer }, now);
    }

    /// On a listener that several ports share, reads the port's name from the first bytes of a connection.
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
            connection.assign_port(&port);
            return self.open_connection(conn, now);
        }
        let why = if name.starts_with(b"ping ") {
            "the peer uses the line protocol: it runs without --overlay or is an older version"
        } else if is_tls(&name) {
            "the peer uses TLS, but this connection is not encrypted"
        } else {
            "the connection names a port that does not exist at this address"
        };
        self.count_unreadable(conn, why);
        self.outputs.act(Action::Close(conn));
        self.connection_failed(conn, "not understood", now);
    }

    fn count_unreadable(&mut self, conn: ConnId, why: &str) {
        if log_throttle::should_log(&mut self.connections.unreadable) {
            let so_far = self.connections.unreadable;
            warn!("server: connection not understood conn={} why=\"{why}\" so_far={so_far}", conn.0);
        }
    }

    /// Handles an agent's successful dial.
    pub(super) fn connection_connected(&mut self, conn: ConnId, now: Time) {
        let Some(connection) = self.connections.get(conn) else { return };
        let (agent, peer, Stage::Dialling(token)) = (connection.agent, connection.peer, connection.stage)
        else {
            return;
        };
        self.connections.set_stage(conn, Stage::Open, None);
        let by = Opening::Dialled(token);
        self.deliver_event(agent, NetworkEvent::Opened { conn: conn_of(conn), by, peer }, now);
    }

    /// Delivers bytes received on a connection to its agent.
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
        // The frames borrow from `cutter`, so take it out of the connection while they are handled.
        let (agent, Some(mut cutter)) = (connection.agent, connection.cutter.take()) else { return };
        while !bytes.is_empty() && self.connections.is_open(conn) {
            match cutter.cut(&mut bytes) {
                Ok(None) => {}
                Ok(Some(pieces)) => {
                    self.announce_backlog(conn, now);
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
        if let Some(largest) = self.connections.update_memory_usage(conn) {
            self.count_overloaded(largest);
            self.outputs.act(Action::Close(largest));
            self.connection_failed(largest, "its queue is too long", now);
        }
    }

    /// If the peer of a paced connection may not have received all the bytes sent to it, notifies the agent
    /// with an empty `Frames` event.
    fn announce_backlog(&mut self, conn: ConnId, now: Time) {
        if let Some(connection) = self.connections.get(conn).filter(|connection| connection.is_backlogged()) {
            let event = NetworkEvent::Frames { conn: conn_of(conn), frames: LengthFrames::default() };
            self.deliver_event(connection.agent, event, now);
        }
    }

    /// Handles the end of the peer's stream, which closes the connection. Queued data is still sent.
    pub(super) fn connection_ended(&mut self, conn: ConnId, now: Time) {
        self.announce_backlog(conn, now);
        let Some(connection) = self.connections.get(conn) else { return };
        let (agent, known_to_agent, all_sent) =
            (connection.agent, connection.is_known_to_agent(), connection.queue.is_empty());
        if all_sent {
            self.connections.remove(conn);
            self.outputs.act(Action::Close(conn));
        } else {
            self.connections.set_stage(conn, Stage::Flushing, Some(now + FLUSH_TIMEOUT));
        }
        if known_to_agent {
            self.deliver_event(agent, NetworkEvent::Closed { conn: conn_of(conn), why: Why::Closed }, now);
        }
    }

    /// Handles a connection that broke or could not be established. The host has closed it or is about to.
    pub(super) fn connection_failed(&mut self, conn: ConnId, why: &str, now: Time) {
        let Some(connection) = self.connections.remove(conn) else { return };
        let event = match connection.stage {
            Stage::Dialling(token) => NetworkEvent::Unreachable { token, why },
            Stage::Open | Stage::HangingUp => NetworkEvent::Closed { conn: conn_of(conn), why: Why::Broken },
            Stage::Handshaking | Stage::Unnamed | Stage::Ending | Stage::Flushing => return,
        };
        self.deliver_event(connection.agent, event, now);
    }

    /// Notes that the host has sent `written` bytes from a connection's queue.
    pub(super) fn connection_wrote(&mut self, conn: ConnId, written: usize, now: Time) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        connection.advance(written, now);
        let (is_empty, agent, stage) = (connection.queue.is_empty(), connection.agent, connection.stage);
        self.connections.update_memory_usage(conn);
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

    /// Closes the connections whose deadline has passed.
    pub(super) fn close_expired_connections(&mut self, now: Time) {
        while let Some(conn) = self.connections.next_expired(now) {
            self.outputs.act(Action::Close(conn));
            if let Some(connection) =
                self.connections.get(conn).filter(|connection| connection.stage == Stage::Handshaking)
            {
                let peer = connection.peer;
                if log_throttle::should_log(&mut self.connections.handshakes_failed) {
                    let so_far = self.connections.handshakes_failed;
                    warn!("server: the TLS handshake timed out peer={peer} so_far={so_far}");
                }
            }
            self.connection_failed(conn, "the peer did not respond in time", now);
        }
    }

    /// Delivers the result of an agent's network request. It was queued because the agent's outputs were
    /// still being executed.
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

/// The placeholder agent of a connection on a shared listener, until the connection has sent the name of its
/// port.
const UNNAMED: Peer = Peer(u32::MAX);
/// The length of a port name on a shared listener.
const NAME_BYTES: usize = 8;

/// The id by which agents refer to a connection.
pub(super) fn conn_of(conn: ConnId) -> Conn {
    Conn(conn.0 as u64)
}

/// The id by which the host refers to a connection. An out-of-range number maps to an unused id.
pub(super) fn conn_id(conn: Conn) -> ConnId {
    ConnId(usize::try_from(conn.0).unwrap_or(usize::MAX))
}
