//! The program outside of the grid that the world's user plays: a client of agents, or a server that they use.

use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::{Agent, Conn, NetworkEvent, NetworkRequest, Opening, Peer, PortId, Why};

use crate::World;

/// The program outside of the grid, which [`World::outside`] controls. It is no agent, but has an
/// [address](World::address) and appears in [`World::connections`].
pub const OUTSIDE: Peer = Peer(u32::MAX);

/// An event of the program outside of the grid: a [`NetworkEvent`] that can be kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutsideEvent {
    /// A port is open.
    Listening {
        /// The open port.
        port: PortId,
        /// Its address.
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
        /// The number of the connection at this end.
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
    /// A line without its newline, a frame without its length field, or the bytes of one read, as the framing of the
    /// connection says.
    Received {
        /// The connection.
        conn: Conn,
        /// The contents.
        bytes: Bytes,
    },
    /// A line or a frame was longer than this side accepts.
    TooLong {
        /// The connection.
        conn: Conn,
        /// The longest accepted, in bytes.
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
    /// The events that stand for a borrowed one: several if one read has completed several lines or frames.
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
            // This program has no ports for HTTP.
            NetworkEvent::HttpRequest { .. } | NetworkEvent::HttpClosed { .. } => return Vec::new(),
        }]
    }
}

impl<A: Agent> World<A> {
    /// Lets the program outside of the grid use the network, as an agent does by
    /// [`Outbox::outside`](ovid_agent::Outbox::outside). Its events are in
    /// [`Happened::outside`](super::super::Happened::outside). HTTP requests are sent by [`World::request`] instead.
    ///
    /// ```
    /// # mod ovid { pub use ovid_agent::{self as agent, time}; pub use ovid_sim as sim; }
    /// use ovid::agent::{Agent, Carries, Input, NetworkEvent, NetworkRequest, NoMessage, Outbox, PortId, Stream};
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
    ///                     out.outside(NetworkRequest::Frames { conn, bytes: [line, b"\n"].concat().into() });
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
    /// let Some(&OutsideEvent::Opened { conn, .. }) = world.happened().outside.first() else { panic!("refused") };
    /// world.outside(NetworkRequest::Frames { conn, bytes: "hello\n".into() });
    /// world.run_until(Time::from_nanos(2_000_000_000));
    /// let answer = OutsideEvent::Received { conn, bytes: "hello".into() };
    /// assert_eq!(world.happened().outside.last(), Some(&answer));
    /// ```
    pub fn outside(&mut self, request: NetworkRequest) {
        self.handle_request(OUTSIDE, request);
    }
}
