//! A listener whose clients send one request per connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use log::{debug, warn};
use memchr::memmem;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Carries, Conn, Framing, NetworkEvent, NetworkRequest, Opening, PortId, Stream};

#[derive(Debug)]
pub(super) struct Clients {
    port: PortId,
    at: SocketAddr,
    /// The request terminator.
    end: &'static [u8],
    open: SortedMap<Conn, Client>,
    /// When to retry opening the port.
    listen_at: Option<Time>,
    requests: VecDeque<NetworkRequest>,
}

#[derive(Debug)]
struct Client {
    received: Vec<u8>,
    stage: Stage,
    /// The time at which the connection times out.
    due: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Reading,
    Waiting,
    Ending,
}

/// The result of handling a network event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClientEvent {
    /// The event does not concern this port.
    Foreign,
    Nothing,
    /// A complete request, without its terminator.
    Request(Conn, Vec<u8>),
    Gone(Conn),
}

/// The maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// How long a client may take to send its request, and later to close the connection.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
const CLIENTS_MAX: usize = 1_024;
const LISTEN_RETRY: Duration = Duration::from_secs(1);

impl Clients {
    pub(super) fn new(port: PortId, at: SocketAddr, end: &'static [u8]) -> Self {
        let mut clients =
            Self { port, at, end, open: SortedMap::new(), listen_at: None, requests: VecDeque::new() };
        clients.listen();
        clients
    }

    fn listen(&mut self) {
        self.listen_at = None;
        let carries = Carries::Stream(Stream { framing: Framing::Raw, tls: false });
        self.requests.push_back(NetworkRequest::Listen { port: self.port, at: self.at, carries });
    }

    pub(super) fn network(&mut self, now: Time, event: &NetworkEvent<'_>) -> ClientEvent {
        match *event {
            NetworkEvent::Listening { port, .. } if port == self.port => {}
            NetworkEvent::NotListening { port, why } if port == self.port => {
                warn!("herd: cannot listen on {}, will retry: {why}", self.at);
                self.listen_at = Some(now + LISTEN_RETRY);
            }
            NetworkEvent::Opened { conn, by: Opening::Accepted(port), .. } if port == self.port => {
                self.opened(now, conn);
            }
            NetworkEvent::Bytes { conn, bytes } if self.open.contains_key(&conn) => {
                return self.received(conn, bytes);
            }
            NetworkEvent::Drained { conn } if self.open.contains_key(&conn) => {}
            NetworkEvent::Closed { conn, .. } if self.open.remove(&conn).is_some() => {
                return ClientEvent::Gone(conn);
            }
            _ => return ClientEvent::Foreign,
        }
        ClientEvent::Nothing
    }

    fn opened(&mut self, now: Time, conn: Conn) {
        let client = Client { received: Vec::new(), stage: Stage::Reading, due: Some(now + CLIENT_TIMEOUT) };
        self.open.insert(conn, client);
        if self.open.len() > CLIENTS_MAX {
            debug!("herd: too many clients at {}", self.at);
            self.end(conn);
        }
    }

    fn received(&mut self, conn: Conn, bytes: &[u8]) -> ClientEvent {
        let Some(client) = self.open.get_mut(&conn).filter(|client| client.stage == Stage::Reading) else {
            return ClientEvent::Nothing;
        };
        // The terminator may have started in the previous read.
        let from = client.received.len().saturating_sub(self.end.len() - 1);
        client.received.extend_from_slice(bytes);
        let end = memmem::find(&client.received[from..], self.end).map(|end| from + end);
        if end.unwrap_or(client.received.len()) > REQUEST_BYTES_MAX {
            self.end(conn);
            return ClientEvent::Nothing;
        }
        let Some(end) = end else { return ClientEvent::Nothing };
        let mut request = std::mem::take(&mut client.received);
        request.truncate(end);
        (client.stage, client.due) = (Stage::Waiting, None);
        ClientEvent::Request(conn, request)
    }

    /// Sends a response. The connection stays open until the client closes it or times out.
    pub(super) fn answer(&mut self, now: Time, conn: Conn, bytes: Vec<u8>) {
        if let Some(client) = self.open.get_mut(&conn) {
            client.due = Some(now + CLIENT_TIMEOUT);
            self.requests.push_back(NetworkRequest::Frames { conn, bytes: bytes.into() });
        }
    }

    /// Closes a connection after any queued response has been sent.
    pub(super) fn end(&mut self, conn: Conn) {
        if let Some(client) = self.open.get_mut(&conn).filter(|client| client.stage != Stage::Ending) {
            *client = Client { received: Vec::new(), stage: Stage::Ending, due: None };
            self.requests.push_back(NetworkRequest::HangUp { conn });
        }
    }

    pub(super) fn timeout(&mut self, now: Time) {
        if self.listen_at.is_some_and(|at| at <= now) {
            self.listen();
        }
        let late = self.open.iter().filter(|(_, client)| client.due.is_some_and(|due| due <= now));
        for conn in late.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.end(conn);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.open.values().filter_map(|client| client.due).chain(self.listen_at).min()
    }

    pub(super) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front()
    }
}
