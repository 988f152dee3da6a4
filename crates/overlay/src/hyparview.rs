//! The membership protocol: each node keeps a few neighbours, and together they form one connected graph.
//!
//! **The problem.** Every node has to be reachable over the links of a few neighbours each, even right after most
//! nodes have failed. No node knows all others.
//!
//! **The state.** A small *active view* holds the neighbours, each with a link that both ends keep open. A larger
//! *passive view* holds the ids of other nodes, which replace lost neighbours. Beyond the paper, a *memory* holds ids
//! that had no room in the passive view, for a node that becomes isolated.
//!
//! **The messages** are those of [`Control`]. A joining node sends `JOIN`. It is announced on a random walk by
//! `FORWARDJOIN`, which ends with a `JOINREPLY`. `NEIGHBOUR` asks for a replacement of a lost neighbour, `DISCONNECT`
//! removes a neighbour, and `SHUFFLE` refreshes the passive views.
//!
//! **The invariants.**
//! - The active view has at most `active_size` entries, the passive view at most `passive_size`. No node is in both
//!   views or twice in one, and no node is in its own views.
//! - A node becomes a neighbour only after an answer on a link that is up ([`Effect::Up`]), and stays one no longer
//!   than that link.
//! - Each request has a link and a deadline of its own. There are never more requests for free places than free
//!   places.
//! - The effects of each message are bounded: surplus ids in a shuffle are ignored, and walks are no longer than
//!   configured.
//!
//! **The source.** Leitão, Pereira and Rodrigues, "`HyParView`: a membership protocol for reliable gossip-based
//! broadcast", DSN 2007, Section 4 and Algorithm 1. **Differences:**
//! - Requests are answered and tracked.
//! - The link to a removed neighbour is *drained*: messages that it sent before it got the `DISCONNECT` still reach
//!   the layer. The layer is notified of the removal when the link is closed.
//! - There is a memory, and islands find each other.

mod active;
mod demotion;
mod effects;
mod islands;
mod joining;
mod keep_alive;
mod links;
mod memory;
mod optimise;
mod requests;
mod shuffling;
mod views;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Epoch, Why};

use self::active::Active;
use self::effects::Effects;
use self::islands::Islands;
use self::links::{Link, Links, RequestKind, Stage};
use self::memory::Memory;
use self::optimise::Optimising;
use self::requests::Requests;
use self::shuffling::Shuffling;
use self::views::PeerSet;
use super::{Control, Dialect, Id, Options};

/// An effect of the membership. Effects are carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<I> {
    /// Open a link, without further attempts. [`HyParView::link_up`] or [`HyParView::link_down`] follows.
    Link(I),
    /// Close a link or stop opening it. Messages sent before still arrive.
    Unlink(I),
    /// Send over a link that is up.
    Send(I, Control<I>),
    /// Send a one-shot message, without a link.
    Post(I, Control<I>),
    /// Notify the layer of a new neighbour.
    Up(I),
    /// Notify the layer that a node is no longer a neighbour.
    Down(I, Reason),
}

/// The reason why a node is no longer a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Its link went down.
    Lost(Why),
    /// It sent nothing for too long.
    Silent,
    /// One of the two ends has removed it in favour of another neighbour. It is alive, and moves to the passive view.
    Demoted,
    /// This node has left the overlay.
    Left,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(why) => why.fmt(f),
            Self::Silent => f.write_str("silent"),
            Self::Demoted => f.write_str("demoted"),
            Self::Left => f.write_str("left"),
        }
    }
}

/// The views of one node.
///
/// A simulation may hold many thousands of nodes, so that each cache line has to come from main memory. Therefore the
/// order of the fields matters: first those that each step of a random walk reads, then those that the end of a walk
/// reads. Most of these cache lines also hold a field that [`HyParView::deadline`] reads. A call of `deadline` thus
/// fetches all of them at once.
#[derive(Debug)]
#[repr(C)]
pub struct HyParView<I> {
    rng: Rng,
    effects: Effects<I>,
    /// The time of the next request, after a pause.
    requests_at: Time,
    /// The time of the next shuffle.
    shuffle_at: Time,
    /// All links to nodes that are not neighbours: those that are being opened or closed, and those with an open
    /// request.
    links: Links<I>,
    options: Arc<Options>,
    active: Active<I>,
    passive: PeerSet<I>,
    /// Set if slow links are replaced by faster ones.
    optimising: Option<Box<Optimising<I>>>,
    /// The time at which neighbours are next checked for silence, and keep-alives are sent.
    keep_alive_at: Time,
    /// Ids that had no room in the passive view, the latest included, and some nodes that could not be reached. Some
    /// old ids stay for long; this helps after a partition, when nodes of the other side are among them.
    memory: Memory<I>,
    me: I,
    /// Set between `start` and `leave`. Otherwise the node answers no other.
    running: bool,
    shuffling: Shuffling<I>,
    requests: Requests<I>,
    /// Set if the node looks for other islands.
    islands: Option<Box<Islands<I>>>,
    counts: Counts,
}

/// The time of an event that never becomes due.
const NEVER: Time = Time::from_nanos(u64::MAX);

/// The counters for the status. Each wraps around.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    joins: u32,
    requests: u32,
    accepted: u32,
    declined: u32,
    failed: u32,
    shuffles: u32,
    demoted: u32,
    exchanged: u32,
    lost: u32,
    ignored: u32,
}

impl<I: Id> HyParView<I> {
    /// A node with the id `me`, whose random numbers come from `seed`. It knows no other nodes.
    pub fn new(me: I, options: impl Into<Arc<Options>>, seed: u64) -> Self {
        let options = options.into();
        Self {
            me,
            rng: Rng::new(seed),
            running: false,
            active: Active::new(),
            passive: PeerSet::new(options.passive_size),
            memory: Memory::new(options.memory_size),
            links: Links::default(),
            requests: Requests::default(),
            shuffling: Shuffling::default(),
            requests_at: NEVER,
            shuffle_at: NEVER,
            keep_alive_at: NEVER,
            islands: None,
            optimising: None,
            counts: Counts::default(),
            effects: Effects::default(),
            options,
        }
    }

    pub fn me(&self) -> I {
        self.me
    }

    /// The active view, in no particular order.
    pub fn active(&self) -> impl Iterator<Item = I> {
        self.active.peers().iter().copied()
    }

    /// Whether a node is in the active view.
    pub fn is_active(&self, peer: I) -> bool {
        self.neighbour(peer).is_some()
    }

    /// The passive view, in no particular order.
    pub fn passive(&self) -> impl Iterator<Item = I> {
        self.passive.ids().iter().copied()
    }

    /// Takes all effects, in order.
    #[inline]
    pub fn take_effects(&mut self) -> impl Iterator<Item = Effect<I>> + use<I> {
        std::mem::take(&mut self.effects).into_iter()
    }

    /// Names and values of the counters since the start, modulo 2^32.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let counts = &self.counts;
        [
            ("joins", counts.joins),
            ("requests", counts.requests),
            ("requests_accepted", counts.accepted),
            ("requests_declined", counts.declined),
            ("requests_failed", counts.failed),
            ("shuffles", counts.shuffles),
            ("neighbours_demoted", counts.demoted),
            ("neighbours_exchanged", counts.exchanged),
            ("neighbours_lost", counts.lost),
            ("control_ignored", counts.ignored),
        ]
        .map(|(name, value)| (name, u64::from(value)))
        .into()
    }

    /// Starts the node: it answers others, and shuffles. It is isolated until it joins another node or another one
    /// joins it.
    pub fn start(&mut self, now: Time) {
        if !self.running {
            self.running = true;
            self.start_shuffling(now);
            self.start_keep_alives(now);
            self.start_optimising(now);
        }
    }

    /// Leaves the overlay: disconnects from all neighbours, and answers no other node until it joins again.
    pub fn leave(&mut self, _now: Time) {
        while !self.active.is_empty() {
            let (peer, _) = self.active.remove(0);
            self.send(peer, Control::Disconnect);
            self.effects.extend([Effect::Down(peer, Reason::Left), Effect::Unlink(peer)]);
            self.add_passive(peer, false);
        }
        while let Some(link) = self.links.pop() {
            if link.stage == Stage::Draining {
                self.effects.push_back(Effect::Down(link.peer, Reason::Left));
            }
            self.effects.push_back(Effect::Unlink(link.peer));
        }
        self.running = false;
        self.requests = Requests::default();
        self.shuffling = Shuffling::default();
        (self.requests_at, self.shuffle_at, self.keep_alive_at) = (NEVER, NEVER, NEVER);
        self.islands = None;
        self.optimising = None;
    }

    /// A link is up. This node has asked for it, or the peer has opened it.
    pub fn link_up(&mut self, now: Time, peer: I, epoch: Epoch) {
        if !self.running || peer == self.me {
            self.effects.push_back(Effect::Unlink(peer));
            return;
        }
        // There is a new link, so everything on an older one is over.
        if let Some(index) = self.neighbour(peer) {
            self.lose(now, index, Reason::Lost(Why::Broken));
        } else if let Some(index) = self.links.find(peer)
            && !matches!(self.links[index].stage, Stage::Connecting(_))
        {
            self.link_is_down(now, index, Why::Broken);
        }
        if let Some(index) = self.links.find(peer)
            && let Stage::Connecting(kind) = self.links[index].stage
        {
            return self.send_request(now, index, epoch, kind);
        }
        self.make_room_for_a_link();
        self.links.push(Link { peer, epoch, stage: Stage::Incoming, deadline: now + self.options.timeout });
    }

    /// A link is down, or could not be opened.
    pub fn link_down(&mut self, now: Time, peer: I, epoch: Epoch, why: Why) {
        if let Some(index) = self.neighbour(peer) {
            // The end of an older link says nothing about this one.
            if self.active.states()[index].epoch == epoch {
                self.lose(now, index, Reason::Lost(why));
            }
        } else if let Some(index) = self.links.find(peer) {
            let link = self.links[index];
            let about_it = match link.stage {
                // A link that is being opened has no epoch yet. `Closed` then refers to an older link.
                Stage::Connecting(_) => why != Why::Closed,
                _ => link.epoch == epoch,
            };
            if about_it {
                self.link_is_down(now, index, why);
            }
        }
    }

    /// A message has arrived over a link.
    pub fn received(&mut self, now: Time, from: I, control: Control<I>) {
        if let Some(index) = self.neighbour(from) {
            if !self.options.keep_alive.is_zero() {
                self.active.states_mut()[index].last_received = now;
            }
            self.received_of_neighbour(now, index, control);
        } else if let Control::ShuffleReply { number, ids } = control {
            self.on_shuffle_reply(now, number, &ids);
        } else if let Some(index) = self.links.find(from) {
            self.received_on_link(now, index, control);
        } else {
            self.ignore();
        }
    }

    /// A one-shot message has arrived.
    pub fn received_one_shot(&mut self, now: Time, control: Control<I>) {
        match control {
            Control::ShuffleReply { number, ids } => self.on_shuffle_reply(now, number, &ids),
            Control::Probe { origin, island } => self.on_probe(now, origin, island),
            _ => self.ignore(),
        }
    }

    /// A message for the layer has arrived over a link. Returns whether to pass it on: the sender is a neighbour, or
    /// was removed just now and may not know yet.
    #[must_use]
    pub fn accept_payload(&mut self, now: Time, from: I) -> bool {
        if let Some(index) = self.neighbour(from) {
            if !self.options.keep_alive.is_zero() {
                self.active.states_mut()[index].last_received = now;
            }
            return true;
        }
        let Some(index) = self.links.find(from) else {
            self.ignore();
            return false;
        };
        if self.links[index].stage == Stage::Draining {
            return true;
        }
        self.reject_non_neighbour(now, index);
        false
    }

    /// The layer wants to send a message. Returns whether it may: the receiver has to be a neighbour.
    #[must_use]
    pub fn may_send(&mut self, now: Time, to: I) -> bool {
        let Some(index) = self.neighbour(to) else { return false };
        if !self.options.keep_alive.is_zero() {
            self.active.states_mut()[index].last_sent = now;
        }
        true
    }

    /// Does everything that is due.
    pub fn timeout(&mut self, now: Time) {
        self.extend_deadlines_after_pause(now);
        while let Some(index) = self.links.due(now) {
            self.link_is_late(now, index);
        }
        if self.requests_at <= now {
            self.end_pause(now);
        }
        if self.shuffle_at <= now {
            self.shuffle(now);
        }
        if self.keep_alive_at <= now {
            self.send_keep_alives(now);
        }
        if self.optimising_due() <= now {
            self.optimise(now);
        }
    }

    /// The time at which [`HyParView::timeout`] has to be called.
    pub fn deadline(&self) -> Option<Time> {
        let due = self.links.deadline().min(self.requests_at).min(self.shuffle_at);
        let due = due.min(self.keep_alive_at).min(self.optimising_due());
        (due != NEVER).then_some(due)
    }

    fn received_of_neighbour(&mut self, now: Time, index: usize, control: Control<I>) {
        let from = self.active.peers()[index];
        match control {
            Control::ForwardJoin { joiner, ttl } => self.on_forward_join(now, from, joiner, ttl),
            Control::Shuffle { origin, number, ttl, ids } => {
                self.on_shuffle(now, from, origin, number, ttl, ids);
            }
            Control::ShuffleReply { number, ids } => self.on_shuffle_reply(now, number, &ids),
            Control::Disconnect | Control::NeighbourReply { accept: false } => self.on_disconnect(now, index),
            // Both nodes have asked each other at the same time. This answer only confirms the result.
            Control::NeighbourReply { accept: true } => {}
            Control::KeepAlive(island) => self.on_keep_alive(now, index, island),
            Control::Join | Control::JoinReply => self.acknowledge(from),
            Control::Neighbour { .. } => self.send(from, Control::NeighbourReply { accept: true }),
            Control::Ping { number } => self.on_ping(from, number),
            Control::Pong { number } => self.on_neighbour_pong(now, index, number),
            Control::Replace { initiator, old, limit_us } => {
                self.on_replace(now, from, initiator, old, limit_us);
            }
            Control::ReplaceReply { initiator, accept } => {
                self.on_replace_reply(now, from, initiator, accept);
            }
            Control::Probe { .. } | Control::Optimise { .. } | Control::Switch { .. } => self.ignore(),
        }
    }

    fn received_on_link(&mut self, now: Time, index: usize, control: Control<I>) {
        let link = self.links[index];
        match (link.stage, control) {
            // Both nodes have removed each other at the same time. No more messages will come.
            (Stage::Draining, Control::Disconnect) => {
                self.effects.push_back(Effect::Down(link.peer, Reason::Demoted));
                self.close(now, index);
            }
            (Stage::Draining | Stage::Closing | Stage::Connecting(_), _) => {}
            (
                Stage::Requested(RequestKind::Exchange) | Stage::Promised,
                Control::NeighbourReply { accept },
            ) => {
                self.on_exchange_reply(now, index, accept);
            }
            (Stage::Requested(RequestKind::Exchange) | Stage::Promised, Control::Disconnect) => {
                self.on_exchange_reply(now, index, false);
            }
            (Stage::Requested(RequestKind::Exchange), Control::Pong { .. }) => {
                self.on_candidate_pong(now, index);
            }
            (Stage::Incoming | Stage::Promised, Control::Ping { number }) => self.on_ping(link.peer, number),
            (Stage::Incoming, Control::Optimise { old, gain_us }) => {
                self.on_optimise(now, index, old, gain_us);
            }
            (Stage::Incoming, Control::Switch { initiator }) => self.on_switch(now, index, initiator),
            (Stage::Incoming | Stage::Requested(_), Control::Join) => self.on_join(now, index),
            (Stage::Incoming | Stage::Requested(_), Control::JoinReply) => {
                self.admit(now, index);
                self.acknowledge(link.peer);
                self.notify_up(link.peer);
            }
            (Stage::Incoming | Stage::Requested(_), Control::Neighbour { high }) => {
                self.on_neighbour_request(now, index, high);
            }
            (Stage::Requested(kind), Control::NeighbourReply { accept }) => {
                self.on_neighbour_reply(now, index, kind, accept);
            }
            (Stage::Requested(kind), Control::Disconnect) => self.on_neighbour_reply(now, index, kind, false),
            (Stage::Incoming, Control::Disconnect) => self.close(now, index),
            (_, Control::ForwardJoin { .. } | Control::Shuffle { .. } | Control::KeepAlive(_)) => {
                self.reject_non_neighbour(now, index);
            }
            _ => self.ignore(),
        }
    }

    /// A node has sent a message that only neighbours send, but is not a neighbour. It is notified by `DISCONNECT`,
    /// and then corrects its view.
    fn reject_non_neighbour(&mut self, now: Time, index: usize) {
        self.ignore();
        if self.links[index].stage == Stage::Incoming {
            self.send(self.links[index].peer, Control::Disconnect);
            self.links[index].stage = Stage::Closing;
            self.links[index].deadline = now + self.options.timeout;
        }
    }

    /// The index of a node in the active view.
    #[inline]
    fn neighbour(&self, peer: I) -> Option<usize> {
        self.active.find(peer)
    }

    /// A random neighbour that is not one of `others`.
    fn random_neighbour(&mut self, others: [I; 2]) -> Option<I> {
        let fits = |peer: &&I| !others.contains(*peer);
        let count = self.active.peers().iter().filter(fits).count();
        if count == 0 {
            return None;
        }
        let nth = self.rng.index(count);
        self.active.peers().iter().filter(fits).nth(nth).copied()
    }

    fn send(&mut self, to: I, control: Control<I>) {
        self.effects.push_back(Effect::Send(to, control));
    }

    /// Sends to a neighbour and records the time.
    fn send_to_neighbour(&mut self, now: Time, to: I, control: Control<I>) {
        if self.may_send(now, to) {
            self.send(to, control);
        }
    }

    fn ignore(&mut self) {
        self.counts.ignored = self.counts.ignored.wrapping_add(1);
    }

    fn own_dialect(&self) -> bool {
        self.options.dialect == Dialect::Own
    }
}
