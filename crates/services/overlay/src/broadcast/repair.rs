//! Gap repair: fetches the messages that are missing from a source's sequence, using the neighbours' caches.

use std::time::Duration;

use ovid_agent::time::Time;

use super::super::{Blob, Id, MessageId};
use super::message::{ANSWERS_MAX, CachedMessage, WATERMARKS_MAX, Watermark};
use super::{Broadcast, BroadcastMessage, Out};

impl<I: Id> Broadcast<I> {
    /// Handles a watermark, which says that neighbour `from` has received a source's messages up to
    /// `watermark.id`.
    pub(super) fn on_watermark(&mut self, now: Time, from: I, watermark: &Watermark<I>) {
        if watermark.id.source != self.own.source {
            let context = self.context(now, from);
            self.streams.on_watermark(context, watermark, &self.options);
        } else if (1..INCARNATION_STEP_MAX)
            .contains(&watermark.id.incarnation.saturating_sub(self.own.incarnation))
        {
            // Another node remembers a higher incarnation of this node. Incarnations come from the clock, so
            // this node's clock must have been set back. Move past that incarnation, or the other nodes would
            // ignore this node's messages.
            let incarnation = watermark.id.incarnation + 1;
            self.own = MessageId { incarnation, seq: 0, ..self.own };
            self.tree.begin_incarnation(incarnation);
        }
    }

    /// Handles the expiry of a source's repair timer: requests the missing messages, or skips the gap.
    pub(super) fn repair_gap(&mut self, now: Time, source: I, out: &mut Out<I>) {
        let context = self.context(now, self.own.source);
        let Some((first, last)) = self.streams.gap(source) else { return };
        let neighbours: Vec<I> = self.tree.neighbours().collect();
        let Some(repair) = self.streams.get_mut(source).and_then(|stream| stream.repair.as_mut()) else {
            return;
        };
        let untried = |peer: &I| neighbours.contains(peer) && !repair.tried.contains(peer);
        let next = Some(repair.hint).filter(untried).or_else(|| neighbours.iter().copied().find(untried));
        if neighbours.is_empty() {
            // A node without neighbours keeps the gap open until it has a neighbour to query.
            repair.give_up = now + self.options.gap_timeout;
            return self.streams.set_timer(source, Some(now + self.options.ask_timeout));
        }
        if now >= repair.give_up {
            return self.streams.skip(context, source, &self.options);
        }
        let Some(peer) = next else {
            let give_up = repair.give_up;
            return self.streams.set_timer(source, Some(give_up));
        };
        repair.tried.push(peer);
        let again = (now + self.options.ask_timeout).min(repair.give_up);
        self.streams.set_timer(source, Some(again));
        self.counts.asked += 1;
        out.send(peer, BroadcastMessage::Ask { first, last, age_max: now.since(context.since) });
    }

    /// Handles `Ask`: replies with cached messages, up to a count and size limit. The requester sends another
    /// `Ask` for the rest.
    pub(super) fn on_ask(
        &self,
        now: Time,
        from: I,
        first: MessageId<I>,
        last: u64,
        age_max: Duration,
        out: &mut Out<I>,
    ) {
        let mut bytes = 0;
        let messages = self.tree.cached_from(now, first).take_while(|(seq, ..)| *seq <= last);
        let messages = messages.filter(|(_, at, _)| now.since(*at) <= age_max).take(ANSWERS_MAX);
        let messages: Vec<CachedMessage> = messages
            .take_while(|(_, _, Blob(contents))| {
                let first = bytes == 0;
                bytes += contents.len();
                first || bytes <= ANSWER_BYTES_MAX
            })
            .map(|(seq, at, Blob(contents))| CachedMessage {
                seq,
                age: now.since(at),
                contents: contents.clone(),
            })
            .collect();
        let own = first.source == self.own.source && first.incarnation == self.own.incarnation;
        let delivered = self.streams.has_delivered(&first, last);
        let predates_requester = now.since(self.context(now, from).since) >= age_max;
        let whole = own || (delivered && predates_requester);
        out.send(from, BroadcastMessage::Answer { first, whole, messages: messages.into() });
    }

    /// Handles a repair reply, and sends another request if messages are still missing.
    pub(super) fn on_answer(
        &mut self,
        now: Time,
        from: I,
        first: &MessageId<I>,
        (whole, messages): (bool, Vec<CachedMessage>),
        out: &mut Out<I>,
    ) {
        let source = first.source;
        let incarnation = self.streams.get_mut(source).map(|stream| stream.incarnation);
        if incarnation != Some(first.incarnation) {
            return;
        }
        let context = self.context(now, from);
        for CachedMessage { seq, age, contents } in messages {
            let id = MessageId { seq, ..*first };
            if contents.len() > self.options.tree.payload_bytes_max {
                continue;
            }
            let at = now - age;
            if self.streams.offer(context, &id, (at, contents.clone()), &self.options) {
                self.counts.repaired += 1;
                self.tree.adopt(now, id, Blob(contents), at);
                self.note_progress(now, source);
            }
        }
        let fresh = self.streams.is_fresh(source);
        let Some(stream) = self.streams.get_mut(source) else { return };
        let progress = stream.next > first.seq;
        let Some(repair) = &mut stream.repair else { return };
        // Send another request only if this reply was solicited or made progress. Otherwise a neighbour could
        // keep this node busy with unsolicited replies.
        let asked = repair.tried.contains(&from) || progress;
        if progress {
            repair.hint = from;
        }
        if asked && whole && fresh {
            // The neighbour has seen the whole range, so the messages that it left out were sent before this
            // node joined. Skip them.
            self.streams.skip(context, source, &self.options);
        } else if asked {
            self.repair_gap(now, source, out);
        }
    }

    /// Records that this node has received messages from `source` that it has not forwarded, and schedules a
    /// watermark to tell the neighbours.
    pub(super) fn note_progress(&mut self, now: Time, source: I) {
        self.progressed.insert(source);
        self.progress_at.get_or_insert(now + WATERMARK_BATCH_DELAY);
    }

    /// Sends the pending watermarks to all neighbours, so that they can request the messages that they lack.
    pub(super) fn send_progress(&mut self, now: Time, out: &mut Out<I>) {
        self.progress_at = None;
        let sources = std::mem::take(&mut self.progressed);
        let watermarks: Vec<Watermark<I>> =
            sources.into_iter().filter_map(|source| self.streams.watermark(now, source)).collect();
        for watermarks in watermarks.chunks(WATERMARKS_MAX) {
            for peer in self.tree.neighbours() {
                out.send(peer, BroadcastMessage::Highest(watermarks.into()));
            }
        }
    }
}

/// The maximum payload bytes in a reply. The first message is always included, even if it is larger.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// A report that this node once had a higher incarnation is ignored if the difference is at least this large,
/// because no clock is set back that far.
const INCARNATION_STEP_MAX: u64 = 1 << 40;

/// How long watermarks are batched before they are sent.
const WATERMARK_BATCH_DELAY: Duration = Duration::from_millis(100);
