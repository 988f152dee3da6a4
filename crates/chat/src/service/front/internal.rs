//! Internal clients. The IRC and HTTP gateway runs an in-process chat client for each of its users, so those
//! users are subject to the same rules for log-in, limits, request ordering and delivery as everyone else.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::Conn;
use prost::Message as _;

use super::connection::Client;
use super::history::HistoryQuery;
use super::{Front, Turn};
use crate::proto::{Route, messages_request};
use crate::service::{ReadRequest, UserId};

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
