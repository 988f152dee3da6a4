//! A minimal reference model of `HyParView` that bypasses the simulator: an array of nodes and one message
//! queue. The model is the baseline for measuring the simulator's overhead, and shows what the paper's
//! rules alone produce.
//!
//! The model has no links, time or message loss. Messages are handled in order, and a node detects
//! immediately that the receiver of a message is dead. Source: `HyParView` (DSN 2007), Algorithm 1 and
//! Sections 4.3 to 4.5.

use std::collections::VecDeque;

use ovid_agent::rng::Rng;

use super::graph::Graph;
use crate::Options;

/// An overlay in the reference model.
#[derive(Debug)]
pub struct ReferenceModel {
    options: Options,
    rng: Rng,
    nodes: Vec<Member>,
    queue: VecDeque<Envelope>,
    /// The number of messages handled.
    pub messages: u64,
}

#[derive(Debug)]
struct Member {
    alive: bool,
    active: Vec<u32>,
    passive: Vec<u32>,
    /// The ids sent in the node's latest shuffle. When the reply arrives, they are the first to be evicted
    /// from the passive view.
    sent: Box<[u32]>,
    /// The nodes that were sent a neighbour request in this cycle.
    requested: Vec<u32>,
    /// How many of those requests are unanswered.
    waiting: usize,
}

#[derive(Debug)]
struct Envelope {
    from: u32,
    to: u32,
    message: Message,
}

#[derive(Debug)]
enum Message {
    Join,
    ForwardJoin { joiner: u32, ttl: u8 },
    JoinReply,
    Neighbour { high: bool },
    Reply { accept: bool },
    Disconnect,
    Shuffle { origin: u32, ttl: u8, ids: Box<[u32]> },
    ShuffleReply { ids: Box<[u32]> },
}

impl ReferenceModel {
    /// Creates `nodes` nodes, which join one at a time through the first.
    pub fn build(nodes: u32, options: &Options, seed: u64) -> Self {
        let rng = Rng::new(seed);
        let mut overlay =
            Self { options: options.clone(), rng, nodes: Vec::new(), queue: VecDeque::new(), messages: 0 };
        for node in 0..nodes {
            overlay.nodes.push(Member {
                alive: true,
                active: Vec::with_capacity(options.active_size),
                passive: Vec::new(),
                sent: Box::default(),
                requested: Vec::new(),
                waiting: 0,
            });
            if node > 0 {
                overlay.send(node, 0, Message::Join);
                overlay.settle();
            }
        }
        overlay
    }

    /// Runs one cycle: every live node tries to fill its active view and shuffles once.
    pub fn cycle(&mut self) {
        for node in self.live() {
            self.at(node).requested.clear();
            self.refill(node);
            self.shuffle(node);
            self.settle();
        }
    }

    /// Crashes a percentage of the nodes simultaneously. The survivors detect their dead neighbours and
    /// repair their views.
    pub(crate) fn crash(&mut self, percent: u32) {
        let mut victims: Vec<u32> = self.live();
        self.rng.shuffle(&mut victims);
        victims.truncate(victims.len() * percent as usize / 100);
        for &victim in &victims {
            self.at(victim).alive = false;
        }
        for node in self.live() {
            let mut active = std::mem::take(&mut self.at(node).active);
            active.retain(|&other| self.nodes[other as usize].alive);
            self.at(node).active = active;
            self.refill(node);
        }
        self.settle();
    }

    /// The graph of the live nodes' active views. The nodes are renumbered.
    pub(crate) fn graph(&self) -> Graph {
        let live = self.live();
        let mut numbers = vec![u32::MAX; self.nodes.len()];
        for (number, &node) in (0u32..).zip(&live) {
            numbers[node as usize] = number;
        }
        let neighbours =
            |&node: &u32| self.nodes[node as usize].active.iter().map(|&other| numbers[other as usize]);
        Graph::new(live.iter().map(|node| neighbours(node).filter(|&number| number != u32::MAX)))
    }

    fn live(&self) -> Vec<u32> {
        (0u32..).zip(&self.nodes).filter(|(_, member)| member.alive).map(|(node, _)| node).collect()
    }

    fn at(&mut self, node: u32) -> &mut Member {
        &mut self.nodes[node as usize]
    }

    fn send(&mut self, from: u32, to: u32, message: Message) {
        self.queue.push_back(Envelope { from, to, message });
    }

    fn settle(&mut self) {
        while let Some(Envelope { from, to, message }) = self.queue.pop_front() {
            self.messages += 1;
            if self.at(to).alive {
                self.handle(to, from, message);
            }
        }
    }

    fn handle(&mut self, me: u32, from: u32, message: Message) {
        match message {
            Message::Join => {
                self.accept(me, from);
                let ttl = self.options.arwl;
                for place in 0..self.at(me).active.len() {
                    let other = self.at(me).active[place];
                    if other != from {
                        self.send(me, other, Message::ForwardJoin { joiner: from, ttl });
                    }
                }
            }
            Message::ForwardJoin { joiner, ttl } => self.forward_join(me, from, joiner, ttl),
            Message::JoinReply => self.accept(me, from),
            Message::Neighbour { high } => {
                let accept = high || self.at(me).active.len() < self.options.active_size;
                if accept {
                    self.accept(me, from);
                } else {
                    self.send(me, from, Message::Reply { accept });
                }
            }
            Message::Reply { accept } => {
                let member = self.at(me);
                member.waiting = member.waiting.saturating_sub(1);
                if accept {
                    self.activate(me, from);
                }
                self.refill(me);
            }
            Message::Disconnect => {
                self.at(me).active.retain(|&other| other != from);
                self.learn(me, &[from], &[]);
                self.refill(me);
            }
            Message::Shuffle { origin, ttl, ids } => self.walk(me, from, origin, ttl, ids),
            Message::ShuffleReply { ids } => {
                let sent = std::mem::take(&mut self.at(me).sent);
                self.learn(me, &ids, &sent);
            }
        }
    }

    fn forward_join(&mut self, me: u32, from: u32, joiner: u32, ttl: u8) {
        let next = self.other_neighbour(me, &[from, joiner]);
        match next {
            Some(next) if ttl > 0 && self.at(me).active.len() > 1 => {
                if ttl == self.options.prwl {
                    self.learn(me, &[joiner], &[]);
                }
                self.send(me, next, Message::ForwardJoin { joiner, ttl: ttl - 1 });
            }
            _ if joiner != me && !self.at(me).active.contains(&joiner) => {
                self.activate(me, joiner);
                self.send(me, joiner, Message::JoinReply);
            }
            _ => {}
        }
    }

    fn shuffle(&mut self, me: u32) {
        let Some(to) = self.other_neighbour(me, &[]) else { return };
        let (k_active, k_passive, ttl) = (self.options.k_active, self.options.k_passive, self.options.arwl);
        let member = &mut self.nodes[me as usize];
        let mut ids = sample(&mut self.rng, &mut member.active, k_active);
        ids.extend(sample(&mut self.rng, &mut member.passive, k_passive));
        member.sent = ids.clone().into_boxed_slice();
        self.send(me, to, Message::Shuffle { origin: me, ttl, ids: ids.into_boxed_slice() });
    }

    fn walk(&mut self, me: u32, from: u32, origin: u32, ttl: u8, ids: Box<[u32]>) {
        if ttl > 0
            && let Some(next) = self.other_neighbour(me, &[from, origin])
        {
            return self.send(me, next, Message::Shuffle { origin, ttl: ttl - 1, ids });
        }
        let member = &mut self.nodes[me as usize];
        let reply = sample(&mut self.rng, &mut member.passive, ids.len() + 1).into_boxed_slice();
        self.learn(me, &[origin], &reply);
        self.learn(me, &ids, &reply);
        self.send(me, origin, Message::ShuffleReply { ids: reply });
    }

    /// Accepts `peer` as a neighbour and notifies it.
    fn accept(&mut self, me: u32, peer: u32) {
        self.activate(me, peer);
        self.send(me, peer, Message::Reply { accept: true });
    }

    /// Adds a node to the active view, evicting a random neighbour if the view is full.
    fn activate(&mut self, me: u32, peer: u32) {
        if peer == me || self.at(me).active.contains(&peer) {
            return;
        }
        if self.at(me).active.len() >= self.options.active_size {
            let place = self.rng.index(self.nodes[me as usize].active.len());
            let dropped = self.at(me).active.swap_remove(place);
            self.send(me, dropped, Message::Disconnect);
            self.learn(me, &[dropped], &[]);
        }
        self.at(me).passive.retain(|&other| other != peer);
        self.at(me).active.push(peer);
    }

    /// Adds `ids` to the passive view. If the view is full, it evicts an id that is listed in `first`, or
    /// else a random one.
    fn learn(&mut self, me: u32, ids: &[u32], first: &[u32]) {
        let Member { active, passive, .. } = &mut self.nodes[me as usize];
        for &id in ids {
            if id == me || active.contains(&id) || passive.contains(&id) {
                continue;
            }
            if passive.len() >= self.options.passive_size {
                let place = passive.iter().position(|id| first.contains(id));
                passive.swap_remove(place.unwrap_or_else(|| self.rng.index(passive.len())));
            }
            passive.push(id);
        }
    }

    /// Sends a neighbour request for each free slot. Dead candidates are removed from the passive view.
    fn refill(&mut self, me: u32) {
        loop {
            let Member { active, passive, requested, waiting, .. } = &mut self.nodes[me as usize];
            let candidates: Vec<u32> = passive.iter().copied().filter(|id| !requested.contains(id)).collect();
            if active.len() + *waiting >= self.options.active_size || candidates.is_empty() {
                return;
            }
            let (high, peer) = (active.is_empty(), candidates[self.rng.index(candidates.len())]);
            if self.nodes[peer as usize].alive {
                let member = self.at(me);
                member.requested.push(peer);
                member.waiting += 1;
                self.send(me, peer, Message::Neighbour { high });
            } else {
                self.at(me).passive.retain(|&other| other != peer);
            }
        }
    }

    /// A random neighbour that is not listed in `but`.
    fn other_neighbour(&mut self, me: u32, but: &[u32]) -> Option<u32> {
        let active = &self.nodes[me as usize].active;
        let fitting = active.iter().filter(|&other| !but.contains(other)).count();
        let place = self.rng.index(fitting);
        active.iter().copied().filter(|other| !but.contains(other)).nth(place)
    }
}

/// Draws up to `count` random ids. Reorders `ids`.
fn sample(rng: &mut Rng, ids: &mut [u32], count: usize) -> Vec<u32> {
    let count = count.min(ids.len());
    for place in 0..count {
        let other = place + rng.index(ids.len() - place);
        ids.swap(place, other);
    }
    ids[..count].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shuffled(nodes: u32, cycles: usize, seed: u64) -> ReferenceModel {
        let mut overlay = ReferenceModel::build(nodes, &Options::default(), seed);
        (0..cycles).for_each(|_| overlay.cycle());
        overlay
    }

    #[test]
    fn the_rules_lead_to_one_graph_of_equal_degree() {
        let overlay = shuffled(500, 20, 1);
        let graph = overlay.graph();
        assert_eq!(graph.component_sizes(), [500]);
        assert_eq!(graph.one_way(), 0, "views are symmetric once no message is in flight");
        let full = graph.in_degrees().into_iter().filter(|&degree| degree == 5).count();
        assert!(full >= 490, "{full}");
        for (me, member) in (0u32..).zip(&overlay.nodes) {
            assert!(member.passive.len() <= 30 && !member.passive.contains(&me));
            assert!(member.active.iter().all(|id| *id != me && !member.passive.contains(id)));
        }
    }

    #[test]
    fn most_survivors_stay_connected_when_most_nodes_die() {
        let mut overlay = shuffled(500, 20, 2);
        overlay.crash(80);
        let graph = overlay.graph();
        assert_eq!(graph.len(), 100);
        assert!(graph.component_sizes()[0] >= 98, "{:?}", graph.component_sizes());
    }

    #[test]
    fn the_same_seed_gives_the_same_overlay() {
        let figures = |seed| {
            let overlay = shuffled(100, 5, seed);
            (overlay.messages, overlay.graph().clustering())
        };
        assert_eq!(figures(3), figures(3));
        assert_ne!(figures(3), figures(4));
    }
}
