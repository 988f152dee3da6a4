//! Internal clients. The IRC and HTTP gateway acts as an in-process chat client for each of its users, so the
//! same log-in, limits, request ordering and delivery rules apply to them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::Conn;
use prost::Message as _;

use super::connection::Client;
use super::history::HistoryQuery;
use super::{Front, Turn};
use crate::messenger::{ReadRequest, UserId};
use crate::proto::{Route, messages_request};

/// Output for an internal client.
#[derive(Debug)]
pub(in crate::messenger) enum Inside {
    Frames(Conn, Vec<u8>),
    /// The front has closed the client's connection.
    Closed(Conn),
}

impl Front {
    /// Accepts an internal client, or returns the reason why it cannot.
    pub(in crate::messenger) fn open_inside(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        peer: SocketAddr,
    ) -> Result<(), &'static str> {
        self.make_room(turn)?;
        self.clients.insert(conn, Client { is_inside: true, ..Client::new(peer) });
        Ok(())
    }

    /// A new client instance, for a client that numbers its messages.
    pub(in crate::messenger) fn client_instance(&mut self) -> Bytes {
        let numbers = [self.rng.number(), self.rng.number()];
        numbers.map(u64::to_be_bytes).concat().into()
    }

    /// Handles a request from an internal client.
    pub(in crate::messenger) fn request_inside(&mut self, turn: &mut Turn<'_>, conn: Conn, route: Route) {
        let bytes = route.encoded_len();
        self.on_request(turn, conn, route, bytes);
    }

    /// Reads a range of history in either direction. The messages arrive in the response to request `id`.
    pub(in crate::messenger) fn read_inside(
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
    pub(in crate::messenger) fn user_inside(&self, conn: Conn) -> Option<(UserId, Arc<str>)> {
        self.session(conn).map(|session| (session.user, Arc::clone(&session.name)))
    }

    pub(in crate::messenger) fn has_inside(&self) -> bool {
        !self.inside.is_empty()
    }

    pub(in crate::messenger) fn take_inside(&mut self) -> Vec<Inside> {
        std::mem::take(&mut self.inside)
    }
}
