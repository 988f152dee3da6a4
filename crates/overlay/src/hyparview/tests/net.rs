//! A few dozen nodes with links of constant latency, to test the rules without the simulator.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Epoch, Peer, Why};
use ovid_sim::Delay;
use ovid_sim::network::{Event, Network, component};

use super::super::{Effect, HyParView};
use crate::testing::peer;
use crate::{Control, Options};

pub(super) type Overlay = HyParView<Peer>;

/// The latency between two towns, as a multiple of that within a town.
pub(super) const TOWNS_APART: u32 = 20;

/// The time until a link is up or a message arrives.
pub(super) const LATENCY: Duration = Duration::from_millis(1);

/// `Connect` and `Down` are events of a node's own host. The node sends them to itself, so no partition drops them.
pub(super) enum Packet {
    Connect(usize),
    Down(usize, Epoch, Why),
    Message(Epoch, Control<Peer>),
    Post(Control<Peer>),
}

pub(super) struct Net {
    pub(super) sim: Network<Overlay, Packet>,
    /// The town of each node. The latency between towns is [`TOWNS_APART`] times longer.
    pub(super) town: Vec<u8>,
    /// The neighbours of which the layer on each node was notified.
    pub(super) notified: Vec<BTreeSet<Peer>>,
    pub(super) sent: u64,
    options: Options,
    /// The ends that have closed a link and are not notified yet, each with the other end.
    closing: VecDeque<(usize, usize, Epoch)>,
    /// The closed links, with the node that has closed each.
    closed: BTreeSet<(Epoch, usize)>,
}

impl Net {
    pub(super) fn new(count: usize, options: Options, seed: u64) -> Self {
        let mut sim = Network::new(seed, Delay::Fixed(LATENCY), Overlay::deadline);
        for id in 0..count {
            sim.start(id, HyParView::new(peer(id), options.clone(), seed * 1_000_003 + id as u64));
        }
        let (town, notified) = (vec![0; count], vec![BTreeSet::new(); count]);
        let (closing, closed) = Default::default();
        let mut net = Self { sim, town, notified, sent: 0, options, closing, closed };
        (0..count).for_each(|id| net.act(id, Overlay::start));
        net
    }

    /// An overlay that all nodes have joined through node 0, one after the other, after some more time.
    pub(super) fn joined(count: usize, options: Options, seed: u64, run: Duration) -> Self {
        let mut net = Self::new(count, options, seed);
        for id in 1..count {
            net.act(id, |node, now| node.join(now, Peer(0)));
            net.run(LATENCY * 5);
        }
        net.run(run);
        net
    }

    /// Calls `act` with a node, checks its views and carries out its effects.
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
        if self.town[one] == self.town[other] { LATENCY } else { LATENCY * TOWNS_APART }
    }

    fn send(&mut self, from: usize, to: usize, packet: Packet) {
        self.sent += 1;
        self.sim.send_after(self.latency(from, to), from, to, packet);
    }

    /// Removes a link. The other end notices after the latency.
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
            // Messages to the end that closes the link are lost. Those to the other end arrive.
            Packet::Message(epoch, _) if self.closed.contains(&(epoch, id)) => {}
            Packet::Message(_, control) => self.act(id, |node, now| node.received(now, peer(from), control)),
            Packet::Post(control) => self.act(id, |node, now| node.received_one_shot(now, control)),
        }
    }

    /// Advances the time and handles all events.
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
                    assert!(node.deadline() > Some(now), "node {id} is due again at once");
                }),
                None => return,
            }
        }
    }

    /// Stops a node. The others learn of it from their links.
    pub(super) fn kill(&mut self, id: usize) {
        self.sim.kill(id);
        self.notified[id].clear();
        for other in self.sim.neighbours(id) {
            self.unlink(id, other, Why::Broken);
        }
    }

    /// Restarts a node that was stopped. It has no state from before.
    pub(super) fn revive(&mut self, id: usize, contact: Peer) {
        if self.sim.get(id).is_none() {
            let node = HyParView::new(peer(id), self.options.clone(), self.sim.rng.number());
            self.sim.start(id, node);
            self.act(id, |node, now| node.join(now, contact));
        }
    }

    /// Stops `count` random nodes.
    pub(super) fn kill_some(&mut self, count: usize) {
        let mut ids = self.alive();
        self.sim.rng.shuffle(&mut ids);
        ids.iter().take(count).for_each(|id| self.kill(*id));
    }

    pub(super) fn alive(&self) -> Vec<usize> {
        self.sim.nodes().map(|(id, _)| id).collect()
    }

    /// The sizes of the connected components, the largest first. A link counts if it is in the active views of both ends.
    pub(super) fn parts(&self) -> Vec<usize> {
        let mutual =
            |id| self.sim.node(id).active().map(Peer::index).filter(move |other| self.has(*other, id));
        let (mut left, mut parts) = (self.alive(), Vec::new());
        while let Some(&first) = left.first() {
            let part = component(first, mutual);
            left.retain(|id| !part.contains(id));
            parts.push(part.len());
        }
        parts.sort_unstable_by_key(|part| std::cmp::Reverse(*part));
        parts
    }

    /// The number of links between towns and the number of all links, both counted at each end.
    pub(super) fn measure(&self) -> (usize, usize) {
        (self.edges().filter(|&(id, other)| self.town[id] != self.town[other]).count(), self.edges().count())
    }

    /// The number of neighbours that do not have the node in their active view.
    pub(super) fn one_sided(&self) -> usize {
        self.edges().filter(|&(id, other)| !self.has(other, id)).count()
    }

    /// Each node with each entry of its active view.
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
    assert!(!all.contains(&node.me()), "itself");
}
