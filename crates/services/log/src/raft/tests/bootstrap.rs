//! Bootstrap, and members that come back with an empty disk or with another log's disk.

use super::super::Options;
use super::super::testing::{Cluster, id, ms};
use crate::replicated::{Change, ChangeError, MemberRole, ReplicatedLog};

/// Returns a cluster of stopped servers whose log has not been bootstrapped.
fn before_bootstrap(names: &[&str]) -> Cluster {
    let mut cluster = Cluster::unstarted(names, Options::default());
    cluster.check_identity();
    cluster
}

/// Returns a cluster of running servers whose log has been bootstrapped.
fn bootstrapped(names: &[&str]) -> Cluster {
    bootstrapped_with_seed(names, 1)
}

fn bootstrapped_with_seed(names: &[&str], seed: u64) -> Cluster {
    let mut cluster = before_bootstrap(names);
    cluster.reseed(seed);
    cluster.start_all();
    cluster.advance(ms(1_000));
    assert_eq!(cluster.leaders().len(), 1);
    cluster
}

fn role(cluster: &Cluster, name: &str) -> MemberRole {
    cluster.status(name).role
}

fn number(cluster: &Cluster, name: &str) -> Option<u64> {
    cluster.raft_of(name).number()
}

#[test]
fn a_log_bootstraps_immediately_when_all_initial_voters_are_online() {
    let mut cluster = before_bootstrap(&["a", "b", "c"]);
    cluster.restart("a");
    cluster.restart("b");
    cluster.propose("a", "one");
    cluster.advance(ms(5_000));
    assert_eq!([role(&cluster, "a"), role(&cluster, "b")], [MemberRole::Waiting; 2]);
    cluster.restart("c");
    cluster.settle();
    assert_eq!(cluster.leaders().len(), 1, "without waiting for a timeout");
    assert_eq!(cluster.records("b"), ["one"]);
    assert!(number(&cluster, "a").is_some());
    assert_eq!(number(&cluster, "a"), number(&cluster, "c"));
}

#[test]
fn after_a_timeout_any_majority_can_bootstrap_the_log() {
    for missing in ["a", "b", "c"] {
        let mut cluster = before_bootstrap(&["a", "b", "c"]);
        let present: Vec<&str> = ["a", "b", "c"].into_iter().filter(|name| *name != missing).collect();
        cluster.restart(present[0]);
        cluster.advance(ms(20_000));
        assert_eq!(role(&cluster, present[0]), MemberRole::Waiting, "one of three is not a majority");
        let notes = &cluster.node(present[0]).notes;
        assert!(notes.iter().any(|note| note.starts_with("the log cannot be bootstrapped")), "{notes:?}");
        cluster.restart(present[1]);
        cluster.advance(ms(15_000));
        assert_eq!(cluster.leaders().len(), 1);
        cluster.propose(present[1], "one");
        cluster.advance(ms(500));
        cluster.restart(missing);
        cluster.advance(ms(1_000));
        assert_eq!(
            (cluster.records(missing), role(&cluster, missing)),
            (vec!["one".to_owned()], MemberRole::Follower)
        );
    }
}

#[test]
fn a_single_server_bootstraps_immediately() {
    let mut cluster = before_bootstrap(&["a"]);
    cluster.start_all();
    cluster.settle();
    assert_eq!(role(&cluster, "a"), MemberRole::Leader);
}

#[test]
fn a_crash_during_bootstrap_excludes_no_member() {
    for crashed in ["a", "b", "c"] {
        for steps in 0..12 {
            let mut cluster = before_bootstrap(&["a", "b", "c"]);
            for name in ["a", "b", "c"] {
                cluster.node_mut(name).syncs = name != crashed;
            }
            cluster.start_all();
            for name in ["a", "b", "c"] {
                cluster.sync(name);
            }
            for _ in 0..steps {
                cluster.deliver_one();
            }
            cluster.crash(crashed);
            cluster.node_mut(crashed).syncs = true;
            cluster.restart(crashed);
            cluster.advance(ms(3_000));
            assert_eq!(cluster.leaders().len(), 1, "{crashed} after {steps}");
            for name in ["a", "b", "c"] {
                assert_eq!(number(&cluster, name), number(&cluster, "a"), "{crashed} after {steps}");
                assert_ne!(role(&cluster, name), MemberRole::Repairing, "{crashed} after {steps}");
            }
        }
    }
}

#[test]
fn a_member_with_a_wiped_disk_cannot_elect_a_leader_that_lacks_a_committed_record() {
    let mut cluster = bootstrapped(&["a", "b", "c"]);
    cluster.crash("c");
    cluster.advance(ms(2_000));
    cluster.propose("a", "one");
    cluster.advance(ms(1_000));
    assert_eq!(cluster.records("b"), ["one"]);
    cluster.lose_disk("a");
    cluster.crash("b");
    cluster.restart("a");
    cluster.restart("c");
    cluster.advance(ms(5_000));
    assert_eq!(cluster.leaders(), [""; 0], "only b has the record");
    assert_eq!(role(&cluster, "a"), MemberRole::Repairing);
    cluster.restart("b");
    cluster.advance(ms(5_000));
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.records(name), ["one"]);
        assert_ne!(role(&cluster, name), MemberRole::Repairing);
    }
}

#[test]
fn a_server_that_lost_its_disk_recovers_without_an_election() {
    let mut cluster = bootstrapped(&["a", "b", "c"]);
    let leader = cluster.leaders()[0].to_owned();
    let lost = ["a", "b"].into_iter().find(|name| *name != leader).expect("one of them follows");
    for record in ["one", "two"] {
        cluster.propose(lost, record);
    }
    cluster.advance(ms(500));
    let term = cluster.status(&leader).term;
    cluster.lose_disk(lost);
    cluster.restart(lost);
    cluster.advance(ms(500));
    assert_eq!((cluster.leaders(), cluster.status(&leader).term), (vec![&*leader], term));
    assert_eq!(cluster.records(lost), ["one", "two"]);
    assert_eq!(role(&cluster, lost), MemberRole::Follower);
    assert_eq!(cluster.status(lost).stored, cluster.status(&leader).stored);
    let notes = &cluster.node(lost).notes;
    assert!(
        notes.iter().any(|note| note.starts_with("this server's disk is empty, but the log already exists"))
    );
}

#[test]
fn an_initial_member_that_learns_of_the_bootstrap_late_needs_no_repair() {
    let mut cluster = before_bootstrap(&["a", "b", "c"]);
    cluster.start_all();
    // Run until all members have exchanged handshakes and `a` has bootstrapped the log. Then isolate `c`
    // before it learns of the bootstrap.
    while !cluster.raft_of("a").identity.own.begun {
        for name in ["a", "b", "c"] {
            cluster.sync(name);
        }
        cluster.deliver_one();
    }
    cluster.isolate("c");
    cluster.advance(ms(500));
    cluster.crash("a");
    cluster.node_mut("a").durable.state_lost = true;
    cluster.heal();
    cluster.partition("b", "c");
    cluster.restart("a");
    cluster.advance(ms(300));
    assert_eq!(role(&cluster, "c"), MemberRole::Waiting, "a has lost the list of founders");
    cluster.heal();
    cluster.advance(ms(1_000));
    assert_eq!((role(&cluster, "c"), cluster.leaders().len()), (MemberRole::Follower, 1));
    let notes = &cluster.node("c").notes;
    assert!(!notes.iter().any(|note| note.contains("disk is empty")), "{notes:?}");
}

#[test]
fn a_leader_that_had_lost_its_state_keeps_the_log_id() {
    let mut cluster = bootstrapped(&["a", "b", "c"]);
    let log = number(&cluster, "b");
    cluster.crash("a");
    cluster.node_mut("a").durable.state_lost = true;
    cluster.restart("a");
    cluster.advance(ms(1_000));
    // Pretend that `a` never received the handshakes that carry the log ID.
    cluster.act("a", |raft| raft.identity.own.log = 0);
    cluster.campaign("a");
    cluster.advance(ms(1_000));
    assert_eq!(["a", "b", "c"].map(|name| number(&cluster, name)), [log; 3]);
}

#[test]
fn with_most_disks_lost_no_leader_is_elected() {
    let mut cluster = bootstrapped(&["a", "b", "c"]);
    cluster.propose("a", "one");
    cluster.advance(ms(500));
    for name in ["a", "b"] {
        cluster.lose_disk(name);
    }
    cluster.crash("c");
    cluster.restart("a");
    cluster.restart("b");
    cluster.advance(ms(5_000));
    assert_eq!([role(&cluster, "a"), role(&cluster, "b")], [MemberRole::Waiting; 2]);
    cluster.restart("c");
    cluster.advance(ms(20_000));
    assert_eq!(cluster.leaders(), [""; 0]);
    assert_eq!([role(&cluster, "a"), role(&cluster, "b")], [MemberRole::Repairing; 2]);
}

#[test]
fn the_last_server_can_continue_alone_and_add_the_others() {
    let mut cluster = bootstrapped(&["a", "b", "c"]);
    cluster.propose("a", "one");
    cluster.advance(ms(500));
    cluster.change("c", 1, Change::ContinueAlone("c".to_owned()));
    assert!(
        matches!(&cluster.node("c").changed[..], [(1, Err(ChangeError::Refused(why)))] if why.contains("has a leader"))
    );
    for name in ["a", "b"] {
        cluster.lose_disk(name);
        cluster.restart(name);
    }
    cluster.advance(ms(5_000));
    for (token, (asked, name)) in (2..).zip([("c", "a"), ("a", "a")]) {
        cluster.change(asked, token, Change::ContinueAlone(name.to_owned()));
        assert!(matches!(cluster.node(asked).changed.last(), Some((_, Err(ChangeError::Refused(_))))));
    }
    cluster.change("c", 4, Change::ContinueAlone("c".to_owned()));
    cluster.advance(ms(1_000));
    assert_eq!((cluster.node("c").changed.last(), cluster.leaders()), (Some(&(4, Ok(()))), vec!["c"]));
    let names = ["a", "b", "c"].map(str::to_owned).to_vec();
    cluster.change("c", 5, Change::SetVoters(names));
    cluster.advance(ms(3_000));
    assert_eq!(cluster.node("c").changed.last(), Some(&(5, Ok(()))));
    for name in ["a", "b"] {
        assert_eq!(
            (cluster.records(name), role(&cluster, name)),
            (vec!["one".to_owned()], MemberRole::Follower)
        );
        assert_eq!(number(&cluster, name), number(&cluster, "c"));
    }
    cluster.restart("c");
    cluster.advance(ms(3_000));
    assert_eq!(cluster.leaders().len(), 1);
}

#[test]
fn members_of_different_logs_exchange_nothing_and_warn() {
    let mut other = bootstrapped_with_seed(&["a", "b", "c"], 1_000);
    other.propose("a", "theirs");
    other.advance(ms(500));
    let mut cluster = bootstrapped(&["a", "b", "c"]);
    cluster.propose("a", "ours");
    cluster.advance(ms(500));
    cluster.crash("c");
    let foreign = other.node("c").durable.clone();
    cluster.node_mut("c").durable = foreign;
    cluster.restart("c");
    cluster.advance(ms(3_000));
    assert_eq!(
        (cluster.records("a"), cluster.records("b")),
        (vec!["ours".to_owned()], vec!["ours".to_owned()])
    );
    assert_eq!(cluster.leaders().len(), 1);
    for name in ["a", "b", "c"] {
        let notes = &cluster.node(name).notes;
        assert!(notes.iter().any(|note| note.contains("belongs to another log")), "{name}: {notes:?}");
    }
    // Apply the remedy that the warning suggests.
    cluster.lose_disk("c");
    cluster.restart("c");
    cluster.advance(ms(3_000));
    assert_eq!((cluster.records("c"), role(&cluster, "c")), (vec!["ours".to_owned()], MemberRole::Follower));
}

#[test]
fn a_log_of_an_earlier_version_gets_an_id() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "one");
    cluster.advance(ms(200));
    cluster.check_identity();
    // A rolling restart.
    for name in ["a", "b", "c"] {
        assert_eq!(number(&cluster, name), None);
        cluster.crash(name);
        cluster.restart(name);
        cluster.advance(ms(2_000));
        assert_eq!(cluster.leaders().len(), 1);
    }
    assert!(number(&cluster, "a").is_some());
    for name in ["b", "c"] {
        assert_eq!(number(&cluster, name), number(&cluster, "a"));
    }
    cluster.lose_disk("b");
    cluster.restart("b");
    cluster.advance(ms(2_000));
    assert_eq!((cluster.records("b"), role(&cluster, "b")), (vec!["one".to_owned()], MemberRole::Follower));
    assert_eq!(number(&cluster, "b"), number(&cluster, "a"));
}

#[test]
fn a_new_server_receives_the_log_once_it_is_added() {
    let mut cluster = bootstrapped(&["a", "b", "c"]);
    cluster.propose("a", "one");
    cluster.advance(ms(500));
    cluster.add_node("d");
    cluster.restart("d");
    cluster.advance(ms(2_000));
    assert_eq!((cluster.records("d"), cluster.leaders().len()), (Vec::new(), 1));
    let names = ["a", "b", "c", "d"].map(str::to_owned).to_vec();
    cluster.change("a", 1, Change::SetVoters(names));
    cluster.advance(ms(3_000));
    assert_eq!(cluster.node("a").changed, [(1, Ok(()))]);
    assert_eq!((cluster.records("d"), role(&cluster, "d")), (vec!["one".to_owned()], MemberRole::Follower));
    assert!(cluster.raft_of("d").status().voters.iter().any(|(member, _)| *member == id("d")));
}
