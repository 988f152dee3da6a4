//! Repair of damaged disks (Alagappan et al., FAST 2018).

use ovid_agent::{Index, Term};

use crate::raft::message::{Candidacy, Message};
use crate::raft::testing::{Cluster, id, ms};
use crate::raft::{Options, RuleSwitches};
use crate::replicated::{LogInput, MemberRole};

/// Returns a cluster in which `a` and `b` stored all records while `c` was offline. All three are now down,
/// and an entry in the middle of the log of `b` is damaged.
fn with_b_damaged(rules: RuleSwitches) -> Cluster {
    let mut cluster = Cluster::unstarted(&["a", "b", "c"], Options::default());
    cluster.with_rules(rules);
    cluster.start_all();
    cluster.elect("a");
    cluster.crash("c");
    for number in 0..10 {
        cluster.propose("a", &number.to_string());
        cluster.settle();
    }
    assert_eq!(cluster.records("a").len(), 10);
    cluster.crash("b");
    cluster.crash("a");
    cluster.node_mut("b").durable.damaged.insert(Index(6));
    cluster
}

#[test]
fn acknowledged_records_survive_a_damaged_log() {
    for damage_is_repaired in [true, false] {
        let mut cluster = with_b_damaged(RuleSwitches { damage_is_repaired, ..RuleSwitches::ALL });
        // Restart only `b`, which has lost some of the records, and `c`, which never received them.
        cluster.restart("b");
        cluster.restart("c");
        cluster.advance(ms(3000));
        assert_eq!(cluster.leaders().is_empty(), damage_is_repaired, "{:?}", cluster.leaders());
        cluster.restart("a");
        cluster.advance(ms(3000));
        if damage_is_repaired {
            for name in ["a", "b", "c"] {
                assert_eq!(cluster.records(name).len(), 10, "{name}");
            }
            assert_eq!(cluster.status("b").role, MemberRole::Follower);
        }
    }
}

#[test]
fn a_damaged_member_neither_votes_nor_campaigns_and_reports_its_repair() {
    let mut cluster = with_b_damaged(RuleSwitches::ALL);
    cluster.restart("b");
    assert_eq!(cluster.status("b").role, MemberRole::Repairing);
    cluster.advance(ms(2000));
    assert_eq!(cluster.node("b").raft.counters.elections, 0);
    let candidacy = Candidacy { term: Term(50), last: Index(99), last_term: Term(49), transfer: false };
    for message in [Message::PreVote(candidacy), Message::Vote(candidacy)] {
        cluster.input(id("b"), LogInput::Message { from: id("c"), message });
        cluster.sync("b");
    }
    for (_, _, message) in &cluster.in_flight {
        let granted = matches!(
            message,
            Message::VoteReply { granted: true, .. } | Message::PreVoteReply { granted: true, .. }
        );
        assert!(!granted, "{message:?}");
    }
}

#[test]
fn acknowledgements_from_a_member_under_repair_do_not_count() {
    let mut cluster = with_b_damaged(RuleSwitches::ALL);
    for name in ["a", "c"] {
        cluster.restart(name);
    }
    cluster.elect("a");
    cluster.advance(ms(100));
    cluster.crash("c");
    cluster.restart("b");
    cluster.advance(ms(150));
    let committed = cluster.status("a").committed;
    assert_eq!(cluster.status("b").last, cluster.status("a").last, "b receives the whole log");
    assert!(committed < cluster.status("a").last, "b's own acknowledgement does not commit its repair no-op");
    assert_eq!(cluster.status("b").role, MemberRole::Repairing);
    cluster.restart("c");
    cluster.advance(ms(1000));
    assert_eq!(cluster.status("b").role, MemberRole::Follower);
}

#[test]
fn an_unfinished_repair_continues_after_a_crash() {
    let mut cluster = with_b_damaged(RuleSwitches::ALL);
    cluster.restart("b");
    cluster.settle();
    assert!(cluster.node("b").durable.damaged.is_empty(), "truncated: the disk no longer shows the damage");
    cluster.crash("b");
    cluster.restart("b");
    assert_eq!(cluster.status("b").role, MemberRole::Repairing);
    cluster.restart("a");
    cluster.restart("c");
    cluster.advance(ms(2000));
    cluster.crash("b");
    cluster.restart("b");
    assert_eq!(cluster.status("b").role, MemberRole::Follower, "a finished repair does not begin again");
}

#[test]
fn after_its_repair_a_member_counts_again() {
    let mut cluster = with_b_damaged(RuleSwitches::ALL);
    for name in ["a", "b", "c"] {
        cluster.restart(name);
    }
    cluster.advance(ms(2000));
    cluster.crash("c");
    cluster.elect("a");
    cluster.propose("a", "x");
    cluster.advance(ms(200));
    assert_eq!(cluster.records("b").last().map(String::as_str), Some("x"));
}

#[test]
fn a_member_that_forgot_its_vote_does_not_vote_twice() {
    // `c` votes for `b` in term 7, and `b` waits for more votes. Then `c` loses its hard state (term and
    // vote).
    let mut cluster = Cluster::new(&["a", "b", "c", "d", "e"]);
    cluster.elect("a");
    cluster.propose("a", "x");
    cluster.settle();
    let last = cluster.status("c").last;
    let candidacy = Candidacy { term: Term(7), last, last_term: Term(1), transfer: true };
    cluster.cut.insert((id("c"), id("b")));
    cluster.input(id("c"), LogInput::Message { from: id("b"), message: Message::Vote(candidacy) });
    cluster.sync("c");
    assert_eq!(cluster.raft_of("c").voted(), Some(id("b")));
    cluster.in_flight.clear();
    cluster.crash("c");
    cluster.node_mut("c").durable.state_lost = true;
    cluster.isolate("b");
    cluster.restart("c");
    let before = cluster.status("a").last;
    assert_eq!(cluster.status("c").role, MemberRole::Repairing);
    cluster.advance(ms(1000));
    assert_eq!(cluster.status("c").role, MemberRole::Follower);
    // Before `c` may vote again, a new entry must be committed. The candidate `b` is isolated and lacks that
    // entry, so it can no longer win.
    assert!(cluster.status("c").stored > before);
    let mut others = ["a", "d", "e"].map(|name| cluster.status(name).committed);
    others.sort_unstable();
    assert!(others[0] > before);
    let message = Message::Vote(candidacy);
    for name in ["a", "d", "e"] {
        cluster.input(id(name), LogInput::Message { from: id("b"), message: message.clone() });
        cluster.sync(name);
    }
    let granted = |message: &Message| matches!(message, Message::VoteReply { granted: true, .. });
    assert!(!cluster.in_flight.iter().any(|(_, to, message)| *to == id("b") && granted(message)));
}

#[test]
fn a_lost_membership_is_recovered_from_the_leader() {
    use crate::replicated::Change;
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.add_node("d");
    cluster.restart("d");
    cluster.elect("a");
    cluster.change("a", 1, Change::SetVoters(["a", "b", "d"].map(str::to_owned).to_vec()));
    cluster.advance(ms(300));
    cluster.crash("b");
    cluster.node_mut("b").durable.state_lost = true;
    cluster.restart("b");
    cluster.advance(ms(500));
    let members = cluster.raft_of("b").members.latest().clone();
    assert_eq!(
        (&members, cluster.status("b").role),
        (cluster.raft_of("a").members.latest(), MemberRole::Follower)
    );
}

#[test]
fn damage_to_entries_that_the_rows_cover_needs_no_repair() {
    let options = Options { compact_bytes: 100_000, ..Options::default() };
    let mut cluster = Cluster::with(&["a", "b", "c"], options);
    for name in ["a", "b", "c"] {
        cluster.node_mut(name).keeps_rows = true;
    }
    cluster.elect("a");
    for number in 0..10 {
        cluster.propose("a", &number.to_string());
        cluster.advance(ms(1100));
    }
    cluster.crash("b");
    assert!(cluster.node("b").durable.applied.index > Index(8));
    cluster.node_mut("b").durable.damaged.insert(Index(5));
    cluster.restart("b");
    assert_eq!(cluster.status("b").role, MemberRole::Follower);
    cluster.advance(ms(500));
    assert_eq!(cluster.records("b").len(), 10);
    assert!(!cluster.node("b").durable.entries.contains_key(&Index(5)));
}

#[test]
fn an_unreadable_entry_stops_the_member_and_is_not_skipped() {
    let options = Options { cache_bytes_max: 300, ..Options::default() };
    let mut cluster = Cluster::with(&["a", "b", "c"], options);
    cluster.elect("a");
    cluster.crash("c");
    for number in 0..100 {
        cluster.propose("a", &number.to_string());
        cluster.settle();
    }
    cluster.node_mut("a").seen.damaged.insert(Index(50));
    cluster.restart("c");
    cluster.advance(ms(2000));
    assert_eq!(cluster.status("a").role, MemberRole::Failed);
    assert!(cluster.status("a").trouble.unwrap().contains("entry 50"));
    assert_eq!(cluster.records("c").len(), 100, "c gets the records from the next leader");
}
