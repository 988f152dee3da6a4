//! Flooding: every message crosses every link at least once.
//!
//! **Problem.** A broadcast must reach all nodes of the overlay as fast as the links allow, even immediately
//! after failures.
//!
//! **State.** The ids of the messages seen so far, for a bounded number of sources ([`Flood::new`]).
//!
//! **Messages.** A payload with its id and the number of times that it has been forwarded.
//!
//! **Invariants.** Each node delivers a message once and forwards it once, to every neighbour except the one
//! that it came from.
//!
//! Source: the broadcast protocol that the `HyParView` paper uses to evaluate its membership (DSN 2007,
//! Section 5.1).

use std::marker::PhantomData;

use ovid_agent::time::Time;
use ovid_agent::{Port, Wire, WireError};

use super::seen::Seen;
use super::{Id, Layer, LayerInput, MessageId, Payload, Sends};

/// One node's state in the flooding protocol.
#[derive(Debug)]
pub(crate) struct Flood<I, P> {
    me: I,
    incarnation: u64,
    seq: u64,
    neighbours: Vec<I>,
    seen: Seen<I>,
    last: Option<(MessageId<I>, u16)>,
    counts: FloodCounts,
    payload: PhantomData<P>,
}

/// Message counters for [`Flood`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FloodCounts {
    /// Messages sent, counted once for each neighbour.
    pub sent: u64,
    /// Messages received for the first time.
    pub delivered: u64,
    /// Duplicate messages received.
    pub duplicates: u64,
}

/// A flooded message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FloodMessage<I, P> {
    pub id: MessageId<I>,
    /// How many times the message has been forwarded since it left its source.
    pub round: u16,
    pub payload: P,
}

impl<I: Id, P: Payload> Flood<I, P> {
    /// Creates the state for node `me`, which detects duplicates from up to `sources_max` sources.
    /// `incarnation` must increase with each restart.
    pub(crate) fn new(me: I, incarnation: u64, sources_max: usize) -> Self {
        Self {
            me,
            incarnation,
            seq: 0,
            neighbours: Vec::new(),
            seen: Seen::new(sources_max),
            last: None,
            counts: FloodCounts::default(),
            payload: PhantomData,
        }
    }

    /// Broadcasts `payload` to all other nodes.
    pub(crate) fn broadcast(&mut self, payload: &P, out: &mut Sends<I, FloodMessage<I, P>>) -> MessageId<I> {
        self.seq += 1;
        let id = MessageId { source: self.me, incarnation: self.incarnation, seq: self.seq };
        self.seen.insert(&id);
        self.push(id, 0, payload, None, out);
        id
    }

    /// The id and hop count of the last delivered message.
    pub(crate) fn last_delivered(&self) -> Option<(MessageId<I>, u16)> {
        self.last
    }

    pub(crate) fn counts(&self) -> FloodCounts {
        self.counts
    }

    /// Handles a message, and returns the payload if it is new.
    fn receive(
        &mut self,
        from: I,
        message: FloodMessage<I, P>,
        out: &mut Sends<I, FloodMessage<I, P>>,
    ) -> Option<P> {
        let FloodMessage { id, round, payload } = message;
        if !self.seen.insert(&id) {
            self.counts.duplicates += 1;
            return None;
        }
        self.counts.delivered += 1;
        let hops = round.saturating_add(1);
        self.last = Some((id, hops));
        self.push(id, hops, &payload, Some(from), out);
        Some(payload)
    }

    fn push(
        &mut self,
        id: MessageId<I>,
        round: u16,
        payload: &P,
        from: Option<I>,
        out: &mut Sends<I, FloodMessage<I, P>>,
    ) {
        for &neighbour in self.neighbours.iter().filter(|neighbour| Some(**neighbour) != from) {
            self.counts.sent += 1;
            out.send(neighbour, FloodMessage { id, round, payload: payload.clone() });
        }
    }
}

/// Parses the command `broadcast <text>` and returns the text as a payload.
pub(super) fn broadcast_command<P: Payload>(line: &str) -> Option<P> {
    let text = line.strip_prefix("broadcast")?;
    let text = if text.is_empty() { text } else { text.strip_prefix(' ')? };
    P::decode(Port::ANSWERS, text.as_bytes()).ok()
}

/// The layer accepts the command `broadcast <text>`.
impl<I: Id, P: Payload> Layer<I> for Flood<I, P> {
    type Msg = FloodMessage<I, P>;

    fn handle(&mut self, _: Time, input: LayerInput<I, Self::Msg>, out: &mut Sends<I, Self::Msg>) {
        match input {
            LayerInput::LinkUp(peer) => {
                if !self.neighbours.contains(&peer) {
                    self.neighbours.push(peer);
                }
            }
            LayerInput::LinkDown(peer, _) => self.neighbours.retain(|neighbour| *neighbour != peer),
            LayerInput::Message { from, message } => {
                self.receive(from, message, out);
            }
            LayerInput::Timeout => {}
        }
    }

    fn command(&mut self, _: Time, line: &str, out: &mut Sends<I, Self::Msg>) -> bool {
        let Some(payload) = broadcast_command(line) else { return false };
        self.broadcast(&payload, out);
        true
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let FloodCounts { sent, delivered, duplicates } = self.counts;
        vec![("payloads_sent", sent), ("delivered", delivered), ("duplicates", duplicates)]
    }
}

/// Wire format: the id, the round, then the payload up to the end of the message.
impl<I: Id, P: Payload> Wire for FloodMessage<I, P> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.id.encode(bytes);
        bytes.extend(self.round.to_be_bytes());
        self.payload.encode(bytes);
    }

    fn decode(port: Port, mut bytes: &[u8]) -> Result<Self, WireError> {
        let id = MessageId::decode(&mut bytes)?;
        let round = u16::from_be_bytes(super::id::take(&mut bytes)?);
        Ok(Self { id, round, payload: P::decode(port, bytes)? })
    }

    fn kind(&self) -> &'static str {
        "flood"
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use ovid_agent::Peer;
    use ovid_agent::rng::Rng;
    use proptest::prelude::*;

    use super::super::payload::SEQ_MAX;
    use super::super::testing::Network;
    use super::super::{Blob, Nothing, Reason};
    use super::*;

    #[test]
    fn a_message_is_delivered_once_and_forwarded_to_every_neighbour_except_the_sender() {
        let mut network = Network::new(100, |peer| Flood::<_, Nothing>::new(peer, 1, 4));
        network.link_at_random(2, &mut Rng::new(1));
        let links: usize = (0..100).map(|node| network.sim.neighbours(node).len()).sum();
        network.act(3, |flood, _, out| flood.broadcast(&Nothing, out));
        network.run(Duration::from_secs(1));
        assert_eq!(network.sent["flood"], links as u64 - 99);
        for (number, flood) in network.sim.nodes() {
            assert_eq!(flood.counts().delivered, u64::from(number != 3));
        }
    }

    #[test]
    fn hops_are_counted_and_nothing_is_sent_to_lost_neighbours() {
        let mut network = Network::new(4, |peer| Flood::<_, Nothing>::new(peer, 1, 4));
        for node in 0..3 {
            network.link(node, node + 1);
        }
        for expected in [Some(3), None] {
            let id = network.act(0, |flood, _, out| flood.broadcast(&Nothing, out));
            network.run(Duration::from_secs(1));
            let last = network.sim.node(3).last_delivered().filter(|last| last.0 == id);
            assert_eq!(last.map(|last| last.1), expected);
            network.unlink(2, 3, Reason::Demoted);
        }
    }

    #[test]
    fn the_broadcast_command_sends_its_text() {
        let mut out = Sends::default();
        let mut flood = Flood::<_, Blob>::new(Peer(0), 1, 4);
        flood.handle(Time::ZERO, LayerInput::LinkUp(Peer(1)), &mut out);
        assert!(flood.command(Time::ZERO, "broadcast hello", &mut out));
        assert!(!flood.command(Time::ZERO, "broadcasting", &mut out));
        let sent: Vec<_> = out.drain().map(|(_, message)| message.payload).collect();
        assert_eq!(sent, [Blob(Bytes::from_static(b"hello"))]);
    }

    proptest! {
        #[test]
        fn messages_round_trip(source: u32, incarnation: u64, seq in 1..=SEQ_MAX, round: u16, payload: Vec<u8>) {
            let id = MessageId { source: Peer(source), incarnation, seq };
            let message = FloodMessage { id, round, payload: Blob(Bytes::from(payload)) };
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            prop_assert_eq!(FloodMessage::decode(Port(0), &bytes), Ok(message));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = FloodMessage::<Peer, Blob>::decode(Port(0), &bytes);
        }
    }
}
