//! The messages of the broadcast protocol.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::{Port, Wire, WireError};

use super::super::id::take;
use super::super::payload::SEQ_MAX;
use super::super::{Blob, Id, MessageId, PlumtreeMessage};

/// A message between two neighbours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BroadcastMessage<I> {
    /// A Plumtree message.
    Tree(PlumtreeMessage<I, Blob>),
    /// Watermarks: the latest message that the sender has received from each source.
    Highest(Box<[Watermark<I>]>),
    /// Requests a range of missing messages from a neighbour's cache. All of them belong to one incarnation
    /// of one source.
    Ask {
        /// The first missing message.
        first: MessageId<I>,
        /// The sequence number of the last missing message.
        last: u64,
        /// The maximum age of the messages to return. Older messages were sent before the requester joined,
        /// so it does not need them.
        age_max: Duration,
    },
    /// The reply to `Ask`: the requested messages that are in the responder's cache, or only the earliest
    /// ones if there are many. A gap in the list means that the responder lacks those messages. An empty list
    /// means that it has none of the requested messages.
    Answer {
        /// The first requested message.
        first: MessageId<I>,
        /// Whether the responder has seen the whole requested range. That is the case if it is the source, or
        /// if it joined no later than the requester and has delivered every message in the range.
        whole: bool,
        /// The messages, in ascending order of sequence number.
        messages: Box<[CachedMessage]>,
    },
    /// A unicast message, which is not forwarded.
    Direct(Bytes),
}

/// The latest message that a node has received from one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermark<I> {
    pub id: MessageId<I>,
    /// How long ago the announcing node received the message.
    pub age: Duration,
}

/// A message served from a node's cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedMessage {
    pub seq: u64,
    /// How long ago the responder received the message. If the responder itself fetched it from another
    /// node's cache, the age counts from its arrival at that node.
    pub age: Duration,
    pub contents: Bytes,
}

/// The tag in the first byte of a message. The fields follow, with integers in network byte order.
mod tag {
    pub(super) const TREE: u8 = 1;
    pub(super) const HIGHEST: u8 = 2;
    pub(super) const ASK: u8 = 3;
    pub(super) const ANSWER: u8 = 4;
    pub(super) const DIRECT: u8 = 5;
}

impl<I: Id> Wire for BroadcastMessage<I> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Tree(message) => {
                bytes.push(tag::TREE);
                message.encode(bytes);
            }
            Self::Highest(watermarks) => {
                bytes.push(tag::HIGHEST);
                for watermark in watermarks {
                    watermark.id.encode(bytes);
                    encode_ms(watermark.age, bytes);
                }
            }
            Self::Ask { first, last, age_max } => {
                bytes.push(tag::ASK);
                first.encode(bytes);
                bytes.extend(last.to_be_bytes());
                encode_ms(*age_max, bytes);
            }
            Self::Answer { first, whole, messages } => {
                bytes.push(tag::ANSWER);
                first.encode(bytes);
                bytes.push((*whole).into());
                for CachedMessage { seq, age, contents } in messages {
                    let length = u32::try_from(contents.len()).expect("messages are smaller than 4 GiB");
                    bytes.extend(seq.to_be_bytes());
                    encode_ms(*age, bytes);
                    bytes.extend(length.to_be_bytes());
                    bytes.extend_from_slice(contents);
                }
            }
            Self::Direct(contents) => {
                bytes.push(tag::DIRECT);
                bytes.extend_from_slice(contents);
            }
        }
    }

    fn decode(port: Port, mut bytes: &[u8]) -> Result<Self, WireError> {
        let [tag] = take(&mut bytes)?;
        let message = match tag {
            tag::TREE => return PlumtreeMessage::decode(port, bytes).map(Self::Tree),
            tag::DIRECT => return Ok(Self::Direct(Bytes::copy_from_slice(bytes))),
            tag::HIGHEST => Self::Highest(list(&mut bytes, WATERMARKS_MAX, watermark)?),
            tag::ASK => {
                let first = MessageId::decode(&mut bytes)?;
                let last = u64::from_be_bytes(take(&mut bytes)?);
                Self::Ask { first, last, age_max: decode_ms(&mut bytes)? }
            }
            tag::ANSWER => {
                let first: MessageId<I> = MessageId::decode(&mut bytes)?;
                let whole = take(&mut bytes)? != [0];
                let messages = list(&mut bytes, ANSWERS_MAX, cached_message)?;
                let ascend = messages.is_sorted_by(|one, other| one.seq < other.seq);
                if !ascend || messages.iter().any(|kept| !(first.seq..=SEQ_MAX).contains(&kept.seq)) {
                    return Err(WireError::new(
                        "the sequence numbers in a repair reply must ascend from the first one requested",
                    ));
                }
                Self::Answer { first, whole, messages }
            }
            tag => return Err(WireError::new(format!("unknown broadcast message tag {tag}"))),
        };
        if bytes.is_empty() { Ok(message) } else { Err(WireError::new("too long")) }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Tree(message) => message.kind(),
            Self::Highest(_) => "highest",
            Self::Ask { .. } => "ask",
            Self::Answer { .. } => "answer",
            Self::Direct(_) => "direct",
        }
    }
}

fn watermark<I: Id>(bytes: &mut &[u8]) -> Result<Watermark<I>, WireError> {
    Ok(Watermark { id: MessageId::decode(bytes)?, age: decode_ms(bytes)? })
}

fn cached_message(bytes: &mut &[u8]) -> Result<CachedMessage, WireError> {
    let (seq, age) = (u64::from_be_bytes(take(bytes)?), decode_ms(bytes)?);
    let length = u32::from_be_bytes(take(bytes)?);
    let length = usize::try_from(length).map_err(|_| WireError::new("too long"))?;
    let (contents, rest) = bytes.split_at_checked(length).ok_or_else(|| WireError::new("too short"))?;
    *bytes = rest;
    Ok(CachedMessage { seq, age, contents: Bytes::copy_from_slice(contents) })
}

/// Appends a duration as a four-byte number of milliseconds. Saturates at about seven weeks.
pub(crate) fn encode_ms(duration: Duration, bytes: &mut Vec<u8>) {
    bytes.extend(u32::try_from(duration.as_millis()).unwrap_or(u32::MAX).to_be_bytes());
}

/// Decodes a duration from the front of `bytes` and advances the slice.
pub(crate) fn decode_ms(bytes: &mut &[u8]) -> Result<Duration, WireError> {
    Ok(Duration::from_millis(u32::from_be_bytes(take(bytes)?).into()))
}

/// Decodes entries up to the end of `bytes`.
pub(crate) fn list<T>(
    bytes: &mut &[u8],
    count_max: usize,
    read: impl Fn(&mut &[u8]) -> Result<T, WireError>,
) -> Result<Box<[T]>, WireError> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        if entries.len() == count_max {
            return Err(WireError::new(format!("more than {count_max} entries")));
        }
        entries.push(read(bytes)?);
    }
    Ok(entries.into())
}

/// The maximum number of watermarks in a [`BroadcastMessage::Highest`].
pub(super) const WATERMARKS_MAX: usize = 1024;

/// The maximum number of messages in a [`BroadcastMessage::Answer`].
pub(super) const ANSWERS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use ovid_agent::Peer;
    use proptest::prelude::*;

    use super::*;

    type Msg = BroadcastMessage<Peer>;

    fn id() -> impl Strategy<Value = MessageId<Peer>> {
        (any::<u32>(), any::<u64>(), 1..=SEQ_MAX).prop_map(|(source, incarnation, seq)| MessageId {
            source: Peer(source),
            incarnation,
            seq,
        })
    }

    fn contents() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
    }

    fn message() -> impl Strategy<Value = Msg> {
        let ms = || any::<u32>().prop_map(|ms| Duration::from_millis(ms.into()));
        let watermarks =
            prop::collection::vec((id(), ms()).prop_map(|(id, age)| Watermark { id, age }), 0..9);
        let answers = prop::collection::btree_map(1..=SEQ_MAX, (ms(), contents()), 0..5);
        prop_oneof![
            Just(Msg::Tree(PlumtreeMessage::Prune)),
            (id(), contents()).prop_map(|(id, contents)| {
                Msg::Tree(PlumtreeMessage::Gossip { id, round: 3, payload: Blob(contents) })
            }),
            watermarks.prop_map(|watermarks| Msg::Highest(watermarks.into())),
            (id(), any::<u64>(), ms()).prop_map(|(first, last, age_max)| Msg::Ask { first, last, age_max }),
            (id(), any::<bool>(), answers).prop_map(|(first, whole, messages)| {
                let messages = messages.into_iter().filter(|(seq, _)| *seq >= first.seq);
                let kept = messages.map(|(seq, (age, contents))| CachedMessage { seq, age, contents });
                Msg::Answer { first, whole, messages: kept.collect() }
            }),
            contents().prop_map(Msg::Direct),
        ]
    }

    proptest! {
        #[test]
        fn messages_round_trip(message in message()) {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            prop_assert_eq!(Msg::decode(Port(0), &bytes), Ok(message));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(mut bytes: Vec<u8>, tag in 0..7_u8) {
            let _ = Msg::decode(Port(0), &bytes);
            bytes.insert(0, tag);
            let _ = Msg::decode(Port(0), &bytes);
        }
    }

    #[test]
    fn oversized_and_unsorted_lists_are_rejected() {
        let first = MessageId { source: Peer(1), incarnation: 1, seq: 5 };
        let refused = |message: Msg| {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            Msg::decode(Port(0), &bytes).is_err()
        };
        let watermark = Watermark { id: first, age: Duration::ZERO };
        assert!(!refused(Msg::Highest(vec![watermark; WATERMARKS_MAX].into())));
        assert!(refused(Msg::Highest(vec![watermark; WATERMARKS_MAX + 1].into())));
        let kept = |seq: &u64| CachedMessage { seq: *seq, age: Duration::ZERO, contents: Bytes::new() };
        let answer = |numbers: &[u64]| Msg::Answer {
            first,
            whole: true,
            messages: numbers.iter().map(kept).collect(),
        };
        assert!(!refused(answer(&[5, 9])));
        assert!(refused(answer(&[9, 9])) && refused(answer(&[4])));
        assert!(refused(answer(&[u64::MAX])));
    }
}
