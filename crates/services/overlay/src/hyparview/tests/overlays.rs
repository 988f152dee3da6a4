//! Tests of the membership protocol on small overlays.

use std::time::Duration;

use ovid_agent::Peer;
use ovid_sim::tiers;

use super::net::{LATENCY, Net};
use crate::Options;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Options that enable only the rules of the `HyParView` paper. Nodes detect failures only through broken
/// links.
fn paper() -> Options {
    Options { keep_alive: Duration::ZERO, ..Options::default() }
}

#[test]
fn nodes_that_join_one_after_the_other_become_one_regular_graph() {
    for seed in tiers::sample(0..10) {
        let net = Net::joined(60, paper(), seed, seconds(500));
        assert_eq!(net.components(), [60], "seed {seed}");
        assert_eq!(net.asymmetric_links(), 0, "seed {seed}");
        let full = net.sim.nodes().filter(|(_, node)| node.active().count() == 5).count();
        assert!(full >= 57, "seed {seed}: {full}");
    }
}

#[test]
fn survivors_reconnect_and_become_quiet() {
    for seed in tiers::sample(0..10) {
        let mut net = Net::joined(100, paper(), seed, seconds(200));
        net.kill_some(80);
        net.run(seconds(100));
        assert_eq!(net.components(), [20], "seed {seed}");
        assert_eq!(net.asymmetric_links(), 0, "seed {seed}");
        for (id, node) in net.sim.nodes() {
            let notified = &net.notified[id];
            assert!(node.active().all(|peer| notified.contains(&peer)), "seed {seed}, node {id}");
        }
        net.run(seconds(600));
        let before = net.sent;
        net.run(seconds(100));
        let sent = net.sent - before;
        // These 100 s are ten shuffle periods, so each of the 20 nodes shuffles ten times. A shuffle takes at
        // most six hops (`arwl`) and one reply. Nodes with a free slot add a few requests.
        assert!(sent <= 10 * 20 * 7 + 400, "seed {seed}: {sent}");
    }
}

#[test]
fn two_halves_reconnect_after_a_partition() {
    for seed in tiers::sample(0..2) {
        let mut net = Net::joined(40, Options::default(), seed, seconds(60));
        assert_eq!(roots(&net), [Peer(0)], "seed {seed}");
        net.sim.partition(|id| id < 20);
        net.run(seconds(60));
        assert_eq!(net.components(), [20, 20], "seed {seed}");
        assert_eq!(roots(&net), [Peer(0), Peer(20)], "seed {seed}");
        net.sim.heal();
        net.run(seconds(30));
        assert_eq!(net.components(), [40], "seed {seed}");
        assert_eq!(net.asymmetric_links(), 0, "seed {seed}");
        assert_eq!(roots(&net), [Peer(0)], "seed {seed}");
    }
}

/// The distinct roots that the nodes report. A root is the node with the smallest id in an island (connected
/// component).
fn roots(net: &Net) -> Vec<Peer> {
    let mut roots: Vec<Peer> =
        net.sim.nodes().filter_map(|(_, node)| node.island().map(|island| island.root)).collect();
    roots.sort_unstable();
    roots.dedup();
    roots
}

#[test]
fn nodes_restarted_together_with_their_contact_rejoin_the_survivors() {
    let dead = [0, 2, 3, 5, 6, 8, 9, 11];
    let mut islands = 0;
    // The nodes are killed after `age` seconds and restart `away` seconds later. The pairs cover four states
    // of the survivors' island name at the restart: new, established, about to expire, and long expired.
    for (age, away) in [(5, 1), (30, 1), (30, 8), (30, 15), (30, 40)] {
        for seed in 0..tiers::size(2, 12) {
            let mut net = Net::joined(16, Options::default(), seed, seconds(age));
            for id in dead {
                net.kill(id);
            }
            net.run(seconds(away));
            for id in dead {
                net.restart(id, Peer(0));
                net.run(LATENCY * 2);
            }
            net.run(seconds(2));
            islands += usize::from(net.components() != [16]);
            net.run(seconds(18));
            let case = format!("killed after {age} s, started {away} s later, seed {seed}");
            assert_eq!(net.components(), [16], "{case}");
            assert_eq!(roots(&net), [Peer(0)], "{case}");
        }
    }
    assert!(islands >= tiers::size(1, 15), "only {islands} runs split into islands");
}

#[test]
fn a_young_overlay_that_loses_its_contact_and_half_of_its_nodes_stays_connected() {
    for seed in (0..600).step_by(tiers::size(6, 1)) {
        // After 400 ms, most passive views are still empty.
        let age = Duration::from_millis(if seed < 100 { 2500 } else { 400 });
        let mut net = Net::joined(6, Options::default(), seed, age);
        for id in [0, 3, 5] {
            net.kill(id);
        }
        net.run(seconds(20));
        assert_eq!(net.components(), [3], "seed {seed}");
    }
}

#[test]
fn slow_links_are_replaced_by_faster_ones_and_no_node_loses_a_neighbour() {
    for seed in tiers::sample(0..2) {
        let options = Options { optimise_period: seconds(2), ..paper() };
        let mut net = Net::new(60, options, seed);
        (0..60_u8).for_each(|id| net.region[usize::from(id)] = id % 3);
        for id in 1..60 {
            net.act(id, |node, now| node.join(now, Peer(0)));
            net.run(Duration::from_millis(200));
        }
        let (far, degrees) = net.measure();
        // With random neighbours, about six links in ten would cross regions.
        assert!(far * 10 > degrees * 5, "seed {seed}: {far} of {degrees}");
        let mut least = degrees;
        for _ in 0..600 {
            net.run(Duration::from_millis(500));
            least = least.min(net.measure().1);
        }
        let (far_after, degrees_after) = net.measure();
        assert!(far_after * 2 < far, "seed {seed}: {far} links between regions, then {far_after}");
        assert!(
            degrees_after >= degrees && least + 8 >= degrees,
            "seed {seed}: {degrees}, {least}, {degrees_after}"
        );
        assert_eq!(net.components(), [60], "seed {seed}");
        assert_eq!(net.asymmetric_links(), 0, "seed {seed}");
    }
}
