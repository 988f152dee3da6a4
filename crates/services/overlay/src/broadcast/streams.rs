//! Reorders broadcasts for FIFO delivery. A *stream* is the sequence of messages from one source (sending
//! node).

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use super::super::{Id, MessageId};
use super::BroadcastOptions;
use super::message::Watermark;

/// The streams of all known sources.
#[derive(Debug)]
pub(super) struct Streams<I> {
    sources: SortedMap<I, Stream<I>>,
    /// The pending repair timers, at most one per source.
    timers: SortedSet<(Time, I)>,
    /// Messages that can be delivered, in order.
    ready: Vec<(MessageId<I>, Bytes)>,
    early_bytes: usize,
    /// The earliest time of the next sweep for idle sources.
    next_sweep: Time,
    pub(super) skipped: u64,
    pub(super) refused: u64,
}

/// The stream of one incarnation of a source.
#[derive(Debug)]
pub(super) struct Stream<I> {
    pub(super) incarnation: u64,
    /// The next sequence number to deliver.
    pub(super) next: u64,
    /// The highest sequence number known to exist.
    known: u64,
    /// Missing messages up to this sequence number have been abandoned, and are no longer requested.
    given_up: u64,
    /// Buffered out-of-order messages, with their arrival times.
    early: SortedMap<u64, (Time, Bytes)>,
    /// True until the first message has been delivered, or has been skipped because it was sent before this
    /// node joined.
    fresh: bool,
    /// The arrival time of the last delivered message.
    delivered_at: Time,
    /// The time at which the last message or watermark arrived.
    active_at: Time,
    timer: Option<Time>,
    pub(super) repair: Option<Repair<I>>,
}

/// The state of a gap repair in progress.
#[derive(Debug)]
pub(super) struct Repair<I> {
    /// The time at which to give up and skip the gap.
    pub(super) give_up: Time,
    /// The neighbours already queried.
    pub(super) tried: Vec<I>,
    /// The neighbour that is most likely to have the missing messages.
    pub(super) hint: I,
}

/// The time at which a message or watermark arrived, and the neighbour that sent it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context<I> {
    pub(super) now: Time,
    pub(super) from: I,
    /// The time at which this node's first link came up. Older messages are ignored.
    pub(super) since: Time,
}

impl<I: Id> Streams<I> {
    pub(super) fn new() -> Self {
        Self {
            sources: SortedMap::new(),
            timers: SortedSet::new(),
            ready: Vec::new(),
            early_bytes: 0,
            next_sweep: Time::ZERO,
            skipped: 0,
            refused: 0,
        }
    }

    /// Adds a message and returns whether it is new. `at` is its arrival time at this node or, if it was
    /// fetched from a neighbour's cache, at that neighbour.
    pub(super) fn offer(
        &mut self,
        context: Context<I>,
        id: &MessageId<I>,
        (at, contents): (Time, Bytes),
        options: &BroadcastOptions,
    ) -> bool {
        if !self.open(context.now, id, options) {
            return false;
        }
        let stream = self.sources.get_mut(&id.source).expect("`open` created the stream");
        stream.active_at = context.now;
        if id.seq < stream.next || stream.early.contains_key(&id.seq) {
            return false;
        }
        stream.known = stream.known.max(id.seq);
        let passed = stream.skip_to(id.seq.min(stream.given_up + 1));
        self.skipped = self.skipped.saturating_add(passed);
        let fits = stream.early.len() < options.early_count_max
            && self.early_bytes + cost(&contents) <= options.early_bytes_max;
        if id.seq == stream.next {
            stream.deliver(id.source, (at, contents), &mut self.ready, &mut self.early_bytes);
            if let Some(repair) = &mut stream.repair {
                repair.give_up = context.now + options.gap_timeout;
                repair.tried.clear();
            }
        } else if fits {
            self.early_bytes += cost(&contents);
            stream.early.insert(id.seq, (at, contents));
        } else {
            // The buffer is full, so drop the message. It can be requested again when it is next in order.
            self.refused += 1;
        }
        self.update_repair(context, id.source, options);
        true
    }

    /// Handles a watermark: another node has received the source's messages up to this id.
    pub(super) fn on_watermark(
        &mut self,
        context: Context<I>,
        &Watermark { id: watermark, age }: &Watermark<I>,
        options: &BroadcastOptions,
    ) {
        if !self.open(context.now, &watermark, options) {
            return;
        }
        let stream = self.sources.get_mut(&watermark.source).expect("`open` created the stream");
        let past = age > context.now.since(context.since);
        if stream.fresh && stream.early.is_empty() && past {
            // A new node skips the messages that were sent before it joined.
            stream.next = stream.next.max(watermark.seq + 1);
            stream.delivered_at = context.now - age;
        }
        stream.known = stream.known.max(watermark.seq);
        if watermark.seq >= stream.next
            && let Some(repair) = &mut stream.repair
        {
            repair.hint = context.from;
            repair.tried.retain(|peer| *peer != context.from);
            let soon = context.now + options.repair_delay;
            let sooner = stream.timer.map_or(soon, |timer| timer.min(soon));
            self.set_timer(watermark.source, Some(sooner));
        }
        self.update_repair(context, watermark.source, options);
    }

    /// Returns a source whose repair timer has expired, and clears the timer.
    pub(super) fn overdue(&mut self, now: Time) -> Option<I> {
        let (at, source) = self.timers.first().copied()?;
        if at > now {
            return None;
        }
        self.set_timer(source, None);
        Some(source)
    }

    /// The time at which the next repair timer expires.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.first().map(|timer| timer.0)
    }

    pub(super) fn set_timer(&mut self, source: I, at: Option<Time>) {
        let Some(stream) = self.sources.get_mut(&source) else { return };
        if let Some(old) = stream.timer {
            self.timers.remove(&(old, source));
        }
        self.timers.extend(at.map(|at| (at, source)));
        stream.timer = at;
    }

    pub(super) fn get_mut(&mut self, source: I) -> Option<&mut Stream<I>> {
        self.sources.get_mut(&source)
    }

    /// The watermarks of all sources.
    pub(super) fn watermarks(&self, now: Time) -> impl Iterator<Item = Watermark<I>> {
        self.sources.keys().filter_map(move |source| self.watermark(now, *source))
    }

    /// Returns the watermark of a source: the latest of its messages that has arrived here. Returns `None` if
    /// none has arrived.
    ///
    /// The watermark includes buffered out-of-order messages, so that a neighbour also requests the messages
    /// in the gap before them. Otherwise the neighbour could miss those messages, because it is not notified
    /// when this node fills the gap.
    pub(super) fn watermark(&self, now: Time, source: I) -> Option<Watermark<I>> {
        let stream = self.sources.get(&source)?;
        let delivered = (stream.next - 1, stream.delivered_at);
        let (seq, at) = stream.early.last_key_value().map_or(delivered, |(seq, (at, _))| (*seq, *at));
        let id = MessageId { source, incarnation: stream.incarnation, seq };
        (seq > 0).then_some(Watermark { id, age: now.since(at) })
    }

    /// Whether this node has delivered all messages up to number `last`, in the incarnation that `first`
    /// belongs to.
    pub(super) fn has_delivered(&self, first: &MessageId<I>, last: u64) -> bool {
        let stream = self.sources.get(&first.source);
        stream.is_some_and(|stream| stream.incarnation == first.incarnation && stream.next > last)
    }

    /// Returns the first gap in the source's stream, as the id of its first message and the sequence number
    /// of its last.
    pub(super) fn gap(&self, source: I) -> Option<(MessageId<I>, u64)> {
        let stream = self.sources.get(&source)?;
        let first = MessageId { source, incarnation: stream.incarnation, seq: stream.next };
        let last = stream.early.keys().next().map_or(stream.known, |early| early - 1);
        (stream.next <= last).then_some((first, last))
    }

    /// Whether the source's stream has yet to deliver its first message.
    pub(super) fn is_fresh(&self, source: I) -> bool {
        self.sources.get(&source).is_some_and(|stream| stream.fresh)
    }

    /// Skips a gap. If a later message is buffered, delivery continues from there. If not, the gap is known
    /// only from watermarks, and its messages are marked as abandoned, so that a later message does not wait
    /// for them again.
    pub(super) fn skip(&mut self, context: Context<I>, source: I, options: &BroadcastOptions) {
        let Some(stream) = self.sources.get_mut(&source) else { return };
        stream.repair = None;
        if let Some(early) = stream.early.keys().next().copied() {
            self.skipped = self.skipped.saturating_add(stream.skip_to(early));
            stream.deliver_early(source, &mut self.ready, &mut self.early_bytes);
        } else {
            stream.given_up = stream.given_up.max(stream.known);
            stream.known = stream.next - 1;
        }
        self.update_repair(context, source, options);
    }

    /// Takes all messages that can be delivered.
    pub(super) fn take_ready(&mut self) -> impl Iterator<Item = (MessageId<I>, Bytes)> {
        self.ready.drain(..)
    }

    /// Ensures that a stream exists for this incarnation of the source. Returns false if the incarnation is
    /// stale or the limit on sources has been reached.
    fn open(&mut self, now: Time, id: &MessageId<I>, options: &BroadcastOptions) -> bool {
        let full = self.sources.len() >= options.sources_max && !self.sources.contains_key(&id.source);
        if full && !self.sweep(now, options) {
            self.refused += 1;
            return false;
        }
        match self.sources.get_mut(&id.source) {
            Some(stream) if stream.incarnation == id.incarnation => return true,
            Some(stream) if stream.incarnation > id.incarnation => return false,
            Some(stream) => {
                // The old incarnation has ended, so its gaps will never be filled. Deliver its buffered
                // messages before starting the new incarnation.
                while let Some(&early) = stream.early.keys().next() {
                    self.skipped = self.skipped.saturating_add(early - stream.next);
                    stream.next = early;
                    stream.deliver_early(id.source, &mut self.ready, &mut self.early_bytes);
                }
                self.set_timer(id.source, None);
            }
            None => {}
        }
        let stream = Stream {
            incarnation: id.incarnation,
            next: 1,
            known: 0,
            given_up: 0,
            early: SortedMap::new(),
            fresh: true,
            delivered_at: now,
            active_at: now,
            timer: None,
            repair: None,
        };
        self.sources.insert(id.source, stream);
        true
    }

    /// Starts a repair if the stream has a gap, and stops the repair once the gap is closed.
    fn update_repair(&mut self, context: Context<I>, source: I, options: &BroadcastOptions) {
        let gap = self.gap(source).is_some();
        let Some(stream) = self.sources.get_mut(&source) else { return };
        if !gap {
            stream.repair = None;
            if stream.timer.is_some() {
                self.set_timer(source, None);
            }
        } else if stream.repair.is_none() {
            let give_up = context.now + options.gap_timeout;
            stream.repair = Some(Repair { give_up, tried: Vec::new(), hint: context.from });
            self.set_timer(source, Some(context.now + options.repair_delay));
        }
    }

    /// Evicts idle sources, and returns whether there is room for a new one. A source is evicted only when no
    /// cache can still hold its messages, so none of them is delivered twice if the source becomes active
    /// again.
    fn sweep(&mut self, now: Time, options: &BroadcastOptions) -> bool {
        if now < self.next_sweep {
            return false;
        }
        self.next_sweep = now + Duration::from_secs(1);
        let silence_max = options.tree.cache_age * 2;
        self.sources.retain(|_, stream| stream.timer.is_some() || now.since(stream.active_at) <= silence_max);
        self.sources.len() < options.sources_max
    }
}

impl<I: Id> Stream<I> {
    /// Skips ahead to sequence number `next` and returns the number of messages lost. Messages sent before
    /// this node joined do not count as lost.
    fn skip_to(&mut self, next: u64) -> u64 {
        if next <= self.next {
            return 0;
        }
        let passed = next - std::mem::replace(&mut self.next, next);
        if std::mem::take(&mut self.fresh) { 0 } else { passed }
    }

    fn deliver(
        &mut self,
        source: I,
        (at, contents): (Time, Bytes),
        ready: &mut Vec<(MessageId<I>, Bytes)>,
        early_bytes: &mut usize,
    ) {
        self.advance(source, at, contents, ready);
        self.deliver_early(source, ready, early_bytes);
    }

    fn deliver_early(&mut self, source: I, ready: &mut Vec<(MessageId<I>, Bytes)>, early_bytes: &mut usize) {
        while let Some((_, (at, contents))) = self.early.pop_first_if(|seq| *seq == self.next) {
            *early_bytes -= cost(&contents);
            self.advance(source, at, contents, ready);
        }
    }

    fn advance(&mut self, source: I, at: Time, contents: Bytes, ready: &mut Vec<(MessageId<I>, Bytes)>) {
        ready.push((MessageId { source, incarnation: self.incarnation, seq: self.next }, contents));
        self.next += 1;
        self.fresh = false;
        self.delivered_at = at;
    }
}

/// The memory used by a buffered message, including an estimate of the overhead.
fn cost(contents: &Bytes) -> usize {
    contents.len() + 128
}
