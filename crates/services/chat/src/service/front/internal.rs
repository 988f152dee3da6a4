//! Internal clients. The IRC and HTTP gateway runs an in-process chat client for each of its users, so those
//! users are subject to the same rules for log-in, limits, request ordering and delivery as everyone else.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::Conn;
use prost::Message as _;

use super::connection::Client;
use super::history::HistoryQuery;
use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::{Front, Turn};
use crate::proto::{Route, messages_request};
use crate::service::change::WEB_LEVEL;
use crate::service::{AccessCommand, MessageKey, ReadRequest, UserId};

/// Output for an internal client.
#[derive(Debug)]
pub(in crate::service) enum InternalOutput {
    Frames(Conn, Vec<u8>),
    /// The server has closed the client's connection.
    Closed(Conn),
}

impl Front {
    /// Accepts an internal client, or returns the reason for refusing it.
    pub(in crate::service) fn open_internal(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        peer: SocketAddr,
    ) -> Result<(), &'static str> {
        self.make_room(turn)?;
        self.clients.insert(conn, Client { is_internal: true, ..Client::new(peer) });
        Ok(())
    }

    /// A random id for a new client instance. Servers use it to deduplicate the client's numbered messages.
    pub(in crate::service) fn client_instance(&mut self) -> Bytes {
        let numbers = [self.rng.number(), self.rng.number()];
        numbers.map(u64::to_be_bytes).concat().into()
    }

    /// Handles a request from an internal client.
    pub(in crate::service) fn request_internal(&mut self, turn: &mut Turn<'_>, conn: Conn, route: Route) {
        let bytes = route.encoded_len();
        self.on_request(turn, conn, route, bytes);
    }

    /// Reads a range of history in either direction. The messages arrive in the response to request `id`.
    pub(in crate::service) fn read_internal(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        wanted: ReadRequest,
    ) {
        let of = (messages_request::Type::User, String::new());
        self.read_history(turn, Box::new(HistoryQuery::new(conn, id, of, wanted)));
    }

    pub(super) fn is_internal(&self, conn: Conn) -> bool {
        self.clients.get(&conn).is_some_and(|client| client.is_internal)
    }

    /// Sets the idempotency key of an internal client's next messages. Returns whether they have one, which
    /// also needs the feature level.
    pub(in crate::service) fn set_message_key(&mut self, conn: Conn, key: Option<MessageKey>) -> bool {
        let Some(session) = self.clients.get_mut(&conn).and_then(Client::session_mut) else { return false };
        session.key = key.filter(|_| self.feature_level >= WEB_LEVEL);
        session.key.is_some()
    }

    /// Revokes an internal client's token on all servers. The outcome arrives in the response to request
    /// `id`.
    pub(in crate::service) fn log_out_internal(&mut self, turn: &mut Turn<'_>, conn: Conn, id: i64) {
        let Some((user, until_ms)) = self.session(conn).and_then(|it| Some((it.user, it.login?))) else {
            return self.answer_not_logged_in(turn, conn, id);
        };
        let waiter = Waiter::Client(conn, PendingRequest { id, on_commit: OnCommit::Answer });
        self.propose(turn, AccessCommand::LogOut { user, until_ms }, waiter);
    }

    /// The user who is logged in on a connection.
    pub(in crate::service) fn internal_user(&self, conn: Conn) -> Option<(UserId, Arc<str>)> {
        self.session(conn).map(|session| (session.user, Arc::clone(&session.name)))
    }

    pub(in crate::service) fn has_internal_output(&self) -> bool {
        !self.internal_output.is_empty()
    }

    pub(in crate::service) fn take_internal_output(&mut self) -> Vec<InternalOutput> {
        std::mem::take(&mut self.internal_output)
    }
}
