//! Proposals from any member are applied once and in order (Raft paper, section 8; Ongaro's thesis, section
//! 6.3).

use ovid_agent::{Index, Refusal};

use crate::raft::message::Message;
use crate::raft::testing::{Cluster, id, ms};
use crate::raft::{Options, RECORD_BYTES_MAX};
use crate::replicated::LogInput;

fn numbers(from: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{from}{number}")).collect()
}

fn from<'a>(records: &'a [String], who: &str) -> Vec<&'a String> {
    records.iter().filter(|record| record.starts_with(who)).collect()
}

#[test]
fn section_8_followers_forward_proposals_to_the_leader() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    for name in ["b", "c"] {
        for record in numbers(name, 100) {
            cluster.propose(name, &record);
        }
    }
    cluster.settle();
    let records = cluster.records("a");
    assert_eq!(records.len(), 200);
    for name in ["b", "c"] {
        assert!(from(&records, name).into_iter().eq(&numbers(name, 100)), "{name}");
        assert_eq!(cluster.records(name), records);
    }
}

#[test]
fn section_8_proposals_wait_for_a_leader() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.propose("b", "x");
    cluster.settle();
    assert!(cluster.records("b").is_empty());
    cluster.elect("a");
    assert_eq!(cluster.records("b"), ["x"]);
}

#[test]
fn section_6_3_records_that_a_crashed_leader_may_have_committed_are_applied_once() {
    // The leader crashes while the proposals are durable on one, two or three disks.
    for synced in [vec![], vec!["b"], vec!["b", "c"]] {
        let mut cluster = Cluster::new(&["a", "b", "c"]);
        cluster.elect("a");
        cluster.propose("c", "c-first");
        cluster.settle();
        for name in ["b", "c"] {
            cluster.node_mut(name).syncs = synced.contains(&name);
        }
        for record in numbers("c", 10) {
            cluster.propose("c", &record);
        }
        cluster.settle();
        cluster.crash("a");
        for name in ["b", "c"] {
            cluster.node_mut(name).syncs = true;
        }
        cluster.advance(ms(1000));
        cluster.restart("a");
        cluster.advance(ms(1000));
        for name in ["a", "b", "c"] {
            let records = cluster.records(name);
            assert!(records[1..].iter().eq(&numbers("c", 10)), "{synced:?}: {records:?}");
        }
    }
}

#[test]
fn section_6_3_proposals_lost_on_the_way_to_the_leader_are_sent_again_in_order() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("b", "b-first");
    cluster.settle();
    for (number, record) in numbers("b", 9).iter().enumerate() {
        cluster.propose("b", record);
        cluster.input(id("b"), LogInput::Timeout);
        if number % 3 == 0 {
            cluster.in_flight.retain(|(_, _, message)| !matches!(message, Message::Forward { .. }));
        }
    }
    cluster.settle();
    assert!(cluster.records("a")[1..].iter().eq(&numbers("b", 9)), "the gap was noticed");
    cluster.propose("b", "b-last");
    cluster.input(id("b"), LogInput::Timeout);
    cluster.in_flight.clear();
    cluster.settle();
    assert_eq!(cluster.records("a").len(), 10);
    cluster.advance(ms(600));
    assert_eq!(cluster.records("a").len(), 11, "the proposal is retransmitted after a timeout");
}

#[test]
fn section_6_3_without_sessions_a_record_would_be_applied_twice() {
    for sessions in [true, false] {
        let mut cluster = Cluster::unstarted(&["a", "b", "c"], Options::default());
        cluster.with_rules(crate::raft::RuleSwitches { sessions, ..Default::default() });
        cluster.start_all();
        cluster.elect("a");
        cluster.propose("b", "first");
        cluster.settle();
        cluster.propose("b", "x");
        cluster.input(id("b"), LogInput::Timeout);
        let forward = cluster.in_flight[0].clone();
        cluster.in_flight.push_back(forward);
        cluster.settle();
        let records = cluster.node("c").records.len();
        assert_eq!(records, if sessions { 2 } else { 3 });
    }
}

#[test]
fn section_6_3_sessions_are_bounded_and_an_evicted_one_is_replaced() {
    let options = Options { sessions_max: 2, ..Options::default() };
    let mut cluster = Cluster::with(&["a", "b", "c"], options);
    cluster.elect("a");
    for round in 0..5 {
        for name in ["a", "b", "c"] {
            for record in 0..3 {
                cluster.propose(name, &format!("{name}{round}{record}"));
            }
            cluster.settle();
        }
    }
    cluster.advance(ms(600));
    let records = cluster.records("a");
    assert_eq!(records.len(), 45);
    for name in ["a", "b", "c"] {
        let own = from(&records, name);
        assert!(own.is_sorted(), "{own:?}");
        assert_eq!(cluster.records(name), records);
    }
}

#[test]
fn a_restarted_server_gets_a_new_session() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    for life in 0..4 {
        for record in 0..3 {
            cluster.propose("c", &format!("{life}{record}"));
        }
        cluster.settle();
        cluster.crash("c");
        cluster.restart("c");
        cluster.advance(ms(100));
    }
    assert_eq!(cluster.records("c").len(), 12);
}

#[test]
fn too_many_and_too_long_proposals_are_refused_immediately() {
    let options = Options { pending_records_max: 2, ..Options::default() };
    let mut cluster = Cluster::with(&["a", "b", "c"], options);
    for _ in 0..3 {
        cluster.propose("a", "x");
    }
    assert_eq!(cluster.node("a").refused, [Refusal::Busy]);
    cluster.propose("b", &"x".repeat(RECORD_BYTES_MAX + 1));
    assert!(matches!(cluster.node("b").refused[..], [Refusal::TooLong { .. }]));
}

#[test]
fn a_leader_whose_disk_fails_is_replaced() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "first");
    cluster.settle();
    cluster.node_mut("a").syncs = false;
    cluster.propose("a", "x");
    cluster.input(id("a"), LogInput::StoreFailed("no space left"));
    assert!(matches!(&cluster.node("a").refused[..], [Refusal::Failed(why)] if why == "no space left"));
    assert_eq!(cluster.status("a").trouble.as_deref(), Some("no space left"));
    cluster.settle();
    assert_eq!(cluster.leaders().len(), 1, "without waiting for a time-out");
    cluster.propose("b", "y");
    cluster.settle();
    assert_eq!(cluster.records("c"), ["first", "y"]);
    cluster.propose("a", "z");
    assert_eq!(cluster.node("a").refused.len(), 2);
}

#[test]
fn internal_entries_leave_no_gap_in_the_record_numbers() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    for (name, record) in [("a", "1"), ("b", "2"), ("c", "3")] {
        cluster.elect(name);
        cluster.propose(name, record);
        cluster.settle();
    }
    let status = cluster.status("a");
    assert_eq!(
        (status.records, status.last),
        (Index(3), Index(9)),
        "each leader appends a no-op, a session and a record"
    );
}
