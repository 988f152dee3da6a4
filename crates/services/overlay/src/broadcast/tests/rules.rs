//! Single-node tests of the rules for ordering, repair, new nodes and incarnations.

use std::time::Duration;

use ovid_agent::Peer;

use super::harness::{
    Msg, Node, answer, ask, ask_all, ask_of, contents, gossip, gossip_of, highest, id, watermark,
    whole_answer,
};
use crate::payload::SEQ_MAX;
use crate::{
    Blob, BroadcastOptions, CachedMessage, LayerInput, MessageId, OverlayEvent, PlumtreeMessage, Reason,
    Sends,
};

#[test]
fn messages_are_delivered_in_order_and_only_once() {
    let mut node = Node::new(2);
    for seq in [1, 3, 4, 2, 3, 5, 1] {
        node.receive(1, gossip(seq));
    }
    assert_eq!(node.delivered(), [1, 2, 3, 4, 5]);
    assert_eq!(node.wait(10_000), [], "the gap is closed, so there is no request");
}

#[test]
fn missing_messages_are_requested_first_from_the_neighbour_that_revealed_the_gap() {
    let mut node = Node::new(3);
    node.receive(1, gossip(1));
    node.receive(2, gossip(4));
    assert_eq!(node.wait(190), []);
    assert_eq!(node.wait(10), [(2, ask(2, 3))]);
    assert_eq!(
        node.receive(2, answer(2, [])),
        [(1, ask(2, 3))],
        "an empty reply moves on to the next neighbour immediately"
    );
    assert_eq!(node.wait(990), []);
    assert_eq!(node.wait(10), [(3, ask(2, 3))], "a timeout moves on to the next neighbour");
    node.receive(3, answer(2, [2, 3]));
    assert_eq!(node.delivered(), [1, 2, 3, 4]);
    assert_eq!((node.counter("gaps_repaired"), node.counter("gaps_skipped")), (2, 0));
}

#[test]
fn messages_that_no_neighbour_has_are_skipped_after_the_timeout_and_counted() {
    let mut node = Node::new(1);
    node.receive(1, gossip(1));
    node.receive(1, gossip(4));
    node.wait(200);
    node.receive(1, answer(2, [3]));
    node.wait(4_700);
    assert_eq!(node.delivered(), [1]);
    node.wait(100);
    assert_eq!(node.delivered(), [3, 4]);
    assert_eq!(node.counter("gaps_skipped"), 1);
    node.receive(1, gossip(2));
    assert_eq!(node.delivered(), [] as [u64; 0], "a skipped message is not delivered later");
}

#[test]
fn a_node_without_neighbours_keeps_a_gap_until_it_can_ask_one() {
    let mut node = Node::new(1);
    node.receive(1, gossip(1));
    node.receive(1, gossip(3));
    node.handle(LayerInput::LinkDown(Peer(1), Reason::Silent));
    node.wait(20_000);
    assert_eq!(node.delivered(), [1]);
    node.handle(LayerInput::LinkUp(Peer(2)));
    node.receive(2, highest(3));
    assert_eq!(node.wait(200), [(2, ask(2, 2))]);
    node.receive(2, answer(2, [2]));
    assert_eq!(node.delivered(), [2, 3]);
}

#[test]
fn repaired_messages_can_be_requested_and_are_announced_to_neighbours() {
    let mut node = Node::new(2);
    node.receive(1, gossip(1));
    node.receive(1, highest(3));
    assert_eq!(node.wait(200), [(1, ask(2, 3))]);
    node.receive(1, answer(2, [2, 3]));
    assert_eq!(node.wait(100), [(1, highest(3)), (2, highest(3))]);
    assert_eq!(node.receive(2, ask_all(1, 9)), [(2, answer(1, [1, 2, 3]))]);
    assert_eq!(node.receive(2, ask_all(7, 9)), [(2, answer(7, []))]);
}

#[test]
fn a_long_history_is_fetched_in_batches() {
    let mut node = Node::new(1);
    node.receive(1, gossip(1));
    node.receive(1, highest(1000));
    assert_eq!(node.wait(200), [(1, ask(2, 1000))]);
    assert_eq!(node.receive(1, answer(2, 2..=257)), [(1, ask(258, 1000))]);
    assert_eq!(node.delivered().len(), 257);
}

#[test]
fn a_new_link_begins_with_watermarks() {
    let mut node = Node::new(1);
    assert_eq!(node.handle(LayerInput::LinkUp(Peer(2))), []);
    node.receive(1, gossip(1));
    node.receive(1, gossip(3));
    let mut out = Sends::default();
    node.broadcast.broadcast(node.now, "mine".into(), &mut out).expect("short");
    let own = MessageId { source: Peer(0), incarnation: 1, seq: 1 };
    assert_eq!(
        node.handle(LayerInput::LinkUp(Peer(3))),
        [(3, Msg::Highest([watermark(own, 0), watermark(id(3), 0)].into()))]
    );
}

#[test]
fn a_node_fetches_the_messages_that_it_missed_while_partitioned() {
    let mut node = Node::new(1);
    // The node already knows source 9, but not source 8.
    node.receive(1, gossip(1));
    let other = |seq| MessageId { source: Peer(8), incarnation: 1, seq };
    node.receive(1, Msg::Highest([watermark(id(2), 0), watermark(other(1), 0)].into()));
    let asks = node.wait(200);
    assert_eq!(asks, [(1, ask_of(other(1), 1)), (1, ask(2, 2))]);
}

#[test]
fn all_cached_messages_of_an_unknown_source_are_fetched_if_this_node_is_older() {
    let mut node = Node::new(2);
    node.receive(1, highest(1000));
    assert_eq!(node.wait(200), [(1, ask(1, 1000))]);
    assert_eq!(node.receive(1, answer(1, 900..=1000)), [(2, ask(1, 899))]);
    assert_eq!(node.receive(2, answer(1, [])), []);
    node.wait(4_800);
    assert_eq!(node.delivered(), (900..=1000).collect::<Vec<u64>>());
}

#[test]
fn a_new_node_skips_messages_that_predate_it() {
    let mut node = Node::newcomer(2, BroadcastOptions::default());
    node.now = node.now + Duration::from_millis(100);
    node.receive(1, Msg::Highest([watermark(id(7), 101)].into()));
    assert_eq!(node.wait(1000), []);
    node.receive(1, gossip(7));
    node.receive(2, gossip(8));
    assert_eq!(node.delivered(), [8]);
    assert_eq!(node.counter("gaps_skipped"), 0);
}

#[test]
fn a_new_node_gets_all_messages_sent_after_it_joined() {
    let mut node = Node::newcomer(2, BroadcastOptions::default());
    node.now = node.now + Duration::from_millis(100);
    node.receive(1, Msg::Highest([watermark(id(7), 99)].into()));
    node.receive(2, gossip(9));
    node.now = node.now + Duration::from_millis(200);
    let asked = node.handle_with_ages(LayerInput::Timeout);
    assert_eq!(asked, [(1, Msg::Ask { first: id(1), last: 8, age_max: Duration::from_millis(300) })]);
    assert_eq!(
        node.receive(1, answer(1, [7])),
        [(2, ask(1, 6))],
        "the neighbour joined too recently to have every message"
    );
    node.receive(2, whole_answer(1, [6]));
    assert_eq!(node.delivered(), [6, 7], "earlier messages are older than this node");
    assert_eq!(node.wait(200), [(1, highest(9)), (2, highest(9)), (2, ask(8, 8))]);
    assert_eq!(node.receive(2, whole_answer(8, [])), [(1, ask(8, 8))]);
    assert_eq!(
        node.delivered(),
        [] as [u64; 0],
        "message 8 does not predate this node, so it is not skipped"
    );
}

#[test]
fn an_answer_respects_the_maximum_age_and_reports_whether_it_is_complete() {
    let mut node = Node::newcomer(2, BroadcastOptions::default());
    node.receive(1, gossip(1));
    node.wait(1000);
    node.receive(1, gossip(2));
    node.wait(1000);
    let mut answer_to = |age_max_ms, last| {
        let age_max = Duration::from_millis(age_max_ms);
        node.receive(2, Msg::Ask { first: id(1), last, age_max })
    };
    assert_eq!(answer_to(1500, 2), [(2, whole_answer(1, [2]))]);
    assert_eq!(answer_to(2000, 2), [(2, whole_answer(1, [1, 2]))]);
    assert_eq!(answer_to(2001, 2), [(2, answer(1, [1, 2]))], "the responder joined after the requester");
    assert_eq!(answer_to(1500, 3), [(2, answer(1, [2]))], "it does not have message 3");
    let mut out = Sends::default();
    node.broadcast.broadcast(node.now, "mine".into(), &mut out).expect("short");
    let own = MessageId { source: Peer(0), incarnation: 1, seq: 1 };
    let sent = node.receive(2, Msg::Ask { first: own, last: 1, age_max: Duration::from_secs(99) });
    assert!(matches!(&sent[..], [(2, Msg::Answer { whole: true, .. })]), "{sent:?}");
}

#[test]
fn repaired_messages_keep_their_age() {
    let mut node = Node::new(2);
    node.receive(1, highest(1));
    node.wait(200);
    let kept = CachedMessage { seq: 1, age: Duration::from_secs(7), contents: contents(1) };
    node.receive(1, Msg::Answer { first: id(1), whole: false, messages: [kept].into() });
    node.now = node.now + Duration::from_secs(1);
    let sent = node.handle_with_ages(LayerInput::LinkUp(Peer(7)));
    assert_eq!(sent, [(7, Msg::Highest([watermark(id(1), 8000)].into()))]);
    assert_eq!(
        node.receive(2, Msg::Ask { first: id(1), last: 1, age_max: Duration::from_secs(7) }),
        [(2, whole_answer(1, []))]
    );
}

#[test]
fn a_later_incarnation_ends_an_earlier_one() {
    let mut node = Node::new(1);
    let restarted = |seq| MessageId { incarnation: 6, ..id(seq) };
    node.receive(1, gossip(1));
    node.receive(1, gossip(3));
    node.receive(1, gossip_of(restarted(1)));
    node.receive(1, gossip(2));
    node.receive(1, gossip(4));
    node.receive(1, highest(9));
    let delivered: Vec<(u64, u64)> = node
        .events()
        .into_iter()
        .filter_map(|event| match event {
            OverlayEvent::Delivered(delivered) => Some((delivered.incarnation, delivered.seq)),
            _ => None,
        })
        .collect();
    assert_eq!(delivered, [(5, 1), (5, 3), (6, 1)]);
    assert_eq!(node.wait(6000), []);
}

#[test]
fn a_source_does_not_deliver_its_own_messages() {
    let mut node = Node::new(1);
    let own = |incarnation, seq| MessageId { source: Peer(0), incarnation, seq };
    for (incarnation, seq) in [(0, 7), (1, 1), (2, 1)] {
        node.receive(1, gossip_of(own(incarnation, seq)));
        node.receive(1, Msg::Highest([watermark(own(incarnation, 9), 0)].into()));
    }
    assert_eq!(node.delivered(), [] as [u64; 0]);
    assert_eq!(node.wait(6000), []);
}

#[test]
fn a_watermark_without_messages_does_not_advance_a_stream() {
    let mut node = Node::new(1);
    node.receive(1, gossip(1));
    node.receive(1, highest(SEQ_MAX));
    node.wait(6000);
    assert_eq!(node.wait(10_000), [], "the requests end");
    assert_eq!(node.handle(LayerInput::LinkUp(Peer(2))), [(2, highest(1))]);
    node.receive(1, gossip(2));
    assert_eq!(node.delivered(), [1, 2]);
    node.receive(1, gossip(5));
    assert_eq!(node.delivered(), [5], "there is no second wait for the same messages");
    assert_eq!(node.counter("gaps_skipped"), 2);
}

#[test]
fn a_node_whose_clock_was_set_back_begins_a_later_incarnation() {
    let mut node = Node::new(1);
    let mut out = Sends::default();
    node.broadcast.broadcast(node.now, "unheard".into(), &mut out).expect("short");
    let earlier = MessageId { source: Peer(0), incarnation: 8, seq: 70 };
    node.receive(1, Msg::Highest([watermark(earlier, 100)].into()));
    out.drain().for_each(drop);
    node.broadcast.broadcast(node.now, "heard".into(), &mut out).expect("short");
    let sent: Vec<_> = out.drain().map(|(_, message)| message).collect();
    let id = MessageId { incarnation: 9, seq: 1, ..earlier };
    assert_eq!(sent, [Msg::Tree(PlumtreeMessage::Gossip { id, round: 0, payload: Blob("heard".into()) })]);
}

#[test]
fn direct_messages_reach_only_one_neighbour() {
    let mut node = Node::new(1);
    let mut out = Sends::default();
    assert_eq!(node.broadcast.direct(Peer(1), "hi".into(), &mut out), Ok(()));
    let refused = node.broadcast.direct(Peer(7), "hi".into(), &mut out).expect_err("a stranger");
    assert_eq!(refused.to_string(), "7 is not a neighbour");
    assert_eq!(out.drain().collect::<Vec<_>>(), [(Peer(1), Msg::Direct("hi".into()))]);
    node.receive(1, Msg::Direct("ho".into()));
    assert_eq!(node.events(), [OverlayEvent::Direct(Peer(1), "ho".into())]);
}
