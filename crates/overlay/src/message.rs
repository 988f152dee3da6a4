//! The messages between nodes of an overlay.

use ovid_agent::codec::{Encoded, Fixed, Reader, ToEnd, encoded};
use ovid_agent::{Port, Wire, WireError};

use super::Id;
use super::id::{AsId, IdsToEnd};

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<I, M> {
    /// `MESSAGE`: a message of the layer.
    Payload(M),
    /// A message of the membership.
    Control(Control<I>),
}

/// The messages of the membership, with the names of the paper (Sections 4.3 to 4.5, Algorithm 1). The link tells who
/// has sent a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control<I> {
    /// The first message of a joining node to its contact. It is always accepted.
    Join,
    /// Announces a joining node, on a random walk.
    ForwardJoin {
        /// The node that has joined.
        joiner: I,
        /// The number of hops left.
        ttl: u8,
    },
    /// The first message to a joining node from the node at which its forward join has ended. It is always accepted.
    JoinReply,
    /// Asks to become a neighbour. The request has high priority if the sender has no neighbours; then it is always
    /// accepted.
    Neighbour {
        /// Whether the sender has no neighbours.
        high: bool,
    },
    /// The answer to `Neighbour`, and in the full protocol also to `Join` and `JoinReply`.
    NeighbourReply {
        /// Whether the two nodes are neighbours now.
        accept: bool,
    },
    /// A sample of the origin's views, on a random walk.
    Shuffle {
        /// The node that has begun the shuffle.
        origin: I,
        /// The number of the origin's shuffle, by which it recognises the answer. Zero if the wire protocol has no
        /// field for it.
        number: u32,
        /// The number of hops left.
        ttl: u8,
        /// The sample, without the origin.
        ids: Box<[I]>,
    },
    /// A sample of the passive view of the node at which the shuffle has ended. It goes to the origin as a one-shot
    /// message.
    ShuffleReply {
        /// The number of the shuffle.
        number: u32,
        ids: Box<[I]>,
    },
    /// The sender has removed the receiver from its active view. This is the last message on a link.
    Disconnect,
    /// Shows that the sender is alive, and carries the name of its island.
    KeepAlive(Option<Island<I>>),
    /// Asks a remembered node whether it is in another island than the sender. This is a one-shot message.
    Probe {
        /// The sender.
        origin: I,
        /// The island of the sender.
        island: Island<I>,
    },
    /// Measures the round trip; the receiver answers at once. This message and those below belong to X-BOT (SRDS
    /// 2009), which replaces slow links by faster ones.
    Ping {
        /// Returned in the answer.
        number: u32,
    },
    /// The answer to `Ping`.
    Pong {
        /// The number from the `Ping`.
        number: u32,
    },
    /// Asks to become a neighbour in place of one that is farther away. Answered by `NeighbourReply`.
    Optimise {
        /// The neighbour to be replaced.
        old: I,
        /// The difference between the two round trips, in microseconds.
        gain_us: u32,
    },
    /// Asks a neighbour whether the sender may replace it by `initiator`. The receiver would get `old` as a neighbour
    /// instead.
    Replace {
        /// The node that would take the receiver's place.
        initiator: I,
        /// The node that would become the receiver's neighbour.
        old: I,
        /// The longest round trip to `old`, in microseconds, with which the exchange is a gain for all four together.
        limit_us: u32,
    },
    /// The answer to `Replace`.
    ReplaceReply {
        /// The `initiator` from the `Replace`.
        initiator: I,
        /// Whether the receiver agrees.
        accept: bool,
    },
    /// Asks to become a neighbour in place of `initiator`, which will get another neighbour. Answered by
    /// `NeighbourReply`.
    Switch {
        /// The neighbour to be replaced.
        initiator: I,
    },
}

/// The name of an island, which is a connected part of the overlay. It consists of the smallest node id, the *root*,
/// and a counter that the root increases regularly.
///
/// Within an island all nodes know almost the same name. Two islands with the same root have different counters,
/// because a root begins to count at a random number after each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Island<I> {
    /// The smallest node id of the island.
    pub root: I,
    /// The counter of the root, which starts at a random number.
    pub beat: u64,
}

encoded! {
    enum Control<I: Id> {
        // 1 is a message of the layer.
        2 "join" => Join,
        3 "forwardjoin" => ForwardJoin { ttl, joiner as AsId },
        4 "joinreply" => JoinReply,
        5 "neighbour" => Neighbour { high = true },
        6 "neighbour" => Neighbour { high = false },
        7 "shuffle" => Shuffle { ttl, number, origin as AsId, ids as IdsToEnd<IDS_MAX> },
        8 "shufflereply" => ShuffleReply { number, ids as IdsToEnd<IDS_MAX> },
        9 "disconnect" => Disconnect,
        10 "keepalive" => KeepAlive(island as ToEnd),
        11 "neighbourreply" => NeighbourReply { accept = true },
        12 "neighbourreply" => NeighbourReply { accept = false },
        13 "probe" => Probe { origin as AsId, island },
        14 "ping" => Ping { number },
        15 "pong" => Pong { number },
        16 "optimise" => Optimise { gain_us, old as AsId },
        17 "replace" => Replace { limit_us, initiator as AsId, old as AsId },
        18 "replacereply" => ReplaceReply { accept = true, initiator as AsId },
        19 "replacereply" => ReplaceReply { accept = false, initiator as AsId },
        20 "switch" => Switch { initiator as AsId },
    }
}

encoded! { struct Island<I: Id> { root as AsId, beat as Fixed } }

/// The tag of a message of the layer.
const PAYLOAD: u8 = 1;

/// The most ids in a message. The receiver decides how many of them it uses.
const IDS_MAX: usize = 256;

impl<I: Id, M: Wire> Wire for Message<I, M> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Payload(message) => {
                bytes.push(PAYLOAD);
                message.encode(bytes);
            }
            Self::Control(control) => control.put(bytes),
        }
    }

    fn decode(port: Port, bytes: &[u8]) -> Result<Self, WireError> {
        match bytes {
            [PAYLOAD, rest @ ..] => M::decode(port, rest).map(Self::Payload),
            bytes => Reader::copying(bytes).read_all().map(Self::Control),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Payload(message) => message.kind(),
            Self::Control(control) => control.kind_name(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use ovid_agent::{Peer, Text};
    use proptest::prelude::*;

    use super::*;

    type Msg = Message<Peer, Text>;

    fn control() -> impl Strategy<Value = Control<Peer>> {
        let peer = || any::<u32>().prop_map(Peer);
        let ids = || proptest::collection::vec(peer(), 0..9).prop_map(Into::into);
        let island = || (peer(), any::<u64>()).prop_map(|(root, beat)| Island { root, beat });
        prop_oneof![
            Just(Control::Join),
            Just(Control::JoinReply),
            Just(Control::Disconnect),
            (peer(), any::<u8>()).prop_map(|(joiner, ttl)| Control::ForwardJoin { joiner, ttl }),
            any::<bool>().prop_map(|high| Control::Neighbour { high }),
            any::<bool>().prop_map(|accept| Control::NeighbourReply { accept }),
            (peer(), any::<u32>(), any::<u8>(), ids())
                .prop_map(|(origin, number, ttl, ids)| Control::Shuffle { origin, number, ttl, ids }),
            (any::<u32>(), ids()).prop_map(|(number, ids)| Control::ShuffleReply { number, ids }),
            proptest::option::of(island()).prop_map(Control::KeepAlive),
            (peer(), island()).prop_map(|(origin, island)| Control::Probe { origin, island }),
            any::<u32>().prop_map(|number| Control::Ping { number }),
            any::<u32>().prop_map(|number| Control::Pong { number }),
            (peer(), any::<u32>()).prop_map(|(old, gain_us)| Control::Optimise { old, gain_us }),
            (peer(), peer(), any::<u32>()).prop_map(|(initiator, old, limit_us)| Control::Replace {
                initiator,
                old,
                limit_us
            }),
            (peer(), any::<bool>())
                .prop_map(|(initiator, accept)| Control::ReplaceReply { initiator, accept }),
            peer().prop_map(|initiator| Control::Switch { initiator }),
        ]
    }

    proptest! {
        #[test]
        fn messages_survive_encoding(control in control(), text: String) {
            for message in [Msg::Control(control), Msg::Payload(Text(text))] {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                prop_assert_eq!(Msg::decode(Port(0), &bytes), Ok(message));
            }
        }

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes: Vec<u8>) {
            let _ = Msg::decode(Port(0), &bytes);
        }
    }

    /// Each kind of message, with its bytes. Nodes of different versions exchange them.
    fn messages_with_their_bytes() -> Vec<(&'static str, Control<Peer>)> {
        let (joiner, origin, initiator, old) = (Peer(1), Peer(2), Peer(3), Peer(4));
        let island = Island { root: Peer(5), beat: 6 };
        let ids = || [Peer(7), Peer(8)].into();
        vec![
            ("02", Control::Join),
            ("030900000001", Control::ForwardJoin { joiner, ttl: 9 }),
            ("04", Control::JoinReply),
            ("05", Control::Neighbour { high: true }),
            ("06", Control::Neighbour { high: false }),
            (
                "07090000000a000000020000000700000008",
                Control::Shuffle { origin, number: 10, ttl: 9, ids: ids() },
            ),
            ("080000000a0000000700000008", Control::ShuffleReply { number: 10, ids: ids() }),
            ("09", Control::Disconnect),
            ("0a", Control::KeepAlive(None)),
            ("0a000000050000000000000006", Control::KeepAlive(Some(island))),
            ("0b", Control::NeighbourReply { accept: true }),
            ("0c", Control::NeighbourReply { accept: false }),
            ("0d00000002000000050000000000000006", Control::Probe { origin, island }),
            ("0e0000000a", Control::Ping { number: 10 }),
            ("0f0000000a", Control::Pong { number: 10 }),
            ("100000000b00000004", Control::Optimise { old, gain_us: 11 }),
            ("110000000b0000000300000004", Control::Replace { initiator, old, limit_us: 11 }),
            ("1200000003", Control::ReplaceReply { initiator, accept: true }),
            ("1300000003", Control::ReplaceReply { initiator, accept: false }),
            ("1400000003", Control::Switch { initiator }),
        ]
    }

    #[test]
    fn the_bytes_of_messages_stay_the_same() {
        let control =
            messages_with_their_bytes().into_iter().map(|(hex, control)| (hex, Msg::Control(control)));
        let mut tags = BTreeSet::new();
        for (hex, message) in control.chain([("016162", Msg::Payload(Text("ab".into())))]) {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            tags.insert(bytes[0]);
            assert_eq!(format!("{:x}", Bytes::from(bytes)), hex, "{message:?}");
        }
        assert!(tags.into_iter().eq(1..=20), "each kind of message");
    }

    #[test]
    fn what_is_too_long_is_refused() {
        assert!(Msg::decode(Port(0), &[2, 0]).is_err());
        let mut bytes = vec![8, 0, 0, 0, 1];
        bytes.extend([0; 4 * (IDS_MAX + 1)]);
        assert!(Msg::decode(Port(0), &bytes).is_err());
        assert!(Msg::decode(Port(0), &bytes[..bytes.len() - 4]).is_ok());
    }
}
