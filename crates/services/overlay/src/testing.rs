//! A small network for testing layers (the protocols that run on top of the membership protocol). Links come
//! up immediately, messages take one millisecond and stay in order, and the test controls the clock.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Epoch, Peer, Port, Why, Wire};
use ovid_sim::Delay;
use ovid_sim::network::{self, Event};

use super::{Layer, LayerInput, Reason, Sends};

/// A set of layers and the links between them.
pub(super) struct Network<L: Layer<Peer>> {
    pub(super) sim: network::Network<L, (Epoch, L::Msg)>,
    /// How many messages of each kind were sent.
    pub(super) sent: SortedMap<&'static str, u64>,
}

pub(super) fn peer(number: usize) -> Peer {
    Peer(u32::try_from(number).unwrap())
}

impl<L: Layer<Peer>> Network<L> {
    pub(super) fn new(count: usize, layer: impl Fn(Peer) -> L) -> Self {
        let mut sim = network::Network::new(0, Delay::Fixed(Duration::from_millis(1)), L::deadline);
        (0..count).for_each(|node| sim.start(node, layer(peer(node))));
        Self { sim, sent: SortedMap::new() }
    }

    /// Builds a random topology from the union of `cycles` random Hamiltonian cycles.
    pub(super) fn link_at_random(&mut self, cycles: usize, rng: &mut Rng) {
        let mut order: Vec<usize> = self.sim.nodes().map(|(node, _)| node).collect();
        for _ in 0..cycles {
            rng.shuffle(&mut order);
            for place in 0..order.len() {
                self.link(order[place], order[(place + 1) % order.len()]);
            }
        }
    }

    pub(super) fn link(&mut self, one: usize, other: usize) {
        if self.sim.link(one, other).is_some() {
            self.handle(one, LayerInput::LinkUp(peer(other)));
            self.handle(other, LayerInput::LinkUp(peer(one)));
        }
    }

    /// Closes a link. Messages in flight on it are lost.
    pub(super) fn unlink(&mut self, one: usize, other: usize, reason: Reason) {
        if self.sim.unlink(one, other).is_some() {
            self.handle(one, LayerInput::LinkDown(peer(other), reason));
            self.handle(other, LayerInput::LinkDown(peer(one), reason));
        }
    }

    /// Closes all of a node's links, as a crash would.
    pub(super) fn cut_off(&mut self, node: usize) {
        for other in self.sim.neighbours(node) {
            self.unlink(node, other, Reason::Lost(Why::Broken));
        }
    }

    /// Calls `act` on a layer and sends the resulting messages. Each message is encoded and decoded first, to
    /// exercise the codec.
    pub(super) fn act<R>(
        &mut self,
        node: usize,
        act: impl FnOnce(&mut L, Time, &mut Sends<Peer, L::Msg>) -> R,
    ) -> R {
        let (now, mut sends) = (self.sim.now, Sends::default());
        let result = act(self.sim.node_mut(node), now, &mut sends);
        for (to, message) in sends.drain() {
            *self.sent.entry(message.kind()).or_default() += 1;
            let Some(epoch) = self.sim.epoch(node, to.index()) else { continue };
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            let message = L::Msg::decode(Port(0), &bytes).expect("an encoded message decodes");
            self.sim.send(node, to.index(), (epoch, message));
        }
        result
    }

    /// Advances the clock, delivering messages and timeouts as they become due.
    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.sim.now + duration;
        while let Some(event) = self.sim.next_event(end) {
            match event {
                Event::Packet { from, to, packet: (epoch, message) } => {
                    if self.sim.epoch(from, to) == Some(epoch) {
                        self.handle(to, LayerInput::Message { from: peer(from), message });
                    }
                }
                Event::Timeout(node) => self.handle(node, LayerInput::Timeout),
            }
        }
    }

    fn handle(&mut self, node: usize, input: LayerInput<Peer, L::Msg>) {
        self.act(node, |layer, now, out| layer.handle(now, input, out));
    }
}
