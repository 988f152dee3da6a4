//! A harness for a single node. The test plays the role of its neighbours.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::Peer;
use ovid_agent::time::Time;

use crate::{
    Blob, Broadcast, BroadcastMessage, BroadcastOptions, CachedMessage, Layer, LayerInput, MessageId,
    OverlayEvent, PlumtreeMessage, Sends, Watermark,
};

pub(super) type Msg = BroadcastMessage<Peer>;

/// A node with neighbours 1, 2, and so on. A node from `Node::new` joined before any message of the test was
/// sent. A node from `Node::newcomer` has only just joined.
pub(super) struct Node {
    pub(super) broadcast: Broadcast<Peer>,
    pub(super) now: Time,
}

impl Node {
    pub(super) fn new(neighbours: u32) -> Self {
        let mut node = Self::newcomer(neighbours, BroadcastOptions::default());
        node.wait(10_000);
        node
    }

    pub(super) fn newcomer(neighbours: u32, options: BroadcastOptions) -> Self {
        let mut node = Self { broadcast: Broadcast::new(Peer(0), 1, options), now: Time::ZERO };
        for peer in 1..=neighbours {
            node.handle(LayerInput::LinkUp(Peer(peer)));
        }
        node.events();
        node
    }

    /// Passes an input to the node. Returns the messages that it sends, with all ages set to zero.
    pub(super) fn handle(&mut self, input: LayerInput<Peer, Msg>) -> Vec<(u32, Msg)> {
        let mut sent = self.handle_with_ages(input);
        for (_, message) in &mut sent {
            match message {
                Msg::Ask { age_max, .. } => *age_max = Duration::ZERO,
                Msg::Answer { messages, .. } => {
                    for kept in messages {
                        kept.age = Duration::ZERO;
                    }
                }
                Msg::Highest(watermarks) => {
                    for watermark in watermarks {
                        watermark.age = Duration::ZERO;
                    }
                }
                _ => {}
            }
        }
        sent
    }

    pub(super) fn handle_with_ages(&mut self, input: LayerInput<Peer, Msg>) -> Vec<(u32, Msg)> {
        let mut out = Sends::default();
        self.broadcast.handle(self.now, input, &mut out);
        out.drain().map(|(to, message)| (to.0, message)).collect()
    }

    pub(super) fn receive(&mut self, from: u32, message: Msg) -> Vec<(u32, Msg)> {
        self.handle(LayerInput::Message { from: Peer(from), message })
    }

    /// Advances the clock. Returns the messages sent in the meantime, except Plumtree's.
    pub(super) fn wait(&mut self, milliseconds: u64) -> Vec<(u32, Msg)> {
        let mut sent = Vec::new();
        for _ in 0..milliseconds / 10 {
            self.now = self.now + Duration::from_millis(10);
            sent.extend(self.handle(LayerInput::Timeout));
        }
        sent.retain(|(_, message)| !matches!(message, Msg::Tree(_)));
        sent
    }

    pub(super) fn events(&mut self) -> Vec<OverlayEvent<Peer>> {
        std::iter::from_fn(|| self.broadcast.next_event()).collect()
    }

    /// The sequence numbers of the delivered messages.
    pub(super) fn delivered(&mut self) -> Vec<u64> {
        let numbers = |event| match event {
            OverlayEvent::Delivered(delivered) => Some(delivered.seq),
            _ => None,
        };
        self.events().into_iter().filter_map(numbers).collect()
    }

    pub(super) fn counter(&self, name: &str) -> u64 {
        self.broadcast.counters().iter().find(|counter| counter.0 == name).unwrap().1
    }
}

pub(super) fn id(seq: u64) -> MessageId<Peer> {
    MessageId { source: Peer(9), incarnation: 5, seq }
}

pub(super) fn gossip_of(id: MessageId<Peer>) -> Msg {
    Msg::Tree(PlumtreeMessage::Gossip { id, round: 0, payload: Blob(contents(id.seq)) })
}

pub(super) fn gossip(seq: u64) -> Msg {
    gossip_of(id(seq))
}

pub(super) fn contents(seq: u64) -> Bytes {
    Bytes::from(seq.to_string())
}

pub(super) fn watermark(id: MessageId<Peer>, age_ms: u64) -> Watermark<Peer> {
    Watermark { id, age: Duration::from_millis(age_ms) }
}

pub(super) fn highest(seq: u64) -> Msg {
    Msg::Highest([watermark(id(seq), 0)].into())
}

pub(super) fn ask(first: u64, last: u64) -> Msg {
    ask_of(id(first), last)
}

pub(super) fn ask_of(first: MessageId<Peer>, last: u64) -> Msg {
    Msg::Ask { first, last, age_max: Duration::ZERO }
}

/// Builds a request for messages of any age.
pub(super) fn ask_all(first: u64, last: u64) -> Msg {
    Msg::Ask { first: id(first), last, age_max: Duration::from_secs(1000) }
}

pub(super) fn answer(first: u64, numbers: impl IntoIterator<Item = u64>) -> Msg {
    let kept = |seq| CachedMessage { seq, age: Duration::ZERO, contents: contents(seq) };
    Msg::Answer { first: id(first), whole: false, messages: numbers.into_iter().map(kept).collect() }
}

pub(super) fn whole_answer(first: u64, numbers: impl IntoIterator<Item = u64>) -> Msg {
    let Msg::Answer { first, messages, .. } = answer(first, numbers) else { unreachable!() };
    Msg::Answer { first, whole: true, messages }
}
