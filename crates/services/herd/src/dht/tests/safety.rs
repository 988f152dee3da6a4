//! Tests how a node handles malformed and malicious packets.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;
use proptest::prelude::*;

use super::network::{Network, address};
use crate::dht::id::{Id, Node, ShortId};
use crate::dht::packet::{Packet, Request, Rpc};
use crate::dht::table::{Admission, RoutingTable};

fn rpc(kind: u8) -> Rpc {
    let key = Id::of("test", b"key");
    match kind {
        0 => Rpc::Ping,
        1 => Rpc::FindNode { target: key },
        2 => Rpc::FindValue { key, skip: 0 },
        _ => Rpc::Store { records: Vec::new() },
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_response_is_at_most_three_times_its_request(kind in 0..4_u8, prove in any::<bool>(), padding in 0..1_200_usize) {
        let mut network = Network::new(9);
        network.publish(1, Id::of("test", b"key"), "value");
        let request = Request {
            nonce: 1, to: 0, from: ShortId::default(), prove, rpc: rpc(kind), padding: vec![0; padding].into(),
        };
        let bytes = Packet::Request(request).encoded();
        let before = network.sent.len();
        network.deliver(2, ([66, 0, 0, 1], 666).into(), &bytes);
        let answers: usize = network.sent[before..].iter().map(|(.., len)| len).sum();
        prop_assert!(answers <= bytes.len() * 3, "{answers} bytes for {}", bytes.len());
    }

    #[test]
    fn a_node_survives_any_packet_and_any_damage_to_a_packet(
        noise in prop::collection::vec(any::<u8>(), 0..200), kind in 0..4_u8, damage in any::<(prop::sample::Index, u8)>(),
    ) {
        let mut network = Network::new(3);
        network.deliver(1, address(2), &noise);
        let request = Request {
            nonce: 1, to: 0, from: ShortId(5), prove: true, rpc: rpc(kind), padding: noise.into(),
        };
        let mut bytes = Packet::Request(request).encoded();
        let place = damage.0.index(bytes.len());
        bytes[place] ^= damage.1;
        network.deliver(1, address(2), &bytes);
        network.run(Duration::from_secs(5));
        prop_assert!(network.node(1).contacts() == 2);
    }
}

#[test]
fn a_datagram_that_is_longer_than_a_packet_is_refused() {
    let mut network = Network::new(3);
    let mut bytes = Packet::Request(Request {
        nonce: 1,
        to: 0,
        from: ShortId::default(),
        prove: false,
        rpc: Rpc::Ping,
        padding: Bytes::new(),
    })
    .encoded();
    for (len, answers) in [(1_200, 1), (1_201, 0), (60_000, 0)] {
        bytes.resize(len, 0);
        let (sent, refused) = (network.sent.len(), network.node(1).traffic().refused);
        network.deliver(1, ([66, 0, 0, 1], 666).into(), &bytes);
        assert_eq!(network.sent.len() - sent, answers, "{len} bytes");
        assert_eq!(network.node(1).traffic().refused - refused, 1 - answers as u64);
    }
}

#[test]
fn an_unverified_node_does_not_change_which_buckets_are_near() {
    let own = Id::of("test", b"own");
    let (mut table, mut rng) = (RoutingTable::new(own, 8), ovid_agent::rng::Rng::new(1));
    for number in 0..4 {
        let id = own.random_with_prefix(0, &mut rng);
        assert_eq!(table.answered(Time::ZERO, id, address(number)), Admission::New);
    }
    let mut node = |bits, number| Node {
        short_id: own.random_with_prefix(bits, &mut rng).short_id(),
        address: address(number),
    };
    let (replacement, invented) = (node(0, 5), node(120, 6));
    table.named(replacement);
    table.named(invented);
    assert!(table.replacements_to_verify(9).contains(&replacement));
}

#[test]
fn signatures_are_rate_limited_under_a_request_flood() {
    let mut network = Network::new(3);
    let request = Request {
        nonce: 1,
        to: 0,
        from: ShortId::default(),
        prove: true,
        rpc: Rpc::Ping,
        padding: vec![0; 99].into(),
    };
    let (bytes, before) = (Packet::Request(request).encoded(), network.sent.len());
    for _ in 0..10_000 {
        network.deliver(1, ([66, 0, 0, 1], 666).into(), &bytes);
    }
    assert_eq!(network.sent.len() - before, 2_000, "signatures are limited");
    network.run(Duration::from_secs(2));
    assert!(network.node(1).contacts() == 2);
}

#[test]
fn an_address_range_gets_two_contacts_per_bucket_and_ten_per_table() {
    let own = Id::of("test", b"own");
    let (mut table, mut rng) = (RoutingTable::new(own, 8), ovid_agent::rng::Rng::new(1));
    let mut added = Vec::new();
    for bucket in 0..8 {
        for host in 0..5 {
            let id = own.random_with_prefix(bucket, &mut rng);
            let address = ([203, 0, 113, u8::try_from(bucket * 8 + host).expect("few")], 7_946).into();
            if table.answered(Time::ZERO, id, address) == Admission::New {
                added.push(bucket);
            }
        }
    }
    assert_eq!(added, [0, 0, 1, 1, 2, 2, 3, 3, 4, 4]);
    // Private addresses have no limit.
    for host in 0..8 {
        let id = own.random_with_prefix(7, &mut rng);
        assert_eq!(table.answered(Time::ZERO, id, ([192, 168, 0, host], 7_946).into()), Admission::New);
    }
}
