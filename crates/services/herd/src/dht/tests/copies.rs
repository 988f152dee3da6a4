//! Tests when nodes replicate records, and how many records they send.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Encoded;

use super::network::{HOUR, Network, UNIX_MS, address};
use crate::dht::id::{Id, Node};
use crate::dht::packet::{Packet, Request, Rpc};
use crate::dht::record::Record;
use crate::dht::replication::COPIES_PER_SECOND;

/// Returns a network that stores ten large values under one key, and the two nodes closest to that key.
fn with_values() -> (Network, usize, usize) {
    let (mut network, key) = (Network::new(20), Id::of("test", b"key"));
    let closest = network.closest(key, 20);
    for &number in &closest[10..] {
        let now = network.sim.now;
        network.node(number).publish(now, key, 0, vec![b'x'; 300].into(), HOUR).expect("a valid value");
    }
    network.run(Duration::from_secs(20));
    (network, closest[0], closest[1])
}

/// Counts the large packets that one node sends to another in the next 8 s.
fn copies(network: &mut Network, from: usize, to: usize) -> usize {
    let before = network.sent.len();
    network.run(Duration::from_secs(8));
    let sent = network.sent[before..].iter();
    sent.filter(|(by, receiver, len)| *by == from && *receiver == address(to) && *len > 400).count()
}

#[test]
fn a_forged_request_does_not_make_a_node_send_its_records() {
    let (mut network, node, victim) = with_values();
    let target = network.node(victim).id();
    let rpc = Rpc::FindNode { target };
    let request =
        Request { nonce: 1, to: 0, from: target.short_id(), prove: false, rpc, padding: Bytes::new() };
    network.deliver(node, address(victim), &Packet::Request(request).encoded());
    assert_eq!(copies(&mut network, node, victim), 0);
}

#[test]
fn a_contact_that_has_missed_a_request_does_not_get_its_copies_again() {
    let (mut network, node, other) = with_values();
    let (id, now) = (network.node(other).id(), network.sim.now);
    let contact = Node { short_id: id.short_id(), address: address(other) };
    network.node(node).table.silent(now, contact);
    network.node(node).replication.neighbours_changed(now);
    assert_eq!(copies(&mut network, node, other), 0);
    let now = network.sim.now;
    network.node(node).table.answered(now, id, contact.address);
    network.node(node).replication.neighbours_changed(now);
    assert_eq!(copies(&mut network, node, other), 0);
}

#[test]
fn replication_is_rate_limited() {
    let mut network = Network::new(3);
    let (now, publisher) = (network.sim.now, network.key(1));
    let keys: Vec<Id> = (0..200).map(|number: u8| Id::of("test", &[number])).collect();
    for key in &keys {
        for slot in 0..3 {
            let record = Record::new(*key, slot, Bytes::from_static(b"x"), UNIX_MS, HOUR, &publisher);
            network.node(1).store.insert(*key, record, now + HOUR, Vec::new());
        }
    }
    let copies = |network: &mut Network| -> usize {
        let store = &mut network.node(1).store;
        keys.iter()
            .flat_map(|key| store.kept_mut(*key).map(|kept| kept.copies.len()).collect::<Vec<_>>())
            .sum()
    };
    network.node(1).replication.neighbours_changed(now);
    network.node(1).replicate(now + Duration::from_secs(2));
    assert!((1..=COPIES_PER_SECOND).contains(&copies(&mut network)));
    network.run(Duration::from_secs(20));
    assert!(copies(&mut network) >= 600, "the remaining copies are sent later");
}
