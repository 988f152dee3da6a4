//! Ovid's own wire format: length-prefixed frames.
//!
//! A connection starts with the first eight bytes of the SHA-256 of the overlay's name, which lets several
//! overlays share a port ([`Carries::Shared`](ovid_agent::Carries::Shared)). The overlay of the chat room
//! lab is named `ovid server`. Frames follow, each with a 4-byte big-endian length. Each side's first frame
//! is a [`Hello`]. Every later frame starts with a byte that gives its kind.

use bytes::Bytes;
use ovid_agent::grid::BoxAddress;
use ovid_agent::wire::{LengthCutter, length_frame};
use ovid_agent::{Port, Wire, WireError};
use sha2::{Digest, Sha256};

use super::hello::{Hello, Purpose};
use super::{Arrival, Channel, Greeting, Identity, OneShot, WireFormat};
use crate::Message;

/// Ovid's own wire format for one node.
#[derive(Debug)]
pub(super) struct Own {
    identity: Identity,
    /// The hash of the overlay's name.
    number: u64,
}

/// The codec state of one connection.
#[derive(Debug)]
struct Frames {
    cutter: LengthCutter,
    identity: Identity,
    greeted: bool,
}

/// The kind of a frame, which is its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A message between neighbours.
    Node = 1,
    /// A one-shot membership message. One-shot messages can also be sent to nodes that are not neighbours.
    Control = 2,
    /// A one-shot application message.
    Application = 3,
}

/// The maximum size of the first frame. It limits how much memory a peer can make this node allocate before
/// the peer has identified itself.
const HELLO_BYTES_MAX: usize = 512;

impl Own {
    pub(super) fn new(identity: Identity) -> Self {
        let number = number_of(&identity.overlay);
        Self { identity, number }
    }

    fn channel(&self) -> Frames {
        Frames { cutter: LengthCutter::new(HELLO_BYTES_MAX), identity: self.identity.clone(), greeted: false }
    }

    /// The first bytes of a connection.
    fn opening(&self, purpose: Purpose) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], &self.identity.hello(purpose)].concat()
    }
}

/// Hashes an overlay's name to the number that identifies it on a shared port.
pub(super) fn number_of(overlay: &str) -> u64 {
    let digest = Sha256::digest(overlay.as_bytes());
    u64::from_be_bytes(*digest.first_chunk().expect("32 bytes"))
}

impl Identity {
    /// This node's handshake frame.
    fn hello(&self, purpose: Purpose) -> Bytes {
        let Self { me, life, overlay, .. } = self;
        length_frame(|bytes| {
            Hello { purpose, from: *me, life: *life, overlay: overlay.clone() }.encode(bytes);
        })
    }
}

impl<M: Wire> WireFormat<M> for Own {
    fn accept(&self) -> Box<dyn Channel<M>> {
        Box::new(self.channel())
    }

    fn dial(&self, _: BoxAddress) -> (Box<dyn Channel<M>>, Bytes) {
        (Box::new(self.channel()), self.opening(Purpose::Link).into())
    }

    fn find(&self) -> Option<(Box<dyn Channel<M>>, Bytes)> {
        Some((Box::new(self.channel()), self.opening(Purpose::Find).into()))
    }

    fn one_shot_connection(&self, message: &OneShot<'_>) -> Option<Bytes> {
        let mut bytes = self.opening(Purpose::OneShot);
        bytes.extend_from_slice(&one_shot_frame(message));
        Some(bytes.into())
    }
}

impl<M: Wire> Channel<M> for Frames {
    fn read(&mut self, bytes: &mut &[u8]) -> Result<Option<Arrival<M>>, WireError> {
        let frame = self.cutter.cut_one(bytes).map_err(|error| WireError::new(error.to_string()))?;
        let Some(frame) = frame else { return Ok(None) };
        if self.greeted {
            return Ok(Some(arrival_of(frame)));
        }
        let Hello { purpose, from, life, overlay } = Hello::decode(frame)?;
        if overlay != self.identity.overlay {
            return Err(WireError::new(format!("{from} is on another overlay, {overlay:?}")));
        }
        self.greeted = true;
        let (greeting, bytes_max) = match purpose {
            Purpose::Link => (Greeting::Link { from, life }, self.identity.message_bytes_max),
            Purpose::OneShot => (Greeting::OneShot { from: Some(from) }, self.identity.one_shot_bytes_max),
            Purpose::Find => (Greeting::Find, 0),
        };
        self.cutter.limit(KIND_BYTES + bytes_max);
        Ok(Some(Arrival::Greeting(greeting)))
    }

    fn pending_bytes(&self) -> usize {
        self.cutter.pending_bytes()
    }

    fn welcome(&mut self) -> Option<Bytes> {
        Some(self.identity.hello(Purpose::Link))
    }

    fn message(&mut self, message: &Message<BoxAddress, M>) -> Option<Bytes> {
        Some(frame(Kind::Node, |bytes| message.encode(bytes)))
    }

    fn one_shot(&mut self, message: &OneShot<'_>) -> Option<Bytes> {
        Some(one_shot_frame(message))
    }
}

/// Decodes a frame that follows the handshake.
fn arrival_of<M: Wire>(frame: &[u8]) -> Arrival<M> {
    let kinds = [Kind::Node, Kind::Control, Kind::Application];
    let kind = frame.first().and_then(|first| kinds.into_iter().find(|kind| *kind as u8 == *first));
    let decoded = |body| Message::<BoxAddress, M>::decode(Port::ANSWERS, body);
    match (kind, frame.get(KIND_BYTES..).unwrap_or_default()) {
        (None, _) => Arrival::Malformed(WireError::new("unknown frame kind")),
        (Some(Kind::Application), body) => Arrival::Application(Bytes::copy_from_slice(body)),
        (Some(Kind::Node), body) => decoded(body).map_or_else(Arrival::Malformed, Arrival::Message),
        (Some(Kind::Control), body) => match decoded(body) {
            Ok(Message::Control(control)) => Arrival::Control(control),
            Ok(Message::Payload(_)) => {
                Arrival::Malformed(WireError::new("a one-shot message cannot carry a layer payload"))
            }
            Err(error) => Arrival::Malformed(error),
        },
    }
}

fn one_shot_frame(message: &OneShot<'_>) -> Bytes {
    match message {
        OneShot::Control(control) => {
            frame(Kind::Control, |bytes| Message::<_, NoPayload>::Control((*control).clone()).encode(bytes))
        }
        OneShot::Application(message) => frame(Kind::Application, |bytes| bytes.extend_from_slice(message)),
    }
}

/// The payload type for encoding one-shot membership messages, which never carry a payload.
type NoPayload = ovid_agent::NoMessage;

fn frame(kind: Kind, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    length_frame(|bytes| {
        bytes.push(kind as u8);
        write(bytes);
    })
}

const KIND_BYTES: usize = 1;
