//! Plumtree: broadcast along a spanning tree, with the remaining links as a backup.
//!
//! **Problem.** Flooding sends every message over every link, so each node receives redundant copies. A
//! spanning tree sends one copy per node, but loses a whole subtree when a node fails. Plumtree combines the
//! two. A node sends payloads over its tree links (*eager push*) and only announcements over its other links
//! (*lazy push*). If an announced message does not arrive, the link that carried the announcement joins the
//! tree.
//!
//! **State.** Whether each neighbour is eager or lazy. The ids of the messages seen so far, and a cache of
//! recent messages that neighbours can request. For each message that has been announced but not received:
//! its announcers and a timer.
//!
//! **Messages.** `GOSSIP` carries a payload. `IHAVE` carries a batch of announcements. `GRAFT` requests
//! payloads and makes a link eager at both ends. `PRUNE` makes a link lazy at both ends.
//!
//! **Invariants.** Each message is delivered once. A node forwards each message to its eager neighbours and
//! announces it to its lazy neighbours, skipping the neighbour that the message came from. Once all messages
//! on a link have arrived, both ends agree on whether the link is eager.
//!
//! Source: Leitão, Pereira and Rodrigues, "Epidemic Broadcast Trees", SRDS 2007, Algorithms 1 to 3.
//!
//! **Differences from the paper.**
//! - A *backoff* keeps links from flapping and keeps their two ends in agreement. During the backoff after a
//!   `GRAFT`, no `PRUNE` is sent on the link, and an incoming `PRUNE` is ignored because it must have crossed
//!   the `GRAFT` in flight. During the backoff after a `PRUNE`, missing messages are fetched without a
//!   `GRAFT`.
//! - When many sources send concurrently, only the messages of one of them, the *shaper*, change the tree. A
//!   [`PlumtreeOptions::shaper_hold`] of zero lets all sources change it, as in the paper.
//! - If a link is pruned because another link delivered a message first, that other link is protected from
//!   pruning for a while.
//! - If several messages go missing at the same time, only one link is made eager.
//! - A link is replaced with one on a shorter path only if several consecutive messages took too long a path
//!   ([`PlumtreeOptions::optimisation_patience`]). The paper replaces the link immediately, so each source
//!   keeps optimising the tree for itself. With 3,000 nodes, the paper's rule raised the mean hop count of
//!   the last delivery from 12.4 to 17.6 within 100 broadcasts, and the count kept rising. Requiring two
//!   consecutive messages holds it at 13.3.
//! - This path optimisation also runs when an announcement arrives after its message, because batching delays
//!   announcements.
//! - All tables are bounded.

mod cache;
mod eager;
mod lazy;
mod message;
mod missing;
mod options;

#[cfg(test)]
mod tests;

use std::time::Duration;

use ovid_agent::time::Time;

use self::cache::{Cache, Cached, Limits};
pub use self::message::PlumtreeMessage;
use self::message::RUNS_MAX;
pub(crate) use self::message::Run;
use self::missing::Missing;
pub(crate) use self::options::PlumtreeOptions;
use super::flood::broadcast_command;
use super::seen::Seen;
use super::{Id, Layer, LayerInput, MessageId, Payload, Sends};

/// One node's Plumtree state.
#[derive(Debug)]
pub(crate) struct Plumtree<I, P> {
    me: I,
    incarnation: u64,
    seq: u64,
    options: PlumtreeOptions,
    neighbours: Vec<Neighbour<I>>,
    seen: Seen<I>,
    cache: Cache<I, P>,
    missing: Missing<I>,
    /// The announcements queued for the lazy neighbours. Each is paired with the neighbour that delivered the
    /// announced messages, because that neighbour does not need the announcement.
    queue: Vec<(Option<I>, Run<I>)>,
    /// The time at which the queued announcements will be sent.
    announce_at: Option<Time>,
    /// How long to wait for an announced message before requesting it.
    first_timeout: Duration,
    /// Until this time, newly missing messages do not cause another graft.
    grafted_until: Time,
    /// The *shaper* (the source whose messages may change the tree) and the time at which that role expires.
    /// Each message from that source extends the role.
    shaper: Option<(I, Time)>,
    last: Option<(MessageId<I>, u16)>,
    /// The latest announcement that was dropped because `missing` was full.
    overflow: Option<(I, MessageId<I>)>,
    counts: PlumtreeCounts,
}

#[derive(Clone, Copy, Debug)]
struct Neighbour<I> {
    peer: I,
    eager: bool,
    /// The end of the backoff after a `PRUNE`.
    no_graft_before: Time,
    /// The end of the backoff after a `GRAFT`.
    no_prune_before: Time,
    /// The link may not be pruned before this time, because another link was pruned in its favour.
    kept_until: Time,
    /// Whether the latest new message on this link took a much longer path than an alternative. `long_before`
    /// counts how many consecutive earlier messages did too.
    long_now: bool,
    long_before: u8,
}

/// Message counters for [`Plumtree`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlumtreeCounts {
    /// `GOSSIP`s sent, counted once for each neighbour.
    pub payloads_sent: u64,
    /// Messages received for the first time.
    pub delivered: u64,
    /// Duplicate messages received.
    pub duplicates: u64,
    /// `IHAVE`s sent, regardless of the number of announcements in each.
    pub ihaves_sent: u64,
    /// Payload requests sent, whether as `Graft` or as `Fetch`.
    pub grafts_sent: u64,
    /// `PRUNE`s sent.
    pub prunes_sent: u64,
    /// Links replaced with a shorter path to the source.
    pub optimised: u64,
    /// Oversized messages, plus announcements dropped because too many messages were already missing.
    pub refused: u64,
}

/// A received broadcast that is not known to be a duplicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Arrival<I, P> {
    pub id: MessageId<I>,
    pub payload: P,
    /// Whether the message is certainly new. If false, the message is outside the duplicate detection window:
    /// at least 128 sequence numbers behind the latest one from its source. It is then not forwarded, and
    /// only a caller that tracks every sequence number can tell whether it is a duplicate.
    pub fresh: bool,
}

type Out<I, P> = Sends<I, PlumtreeMessage<I, P>>;

impl<I: Id, P: Payload> Plumtree<I, P> {
    /// Creates the state for node `me`. `incarnation` must increase with each restart.
    pub(crate) fn new(me: I, incarnation: u64, options: PlumtreeOptions) -> Self {
        let limits =
            Limits { count: options.cache_count, bytes: options.cache_bytes, age: options.cache_age };
        Self {
            me,
            incarnation,
            seq: 0,
            neighbours: Vec::new(),
            seen: Seen::new(options.sources_max),
            cache: Cache::new(limits),
            missing: Missing::new(options.missing_max),
            queue: Vec::new(),
            announce_at: None,
            first_timeout: options.first_timeout + options.first_timeout_spread * sixteenths_of(me) / 16,
            grafted_until: Time::ZERO,
            shaper: None,
            last: None,
            overflow: None,
            counts: PlumtreeCounts::default(),
            options,
        }
    }

    /// Broadcasts `payload` to all other nodes. Returns `None` if the payload is too large.
    pub(crate) fn broadcast(&mut self, now: Time, payload: P, out: &mut Out<I, P>) -> Option<MessageId<I>> {
        if payload.size_bytes() > self.options.payload_bytes_max {
            return None;
        }
        self.seq += 1;
        let id = MessageId { source: self.me, incarnation: self.incarnation, seq: self.seq };
        self.seen.insert(&id);
        self.shapes_tree(now, id.source);
        self.push(now, id, 0, &payload, None, out);
        self.cache.insert(now, id, Cached { payload, round: 0, from: None, at: now });
        Some(id)
    }

    /// Handles a message from a neighbour, and returns the broadcast if it is new.
    pub(crate) fn receive(
        &mut self,
        now: Time,
        from: I,
        message: PlumtreeMessage<I, P>,
        out: &mut Out<I, P>,
    ) -> Option<Arrival<I, P>> {
        match message {
            PlumtreeMessage::Gossip { id, round, payload } => {
                return self.on_gossip(now, from, id, round, payload, out);
            }
            PlumtreeMessage::IHave(run) => self.on_ihave(now, from, run, out),
            PlumtreeMessage::IHaves(runs) => {
                for &run in &runs {
                    self.on_ihave(now, from, run, out);
                }
            }
            PlumtreeMessage::Graft(run) => {
                // Algorithm 2, receipt of GRAFT.
                self.make_eager(now, from, out);
                self.set_no_prune(now, from);
                self.serve(now, from, run, out);
            }
            PlumtreeMessage::Fetch(run) => self.serve(now, from, Some(run), out),
            PlumtreeMessage::Prune => self.on_prune(now, from),
        }
        None
    }

    /// Adds a neighbour, initially as eager. If the link creates a cycle, the next broadcast causes a link in
    /// the cycle to be pruned (Section 3.7).
    pub(crate) fn link_up(&mut self, peer: I) {
        if self.position_of(peer).is_none() {
            let [no_graft_before, no_prune_before, kept_until] = [Time::ZERO; 3];
            self.neighbours.push(Neighbour {
                peer,
                eager: true,
                no_graft_before,
                no_prune_before,
                kept_until,
                long_now: false,
                long_before: 0,
            });
        }
    }

    /// Removes a neighbour and forgets its announcements (Algorithm 3, `NeighborDown`).
    pub(crate) fn link_down(&mut self, peer: I) {
        self.neighbours.retain(|neighbour| neighbour.peer != peer);
        self.missing.forget(peer);
    }

    /// Sends the queued announcements, and requests announced messages that are overdue.
    pub(crate) fn timeout(&mut self, now: Time, out: &mut Out<I, P>) {
        if self.announce_at.is_some_and(|at| at <= now) {
            self.announce(out);
        }
        self.request_missing(now, out);
    }

    /// The time at which to call [`Plumtree::timeout`] next.
    pub(crate) fn next_timeout(&self) -> Option<Time> {
        match (self.announce_at, self.missing.deadline()) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        }
    }

    /// Caches a message that the caller fetched from a neighbour's cache instead of receiving it through the
    /// tree. `at` is its arrival time at that neighbour. The message is not forwarded, but neighbours can
    /// request it.
    pub(super) fn adopt(&mut self, now: Time, id: MessageId<I>, payload: P, at: Time) {
        self.seen.insert(&id);
        self.missing.take(&id);
        // The hop count is unknown. Setting `from` to `None` keeps the message from triggering an
        // optimisation.
        self.cache.insert(now, id, Cached { payload, round: 0, from: None, at });
    }

    /// Switches this node's own broadcasts to a later incarnation.
    pub(super) fn begin_incarnation(&mut self, incarnation: u64) {
        (self.incarnation, self.seq) = (incarnation, 0);
    }

    /// The cached messages of one incarnation of a source, starting at `first`, as (sequence number, arrival
    /// time, payload).
    pub(super) fn cached_from(
        &self,
        now: Time,
        first: MessageId<I>,
    ) -> impl Iterator<Item = (u64, Time, &P)> {
        self.cache.from(now, first).map(|(id, cached)| (id.seq, cached.at, &cached.payload))
    }

    /// Takes the latest announcement that was dropped because `missing` was full, together with the neighbour
    /// that sent it.
    pub(super) fn take_overflow(&mut self) -> Option<(I, MessageId<I>)> {
        self.overflow.take()
    }

    pub(crate) fn neighbours(&self) -> impl Iterator<Item = I> {
        self.neighbours.iter().map(|neighbour| neighbour.peer)
    }

    /// The eager neighbours, which receive payloads.
    #[cfg(test)]
    pub(crate) fn eager(&self) -> impl Iterator<Item = I> {
        self.neighbours.iter().filter(|neighbour| neighbour.eager).map(|neighbour| neighbour.peer)
    }

    /// The lazy neighbours, which receive only announcements.
    #[cfg(test)]
    pub(crate) fn lazy(&self) -> impl Iterator<Item = I> {
        self.neighbours.iter().filter(|neighbour| !neighbour.eager).map(|neighbour| neighbour.peer)
    }

    /// The id and hop count of the last delivered message.
    pub(crate) fn last_delivered(&self) -> Option<(MessageId<I>, u16)> {
        self.last
    }

    pub(crate) fn counts(&self) -> PlumtreeCounts {
        self.counts
    }

    /// Algorithm 1, receipt of GOSSIP.
    fn on_gossip(
        &mut self,
        now: Time,
        from: I,
        id: MessageId<I>,
        round: u16,
        payload: P,
        out: &mut Out<I, P>,
    ) -> Option<Arrival<I, P>> {
        if payload.size_bytes() > self.options.payload_bytes_max {
            self.counts.refused += 1;
            return None;
        }
        let shapes_tree = self.shapes_tree(now, id.source);
        if !self.seen.insert(&id) {
            if self.seen.is_too_old(&id) {
                return Some(Arrival { id, payload, fresh: false });
            }
            self.counts.duplicates += 1;
            if shapes_tree {
                self.on_duplicate(now, &id, from, out);
            }
            return None;
        }
        let announcers = self.missing.take(&id);
        let hops = round.saturating_add(1);
        self.counts.delivered += 1;
        self.on_first_copy(from);
        self.last = Some((id, hops));
        let cached = Cached { payload: payload.clone(), round: hops, from: Some(from), at: now };
        self.cache.insert(now, id, cached);
        self.push(now, id, hops, &payload, Some(from), out);
        // The link that delivers a new message normally becomes eager, but not during the backoff after a
        // `PRUNE`. A payload that arrives then was either fetched or already in flight, so the other end
        // would not know that the link had become eager.
        if self.find(from).is_some_and(|neighbour| neighbour.no_graft_before <= now) {
            self.make_eager(now, from, out);
        }
        if let Some(&best) = announcers.iter().min_by_key(|announcer| announcer.1)
            && shapes_tree
        {
            self.optimise(now, &id, (from, round), best, out);
        }
        Some(Arrival { id, payload, fresh: true })
    }

    /// Sends a message to the eager neighbours and queues an announcement for the lazy neighbours.
    fn push(
        &mut self,
        now: Time,
        id: MessageId<I>,
        round: u16,
        payload: &P,
        from: Option<I>,
        out: &mut Out<I, P>,
    ) {
        let mut lazy = false;
        for neighbour in self.neighbours.iter().filter(|neighbour| Some(neighbour.peer) != from) {
            if neighbour.eager {
                self.counts.payloads_sent += 1;
                out.send(neighbour.peer, PlumtreeMessage::Gossip { id, round, payload: payload.clone() });
            } else {
                lazy = true;
            }
        }
        if !lazy {
            return;
        }
        lazy::add_to_runs(&mut self.queue, from, &id, round);
        if self.options.announce_period.is_zero() || self.queue.len() >= RUNS_MAX {
            self.announce(out);
        } else if self.announce_at.is_none() {
            self.announce_at = Some(now + self.options.announce_period);
        }
    }

    fn position_of(&self, peer: I) -> Option<usize> {
        self.neighbours.iter().position(|neighbour| neighbour.peer == peer)
    }

    fn find(&self, peer: I) -> Option<&Neighbour<I>> {
        self.neighbours.iter().find(|neighbour| neighbour.peer == peer)
    }
}

/// Hashes a node id to an evenly distributed number below 16.
fn sixteenths_of<I: Id>(me: I) -> u32 {
    let mut bytes = Vec::new();
    me.encode(&mut bytes);
    let mixed = bytes
        .iter()
        .fold(0_u32, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x9E37_79B1).rotate_left(13));
    mixed % 16
}

/// The layer accepts the command `broadcast <text>`.
impl<I: Id, P: Payload> Layer<I> for Plumtree<I, P> {
    type Msg = PlumtreeMessage<I, P>;

    fn handle(&mut self, now: Time, input: LayerInput<I, Self::Msg>, out: &mut Sends<I, Self::Msg>) {
        match input {
            LayerInput::Message { from, message } => {
                self.receive(now, from, message, out);
            }
            LayerInput::Timeout => self.timeout(now, out),
            LayerInput::LinkUp(peer) => self.link_up(peer),
            LayerInput::LinkDown(peer, _) => self.link_down(peer),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.next_timeout()
    }

    fn command(&mut self, now: Time, line: &str, out: &mut Sends<I, Self::Msg>) -> bool {
        broadcast_command(line).is_some_and(|payload| self.broadcast(now, payload, out).is_some())
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let counts = self.counts;
        vec![
            ("payloads_sent", counts.payloads_sent),
            ("delivered", counts.delivered),
            ("duplicates", counts.duplicates),
            ("ihaves_sent", counts.ihaves_sent),
            ("grafts_sent", counts.grafts_sent),
            ("prunes_sent", counts.prunes_sent),
            ("optimised", counts.optimised),
            ("refused", counts.refused),
        ]
    }
}
