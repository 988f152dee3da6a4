//! A network of a few dozen nodes with constant link latency, for testing the protocol without the full
//! simulator.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{Epoch, Peer, Why};
use ovid_sim::Delay;
use ovid_sim::network::{Event, Network, component};

use super::super::{Effect, HyParView};
use crate::testing::peer;
use crate::{Control, Options};

pub(super) type Overlay = HyParView<Peer>;

/// The latency between two regions, as a multiple of the latency within a region.
pub(super) const CROSS_REGION_FACTOR: u32 = 20;

/// The time to open a link or deliver a message.
pub(super) const LATENCY: Duration = Duration::from_millis(1);

/// An item in the simulated network. `Connect` and `Down` are local events. A node sends them to itself, so
/// that partitions do not drop them.
pub(super) enum Packet {
    Connect(usize),
    Down(usize, Epoch, Why),
    Message(Epoch, Control<Peer>),
    Post(Control<Peer>),
}

pub(super) struct Net {
    pub(super) sim: Network<Overlay, Packet>,
    /// The region of each node. Latency between regions is [`CROSS_REGION_FACTOR`] times that within a
    /// region.
    pub(super) region: Vec<u8>,
    /// For each node, the neighbours that its upper layer has been told about.
    pub(super) notified: Vec<SortedSet<Peer>>,
    pub(super) sent: u64,
    options: Options,
    /// The links that a node has closed but for which it has not yet received `Down`, as (closing node, peer,
    /// epoch).
    closing: VecDeque<(usize, usize, Epoch)>,
    /// Closed links, each with the node that closed it.
    closed: SortedSet<(Epoch, usize)>,
}

impl Net {
    pub(super) fn new(count: usize, options: Options, seed: u64) -> Self {
        let mut sim = Network::new(seed, Delay::Fixed(LATENCY), Overlay::deadline);
        for id in 0..count {
            sim.start(id, HyParView::new(peer(id), options.clone(), seed * 1_000_003 + id as u64));
        }
        let (region, notified) = (vec![0; count], vec![SortedSet::new(); count]);
        let (closing, closed) = Default::default();
        let mut net = Self { sim, region, notified, sent: 0, options, closing, closed };
        (0..count).for_each(|id| net.act(id, Overlay::start));
        net
    }

    /// Builds an overlay in which the nodes join through node 0 one after the other, then simulates it for
    /// the duration `run`.
    pub(super) fn joined(count: usize, options: Options, seed: u64, run: Duration) -> Self {
        let mut net = Self::new(count, options, seed);
        for id in 1..count {
            net.act(id, |node, now| node.join(now, Peer(0)));
            net.run(LATENCY * 5);
        }
        net.run(run);
        net
    }

    /// Calls `act` on a node, checks the node's views and applies its effects.
    pub(super) fn act(&mut self, id: usize, act: impl FnOnce(&mut Overlay, Time)) {
        let Some(now) = self.sim.get(id).map(|_| self.sim.now) else { return };
        let node = self.sim.node_mut(id);
        act(node, now);
        let effects: Vec<Effect<Peer>> = node.take_effects().collect();
        check_views(node, &self.options);
        for effect in effects {
            self.carry_out(id, effect);
        }
    }

    fn latency(&self, one: usize, other: usize) -> Duration {
        if self.region[one] == self.region[other] { LATENCY } else { LATENCY * CROSS_REGION_FACTOR }
    }

    fn send(&mut self, from: usize, to: usize, packet: Packet) {
        self.sent += 1;
        self.sim.send_after(self.latency(from, to), from, to, packet);
    }

    /// Removes a link. The peer notices one link latency later.
    fn unlink(&mut self, id: usize, other: usize, why: Why) -> Option<Epoch> {
        let epoch = self.sim.unlink(id, other)?;
        self.sim.send_after(self.latency(id, other), other, other, Packet::Down(id, epoch, why));
        Some(epoch)
    }

    fn carry_out(&mut self, id: usize, effect: Effect<Peer>) {
        match effect {
            Effect::Link(to) => {
                self.sim.send_after(self.latency(id, to.index()), id, id, Packet::Connect(to.index()));
            }
            Effect::Unlink(to) => {
                if let Some(epoch) = self.unlink(id, to.index(), Why::Closed) {
                    self.closed.insert((epoch, id));
                    self.closing.push_back((id, to.index(), epoch));
                }
            }
            Effect::Send(to, control) => {
                if let Some(epoch) = self.sim.epoch(id, to.index()) {
                    self.send(id, to.index(), Packet::Message(epoch, control));
                }
            }
            Effect::Post(to, control) => self.send(id, to.index(), Packet::Post(control)),
            Effect::Up(peer) => assert!(self.notified[id].insert(peer), "{id} was notified of {peer} twice"),
            Effect::Down(peer, _) => assert!(self.notified[id].remove(&peer), "{id} had no neighbour {peer}"),
        }
    }

    fn deliver(&mut self, from: usize, id: usize, packet: Packet) {
        match packet {
            Packet::Connect(other) if self.sim.epoch(id, other).is_some() => {}
            Packet::Connect(other) if !self.sim.reaches(id, other) => {
                self.deliver(id, id, Packet::Down(other, Epoch(0), Why::Unreachable));
            }
            Packet::Connect(other) => {
                let epoch = self.sim.link(id, other).expect("a node does not dial itself");
                self.act(id, |node, now| node.link_up(now, peer(other), epoch));
                self.act(other, |node, now| node.link_up(now, peer(id), epoch));
            }
            Packet::Down(other, epoch, why) => {
                self.act(id, |node, now| node.link_down(now, peer(other), epoch, why));
            }
            // Messages to the end that closed the link are lost. Messages to the other end still arrive.
            Packet::Message(epoch, _) if self.closed.contains(&(epoch, id)) => {}
            Packet::Message(_, control) => self.act(id, |node, now| node.received(now, peer(from), control)),
            Packet::Post(control) => self.act(id, |node, now| node.received_one_shot(now, control)),
        }
    }

    /// Advances the clock and handles all events.
    pub(super) fn run(&mut self, time: Duration) {
        let end = self.sim.now + time;
        loop {
            while let Some((id, other, epoch)) = self.closing.pop_front() {
                self.deliver(id, id, Packet::Down(other, epoch, Why::Closed));
            }
            match self.sim.next_event(end) {
                Some(Event::Packet { from, to, packet }) => self.deliver(from, to, packet),
                Some(Event::Timeout(id)) => self.act(id, |node, now| {
                    node.timeout(now);
                    assert!(node.deadline() > Some(now), "node {id} did not advance its deadline");
                }),
                None => return,
            }
        }
    }

    /// Crashes a node. Its neighbours see their links break.
    pub(super) fn kill(&mut self, id: usize) {
        self.sim.kill(id);
        self.notified[id].clear();
        for other in self.sim.neighbours(id) {
            self.unlink(id, other, Why::Broken);
        }
    }

    /// Restarts a crashed node with empty state.
    pub(super) fn restart(&mut self, id: usize, contact: Peer) {
        if self.sim.get(id).is_none() {
            let node = HyParView::new(peer(id), self.options.clone(), self.sim.rng.number());
            self.sim.start(id, node);
            self.act(id, |node, now| node.join(now, contact));
        }
    }

    /// Crashes `count` random nodes.
    pub(super) fn kill_some(&mut self, count: usize) {
        let mut ids = self.alive();
        self.sim.rng.shuffle(&mut ids);
        ids.iter().take(count).for_each(|id| self.kill(*id));
    }

    pub(super) fn alive(&self) -> Vec<usize> {
        self.sim.nodes().map(|(id, _)| id).collect()
    }

    /// The sizes of the connected components, largest first. Only symmetric links count.
    pub(super) fn components(&self) -> Vec<usize> {
        let mutual =
            |id| self.sim.node(id).active().map(Peer::index).filter(move |other| self.has(*other, id));
        let (mut left, mut components) = (self.alive(), Vec::new());
        while let Some(&first) = left.first() {
            let part = component(first, mutual);
            left.retain(|id| !part.contains(id));
            components.push(part.len());
        }
        components.sort_unstable_by_key(|part| std::cmp::Reverse(*part));
        components
    }

    /// The number of cross-region links and the total number of links. Each link is counted at both ends.
    pub(super) fn measure(&self) -> (usize, usize) {
        (
            self.edges().filter(|&(id, other)| self.region[id] != self.region[other]).count(),
            self.edges().count(),
        )
    }

    /// The number of asymmetric links, where A has B in its active view but B does not have A.
    pub(super) fn asymmetric_links(&self) -> usize {
        self.edges().filter(|&(id, other)| !self.has(other, id)).count()
    }

    /// Every (node, neighbour) pair in the active views.
    fn edges(&self) -> impl Iterator<Item = (usize, usize)> {
        self.sim.nodes().flat_map(|(id, node)| node.active().map(move |other| (id, other.index())))
    }

    fn has(&self, id: usize, neighbour: usize) -> bool {
        self.sim.get(id).is_some_and(|node| node.active().any(|other| other.index() == neighbour))
    }
}

/// Checks the invariants of a node's views.
pub(super) fn check_views(node: &Overlay, options: &Options) {
    let (active, passive): (Vec<Peer>, Vec<Peer>) = (node.active().collect(), node.passive().collect());
    assert!(active.len() <= options.active_size, "{active:?}");
    assert!(passive.len() <= options.passive_size, "{passive:?}");
    let mut all: Vec<Peer> = active.iter().chain(&passive).copied().collect();
    let count = all.len();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), count, "active {active:?}, passive {passive:?}");
    assert!(!all.contains(&node.me()), "the node is in its own view");
}
