//! Tests that no input from neighbours can make a node exceed its memory limits or break FIFO order.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::Peer;
use ovid_agent::sorted::SortedMap;
use proptest::prelude::*;

use super::super::EVENTS_MAX;
use super::harness::{Msg, Node, answer, ask, ask_all, contents, gossip, gossip_of, id, watermark};
use crate::payload::SEQ_MAX;
use crate::{
    Blob, BroadcastOptions, CachedMessage, Delivered, LayerInput, MessageId, OverlayEvent, PlumtreeMessage,
    PlumtreeOptions, Reason, Run, Sends,
};

#[test]
fn an_answer_is_bounded_and_has_at_least_one_message() {
    let mut node = Node::new(2);
    for seq in 1..=3 {
        let payload = Blob(Bytes::from(vec![0; 300 << 10]));
        node.receive(1, Msg::Tree(PlumtreeMessage::Gossip { id: id(seq), round: 0, payload }));
    }
    let sent = node.receive(2, ask_all(1, 3));
    let [(2, Msg::Answer { messages, .. })] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(messages.len(), 1);
}

#[test]
fn the_maximum_sequence_number_does_not_overflow() {
    let mut node = Node::new(1);
    for incarnation in 1..5 {
        node.receive(1, gossip_of(MessageId { source: Peer(9), incarnation, seq: SEQ_MAX }));
    }
    node.wait(6000);
    assert_eq!(node.delivered(), [SEQ_MAX; 4]);
}

#[test]
fn empty_messages_count_towards_the_buffer_limit() {
    let options = BroadcastOptions { early_bytes_max: 1000, ..BroadcastOptions::default() };
    let mut node = Node::newcomer(1, options);
    for seq in 2..100 {
        let payload = Blob(Bytes::new());
        node.receive(1, Msg::Tree(PlumtreeMessage::Gossip { id: id(seq), round: 0, payload }));
    }
    assert_eq!(node.counter("broadcasts_refused"), 98 - 7);
}

#[test]
fn oversized_payloads_are_rejected() {
    let mut node = Node::new(1);
    let mut out = Sends::default();
    let long = Bytes::from(vec![0; (1 << 20) + 1]);
    let refused = node.broadcast.broadcast(node.now, long.clone(), &mut out).expect_err("too long");
    assert_eq!(refused.to_string(), "the message has 1048577 bytes, but the limit is 1048576");
    assert!(node.broadcast.direct(Peer(1), long, &mut out).is_err());
    assert_eq!(out.drain().count(), 0);
}

#[test]
fn buffered_messages_are_bounded_and_can_be_requested_later() {
    let options =
        BroadcastOptions { early_count_max: 2, early_bytes_max: 300, ..BroadcastOptions::default() };
    let mut node = Node::newcomer(1, options);
    for seq in [1, 3, 4, 5, 12] {
        node.receive(1, gossip(seq));
    }
    assert_eq!(node.counter("broadcasts_refused"), 2);
    assert_eq!(node.wait(200), [(1, ask(2, 2))]);
    assert_eq!(node.receive(1, answer(2, [2])), [(1, ask(5, 12))]);
    assert_eq!(node.delivered(), [1, 2, 3, 4]);
}

#[test]
fn sources_are_bounded_and_idle_ones_are_evicted() {
    let options = BroadcastOptions { sources_max: 2, ..BroadcastOptions::default() };
    let mut node = Node::newcomer(1, options);
    for source in 7..=9 {
        node.receive(1, gossip_of(MessageId { source: Peer(source), ..id(1) }));
    }
    assert_eq!(node.delivered().len(), 2);
    node.wait(121_000);
    node.receive(1, gossip(2));
    assert_eq!(node.wait(210), [(1, ask(1, 1))], "an idle source was evicted");
}

#[test]
fn a_full_event_queue_drops_the_oldest_event() {
    let mut node = Node::new(1);
    for _ in 0..EVENTS_MAX + 3 {
        node.receive(1, Msg::Direct(Bytes::new()));
    }
    assert_eq!(node.events().len(), EVENTS_MAX);
    assert_eq!(node.counter("news_dropped"), 3);
}

#[test]
fn announcements_that_overflow_the_missing_set_trigger_repair() {
    let tree = PlumtreeOptions { missing_max: 0, ..PlumtreeOptions::default() };
    let mut node = Node::newcomer(1, BroadcastOptions { tree, ..BroadcastOptions::default() });
    let run = Run { first: id(1), count: 3, round: 0 };
    node.receive(1, Msg::Tree(PlumtreeMessage::IHave(run)));
    assert_eq!(node.wait(200), [(1, ask(1, 3))]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// For any sequence of inputs, each incarnation's messages are delivered in ascending order and nothing
    /// panics.
    #[test]
    fn no_message_from_a_neighbour_breaks_fifo_order(
        steps in prop::collection::vec((0..7_u8, 1..4_u32, 1..3_u32, 0..3_u64, 1..40_u64, 0..40_u64), 1..200)
    ) {
        let mut node = Node::newcomer(3, BroadcastOptions::default());
        let mut latest: SortedMap<Peer, (u64, u64)> = SortedMap::new();
        for (kind, from, source, incarnation, seq, other) in steps {
            let id = MessageId { source: Peer(source), incarnation, seq };
            match kind {
                0 | 1 => { node.receive(from, gossip_of(id)); }
                2 => { node.receive(from, Msg::Highest([watermark(id, other * 20)].into())); }
                3 => { node.receive(from, Msg::Ask { first: id, last: other, age_max: Duration::from_secs(other) }); }
                4 => {
                    let kept = |seq| CachedMessage { seq, age: Duration::from_millis(other), contents: contents(seq) };
                    let messages = (seq..seq + other).map(kept).collect();
                    node.receive(from, Msg::Answer { first: id, whole: seq % 2 == 0, messages });
                }
                5 => { node.wait(other * 50); }
                _ => {
                    node.handle(LayerInput::LinkDown(Peer(from), Reason::Silent));
                    node.handle(LayerInput::LinkUp(Peer(from)));
                }
            }
            for event in node.events() {
                if let OverlayEvent::Delivered(Delivered { source, incarnation, seq, .. }) = event {
                    let before = latest.insert(source, (incarnation, seq));
                    prop_assert!(before < Some((incarnation, seq)));
                }
            }
        }
    }
}
