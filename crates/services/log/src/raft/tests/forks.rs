//! A rollback that makes the group lose committed entries, and a replica whose state has diverged.

use ovid_agent::Index;

use super::health::health;
use crate::raft::Options;
use crate::raft::testing::{Cluster, ms};
use crate::replicated::{Change, MemberRole, ReplicatedLog as _};

fn write(cluster: &mut Cluster, name: &str, record: &str, count: usize) {
    for _ in 0..count {
        cluster.propose(name, record);
        cluster.advance(ms(20));
    }
}

/// Leaves `a` with `lost` records that it has committed with `b`. Then `b` is rolled back, and commits `new`
/// other records with `c`. Both sides have had the same number of elections. `a` restarts last.
fn forked(seed: u64, compact_bytes: u64, lost: usize, new: usize) -> Cluster {
    let options = Options { compact_bytes, keep_after: ms(10), ..Options::default() };
    let mut cluster = Cluster::unstarted(&["a", "b", "c"], options);
    cluster.nodes.values_mut().for_each(|node| node.keeps_rows = true);
    cluster.check_identity();
    cluster.reseed(seed);
    cluster.start_all();
    write(&mut cluster, "a", "shared", 3);
    let copy = cluster.node("b").durable.clone();
    cluster.crash("c");
    cluster.elect("a");
    write(&mut cluster, "a", "lost", lost);
    cluster.crash("a");
    cluster.crash("b");
    cluster.node_mut("b").durable = copy;
    cluster.restart("b");
    cluster.restart("c");
    cluster.elect("b");
    write(&mut cluster, "b", "new", new);
    cluster.restart("a");
    cluster
}

impl Cluster {
    fn count(&self, name: &str, record: &str) -> usize {
        self.records(name).iter().filter(|it| *it == record).count()
    }
}

#[test]
fn the_member_with_the_lost_entries_keeps_them_serves_nothing_and_is_named() {
    // Either side may have the later term, the longer log, and a snapshot in place of the fork.
    for (seed, compact_bytes) in (0..4).flat_map(|seed| [(seed * 10, 1 << 20), (seed * 10, 50)]) {
        for (lost, new) in [(3, 40), (40, 3), (40, 40)] {
            let mut cluster = forked(seed, compact_bytes, lost, new);
            cluster.barrier("a", 1);
            cluster.propose("a", "through a");
            cluster.advance(ms(5000));
            write(&mut cluster, "c", "new", 1);
            let counts = |name| ["lost", "new", "through a"].map(|record| cluster.count(name, record));
            assert_eq!(["a", "b", "c"].map(counts), [[lost, 0, 0], [0, new + 1, 0], [0, new + 1, 0]]);
            assert!(cluster.node("a").barriers.is_empty() && cluster.raft_of("a").is_excluded());
            let last = cluster.status("a").committed;
            let problem = format!("a has committed entries that its group has lost, up to entry {last},");
            for name in ["a", "b", "c"] {
                assert!(cluster.raft_of(name).loss().is_some(), "{name} still serves");
                let (tolerance, problems) = health(&cluster, name);
                assert!(
                    tolerance == 0 && problems.len() == 1 && problems[0].starts_with(&problem),
                    "{problems:?}"
                );
            }
            cluster.crash("b");
            write(&mut cluster, "c", "without b", 250);
            assert_eq!((cluster.count("c", "without b"), cluster.count("a", "lost")), (0, lost));
        }
    }
}

#[test]
fn the_operator_can_continue_either_history() {
    for (kept, records) in [("b", [0, 7]), ("a", [5, 0])] {
        let mut cluster = forked(1, 1 << 20, 5, 7);
        cluster.advance(ms(5000));
        let wiped: &[&str] = if kept == "a" { &["b", "c"] } else { &["a"] };
        for name in wiped {
            cluster.lose_disk(name);
        }
        if kept == "a" {
            cluster.change("a", 1, Change::ContinueAlone("a".to_owned()));
            cluster.advance(ms(100));
        }
        cluster.start_all();
        cluster.change(kept, 2, Change::SetVoters(["a", "b", "c"].map(str::to_owned).into()));
        cluster.advance(ms(5000));
        for name in ["a", "b", "c"] {
            assert_eq!(["lost", "new"].map(|record| cluster.count(name, record)), records, "{name}");
            assert_eq!(health(&cluster, name), (1, Vec::new()));
        }
    }
}

#[test]
fn histories_with_different_voters_do_not_serve_in_turns() {
    let mut cluster = Cluster::unstarted(&["a", "b", "c"], Options::default());
    cluster.add_node("d");
    cluster.check_identity();
    cluster.start_all();
    write(&mut cluster, "a", "shared", 3);
    let copy = cluster.node("b").durable.clone();
    cluster.crash("c");
    cluster.change("a", 1, Change::SetVoters(["a", "b", "d"].map(str::to_owned).into()));
    cluster.advance(ms(3000));
    assert_eq!(cluster.node("a").changed, [(1, Ok(()))]);
    cluster.crash("b");
    cluster.node_mut("b").durable = copy;
    for (one, other) in [("a", "b"), ("a", "c"), ("d", "b"), ("d", "c")] {
        cluster.partition(one, other);
    }
    cluster.start_all();
    cluster.advance(ms(3000));
    assert_eq!(cluster.leaders().len(), 2);
    cluster.heal();
    cluster.advance(ms(5000));
    let state = |cluster: &Cluster| {
        ["a", "b"].map(|name| (cluster.status(name).term, cluster.raft_of(name).is_excluded()))
    };
    let before = state(&cluster);
    cluster.advance(ms(5000));
    assert_eq!((state(&cluster), cluster.leaders().len()), (before, 1));
    assert_ne!(before[0].1, before[1].1);
}

#[test]
fn a_diverged_replica_counts_for_no_quorum_while_it_differs() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    write(&mut cluster, "a", "first", 1);
    cluster.act("b", |raft| raft.set_divergence(Some(Index(1))));
    cluster.advance(ms(4000));
    let (tolerance, problems) = health(&cluster, "c");
    assert!(
        tolerance == 0 && problems.len() == 1 && problems[0].starts_with("b has diverged"),
        "{problems:?}"
    );
    assert_eq!((cluster.status("b").role, cluster.raft_of("b").is_excluded()), (MemberRole::Failed, true));
    cluster.crash("c");
    cluster.barrier("a", 1);
    write(&mut cluster, "a", "second", 1);
    cluster.advance(ms(5000));
    assert!(cluster.leaders().is_empty() && cluster.node("a").barriers.is_empty());
    assert_eq!(cluster.records("a"), ["first"]);
    cluster.act("b", |raft| raft.set_divergence(None));
    cluster.advance(ms(5000));
    assert_eq!(cluster.records("b"), ["first", "second"]);
}
