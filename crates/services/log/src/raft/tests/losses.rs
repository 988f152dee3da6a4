//! Losses that a log cannot recover by itself: it serves nothing until its operator accepts them.

use ovid_agent::Index;

use crate::raft::Options;
use crate::raft::testing::{Cluster, id, ms};
use crate::replicated::{Change, ReplicatedLog as _};

const FOUNDERS: [&str; 3] = ["a", "b", "c"];

/// A log with one record. `others` run without being members.
fn started(voters: &[&str], others: &[&str]) -> Cluster {
    let mut cluster = Cluster::unstarted(voters, Options::default());
    for name in others {
        cluster.add_node(name);
    }
    cluster.check_identity();
    cluster.start_all();
    cluster.advance(ms(1000));
    cluster.propose("a", "shared");
    cluster.advance(ms(1000));
    cluster
}

impl Cluster {
    /// The running servers that would answer a request.
    fn serving(&self) -> Vec<&str> {
        let running = self.nodes.values().filter(|node| node.is_alive);
        let mut names: Vec<_> =
            running.filter(|node| node.raft.loss().is_none()).map(|it| &*it.name).collect();
        names.sort_unstable();
        names
    }

    /// Restarts a server without its folder. Its host reports that unless the operator has accepted it.
    fn lose_folder(&mut self, name: &str, is_accepted: bool) {
        self.lose_disk(name);
        self.node_mut(name).durable.loss = (!is_accepted).then(|| "it has lost its folder".to_owned());
    }

    fn set_voters(&mut self, at: &str, voters: &[&str]) {
        self.change(at, 1, Change::SetVoters(voters.iter().map(|name| (*name).to_owned()).collect()));
        self.advance(ms(3000));
        assert_eq!(self.node(at).changed.last(), Some(&(1, Ok(()))));
    }
}

#[test]
fn no_log_is_bootstrapped_while_a_member_knows_that_its_folder_is_lost() {
    for voters in [&FOUNDERS[..1], &FOUNDERS] {
        let mut cluster = started(voters, &[]);
        for name in voters {
            cluster.lose_folder(name, false);
        }
        for name in voters {
            cluster.start_all();
            cluster.advance(ms(20_000));
            assert!(cluster.leaders().is_empty() && cluster.serving().is_empty(), "before {name} accepts");
            cluster.lose_folder(name, true);
        }
        cluster.start_all();
        cluster.advance(ms(2000));
        assert_eq!((cluster.leaders().len(), cluster.serving()), (1, voters.to_vec()));
    }
}

#[test]
fn a_member_without_its_folder_copies_the_log_from_the_others() {
    let mut cluster = started(&FOUNDERS, &[]);
    cluster.lose_folder("a", false);
    cluster.start_all();
    cluster.advance(ms(2000));
    assert_eq!((cluster.serving(), cluster.records("a")), (FOUNDERS.to_vec(), vec!["shared".to_owned()]));
}

#[test]
fn a_log_with_too_many_damaged_voters_waits_until_one_continues_alone() {
    for (voters, damaged) in [(1, 1), (3, 2), (3, 3)] {
        let mut cluster = started(&FOUNDERS[..voters], &[]);
        cluster.propose("a", "damaged");
        cluster.advance(ms(1000));
        let last: Index = cluster.status("a").last;
        for name in &FOUNDERS[..damaged] {
            cluster.crash(name);
            cluster.node_mut(name).durable.damaged.insert(last);
        }
        cluster.start_all();
        cluster.advance(ms(6000));
        assert!(cluster.serving().is_empty(), "{damaged} of {voters}");
        assert!(cluster.raft_of("a").loss().is_some_and(|why| why.contains("`log alone ID`")));
        cluster.change("a", 1, Change::ContinueAlone("a".to_owned()));
        cluster.advance(ms(1000));
        let has_intact_voter = damaged < voters;
        assert_eq!(cluster.node("a").changed[0].1.is_err(), has_intact_voter);
        if !has_intact_voter {
            assert_eq!((cluster.serving()[0], cluster.records("a")), ("a", vec!["shared".to_owned()]));
        }
    }
}

/// While `c` is down, `a` and `b` hand the log to `voters`. Then `stopped` crash, and `b` is
/// rolled back. So `b` and `c` are a majority of the founders.
fn forked_at_a_change(voters: &[&str], stopped: &[&str]) -> Cluster {
    let mut cluster = started(&FOUNDERS, &["d", "e", "f"]);
    let copy = cluster.node("b").durable.clone();
    cluster.crash("c");
    cluster.elect("a");
    cluster.set_voters("a", voters);
    cluster.propose("d", "lost");
    cluster.advance(ms(1000));
    assert_eq!(cluster.records("d"), ["shared", "lost"]);
    for name in stopped.iter().chain(&["b"]) {
        cluster.crash(name);
    }
    cluster.node_mut("b").durable = copy;
    cluster.restart("b");
    cluster.restart("c");
    cluster.advance(ms(5000));
    cluster
}

#[test]
fn two_histories_with_a_majority_each_stop_until_one_is_given_up() {
    let mut cluster = forked_at_a_change(&["d", "e", "f"], &["a"]);
    assert_eq!(cluster.leaders().len(), 2);
    assert_eq!(cluster.serving(), [""; 0]);
    assert!(cluster.raft_of("c").forked_members().contains(&id("d")));
    for name in ["d", "e", "f"] {
        cluster.lose_disk(name);
    }
    cluster.advance(ms(10_000));
    assert_eq!(cluster.serving(), [""; 0], "a server that is down may still have its data");
    for name in ["d", "e", "f"] {
        cluster.restart(name);
    }
    cluster.advance(ms(5000));
    assert_eq!(cluster.serving(), ["b", "c", "d", "e", "f"]);
}

#[test]
fn a_server_that_the_lost_entries_added_reports_them_without_a_leader() {
    let mut cluster = forked_at_a_change(&["d", "e", "f"], &["a", "e", "f"]);
    assert_eq!(cluster.leaders().len(), 1);
    for name in ["b", "c", "d"] {
        assert_eq!(cluster.raft_of(name).forked_members(), [id("d")], "{name}");
    }
    // The other order of the commit indexes needs the reply to a probe.
    for _ in 0..20 {
        cluster.propose("b", "new");
    }
    cluster.advance(ms(5000));
    assert!(cluster.status("b").committed > cluster.status("d").committed);
    assert_eq!(cluster.serving(), [""; 0]);
}

#[test]
fn a_removed_member_with_the_same_history_is_no_fork() {
    let mut cluster = started(&FOUNDERS, &["d"]);
    cluster.set_voters("a", &["a", "b", "d"]);
    cluster.propose("a", "later");
    cluster.advance(ms(12_000));
    assert_eq!(cluster.serving(), ["a", "b", "c", "d"]);
}
