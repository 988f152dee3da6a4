//! The external program: a simulated program that the test controls and that is not an agent. It can act as a
//! client of the agents, or as a server that they use.

use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::{Agent, Conn, NetworkEvent, NetworkRequest, Opening, Peer, PortId, Why};

use crate::World;

/// The peer id of the external program, which [`World::outside`] controls. The program is not an agent, but
/// it has an [address](World::address) and appears in [`World::connections`].
pub const OUTSIDE: Peer = Peer(u32::MAX);

/// A network event of the external program: an owned version of [`NetworkEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutsideEvent {
    /// A port is open.
    Listening {
        /// The open port.
        port: PortId,
        /// The bound address.
        at: SocketAddr,
    },
    /// A port cannot be opened.
    NotListening {
        /// The port as requested.
        port: PortId,
        /// The reason, as text.
        why: String,
    },
    /// A connection is open.
    Opened {
        /// The connection id at this end.
        conn: Conn,
        /// Which side opened it.
        by: Opening,
        /// The address of the other side.
        peer: SocketAddr,
    },
    /// A connection could not be opened.
    Unreachable {
        /// The token of the request.
        token: u64,
        /// The reason, as text.
        why: String,
    },
    /// One unit of data, depending on the connection's framing: a line without its newline, a frame without
    /// its length prefix, or the bytes of one read.
    Received {
        /// The connection.
        conn: Conn,
        /// The contents.
        bytes: Bytes,
    },
    /// A line or frame exceeded this side's size limit.
    TooLong {
        /// The connection.
        conn: Conn,
        /// The size limit, in bytes.
        bytes_max: usize,
    },
    /// All data sent on a connection has left its queue.
    Drained {
        /// The connection.
        conn: Conn,
    },
    /// A connection is closed.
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
        bytes: Bytes,
    },
}

impl OutsideEvent {
    /// Converts a borrowed event into owned events. A read that completes several lines or frames yields one
    /// event for each.
    pub(super) fn all_of(event: NetworkEvent<'_>) -> Vec<Self> {
        let received = |conn, bytes: &[u8]| Self::Received { conn, bytes: Bytes::copy_from_slice(bytes) };
        vec![match event {
            NetworkEvent::Listening { port, at } => Self::Listening { port, at },
            NetworkEvent::NotListening { port, why } => Self::NotListening { port, why: why.to_owned() },
            NetworkEvent::Opened { conn, by, peer } => Self::Opened { conn, by, peer },
            NetworkEvent::Unreachable { token, why } => Self::Unreachable { token, why: why.to_owned() },
            NetworkEvent::Frames { conn, frames } => {
                return frames.map(|frame| received(conn, frame)).collect();
            }
            NetworkEvent::Lines { conn, lines } => return lines.map(|line| received(conn, line)).collect(),
            NetworkEvent::Bytes { conn, bytes } => received(conn, bytes),
            NetworkEvent::LineTooLong { conn, bytes_max }
            | NetworkEvent::FrameTooLong { conn, bytes_max, .. } => Self::TooLong { conn, bytes_max },
            NetworkEvent::Drained { conn } => Self::Drained { conn },
            NetworkEvent::Closed { conn, why } => Self::Closed { conn, why },
            NetworkEvent::Datagram { port, from, bytes } => {
                Self::Datagram { port, from, bytes: Bytes::copy_from_slice(bytes) }
            }
            // The external program cannot serve HTTP.
            NetworkEvent::HttpRequest { .. } | NetworkEvent::HttpClosed { .. } => return Vec::new(),
        }]
    }
}

impl<A: Agent> World<A> {
    /// Makes a network request on behalf of the external program, as an agent does with
    /// [`Outbox::outside`](ovid_agent::Outbox::outside). The resulting events appear in
    /// [`Happened::outside`](super::super::Happened::outside). To send an HTTP request, use
    /// [`World::request`] instead.
    ///
    /// ```
    /// # mod ovid { pub use ovid_agent::{self as agent, time}; pub use ovid_sim as sim; }
    /// use ovid::agent::{
    ///     Agent, Carries, Input, NetworkEvent, NetworkRequest, NoMessage, Outbox, PortId, Stream,
    /// };
    /// use ovid::sim::{Carrier, OutsideEvent, Settings, World};
    /// use ovid::time::Time;
    ///
    /// /// Sends every line back.
    /// struct Echo;
    ///
    /// impl Agent for Echo {
    ///     type Msg = NoMessage;
    ///
    ///     fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
    ///         match input {
    ///             Input::Start => {
    ///                 let (port, at) = (PortId(1), "0.0.0.0:7".parse().expect("an address"));
    ///                 let carries = Carries::Stream(Stream::of_lines(100));
    ///                 out.outside(NetworkRequest::Listen { port, at, carries });
    ///             }
    ///             Input::Outside(NetworkEvent::Lines { conn, lines }) => {
    ///                 for line in lines {
    ///                     let bytes = [line, b"\n"].concat().into();
    ///                     out.outside(NetworkRequest::Frames { conn, bytes });
    ///                 }
    ///             }
    ///             _ => {}
    ///         }
    ///     }
    /// }
    ///
    /// let mut world = World::new(Settings::new(1, Carrier::Stream));
    /// let echo = world.add(Echo);
    /// let (to, stream) = ((world.address(echo), 7).into(), Stream::of_lines(100));
    /// world.outside(NetworkRequest::Connect { token: 1, to, stream });
    /// world.run_until(Time::from_nanos(1_000_000_000));
    /// let Some(&OutsideEvent::Opened { conn, .. }) = world.happened().outside.first() else {
    ///     panic!("refused")
    /// };
    /// world.outside(NetworkRequest::Frames { conn, bytes: "hello\n".into() });
    /// world.run_until(Time::from_nanos(2_000_000_000));
    /// let answer = OutsideEvent::Received { conn, bytes: "hello".into() };
    /// assert_eq!(world.happened().outside.last(), Some(&answer));
    /// ```
    pub fn outside(&mut self, request: NetworkRequest) {
        self.handle_request(OUTSIDE, request);
    }
}
