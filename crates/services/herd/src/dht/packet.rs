//! The DHT's wire format. Each packet is one datagram: either a request, or a response that echoes the
//! request's nonce.
//!
//! Source addresses can be spoofed, so a response is at most [`AMPLIFICATION_MAX`] times as large as its
//! request. A request that needs a large response is padded.

use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Fixed, Reader, Rest, encoded};

use super::id::{Id, Node, ShortId};
use super::keys::{NodeKey, PublicKey, Signature};
use super::record::Record;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Packet {
    Request(Request),
    /// An unsigned response. It is sent to a requester that has already verified the responder's id at this
    /// address.
    Response {
        nonce: u64,
        reply: Reply,
    },
    /// A response that proves the sender's id.
    SignedResponse {
        nonce: u64,
        proof: Proof,
        reply: Reply,
        signature: Signature,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) nonce: u64,
    /// The first 64 bits of the recipient's id, or zero for any node at this address.
    pub(super) to: u64,
    /// The sender's id, or zero for an anonymous request.
    pub(super) from: ShortId,
    /// Whether the response must prove the responder's id.
    pub(super) prove: bool,
    pub(super) rpc: Rpc,
    pub(super) padding: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rpc {
    /// Checks that the node is alive.
    Ping,
    /// Requests the known nodes closest to `target`.
    FindNode { target: Id },
    /// Requests the values of `key`, skipping the first `skip` in the responder's order. A node without
    /// values returns the closest nodes instead.
    FindValue { key: Id, skip: usize },
    /// Asks the node to store these records.
    Store { records: Vec<(Id, Record)> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Pong,
    /// The response to `FindNode` and `FindValue`. `nodes` is ordered by distance from the target. `held` is
    /// the total number of values that the responder has for the key.
    Found {
        held: usize,
        records: Vec<Record>,
        nodes: Vec<Node>,
    },
    /// The response to `Store`, with one outcome per record.
    Stored {
        outcomes: Vec<Outcome>,
    },
}

/// The responder's public key, with its view of the requester's address and of the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Proof {
    pub(super) key: PublicKey,
    /// The source address of the request.
    pub(super) observed_address: SocketAddr,
    /// Unix time in seconds.
    pub(super) unix_s: u64,
}

/// The result of storing one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Kept,
    /// The node has a newer version, which means that the publisher's clock was set back.
    Outdated {
        published_ms: u64,
    },
    /// The record is expired, dated in the future, too long-lived, or not signed by its publisher.
    Invalid,
    /// The node has no room for the record.
    Full,
    /// The node knows enough nodes that are closer to the key.
    NotClose,
    /// The node has reached its rate limit on signature checks.
    Busy,
}

/// The maximum packet size. Common networks carry it without fragmentation.
pub(super) const PACKET_BYTES_MAX: usize = 1_200;
/// The maximum ratio of response size to request size. QUIC uses the same limit (RFC 9000, section 8.1).
pub(super) const AMPLIFICATION_MAX: usize = 3;
/// The size of a proof with its signature, for an IPv4 address.
pub(super) const PROOF_BYTES: usize = 32 + 7 + 5 + 64;
/// The size of a response without nodes and records.
pub(super) const RESPONSE_BYTES: usize = 1 + 8 + 4;
/// The size of an IPv4 node in a response.
pub(super) const NODE_BYTES: usize = 16 + 7;

encoded! { struct Node { short_id, address } }
encoded! { struct PublicKey(key) }
encoded! { struct Proof { key, observed_address, unix_s } }
encoded! { struct Request { nonce as Fixed, to as Fixed, from, prove, rpc, padding as Rest } }
encoded! {
    enum Packet {
        1 => Request(request),
        2 => Response { nonce as Fixed, reply },
        3 => SignedResponse { nonce as Fixed, proof, reply, signature },
    }
}
encoded! {
    enum Rpc {
        1 => Ping,
        2 => FindNode { target },
        3 => FindValue { key, skip },
        4 => Store { records },
    }
}
encoded! {
    enum Reply {
        1 => Pong,
        2 => Found { held, records, nodes },
        3 => Stored { outcomes },
    }
}
encoded! {
    enum Outcome {
        1 => Kept,
        2 => Outdated { published_ms },
        3 => Invalid,
        4 => Full,
        5 => NotClose,
        6 => Busy,
    }
}

/// 16 bytes, big-endian.
impl Encoded for ShortId {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.0.to_be_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.array().map(|bytes| Self(u128::from_be_bytes(bytes)))
    }
}

impl Encoded for Id {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.to_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.array().map(Self::new)
    }
}

impl Packet {
    /// Decodes a whole datagram.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        Reader::copying(bytes).read_all()
    }

    /// Encodes a response and signs it with `key`.
    pub(super) fn signed_response(nonce: u64, proof: Proof, reply: Reply, key: &NodeKey) -> Vec<u8> {
        let mut bytes =
            Self::SignedResponse { nonce, proof, reply, signature: [0; SIGNATURE_BYTES] }.encoded();
        let signed = bytes.len() - SIGNATURE_BYTES;
        let signature = key.sign(&bytes[..signed]);
        bytes[signed..].copy_from_slice(&signature);
        bytes
    }
}

/// The part of a signed response that its signature covers. This part starts with the packet's tag, so its
/// signature cannot be passed off as the signature of a record.
pub(super) fn signed_part(datagram: &[u8]) -> &[u8] {
    &datagram[..datagram.len().saturating_sub(SIGNATURE_BYTES)]
}

const SIGNATURE_BYTES: usize = size_of::<Signature>();

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::dht::keys::{KeyChecker, Scheme};

    fn node() -> impl Strategy<Value = Node> {
        (any::<u128>(), any::<SocketAddr>()).prop_map(|(short_id, address)| {
            // IPv6 scope ids and flow labels are not encoded.
            Node { short_id: ShortId(short_id), address: SocketAddr::new(address.ip(), address.port()) }
        })
    }

    fn record() -> impl Strategy<Value = Record> {
        let parts =
            (any::<[u8; 32]>(), any::<u8>(), any::<(u64, u64)>(), any::<Vec<u8>>(), any::<[u8; 32]>());
        parts.prop_map(|(key, slot, (published_ms, lifetime_s), value, half)| Record {
            publisher: PublicKey(key),
            slot,
            published_ms,
            lifetime_s,
            value: value.into(),
            signature: [half, key].concat().try_into().expect("64 bytes"),
        })
    }

    fn rpc() -> impl Strategy<Value = Rpc> {
        let id = || any::<[u8; 32]>().prop_map(Id::new);
        prop_oneof![
            Just(Rpc::Ping),
            id().prop_map(|target| Rpc::FindNode { target }),
            (id(), any::<usize>()).prop_map(|(key, skip)| Rpc::FindValue { key, skip }),
            prop::collection::vec((id(), record()), 0..4).prop_map(|records| Rpc::Store { records }),
        ]
    }

    fn reply() -> impl Strategy<Value = Reply> {
        let outcome = prop_oneof![
            Just(Outcome::Kept),
            any::<u64>().prop_map(|published_ms| Outcome::Outdated { published_ms }),
            Just(Outcome::Invalid),
            Just(Outcome::Full),
            Just(Outcome::NotClose),
            Just(Outcome::Busy),
        ];
        let lists =
            (any::<usize>(), prop::collection::vec(record(), 0..3), prop::collection::vec(node(), 0..9));
        prop_oneof![
            Just(Reply::Pong),
            lists.prop_map(|(held, records, nodes)| Reply::Found { held, records, nodes }),
            prop::collection::vec(outcome, 0..4).prop_map(|outcomes| Reply::Stored { outcomes }),
        ]
    }

    proptest! {
        #[test]
        fn requests_survive_a_round_trip(
            numbers in any::<(u64, u64, u128)>(), prove in any::<bool>(), rpc in rpc(), padding in any::<Vec<u8>>(),
        ) {
            let (nonce, to, from) = numbers;
            let (from, padding) = (ShortId(from), padding.into());
            let packet = Packet::Request(Request { nonce, to, from, prove, rpc, padding });
            prop_assert_eq!(Packet::decode(&packet.encoded()), Ok(packet));
        }

        #[test]
        fn responses_survive_a_round_trip(nonce in any::<u64>(), reply in reply()) {
            let packet = Packet::Response { nonce, reply };
            prop_assert_eq!(Packet::decode(&packet.encoded()), Ok(packet));
        }

        #[test]
        fn the_signature_covers_every_byte_of_a_response(nonce in any::<u64>(), reply in reply(), flip in any::<prop::sample::Index>()) {
            let key = NodeKey::find(Scheme::StandIn, 0, [5; 32]);
            let checker = KeyChecker { scheme: Scheme::StandIn, puzzle_bits: 0 };
            let observed_address = "10.0.0.1:7946".parse().expect("valid");
            let proof = Proof { key: key.public(), observed_address, unix_s: 1_700_000_000 };
            let mut bytes = Packet::signed_response(nonce, proof, reply.clone(), &key);
            let Ok(Packet::SignedResponse { signature, reply: read, .. }) = Packet::decode(&bytes) else {
                return Err(TestCaseError::fail("not decoded"));
            };
            prop_assert_eq!(read, reply);
            prop_assert!(checker.is_signed(key.public(), signed_part(&bytes), &signature));
            let place = flip.index(bytes.len());
            bytes[place] ^= 1;
            if let Ok(Packet::SignedResponse { signature, .. }) = Packet::decode(&bytes) {
                prop_assert!(!checker.is_signed(key.public(), signed_part(&bytes), &signature));
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            let _ = Packet::decode(&bytes);
        }
    }
}
