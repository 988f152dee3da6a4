//! The frames of `gen_hypar`, an Erlang implementation of the `HyParView` overlay from 2012.
//!
//! The node that opens a connection sends `hypar`, followed by a frame that states the connection's purpose
//! and usually the node's ID. After that, the connection is a link on which both sides send frames. A frame
//! consists of the length of its body (four bytes in network order), a tag, and the fields. A node's ID is
//! six bytes: the IPv4 address and the port on which it listens.
//!
//! The meaning of a frame depends on the frames before it. The reply to `NEIGHBOUR` is a one-byte
//! body, 1 or 0, but 1 is also the tag of `MESSAGE`. So a [`HyparCutter`] tracks the state of its connection.

mod cutter;

use std::net::{Ipv4Addr, SocketAddrV4};

use thiserror::Error;

pub use self::cutter::HyparCutter;

/// The first bytes of every connection.
pub const HYPAR_OPENER: &[u8; 5] = b"hypar";

/// The maximum number of IDs accepted in one frame. By default, nodes send eight IDs.
const IDS_MAX: usize = 256;
/// The size of the length prefix.
const LENGTH_BYTES: usize = 4;
/// The size of a node ID.
const ID_BYTES: usize = 6;

/// One frame, without its length prefix. Each variant is documented with its tag and its `gen_hypar` name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HyparFrame<'a> {
    /// 1 `MESSAGE`: a payload for the layer above.
    Message(&'a [u8]),
    /// 2 `JOIN`: the sender joins the overlay. Never answered.
    Join(SocketAddrV4),
    /// 3 `FORWARDJOIN`: announces a joining node.
    ForwardJoin {
        /// The node that has joined.
        joiner: SocketAddrV4,
        /// The number of hops left.
        ttl: u8,
    },
    /// 4 `JOINREPLY`: sent to a joining node by the node at which its `FORWARDJOIN` made the last hop. Never
    /// answered.
    JoinReply(SocketAddrV4),
    /// 5 and 6 `NEIGHBOUR`: the sender asks to become a neighbour.
    Neighbour {
        /// The sender.
        asker: SocketAddrV4,
        /// Whether the request has high priority, because the sender has no neighbours.
        high: bool,
    },
    /// The reply to `NEIGHBOUR`: one byte, without a tag.
    Answer {
        /// Whether the two nodes are neighbours now.
        accept: bool,
    },
    /// 7 `SHUFFLE`: a sample of the nodes that the origin knows (its active and passive views).
    Shuffle {
        /// The node that started the shuffle.
        origin: SocketAddrV4,
        /// The number of hops left.
        ttl: u8,
        /// The sample. The Erlang node puts the origin first.
        ids: Vec<SocketAddrV4>,
    },
    /// 8 `SHUFFLEREPLY`: the reply to the origin of a shuffle. It uses its own connection and does not name
    /// its sender.
    ShuffleReply {
        /// The sample.
        ids: Vec<SocketAddrV4>,
    },
    /// 9 `DISCONNECT`: the last frame of a link. The receiver closes the connection.
    Disconnect,
    /// 10 `KEEPALIVE`: shows that the sender is alive. The Erlang node accepts it, but never sends it.
    KeepAlive,
}

/// Why a connection cannot be read any further. The peer is at fault; the connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HyparError {
    /// The connection does not begin with `hypar`.
    #[error("does not begin with \"hypar\"")]
    NotHypar,
    /// A frame has no tag.
    #[error("an empty frame")]
    Empty,
    /// The frame is longer than this node accepts.
    #[error("a frame of {bytes} bytes is longer than {bytes_max}")]
    TooLong {
        /// The length in its length field.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The tag is unknown or not allowed in the connection's current state.
    #[error("unexpected frame with the tag {tag} {place}")]
    Unexpected {
        tag: u8,
        /// A description of the connection's state, such as "on a link".
        place: &'static str,
    },
    /// Fields are missing, or there are too many.
    #[error("{bytes} bytes is an invalid length for the fields of a frame with the tag {tag}")]
    BadLength {
        tag: u8,
        /// The length of the fields.
        bytes: usize,
    },
}

mod tag {
    pub(super) const MESSAGE: u8 = 1;
    pub(super) const JOIN: u8 = 2;
    pub(super) const FORWARD_JOIN: u8 = 3;
    pub(super) const JOIN_REPLY: u8 = 4;
    pub(super) const NEIGHBOUR_HIGH: u8 = 5;
    pub(super) const NEIGHBOUR_LOW: u8 = 6;
    pub(super) const SHUFFLE: u8 = 7;
    pub(super) const SHUFFLE_REPLY: u8 = 8;
    pub(super) const DISCONNECT: u8 = 9;
    pub(super) const KEEP_ALIVE: u8 = 10;
    /// Each of the two tags below is the entire body of a `NEIGHBOUR` reply.
    pub(super) const DECLINE: u8 = 0;
    pub(super) const ACCEPT: u8 = 1;
}

/// The frame that is expected next on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// The opening bytes `hypar`.
    Opener,
    /// The frame that states the connection's purpose.
    First,
    /// The reply to our `NEIGHBOUR`.
    Answer,
    /// Any frame that is allowed on an established link.
    Link,
    /// No more frames, because the connection was opened for a single frame.
    End,
}

/// Parses one non-empty frame, given without its length prefix, and advances the state.
fn parse<'a>(expected: &mut Expected, frame: &'a [u8]) -> Result<HyparFrame<'a>, HyparError> {
    let (tag, mut rest) = (frame[0], &frame[1..]);
    if !expected.allows(tag) {
        return Err(HyparError::Unexpected { tag, place: expected.name() });
    }
    let bad_length = HyparError::BadLength { tag, bytes: rest.len() };
    let frame = match *expected {
        Expected::Answer => HyparFrame::Answer { accept: tag == tag::ACCEPT },
        _ => fields(tag, &mut rest).ok_or(bad_length)?,
    };
    if !rest.is_empty() {
        return Err(bad_length);
    }
    *expected = if matches!(frame, HyparFrame::ShuffleReply { .. }) { Expected::End } else { Expected::Link };
    Ok(frame)
}

/// Parses a frame's fields from `rest`. Returns `None` if they are incomplete.
fn fields<'a>(tag: u8, rest: &mut &'a [u8]) -> Option<HyparFrame<'a>> {
    Some(match tag {
        tag::MESSAGE => HyparFrame::Message(std::mem::take(rest)),
        tag::JOIN => HyparFrame::Join(id(rest)?),
        tag::FORWARD_JOIN => HyparFrame::ForwardJoin { joiner: id(rest)?, ttl: byte(rest)? },
        tag::JOIN_REPLY => HyparFrame::JoinReply(id(rest)?),
        tag::NEIGHBOUR_HIGH => HyparFrame::Neighbour { asker: id(rest)?, high: true },
        tag::NEIGHBOUR_LOW => HyparFrame::Neighbour { asker: id(rest)?, high: false },
        tag::SHUFFLE => HyparFrame::Shuffle { origin: id(rest)?, ttl: byte(rest)?, ids: ids(rest)? },
        tag::SHUFFLE_REPLY => HyparFrame::ShuffleReply { ids: ids(rest)? },
        tag::DISCONNECT => HyparFrame::Disconnect,
        tag::KEEP_ALIVE => HyparFrame::KeepAlive,
        _ => return None,
    })
}

impl Expected {
    /// Whether a frame with this tag is allowed in this state.
    fn allows(self, tag: u8) -> bool {
        let tags: &[u8] = match self {
            Self::Opener | Self::End => &[],
            Self::First => {
                &[tag::JOIN, tag::JOIN_REPLY, tag::NEIGHBOUR_HIGH, tag::NEIGHBOUR_LOW, tag::SHUFFLE_REPLY]
            }
            Self::Answer => &[tag::ACCEPT, tag::DECLINE],
            Self::Link => &[tag::MESSAGE, tag::FORWARD_JOIN, tag::SHUFFLE, tag::DISCONNECT, tag::KEEP_ALIVE],
        };
        tags.contains(&tag)
    }

    /// Describes this state for error messages.
    fn name(self) -> &'static str {
        match self {
            Self::Opener => "before the opener",
            Self::First => "at the beginning of a connection",
            Self::Answer => "in place of an answer",
            Self::Link => "on a link",
            Self::End => "after the only frame of its connection",
        }
    }
}

fn byte(bytes: &mut &[u8]) -> Option<u8> {
    let (first, rest) = bytes.split_first()?;
    *bytes = rest;
    Some(*first)
}

fn id(bytes: &mut &[u8]) -> Option<SocketAddrV4> {
    let ([a, b, c, d, high, low], rest) = bytes.split_first_chunk::<ID_BYTES>()?;
    *bytes = rest;
    Some(SocketAddrV4::new(Ipv4Addr::new(*a, *b, *c, *d), u16::from_be_bytes([*high, *low])))
}

/// Parses ids up to the end of `bytes`.
fn ids(bytes: &mut &[u8]) -> Option<Vec<SocketAddrV4>> {
    if bytes.len() > IDS_MAX * ID_BYTES {
        return None;
    }
    let mut ids = Vec::with_capacity(bytes.len() / ID_BYTES);
    while !bytes.is_empty() {
        ids.push(id(bytes)?);
    }
    Some(ids)
}

impl HyparFrame<'_> {
    /// Appends the frame to `bytes`, with its length prefix.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.extend([0; LENGTH_BYTES]);
        match self {
            Self::Message(message) => {
                bytes.push(tag::MESSAGE);
                bytes.extend_from_slice(message);
            }
            Self::Join(id) => encode_id(bytes, tag::JOIN, *id),
            Self::ForwardJoin { joiner, ttl } => {
                encode_id(bytes, tag::FORWARD_JOIN, *joiner);
                bytes.push(*ttl);
            }
            Self::JoinReply(id) => encode_id(bytes, tag::JOIN_REPLY, *id),
            Self::Neighbour { asker, high: true } => encode_id(bytes, tag::NEIGHBOUR_HIGH, *asker),
            Self::Neighbour { asker, high: false } => encode_id(bytes, tag::NEIGHBOUR_LOW, *asker),
            Self::Answer { accept } => bytes.push(if *accept { tag::ACCEPT } else { tag::DECLINE }),
            Self::Shuffle { origin, ttl, ids } => {
                encode_id(bytes, tag::SHUFFLE, *origin);
                bytes.push(*ttl);
                bytes.extend(ids.iter().copied().flat_map(id_bytes));
            }
            Self::ShuffleReply { ids } => {
                bytes.push(tag::SHUFFLE_REPLY);
                bytes.extend(ids.iter().copied().flat_map(id_bytes));
            }
            Self::Disconnect => bytes.push(tag::DISCONNECT),
            Self::KeepAlive => bytes.push(tag::KEEP_ALIVE),
        }
        let length =
            u32::try_from(bytes.len() - start - LENGTH_BYTES).expect("frames are far smaller than 4 GiB");
        bytes[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    }
}

fn encode_id(bytes: &mut Vec<u8>, tag: u8, id: SocketAddrV4) {
    bytes.push(tag);
    bytes.extend(id_bytes(id));
}

fn id_bytes(id: SocketAddrV4) -> [u8; ID_BYTES] {
    let [a, b, c, d] = id.ip().octets();
    let [high, low] = id.port().to_be_bytes();
    [a, b, c, d, high, low]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_matches_the_erlang_node() {
        let id = "10.0.0.7:3001".parse().expect("valid");
        let other = "10.0.0.8:258".parse().expect("valid");
        let name = [10, 0, 0, 7, 0x0b, 0xb9];
        let cases: [(HyparFrame, &[u8]); 4] = [
            (HyparFrame::Join(id), &[&[0, 0, 0, 7, 2][..], &name].concat()),
            (HyparFrame::ForwardJoin { joiner: id, ttl: 6 }, &[&[0, 0, 0, 8, 3][..], &name, &[6]].concat()),
            (
                HyparFrame::Shuffle { origin: id, ttl: 5, ids: vec![id, other] },
                &[&[0, 0, 0, 20, 7][..], &name, &[5], &name, &[10, 0, 0, 8, 1, 2]].concat(),
            ),
            (HyparFrame::Answer { accept: true }, &[0, 0, 0, 1, 1]),
        ];
        for (frame, bytes) in cases {
            let mut written = Vec::new();
            frame.encode(&mut written);
            assert_eq!(written, bytes);
        }
    }
}
