//! Tests of the reliable broadcast on networks of many nodes, with link failures.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{Peer, Why};

use crate::testing::Network;
use crate::{Broadcast, BroadcastOptions, Delivered, Layer, OverlayEvent, PlumtreeOptions, Reason};

fn network(count: usize, flood: bool) -> Network<Broadcast<Peer>> {
    let tree = PlumtreeOptions { flood, ..PlumtreeOptions::default() };
    let options = BroadcastOptions { tree, ..BroadcastOptions::default() };
    Network::new(count, move |peer| Broadcast::new(peer, 1, options.clone()))
}

fn broadcast(network: &mut Network<Broadcast<Peer>>, node: usize) {
    let text = Bytes::from(format!("from {node}"));
    network.act(node, |layer, now, out| layer.broadcast(now, text, out)).expect("short");
}

/// Counts the messages that each node has delivered, by source. Asserts that they were delivered in order,
/// with no gaps or duplicates.
fn all_delivered(network: &mut Network<Broadcast<Peer>>) -> Vec<SortedMap<usize, u64>> {
    let mut all = Vec::new();
    for node in 0..network.sim.nodes().count() {
        let mut counts = SortedMap::new();
        while let Some(event) = network.sim.node_mut(node).next_event() {
            if let OverlayEvent::Delivered(Delivered { source, seq, .. }) = event {
                let count = counts.entry(source.index()).or_insert(0);
                *count += 1;
                assert_eq!(seq, *count, "in order and without a gap");
            }
        }
        all.push(counts);
    }
    all
}

#[test]
fn all_nodes_get_all_messages_on_unstable_links() {
    for flood in [false, true] {
        let mut network = network(30, flood);
        let mut rng = Rng::new(u64::from(flood) + 1);
        network.link_at_random(2, &mut rng);
        let mut sent = vec![0; 30];
        for _ in 0..200 {
            let node = rng.index(30);
            sent[node] += 1;
            broadcast(&mut network, node);
            let (one, other) = (rng.index(30), rng.index(30));
            if let Some(&neighbour) = rng.pick(&network.sim.neighbours(one)) {
                network.unlink(one, neighbour, Reason::Lost(Why::Broken));
            }
            network.link(one, other);
            network.run(rng.duration(Duration::ZERO, Duration::from_millis(20)));
        }
        network.link_at_random(1, &mut rng);
        network.run(Duration::from_secs(30));
        for (node, counts) in all_delivered(&mut network).into_iter().enumerate() {
            let others = sent.iter().enumerate().filter(|(source, count)| *source != node && **count > 0);
            let expected: SortedMap<usize, u64> = others.map(|(source, count)| (source, *count)).collect();
            assert_eq!(counts, expected, "at {node}");
        }
        assert!(network.sim.nodes().all(|(_, layer)| layer.deadline().is_none()), "no timer is left over");
    }
}

#[test]
fn after_a_partition_both_sides_get_all_messages() {
    let mut network = network(20, false);
    for node in 0..20 {
        network.link(node, node / 10 * 10 + (node + 1) % 10);
        network.link(node, node / 10 * 10 + (node + 3) % 10);
    }
    network.link(3, 14);
    for node in 0..20 {
        broadcast(&mut network, node);
    }
    network.run(Duration::from_secs(1));
    network.unlink(3, 14, Reason::Lost(Why::Broken));
    for round in 0..30 {
        (0..20).filter(|node| round % 3 == 0 || node % 2 == 0).for_each(|node| broadcast(&mut network, node));
        network.run(Duration::from_millis(500));
    }
    network.link(7, 18);
    network.run(Duration::from_secs(5));
    for (node, counts) in (0..).zip(all_delivered(&mut network)) {
        assert_eq!(counts.len(), 19, "at {node}");
        for (source, count) in counts {
            assert_eq!(count, if source % 2 == 0 { 31 } else { 11 }, "of {source} at {node}");
        }
    }
}
