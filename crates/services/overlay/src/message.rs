//! The messages between nodes of an overlay.

use ovid_agent::codec::{Encoded, Fixed, Reader, ToEnd, encoded};
use ovid_agent::{Port, Wire, WireError};

use super::Id;
use super::id::{AsId, IdsToEnd};

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<I, M> {
    /// `MESSAGE`: a message for the layer above the membership protocol, such as a broadcast protocol.
    Payload(M),
    /// A membership message.
    Control(Control<I>),
}

/// The membership messages, named as in the `HyParView` paper (DSN 2007, Sections 4.3 to 4.5, Algorithm 1). A
/// message on a link does not name its sender, because the sender is always the node at the other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control<I> {
    /// A joining node's first message to its contact. Always accepted.
    Join,
    /// Announces a joining node along a random walk.
    ForwardJoin {
        /// The node that has joined.
        joiner: I,
        /// The number of hops left.
        ttl: u8,
    },
    /// Sent to a joining node by the last node of a `ForwardJoin` walk. Always accepted.
    JoinReply,
    /// Asks to become a neighbour. A high-priority request is always accepted.
    Neighbour {
        /// Whether the request has high priority. It does if the sender has no neighbours, or is reconnecting
        /// two parts of a split overlay.
        high: bool,
    },
    /// The reply to `Neighbour`. In ovid's own wire protocol, it also acknowledges `Join` and `JoinReply`.
    NeighbourReply {
        /// Whether the request was accepted.
        accept: bool,
    },
    /// Carries a sample of the origin's views along a random walk.
    Shuffle {
        /// The node that started the shuffle.
        origin: I,
        /// A sequence number with which the origin matches the reply to this shuffle. Zero if the wire
        /// protocol has no field for it.
        number: u32,
        /// The number of hops left.
        ttl: u8,
        /// The sample, excluding the origin.
        ids: Box<[I]>,
    },
    /// The reply to `Shuffle`. The node at which the walk ended sends a sample of its passive view to the
    /// origin, as a one-shot message, which needs no link.
    ShuffleReply {
        /// The sequence number from the `Shuffle`.
        number: u32,
        ids: Box<[I]>,
    },
    /// The sender has removed the receiver from its active view. This is the last message on a link.
    Disconnect,
    /// A heartbeat, which also carries the name of the sender's [`Island`].
    KeepAlive(Option<Island<I>>),
    /// A one-shot message that lets the receiver check whether it is in a different island from the sender.
    Probe {
        /// The sender.
        origin: I,
        /// The sender's island.
        island: Island<I>,
    },
    /// Measures the round-trip time. The receiver replies immediately. This variant and all those below
    /// belong to X-BOT (SRDS 2009), which replaces slow links with faster ones.
    Ping {
        /// Echoed in the `Pong`.
        number: u32,
    },
    /// The reply to `Ping`.
    Pong {
        /// The number from the `Ping`.
        number: u32,
    },
    /// Asks the receiver to replace `old` as the sender's neighbour, because the receiver is closer. Answered
    /// by `NeighbourReply`.
    Optimise {
        /// The neighbour to be replaced.
        old: I,
        /// The reduction in round-trip time, in microseconds.
        gain_us: u32,
    },
    /// Asks the receiver, a neighbour, whether the sender may drop it in favour of `initiator`. The receiver
    /// would get `old` as a neighbour instead.
    Replace {
        /// The node that would take the receiver's place.
        initiator: I,
        /// The node that would become the receiver's neighbour.
        old: I,
        /// A round-trip time in microseconds. The exchange is a net gain for the four nodes only if the
        /// receiver's round-trip time to `old` is below this limit.
        limit_us: u32,
    },
    /// The reply to `Replace`.
    ReplaceReply {
        /// The `initiator` from the `Replace`.
        initiator: I,
        /// Whether the sender agrees to the exchange.
        accept: bool,
    },
    /// The sender offers to take the place of the receiver's neighbour `initiator`, which is switching to
    /// another neighbour. Answered by `NeighbourReply`.
    Switch {
        /// The neighbour to be replaced.
        initiator: I,
    },
}

/// The name of an *island*, which is a connected component of the overlay. The name has two parts: the id of
/// the *root*, which is the island's node with the smallest id, and a heartbeat counter that the root
/// increments periodically.
///
/// All nodes in an island hold nearly the same counter. Two islands can name the same root, for example if
/// that node has restarted. They then have different counters, because a root starts from a random value
/// after each restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Island<I> {
    /// The smallest node id in the island.
    pub root: I,
    /// The root's heartbeat counter, which starts at a random value.
    pub beat: u64,
}

encoded! {
    enum Control<I: Id> {
        // Tag 1 is `PAYLOAD`.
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

/// The tag of a message for the upper layer.
const PAYLOAD: u8 = 1;

/// The maximum number of ids in a message. The receiver may ignore some of them.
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

    use bytes::Bytes;
    use ovid_agent::sorted::SortedSet;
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
        fn messages_round_trip(control in control(), text: String) {
            for message in [Msg::Control(control), Msg::Payload(Text(text))] {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                prop_assert_eq!(Msg::decode(Port(0), &bytes), Ok(message));
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = Msg::decode(Port(0), &bytes);
        }
    }

    /// One message of each kind with its encoding, which must stay compatible across versions.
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
    fn the_wire_format_is_stable() {
        let control =
            messages_with_their_bytes().into_iter().map(|(hex, control)| (hex, Msg::Control(control)));
        let mut tags = SortedSet::new();
        for (hex, message) in control.chain([("016162", Msg::Payload(Text("ab".into())))]) {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            tags.insert(bytes[0]);
            assert_eq!(format!("{:x}", Bytes::from(bytes)), hex, "{message:?}");
        }
        assert!(tags.into_iter().eq(1..=20), "every tag is covered");
    }

    #[test]
    fn oversized_messages_are_rejected() {
        assert!(Msg::decode(Port(0), &[2, 0]).is_err());
        let mut bytes = vec![8, 0, 0, 0, 1];
        bytes.extend([0; 4 * (IDS_MAX + 1)]);
        assert!(Msg::decode(Port(0), &bytes).is_err());
        assert!(Msg::decode(Port(0), &bytes[..bytes.len() - 4]).is_ok());
    }
}
