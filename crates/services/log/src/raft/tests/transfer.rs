//! Leadership transfer (Ongaro's Raft thesis, section 3.10).

use crate::raft::message::Message;
use crate::raft::testing::{Cluster, id, ms};
use crate::replicated::{Change, ChangeError, LogInput};

fn transfer(name: &str) -> Change {
    Change::Transfer(name.to_owned())
}

#[test]
fn section_3_10_the_named_member_takes_over_immediately() {
    for asked in ["a", "b", "c"] {
        let mut cluster = Cluster::new(&["a", "b", "c"]);
        cluster.elect("a");
        cluster.change(asked, 1, transfer("c"));
        cluster.settle();
        assert_eq!((cluster.leaders(), &cluster.node(asked).changed[..]), (vec!["c"], &[(1, Ok(()))][..]));
    }
}

#[test]
fn section_3_10_the_target_catches_up_first_and_no_new_proposal_is_accepted_meanwhile() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.propose("a", "first");
    cluster.settle();
    cluster.node_mut("c").syncs = false;
    cluster.propose("a", "before");
    cluster.settle();
    cluster.change("a", 1, transfer("c"));
    cluster.propose("a", "meanwhile");
    cluster.propose("b", "of b");
    cluster.settle();
    assert_eq!(cluster.leaders(), ["a"]);
    assert_eq!(cluster.records("a"), ["first", "before"]);
    cluster.node_mut("c").syncs = true;
    cluster.settle();
    cluster.advance(ms(300));
    assert_eq!(cluster.leaders(), ["c"]);
    assert_eq!(cluster.records("a").len(), 4, "nothing was lost");
}

#[test]
fn section_3_10_the_leader_continues_if_the_transfer_fails() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    cluster.crash("c");
    cluster.change("a", 1, transfer("c"));
    cluster.propose("a", "x");
    cluster.advance(ms(400));
    assert!(cluster.node("a").changed.is_empty() && cluster.records("a").is_empty());
    cluster.advance(ms(300));
    assert!(matches!(cluster.node("a").changed[..], [(1, Err(ChangeError::TimedOut(_)))]));
    assert_eq!((cluster.leaders(), cluster.records("a").len()), (vec!["a"], 1));
}

#[test]
fn section_3_10_only_the_leader_can_start_a_transfer_and_only_in_its_term() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.elect("a");
    let term = cluster.status("a").term;
    for (from, term) in [("c", term), ("a", ovid_agent::Term(term.0 - 1))] {
        let message = Message::TimeoutNow { term };
        cluster.input(id("b"), LogInput::Message { from: id(from), message });
        cluster.settle();
        assert_eq!(cluster.leaders(), ["a"]);
    }
}
