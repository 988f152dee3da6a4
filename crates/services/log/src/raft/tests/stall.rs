//! A leader that cannot commit.

use crate::raft::Message;
use crate::raft::testing::{Cluster, id, ms};
use crate::replicated::LogInput;

fn has_said(cluster: &Cluster, text: &str) -> bool {
    cluster.node("a").notes.iter().any(|note| note.contains(text))
}

#[test]
fn a_leader_steps_down_if_the_disks_of_a_majority_hang() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.node_mut("b").syncs = false;
    cluster.propose("a", "x");
    cluster.advance(ms(20_000));
    cluster.node_mut("c").syncs = false;
    cluster.advance(ms(20_000));
    assert_eq!(cluster.node("a").leads, [true], "one hanging disk is tolerated, and an idle log is no stall");
    cluster.propose("a", "y");
    cluster.advance(ms(6000));
    assert_eq!(cluster.node("a").leads, [true, false]);
    assert!(has_said(&cluster, "committed nothing for 5s: these voters have not stored entry 4: b, c"));
    cluster.nodes.values_mut().for_each(|node| node.syncs = true);
    cluster.advance(ms(10_000));
    assert_eq!(cluster.records("b"), ["x", "y"]);
}

#[test]
fn a_leader_without_a_majority_names_the_missing_voters() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.isolate("a");
    cluster.advance(ms(1000));
    assert!(has_said(&cluster, "steps down, because these voters do not answer or are under repair: b, c"));
}

#[test]
fn the_timeout_doubles_so_that_a_slow_voter_can_finish() {
    let mut cluster = Cluster::new(&["a", "b"]);
    cluster.elect("a");
    cluster.propose("a", "x");
    for _ in 0..400 {
        cluster.now = cluster.now + ms(50);
        for name in ["a", "b"] {
            cluster.input(id(name), LogInput::Timeout);
            cluster.sync(name);
            cluster.in_flight.retain(|(.., message)| !matches!(message, Message::Append(_)));
            while cluster.deliver_one() {}
        }
    }
    assert!(has_said(&cluster, "nothing for 5s") && has_said(&cluster, "nothing for 10s"));
}
