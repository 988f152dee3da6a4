//! A member halts when it reads data that is intact but has the format of a later version.

use bytes::Bytes;
use ovid_agent::{Applied, Index};

use crate::raft::message::{Message, Snapshot};
use crate::raft::testing::{Cluster, id, ms};
use crate::replicated::{LogInput, ReplicatedLog};

const LATER: Bytes = Bytes::from_static(b"\x09later");

/// Returns a cluster whose leader `a` has committed one record.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "before");
    cluster.advance(ms(300));
    cluster
}

#[track_caller]
fn assert_halted(cluster: &Cluster, name: &str, what: &str) {
    let why = cluster.raft_of(name).halted().expect("the member has halted");
    assert!(why.contains(what), "{why}");
}

#[test]
fn nothing_is_applied_from_an_unknown_entry_on() {
    let mut cluster = cluster();
    let applied = cluster.status("a").applied;
    cluster.act("a", |raft| {
        raft.append(LATER);
    });
    cluster.propose("a", "after");
    cluster.advance(ms(3000));
    assert_halted(&cluster, "a", &format!("entry {}", applied.0 + 1));
    for name in ["a", "b", "c"] {
        assert_eq!((cluster.records(name), cluster.status(name).applied), (vec!["before".into()], applied));
    }
}

#[test]
fn an_unknown_hard_state_is_not_repaired() {
    let mut cluster = cluster();
    cluster.crash("b");
    cluster.node_mut("b").durable.state = Some(LATER);
    cluster.restart("b");
    cluster.advance(ms(1000));
    assert_halted(&cluster, "b", "the term and vote");
    assert_eq!(cluster.node("b").seen.state, Some(LATER));
}

#[test]
fn an_unknown_snapshot_is_neither_installed_nor_restored() {
    let mut cluster = cluster();
    let term = cluster.status("a").term;
    let applied = Applied { index: Index(50), term, meta: LATER };
    cluster.crash("c");
    cluster.node_mut("c").durable.applied = applied.clone();
    cluster.restart("c");
    assert_halted(&cluster, "c", "the snapshot on the disk");
    let snapshot = Snapshot { term, token: 1, part: 0, applied, rows: Vec::new(), last: true };
    cluster.input(id("b"), LogInput::Message { from: id("a"), message: Message::Snapshot(snapshot) });
    assert_halted(&cluster, "b", "the leader's snapshot");
}
