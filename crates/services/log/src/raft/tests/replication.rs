//! Log replication and commitment (Raft, sections 5.3, 5.4.2 and 8).

use ovid_agent::{Index, Lsn, Term};

use crate::raft::message::{Append, Message};
use crate::raft::testing::{Cluster, id, ms};
use crate::raft::{Options, Rejection};
use crate::replicated::LogInput;

#[test]
fn section_5_3_all_members_apply_records_in_the_order_of_their_proposals() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    let wanted: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    for record in &wanted {
        cluster.propose("a", record);
    }
    cluster.settle();
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.records(name), wanted, "{name}");
    }
}

#[test]
fn proposals_of_one_batch_are_sent_as_one_message_to_each_member() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "first");
    cluster.settle();
    cluster.take_delivered();
    for number in 0..256 {
        cluster.propose("a", &number.to_string());
    }
    cluster.settle();
    let delivered = cluster.take_delivered();
    let appends = delivered.iter().filter(|(_, _, message)| matches!(message, Message::Append(_)));
    assert_eq!(appends.count(), 2);
    assert!(delivered.len() <= 6, "appends, acknowledgements and commit notifications: {delivered:?}");
}

#[test]
fn section_5_3_an_entry_is_committed_when_a_majority_has_it() {
    let mut cluster = Cluster::new(&["a", "b", "c", "d", "e"]);
    cluster.elect("a");
    cluster.propose("a", "open the session");
    cluster.settle();
    for name in ["c", "d", "e"] {
        cluster.node_mut(name).syncs = false;
    }
    cluster.propose("a", "x");
    cluster.settle();
    assert_eq!(cluster.records("a").len(), 1, "two disks of five are not a majority");
    cluster.sync("e");
    cluster.settle();
    assert_eq!(cluster.records("a").len(), 2);
}

#[test]
fn only_durable_entries_count_towards_a_quorum_even_on_the_leader() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "open the session");
    cluster.settle();
    for name in ["a", "b", "c"] {
        cluster.node_mut(name).syncs = false;
    }
    cluster.propose("a", "x");
    cluster.settle();
    assert_eq!(cluster.status("c").last, cluster.status("a").last, "sent before the leader's own sync");
    cluster.sync("b");
    cluster.settle();
    assert_eq!(cluster.records("a").len(), 1, "one disk of three is not a majority");
    cluster.sync("c");
    cluster.settle();
    assert_eq!(cluster.records("a").len(), 2, "two follower disks are enough");
}

#[test]
fn section_5_3_followers_learn_the_commit_index() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "x");
    cluster.settle();
    let committed = cluster.status("a").committed;
    assert!(committed > Index(1));
    for name in ["b", "c"] {
        assert_eq!((cluster.status(name).committed, cluster.records(name).len()), (committed, 1));
    }
}

fn append(term: u64, prev: u64, prev_term: u64) -> Message {
    Message::Append(Append {
        term: Term(term),
        prev: Index(prev),
        prev_term: Term(prev_term),
        committed: Index(0),
        entries: Vec::new(),
    })
}

#[test]
fn section_5_3_a_follower_refuses_entries_that_do_not_follow_its_log() {
    let mut cluster = Cluster::unstarted(&["a", "b", "c"], Options::default());
    cluster.fill("a", &[1, 1, 2, 2], 3);
    cluster.start_all();
    for (prev, prev_term, first, last) in [(6, 3, 3, 4), (4, 3, 3, 3), (2, 2, 1, 1)] {
        cluster.in_flight.clear();
        cluster.input(id("a"), LogInput::Message { from: id("b"), message: append(3, prev, prev_term) });
        let Some((_, _, Message::Rejected(rejection))) = cluster.in_flight.pop_front() else {
            panic!("not rejected")
        };
        let Rejection { conflict_first, last: found, .. } = rejection;
        assert_eq!((conflict_first, found), (Index(first), Index(last)), "{prev} {prev_term}");
    }
    cluster.input(id("a"), LogInput::Message { from: id("b"), message: append(3, 4, 2) });
    assert!(matches!(cluster.in_flight.pop_back(), Some((_, _, Message::Appended { stored: Index(4), .. }))));
}

#[test]
fn section_5_3_the_leader_skips_a_conflicting_term_at_a_time() {
    let mut cluster = Cluster::unstarted(&["a", "b", "c"], Options::default());
    let old: Vec<u64> = std::iter::repeat_n(1, 10).collect();
    let mine: Vec<u64> = old.iter().copied().chain(std::iter::repeat_n(4, 500)).collect();
    let others: Vec<u64> = old.into_iter().chain(std::iter::repeat_n(2, 300)).chain([3; 200]).collect();
    cluster.fill("a", &mine, 5);
    cluster.fill("b", &others, 5);
    cluster.fill("c", &mine, 5);
    cluster.start_all();
    cluster.elect("a");
    assert_eq!(cluster.log("b"), cluster.log("a"));
    let rejected = cluster.delivered.iter().filter(|(_, _, message)| matches!(message, Message::Rejected(_)));
    assert!(rejected.count() <= 3, "expected one rejection for each term that differs");
}

#[test]
fn section_5_4_2_entries_of_earlier_terms_are_committed_only_with_one_of_this_term() {
    let mut cluster = Cluster::unstarted(&["a", "b", "c"], Options::default());
    cluster.fill("a", &[1, 2], 2);
    cluster.fill("b", &[1, 2], 2);
    cluster.start_all();
    cluster.campaign("a");
    cluster.sync("a");
    cluster.node_mut("a").syncs = false;
    cluster.node_mut("b").syncs = true;
    cluster.node_mut("c").syncs = false;
    cluster.settle();
    // Entries 1 and 2 are durable on a majority (`a` and `b`), but they are from earlier terms. The entry of
    // this term is durable only on `b`, so nothing is committed yet.
    assert_eq!(cluster.status("a").committed, Index(0));
    cluster.sync("a");
    cluster.settle();
    assert_eq!(cluster.status("a").committed, Index(3));
}

#[test]
fn section_8_a_new_leader_appends_a_no_op() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    assert_eq!((cluster.log("a"), cluster.status("b").committed), (vec![1], Index(1)));
}

#[test]
fn section_5_3_a_member_that_was_offline_catches_up() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.crash("c");
    for number in 0..10 {
        cluster.propose("a", &number.to_string());
    }
    cluster.settle();
    cluster.restart("c");
    cluster.advance(ms(200));
    assert_eq!(cluster.records("c").len(), 10);
}

#[test]
fn a_member_far_behind_receives_old_entries_from_the_leader_s_disk() {
    let options =
        Options { cache_bytes_max: 2000, batch_bytes_max: 500, inflight_max: 3, ..Options::default() };
    let mut cluster = Cluster::with(&["a", "b", "c"], options);
    cluster.elect("a");
    cluster.crash("c");
    for number in 0..1000 {
        cluster.propose("a", &format!("{number:0100}"));
        if number % 10 == 0 {
            cluster.settle();
        }
    }
    cluster.settle();
    assert!(cluster.raft_of("a").entries().count() < 30, "memory is bounded");
    cluster.restart("c");
    cluster.advance(ms(200));
    assert_eq!(cluster.records("c").len(), 1000);
    assert!(cluster.records("c") == cluster.records("a"));
    assert!(cluster.raft_of("c").entries().count() < 30, "memory is bounded");
}

#[test]
fn section_5_3_messages_that_are_lost_are_sent_again() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "x");
    cluster.settle();
    for number in 0..5 {
        cluster.propose("a", &number.to_string());
        cluster.input(id("a"), LogInput::Timeout);
        cluster.in_flight.clear();
    }
    cluster.settle();
    assert_eq!(cluster.records("b").len(), 1);
    cluster.advance(ms(150));
    assert_eq!(cluster.records("b").len(), 6);
}

#[test]
fn section_5_3_lost_messages_are_sent_again_even_if_replies_take_longer_than_the_heartbeat_interval() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "x");
    cluster.settle();
    cluster.propose("a", "y");
    cluster.input(id("a"), LogInput::Timeout);
    cluster.in_flight.clear();
    for _ in 0..12 {
        // Each message arrives when the next heartbeat goes out.
        let arriving = std::mem::take(&mut cluster.in_flight);
        cluster.now = cluster.now + Options::default().heartbeat;
        cluster.input(id("a"), LogInput::Timeout);
        for (from, to, message) in arriving {
            cluster.input(to, LogInput::Message { from, message });
        }
        for name in ["a", "b", "c"] {
            cluster.sync(name);
        }
    }
    assert_eq!(cluster.records("b"), ["x", "y"]);
}

#[test]
fn section_5_3_duplicate_and_late_messages_are_harmless() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    for number in 0..5 {
        cluster.propose("a", &number.to_string());
        cluster.settle();
    }
    let again = cluster.take_delivered();
    for (from, to, message) in again.into_iter().rev() {
        cluster.input(to, LogInput::Message { from, message });
        cluster.settle();
    }
    cluster.advance(ms(1000));
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.records(name), ["0", "1", "2", "3", "4"], "{name}");
    }
}

#[test]
fn entries_lost_in_a_crash_are_not_acknowledged_afterwards() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.node_mut("b").syncs = false;
    cluster.node_mut("c").syncs = false;
    cluster.propose("a", "x");
    cluster.settle();
    assert_eq!(cluster.status("b").last, cluster.status("a").last);
    cluster.crash("b");
    cluster.node_mut("b").syncs = true;
    cluster.restart("b");
    assert!(cluster.status("b").last < cluster.status("a").last);
    cluster.advance(ms(100));
    assert_eq!(cluster.records("a"), ["x"], "sent again, stored, and counted");
}

#[test]
fn acknowledged_records_survive_a_crash_of_all_members() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    for number in 0..50 {
        cluster.propose("b", &number.to_string());
    }
    cluster.settle();
    let records = cluster.records("b");
    assert_eq!(records.len(), 50);
    for name in ["a", "b", "c"] {
        cluster.crash(name);
    }
    for name in ["a", "b", "c"] {
        cluster.restart(name);
    }
    cluster.advance(ms(1500));
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.records(name), records);
    }
}

#[test]
fn a_write_counts_only_when_its_own_lsn_is_durable() {
    let mut cluster = Cluster::new(&["a"]);
    cluster.node_mut("a").syncs = false;
    cluster.settle();
    cluster.sync("a");
    cluster.settle();
    cluster.sync("a");
    let before = cluster.status("a");
    assert_eq!(before.stored, Index(1));
    cluster.propose("a", "x");
    cluster.settle();
    cluster.input(id("a"), LogInput::Stored(Lsn(1)));
    assert_eq!(cluster.status("a").stored, Index(1), "an old LSN does not advance the stored index");
}

#[test]
fn only_the_first_of_several_unanswered_probes_has_entries() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.crash("c");
    cluster.propose("a", "x");
    cluster.settle();
    cluster.restart("c");
    for _ in 0..3 {
        cluster.act("a", |raft| {
            raft.begin_round();
            raft.send_all();
        });
    }
    let probes = cluster.in_flight.iter().filter_map(|(_, to, message)| match message {
        Message::Append(append) if *to == id("c") => Some(!append.entries.is_empty()),
        _ => None,
    });
    assert_eq!(probes.collect::<Vec<_>>(), [true, false, false]);
    cluster.settle();
    assert_eq!(cluster.records("c"), ["x"]);
}
