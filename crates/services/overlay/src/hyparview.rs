//! The `HyParView` membership protocol: each node keeps a few neighbours, and together they form a connected
//! graph.
//!
//! **Problem.** Every node must stay reachable, even immediately after most nodes have failed. Each node has
//! only a few links, and no node knows the full membership.
//!
//! **State.** A small *active view* holds the neighbours, each with a link that both ends keep open. A larger
//! *passive view* holds candidates to replace failed neighbours. As an extension to the paper, the *memory*
//! holds ids evicted from the passive view, as a fallback for a node that becomes isolated.
//!
//! **Messages.** See [`Control`]. A new node sends `JOIN`. `FORWARDJOIN` announces the node on random walks,
//! each of which ends with a `JOINREPLY`. `NEIGHBOUR` asks a node to replace a lost neighbour, `DISCONNECT`
//! removes a neighbour, and `SHUFFLE` refreshes the passive views.
//!
//! **Invariants.**
//! - The active view has at most `active_size` entries and the passive view at most `passive_size`. The views
//!   are disjoint, have no duplicates, and never contain the node itself.
//! - A peer becomes a neighbour ([`Effect::Up`]) only after a handshake on an open link, and stops being a
//!   neighbour when that link goes down.
//! - Each request to become a neighbour has its own link and deadline. Requests to fill free slots in the
//!   active view never outnumber the free slots.
//! - Each message causes a bounded amount of work: surplus ids in a shuffle are ignored, and the TTL of a
//!   random walk is capped at the configured length.
//!
//! **Source.** Leitão, Pereira and Rodrigues, "`HyParView`: a membership protocol for reliable gossip-based
//! broadcast", DSN 2007, Section 4 and Algorithm 1.
//!
//! **Differences from the paper.**
//! - Requests are acknowledged and tracked.
//! - If the passive view is too small for a full `SHUFFLEREPLY`, neighbours fill it up.
//! - The link to a removed neighbour is *drained*: messages that the neighbour sent before it received the
//!   `DISCONNECT` still reach the upper layer (the protocol that runs on top of this one). That layer learns
//!   of the removal when the link closes.
//! - The paper has neither the memory nor the merging of *islands* (disconnected components of the overlay).

mod active;
mod demotion;
mod effects;
mod islands;
mod join;
mod keep_alive;
mod links;
mod memory;
mod optimise;
mod requests;
mod shuffle;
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
use self::shuffle::Shuffling;
use self::views::PeerSet;
use super::{Control, Dialect, Id, Options};

/// An action for the host (the code that drives this state machine) to perform. Effects must be applied in
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect<I> {
    /// Open a link, without retrying. The host reports the result with [`HyParView::link_up`] or
    /// [`HyParView::link_down`].
    Link(I),
    /// Close a link, or cancel the attempt to open it. Messages already sent are still delivered.
    Unlink(I),
    /// Send a message over an open link.
    Send(I, Control<I>),
    /// Send a one-shot message, without a link.
    Post(I, Control<I>),
    /// Notify the upper layer of a new neighbour.
    Up(I),
    /// Notify the upper layer that a node is no longer a neighbour.
    Down(I, Reason),
}

/// Why a node is no longer a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The link went down.
    Lost(Why),
    /// The neighbour sent nothing within the keep-alive timeout.
    Silent,
    /// One end dropped the other to make room for a new neighbour. The peer is alive and moves to the passive
    /// view.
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

/// One node's membership state.
///
/// The field order is tuned for simulations with many thousands of nodes, where every access is a cache miss.
/// The fields that each hop of a random walk reads come first, followed by those that only the last hop
/// reads. Most cache lines that hold these fields also hold a field that [`HyParView::deadline`] reads, so
/// one call to `deadline` loads those lines together.
#[derive(Debug)]
#[repr(C)]
pub struct HyParView<I> {
    rng: Rng,
    effects: Effects<I>,
    /// The time at which the current backoff between neighbour requests ends.
    requests_at: Time,
    /// The time of the next shuffle.
    shuffle_at: Time,
    /// Links to nodes that are not neighbours: connecting, closing, or with a request pending.
    links: Links<I>,
    options: Arc<Options>,
    active: Active<I>,
    passive: PeerSet<I>,
    /// Set if X-BOT, which replaces slow links with faster ones, is enabled.
    optimising: Option<Box<Optimising<I>>>,
    /// The time at which to send the next keep-alives and check for silent neighbours.
    keep_alive_at: Time,
    /// The ids evicted from the passive view, and the ids of some unreachable nodes. A new id replaces a
    /// random entry, so some old ids survive for a long time. After a partition, the survivors may include
    /// nodes on the other side.
    memory: Memory<I>,
    me: I,
    /// True between `start` and `leave`. While it is false, the node ignores its peers.
    running: bool,
    shuffling: Shuffling<I>,
    requests: Requests<I>,
    /// Set if island detection is enabled.
    islands: Option<Box<Islands<I>>>,
    counts: Counts,
}

/// The deadline of a timer that is not set.
const NEVER: Time = Time::from_nanos(u64::MAX);

/// Counters reported in the node's status. They wrap on overflow.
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
    /// Creates node `me` with empty views. `seed` seeds its random number generator.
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

    /// Takes all pending effects, in order.
    #[inline]
    pub(crate) fn take_effects(&mut self) -> impl Iterator<Item = Effect<I>> + use<I> {
        std::mem::take(&mut self.effects).into_iter()
    }

    /// The name and value of each counter, modulo 2^32.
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

    /// Starts answering peers and shuffling. The node stays isolated until it joins an overlay or another
    /// node joins through it.
    pub fn start(&mut self, now: Time) {
        if !self.running {
            self.running = true;
            self.start_shuffling(now);
            self.start_keep_alives(now);
            self.start_optimising(now);
        }
    }

    /// Leaves the overlay: disconnects from all neighbours and ignores peers until the node joins again.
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

    /// Reports that a link is up, whichever end opened it.
    pub fn link_up(&mut self, now: Time, peer: I, epoch: Epoch) {
        if !self.running || peer == self.me {
            self.effects.push_back(Effect::Unlink(peer));
            return;
        }
        // A new link supersedes any older link to the same peer.
        if let Some(index) = self.neighbour(peer) {
            self.lose(now, index, Reason::Lost(Why::Broken));
        } else if let Some(index) = self.links.find(peer)
            && !matches!(self.links[index].stage, Stage::Connecting(_))
        {
            self.on_link_down(now, index, Why::Broken);
        }
        if let Some(index) = self.links.find(peer)
            && let Stage::Connecting(kind) = self.links[index].stage
        {
            return self.send_request(now, index, epoch, kind);
        }
        self.make_room_for_a_link();
        self.links.push(Link { peer, epoch, stage: Stage::Incoming, deadline: now + self.options.timeout });
    }

    /// Reports that a link went down or could not be opened.
    pub fn link_down(&mut self, now: Time, peer: I, epoch: Epoch, why: Why) {
        if let Some(index) = self.neighbour(peer) {
            // Ignore the closing of an older link to the same peer.
            if self.active.states()[index].epoch == epoch {
                self.lose(now, index, Reason::Lost(why));
            }
        } else if let Some(index) = self.links.find(peer) {
            let link = self.links[index];
            let is_current = match link.stage {
                // A link that is still connecting has no epoch to compare yet. It also cannot have been
                // closed, so `Closed` must refer to an older link.
                Stage::Connecting(_) => why != Why::Closed,
                _ => link.epoch == epoch,
            };
            if is_current {
                self.on_link_down(now, index, why);
            }
        }
    }

    /// Handles a control message received over a link.
    pub fn received(&mut self, now: Time, from: I, control: Control<I>) {
        if let Some(index) = self.neighbour(from) {
            if !self.options.keep_alive.is_zero() {
                self.active.states_mut()[index].last_received = now;
            }
            self.received_from_neighbour(now, index, control);
        } else if let Control::ShuffleReply { number, ids } = control {
            self.on_shuffle_reply(now, number, &ids);
        } else if let Some(index) = self.links.find(from) {
            self.received_on_link(now, index, control);
        } else {
            self.ignore();
        }
    }

    /// Handles a one-shot message: a message that was sent without a link.
    pub(crate) fn received_one_shot(&mut self, now: Time, control: Control<I>) {
        match control {
            Control::ShuffleReply { number, ids } => self.on_shuffle_reply(now, number, &ids),
            Control::Probe { origin, island } => self.on_probe(now, origin, island),
            _ => self.ignore(),
        }
    }

    /// Called when a message for the upper layer arrives. Notes that the sender is alive, and returns whether
    /// to deliver the message. It is delivered only if the sender is a neighbour, or a former neighbour whose
    /// link is still draining.
    #[must_use]
    pub(crate) fn accept_payload(&mut self, now: Time, from: I) -> bool {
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

    /// Called when the upper layer wants to send a message. Returns whether the receiver is a neighbour,
    /// because only then may the message be sent. If so, notes the send time.
    #[must_use]
    pub(crate) fn may_send(&mut self, now: Time, to: I) -> bool {
        let Some(index) = self.neighbour(to) else { return false };
        if !self.options.keep_alive.is_zero() {
            self.active.states_mut()[index].last_sent = now;
        }
        true
    }

    /// Runs all timers that have expired.
    pub fn timeout(&mut self, now: Time) {
        self.extend_deadlines_after_pause(now);
        while let Some(index) = self.links.due(now) {
            self.on_link_timeout(now, index);
        }
        if self.requests_at <= now {
            self.end_backoff(now);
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

    /// The time at which to call [`HyParView::timeout`] next.
    pub fn deadline(&self) -> Option<Time> {
        let due = self.links.deadline().min(self.requests_at).min(self.shuffle_at);
        let due = due.min(self.keep_alive_at).min(self.optimising_due());
        (due != NEVER).then_some(due)
    }

    fn received_from_neighbour(&mut self, now: Time, index: usize, control: Control<I>) {
        let from = self.active.peers()[index];
        match control {
            Control::ForwardJoin { joiner, ttl } => self.on_forward_join(now, from, joiner, ttl),
            Control::Shuffle { origin, number, ttl, ids } => {
                self.on_shuffle(now, from, origin, number, ttl, ids);
            }
            Control::ShuffleReply { number, ids } => self.on_shuffle_reply(now, number, &ids),
            Control::Disconnect | Control::NeighbourReply { accept: false } => self.on_disconnect(now, index),
            // The two nodes sent each other requests at the same time and are already neighbours. This reply
            // only confirms that.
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
            // The two nodes dropped each other at the same time, so there is nothing left to drain.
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

    /// Handles a message that only a neighbour may send, from a node that is not a neighbour. Replies with
    /// `DISCONNECT`, so that the sender corrects its active view.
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

    /// Picks a random neighbour that is not in `others`.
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

    /// Sends a message to a neighbour and records the send time.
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
