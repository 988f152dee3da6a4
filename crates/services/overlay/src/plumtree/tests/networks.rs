//! Tests of the whole Plumtree protocol on networks of hundreds of nodes.

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::rng::Rng;
use ovid_sim::network::component;

use super::options;
use crate::plumtree::{Plumtree, PlumtreeOptions};
use crate::testing::Network;
use crate::{Layer, Nothing, Reason};

fn network(count: usize, seed: u64, options: &PlumtreeOptions) -> Network<Plumtree<Peer, Nothing>> {
    let mut network = Network::new(count, |peer| Plumtree::new(peer, 1, options.clone()));
    network.link_at_random(2, &mut Rng::new(seed));
    network
}

/// Sends one broadcast and waits for it to spread. Returns the number of nodes reached, the highest hop count
/// of any delivery, and the number of payloads sent.
fn broadcast(network: &mut Network<Plumtree<Peer, Nothing>>, node: usize) -> (usize, u16, u64) {
    let sent = |network: &Network<Plumtree<Peer, Nothing>>| network.sent.get("gossip").copied().unwrap_or(0);
    let before = sent(network);
    let id = network.act(node, |tree, now, out| tree.broadcast(now, Nothing, out)).expect("short");
    network.run(Duration::from_secs(10));
    let hops = network.sim.nodes().filter_map(|(_, tree)| tree.last_delivered());
    let hops: Vec<u16> = hops.filter(|last| last.0 == id).map(|last| last.1).collect();
    (hops.len() + 1, hops.iter().copied().max().unwrap_or(0), sent(network) - before)
}

fn assert_eager_links_are_symmetric(network: &Network<Plumtree<Peer, Nothing>>) {
    for (number, tree) in network.sim.nodes() {
        for other in tree.eager() {
            assert!(
                network.sim.node(other.index()).eager().any(|peer| peer.index() == number),
                "{number} pushes to {other}, which does not push to it"
            );
        }
    }
}

#[test]
fn with_one_sender_every_node_gets_one_payload_in_about_as_few_hops_as_with_flooding() {
    let mut tree = network(300, 1, &options());
    let (reached, flood_hops, _) = broadcast(&mut tree, 7);
    assert_eq!(reached, 300);
    for _ in 0..3 {
        broadcast(&mut tree, 7);
    }
    let (reached, hops, payloads) = broadcast(&mut tree, 7);
    assert_eq!((reached, payloads), (300, 299));
    assert!(hops <= flood_hops + 1, "{hops} instead of {flood_hops}");
    assert_eager_links_are_symmetric(&tree);
}

#[test]
fn with_many_senders_every_node_gets_one_payload() {
    let many = PlumtreeOptions { optimisation_threshold: Some(7), ..options() };
    let mut tree = network(300, 2, &many);
    let mut rng = Rng::new(5);
    let mut payloads = 0;
    for number in 0..60 {
        let (reached, _, sent) = broadcast(&mut tree, rng.index(300));
        assert_eq!(reached, 300);
        payloads += if number < 30 { 0 } else { sent };
    }
    assert!(payloads * 100 <= 30 * 299 * 101, "{payloads} payloads instead of {}", 30 * 299);
    assert_eager_links_are_symmetric(&tree);
}

#[test]
fn announcements_repair_a_tree_that_has_lost_nodes() {
    let mut tree = network(300, 3, &options());
    for _ in 0..5 {
        broadcast(&mut tree, 0);
    }
    for node in 1..60 {
        tree.cut_off(node);
    }
    let (reached, _, _) = broadcast(&mut tree, 0);
    assert_eq!(reached, component(0, |node| tree.sim.neighbours(node)).len());
    broadcast(&mut tree, 0);
    let (reached, _, payloads) = broadcast(&mut tree, 0);
    assert_eq!(payloads, reached as u64 - 1);
    assert_eager_links_are_symmetric(&tree);
}

#[test]
fn the_tree_stabilises_with_concurrent_senders() {
    let shaped = PlumtreeOptions { shaper_hold: Duration::from_secs(5), ..PlumtreeOptions::default() };
    let mut tree = network(64, 7, &shaped);
    let mut rng = Rng::new(8);
    for round in 0..40 {
        let before = tree.sent.clone();
        for _ in 0..64 {
            let node = rng.index(64);
            tree.act(node, |tree, now, out| tree.broadcast(now, Nothing, out)).expect("short");
            tree.run(Duration::from_millis(rng.below(3)));
        }
        tree.run(Duration::from_millis(100));
        let since = |kind| tree.sent.get(kind).unwrap_or(&0) - before.get(kind).unwrap_or(&0);
        if round >= 20 {
            assert_eq!(
                (since("gossip"), since("graft"), since("fetch")),
                (64 * 63, 0, 0),
                "in round {round}"
            );
        }
    }
}

#[test]
fn a_burst_on_unstable_links_does_not_prevent_later_broadcasts() {
    let gathered = PlumtreeOptions { announce_period: Duration::from_millis(50), ..options() };
    let mut tree = network(60, 4, &gathered);
    let mut rng = Rng::new(6);
    for _ in 0..40 {
        for _ in 0..5 {
            let node = rng.index(60);
            tree.act(node, |tree, now, out| tree.broadcast(now, Nothing, out)).expect("short");
        }
        let node = rng.index(60);
        if let Some(&other) = rng.pick(&tree.sim.neighbours(node)) {
            tree.unlink(node, other, Reason::Demoted);
        }
        tree.link(node, rng.index(60));
        tree.run(Duration::from_millis(20));
    }
    // Messages that were in flight on a closed link may never arrive, but later messages reach all nodes.
    tree.run(Duration::from_secs(5));
    for node in 0..60 {
        let (reached, _, _) = broadcast(&mut tree, node);
        assert_eq!(reached, 60);
    }
    assert!(tree.sim.nodes().all(|(_, layer)| layer.deadline().is_none()), "no timer is left over");
    assert_eager_links_are_symmetric(&tree);
}
