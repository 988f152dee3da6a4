//! The wire formats for nodes on real sockets: the connection handshake and the message encoding.
//!
//! A [`Mesh`](super::mesh::Mesh) manages links but does no encoding. Its [`WireFormat`] provides a
//! [`Channel`] for each connection. The module `own` implements ovid's format, and `gen_hypar` that of the
//! Erlang library of the same name.

pub(crate) mod gen_hypar;
mod hello;
mod own;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::BoxAddress;
use ovid_agent::{Carries, Framing, Stream, Wire, WireError};

use self::gen_hypar::GenHypar;
pub(crate) use self::gen_hypar::Plain;
pub(super) use self::hello::NAME_BYTES_MAX;
use self::own::Own;
use super::{Control, Dialect, Message};

/// A wire protocol between nodes.
pub(super) trait WireFormat<M>: fmt::Debug + Send {
    /// Creates the channel for an incoming connection.
    fn accept(&self) -> Box<dyn Channel<M>>;

    /// Creates the channel for an outgoing link to `peer`, with the first bytes to send.
    fn dial(&self, peer: BoxAddress) -> (Box<dyn Channel<M>>, Bytes);

    /// Creates the channel for a connection that only looks up a node's advertised address, with the first
    /// bytes to send. Returns `None` if the format has no such request.
    fn find(&self) -> Option<(Box<dyn Channel<M>>, Bytes)>;

    /// Encodes everything that is sent on a temporary connection that carries only this message. Returns
    /// `None` if the format cannot express the message.
    fn one_shot_connection(&self, message: &OneShot<'_>) -> Option<Bytes>;

    /// Whether the format can encode this IP address as a node id.
    fn reaches(&self, _ip: IpAddr) -> bool {
        true
    }

    /// Whether the format supports forwarding broadcasts.
    fn has_broadcasts(&self) -> bool {
        true
    }

    /// How long a neighbour may leave queued bytes unread before it counts as stalled. `None` if keep-alives
    /// already detect failures.
    fn stuck_after(&self) -> Option<Duration> {
        None
    }
}

/// The codec state of one connection.
pub(super) trait Channel<M>: fmt::Debug + Send {
    /// Decodes the next item from the front of `bytes`, or returns `None` once `bytes` is exhausted. The
    /// first call may yield an item even if `bytes` is empty, because some formats do not wait for a
    /// handshake reply. After an error, the connection is unusable.
    fn read(&mut self, bytes: &mut &[u8]) -> Result<Option<Arrival<M>>, WireError>;

    /// The number of bytes buffered for an incomplete frame.
    fn pending_bytes(&self) -> usize;

    /// The reply that accepts the peer's handshake, if the format has one.
    fn welcome(&mut self) -> Option<Bytes>;

    /// The reply that rejects the peer's link, if the format has one.
    fn refusal(&mut self) -> Option<Bytes> {
        None
    }

    /// Encodes a message for the neighbour. Returns `None` if the message cannot be sent in the link's
    /// current state.
    fn message(&mut self, message: &Message<BoxAddress, M>) -> Option<Bytes>;

    /// Encodes a one-shot message to be sent over this link. Returns `None` if the message needs its own
    /// connection.
    fn one_shot(&mut self, message: &OneShot<'_>) -> Option<Bytes>;

    /// Whether this node is waiting for the reply to the request that opened the link.
    fn awaits_answer(&self) -> bool {
        false
    }

    /// Whether the peer is waiting for the reply to the request that opened the link.
    fn owes_answer(&self) -> bool {
        false
    }
}

/// A one-shot message: one that does not need a link.
#[derive(Clone, Copy, Debug)]
pub(super) enum OneShot<'a> {
    /// A membership message.
    Control(&'a Control<BoxAddress>),
    /// An application message.
    Application(&'a [u8]),
}

/// An item decoded from a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival<M> {
    /// The handshake, which states the purpose of the connection. Always the first item.
    Greeting(Greeting),
    /// A message from the neighbour.
    Message(Message<BoxAddress, M>),
    /// A one-shot membership message.
    Control(Control<BoxAddress>),
    /// A one-shot application message.
    Application(Bytes),
    /// A message that could not be decoded. Later messages can still be read.
    Malformed(WireError),
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Greeting {
    /// The connection becomes the link to `from`.
    Link {
        from: BoxAddress,
        /// A random id that changes when that node restarts. In a format that has no field for the id, it is
        /// a constant.
        life: u64,
    },
    /// The connection carries a single message.
    OneShot { from: Option<BoxAddress> },
    /// The peer wants to learn this node's advertised address.
    Find,
}

/// A node's handshake data and its limits on incoming messages.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) me: BoxAddress,
    /// A random id that changes when this node restarts.
    pub(super) life: u64,
    /// The name of the overlay. Connections from other overlays are rejected.
    pub(super) overlay: String,
    /// The maximum size of a message on a link, in bytes.
    pub(super) message_bytes_max: usize,
    /// The maximum size of a one-shot message from a node that is not a neighbour.
    pub(super) one_shot_bytes_max: usize,
}

impl Dialect {
    /// The listener configuration for a node of the overlay whose name is `overlay`.
    pub fn port(self, overlay: &str, tls: bool) -> Carries {
        let stream = Stream { framing: Framing::Raw, tls };
        match self {
            Self::Own => Carries::Shared { name: own::number_of(overlay), stream },
            Self::GenHypar => Carries::Stream(stream),
        }
    }

    /// Creates the wire format for this dialect.
    pub(super) fn format<M: Wire + Plain + 'static>(self, identity: Identity) -> Box<dyn WireFormat<M>> {
        match self {
            Self::Own => Box::new(Own::new(identity)),
            Self::GenHypar => Box::new(GenHypar::new(&identity)),
        }
    }
}
