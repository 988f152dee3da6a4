//! The network of an agent outside of its grid: clients that connect to it, services that it connects to, datagrams,
//! and HTTP.
//!
//! The agent sends a [`NetworkRequest`] and receives [`NetworkEvent`]s.
//! - **Connections.** The host splits the received bytes as the [`Framing`] says: into lines, into frames with a length
//!   field, or not at all. The agent sends bytes that are complete for the other side: newlines and length fields
//!   included.
//! - **Datagrams**, also to and from multicast groups.
//! - **HTTP.** Each request is one event, and the agent answers it with one response: see [`HttpSettings`].
//!
//! **Guarantees.**
//! - Each connection gets one [`NetworkEvent::Opened`] and one [`NetworkEvent::Closed`]. Frames arrive in order
//!   between the two. Nothing follows `Closed`, and the connection's number is never reused.
//! - Data sent before [`NetworkRequest::HangUp`] is still transmitted if the peer accepts it.
//! - The host limits the data that waits to be sent on a connection ([`QUEUE_BYTES_MAX`]) and closes the connection
//!   if there is more. An agent that sends a lot should wait for [`NetworkEvent::Drained`].
//! - A port stays open until the agent closes it or stops.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::{Exchange, HttpRequest, HttpResponse, HttpSettings, Why};
pub use crate::wire::{Framing, StreamLines};
use crate::wire::{LengthFrames, Pieces};

/// A connection to a program outside of the grid. The host assigns the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Conn(pub u64);

impl fmt::Display for Conn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An open port of an agent. The agent chooses the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortId(pub u32);

/// The traffic that a port accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carries {
    /// Connections with frames.
    Frames {
        /// The longest frame accepted, in bytes, without its length field. A longer frame closes its connection, unless the
        /// agent answers it ([`NetworkEvent::FrameTooLong`]).
        frame_bytes_max: usize,
        /// Whether connections are encrypted (TLS). The host has the certificate and the key.
        tls: bool,
    },
    /// Datagrams (UDP).
    Datagrams,
    /// Connections with any framing.
    Stream(Stream),
    /// Connections to one of several ports with the same address: ports of one agent, or of several agents on one box.
    /// A connection begins with eight bytes that name its port. The agent gets what follows them.
    Shared {
        /// The name of this port, in network order on connections.
        name: u64,
        /// What connections carry. `tls` has to be the same for all ports with the address.
        stream: Stream,
    },
    /// Datagrams, among them those that are sent to a group. Several programs on one machine can open such a port with
    /// the same number.
    Multicast {
        /// The address of the group.
        group: IpAddr,
        /// The index of the network interface through which datagrams of the group come and go. With 0 the system
        /// chooses one.
        interface: u32,
        /// Over how many routers datagrams to the group travel, plus one. With 1 they stay in the local network.
        ttl: u8,
    },
}

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stream {
    /// How received bytes are split.
    pub framing: Framing,
    /// Whether the connection is encrypted (TLS). The host has the certificate and the key.
    pub tls: bool,
}

impl Carries {
    /// What connections to this port carry; `None` if the port is for datagrams.
    pub fn stream(self) -> Option<Stream> {
        match self {
            Self::Frames { frame_bytes_max, tls } => Some(Stream::of_frames(frame_bytes_max, tls)),
            Self::Stream(stream) | Self::Shared { stream, .. } => Some(stream),
            Self::Datagrams | Self::Multicast { .. } => None,
        }
    }
}

impl Stream {
    /// A connection with frames that have a length field.
    pub const fn of_frames(frame_bytes_max: usize, tls: bool) -> Self {
        Self { framing: Framing::Lengths { frame_bytes_max }, tls }
    }

    /// A connection with lines, without encryption.
    pub const fn of_lines(line_bytes_max: usize) -> Self {
        Self { framing: Framing::Lines { line_bytes_max }, tls: false }
    }
}

/// A request of an agent to the network outside of its grid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkRequest {
    /// Open a port. The answer is [`NetworkEvent::Listening`] or [`NetworkEvent::NotListening`].
    Listen {
        /// A number for the port, which must not be in use by another open port of this agent.
        port: PortId,
        /// The address to listen on. With port number 0 the host chooses a free port.
        at: SocketAddr,
        /// The traffic that the port accepts.
        carries: Carries,
    },
    /// Open a port for HTTP. The answer is [`NetworkEvent::Listening`] or [`NetworkEvent::NotListening`].
    Serve {
        /// A number for the port, as in [`NetworkRequest::Listen`].
        port: PortId,
        /// The address to listen on. With port number 0 the host chooses a free port.
        at: SocketAddr,
        /// Who may use the port, and its limits.
        http: Box<HttpSettings>,
    },
    /// Close a port. Connections that were accepted on it stay open.
    Shut {
        /// The port to close.
        port: PortId,
    },
    /// Open a connection. The answer is [`NetworkEvent::Opened`] or [`NetworkEvent::Unreachable`].
    Connect {
        /// Returned with the answer.
        token: u64,
        /// The address to connect to.
        to: SocketAddr,
        /// What the connection carries.
        stream: Stream,
    },
    /// Open a connection with frames that have a length field: the same as [`NetworkRequest::Connect`] with
    /// [`Stream::of_frames`].
    Dial {
        /// Returned with the answer.
        token: u64,
        /// The address to connect to.
        to: SocketAddr,
        /// The longest frame accepted, as in [`Carries::Frames`].
        frame_bytes_max: usize,
        /// Whether the connection is encrypted (TLS).
        tls: bool,
    },
    /// Send bytes on a connection: whole lines with their newlines, or whole frames with their length fields, if the
    /// other side expects those.
    Frames {
        /// The connection. If it is closed, the bytes are dropped.
        conn: Conn,
        /// The bytes.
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
        /// The receiver, which may be a multicast group. A link-local address of IPv6 needs the index of its interface
        /// as scope id.
        to: SocketAddr,
        /// The contents.
        bytes: Bytes,
    },
    /// Answer an HTTP request ([`NetworkEvent::HttpRequest`]).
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

/// An event from the network outside of the grid.
#[derive(Clone, Debug)]
pub enum NetworkEvent<'a> {
    /// A port is open.
    Listening {
        /// The open port.
        port: PortId,
        /// Its address, with the port number that the host chose if the agent left it open.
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
        /// The number of the connection.
        conn: Conn,
        /// Which side opened it.
        by: Opening,
        /// The address of the peer.
        peer: SocketAddr,
    },
    /// A connection could not be opened.
    Unreachable {
        /// The token of [`NetworkRequest::Dial`].
        token: u64,
        /// The reason, as text.
        why: &'a str,
    },
    /// The frames of one read, borrowed.
    Frames {
        /// The connection.
        conn: Conn,
        /// The frames, in order.
        frames: LengthFrames<'a>,
    },
    /// The lines of one read, borrowed.
    Lines {
        /// The connection.
        conn: Conn,
        /// The lines, in order, without their newlines.
        lines: StreamLines<'a>,
    },
    /// The bytes of one read, borrowed.
    Bytes {
        /// The connection.
        conn: Conn,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// A line was longer than the agent accepts, and was dropped. The next lines are read as usual.
    LineTooLong {
        /// The connection.
        conn: Conn,
        /// The longest line accepted.
        bytes_max: usize,
    },
    /// A frame begins that is longer than the agent accepts. Nothing more is read from the connection. To report the limit,
    /// an agent sends a last frame now and hangs up ([`NetworkRequest::HangUp`]). Otherwise the host closes the connection.
    FrameTooLong {
        /// The connection.
        conn: Conn,
        /// The length of the frame, as its sender announces it.
        bytes: usize,
        /// The longest frame accepted.
        bytes_max: usize,
    },
    /// All data sent on a connection has left its queue. This event comes only if some of the data had to wait, or if
    /// at least [`DRAINED_BYTES`] were sent since the last such event. So an agent may stop after that many bytes and
    /// continue on this event.
    Drained {
        /// The connection.
        conn: Conn,
    },
    /// A connection is closed: by either side, or because it broke.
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
    /// A request to an HTTP port. The agent answers it with [`NetworkRequest::Respond`], at once or later. If it takes
    /// longer than [`HttpSettings::time_max`], the client gets an error instead.
    HttpRequest {
        /// The port that received it.
        port: PortId,
        /// The number of the request, for the answer.
        exchange: Exchange,
        /// The request.
        request: &'a HttpRequest,
    },
    /// The client of an HTTP request no longer waits for the answer, or for more of it. This event comes only if the agent has
    /// not finished the answer.
    HttpClosed {
        /// The number of the request.
        exchange: Exchange,
    },
}

impl<'a> NetworkEvent<'a> {
    /// The event for what one read of a connection has completed.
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
    /// The peer, by connecting to this port.
    Accepted(PortId),
    /// The agent, by a [`NetworkRequest::Dial`] with this token.
    Dialled(u64),
}

/// After this many bytes on one connection the agent always gets [`NetworkEvent::Drained`] when they have left the
/// queue.
pub const DRAINED_BYTES: usize = 64 * 1024;

/// The most data that may wait to be sent on one connection, in bytes. If there is more, the host closes the
/// connection ([`Why::QueueFull`]).
pub const QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;
