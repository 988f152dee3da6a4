//! Tests the claims of Maymounkov and Mazières, "Kademlia: A Peer-to-peer Information System Based on the XOR
//! Metric", 2002.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::network::{HOUR, Network, address};
use crate::dht::id::{Id, Node};
use crate::dht::lookup::Lookup;
use crate::dht::table::{Admission, RoutingTable};

fn at(seconds: u64) -> Time {
    Time::ZERO + Duration::from_secs(seconds)
}

/// Returns a table with a full bucket, and four nodes: the bucket's three contacts and one that is not in the
/// table.
fn full_bucket() -> (RoutingTable, Vec<(Id, Node)>) {
    let (own, mut rng) = (Id::of("test", b"own"), Rng::new(1));
    let mut table = RoutingTable::new(own, 3);
    let nodes: Vec<(Id, Node)> = (0..4)
        .map(|number| (own.random_with_prefix(0, &mut rng), address(number)))
        .map(|(id, address)| (id, Node { short_id: id.short_id(), address }))
        .collect();
    for (id, node) in &nodes[..3] {
        assert_eq!(table.answered(at(0), *id, node.address), Admission::New);
    }
    (table, nodes)
}

#[test]
fn section_2_2_a_full_bucket_keeps_contacts_that_answer() {
    let (mut table, nodes) = full_bucket();
    let (id, new) = nodes[3];
    assert_eq!(table.answered(at(100), id, new.address), Admission::Refused);
    let asked = table.due_for_check(at(100));
    assert!(!asked.is_empty(), "the least recently seen contact is pinged");
    for (id, node) in &nodes[..3] {
        table.answered(at(101), *id, node.address);
    }
    assert_eq!(table.answered(at(102), id, new.address), Admission::Refused);
    assert!(nodes[..3].iter().all(|(_, node)| table.has_proved(*node)));
}

#[test]
fn section_2_2_a_new_node_takes_the_place_of_a_contact_that_does_not_answer() {
    let (mut table, nodes) = full_bucket();
    let (id, new) = nodes[3];
    table.silent(at(100), nodes[1].1);
    assert_eq!(table.answered(at(101), id, new.address), Admission::New);
    assert!(!table.has_proved(nodes[1].1) && table.has_proved(nodes[0].1));
}

#[test]
fn section_4_1_an_unresponsive_contact_stays_while_it_has_no_replacement() {
    let (mut table, nodes) = full_bucket();
    table.silent(at(100), nodes[1].1);
    table.silent(at(110), nodes[1].1);
    assert!(table.has_proved(nodes[1].1), "the local network may be down");
    assert!(!table.closest(nodes[1].0, 9).contains(&nodes[1].1), "the contact is not passed on");
    assert_eq!(table.answered(at(111), nodes[1].0, nodes[1].1.address), Admission::Known);
    assert!(table.closest(nodes[1].0, 9).contains(&nodes[1].1));
}

#[test]
fn section_2_3_a_lookup_finds_the_closest_of_all_nodes() {
    let mut network = Network::new(60);
    for name in ["a", "b", "c", "d", "e"] {
        let key = Id::of("test", name.as_bytes());
        network.publish(3, key, "value");
        assert_eq!(network.holders(key), sorted(network.closest(key, 8)), "{name}");
    }
}

#[test]
fn section_2_3_a_lookup_queries_nodes_in_parallel_and_does_not_wait_for_slow_ones() {
    let nodes: Vec<Node> = (0..9)
        .map(|number| Node {
            short_id: Id::of("test", &[number]).short_id(),
            address: address(usize::from(number)),
        })
        .collect();
    let mut lookup = Lookup::new(Id::ZERO, 3, 8, &nodes);
    let asked = lookup.next();
    assert_eq!(asked.len(), 3);
    assert!(lookup.next().is_empty(), "the lookup waits for responses");
    lookup.slow(asked[1].0, asked[1].1);
    assert_eq!(lookup.next().len(), 1, "another node is queried in place of the slow one");
    assert!(!lookup.is_done());
}

#[test]
fn section_2_3_a_search_copies_a_value_to_the_closest_node_that_lacked_it() {
    let mut network = Network::new(30);
    let key = Id::of("test", b"key");
    network.publish(1, key, "value");
    let lacking = network.closest(key, 1)[0];
    let now = network.sim.now;
    network.node(lacking).store.expire(now + HOUR * 2);
    assert!(!network.holders(key).contains(&lacking));
    let searcher = (0..30).find(|number| !network.holders(key).contains(number) && *number != lacking);
    network.find(searcher.expect("most nodes lack the value"), key);
    assert!(network.holders(key).contains(&lacking));
}

#[test]
fn section_2_3_a_node_that_joins_is_known_to_its_neighbours() {
    let mut network = Network::new(40);
    let new = network.add();
    network.run(Duration::from_secs(10));
    let own = network.node(new).id();
    let neighbours = network.closest(own, 6);
    for neighbour in neighbours.into_iter().filter(|neighbour| *neighbour != new) {
        let contacts = network.node(neighbour).table.closest(own, 1);
        assert_eq!(contacts[0].short_id, own.short_id(), "node {neighbour} does not know the new node");
    }
}

#[test]
fn section_2_5_a_new_node_gets_the_values_of_keys_that_it_is_close_to() {
    let mut network = Network::new(40);
    let keys: Vec<Id> = (0..30).map(|number| Id::of("test", &[number])).collect();
    for key in &keys {
        network.publish(1, *key, "value");
    }
    let new = network.add();
    network.run(Duration::from_secs(15));
    let its: Vec<Id> = keys.into_iter().filter(|key| network.closest(*key, 7).contains(&new)).collect();
    assert!(!its.is_empty(), "the new node is close to none of the keys; use more keys");
    assert!(its.iter().all(|key| network.holders(*key).contains(&new)));
}

#[test]
fn section_2_5_a_value_outlives_all_nodes_that_first_had_it() {
    let mut network = Network::new(40);
    let key = Id::of("test", b"key");
    network.publish(1, key, "value");
    // Kill the publisher too, so that only replication keeps the value alive.
    network.sim.kill(1);
    for first in network.holders(key) {
        network.sim.kill(first);
        network.run(Duration::from_secs(60));
        assert!(network.holders(key).len() >= 4, "{:?}", network.holders(key));
    }
    let searcher = network.sim.nodes().last().expect("some nodes are alive").0;
    assert!(network.find(searcher, key).contains("value"));
}

fn sorted(mut numbers: Vec<usize>) -> Vec<usize> {
    numbers.sort_unstable();
    numbers
}

#[test]
fn nodes_that_have_forgotten_their_bootstrap_node_soon_find_it_again() {
    let (mut network, key) = (Network::new(4), Id::of("test", b"merge"));
    let home = std::mem::replace(&mut network.addresses[0], address(99));
    network.start(0);
    for number in (1..4).cycle().take(30) {
        let now = network.sim.now;
        network.node(number).find(now, key).expect("there is room");
    }
    network.run(Duration::from_secs(30));
    for number in 1..4 {
        assert_eq!(network.node(number).table.candidates(key, usize::MAX).len(), 2, "node 0 is forgotten");
    }
    network.addresses[0] = home;
    network.run(Duration::from_secs(90));
    network.publish(1, key, "found");
    assert_eq!(network.find(0, key), ["found".to_owned()].into());
}
