//! Plumtree: broadcast along a tree of links, with the other links as a backup.
//!
//! **Problem.** Flooding sends every message over every link, and all copies but one for each node are wasted. A tree
//! sends each message once, but loses whole branches when a node fails. Plumtree combines both. Over some links a
//! node sends the payloads themselves (*eager push*), over the others only announcements (*lazy push*). A node that
//! learns of a message but does not receive it adds the announcing link to the tree.
//!
//! **State.** For each neighbour, whether it is eager or lazy. The ids of the messages that were seen, and a cache of
//! the latest ones for neighbours that ask. For each message that was announced and has not come: the neighbours that
//! have it, and a time-out.
//!
//! **Messages.** `GOSSIP` carries a payload. `IHAVE` carries announcements, which are collected for a short time.
//! `GRAFT` requests payloads and makes a link eager at both ends. `PRUNE` makes it lazy at both ends.
//!
//! **Invariants.** A message is delivered once. A node sends each message to all eager neighbours and announces it to
//! all lazy ones, except the one it came from. Both ends of a link agree whether it is eager, at the latest when all
//! messages on it have arrived.
//!
//! Source: Leitão, Pereira and Rodrigues, "Epidemic Broadcast Trees", SRDS 2007, Algorithms 1 to 3. Differences:
//! - For a *back-off* time after a `GRAFT`, no `PRUNE` is sent over the link, and a received one is ignored: it can
//!   only have crossed the `GRAFT`. For a back-off time after a `PRUNE`, missing messages are fetched without a
//!   `GRAFT`. So a link does not change back and forth, and its ends agree.
//! - If many nodes send at the same time, only the duplicates of one source's messages shape the tree. A link is also
//!   kept for a while after another one was pruned in favour of it. Messages that are missing for the same reason
//!   lead to only one new eager link. (With a [`PlumtreeOptions::shaper_hold`] of zero, all sources shape the tree,
//!   as in the paper.)
//! - A link is replaced by a shorter path only if its path was too long for several messages in a row
//!   ([`PlumtreeOptions::optimisation_patience`]). If it is replaced at once, as in the paper, each of many senders
//!   optimises the tree for itself. Among 3,000 nodes the last hop then grew from 12.4 to 17.6 in 100 broadcasts, and
//!   further; with a patience of two it stays at 13.3.
//! - The optimisation is also tried when an announcement comes after its message, because collected announcements are
//!   late.
//! - All tables are bounded.

mod branches;
mod cache;
mod lazy;
mod message;
mod missing;
mod options;

#[cfg(test)]
mod tests;

use std::time::Duration;

use ovid_agent::time::Time;

use self::cache::{Cache, Cached, Limits};
use self::message::RUNS_MAX;
pub use self::message::{PlumtreeMessage, Run};
use self::missing::Missing;
pub use self::options::PlumtreeOptions;
use super::flood::broadcast_command;
use super::seen::Seen;
use super::{Id, Layer, LayerInput, MessageId, Payload, Sends};

/// The part of the tree that one node knows.
#[derive(Debug)]
pub struct Plumtree<I, P> {
    me: I,
    incarnation: u64,
    seq: u64,
    options: PlumtreeOptions,
    neighbours: Vec<Neighbour<I>>,
    seen: Seen<I>,
    cache: Cache<I, P>,
    missing: Missing<I>,
    /// The announcements to send to lazy neighbours, each with the neighbour from which the messages came.
    queue: Vec<(Option<I>, Run<I>)>,
    /// The time at which they will be sent.
    announce_at: Option<Time>,
    /// The time to wait for an announced message before it is requested.
    first_timeout: Duration,
    /// Until this time, no second link is grafted for missing messages.
    grafted_until: Time,
    /// The source whose messages shape the tree. It loses this role at the given time, unless another message of it
    /// comes before.
    shaper: Option<(I, Time)>,
    last: Option<(MessageId<I>, u16)>,
    /// The latest announcement that did not fit into the table of missing messages.
    overflow: Option<(I, MessageId<I>)>,
    counts: PlumtreeCounts,
}

#[derive(Clone, Copy, Debug)]
struct Neighbour<I> {
    peer: I,
    eager: bool,
    /// The end of the back-off after a `PRUNE`.
    no_graft_before: Time,
    /// The end of the back-off after a `GRAFT`.
    no_prune_before: Time,
    /// The link is not pruned before this time, because another one was pruned in favour of it.
    kept_until: Time,
    /// Whether the path of the latest message that came first over this link was much longer than another one, and
    /// for how many messages in a row this was so before.
    long_now: bool,
    long_before: u8,
}

/// The counters of a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlumtreeCounts {
    /// `GOSSIP`s sent, counted once for each neighbour.
    pub payloads_sent: u64,
    /// Messages received for the first time.
    pub delivered: u64,
    /// Messages received again.
    pub duplicates: u64,
    /// `IHAVE`s sent, regardless of the number of announcements in each.
    pub ihaves_sent: u64,
    /// Requests for payloads sent: `GRAFT`s and fetches.
    pub grafts_sent: u64,
    /// `PRUNE`s sent.
    pub prunes_sent: u64,
    /// Links that were replaced by a shorter path to the source.
    pub optimised: u64,
    /// Messages that were too long, and announcements that did not fit into the table.
    pub refused: u64,
}

/// A broadcast that was probably received for the first time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival<I, P> {
    pub id: MessageId<I>,
    pub payload: P,
    /// Whether the message is certain to be new here. If not, its source has sent 128 or more messages since. Then it
    /// is not passed on, and only an owner that counts all messages can tell whether it is a duplicate.
    pub fresh: bool,
}

type Out<I, P> = Sends<I, PlumtreeMessage<I, P>>;

impl<I: Id, P: Payload> Plumtree<I, P> {
    /// The tree of node `me`. `incarnation` has to be greater after each restart.
    pub fn new(me: I, incarnation: u64, options: PlumtreeOptions) -> Self {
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

    /// Broadcasts `payload` to all other nodes. Returns `None` if it is too long.
    pub fn broadcast(&mut self, now: Time, payload: P, out: &mut Out<I, P>) -> Option<MessageId<I>> {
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

    /// Handles a message from a neighbour. If it is a new broadcast, returns it.
    pub fn receive(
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

    /// There is a new neighbour. It is eager at first: if this closes a cycle, the next message prunes the link
    /// (Section 3.7).
    pub fn link_up(&mut self, peer: I) {
        if self.place(peer).is_none() {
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

    /// A node is no longer a neighbour. The messages that it has announced cannot be requested from it any more
    /// (Algorithm 3, `NeighborDown`).
    pub fn link_down(&mut self, peer: I) {
        self.neighbours.retain(|neighbour| neighbour.peer != peer);
        self.missing.forget(peer);
    }

    /// Sends the collected announcements, and requests the messages that have not come in time.
    pub fn timeout(&mut self, now: Time, out: &mut Out<I, P>) {
        if self.announce_at.is_some_and(|at| at <= now) {
            self.announce(out);
        }
        self.request_missing(now, out);
    }

    /// The time at which [`Plumtree::timeout`] has to be called.
    pub fn next_timeout(&self) -> Option<Time> {
        match (self.announce_at, self.missing.deadline()) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        }
    }

    /// Adds a message that the owner has received in another way. `at` is the time at which it came to the node that
    /// had it in its cache. It is not passed on, but neighbours can request it.
    pub(super) fn adopt(&mut self, now: Time, id: MessageId<I>, payload: P, at: Time) {
        self.seen.insert(&id);
        self.missing.take(&id);
        // The length of its path is not known. Without a neighbour as its origin, it does not lead to an
        // optimisation.
        self.cache.insert(now, id, Cached { payload, round: 0, from: None, at });
    }

    /// From now on the node's own broadcasts belong to a later incarnation.
    pub(super) fn begin_incarnation(&mut self, incarnation: u64) {
        (self.incarnation, self.seq) = (incarnation, 0);
    }

    /// The cached messages of one incarnation of a source, beginning with `first`: number, time of arrival and
    /// payload.
    pub(super) fn cached_from(
        &self,
        now: Time,
        first: MessageId<I>,
    ) -> impl Iterator<Item = (u64, Time, &P)> {
        self.cache.from(now, first).map(|(id, cached)| (id.seq, cached.at, &cached.payload))
    }

    /// The latest announcement since the last call that did not fit into the table, with the neighbour that has sent
    /// it.
    pub(super) fn take_overflow(&mut self) -> Option<(I, MessageId<I>)> {
        self.overflow.take()
    }

    pub fn neighbours(&self) -> impl Iterator<Item = I> {
        self.neighbours.iter().map(|neighbour| neighbour.peer)
    }

    /// The eager neighbours, which get the payloads.
    pub fn eager(&self) -> impl Iterator<Item = I> {
        self.neighbours.iter().filter(|neighbour| neighbour.eager).map(|neighbour| neighbour.peer)
    }

    /// The lazy neighbours, which get announcements only.
    pub fn lazy(&self) -> impl Iterator<Item = I> {
        self.neighbours.iter().filter(|neighbour| !neighbour.eager).map(|neighbour| neighbour.peer)
    }

    /// The last message delivered, and the number of links in its path.
    pub fn last_delivered(&self) -> Option<(MessageId<I>, u16)> {
        self.last
    }

    pub fn counts(&self) -> PlumtreeCounts {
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
        // A payload that was fetched, or was on its way when the link was pruned, does not make the link eager,
        // because the other end would not know.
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

    /// Sends a message to the eager neighbours, and queues an announcement to the lazy ones.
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

    fn place(&self, peer: I) -> Option<usize> {
        self.neighbours.iter().position(|neighbour| neighbour.peer == peer)
    }

    fn find(&self, peer: I) -> Option<&Neighbour<I>> {
        self.neighbours.iter().find(|neighbour| neighbour.peer == peer)
    }
}

/// A number below 16 for each node, evenly distributed.
fn sixteenths_of<I: Id>(me: I) -> u32 {
    let mut bytes = Vec::new();
    me.encode(&mut bytes);
    let mixed = bytes
        .iter()
        .fold(0_u32, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x9E37_79B1).rotate_left(13));
    mixed % 16
}

/// Command: `broadcast <text>`.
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
