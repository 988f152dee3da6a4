//! TCP connections between a cluster's daemons, for packets that are too large for a datagram.
//!
//! There is at most one connection per remote address, and it is used in both directions. Each frame carries
//! one encrypted packet. Idle connections are closed.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::wire::length_frame;
use ovid_agent::{Conn, NetworkRequest, Stream};

#[derive(Debug)]
pub(super) struct Streams {
    /// The token of the first outgoing connection. Later connections count up from it.
    first_token: u64,
    dials: u64,
    connections: SortedMap<SocketAddr, Connection>,
    conns: SortedMap<Conn, SocketAddr>,
    tokens: SortedMap<u64, SocketAddr>,
    requests: Vec<NetworkRequest>,
    check_at: Option<Time>,
}

#[derive(Debug)]
struct Connection {
    conn: Option<Conn>,
    /// Frames queued until the connection opens.
    waiting: Vec<Bytes>,
    used_at: Time,
}

/// The maximum packet size. A packet must be able to hold all data that one member publishes, or a chunk of a
/// long member list.
pub(super) const FRAME_BYTES_MAX: usize = 4 << 20;
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The maximum number of connections. Members need only a few at a time, so the limit is reached only if
/// hosts outside the cluster connect.
const CONNECTIONS_MAX: usize = 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

impl Streams {
    /// Outgoing connections use tokens from `first_token` upwards.
    pub(super) fn new(first_token: u64) -> Self {
        Self {
            first_token,
            dials: 0,
            connections: SortedMap::new(),
            conns: SortedMap::new(),
            tokens: SortedMap::new(),
            requests: Vec::new(),
            check_at: None,
        }
    }

    pub(super) const fn stream() -> Stream {
        Stream::of_frames(FRAME_BYTES_MAX, false)
    }

    /// Sends a packet. It is lost if no connection can be opened.
    pub(super) fn send(&mut self, now: Time, to: SocketAddr, packet: &Bytes) {
        let frame = length_frame(|bytes| bytes.extend_from_slice(packet));
        self.check_at.get_or_insert(now + IDLE_TIMEOUT);
        let (requests, tokens) = (&mut self.requests, &mut self.tokens);
        let connection = self.connections.entry(to).or_insert_with(|| {
            let token = self.first_token + self.dials;
            self.dials += 1;
            tokens.insert(token, to);
            requests.push(NetworkRequest::Connect { token, to, stream: Self::stream() });
            Connection { conn: None, waiting: Vec::new(), used_at: now }
        });
        connection.used_at = now;
        match connection.conn {
            Some(conn) => requests.push(NetworkRequest::Frames { conn, bytes: frame }),
            None if connection.waiting.iter().map(Bytes::len).sum::<usize>() < WAITING_BYTES_MAX => {
                connection.waiting.push(frame);
            }
            None => {}
        }
    }

    pub(super) fn hang_up(&mut self, conn: Conn) {
        self.requests.push(NetworkRequest::HangUp { conn });
    }

    /// Handles an incoming connection.
    pub(super) fn accepted(&mut self, now: Time, conn: Conn, peer: SocketAddr) {
        if self.conns.len() >= CONNECTIONS_MAX {
            return self.hang_up(conn);
        }
        self.check_at.get_or_insert(now + IDLE_TIMEOUT);
        self.conns.insert(conn, peer);
        // Replies to this peer use the same connection.
        self.connections.insert(peer, Connection { conn: Some(conn), waiting: Vec::new(), used_at: now });
    }

    /// Handles a successful connection attempt. Returns `false` if the token is not ours.
    pub(super) fn opened(&mut self, token: u64, conn: Conn) -> bool {
        let Some(to) = self.tokens.remove(&token) else { return false };
        self.conns.insert(conn, to);
        if let Some(connection) = self.connections.get_mut(&to) {
            connection.conn = Some(conn);
            let frames = std::mem::take(&mut connection.waiting);
            self.requests.extend(frames.into_iter().map(|bytes| NetworkRequest::Frames { conn, bytes }));
        }
        true
    }

    /// Handles a failed connection attempt. Returns its destination, or `None` if the token is not ours.
    pub(super) fn unreachable(&mut self, token: u64) -> Option<SocketAddr> {
        let to = self.tokens.remove(&token)?;
        self.connections.remove(&to);
        Some(to)
    }

    /// Marks a connection as used and returns its peer, or `None` if the connection is not ours.
    pub(super) fn peer(&mut self, now: Time, conn: Conn) -> Option<SocketAddr> {
        let peer = *self.conns.get(&conn)?;
        if let Some(connection) = self.connections.get_mut(&peer) {
            connection.used_at = now;
        }
        Some(peer)
    }

    /// Handles a closed connection. Returns its peer, or `None` if the connection is not ours.
    pub(super) fn closed(&mut self, conn: Conn) -> Option<SocketAddr> {
        let peer = self.conns.remove(&conn)?;
        if self.connections.get(&peer).is_some_and(|connection| connection.conn == Some(conn)) {
            self.connections.remove(&peer);
        }
        Some(peer)
    }

    pub(super) fn take_requests(&mut self) -> Vec<NetworkRequest> {
        std::mem::take(&mut self.requests)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.check_at
    }

    /// Closes idle connections.
    pub(super) fn timeout(&mut self, now: Time) {
        if self.check_at.is_none_or(|at| now < at) {
            return;
        }
        for connection in
            self.connections.values().filter(|connection| now.since(connection.used_at) >= IDLE_TIMEOUT)
        {
            self.requests.extend(connection.conn.map(|conn| NetworkRequest::HangUp { conn }));
        }
        self.check_at = (!self.connections.is_empty()).then(|| now + IDLE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_wait_for_their_connection_and_answers_go_back_on_it() {
        let (to, now) = ("10.0.0.1:7946".parse().expect("valid"), Time::ZERO);
        let mut streams = Streams::new(100);
        streams.send(now, to, &Bytes::from_static(b"one"));
        streams.send(now, to, &Bytes::from_static(b"two"));
        assert!(matches!(streams.take_requests()[..], [NetworkRequest::Connect { token: 100, .. }]));
        assert!(streams.opened(100, Conn(7)) && !streams.opened(101, Conn(8)));
        let frame = |text: &'static str| NetworkRequest::Frames { conn: Conn(7), bytes: text.into() };
        assert_eq!(streams.take_requests(), [frame("\0\0\0\u{3}one"), frame("\0\0\0\u{3}two")]);
        streams.timeout(now + IDLE_TIMEOUT);
        assert_eq!(streams.take_requests(), [NetworkRequest::HangUp { conn: Conn(7) }]);
        assert_eq!(streams.closed(Conn(7)), Some(to));
        let peer = "10.0.0.2:50000".parse().expect("valid");
        streams.accepted(now, Conn(9), peer);
        streams.send(now, peer, &Bytes::from_static(b"x"));
        assert!(matches!(streams.take_requests()[..], [NetworkRequest::Frames { conn: Conn(9), .. }]));
    }
}
