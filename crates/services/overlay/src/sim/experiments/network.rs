//! A simulated overlay, set up as in the `HyParView` and Plumtree papers: latency is constant, and nodes join
//! one at a time. The overlay then runs for a number of *cycles*, in each of which every node shuffles
//! (exchanges ids with another node) once.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Peer, Session};
use ovid_sim::{Carrier, Delay, Settings, World};

use super::{Graph, Setup};
use crate::{Flood, Layer, MessageId, NoLayer, Node, Nothing, Options, Plumtree};

/// A layer that reports its deliveries and counts the messages that it sends.
pub(super) trait MeasuredLayer: Layer<Peer> {
    /// The id and hop count of the last delivered message.
    fn latest(&self) -> Option<(MessageId<Peer>, u16)> {
        None
    }

    /// How many payloads and control messages the layer has sent.
    fn sent(&self) -> Sent {
        Sent::default()
    }
}

/// Counts of sent messages. A message sent to several neighbours counts once per neighbour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) payloads: u64,
    pub(super) controls: u64,
}

impl Sent {
    /// The messages sent since `earlier`.
    pub(super) fn since(self, earlier: Self) -> Self {
        Self { payloads: self.payloads - earlier.payloads, controls: self.controls - earlier.controls }
    }
}

impl MeasuredLayer for NoLayer {}

/// The maximum number of sources that a node tracks for duplicate detection. Broadcasts do not overlap here,
/// so a few are enough.
pub(super) const SOURCES_MAX: usize = 16;

impl MeasuredLayer for Flood<Peer, Nothing> {
    fn latest(&self) -> Option<(MessageId<Peer>, u16)> {
        self.last_delivered()
    }

    fn sent(&self) -> Sent {
        Sent { payloads: self.counts().sent, controls: 0 }
    }
}

impl MeasuredLayer for Plumtree<Peer, Nothing> {
    fn latest(&self) -> Option<(MessageId<Peer>, u16)> {
        self.last_delivered()
    }

    fn sent(&self) -> Sent {
        let counts = self.counts();
        Sent {
            payloads: counts.payloads_sent,
            controls: counts.ihaves_sent + counts.grafts_sent + counts.prunes_sent,
        }
    }
}

/// The overlay and its live nodes.
pub(super) struct Network<'a, L: MeasuredLayer> {
    pub(super) setup: &'a Setup,
    /// Creates a node's layer from its id and incarnation.
    make: Box<dyn Fn(Peer, u64) -> L + 'a>,
    pub(super) world: World<Node<Peer, L>>,
    options: Arc<Options>,
    /// The experiment's own random number generator, which chooses the nodes that fail or send.
    pub(super) rng: Rng,
    live: Vec<Peer>,
    /// The number of broadcasts that each node has sent since it started.
    broadcasts: Vec<u64>,
}

/// The result of a broadcast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reached {
    /// The number of nodes that received the broadcast, including its sender.
    pub(super) nodes: u64,
    /// The number of nodes that should have received it.
    pub(super) live: u64,
    /// The last delivery hop: the length of the longest path over which the broadcast was delivered.
    pub(super) hops: u16,
}

impl Reached {
    /// The reliability: the percentage of the expected nodes that received the broadcast.
    pub(super) fn percent(self) -> f64 {
        super::samples::percent(self.nodes, self.live)
    }
}

/// The time between two joins, in units of the link latency. This is enough for a join to finish, except in
/// the rare case that the neighbours are busy.
const JOIN_UNITS: u32 = 12;
/// The timeout for a broadcast, in units of the link latency. A flood takes about ten units.
pub(super) const BROADCAST_UNITS: u32 = 60;
/// The time between checks of a broadcast's progress, in units of the link latency.
const CHECK_UNITS: u32 = 6;
/// Time advances in steps of this length. After each step, the events that the simulator has recorded for
/// checkers are discarded.
const STEP: Duration = Duration::from_millis(5);

impl<'a, L: MeasuredLayer> Network<'a, L> {
    /// Creates the nodes and joins them one at a time through node 0.
    pub(super) fn joined(setup: &'a Setup, seed: u64, make: impl Fn(Peer, u64) -> L + 'a) -> Self {
        let latency = Delay::Fixed(setup.latency);
        let settings = Settings {
            delay: latency,
            connecting: latency,
            failure_model: setup.failure_model,
            ..Settings::new(seed, Carrier::Stream)
        };
        let world = World::new(settings);
        // The world is seeded with `seed`, so this generator needs a different seed.
        let rng = Rng::new(seed ^ EXPERIMENT);
        let (make, live, broadcasts) = (Box::new(make), Vec::new(), Vec::new());
        let options = Arc::new(setup.options.clone());
        let mut network = Self { setup, make, world, options, rng, live, broadcasts };
        for number in 0..setup.nodes {
            let node = network.node(Peer(number));
            let peer = network.world.add(node);
            network.live.push(peer);
            network.broadcasts.push(0);
            if number > 0 {
                network.world.command(peer, OPERATOR, "join 0");
                network.advance(setup.latency * JOIN_UNITS);
            }
        }
        network
    }

    /// Like `joined`, but then runs as many shuffle cycles as the papers do.
    pub(super) fn shuffled(setup: &'a Setup, seed: u64, make: impl Fn(Peer, u64) -> L + 'a) -> Self {
        let mut network = Self::joined(setup, seed, make);
        network.cycles(CYCLES);
        network
    }

    /// Runs `count` shuffle cycles.
    pub(super) fn cycles(&mut self, count: u32) {
        self.advance(self.setup.options.shuffle_period * count);
    }

    /// Advances simulated time.
    pub(super) fn advance(&mut self, duration: Duration) {
        let end = self.world.now() + duration;
        while self.world.now() < end {
            self.world.run_until(end.min(self.world.now() + STEP));
            self.world.forget_happened();
        }
    }

    /// The current simulated time.
    pub(super) fn now(&self) -> Time {
        self.world.now()
    }

    /// All live nodes.
    pub(super) fn live(&self) -> &[Peer] {
        &self.live
    }

    /// A random live node.
    pub(super) fn any(&mut self) -> Option<Peer> {
        self.rng.pick(&self.live).copied()
    }

    /// Crashes `count` random nodes simultaneously and returns them.
    pub(super) fn crash(&mut self, count: usize) -> Vec<Peer> {
        let mut victims = self.live.clone();
        self.rng.shuffle(&mut victims);
        victims.truncate(count);
        for &victim in &victims {
            self.world.crash(victim);
        }
        self.live.retain(|&peer| self.world.is_alive(peer));
        victims
    }

    /// Crashes a percentage of the nodes simultaneously and returns them.
    pub(super) fn crash_percent(&mut self, percent: u64) -> Vec<Peer> {
        let count = self.live.len() as u64 * percent / 100;
        self.crash(usize::try_from(count).expect("the count is at most the number of nodes"))
    }

    /// Restarts crashed nodes, each with a random live node as its only contact.
    pub(super) fn restart(&mut self, peers: &[Peer]) {
        for &peer in peers {
            let contact = self.any();
            let node = self.node(peer);
            self.world.restart(peer, node);
            self.broadcasts[peer.index()] = 0;
            if let Some(contact) = contact {
                self.world.command(peer, OPERATOR, &format!("join {contact}"));
            }
        }
        self.live.extend_from_slice(peers);
    }

    fn node(&self, peer: Peer) -> Node<Peer, L> {
        let seed = self.world.seed_for(peer);
        // A node that is still being added has no crash count in the world yet.
        let known = peer.index() < self.broadcasts.len();
        let incarnation = if known { u64::from(self.world.crashes_of(peer)) } else { 0 };
        Node::new(peer, Arc::clone(&self.options), seed, (self.make)(peer, incarnation))
    }

    /// The graph of the live nodes' active views. The nodes are renumbered.
    pub(super) fn graph(&self) -> Graph {
        let mut numbers = vec![None; self.broadcasts.len()];
        for (number, &peer) in (0u32..).zip(&self.live) {
            numbers[peer.index()] = Some(number);
        }
        let neighbours = |peer: Peer| {
            let active = self.world.agent(peer).into_iter().flat_map(|node| node.membership().active());
            active.filter_map(|other| numbers[other.index()]).collect::<Vec<u32>>()
        };
        Graph::new(self.live.iter().map(|&peer| neighbours(peer)))
    }

    /// For each live node, the number of passive views that contain it.
    pub(super) fn passive_in_degrees(&self) -> Vec<u32> {
        let mut degrees = vec![0; self.broadcasts.len()];
        for &peer in &self.live {
            for other in self.world.agent(peer).into_iter().flat_map(|node| node.membership().passive()) {
                degrees[other.index()] += 1;
            }
        }
        self.live.iter().map(|peer| degrees[peer.index()]).collect()
    }

    /// Sends a broadcast from one node, and returns its id.
    pub(super) fn send(&mut self, source: Peer) -> MessageId<Peer> {
        self.world.command(source, OPERATOR, "broadcast");
        self.broadcasts[source.index()] += 1;
        let seq = self.broadcasts[source.index()];
        MessageId { source, incarnation: u64::from(self.world.crashes_of(source)), seq }
    }

    /// Counts the nodes in `among` whose latest delivery is the broadcast `id`.
    pub(super) fn reached(&self, id: MessageId<Peer>, among: &[Peer]) -> Reached {
        let mut reached = Reached { nodes: 0, live: among.len() as u64, hops: 0 };
        for &peer in among {
            let latest = self.world.agent(peer).and_then(|node| node.layer().latest());
            let hops = match latest {
                _ if peer == id.source => Some(0),
                Some((latest, hops)) if latest == id => Some(hops),
                _ => None,
            };
            if let Some(hops) = hops {
                reached.nodes += 1;
                reached.hops = reached.hops.max(hops);
            }
        }
        reached
    }

    /// Sends a broadcast and runs until all live nodes have received it or `BROADCAST_UNITS` have passed.
    pub(super) fn broadcast(&mut self, source: Peer) -> Reached {
        let live = self.live.clone();
        self.broadcast_among(source, &live)
    }

    /// Like `broadcast`, but counts only the nodes in `among`.
    pub(super) fn broadcast_among(&mut self, source: Peer, among: &[Peer]) -> Reached {
        let limit = self.setup.latency * BROADCAST_UNITS;
        self.broadcast_for(source, among, limit)
    }

    /// Like `broadcast_among`, but with the given timeout.
    pub(super) fn broadcast_for(&mut self, source: Peer, among: &[Peer], limit: Duration) -> Reached {
        let begin = self.now();
        let id = self.send(source);
        loop {
            // The longer the broadcast has been running, the less often it is checked.
            self.advance((self.setup.latency * CHECK_UNITS).max(self.now().since(begin) / 4));
            let reached = self.reached(id, among);
            if reached.nodes == reached.live || self.now().since(begin) >= limit {
                return reached;
            }
        }
    }

    /// The total message counts of the layers of all live nodes.
    pub(super) fn sent(&self) -> Sent {
        let layers = self.live.iter().filter_map(|&peer| Some(self.world.agent(peer)?.layer().sent()));
        layers.fold(Sent::default(), |sum, sent| Sent {
            payloads: sum.payloads + sent.payloads,
            controls: sum.controls + sent.controls,
        })
    }
}

/// Builds a shuffled overlay that broadcasts by flooding.
pub(super) fn flooding(setup: &Setup, seed: u64) -> Network<'_, Flood<Peer, Nothing>> {
    Network::shuffled(setup, seed, |me, incarnation| Flood::new(me, incarnation, SOURCES_MAX))
}

/// The number of shuffle cycles before measuring, as in the papers.
pub(super) const CYCLES: u32 = 50;
/// The client session from which the experiment sends all commands.
const OPERATOR: Session = Session(0);
const EXPERIMENT: u64 = 0x6f76_6572_6c61_7921;
