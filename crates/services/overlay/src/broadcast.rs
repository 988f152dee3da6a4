//! Reliable FIFO broadcast: each node's messages reach all connected nodes, in the order in which they were
//! sent.
//!
//! **Problem.** Plumtree, the underlying broadcast protocol, delivers each message at most once, but not in
//! order. It loses messages if a link breaks during a transfer, or if a node is partitioned and misses the
//! messages' announcements.
//!
//! **State.** A *source* is a sending node, and an *incarnation* is one run of a source between restarts. For
//! each incarnation, a node keeps the next sequence number to deliver, a buffer of out-of-order messages, and
//! the progress of repairing the gap before those messages. The Plumtree layer caches recent messages for
//! nodes that miss them.
//!
//! **Messages.** Plumtree's messages, plus:
//! - `Highest` carries *watermarks*, each of which identifies the latest message that the sender has received
//!   from one source. It is sent when a link comes up and after a repair.
//! - `Ask` and `Answer` fetch missing messages from a neighbour's cache.
//! - `Direct` is a unicast message to one neighbour.
//!
//! **Invariants.**
//! - Messages from one incarnation of a source are delivered in order, at most once. Delivery for that
//!   incarnation stops when the first message of a later incarnation arrives.
//! - Plumtree gets [`BroadcastOptions::repair_delay`] to fill a gap. After that, the node queries its
//!   neighbours in turn, starting with a neighbour that is known to be ahead. Messages still missing after
//!   [`BroadcastOptions::gap_timeout`] are skipped and counted.
//! - After a partition heals, the same repair fetches the other side's messages, provided that they are still
//!   cached. A node that has caught up tells its neighbours, so that they can catch up too.
//! - A new node does not receive messages that were sent before its first link came up. To identify those
//!   messages, watermarks and cached messages include their age. The node receives all later messages, even
//!   from sources that it discovers only afterwards.
//! - A message is never delivered to its own source.
//!
//! All queues are bounded. Nodes are trusted not to impersonate each other: a forged message can stop
//! delivery from the source that it claims to come from.
//!
//! This is the FIFO broadcast of Hadzilacos and Toueg, "Fault-tolerant broadcasts and related problems",
//! 1993, run over a lossy tree. The gap repair is our own design.

mod message;
mod options;
mod repair;
mod streams;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use thiserror::Error;

pub use self::message::BroadcastMessage;
#[cfg(test)]
pub(crate) use self::message::CachedMessage;
pub(crate) use self::message::Watermark;
pub(super) use self::message::{decode_ms, encode_ms, list};
pub(crate) use self::options::BroadcastOptions;
use self::streams::{Context, Streams};
use super::{Arrival, Blob, Id, Layer, LayerInput, MessageId, Plumtree, PlumtreeMessage, Reason, Sends};

/// One node's state in the reliable broadcast protocol.
#[derive(Debug)]
pub(crate) struct Broadcast<I> {
    options: BroadcastOptions,
    tree: Plumtree<I, Blob>,
    tree_sends: Sends<I, PlumtreeMessage<I, Blob>>,
    streams: Streams<I>,
    /// The id and send time of this node's latest broadcast.
    own: MessageId<I>,
    own_sent_at: Time,
    /// The time at which the first link came up.
    linked_at: Option<Time>,
    /// The sources from which this node has received messages that it did not forward. Its neighbours may not
    /// know that those messages exist, so the sources' watermarks are sent at `progress_at`.
    progressed: SortedSet<I>,
    progress_at: Option<Time>,
    events: VecDeque<OverlayEvent<I>>,
    counts: Counts,
}

/// An event that the broadcast layer reports to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OverlayEvent<I> {
    /// A node became a neighbour.
    LinkUp(I),
    /// A node is no longer a neighbour.
    LinkDown(I, Reason),
    /// A neighbour sent a direct message to this node.
    Direct(I, Bytes),
    /// A broadcast was delivered.
    Delivered(Delivered<I>),
}

/// A broadcast from another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered<I> {
    /// The node that sent the broadcast.
    pub source: I,
    /// The source's incarnation, which increases with each restart.
    pub incarnation: u64,
    /// The sequence number, starting at 1 in each incarnation. If the node runs a `Service`, some numbers go
    /// to that service's internal messages, so the application may see gaps.
    pub seq: u64,
    pub payload: Bytes,
}

/// Why a message was not sent. A refused message leaves the node's state unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    #[error("the message has {bytes} bytes, but the limit is {bytes_max}")]
    TooLong {
        bytes: usize,
        /// The maximum payload size.
        bytes_max: usize,
    },
    /// The receiver is not a neighbour.
    #[error("{peer} is not a neighbour")]
    NoNeighbour {
        /// The intended receiver.
        peer: String,
    },
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    broadcasts: u64,
    delivered: u64,
    asked: u64,
    repaired: u64,
    events_dropped: u64,
}

type Out<I> = Sends<I, BroadcastMessage<I>>;

impl<I: Id> Broadcast<I> {
    /// Creates the state for node `me`. `incarnation` must increase with each restart.
    pub(crate) fn new(me: I, incarnation: u64, options: BroadcastOptions) -> Self {
        Self {
            tree: Plumtree::new(me, incarnation, options.tree.clone()),
            tree_sends: Sends::default(),
            streams: Streams::new(),
            own: MessageId { source: me, incarnation, seq: 0 },
            own_sent_at: Time::ZERO,
            linked_at: None,
            progressed: SortedSet::new(),
            progress_at: None,
            events: VecDeque::new(),
            counts: Counts::default(),
            options,
        }
    }

    /// Broadcasts `payload` to all other nodes.
    pub(crate) fn broadcast(&mut self, now: Time, payload: Bytes, out: &mut Out<I>) -> Result<(), Refused> {
        let now = now + TIME_OFFSET;
        self.check_length(&payload)?;
        if let Some(id) = self.tree.broadcast(now, Blob(payload), &mut self.tree_sends) {
            (self.own, self.own_sent_at) = (id, now);
            self.counts.broadcasts += 1;
        }
        self.flush_tree_sends(out);
        Ok(())
    }

    /// Sends `payload` to one neighbour.
    pub(crate) fn direct(&mut self, to: I, payload: Bytes, out: &mut Out<I>) -> Result<(), Refused> {
        self.check_length(&payload)?;
        if !self.neighbours().any(|neighbour| neighbour == to) {
            return Err(Refused::NoNeighbour { peer: to.to_string() });
        }
        out.send(to, BroadcastMessage::Direct(payload));
        Ok(())
    }

    pub(crate) fn neighbours(&self) -> impl Iterator<Item = I> {
        self.tree.neighbours()
    }

    fn check_length(&self, payload: &Bytes) -> Result<(), Refused> {
        let (bytes, bytes_max) = (payload.len(), self.options.tree.payload_bytes_max);
        if bytes > bytes_max { Err(Refused::TooLong { bytes, bytes_max }) } else { Ok(()) }
    }

    fn link_up(&mut self, now: Time, peer: I, out: &mut Out<I>) {
        self.linked_at.get_or_insert(now);
        self.tree.link_up(peer);
        self.push_event(OverlayEvent::LinkUp(peer));
        // Send the watermarks before anything else, so that a new node knows where to start in each source's
        // sequence by the time it receives a broadcast.
        let own =
            Some(Watermark { id: self.own, age: now.since(self.own_sent_at) }).filter(|own| own.id.seq > 0);
        let watermarks: Vec<Watermark<I>> = own.into_iter().chain(self.streams.watermarks(now)).collect();
        for watermarks in watermarks.chunks(message::WATERMARKS_MAX) {
            out.send(peer, BroadcastMessage::Highest(watermarks.into()));
        }
    }

    fn received(&mut self, now: Time, from: I, message: BroadcastMessage<I>, out: &mut Out<I>) {
        match message {
            BroadcastMessage::Tree(message) => {
                if let Some(arrival) = self.tree.receive(now, from, message, &mut self.tree_sends) {
                    self.on_arrival(now, from, arrival);
                }
                if let Some((peer, id)) = self.tree.take_overflow() {
                    self.on_watermark(now, peer, &Watermark { id, age: Duration::ZERO });
                }
                self.flush_tree_sends(out);
            }
            BroadcastMessage::Highest(watermarks) => {
                for watermark in &watermarks {
                    self.on_watermark(now, from, watermark);
                }
            }
            BroadcastMessage::Ask { first, last, age_max } => {
                self.on_ask(now, from, first, last, age_max, out);
            }
            BroadcastMessage::Answer { first, whole, messages } => {
                self.on_answer(now, from, &first, (whole, messages.into_vec()), out);
            }
            BroadcastMessage::Direct(payload) => {
                if payload.len() <= self.options.tree.payload_bytes_max {
                    self.push_event(OverlayEvent::Direct(from, payload));
                }
            }
        }
        self.deliver();
    }

    fn timeout(&mut self, now: Time, out: &mut Out<I>) {
        self.tree.timeout(now, &mut self.tree_sends);
        self.flush_tree_sends(out);
        while let Some(source) = self.streams.overdue(now) {
            self.repair_gap(now, source, out);
        }
        if self.progress_at.is_some_and(|at| at <= now) {
            self.send_progress(now, out);
        }
        self.deliver();
    }

    fn on_arrival(&mut self, now: Time, from: I, arrival: Arrival<I, Blob>) {
        let Arrival { id, payload: Blob(payload), fresh } = arrival;
        // Ignore this node's own messages. Those from an earlier incarnation may still be in flight.
        if id.source == self.own.source {
            return;
        }
        let context = self.context(now, from);
        let new = self.streams.offer(context, &id, (now, payload), &self.options);
        // Plumtree forwards only `fresh` messages. The neighbours will not get this one unless they request
        // it, so tell them about it with a watermark.
        if new && !fresh {
            self.note_progress(now, id.source);
        }
    }

    fn deliver(&mut self) {
        for (id, payload) in self.streams.take_ready() {
            let MessageId { source, incarnation, seq } = id;
            self.counts.delivered += 1;
            push(
                &mut self.events,
                OverlayEvent::Delivered(Delivered { source, incarnation, seq, payload }),
                &mut self.counts,
            );
        }
    }

    fn push_event(&mut self, event: OverlayEvent<I>) {
        push(&mut self.events, event, &mut self.counts);
    }

    fn context(&self, now: Time, from: I) -> Context<I> {
        Context { now, from, since: self.linked_at.unwrap_or(now) }
    }

    fn flush_tree_sends(&mut self, out: &mut Out<I>) {
        for (to, message) in self.tree_sends.drain() {
            out.send(to, BroadcastMessage::Tree(message));
        }
    }
}

/// Queues an event. If the queue is full, drops the oldest event.
fn push<I>(queue: &mut VecDeque<OverlayEvent<I>>, event: OverlayEvent<I>, counts: &mut Counts) {
    if queue.len() >= EVENTS_MAX {
        queue.pop_front();
        counts.events_dropped += 1;
    }
    queue.push_back(event);
}

/// An offset added to every timestamp, so that times before this process started can be represented. Such
/// times occur because messages and server table entries from other nodes may be older than this process. The
/// offset exceeds any age that can be encoded.
pub(super) const TIME_OFFSET: Duration = Duration::from_hours(50 * 24);

/// The maximum number of queued events.
const EVENTS_MAX: usize = 65_536;

/// The layer accepts the command `broadcast <text>`.
impl<I: Id> Layer<I> for Broadcast<I> {
    type Msg = BroadcastMessage<I>;

    fn handle(&mut self, now: Time, input: LayerInput<I, Self::Msg>, out: &mut Sends<I, Self::Msg>) {
        let now = now + TIME_OFFSET;
        match input {
            LayerInput::Message { from, message } => self.received(now, from, message, out),
            LayerInput::Timeout => self.timeout(now, out),
            LayerInput::LinkUp(peer) => self.link_up(now, peer, out),
            LayerInput::LinkDown(peer, reason) => {
                self.tree.link_down(peer);
                self.push_event(OverlayEvent::LinkDown(peer, reason));
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        let deadlines = [self.tree.next_timeout(), self.streams.deadline(), self.progress_at];
        deadlines.into_iter().flatten().min().map(|at| at - TIME_OFFSET)
    }

    fn next_event(&mut self) -> Option<OverlayEvent<I>> {
        self.events.pop_front()
    }

    fn command(&mut self, now: Time, line: &str, out: &mut Sends<I, Self::Msg>) -> bool {
        let Some(Blob(payload)) = super::flood::broadcast_command(line) else { return false };
        self.broadcast(now, payload, out).is_ok()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let Counts { broadcasts, delivered, asked, repaired, events_dropped } = self.counts;
        let tree = self.tree.counts();
        vec![
            ("broadcasts", broadcasts),
            ("broadcasts_delivered", delivered),
            ("payloads_sent", tree.payloads_sent),
            ("payloads_twice", tree.duplicates),
            ("announcements_sent", tree.ihaves_sent),
            ("grafts_sent", tree.grafts_sent),
            ("prunes_sent", tree.prunes_sent),
            ("gaps_asked", asked),
            ("gaps_repaired", repaired),
            ("gaps_skipped", self.streams.skipped),
            ("broadcasts_refused", self.streams.refused + tree.refused),
            ("news_dropped", events_dropped),
        ]
    }
}
