//! An agent's networking outside its grid: inbound connections from clients,
//! outbound connections to services, datagrams, and HTTP.
//!
//! The agent sends [`NetworkRequest`]s and receives [`NetworkEvent`]s.
//! - **Connections.** The agent's host splits received bytes according
//!   to the [`Framing`]: into lines, into length-prefixed frames, or not at all. Outgoing bytes are sent
//!   verbatim, so the agent must add newlines and length prefixes itself.
//! - **Datagrams**, including multicast.
//! - **HTTP.** Each request is one event, and the agent sends one response: see [`HttpSettings`].
//!
//! **Guarantees.**
//! - Each connection gets one [`NetworkEvent::Opened`] and one [`NetworkEvent::Closed`]. Frames arrive in
//!   order between the two. Nothing follows `Closed`, and the connection's ID is never reused.
//! - Data sent before [`NetworkRequest::HangUp`] is still transmitted if the peer accepts it.
//! - The host bounds each connection's send queue ([`QUEUE_BYTES_MAX`]) and closes the connection if the
//!   queue overflows. An agent that sends a lot should wait for [`NetworkEvent::Drained`].
//! - A port stays open until the agent closes it or stops.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::{Exchange, HttpRequest, HttpResponse, HttpSettings, Why};
pub use crate::wire::{Framing, StreamLines};
use crate::wire::{LengthFrames, Pieces};

/// The ID of a connection to a program outside the grid. The host assigns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Conn(pub u64);

impl fmt::Display for Conn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The ID of one of an agent's open ports. The agent chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortId(pub u32);

/// The traffic that a port accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carries {
    /// Connections with length-prefixed frames.
    Frames {
        /// The maximum frame size in bytes, excluding the length prefix. A larger frame closes the
        /// connection, unless the agent responds to [`NetworkEvent::FrameTooLong`].
        frame_bytes_max: usize,
        /// Whether connections are encrypted (TLS). The host has the certificate and the key.
        tls: bool,
    },
    /// Datagrams (UDP).
    Datagrams,
    /// Connections with any framing.
    Stream(Stream),
    /// Connections on an address that several ports share. These ports may belong to different agents on the
    /// same server. The first eight bytes that a client sends select the port, and the agent receives only
    /// the bytes after them.
    Shared {
        /// The number that selects this port. Clients send it as their first eight bytes, in network byte
        /// order.
        name: u64,
        /// The framing and encryption. `tls` must be the same for all ports that share the address.
        stream: Stream,
    },
    /// Datagrams, including those sent to a multicast group. Several programs on one machine can open such a
    /// port with the same port number.
    Multicast {
        /// The address of the group.
        group: IpAddr,
        /// The index of the network interface for the group's datagrams, or 0 to let the system choose.
        interface: u32,
        /// The multicast TTL. With 1, datagrams stay in the local network.
        ttl: u8,
    },
}

/// The framing and encryption of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stream {
    /// How received bytes are split.
    pub framing: Framing,
    /// Whether the connection is encrypted (TLS). The host has the certificate and the key.
    pub tls: bool,
}

impl Carries {
    /// Returns the framing and encryption of this port's connections, or `None` for a datagram port.
    pub fn stream(self) -> Option<Stream> {
        match self {
            Self::Frames { frame_bytes_max, tls } => Some(Stream::of_frames(frame_bytes_max, tls)),
            Self::Stream(stream) | Self::Shared { stream, .. } => Some(stream),
            Self::Datagrams | Self::Multicast { .. } => None,
        }
    }
}

impl Stream {
    /// Describes a connection with length-prefixed frames.
    pub const fn of_frames(frame_bytes_max: usize, tls: bool) -> Self {
        Self { framing: Framing::Lengths { frame_bytes_max }, tls }
    }

    /// Describes an unencrypted, line-based connection.
    pub const fn of_lines(line_bytes_max: usize) -> Self {
        Self { framing: Framing::Lines { line_bytes_max }, tls: false }
    }
}

/// An agent's request for a network operation outside its grid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkRequest {
    /// Open a port. The response is [`NetworkEvent::Listening`] or [`NetworkEvent::NotListening`].
    Listen {
        /// An ID for the port. No other open port of this agent may use it.
        port: PortId,
        /// The address to listen on. With port number 0 the host chooses a free port.
        at: SocketAddr,
        /// The traffic that the port accepts.
        carries: Carries,
    },
    /// Open an HTTP port. The response is [`NetworkEvent::Listening`] or [`NetworkEvent::NotListening`].
    Serve {
        /// An ID for the port, as in [`NetworkRequest::Listen`].
        port: PortId,
        /// The address to listen on. With port number 0 the host chooses a free port.
        at: SocketAddr,
        /// The port's access control and limits.
        http: Box<HttpSettings>,
    },
    /// Close a port. Connections that were accepted on it stay open.
    Shut {
        /// The port to close.
        port: PortId,
    },
    /// Open a connection. The response is [`NetworkEvent::Opened`] or [`NetworkEvent::Unreachable`].
    Connect {
        /// Returned with the response.
        token: u64,
        /// The address to connect to.
        to: SocketAddr,
        /// The connection's framing and encryption.
        stream: Stream,
    },
    /// Open a connection with length-prefixed frames. Equivalent to [`NetworkRequest::Connect`] with
    /// [`Stream::of_frames`].
    Dial {
        /// Returned with the response.
        token: u64,
        /// The address to connect to.
        to: SocketAddr,
        /// The maximum frame size, as in [`Carries::Frames`].
        frame_bytes_max: usize,
        /// Whether the connection is encrypted (TLS).
        tls: bool,
    },
    /// Send bytes verbatim on a connection. They must include any newlines or length prefixes that the peer
    /// expects.
    Frames {
        /// The connection. If it is closed, the bytes are dropped.
        conn: Conn,
        /// The bytes. An empty value turns on pacing instead: see [`NetworkRequest::pace`].
        bytes: Bytes,
    },
    /// Close a connection after all data has been sent. [`NetworkEvent::Closed`] follows.
    HangUp {
        /// The connection to close.
        conn: Conn,
    },
    /// Send a datagram; it may be lost.
    Datagram {
        /// The port to send from.
        port: PortId,
        /// The destination, which may be a multicast group. A link-local IPv6 address needs its interface
        /// index as the scope ID.
        to: SocketAddr,
        /// The contents.
        bytes: Bytes,
    },
    /// Respond to an HTTP request ([`NetworkEvent::HttpRequest`]).
    Respond {
        /// The request.
        to: Exchange,
        /// The response. If it is [open](HttpResponse::open), more of its body follows.
        response: HttpResponse,
    },
    /// Continue the body of an open response.
    HttpBody {
        /// The request that is being answered.
        to: Exchange,
        /// The next part of the body.
        bytes: Bytes,
        /// Whether this is the end of the body.
        last: bool,
    },
}

impl NetworkRequest {
    /// Turns on pacing for a connection with length-prefixed frames. This is for a peer that cannot
    /// reassemble a frame from several reads, and does not acknowledge frames. From now on:
    /// - The bytes of each [`NetworkRequest::Frames`] stay in the host's queue until the peer has room for
    ///   them, and do not share a TCP segment with later bytes. If they fit into one segment, they are not
    ///   split across the peer's reads.
    /// - If the peer sends frames or closes the connection before it is known to have received everything,
    ///   the agent first gets an empty [`NetworkEvent::Frames`].
    ///
    /// Only Linux reports which bytes a peer has received. On other systems, bytes count as received once
    /// they have left the host's queue. A simulation of bare agents ignores this request.
    // This is a function because a new variant would break programs that match on the requests and events
    // exhaustively.
    pub fn pace(conn: Conn) -> Self {
        Self::Frames { conn, bytes: Bytes::new() }
    }
}

/// A network event from outside the grid.
#[derive(Clone, Debug)]
pub enum NetworkEvent<'a> {
    /// A port is open.
    Listening {
        /// The open port.
        port: PortId,
        /// The bound address, including the port number that the host chose if the agent asked for port 0.
        at: SocketAddr,
    },
    /// A port cannot be opened. The agent may try again later.
    NotListening {
        /// The port as requested.
        port: PortId,
        /// The reason, as text.
        why: &'a str,
    },
    /// A connection is open.
    Opened {
        /// The ID of the connection.
        conn: Conn,
        /// Which side opened it.
        by: Opening,
        /// The address of the peer.
        peer: SocketAddr,
    },
    /// A connection could not be opened.
    Unreachable {
        /// The token of the `Connect` or [`NetworkRequest::Dial`] request.
        token: u64,
        /// The reason, as text.
        why: &'a str,
    },
    /// The complete frames that arrived in one read from the socket.
    Frames {
        /// The connection.
        conn: Conn,
        /// The frames, in order. Empty only on a [paced](NetworkRequest::pace) connection.
        frames: LengthFrames<'a>,
    },
    /// The complete lines that arrived in one read from the socket.
    Lines {
        /// The connection.
        conn: Conn,
        /// The lines, in order, without their newlines.
        lines: StreamLines<'a>,
    },
    /// The bytes that arrived in one read from the socket.
    Bytes {
        /// The connection.
        conn: Conn,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// A line exceeded the limit and was dropped. Later lines are read as usual.
    LineTooLong {
        /// The connection.
        conn: Conn,
        /// The maximum line length.
        bytes_max: usize,
    },
    /// An incoming frame exceeds the limit, so nothing more is read from the connection. To report the limit
    /// to the peer, the agent can send a final frame now and hang up ([`NetworkRequest::HangUp`]). Otherwise
    /// the host closes the connection.
    FrameTooLong {
        /// The connection.
        conn: Conn,
        /// The frame's length according to its length prefix.
        bytes: usize,
        /// The maximum frame size.
        bytes_max: usize,
    },
    /// The connection's send queue is empty. This event is delivered only if some data had to wait in the
    /// queue, or if at least [`DRAINED_BYTES`] were sent since the last such event. So an agent can implement
    /// flow control by pausing after it has sent `DRAINED_BYTES`, and resuming on this event.
    Drained {
        /// The connection.
        conn: Conn,
    },
    /// A connection was closed by either side, or broke.
    Closed {
        /// The connection.
        conn: Conn,
        /// The reason, as far as it is known.
        why: Why,
    },
    /// A datagram has arrived.
    Datagram {
        /// The port that received it.
        port: PortId,
        /// The sender.
        from: SocketAddr,
        /// The contents.
        bytes: &'a [u8],
    },
    /// A request has arrived on an HTTP port. The agent responds with [`NetworkRequest::Respond`], now or
    /// later. If it takes longer than [`HttpSettings::time_max`], the client gets an error instead.
    HttpRequest {
        /// The port that received it.
        port: PortId,
        /// The request's ID, for the response.
        exchange: Exchange,
        /// The request.
        request: &'a HttpRequest,
    },
    /// The client of an HTTP request has stopped waiting for the response. This event is delivered only if
    /// the agent has not finished the response.
    HttpClosed {
        /// The request's ID.
        exchange: Exchange,
    },
}

impl<'a> NetworkEvent<'a> {
    /// Converts the frames, lines or bytes that one read from a socket yielded into an event.
    #[doc(hidden)]
    pub fn of_pieces(conn: Conn, pieces: Pieces<'a>) -> Self {
        match pieces {
            Pieces::Bytes(bytes) => Self::Bytes { conn, bytes },
            Pieces::Lines(lines) => Self::Lines { conn, lines },
            Pieces::Frames(frames) => Self::Frames { conn, frames },
            Pieces::LineTooLong { bytes_max } => Self::LineTooLong { conn, bytes_max },
        }
    }
}

/// Which side opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// The peer opened it by connecting to the given port.
    Accepted(PortId),
    /// The agent opened it. The value is the token of its `Connect` or [`NetworkRequest::Dial`] request.
    Dialled(u64),
}

/// An agent that has sent this many bytes on a connection always gets [`NetworkEvent::Drained`] once they
/// have left the queue.
pub const DRAINED_BYTES: usize = 64 * 1024;

/// The maximum size of a connection's send queue, in bytes. If the queue overflows, the host closes the
/// connection ([`Why::QueueFull`]).
pub const QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;
