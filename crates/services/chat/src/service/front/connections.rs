//! Client connections: accepting, reading frames, responding and closing.
//!
//! A *class client* is a legacy client that a university class wrote in 2017; see "The 2017 chat" in
//! `docs/compatibility.md`.

use std::net::SocketAddr;

use log::warn;
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{Conn, NetworkRequest, log_throttle};
use prost::DecodeError;

use super::connection::{Client, Identity, Pacing, Session};
use super::internal::InternalOutput;
use super::{CONNECTIONS, Front, REQUESTS, Turn, touch, wire};
use crate::proto::{ErrorCode, NetworkDiscoveryPacket, Response, Route, read_envelope, read_route, route};
use crate::service::State;

impl Front {
    /// Accepts a new client connection.
    pub(in crate::service) fn opened(&mut self, turn: &mut Turn<'_>, conn: Conn, peer: SocketAddr) {
        if let Err(why) = self.make_room(turn) {
            self.refusals.refused(turn.now, CONNECTIONS, why);
            let mut bytes = Vec::new();
            wire::put_route(&wire::failed(0, ErrorCode::Busy, why), self.settings.quirks, &mut bytes);
            turn.out.outside(NetworkRequest::Frames { conn, bytes: bytes.into() });
            return turn.out.outside(NetworkRequest::HangUp { conn });
        }
        self.refusals.served(turn.now, CONNECTIONS);
        self.clients.insert(conn, Client::new(peer));
    }

    /// Makes room for another client, or returns the reason why it cannot be accepted.
    pub(super) fn make_room(&mut self, turn: &mut Turn<'_>) -> Result<(), &'static str> {
        if self.remote.lacks_shards || (turn.state.shards().is_some() && !turn.state.is_view()) {
            return Err(super::TOO_FEW_SHARDS);
        }
        if self.restoring {
            return Err("the server is catching up with the others");
        }
        if self.clients.len() >= self.settings.connections_max {
            self.counts.busy += 1;
            // Evict the oldest connection without a log-in, so that such connections cannot lock out new
            // clients.
            let oldest = self.clients.iter().find(|(_, client)| matches!(client.identity, Identity::Unknown));
            let Some(oldest) = oldest.map(|(conn, _)| *conn) else { return Err(TOO_MANY) };
            self.answer(turn.now, oldest, &wire::failed(0, ErrorCode::Busy, TOO_MANY));
            self.hang_up(turn, oldest);
        }
        Ok(())
    }

    /// Handles frames received from a client.
    pub(in crate::service) fn frames(&mut self, turn: &mut Turn<'_>, conn: Conn, frames: LengthFrames<'_>) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if frames.is_empty() {
            client.pacing = Pacing::Backlogged;
            return;
        }
        // A client that displays only messages can send requests while it is still working through its
        // backlog, so those requests do not count as acknowledgements.
        let is_catching_up = client.shows_messages_only.is_some()
            && client.session().is_some_and(|session| !session.behind.is_empty());
        if client.pacing == Pacing::Backlogged {
            client.pacing = Pacing::On;
        } else if let Some(session) = client.session_mut().filter(|_| !is_catching_up) {
            // A class client never acknowledges, so any request counts as an acknowledgement of the messages
            // sent so far. Record the read marks now, because the request may be held while further messages
            // are sent.
            let pushed_upto = std::mem::take(&mut session.pushed_upto);
            self.record_read_marks(turn, conn, pushed_upto);
        }
        for frame in frames {
            // An earlier frame may have caused the connection to be closed.
            let Some(client) = self.clients.get_mut(&conn) else { return };
            match read_route(frame) {
                Ok((route, numbering)) => {
                    client.numbering = numbering.unwrap_or(client.numbering);
                    self.on_request(turn, conn, route, frame.len());
                }
                Err(error) => self.refuse_frame(turn, conn, frame, &error),
            }
        }
    }

    /// Rejects a frame that cannot be decoded. If it does not even have a request's id, the peer probably
    /// speaks another protocol, and the connection is closed.
    fn refuse_frame(&mut self, turn: &mut Turn<'_>, conn: Conn, frame: &[u8], error: &DecodeError) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if log_throttle::should_log(&mut self.counts.not_understood) {
            let (peer, so_far) = (client.peer, self.counts.not_understood);
            warn!(
                "messenger: refused a request that cannot be decoded peer={peer} why=\"{error}\" so_far={so_far}"
            );
        }
        let (id, numbering) = read_envelope(frame);
        client.numbering = numbering.unwrap_or(client.numbering);
        client.unanswered += 1;
        let why = format!("the request does not match chat.proto: {error}");
        self.answer(turn.now, conn, &wire::failed(id.unwrap_or(0), ErrorCode::Invalid, why));
        if id.is_none() {
            self.hang_up(turn, conn);
        }
    }

    /// Rejects an oversized frame and closes the connection. The request's id cannot be read, so the response
    /// has id 0.
    pub(in crate::service) fn frame_too_long(&mut self, turn: &mut Turn<'_>, conn: Conn, bytes_max: usize) {
        let why = format!("a request is limited to {bytes_max} bytes");
        self.answer(turn.now, conn, &wire::failed(0, ErrorCode::TooLong, &why));
        self.hang_up(turn, conn);
    }

    /// Cleans up after a closed connection.
    pub(in crate::service) fn closed(&mut self, now: Time, state: &State, conn: Conn) {
        let Some(client) = self.clients.remove(&conn) else { return };
        if let Some(step) = client.step {
            self.forget_step(step);
        }
        if let Identity::User(session) = client.identity {
            self.session_ends(now, state, conn, &session);
        }
    }

    /// The peer's address.
    pub(in crate::service) fn peer(&self, conn: Conn) -> Option<SocketAddr> {
        self.clients.get(&conn).map(|client| client.peer)
    }

    /// Hands another cluster's connection over to `Clusters`, the part of the server that talks to other
    /// clusters. Returns the requests that are queued on the connection.
    pub(in crate::service) fn hand_over(&mut self, conn: Conn) -> Vec<Route> {
        let Some(client) = self.clients.get_mut(&conn) else { return Vec::new() };
        client.identity = Identity::OtherCluster;
        client.is_on_hold = false;
        client.held.take()
    }

    /// Flushes a connection's queued output and closes it.
    pub(in crate::service) fn hang_up(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        if let Some(client) = self.clients.get_mut(&conn) {
            if client.is_internal {
                let bytes = client.take_outgoing(self.settings.quirks);
                self.internal_output
                    .extend([InternalOutput::Frames(conn, bytes), InternalOutput::Closed(conn)]);
                self.flush_at.get_or_insert(turn.now);
            } else {
                client.send_outgoing(conn, self.settings.quirks, turn.out);
                turn.out.outside(NetworkRequest::HangUp { conn });
            }
        }
        self.closed(turn.now, turn.state, conn);
    }

    /// Takes the handshakes from other clusters' servers, as (connection, request id, packet).
    pub(in crate::service) fn take_cluster_handshakes(&mut self) -> Vec<(Conn, i64, NetworkDiscoveryPacket)> {
        std::mem::take(&mut self.cluster_handshakes)
    }

    /// Sends a response, and notes for the health report whether the service could do its part.
    pub(super) fn answer(&mut self, now: Time, conn: Conn, route: &Route) {
        match &route.payload {
            Some(route::Payload::Response(Response {
                error_code: Some(code), message: Some(why), ..
            })) if [ErrorCode::Busy.into(), ErrorCode::Unknown.into()].contains(code) => {
                self.refusals.refused(now, REQUESTS, why);
            }
            Some(route::Payload::Response(Response { success: Some(true), .. })) => {
                self.refusals.served(now, REQUESTS);
            }
            _ => {}
        }
        self.answer_mistake(now, conn, route);
    }

    /// Sends a response that says nothing about the service's health, such as "busy" at one user's own limit.
    pub(super) fn answer_mistake(&mut self, now: Time, conn: Conn, route: &Route) {
        let response = match &route.payload {
            Some(route::Payload::Response(response)) => Some(response),
            _ => None,
        };
        let code = response.and_then(|response| response.error_code);
        self.counts.busy += u64::from(code == Some(ErrorCode::Busy.into()));
        self.counts.unknown += u64::from(code == Some(ErrorCode::Unknown.into()));
        let quirks = self.settings.quirks;
        if let Some(client) = self.begin_answer(now, conn) {
            client.put_answer(|bytes| wire::put_route(route, quirks, bytes));
            if let (Some(Response { success: Some(false), message: Some(why), .. }), Some(name)) =
                (response, &client.shows_messages_only)
            {
                wire::put_note(name, why, quirks, &mut client.outgoing);
            }
        }
    }

    /// Responds to a request whose outcome this server will never learn. A class client understands only
    /// success and failure, and would wait forever for one of them, so its connection is closed instead, as
    /// if the server had crashed.
    pub(super) fn answer_unknown(&mut self, turn: &mut Turn<'_>, conn: Conn, id: i64, why: &str) {
        if self.clients.get(&conn).is_some_and(Client::is_class_client) {
            self.refusals.refused(turn.now, REQUESTS, why);
            self.hang_up(turn, conn);
        } else {
            self.answer(turn.now, conn, &wire::unknown(id, why));
        }
    }

    /// Counts a request as answered and schedules a flush. Returns the client if it is still connected.
    pub(super) fn begin_answer(&mut self, now: Time, conn: Conn) -> Option<&mut Client> {
        let client = self.clients.get_mut(&conn)?;
        client.unanswered = client.unanswered.saturating_sub(1);
        touch(&mut self.touched, conn, client);
        self.flush_at.get_or_insert(now);
        Some(client)
    }

    pub(super) fn session(&self, conn: Conn) -> Option<&Session> {
        self.clients.get(&conn)?.session()
    }

    /// A new token, which identifies an asynchronous operation such as a range scan or a password check.
    pub(super) fn token(&mut self) -> u64 {
        self.tokens += 1;
        self.tokens
    }
}

const TOO_MANY: &str = "the server has too many connections";
