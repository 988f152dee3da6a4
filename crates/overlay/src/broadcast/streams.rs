//! The messages of each source, brought into order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;

use super::super::{Id, MessageId};
use super::BroadcastOptions;
use super::message::Watermark;

/// The streams of all known sources.
#[derive(Debug)]
pub(super) struct Streams<I> {
    sources: BTreeMap<I, Stream<I>>,
    /// The time of the next action for each stream that has one.
    alarms: BTreeSet<(Time, I)>,
    /// Messages that can be delivered, in order.
    ready: Vec<(MessageId<I>, Bytes)>,
    early_bytes: usize,
    /// No source can be forgotten before this time.
    next_sweep: Time,
    pub(super) skipped: u64,
    pub(super) refused: u64,
}

/// The stream of one incarnation of a source.
#[derive(Debug)]
pub(super) struct Stream<I> {
    pub(super) incarnation: u64,
    /// The number of the next message to deliver.
    pub(super) next: u64,
    /// The highest number that is known to exist.
    known: u64,
    /// The last number that no neighbour is asked for any more.
    given_up: u64,
    /// Messages that have come early, with the times at which they came.
    early: BTreeMap<u64, (Time, Bytes)>,
    /// Whether no message was delivered yet, nor skipped as too old.
    fresh: bool,
    /// The time at which the last delivered message came.
    delivered_at: Time,
    /// The time of the last message or watermark.
    active_at: Time,
    alarm: Option<Time>,
    pub(super) repair: Option<Repair<I>>,
}

/// The repair of a gap.
#[derive(Debug)]
pub(super) struct Repair<I> {
    /// The time at which the gap is skipped.
    pub(super) give_up: Time,
    /// The neighbours that were asked.
    pub(super) tried: Vec<I>,
    /// The neighbour that is most likely to have the missing messages.
    pub(super) hint: I,
}

/// The circumstances under which a message or a watermark has come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context<I> {
    pub(super) now: Time,
    pub(super) from: I,
    /// The time at which this node got its first link. Older messages are ignored.
    pub(super) since: Time,
}

impl<I: Id> Streams<I> {
    pub(super) fn new() -> Self {
        Self {
            sources: BTreeMap::new(),
            alarms: BTreeSet::new(),
            ready: Vec::new(),
            early_bytes: 0,
            next_sweep: Time::ZERO,
            skipped: 0,
            refused: 0,
        }
    }

    /// Adds a message. `at` is the time at which it came, here or to the node that had it in its cache. Returns
    /// whether it is new.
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
        let stream = self.sources.get_mut(&id.source).expect("it is open");
        stream.active_at = context.now;
        if id.seq < stream.next || stream.early.contains_key(&id.seq) {
            return false;
        }
        stream.known = stream.known.max(id.seq);
        let passed = stream.pass_over(id.seq.min(stream.given_up + 1));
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
            // The message can be requested when its turn comes.
            self.refused += 1;
        }
        self.update_repair(context, id.source, options);
        true
    }

    /// Another node has received a source's messages up to this one.
    pub(super) fn on_watermark(
        &mut self,
        context: Context<I>,
        &Watermark { id: watermark, age }: &Watermark<I>,
        options: &BroadcastOptions,
    ) {
        if !self.open(context.now, &watermark, options) {
            return;
        }
        let stream = self.sources.get_mut(&watermark.source).expect("it is open");
        let past = age > context.now.since(context.since);
        if stream.fresh && stream.early.is_empty() && past {
            // A new node begins after the messages that are older than itself.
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
            let sooner = stream.alarm.map_or(soon, |alarm| alarm.min(soon));
            self.set_alarm(watermark.source, Some(sooner));
        }
        self.update_repair(context, watermark.source, options);
    }

    /// A source whose alarm is due. The alarm is removed.
    pub(super) fn overdue(&mut self, now: Time) -> Option<I> {
        let (at, source) = self.alarms.first().copied()?;
        if at > now {
            return None;
        }
        self.set_alarm(source, None);
        Some(source)
    }

    /// The time of the next alarm.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.alarms.first().map(|alarm| alarm.0)
    }

    pub(super) fn set_alarm(&mut self, source: I, at: Option<Time>) {
        let Some(stream) = self.sources.get_mut(&source) else { return };
        if let Some(old) = stream.alarm {
            self.alarms.remove(&(old, source));
        }
        self.alarms.extend(at.map(|at| (at, source)));
        stream.alarm = at;
    }

    pub(super) fn get_mut(&mut self, source: I) -> Option<&mut Stream<I>> {
        self.sources.get_mut(&source)
    }

    /// The watermarks of all sources.
    pub(super) fn watermarks(&self, now: Time) -> impl Iterator<Item = Watermark<I>> {
        self.sources.keys().filter_map(move |source| self.watermark(now, *source))
    }

    /// The watermark of a source; `None` if no message of it has come. Messages that have come early count as well.
    /// The receiver of the watermark asks for those before them, too, and would not be notified when they are
    /// delivered here.
    pub(super) fn watermark(&self, now: Time, source: I) -> Option<Watermark<I>> {
        let stream = self.sources.get(&source)?;
        let delivered = (stream.next - 1, stream.delivered_at);
        let (seq, at) = stream.early.last_key_value().map_or(delivered, |(seq, (at, _))| (*seq, *at));
        let id = MessageId { source, incarnation: stream.incarnation, seq };
        (seq > 0).then_some(Watermark { id, age: now.since(at) })
    }

    /// Whether this node has delivered the messages of this incarnation up to `last`.
    pub(super) fn has_delivered(&self, first: &MessageId<I>, last: u64) -> bool {
        let stream = self.sources.get(&first.source);
        stream.is_some_and(|stream| stream.incarnation == first.incarnation && stream.next > last)
    }

    /// The first and the last number of the gap before the next early message.
    pub(super) fn gap(&self, source: I) -> Option<(MessageId<I>, u64)> {
        let stream = self.sources.get(&source)?;
        let first = MessageId { source, incarnation: stream.incarnation, seq: stream.next };
        let last = stream.early.keys().next().map_or(stream.known, |early| early - 1);
        (stream.next <= last).then_some((first, last))
    }

    /// Whether no message of a source was delivered yet.
    pub(super) fn is_fresh(&self, source: I) -> bool {
        self.sources.get(&source).is_some_and(|stream| stream.fresh)
    }

    /// Skips a gap. If no later message has come, this node only knows that some exist. Then it forgets their
    /// numbers instead, and does not wait for them again if a later message comes.
    pub(super) fn skip(&mut self, context: Context<I>, source: I, options: &BroadcastOptions) {
        let Some(stream) = self.sources.get_mut(&source) else { return };
        stream.repair = None;
        if let Some(early) = stream.early.keys().next().copied() {
            self.skipped = self.skipped.saturating_add(stream.pass_over(early));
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

    /// Ensures that there is a stream for this incarnation of a source. Returns false for an earlier incarnation, or
    /// if there are too many sources.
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
                // The incarnation has ended, so the missing messages will not come any more. The early ones are
                // delivered before the new incarnation begins.
                while let Some(&early) = stream.early.keys().next() {
                    self.skipped = self.skipped.saturating_add(early - stream.next);
                    stream.next = early;
                    stream.deliver_early(id.source, &mut self.ready, &mut self.early_bytes);
                }
                self.set_alarm(id.source, None);
            }
            None => {}
        }
        let stream = Stream {
            incarnation: id.incarnation,
            next: 1,
            known: 0,
            given_up: 0,
            early: BTreeMap::new(),
            fresh: true,
            delivered_at: now,
            active_at: now,
            alarm: None,
            repair: None,
        };
        self.sources.insert(id.source, stream);
        true
    }

    /// Begins a repair if there is a gap now, and ends it if there is none any more.
    fn update_repair(&mut self, context: Context<I>, source: I, options: &BroadcastOptions) {
        let gap = self.gap(source).is_some();
        let Some(stream) = self.sources.get_mut(&source) else { return };
        if !gap {
            stream.repair = None;
            if stream.alarm.is_some() {
                self.set_alarm(source, None);
            }
        } else if stream.repair.is_none() {
            let give_up = context.now + options.gap_timeout;
            stream.repair = Some(Repair { give_up, tried: Vec::new(), hint: context.from });
            self.set_alarm(source, Some(context.now + options.repair_delay));
        }
    }

    /// Forgets sources that were silent for so long that no cache can hold messages of them. If they come back, no
    /// message is delivered twice. Returns whether there is room for a new source.
    fn sweep(&mut self, now: Time, options: &BroadcastOptions) -> bool {
        if now < self.next_sweep {
            return false;
        }
        self.next_sweep = now + Duration::from_secs(1);
        let silence_max = options.tree.cache_age * 2;
        self.sources.retain(|_, stream| stream.alarm.is_some() || now.since(stream.active_at) <= silence_max);
        self.sources.len() < options.sources_max
    }
}

impl<I: Id> Stream<I> {
    /// Continues with a later number, and returns how many messages were lost by this. Messages from before this
    /// node's start do not count.
    fn pass_over(&mut self, next: u64) -> u64 {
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
        while let Some(entry) = self.early.first_entry().filter(|entry| *entry.key() == self.next) {
            let (at, contents) = entry.remove();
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

/// The memory that a waiting message takes, with an estimate for the overhead.
fn cost(contents: &Bytes) -> usize {
    contents.len() + 128
}
