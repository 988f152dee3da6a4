//! One node's copy of a group's messages, delivered in causal order. The nodes that follow a group are its
//! *followers*, and a message is *shown* when it is delivered to the user.
//!
//! **Rules.**
//! - A message is shown once. It normally waits until its predecessors, the messages that its author had
//!   seen, have been shown.
//! - The wait ends early once this follower has caught up with one of its neighbours. Predecessors that are
//!   still missing then count as lost ([`History::release`]). Otherwise the wait ends after a timeout.
//! - Followers keep the most recent messages, limited by count, size and age. No author may use more than
//!   half of the capacity. All followers order messages identically, so followers with the same limits keep
//!   the same messages.

mod inventory;

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::hash::scramble;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{POSSIBLE_FROM_MS, Time};
use thiserror::Error;

pub(crate) use self::inventory::{Inventory, Run};
pub(super) use self::inventory::{covers, runs_of};
use super::message::{AFTER_MAX, GroupId, Message, MessageId, MessageName, Place, Stream};
use super::person::PersonId;

/// How much of a group's history a follower keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub messages: usize,
    pub bytes: usize,
    pub age: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { messages: 10_000, bytes: 8 << 20, age: Duration::from_hours(30 * 24) }
    }
}

#[derive(Debug)]
pub(crate) struct History {
    group: GroupId,
    limits: Limits,
    held: SortedMap<MessageId, Held>,
    /// The positions of the shown messages in the group's message order. `all` also includes the waiting
    /// messages.
    shown: SortedSet<Place>,
    all: SortedSet<Place>,
    bytes: usize,
    authors: SortedMap<PersonId, Author>,
    /// The newest evicted position. Messages up to this position are not accepted again.
    horizon: Option<Place>,
    /// The shown messages that have no successor yet.
    heads: SortedSet<Place>,
    /// Maps each missing message to the messages that wait for it.
    missing: SortedMap<MessageId, Vec<MessageId>>,
    waiting: usize,
    /// The time at which each message started waiting, oldest first. Some of these messages may have been
    /// shown since.
    waits: VecDeque<(Time, MessageId)>,
    /// An order-independent hash of the message ids.
    fingerprint: u64,
    to_show: VecDeque<Arc<Message>>,
    to_drop: Vec<MessageId>,
}

#[derive(Debug)]
struct Held {
    message: Arc<Message>,
    is_shown: bool,
}

/// One author's share of the history.
#[derive(Debug, Default)]
struct Author {
    messages: SortedSet<Place>,
    bytes: usize,
    horizon: Option<Place>,
}

/// Why a message was rejected. The history is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Refused {
    #[error("the message is a duplicate")]
    Known,
    #[error("the message is older than the history")]
    Old,
    #[error("the message's timestamp is in the future")]
    Ahead,
    #[error("the message's signature is invalid")]
    Forged,
}

/// How far a message's timestamp may be ahead of the local clock.
pub(crate) const AHEAD_MS_MAX: u64 = 5 * 60_000;
/// How long a message waits for its predecessors.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of tracked heads (shown messages without a successor). A new message lists only some of
/// them as its predecessors.
const HEADS_MAX: usize = 64;

impl History {
    pub(crate) fn new(group: GroupId, limits: Limits) -> Self {
        Self {
            group,
            limits,
            held: SortedMap::new(),
            shown: SortedSet::new(),
            all: SortedSet::new(),
            bytes: 0,
            authors: SortedMap::new(),
            horizon: None,
            heads: SortedSet::new(),
            missing: SortedMap::new(),
            waiting: 0,
            waits: VecDeque::new(),
            fingerprint: 0,
            to_show: VecDeque::new(),
            to_drop: Vec::new(),
        }
    }

    /// Validates and adds a message from any source.
    pub(crate) fn accept(&mut self, now: Time, unix_ms: u64, message: Message) -> Result<(), Refused> {
        self.check(unix_ms, &message)?;
        if !message.is_genuine(self.group) {
            return Err(Refused::Forged);
        }
        let (id, author) = (message.id, message.id.stream.author);
        self.insert(Arc::new(message));
        if self.held.get(&id).is_some_and(|held| !held.is_shown) {
            self.waits.push_back((now, id));
        }
        self.trim_author(author);
        self.trim(unix_ms);
        Ok(())
    }

    /// Checks everything about a message except its signature.
    fn check(&self, unix_ms: u64, message: &Message) -> Result<(), Refused> {
        let place = message.place();
        if self.held.contains_key(&message.id) {
            Err(Refused::Known)
        } else if message.time_ms > unix_ms + AHEAD_MS_MAX {
            Err(Refused::Ahead)
        } else if message.time_ms < self.oldest_ms(unix_ms) || self.is_past(place) {
            Err(Refused::Old)
        } else {
            Ok(())
        }
    }

    /// Whether a position is at or before a horizon (the newest evicted position): either the horizon of the
    /// whole history or the horizon of the message's author.
    fn is_past(&self, place: Place) -> bool {
        let author = self.authors.get(&place.id.stream.author).and_then(|author| author.horizon);
        Some(place) <= self.horizon || Some(place) <= author
    }

    fn oldest_ms(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_sub(u64::try_from(self.limits.age.as_millis()).unwrap_or(u64::MAX))
    }

    fn insert(&mut self, message: Arc<Message>) {
        let (id, place, size) = (message.id, message.place(), message.size());
        self.fingerprint ^= fingerprint_of(id);
        self.bytes += size;
        self.all.insert(place);
        let author = self.authors.entry(id.stream.author).or_default();
        author.messages.insert(place);
        author.bytes += size;
        let missing: SortedSet<MessageId> =
            message.after.iter().filter(|before| self.is_missing(**before)).map(|before| before.id).collect();
        self.held.insert(id, Held { message, is_shown: false });
        if missing.is_empty() {
            return self.show(id);
        }
        self.waiting += 1;
        for before in missing {
            self.missing.entry(before).or_default().push(id);
        }
    }

    fn is_missing(&self, place: Place) -> bool {
        match self.held.get(&place.id) {
            Some(held) => !held.is_shown,
            None => !self.is_past(place),
        }
    }

    /// Shows a message, followed by all messages that it unblocks.
    fn show(&mut self, first: MessageId) {
        let mut ready = VecDeque::from([first]);
        while let Some(id) = ready.pop_front() {
            let Some(held) = self.held.get_mut(&id).filter(|held| !held.is_shown) else { continue };
            held.is_shown = true;
            let message = Arc::clone(&held.message);
            let place = message.place();
            self.shown.insert(place);
            for before in &message.after {
                self.heads.remove(before);
            }
            self.heads.insert(place);
            if self.heads.len() > HEADS_MAX {
                self.heads.pop_first();
            }
            self.to_show.push_back(message);
            ready.extend(self.take_ready(id));
        }
    }

    /// Returns the messages whose last missing predecessor was `id`.
    fn take_ready(&mut self, id: MessageId) -> Vec<MessageId> {
        let mut ready = self.missing.remove(&id).unwrap_or_default();
        ready.retain(|waiting| {
            self.held.get(waiting).is_some_and(|held| {
                !held.is_shown && !held.message.after.iter().any(|before| self.is_missing(*before))
            })
        });
        self.waiting -= ready.len();
        ready
    }

    /// Gives up on all missing messages, and shows the waiting ones in order.
    pub(crate) fn release(&mut self) {
        let waiting: Vec<Place> = self.all.difference(&self.shown).copied().collect();
        self.missing.clear();
        self.waiting = 0;
        for place in waiting {
            self.show(place.id);
        }
    }

    /// Shows the waiting messages that appear in `inventory`, unless they follow one that still waits.
    pub(crate) fn release_all_in(&mut self, inventory: &Inventory) {
        let waiting = self.all.difference(&self.shown).map(|place| place.id);
        for id in waiting.filter(|id| covers(&inventory.runs, *id)).collect::<Vec<_>>() {
            let waits = |before: &Place| self.held.get(&before.id).is_some_and(|held| !held.is_shown);
            if !self.held[&id].message.after.iter().any(waits) {
                self.show_waiting(id);
            }
        }
    }

    /// Shows a message even if some of its predecessors are missing.
    fn show_waiting(&mut self, id: MessageId) {
        if let Some(held) = self.held.get(&id).filter(|held| !held.is_shown) {
            let message = Arc::clone(&held.message);
            self.forget_waiting(&message);
            self.show(id);
        }
    }

    /// Evicts the oldest messages until the history is within its limits.
    pub(crate) fn trim(&mut self, unix_ms: u64) {
        let oldest_ms = self.oldest_ms(unix_ms);
        while let Some(place) = self.all.first().copied() {
            let is_over = self.all.len() > self.limits.messages || self.bytes > self.limits.bytes;
            if !is_over && place.time_ms >= oldest_ms {
                break;
            }
            self.horizon = self.horizon.max(Some(place));
            self.drop_message(place);
        }
    }

    /// Evicts an author's oldest messages until the remaining ones use at most half of the limits. This must
    /// run before `trim`, or the order of arrival would decide which messages stay.
    fn trim_author(&mut self, id: PersonId) {
        let Limits { messages, bytes, .. } = self.limits;
        let too_many =
            |author: &Author| author.messages.len() > messages.div_ceil(2) || author.bytes > bytes / 2;
        while let Some(author) = self.authors.get_mut(&id).filter(|author| too_many(author)) {
            let Some(place) = author.messages.first().copied() else { break };
            author.horizon = author.horizon.max(Some(place));
            self.drop_message(place);
        }
    }

    /// Removes all messages of one author.
    pub(crate) fn drop_author(&mut self, id: PersonId) {
        while let Some(place) = self.authors.get(&id).and_then(|author| author.messages.first().copied()) {
            self.drop_message(place);
        }
    }

    /// Removes and returns, in order, an author's messages whose timestamp is impossibly early or is later
    /// than `latest_ms`. Other followers reject such messages.
    pub(crate) fn take_back(&mut self, id: PersonId, latest_ms: u64) -> Vec<Arc<Message>> {
        let is_wrong = |place: &&Place| !(POSSIBLE_FROM_MS..=latest_ms).contains(&place.time_ms);
        let author = self.authors.get(&id).into_iter();
        let wrong: Vec<Place> =
            author.flat_map(|author| &author.messages).filter(is_wrong).copied().collect();
        let messages = wrong.iter().filter_map(|place| self.get(place.id).map(Arc::clone)).collect();
        for place in wrong {
            self.drop_message(place);
        }
        messages
    }

    /// Removes a message from the wait lists.
    fn forget_waiting(&mut self, message: &Message) {
        self.waiting -= 1;
        for before in &message.after {
            if let Some(waiting) = self.missing.get_mut(&before.id) {
                waiting.retain(|id| *id != message.id);
                if waiting.is_empty() {
                    self.missing.remove(&before.id);
                }
            }
        }
    }

    fn drop_message(&mut self, place: Place) {
        self.all.remove(&place);
        self.shown.remove(&place);
        self.heads.remove(&place);
        let Some(held) = self.held.remove(&place.id) else { return };
        self.fingerprint ^= fingerprint_of(place.id);
        self.bytes -= held.message.size();
        if !held.is_shown {
            self.forget_waiting(&held.message);
        }
        let horizon = self.horizon;
        if let Some(author) = self.authors.get_mut(&place.id.stream.author) {
            author.messages.remove(&place);
            author.bytes -= held.message.size();
            if author.messages.is_empty() && author.horizon <= horizon {
                self.authors.remove(&place.id.stream.author);
            }
        }
        self.to_drop.push(place.id);
        // Cancel any pending display, since a message can be evicted right after it arrives.
        self.to_show.retain(|message| message.id != place.id);
        // Messages that waited for the evicted message can be shown now.
        for waiting in self.take_ready(place.id) {
            self.show(waiting);
        }
    }
}

/// Timeouts and output.
impl History {
    /// Shows the messages whose wait has timed out, and evicts expired messages.
    pub(crate) fn timeout(&mut self, now: Time, unix_ms: u64) {
        while let Some((_, id)) =
            self.waits.front().copied().filter(|(since, _)| *since + PREDECESSOR_TIMEOUT <= now)
        {
            self.waits.pop_front();
            for place in self.waiting_upto(id) {
                self.show_waiting(place.id);
            }
        }
        self.trim(unix_ms);
    }

    /// A waiting message and all the waiting messages that it follows.
    fn waiting_upto(&self, last: MessageId) -> SortedSet<Place> {
        let (mut found, mut to_visit) = (SortedSet::new(), vec![last]);
        while let Some(id) = to_visit.pop() {
            let Some(held) = self.held.get(&id).filter(|held| !held.is_shown) else { continue };
            if found.insert(held.message.place()) {
                to_visit.extend(held.message.after.iter().map(|before| before.id));
            }
        }
        found
    }

    /// The time at which [`History::timeout`] must be called next. Expired messages set no deadline, since
    /// evicting them is not urgent.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waits.front().filter(|_| self.waiting > 0).map(|(since, _)| *since + PREDECESSOR_TIMEOUT)
    }

    /// The next message to show.
    pub(crate) fn next_shown(&mut self) -> Option<Arc<Message>> {
        self.to_show.pop_front()
    }

    /// The messages that were dropped since the last call.
    pub(crate) fn take_dropped(&mut self) -> Vec<MessageId> {
        std::mem::take(&mut self.to_drop)
    }

    /// Loads the messages stored before a restart, without showing them again. Timestamps in the future are
    /// accepted, because the local clock may not be correct yet.
    pub(crate) fn restore(&mut self, unix_ms: u64, messages: Vec<Message>) {
        for message in messages {
            match self.check(unix_ms, &message) {
                Ok(()) | Err(Refused::Ahead) => {
                    let author = message.id.stream.author;
                    self.insert(Arc::new(message));
                    self.trim_author(author);
                }
                // The local clock may be wrong, so delete a message from disk only if it is older than twice
                // the age limit.
                Err(Refused::Old) if message.time_ms < self.oldest_ms(self.oldest_ms(unix_ms)) => {
                    self.to_drop.push(message.id);
                }
                Err(_) => {}
            }
        }
        self.release();
        self.to_show.clear();
        self.trim(unix_ms);
    }
}

/// Queries.
impl History {
    /// The predecessors and the minimum timestamp for the next message that this node writes. Skips messages
    /// that are dated in the future, because other followers would reject a message that refers to one.
    pub(crate) fn heads(&self, unix_ms: u64) -> (Vec<Place>, u64) {
        let is_possible = |head: &&Place| head.time_ms <= unix_ms + AHEAD_MS_MAX;
        let heads: Vec<Place> =
            self.heads.iter().rev().filter(is_possible).take(AFTER_MAX).copied().collect();
        let next_ms = heads.iter().map(|head| head.time_ms + 1).max().unwrap_or(0);
        (heads, next_ms)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of messages that wait for a predecessor.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn get(&self, id: MessageId) -> Option<&Arc<Message>> {
        self.held.get(&id).map(|held| &held.message)
    }

    /// All messages, in no particular order.
    pub(crate) fn messages(&self) -> impl Iterator<Item = &Arc<Message>> {
        self.held.values().map(|held| &held.message)
    }

    /// The bodies of all messages.
    pub(crate) fn bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.messages().map(|message| &message.body)
    }

    /// Looks up a message by its printed id.
    pub(crate) fn find(&self, name: &MessageName) -> Option<&Arc<Message>> {
        let authors = self.authors.keys().filter(|author| author.mark() == name.mark);
        let mut ids = authors.map(|author| MessageId {
            stream: Stream { author: *author, start: name.start },
            number: name.number,
        });
        ids.find_map(|id| self.get(id))
    }

    /// The shown messages between two positions, in order.
    pub(crate) fn range(
        &self,
        from: Bound<Place>,
        to: Bound<Place>,
    ) -> impl DoubleEndedIterator<Item = &Arc<Message>> {
        // An inverted range is empty.
        let is_empty = match (from, to) {
            (Bound::Included(from), Bound::Included(to)) => from > to,
            (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => {
                from >= to
            }
            _ => false,
        };
        let range = (!is_empty).then(|| self.shown.range((from, to)));
        range.into_iter().flatten().map(|place| &self.held[&place.id].message)
    }

    /// One author's messages, in order.
    pub(super) fn written_by(&self, author: PersonId) -> impl DoubleEndedIterator<Item = &Message> {
        let places = self.authors.get(&author).into_iter().flat_map(|author| &author.messages);
        places.map(|place| &*self.held[&place.id].message)
    }

    /// Describes which messages are stored, and up to which positions messages have been evicted.
    pub(crate) fn inventory(&self) -> Inventory {
        let horizons = self.authors.iter().filter_map(|(id, author)| Some((*id, author.horizon?)));
        Inventory {
            runs: runs_of(self.held.keys().copied()),
            horizon: self.horizon,
            horizons: horizons.collect(),
        }
    }

    /// The messages that a follower with this inventory lacks and would accept, oldest first.
    pub(crate) fn beyond(&self, other: &Inventory) -> Vec<&Arc<Message>> {
        let is_past = |place: &Place| {
            let author = other.horizons.get(&place.id.stream.author).copied();
            Some(*place) <= other.horizon || Some(*place) <= author
        };
        let lacking = self.all.iter().filter(|place| !is_past(place) && !covers(&other.runs, place.id));
        lacking.map(|place| &self.held[&place.id].message).collect()
    }
}

fn fingerprint_of(id: MessageId) -> u64 {
    let mut words = id.stream.author.0.as_chunks().0.iter().copied().map(u64::from_be_bytes);
    let author = words.by_ref().fold(0, |hash, word| scramble(hash ^ word));
    scramble(scramble(author ^ id.stream.start).rotate_left(7) ^ id.number)
}

#[cfg(test)]
mod tests;
