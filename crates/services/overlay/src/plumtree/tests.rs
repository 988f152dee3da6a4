//! Single-node tests, one for each rule of the Plumtree paper ("Epidemic Broadcast Trees", SRDS 2007). Tests
//! with many nodes are in `networks`.

mod networks;

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::time::Time;

use super::super::{Blob, MessageId, Sends};
use super::{Plumtree, PlumtreeMessage, PlumtreeOptions, Run};

type Tree = Plumtree<Peer, Blob>;
type Msg = PlumtreeMessage<Peer, Blob>;

/// A node with neighbours 1, 2, and so on.
struct Node {
    tree: Tree,
    now: Time,
}

impl Node {
    fn new(neighbours: u32) -> Self {
        Self::with(neighbours, options())
    }

    fn with(neighbours: u32, options: PlumtreeOptions) -> Self {
        let mut tree = Tree::new(Peer(0), 1, options);
        (1..=neighbours).for_each(|peer| tree.link_up(Peer(peer)));
        Self { tree, now: Time::ZERO }
    }

    /// Passes a message from a neighbour to the node. Returns the node's outgoing messages with their
    /// destinations.
    fn receive(&mut self, from: u32, message: Msg) -> Vec<(u32, Msg)> {
        let mut out = Sends::default();
        self.tree.receive(self.now, Peer(from), message, &mut out);
        out.drain().map(|(to, message)| (to.0, message)).collect()
    }

    fn wait(&mut self, milliseconds: u64) -> Vec<(u32, Msg)> {
        self.now = self.now + Duration::from_millis(milliseconds);
        let mut out = Sends::default();
        self.tree.timeout(self.now, &mut out);
        out.drain().map(|(to, message)| (to.0, message)).collect()
    }

    fn eager(&self) -> Vec<u32> {
        self.tree.eager().map(|peer| peer.0).collect()
    }

    fn lazy(&self) -> Vec<u32> {
        self.tree.lazy().map(|peer| peer.0).collect()
    }
}

/// Options with announcement batching disabled. The tests depend on the exact timeouts set here.
fn options() -> PlumtreeOptions {
    PlumtreeOptions {
        announce_period: Duration::ZERO,
        first_timeout: Duration::from_millis(500),
        second_timeout: Duration::from_millis(250),
        backoff: Duration::from_secs(1),
        optimisation_threshold: Some(3),
        optimisation_patience: 1,
        ..PlumtreeOptions::default()
    }
}

fn id(seq: u64) -> MessageId<Peer> {
    MessageId { source: Peer(9), incarnation: 1, seq }
}

fn gossip(seq: u64, round: u16) -> Msg {
    Msg::Gossip { id: id(seq), round, payload: Blob("hi".into()) }
}

fn i_have(seq: u64, round: u16) -> Msg {
    Msg::IHave(Run::one(id(seq), round))
}

fn graft(seq: u64, round: u16) -> Msg {
    Msg::Graft(Some(Run::one(id(seq), round)))
}

// Section 3.5, Algorithm 1.

#[test]
fn a_broadcast_is_pushed_to_eager_neighbours_and_announced_to_lazy_ones() {
    let mut node = Node::new(3);
    node.receive(2, Msg::Prune);
    let mut out = Sends::default();
    let id = node.tree.broadcast(node.now, Blob("hi".into()), &mut out).expect("short");
    let sent: Vec<(Peer, Msg)> = out.drain().collect();
    let pushed = Msg::Gossip { id, round: 0, payload: Blob("hi".into()) };
    assert_eq!(sent, [(Peer(1), pushed.clone()), (Peer(3), pushed), (Peer(2), Msg::IHave(Run::one(id, 0)))]);
    assert_eq!(node.tree.counts().delivered, 0, "own messages are not delivered");
}

#[test]
fn a_new_message_is_forwarded_with_the_next_round_but_not_to_its_sender() {
    let mut node = Node::new(4);
    node.receive(3, Msg::Prune);
    node.receive(4, Msg::Prune);
    assert_eq!(node.receive(1, gossip(1, 4)), [(2, gossip(1, 5)), (3, i_have(1, 5)), (4, i_have(1, 5))]);
    assert_eq!(node.tree.last_delivered(), Some((id(1), 5)));
    assert_eq!(
        node.receive(3, gossip(2, 0)).len(),
        3,
        "a lazy sender gets no announcement of its own message"
    );
}

#[test]
fn the_sender_of_a_new_message_becomes_eager() {
    let mut node = Node::new(2);
    node.receive(1, Msg::Prune);
    node.wait(1000);
    assert_eq!(node.lazy(), [1]);
    node.receive(1, gossip(1, 0));
    assert_eq!(node.eager(), [1, 2]);
}

#[test]
fn the_sender_of_a_duplicate_is_pruned() {
    let mut node = Node::new(2);
    node.receive(1, gossip(1, 0));
    assert_eq!(node.receive(2, gossip(1, 3)), [(2, Msg::Prune)]);
    assert_eq!((node.eager(), node.lazy()), (vec![1], vec![2]));
    assert_eq!(node.tree.counts().duplicates, 1);
}

#[test]
fn the_sender_of_a_prune_becomes_lazy() {
    let mut node = Node::new(2);
    assert_eq!(node.receive(1, Msg::Prune), []);
    assert_eq!((node.eager(), node.lazy()), (vec![2], vec![1]));
}

// Section 3.6, Algorithm 2.

#[test]
fn a_missing_message_is_grafted_after_the_first_timeout() {
    let mut node = Node::new(2);
    node.receive(1, Msg::Prune);
    assert_eq!(node.wait(1000), []);
    assert_eq!(node.receive(1, i_have(1, 4)), []);
    assert_eq!(node.wait(499), []);
    assert_eq!(node.wait(1), [(1, graft(1, 4))]);
    assert_eq!(node.eager(), [1, 2]);
}

#[test]
fn the_next_announcer_is_grafted_after_the_second_timeout_which_is_shorter() {
    let mut node = Node::new(3);
    node.receive(1, i_have(1, 4));
    node.wait(100);
    node.receive(2, i_have(1, 2));
    assert_eq!(node.wait(400), [(1, graft(1, 4))]);
    assert_eq!(node.wait(249), []);
    assert_eq!(node.wait(1), [(2, graft(1, 2))]);
    assert_eq!(node.wait(250), [], "no neighbour is left to ask");
    assert_eq!(node.tree.next_timeout(), None);
}

#[test]
fn a_message_that_comes_in_time_cancels_its_timer() {
    let mut node = Node::new(3);
    node.receive(1, i_have(1, 4));
    node.wait(300);
    node.receive(2, gossip(1, 4));
    assert_eq!(node.tree.next_timeout(), None);
    assert_eq!(node.wait(1000), []);
}

#[test]
fn a_message_that_was_seen_is_not_missing() {
    let mut node = Node::new(3);
    node.receive(2, gossip(1, 4));
    node.receive(1, i_have(1, 4));
    assert_eq!(node.tree.next_timeout(), None);
}

#[test]
fn a_graft_makes_the_link_eager_and_is_answered_with_the_message() {
    let mut node = Node::new(2);
    node.receive(1, Msg::Prune);
    node.receive(2, gossip(1, 4));
    assert_eq!(node.receive(1, graft(1, 5)), [(1, gossip(1, 5))]);
    assert_eq!(node.eager(), [1, 2]);
    assert_eq!(node.receive(1, graft(7, 5)), [], "it is not in the cache");
}

// Section 3.7, Algorithm 3.

#[test]
fn a_new_neighbour_is_eager() {
    let mut node = Node::new(2);
    node.tree.link_up(Peer(7));
    node.tree.link_up(Peer(7));
    assert_eq!(node.eager(), [1, 2, 7]);
}

#[test]
fn a_lost_neighbour_is_neither_eager_nor_lazy_and_gets_no_requests() {
    let mut node = Node::new(3);
    node.receive(2, Msg::Prune);
    node.receive(1, i_have(1, 1));
    node.receive(3, i_have(1, 1));
    node.receive(1, i_have(2, 1));
    node.tree.link_down(Peer(1));
    node.tree.link_down(Peer(2));
    assert_eq!((node.eager(), node.lazy()), (vec![3], vec![]));
    assert_eq!(node.wait(500), [(3, graft(1, 1))]);
}

// Section 3.8, Algorithm 3.

#[test]
fn a_path_that_is_shorter_by_the_threshold_is_used() {
    let mut node = Node::new(3);
    node.receive(2, Msg::Prune);
    node.wait(1000);
    node.receive(2, i_have(1, 4));
    let sent = node.receive(1, gossip(1, 7));
    assert_eq!(sent[1..], [(2, i_have(1, 8)), (2, Msg::Graft(None)), (1, Msg::Prune)]);
    assert_eq!((node.eager(), node.lazy()), (vec![2, 3], vec![1]));
}

#[test]
fn a_path_that_is_shorter_by_less_than_the_threshold_is_not_used() {
    let mut node = Node::new(3);
    node.receive(2, i_have(1, 5));
    assert_eq!(node.receive(1, gossip(1, 7)).len(), 2);
    assert_eq!(node.tree.counts().optimised, 0);
}

#[test]
fn the_shortest_of_several_paths_is_used() {
    let mut node = Node::new(4);
    for (peer, round) in [(2, 3), (3, 1), (4, 2)] {
        node.receive(peer, i_have(1, round));
    }
    let sent = node.receive(1, gossip(1, 9));
    assert_eq!(sent[3..], [(3, Msg::Graft(None)), (1, Msg::Prune)]);
}

// Rules that are not in the paper.

#[test]
fn an_announcement_that_comes_after_its_message_can_shorten_the_path_too() {
    let mut node = Node::new(3);
    node.receive(2, Msg::Prune);
    node.wait(1000);
    node.receive(1, gossip(1, 7));
    assert_eq!(node.receive(2, i_have(1, 4)), [(2, Msg::Graft(None)), (1, Msg::Prune)]);
    assert_eq!(node.receive(3, i_have(1, 1)), [], "the same message does not trigger a second optimisation");
}

#[test]
fn a_prune_that_crosses_a_graft_is_ignored_at_both_ends() {
    let (mut one, mut other) = (Node::new(1), Node::new(1));
    // `one` is missing a message that `other` has, and `other` has just sent a `PRUNE`.
    for node in [&mut one, &mut other] {
        node.wait(1000);
    }
    one.receive(1, i_have(1, 0));
    let grafts = one.wait(500);
    other.receive(1, gossip(1, 0));
    let prunes = other.receive(1, gossip(1, 0));
    assert_eq!((grafts.len(), prunes.len()), (1, 1));
    one.receive(1, Msg::Prune);
    assert_eq!(other.receive(1, grafts[0].1.clone()), [(1, gossip(1, 1))]);
    assert_eq!((one.eager(), other.eager()), (vec![1], vec![1]));
}

#[test]
fn a_grafted_link_is_not_pruned_within_the_backoff() {
    let mut node = Node::new(2);
    node.receive(2, gossip(1, 0));
    node.receive(1, graft(1, 1));
    assert_eq!(node.receive(1, gossip(1, 0)), []);
    node.wait(1000);
    assert_eq!(node.receive(1, gossip(1, 0)), [(1, Msg::Prune)]);
}

#[test]
fn a_pruned_link_is_fetched_from_but_not_grafted_within_the_backoff() {
    let mut node = Node::new(2);
    node.receive(1, Msg::Prune);
    node.receive(1, i_have(1, 4));
    assert_eq!(node.wait(500), [(1, Msg::Fetch(Run::one(id(1), 4)))]);
    node.receive(1, gossip(1, 4));
    assert_eq!(node.lazy(), [1], "the other end keeps it lazy too");
    let mut other = Node::new(1);
    other.receive(1, gossip(1, 0));
    other.receive(1, Msg::Prune);
    assert_eq!(other.receive(1, Msg::Fetch(Run::one(id(1), 4))), [(1, gossip(1, 1))]);
    assert_eq!(other.lazy(), [1]);
}

/// A node on which only one source's messages may change the tree.
fn shaped(neighbours: u32) -> Node {
    Node::with(neighbours, PlumtreeOptions { shaper_hold: Duration::from_secs(5), ..options() })
}

fn gossip_of(source: u32, seq: u64) -> Msg {
    Msg::Gossip { id: MessageId { source: Peer(source), ..id(seq) }, round: 0, payload: Blob("hi".into()) }
}

#[test]
fn with_many_senders_only_the_smallest_source_shapes_the_tree() {
    let mut node = shaped(3);
    node.receive(1, gossip_of(7, 1));
    node.receive(2, gossip_of(8, 1));
    assert_eq!(node.receive(1, gossip_of(8, 1)), [], "8 is not the smallest");
    assert_eq!(node.receive(2, gossip_of(7, 1)), [(2, Msg::Prune)]);
    node.wait(5000);
    node.receive(1, gossip_of(8, 2));
    assert_eq!(node.receive(3, gossip_of(8, 2)), [(3, Msg::Prune)], "source 7's role has expired");
}

#[test]
fn a_link_is_protected_for_a_while_after_another_is_pruned_in_its_favour() {
    let mut node = Node::new(2);
    node.receive(1, gossip(1, 0));
    node.receive(2, gossip(2, 0));
    assert_eq!(node.receive(2, gossip(1, 0)), [(2, Msg::Prune)]);
    assert_eq!(node.receive(1, gossip(2, 0)), [], "pruning both links would disconnect the node");
    assert_eq!(node.eager(), [1]);
}

#[test]
fn for_many_missing_messages_one_link_is_grafted() {
    let mut node = Node::new(3);
    for peer in 1..=3 {
        node.receive(peer, Msg::Prune);
    }
    node.wait(1000);
    for (seq, peers) in [(1, [1, 2]), (2, [2, 1]), (3, [3, 3])] {
        for peer in peers {
            node.receive(peer, i_have(seq, 0));
        }
    }
    let both = Run { first: id(1), count: 2, round: 0 };
    assert_eq!(node.wait(500), [(1, Msg::Graft(Some(both))), (3, Msg::Fetch(Run::one(id(3), 0)))]);
    assert_eq!(node.wait(250), [(2, Msg::Graft(Some(both)))], "1 does not answer");
}

#[test]
fn nodes_in_a_disconnected_subtree_do_not_all_graft_at_once() {
    let spread = PlumtreeOptions { first_timeout_spread: Duration::from_millis(160), ..options() };
    let due = |me: u32| {
        let mut tree = Tree::new(Peer(me), 1, spread.clone());
        tree.link_up(Peer(99));
        tree.receive(Time::ZERO, Peer(99), i_have(1, 0), &mut Sends::default());
        tree.next_timeout().expect("a timer is set").as_nanos() / 1_000_000
    };
    let times: std::collections::BTreeSet<u64> = (0..64).map(due).collect();
    assert!(times.len() > 8, "{times:?}");
    assert!(times.iter().all(|time| (500..660).contains(time)), "{times:?}");
}

#[test]
fn a_link_is_replaced_only_if_its_path_is_long_several_times_in_a_row() {
    let mut node = Node::with(2, PlumtreeOptions { optimisation_patience: 2, ..options() });
    node.receive(2, Msg::Prune);
    node.wait(1000);
    let mut exchanged = Vec::new();
    for (seq, other_round) in [(1, 0), (2, 9), (3, 0), (4, 0)] {
        node.receive(1, gossip(seq, 9));
        exchanged.push(!node.receive(2, i_have(seq, other_round)).is_empty());
    }
    assert_eq!(exchanged, [false, false, false, true]);
}

#[test]
fn announcements_are_batched_and_consecutive_ones_form_a_run() {
    let period = Duration::from_millis(100);
    let mut node = Node::with(3, PlumtreeOptions { announce_period: period, ..options() });
    node.receive(2, Msg::Prune);
    node.receive(3, Msg::Prune);
    for (from, seq) in [(1, 1), (1, 2), (3, 3)] {
        assert_eq!(node.receive(from, gossip(seq, 0)).len(), usize::from(from != 1));
    }
    let two = Run { first: id(1), count: 2, round: 1 };
    let third = Run::one(id(3), 1);
    assert_eq!(node.wait(100), [(2, Msg::IHaves([two, third].into())), (3, Msg::IHave(two))]);
    assert_eq!(node.wait(100), []);
}

#[test]
fn batched_announcements_are_sent_before_a_neighbour_becomes_eager() {
    let period = Duration::from_millis(100);
    let mut node = Node::with(2, PlumtreeOptions { announce_period: period, ..options() });
    node.receive(2, Msg::Prune);
    node.receive(1, gossip(1, 0));
    node.receive(1, gossip(2, 0));
    let both = Msg::IHave(Run { first: id(1), count: 2, round: 1 });
    assert_eq!(node.receive(2, graft(1, 1)), [(2, both), (2, gossip(1, 1))]);
}

#[test]
fn a_run_of_missing_messages_is_requested_with_one_graft() {
    let mut node = Node::new(1);
    node.receive(1, Msg::IHave(Run { first: id(1), count: 5, round: 2 }));
    assert_eq!(node.wait(500), [(1, Msg::Graft(Some(Run { first: id(1), count: 5, round: 2 })))]);
}

#[test]
fn a_payload_that_is_too_long_is_refused() {
    let mut node = Node::with(1, PlumtreeOptions { payload_bytes_max: 1, ..options() });
    assert_eq!(node.receive(1, gossip(1, 0)), []);
    assert_eq!((node.tree.counts().refused, node.tree.counts().delivered), (1, 0));
    assert_eq!(node.tree.broadcast(Time::ZERO, Blob("ab".into()), &mut Sends::default()), None);
}

#[test]
fn announcements_beyond_the_limit_are_ignored() {
    let mut node = Node::with(1, PlumtreeOptions { missing_max: 2, ..options() });
    node.receive(1, Msg::IHave(Run { first: id(1), count: 5, round: 2 }));
    assert_eq!(node.tree.counts().refused, 3);
    assert_eq!(node.tree.take_overflow(), Some((Peer(1), id(5))));
    assert_eq!(node.wait(500), [(1, Msg::Graft(Some(Run { first: id(1), count: 2, round: 2 })))]);
}

#[test]
fn a_message_outside_the_duplicate_window_is_returned_but_not_forwarded() {
    let mut node = Node::new(2);
    node.receive(1, gossip(200, 0));
    let mut out = Sends::default();
    let arrival = node.tree.receive(node.now, Peer(1), gossip(50, 0), &mut out).expect("it may be new");
    assert!(!arrival.fresh && out.drain().next().is_none());
}

#[test]
fn an_adopted_message_can_be_requested_and_is_not_delivered_again() {
    let mut node = Node::new(2);
    node.receive(1, i_have(1, 0));
    node.tree.adopt(node.now, id(1), Blob("hi".into()), node.now);
    assert_eq!(node.wait(500), []);
    assert_eq!(node.receive(2, graft(1, 1)).len(), 1);
    assert_eq!(node.receive(1, gossip(1, 1)), [(1, Msg::Prune)]);
    let first = MessageId { seq: 1, ..id(1) };
    let cached: Vec<u64> = node.tree.cached_from(node.now, first).map(|(seq, ..)| seq).collect();
    assert_eq!(cached, [1]);
}

#[test]
fn non_neighbours_get_no_reply() {
    let mut node = Node::new(1);
    for message in [i_have(1, 1), Msg::Prune, graft(1, 1), gossip(1, 0), gossip(1, 0)] {
        let sent = node.receive(8, message);
        assert!(sent.iter().all(|(to, _)| *to == 1), "{sent:?}");
    }
    assert_eq!(node.wait(500), []);
}
