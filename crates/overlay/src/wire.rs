//! The wire formats between nodes with addresses: how a connection begins, and how messages become bytes.
//!
//! A [`Mesh`](super::mesh::Mesh) keeps the links and knows no bytes. Its [`WireFormat`] gives each connection a
//! [`Channel`]. `own` is the format of this program, and `gen_hypar` that of the implementation in Erlang.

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
pub use self::gen_hypar::Plain;
pub(super) use self::hello::NAME_BYTES_MAX;
use self::own::Own;
use super::{Control, Dialect, Message};

/// A protocol between nodes.
pub(super) trait WireFormat<M>: fmt::Debug + Send {
    /// A connection that came in.
    fn accept(&self) -> Box<dyn Channel<M>>;

    /// A connection that was dialled for a link to `peer`, and its first bytes.
    fn dial(&self, peer: BoxAddress) -> (Box<dyn Channel<M>>, Bytes);

    /// A connection that was dialled to learn the address of a node, and its first bytes. `None` if there is no such
    /// question.
    fn find(&self) -> Option<(Box<dyn Channel<M>>, Bytes)>;

    /// All bytes of a connection that carries only this message. `None` if nodes do not exchange it.
    fn alone(&self, message: &OneShot<'_>) -> Option<Bytes>;

    /// Whether messages can name nodes at this address.
    fn reaches(&self, _ip: IpAddr) -> bool {
        true
    }

    /// Whether nodes pass broadcasts on.
    fn has_broadcasts(&self) -> bool {
        true
    }

    /// How long a neighbour may take no bytes although some wait for it. `None` if keep-alives show that it lives.
    fn stuck_after(&self) -> Option<Duration> {
        None
    }
}

/// One connection between two nodes.
pub(super) trait Channel<M>: fmt::Debug + Send {
    /// Takes the next part from the front of `bytes`; `None` once they are used up. The first call may have no bytes:
    /// some formats need no answer. After an error nothing more can be read.
    fn read(&mut self, bytes: &mut &[u8]) -> Result<Option<Arrival<M>>, WireError>;

    /// The number of bytes stored of an unfinished part.
    fn pending_bytes(&self) -> usize;

    /// What the other side gets after its greeting.
    fn welcome(&mut self) -> Option<Bytes>;

    /// What the other side gets if its link is refused.
    fn refusal(&mut self) -> Option<Bytes> {
        None
    }

    /// The bytes of a message for the neighbour. `None` if it has no place on this link now.
    fn message(&mut self, message: &Message<BoxAddress, M>) -> Option<Bytes>;

    /// The bytes of a one-shot message. `None` if it needs a connection of its own.
    fn one_shot(&mut self, message: &OneShot<'_>) -> Option<Bytes>;

    /// Whether the request with which this node has opened the link is not answered yet.
    fn awaits_answer(&self) -> bool {
        false
    }

    /// Whether the other side waits for the answer to the request with which it has opened the link.
    fn owes_answer(&self) -> bool {
        false
    }
}

/// A message without a link.
#[derive(Clone, Copy, Debug)]
pub(super) enum OneShot<'a> {
    /// Of the membership.
    Control(&'a Control<BoxAddress>),
    /// Of the program on the overlay.
    Application(&'a [u8]),
}

/// Something that has arrived on a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival<M> {
    /// Why the connection exists. This comes first.
    Greeting(Greeting),
    /// A message of the neighbour.
    Message(Message<BoxAddress, M>),
    /// A one-shot message of the membership.
    Control(Control<BoxAddress>),
    /// A one-shot message of the program on the overlay.
    Application(Bytes),
    /// A message that cannot be decoded. The next ones can be read.
    Garbled(WireError),
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Greeting {
    /// It becomes the link to this node.
    Link {
        from: BoxAddress,
        /// Differs between the starts of one node, if the format has a field for it.
        life: u64,
    },
    /// It brings one message.
    OneShot { from: Option<BoxAddress> },
    /// The other side wants to know the address of this node.
    Find,
}

/// What a node says about itself, and the limits of what it reads.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) me: BoxAddress,
    /// Differs between the starts of this node.
    pub(super) life: u64,
    /// The name of the overlay. Nodes of other overlays are refused.
    pub(super) overlay: String,
    /// The longest message on a link, in bytes.
    pub(super) message_bytes_max: usize,
    /// The longest message of a node that is no neighbour.
    pub(super) one_shot_bytes_max: usize,
}

impl Dialect {
    /// What the port of a node on the overlay of this name carries.
    pub fn port(self, overlay: &str, tls: bool) -> Carries {
        let stream = Stream { framing: Framing::Raw, tls };
        match self {
            Self::Own => Carries::Shared { name: own::number_of(overlay), stream },
            Self::GenHypar => Carries::Stream(stream),
        }
    }

    /// The wire format of this protocol.
    pub(super) fn format<M: Wire + Plain + 'static>(self, identity: Identity) -> Box<dyn WireFormat<M>> {
        match self {
            Self::Own => Box::new(Own::new(identity)),
            Self::GenHypar => Box::new(GenHypar::new(&identity)),
        }
    }
}
