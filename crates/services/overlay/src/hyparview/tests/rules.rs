//! Single-node tests, one for each rule of the `HyParView` paper (DSN 2007). ARWL and PRWL are the paper's
//! active and passive random walk lengths.

use ovid_agent::time::Time;
use ovid_agent::{Peer, Why};

use super::harness::{ACCEPT, DECLINE, Effects, Harness, linked, options, sent, sorted};
use crate::{Control, Effect, Options, Reason};

fn forward_join(ttl: u8) -> Control<Peer> {
    Control::ForwardJoin { joiner: Peer(9), ttl }
}

// Section 4.2; Algorithm 1, Join.
#[test]
fn join_is_always_accepted_and_forwarded_with_arwl_to_all_others() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[]);
    let effects = harness.opened(9, Control::Join);
    let sent = sent(&effects);
    let dropped: Vec<u32> =
        sent.iter().filter(|(_, control)| *control == Control::Disconnect).map(|(peer, _)| *peer).collect();
    assert_eq!(dropped.len(), 1);
    assert!(sent.contains(&(9, ACCEPT)));
    let forwarded_to = sent.iter().filter(|(_, control)| *control == forward_join(6)).map(|(peer, _)| *peer);
    let others: Vec<u32> = (1..=5).filter(|peer| !dropped.contains(peer)).collect();
    assert_eq!(sorted(forwarded_to.collect()), others);
    assert_eq!(sent.len(), 1 + 1 + 4);
    assert_eq!(harness.active(), [&others[..], &[9]].concat());
    assert_eq!(harness.passive(), dropped);
}

// Section 4.2; Algorithm 1, ForwardJoin.
#[test]
fn forwardjoin_ends_at_ttl_zero_where_the_node_links_to_the_joiner() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[]);
    assert_eq!(linked(&harness.receive(1, forward_join(0))), [9]);
    // The joiner becomes a neighbour only after it replies.
    assert!(!harness.active().contains(&9));
    assert_eq!(sent(&harness.up(9)), [(9, Control::JoinReply)]);
    let effects = harness.receive(9, ACCEPT);
    assert!(effects.contains(&Effect::Up(Peer(9))));
    assert_eq!(sent(&effects).len(), 1, "a neighbour was removed");
    assert!(harness.active().contains(&9));
}

// Algorithm 1, ForwardJoin: "or #activeView = 1".
#[test]
fn forwardjoin_ends_at_a_node_with_one_neighbour() {
    let mut harness = Harness::new(options(), &[1], &[]);
    assert_eq!(linked(&harness.receive(1, forward_join(6))), [9]);
}

// Section 4.2; Algorithm 1, ForwardJoin.
#[test]
fn forwardjoin_puts_the_joiner_into_the_passive_view_at_prwl_only() {
    for ttl in 1..=6 {
        let mut harness = Harness::new(options(), &[1, 2, 3], &[]);
        harness.receive(1, forward_join(ttl));
        assert_eq!(harness.passive().contains(&9), ttl == 3, "ttl {ttl}");
    }
}

// Algorithm 1, ForwardJoin: "n in activeView and n not sender".
#[test]
fn forwardjoin_continues_to_any_neighbour_but_the_sender_and_the_joiner_with_a_decremented_ttl() {
    let mut seen = Vec::new();
    let mut harness = Harness::new(options(), &[1, 2, 3, 9], &[]);
    for _ in 0..50 {
        let sent = sent(&harness.receive(1, forward_join(5)));
        assert_eq!((sent.len(), &sent[0].1), (1, &forward_join(4)));
        seen.push(sent[0].0);
    }
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen, [2, 3]);
}

#[test]
fn forwardjoin_of_the_node_itself_and_a_ttl_beyond_arwl_are_harmless() {
    let mut harness = Harness::new(options(), &[1, 2], &[]);
    assert!(harness.receive(1, Control::ForwardJoin { joiner: Peer(0), ttl: 0 }).is_empty());
    assert_eq!(sent(&harness.receive(1, forward_join(255))), [(2, forward_join(5))]);
}

// Section 4.2: the last node of the walk opens a link to the joining node, which accepts it.
#[test]
fn joinreply_is_always_accepted() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[]);
    let effects = harness.opened(9, Control::JoinReply);
    assert!(sent(&effects).contains(&(9, ACCEPT)));
    assert!(harness.active().contains(&9));
    assert_eq!(harness.active().len(), 5);
}

// Section 4.3.
#[test]
fn a_neighbour_request_has_high_priority_only_if_the_active_view_is_empty() {
    let mut harness = Harness::new(options(), &[1], &[7]);
    assert_eq!(linked(&harness.down(1, Why::Broken)), [7, 1]);
    assert_eq!(sent(&harness.up(7)), [(7, Control::Neighbour { high: true })]);
    let mut harness = Harness::new(options(), &[1, 2], &[7]);
    assert_eq!(linked(&harness.down(1, Why::Broken)), [7]);
    assert_eq!(sent(&harness.up(7)), [(7, Control::Neighbour { high: false })]);
}

// Section 4.3.
#[test]
fn a_high_priority_neighbour_request_is_accepted_by_evicting_a_neighbour() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[]);
    let effects = harness.opened(9, Control::Neighbour { high: true });
    assert!(sent(&effects).contains(&(9, ACCEPT)));
    assert_eq!(sent(&effects).iter().filter(|(_, control)| *control == Control::Disconnect).count(), 1);
    assert!(harness.active().contains(&9));
}

// Section 4.3.
#[test]
fn a_low_priority_neighbour_request_is_accepted_only_if_there_is_room() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4], &[]);
    assert_eq!(sent(&harness.opened(8, Control::Neighbour { high: false })), [(8, ACCEPT)]);
    assert_eq!(sent(&harness.opened(9, Control::Neighbour { high: false })), [(9, DECLINE)]);
    assert_eq!(harness.active(), [1, 2, 3, 4, 8]);
}

// Section 4.3: "p removes q from its passive view and randomly selects another"; "keeps q in its passive
// view" if q declines.
#[test]
fn an_unreachable_node_leaves_the_passive_view_and_one_that_declines_stays() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[7, 8]);
    let first = linked(&harness.down(1, Why::Broken));
    let second = linked(&harness.down(first[0], Why::Unreachable));
    assert_eq!(sorted([&first[..], &second[..]].concat()), [7, 8]);
    assert_eq!(harness.passive(), second);
    harness.up(second[0]);
    assert_eq!(harness.receive(second[0], DECLINE), [Effect::Unlink(Peer(second[0]))]);
    assert_eq!(harness.passive(), second);
}

// Section 4.3. The paper does not specify the backoff.
#[test]
fn a_node_that_declined_is_asked_again_after_all_others_and_a_backoff() {
    let mut harness = Harness::new(Options { memory_size: 0, ..options() }, &[1, 2, 3, 4, 5], &[6, 7, 8]);
    let mut asked = linked(&harness.down(1, Why::Broken));
    let (mut all, mut pauses) = (Vec::new(), Vec::new());
    for _ in 0..24 {
        assert_eq!(asked.len(), 1, "there is one free slot");
        all.push(asked[0]);
        harness.up(asked[0]);
        harness.receive(asked[0], DECLINE);
        harness.down(asked[0], Why::Closed);
        let before = harness.now;
        asked = harness.wait_for_link();
        pauses.push(harness.now.since(before));
    }
    for round in all.chunks(3) {
        assert_eq!(sorted(round.to_vec()), [6, 7, 8]);
    }
    // The backoff between rounds grows.
    assert!(pauses[23] > pauses[2] * 4, "{pauses:?}");
}

// Section 4.4.
#[test]
fn a_shuffle_starts_with_ttl_arwl_and_carries_its_origin_and_a_sample_of_both_views() {
    let passive: Vec<u32> = (10..30).collect();
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &passive);
    let sent = sent(&harness.wait());
    let [(to, Control::Shuffle { origin: Peer(0), ttl: 6, ids, .. })] = &sent[..] else { panic!("{sent:?}") };
    let ids: Vec<u32> = ids.iter().map(|id| id.0).collect();
    assert!((1..=5).contains(to) && !ids.contains(to));
    assert_eq!(ids.iter().filter(|id| (1..=5).contains(*id)).count(), 3);
    assert_eq!(ids.iter().filter(|id| passive.contains(id)).count(), 4);
    assert_eq!(ids.len(), 7);
}

fn sample(ttl: u8) -> Control<Peer> {
    Control::Shuffle { origin: Peer(50), number: 3, ttl, ids: [Peer(51), Peer(0), Peer(2)].into() }
}

// Section 4.4: "if the time to live is greater than zero and the number of nodes in q's active view is
// greater than 1".
#[test]
fn shuffle_continues_to_any_neighbour_but_its_sender_while_hops_and_neighbours_are_left() {
    let mut harness = Harness::new(options(), &[1, 2], &[]);
    assert_eq!(sent(&harness.receive(1, sample(6))), [(2, sample(5))]);
    assert_eq!(sent(&harness.receive(1, sample(200))), [(2, sample(5))]);
    assert!(sent(&harness.receive(1, sample(1))).is_empty());
    let mut harness = Harness::new(options(), &[1], &[]);
    assert!(sent(&harness.receive(1, sample(6))).is_empty());
}

// Section 4.4.
#[test]
fn the_last_node_of_a_shuffle_replies_with_as_many_passive_ids_as_it_received() {
    let passive: Vec<u32> = (10..30).collect();
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &passive);
    let effects = harness.receive(1, sample(1));
    let [Effect::Post(Peer(50), Control::ShuffleReply { number: 3, ids })] = &effects[..] else {
        panic!("{effects:?}")
    };
    // The shuffle carried three ids plus its origin, so the reply has four ids.
    assert_eq!(ids.len(), 4);
    assert!(ids.iter().all(|id| passive.contains(&id.0)));
    let now = harness.passive();
    assert!(now.contains(&50) && now.contains(&51));
    assert!(!now.contains(&0) && !now.contains(&2));
}

#[test]
fn neighbours_other_than_the_origin_fill_up_a_short_shuffle_reply() {
    let mut harness = Harness::new(options(), &[1, 50, 3, 4, 5], &[10]);
    let effects = harness.receive(1, sample(1));
    let [Effect::Post(Peer(50), Control::ShuffleReply { ids, .. })] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!(**ids, [10, 1, 3, 4].map(Peer));
}

// Section 4.4: "first, the nodes that were sent".
#[test]
fn ids_that_were_sent_in_a_shuffle_are_replaced_first() {
    let passive: Vec<u32> = (10..40).collect();
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &passive);
    let effects = harness.wait();
    let sent = sent(&effects);
    let Control::Shuffle { number, ids, .. } = &sent[0].1 else { panic!("{sent:?}") };
    let given: Vec<u32> = ids.iter().map(|id| id.0).filter(|id| passive.contains(id)).collect();
    assert_eq!(given.len(), 4);
    let new = [Peer(60), Peer(61), Peer(62), Peer(63)];
    harness.node.received_one_shot(harness.now, Control::ShuffleReply { number: *number, ids: new.into() });
    let kept: Vec<u32> = passive.iter().copied().filter(|id| !given.contains(id)).collect();
    assert_eq!(harness.passive(), [&kept[..], &[60, 61, 62, 63]].concat());
}

#[test]
fn only_the_first_solicited_shuffle_reply_is_accepted_and_surplus_ids_are_ignored() {
    let mut harness = Harness::new(options(), &[1], &[]);
    let reply = |number, from: u32| {
        let ids: Vec<Peer> = (from..from + 20).map(Peer).collect();
        Control::ShuffleReply { number, ids: ids.into() }
    };
    harness.node.received_one_shot(harness.now, reply(1, 100));
    harness.node.received_one_shot(harness.now, reply(0, 100));
    assert!(harness.passive().is_empty());
    harness.wait();
    harness.node.received_one_shot(harness.now, reply(2, 100));
    assert!(harness.passive().is_empty());
    harness.node.received_one_shot(harness.now, reply(1, 200));
    harness.node.received_one_shot(harness.now, reply(1, 300));
    assert_eq!(harness.passive(), (200..208).collect::<Vec<_>>());
}

// Section 4.2; Algorithm 1, Disconnect.
#[test]
fn disconnect_moves_the_sender_to_the_passive_view_and_its_slot_is_refilled() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[7]);
    let effects = harness.receive(3, Control::Disconnect);
    assert_eq!(effects[..2], [Effect::Down(Peer(3), Reason::Demoted), Effect::Unlink(Peer(3))]);
    assert_eq!(linked(&effects), [7]);
    assert_eq!(harness.passive(), [3, 7]);
}

#[test]
fn disconnect_from_a_non_neighbour_is_harmless() {
    let mut harness = Harness::new(options(), &[1, 2], &[7]);
    assert!(harness.receive(9, Control::Disconnect).is_empty());
    harness.up(8);
    assert_eq!(harness.receive(8, Control::Disconnect), [Effect::Unlink(Peer(8))]);
    assert_eq!((harness.active(), harness.passive()), (vec![1, 2], vec![7]));
}

// Section 4.2. Accepting a removed neighbour's in-flight messages is our addition to the paper.
#[test]
fn messages_of_a_removed_neighbour_arrive_until_it_closes_the_link() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[]);
    harness.opened(9, Control::Join);
    let off = harness.passive()[0];
    let now = harness.now;
    assert!(harness.node.accept_payload(now, Peer(off)) && !harness.node.may_send(now, Peer(off)));
    assert_eq!(harness.down(off, Why::Closed), [Effect::Down(Peer(off), Reason::Demoted)]);
    assert!(!harness.node.accept_payload(now, Peer(off)));
}

#[test]
fn the_link_of_a_removed_neighbour_is_closed_after_a_timeout() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[]);
    harness.opened(9, Control::Join);
    let off = Peer(harness.passive()[0]);
    loop {
        let effects = harness.wait();
        if effects.contains(&Effect::Unlink(off)) {
            assert!(effects.contains(&Effect::Down(off, Reason::Demoted)));
            break;
        }
    }
    assert!(harness.now <= Time::ZERO + harness.node.options.timeout);
}

// Section 4.3: every lost neighbour is replaced, if the passive view has a candidate.
#[test]
fn each_lost_neighbour_is_replaced_from_the_passive_view() {
    let losses: [fn(&mut Harness) -> Effects; 3] = [
        |harness| harness.down(1, Why::Broken),
        |harness| harness.receive(1, Control::Disconnect),
        |harness| loop {
            (2..=5).for_each(|peer| assert!(harness.node.accept_payload(harness.now, Peer(peer))));
            let effects = harness.wait();
            if effects.contains(&Effect::Down(Peer(1), Reason::Silent)) {
                return effects;
            }
        },
    ];
    for loss in losses {
        let mut harness = Harness::new(Options::default(), &[1, 2, 3, 4, 5], &[7]);
        assert_eq!(linked(&loss(&mut harness)), [7]);
    }
}
