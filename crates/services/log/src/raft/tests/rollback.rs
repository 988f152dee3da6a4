//! A member that restarts from an older copy of its disk.

use ovid_agent::{Index, Term};

use super::health::health;
use crate::raft::Options;
use crate::raft::message::{Candidacy, Message};
use crate::raft::testing::{Cluster, Image, id, ms};
use crate::replicated::{LogInput, MemberRole};

fn write(cluster: &mut Cluster, leader: &str, count: usize) {
    for _ in 0..count {
        cluster.propose(leader, "a record of some length");
        cluster.advance(ms(100));
    }
}

fn roll_back(cluster: &mut Cluster, name: &str, copy: Image) {
    cluster.crash(name);
    cluster.node_mut(name).durable = copy;
    cluster.restart(name);
}

fn is_warned(cluster: &Cluster, name: &str) -> bool {
    cluster.node(name).notes.iter().any(|note| note.contains("older copy"))
}

#[test]
fn a_rolled_back_member_catches_up_and_counts_again() {
    for compacts in [false, true] {
        let options = Options { compact_bytes: 100, keep_after: ms(10), ..Options::default() };
        let mut cluster = Cluster::with(&["a", "b", "c"], options);
        cluster.nodes.values_mut().for_each(|node| node.keeps_rows = compacts);
        cluster.elect("a");
        write(&mut cluster, "a", 2);
        let copy = cluster.node("b").durable.clone();
        write(&mut cluster, "a", 50);
        assert_eq!(cluster.status("a").first > Index(10), compacts);
        roll_back(&mut cluster, "b", copy);
        cluster.advance(ms(1000));
        assert!(is_warned(&cluster, "b"));
        cluster.crash("c");
        write(&mut cluster, "a", 1);
        assert_eq!((cluster.records("b").len(), cluster.status("a").term), (53, Term(1)));
    }
}

#[test]
fn a_rolled_back_member_is_not_healthy_before_the_loss_is_detected() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    let copy = cluster.node("b").durable.clone();
    write(&mut cluster, "a", 3);
    roll_back(&mut cluster, "b", copy);
    let mut has_known_its_leader = false;
    while !is_warned(&cluster, "b") {
        if cluster.status("b").leader.is_some() {
            has_known_its_leader = true;
            assert_eq!(health(&cluster, "b").0, 0, "the loss of c would stop the repair");
        }
        if !cluster.deliver_one() {
            cluster.advance(ms(1));
        }
    }
    assert!(has_known_its_leader);
    cluster.advance(ms(1000));
    assert_eq!(health(&cluster, "b"), (1, Vec::new()));
}

#[test]
fn a_copy_with_a_longer_log_of_an_earlier_term_is_detected() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("b");
    write(&mut cluster, "b", 1);
    cluster.isolate("b");
    (0..20).for_each(|_| cluster.propose("b", "never committed"));
    cluster.settle();
    let copy = cluster.node("b").durable.clone();
    cluster.crash("b");
    cluster.heal();
    cluster.elect("a");
    cluster.restart("b");
    write(&mut cluster, "a", 2);
    assert!(!is_warned(&cluster, "b"), "conflicting entries alone are no rollback");
    roll_back(&mut cluster, "b", copy);
    assert!(cluster.status("b").last > cluster.status("a").last);
    cluster.advance(ms(1000));
    assert!(is_warned(&cluster, "b"));
    assert_eq!((cluster.records("b").len(), cluster.status("b").role), (3, MemberRole::Follower));
}

#[test]
fn a_rolled_back_member_does_not_vote_until_the_others_have_committed_without_it() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    let copy = cluster.node("b").durable.clone();
    cluster.crash("c");
    write(&mut cluster, "a", 3);
    roll_back(&mut cluster, "b", copy);
    cluster.advance(ms(200));
    // The repair survives a restart.
    cluster.crash("b");
    cluster.restart("b");
    let candidacy = Candidacy { term: Term(2), last: Index(99), last_term: Term(1), transfer: true };
    cluster.input(id("b"), LogInput::Message { from: id("c"), message: Message::Vote(candidacy) });
    assert_eq!((cluster.raft_of("b").voted(), cluster.status("b").role), (None, MemberRole::Repairing));
    cluster.restart("c");
    cluster.advance(ms(3000));
    assert_eq!((cluster.records("b").len(), cluster.status("b").role), (3, MemberRole::Follower));
}
