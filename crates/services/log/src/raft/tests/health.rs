//! What each member knows about the health of the log.

use ovid_agent::{DiskSpace, Index, LogMember, LogStatus};

use crate::raft::testing::{Cluster, id, ms};
use crate::replicated::{Change, ReplicatedLog as _};

/// The failure tolerance and the problems that `name` reports, while all links are up.
pub(super) fn health(cluster: &Cluster, name: &str) -> (u32, Vec<String>) {
    let mut status = LogStatus::default();
    status.leader = Some("a".to_owned());
    for name in ["a", "b", "c"] {
        let mut member = LogMember::default();
        (member.name, member.votes, member.reachable) = (name.to_owned(), true, true);
        status.members.push(member);
    }
    cluster.raft_of(name).add_health(&mut status);
    (status.failure_tolerance.unwrap(), status.problems(name).into_iter().map(|it| it.text).collect())
}

fn led_by_a() -> Cluster {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.advance(ms(5000));
    assert_eq!(health(&cluster, "a"), (1, Vec::new()));
    cluster
}

#[test]
fn every_member_learns_of_a_voter_that_is_silent_or_whose_disk_hangs() {
    let faults: [fn(&mut Cluster); 2] = [
        |cluster| cluster.isolate("c"),
        |cluster| {
            cluster.node_mut("c").syncs = false;
            cluster.propose("a", "x");
        },
    ];
    for fault in faults {
        let mut cluster = led_by_a();
        fault(&mut cluster);
        cluster.advance(ms(4000));
        let problem = "c does not keep up with its leader, so its log survives fewer failures";
        for name in ["a", "b"] {
            assert_eq!(health(&cluster, name), (0, vec![problem.to_owned()]), "{name}");
        }
        cluster.heal();
        cluster.node_mut("c").syncs = true;
        cluster.advance(ms(2000));
        assert_eq!(["a", "b", "c"].map(|name| health(&cluster, name)), [(); 3].map(|()| (1, Vec::new())));
    }
}

#[test]
fn a_member_that_cannot_campaign_stops_naming_a_silent_leader() {
    let mut cluster = led_by_a();
    cluster.change("a", 1, Change::SetVoters(["a", "b"].map(str::to_owned).into()));
    cluster.advance(ms(3000));
    assert_eq!(cluster.status("c").leader, None, "after its removal");
    cluster.change("a", 2, Change::AddLearner("c".to_owned()));
    cluster.advance(ms(3000));
    assert_eq!(cluster.status("c").leader, Some(id("a")));
    cluster.crash("b");
    cluster.advance(ms(3000));
    assert_eq!((cluster.leaders().len(), cluster.status("c").leader), (0, None), "as a learner");
    cluster.restart("b");
    cluster.advance(ms(3000));
    assert_eq!(cluster.status("c").leader, Some(id(cluster.leaders()[0])));
}

#[test]
fn writes_that_do_not_commit_are_a_problem() {
    let mut cluster = led_by_a();
    cluster.propose("b", "opens a session");
    cluster.settle();
    cluster.nodes.values_mut().for_each(|node| node.syncs = false);
    cluster.propose("b", "x");
    cluster.advance(ms(4000));
    for name in ["a", "b", "c"] {
        assert_eq!(
            health(&cluster, name).1,
            [format!("{name} has writes that have been waiting for seconds")]
        );
    }
}

#[test]
fn a_full_disk_lowers_the_failure_tolerance() {
    let mut cluster = led_by_a();
    cluster.act("c", |raft| raft.on_space(DiskSpace::new(true, 0, Index(0))));
    cluster.settle();
    assert_eq!(health(&cluster, "b"), (0, vec!["c has a full disk".to_owned()]));
}
