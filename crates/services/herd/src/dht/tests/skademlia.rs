//! Tests the claims of Baumgart and Mies, "S/Kademlia: A Practicable Approach Towards Secure Key-Based
//! Routing", 2007. The claims about ids are tested in `keys`.

use bytes::Bytes;
use ovid_agent::codec::Encoded;
use ovid_agent::sorted::SortedSet;

use super::network::{Network, UNIX_MS, address};
use crate::dht::id::{Id, Node, ShortId};
use crate::dht::keys::Scheme;
use crate::dht::lookup::Lookup;
use crate::dht::packet::{Packet, Proof, Reply, Request, Rpc};
use crate::dht::{DhtEvent, DhtInput};

fn node(number: u16) -> Node {
    Node { short_id: Id::of("test", &number.to_be_bytes()).short_id(), address: address(usize::from(number)) }
}

#[test]
fn section_4_4_paths_of_a_lookup_share_no_node() {
    let seeds: Vec<Node> = (0..6).map(node).collect();
    let mut lookup = Lookup::new(Id::ZERO, 3, 8, &seeds);
    let mut asked = SortedSet::new();
    while !lookup.is_done() {
        for (path, queried) in lookup.next() {
            assert!(asked.insert(queried.short_id), "{queried:?} is asked twice");
            // Every node returns the same nodes.
            let named: Vec<Node> = (0..40).map(node).collect();
            lookup.answered(path, queried, &named);
        }
    }
    assert!(asked.len() >= 8);
}

#[test]
fn section_4_4_a_hostile_node_leads_only_its_own_path_astray() {
    let honest: Vec<Node> = (0..100).map(node).collect();
    let is_hostile = |node: Node| node.address.port() == 666;
    // The malicious nodes are closer to the target than all others.
    let hostile = |number: u128| Node { short_id: ShortId(number), address: ([66, 0, 0, 1], 666).into() };
    let seeds = [hostile(1), honest[0], honest[1]];
    let mut lookup = Lookup::new(Id::ZERO, 3, 8, &seeds);
    while !lookup.is_done() {
        for (path, asked) in lookup.next() {
            let adversary: Vec<Node> = (1..20).map(hostile).collect();
            lookup.answered(path, asked, if is_hostile(asked) { &adversary } else { &honest });
        }
    }
    let mut sorted = honest;
    sorted.sort_by_key(|node| node.short_id);
    let found: Vec<Node> = lookup.closest(64).filter(|node| !is_hostile(*node)).collect();
    assert_eq!(found[..8], sorted[..8], "the other paths have found the closest nodes");
}

#[test]
fn section_4_4_a_false_address_of_a_node_does_not_hide_it_from_other_paths() {
    let (liar, honest, closest) = (node(1), node(2), ShortId(1));
    let [false_one, right_one] = [8, 9].map(|number| Node { short_id: closest, address: address(number) });
    let mut lookup = Lookup::new(Id::ZERO, 2, 8, &[liar, honest]);
    let asked = lookup.next();
    let path_of = |node: Node| asked.iter().find(|(_, asked)| *asked == node).expect("both are asked").0;
    lookup.answered(path_of(liar), liar, &[false_one]);
    assert_eq!(lookup.next(), [(path_of(liar), false_one)]);
    lookup.answered(path_of(honest), honest, &[false_one, right_one]);
    assert_eq!(lookup.next(), [(path_of(honest), right_one)]);
    lookup.silent(path_of(liar), false_one);
    lookup.answered(path_of(honest), right_one, &[]);
    assert!(lookup.next().is_empty() && lookup.is_done());
    assert_eq!(lookup.closest(1).collect::<Vec<_>>(), [right_one]);
}

#[test]
fn a_timeout_on_one_path_does_not_count_as_a_response_on_others() {
    let [silent, next, last] = [1_u8, 2, 3]
        .map(|number| Node { short_id: ShortId(number.into()), address: address(usize::from(number)) });
    let mut lookup = Lookup::new(Id::ZERO, 2, 1, &[silent, last]);
    assert_eq!(lookup.next(), [(0, silent), (1, last)]);
    lookup.answered(1, last, &[silent, next]);
    assert!(lookup.next().is_empty(), "the path's closest node has already been queried");
    lookup.silent(0, silent);
    assert_eq!(lookup.next(), [(1, next)]);
}

#[test]
fn a_lookup_ends_even_if_hostile_nodes_keep_returning_closer_nodes() {
    let mut closer =
        (0..1_000_000).rev().map(|short_id| Node { short_id: ShortId(short_id), address: address(1) });
    let (hostile, honest, next) = (node(1), node(2), node(3));
    let mut lookup = Lookup::new(Id::ZERO, 4, 8, &[hostile, honest]);
    let (mut waiting, mut asked) = (lookup.next(), 0);
    while let Some((path, queried)) = waiting.pop() {
        if queried != honest {
            asked += 1;
            assert!(asked <= 64);
            let named: Vec<Node> = closer.by_ref().take(8).collect();
            lookup.answered(path, queried, &named);
            waiting.extend(lookup.next());
        }
    }
    assert!(!lookup.is_done());
    lookup.answered(1, honest, &[next]);
    assert_eq!(lookup.next(), [(1, next)], "another path still has its share of queries");
    lookup.answered(1, next, &[]);
    assert!(lookup.next().is_empty() && lookup.is_done());
}

#[test]
fn a_node_with_many_invented_ids_cannot_set_another_nodes_clock_or_address() {
    let mut network = Network::new(12);
    let (thief, false_address) = (([66, 0, 0, 1], 666).into(), ([66, 0, 0, 2], 666).into());
    let (victim, key) = (network.node(1).id().short_id(), network.key(500));
    for number in 1..=15 {
        let invented = ShortId(victim.0 ^ number);
        let request =
            Request { nonce: 1, to: 0, from: invented, prove: false, rpc: Rpc::Ping, padding: Bytes::new() };
        network.deliver(1, thief, &Packet::Request(request).encoded());
        let Packet::Request(asked) = network.last_packet() else {
            panic!("the sender was not asked to prove its id")
        };
        let proof = Proof { key: key.public(), observed_address: false_address, unix_s: 1 };
        network.deliver(1, thief, &Packet::signed_response(asked.nonce, proof, Reply::Pong, &key));
    }
    let now = network.sim.now;
    assert!(network.node(1).clock.unix_ms(now) >= UNIX_MS);
    assert!(!network.events.contains(&(1, DhtEvent::SeenAt { address: false_address })));
}

#[test]
fn section_4_1_a_node_counts_only_after_it_has_proved_its_id() {
    let mut network = Network::with(Scheme::Ed25519, 4);
    let thief = ([66, 0, 0, 1], 666).into();
    let victim = network.node(2).id().short_id();
    // The attacker claims to be node 2, which has a different address.
    let ping = Request { nonce: 9, to: 0, from: victim, prove: true, rpc: Rpc::Ping, padding: Bytes::new() };
    network.deliver(1, thief, &Packet::Request(ping).encoded());
    let (from, to, _) = *network.sent.last().expect("the sender is asked to prove its id");
    assert_eq!((from, to), (1, thief));
    network.run(std::time::Duration::from_secs(5));
    let place = network.key(2).id();
    let contact = network.node(1).table.closest(place, 1)[0];
    assert_eq!(contact.address, address(2));
}

#[test]
fn a_response_with_an_unknown_nonce_is_rejected() {
    let mut network = Network::new(3);
    let refused = network.node(1).traffic().refused;
    for nonce in 0..100 {
        let bytes = Packet::Response { nonce, reply: Reply::Pong }.encoded();
        network.deliver(1, address(2), &bytes);
    }
    assert_eq!(network.node(1).traffic().refused, refused + 100);
    let now = network.sim.now;
    network.node(1).handle(now, DhtInput::Datagram { from: address(2), bytes: b"" });
    assert_eq!(network.node(1).traffic().refused, refused + 101);
}
