//! Full disks, and compaction to free disk space.

use ovid_agent::{DiskSpace, Index};

use crate::raft::testing::{Cluster, ms};
use crate::replicated::ReplicatedLog;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(&NAMES);
    for name in NAMES {
        cluster.node_mut(name).keeps_rows = true;
    }
    cluster.elect("a");
    cluster
}

fn report(cluster: &mut Cluster, name: &str, is_full: bool, compact_upto: Index) {
    cluster.act(name, |raft| raft.on_space(DiskSpace::new(is_full, 0, compact_upto)));
    cluster.settle();
}

fn propose(cluster: &mut Cluster, count: u64) -> Index {
    for number in 0..count {
        cluster.propose("a", &number.to_string());
    }
    cluster.settle();
    cluster.status("a").last
}

#[test]
fn the_log_lacks_space_when_the_members_with_room_are_no_quorum() {
    let mut cluster = cluster();
    let lacks = |cluster: &Cluster| NAMES.map(|name| cluster.raft_of(name).lacks_space() == Some(true));
    report(&mut cluster, "b", true, Index(0));
    assert_eq!(lacks(&cluster), [false; 3]);
    report(&mut cluster, "c", true, Index(0));
    assert_eq!(lacks(&cluster), [true; 3], "also at the member that has room");
    cluster.crash("a");
    cluster.restart("a");
    cluster.settle();
    assert_eq!(lacks(&cluster), [true; 3], "a restarted member is told");
    report(&mut cluster, "c", false, Index(0));
    assert_eq!(lacks(&cluster), [false; 3]);
    cluster.crash("c");
    assert_eq!(lacks(&cluster)[..2], [true; 2], "every record now needs the full disk");
    cluster.crash("b");
    assert!(!lacks(&cluster)[0], "members that are down are not reported as full");
}

#[test]
fn the_disk_makes_a_member_take_a_snapshot_and_compact_at_once_even_after_a_restart() {
    let mut cluster = cluster();
    let last = propose(&mut cluster, 20);
    cluster.crash("b");
    cluster.restart("b");
    cluster.advance(ms(200));
    assert_eq!((cluster.status("b").first, cluster.status("b").kept), (Index(1), Index(0)));
    report(&mut cluster, "b", false, Index(last.0 - 2));
    cluster.advance(ms(10));
    assert_eq!(cluster.node("b").durable.entries.keys().next(), Some(&Index(last.0 - 1)));
}

#[test]
fn a_leader_keeps_the_entries_that_a_slow_follower_needs_but_not_those_of_a_dead_one() {
    let mut cluster = cluster();
    let stored = propose(&mut cluster, 5);
    cluster.node_mut("c").syncs = false;
    let last = propose(&mut cluster, 20);
    report(&mut cluster, "a", true, last);
    cluster.advance(ms(2000));
    assert_eq!((cluster.status("a").first.0, cluster.status("a").kept), (stored.0 + 1, last));
    cluster.crash("c");
    report(&mut cluster, "a", true, last);
    assert_eq!(cluster.status("a").first.0, last.0 + 1);
}
