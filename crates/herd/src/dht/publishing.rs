//! The values of this node. Each is published anew before its record expires, and sooner if the nodes that keep it go away fast.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;

use super::id::{Id, Node};
use super::packet::{Outcome, Question};
use super::record::{LIFETIME_MAX, Record, SLOTS, VALUE_BYTES_MAX};
use super::requests::Purpose;
use super::searching::Aim;
use super::{Dht, DhtError, DhtEvent};

#[derive(Debug)]
pub(super) struct Publication {
    /// Empty if it is withdrawn.
    value: Bytes,
    lifetime: Duration,
    published_ms: u64,
    state: State,
    /// How long after one publication the next one follows.
    interval: Duration,
    /// The nodes that kept the last record.
    holders: Vec<Node>,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// Published anew at this time.
    Due(Time),
    /// Its closest nodes are looked for.
    FindingNodes,
    /// They are asked to keep it.
    Storing { asked: usize, open: usize, refused: usize },
}

/// The most values of a node.
const PUBLICATIONS_MAX: usize = 65_536;
const INTERVAL_FIRST: Duration = Duration::from_secs(120);
const INTERVAL_MIN: Duration = Duration::from_secs(30);
/// When a value that nobody has kept is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(5);
/// By how much a record may be ahead of the clock: half of the difference between clocks that others tolerate.
const AHEAD_MS_MAX: u64 = 150_000;

impl Dht {
    /// Publishes a value, or replaces the one that this node has at this slot of the key. The value vanishes `lifetime` after this node does.
    pub fn publish(
        &mut self,
        now: Time,
        key: Id,
        slot: u8,
        value: Bytes,
        lifetime: Duration,
    ) -> Result<(), DhtError> {
        if value.is_empty() || value.len() > VALUE_BYTES_MAX {
            return Err(DhtError::Length(value.len()));
        }
        if lifetime < Duration::from_secs(1) || lifetime > LIFETIME_MAX {
            return Err(DhtError::Lifetime);
        }
        if slot >= SLOTS {
            return Err(DhtError::Slot);
        }
        if self.publications.len() >= PUBLICATIONS_MAX && !self.publications.contains_key(&(key, slot)) {
            return Err(DhtError::TooManyValues);
        }
        self.change_publication(now, (key, slot), value, lifetime);
        Ok(())
    }

    /// Withdraws a value. Nodes that cannot be reached now may still show it until its record expires.
    pub fn withdraw(&mut self, now: Time, key: Id, slot: u8) {
        if let Some(publication) = self.publications.get(&(key, slot)) {
            let lifetime = publication.lifetime;
            self.change_publication(now, (key, slot), Bytes::new(), lifetime);
        }
    }

    /// Whether other nodes have a value of this one.
    pub(super) fn is_published(&self, place: &(Id, u8)) -> bool {
        self.publications.get(place).is_some_and(|publication| !publication.holders.is_empty())
    }

    /// The first of so many slots of a key that this node does not use.
    pub(super) fn free_slot(&self, key: Id, slots: u8) -> Option<u8> {
        (0..slots).find(|slot| !self.publications.contains_key(&(key, *slot)))
    }

    fn change_publication(&mut self, now: Time, place: (Id, u8), value: Bytes, lifetime: Duration) {
        let former = self.publications.remove(&place);
        let (published_ms, holders) =
            former.map(|former| (former.published_ms, former.holders)).unwrap_or_default();
        let (state, interval) = (State::Due(now), INTERVAL_FIRST.min(lifetime / 3));
        self.publications
            .insert(place, Publication { value, lifetime, published_ms, state, interval, holders });
        self.upkeep.next_at = self.upkeep.next_at.min(now);
    }

    /// The clock was wrong: other nodes do not keep what was published with that time, or not for long.
    pub(super) fn publish_again(&mut self, now: Time) {
        for publication in self.publications.values_mut() {
            publication.state = State::Due(now);
        }
        self.upkeep.next_at = self.upkeep.next_at.min(now);
    }

    pub(super) fn publish_due(&mut self, now: Time) {
        if !self.has_joined() {
            return;
        }
        let due = self.publications.iter().filter(|(_, publication)| publication.is_due(now));
        let due: Vec<(Id, u8)> = due.map(|(place, _)| *place).collect();
        for place in due {
            if !self.has_room_for_lookups() {
                return;
            }
            let Some(publication) = self.publications.get_mut(&place) else { continue };
            publication.state = State::FindingNodes;
            let holders = publication.holders.clone();
            self.start_lookup(
                now,
                place.0,
                Aim::Publish { key: place.0, slot: place.1, first: None },
                &holders,
            );
        }
    }

    /// The closest nodes of a record are found.
    pub(super) fn publish_to(&mut self, now: Time, place: (Id, u8), mut closest: Vec<Node>) {
        let (key, slot) = place;
        let unix_ms = self.clock.unix_ms(now);
        let own = self.key.id().distance(key);
        let Some(publication) = self.publications.get_mut(&place) else { return };
        if publication.state != State::FindingNodes {
            // The value has changed meanwhile, and has a lookup of its own.
            return;
        }
        // A clock that was set back a little makes no older record. With a time in the future nobody would keep it.
        let after_last = publication.published_ms.saturating_add(1);
        publication.published_ms =
            if is_plausible(after_last, unix_ms) { unix_ms.max(after_last) } else { unix_ms };
        let (value, lifetime) = (publication.value.clone(), publication.lifetime);
        let record = Record::new(key, slot, value, publication.published_ms, lifetime, &self.key);
        publication.adapt(&closest);
        publication.holders.clear();
        let is_close = closest.len() < self.settings.copies
            || closest.last().is_some_and(|last| last.half.place().distance(key) > own);
        if is_close {
            closest.truncate(self.settings.copies - 1);
            let copies = closest.iter().map(|node| node.half).collect();
            self.store.insert(key, record.clone(), now + lifetime, copies);
        }
        publication.state = State::Storing { asked: closest.len(), open: closest.len(), refused: 0 };
        if closest.is_empty() {
            return self.publication_ended(now, place);
        }
        for node in closest {
            let records = vec![(key, record.clone())];
            self.ask(now, node, Question::Store { records }, Purpose::Publish { key, slot });
        }
    }

    /// A node has kept a record of this one, or has not.
    pub(super) fn published_at(
        &mut self,
        now: Time,
        place: (Id, u8),
        by: Option<Node>,
        outcome: Option<Outcome>,
    ) {
        let unix_ms = self.clock.unix_ms(now);
        let Some(publication) = self.publications.get_mut(&place) else { return };
        let State::Storing { open, refused, .. } = &mut publication.state else { return };
        *open -= 1;
        *refused += usize::from(outcome == Some(Outcome::Full));
        let is_last = *open == 0;
        match outcome {
            Some(Outcome::Kept) => publication.holders.extend(by),
            // A hostile node could name a time at which others refuse the record.
            Some(Outcome::Outdated { published_ms }) if is_plausible(published_ms, unix_ms) => {
                publication.published_ms = publication.published_ms.max(published_ms);
            }
            _ => {}
        }
        if is_last {
            self.publication_ended(now, place);
        }
    }

    fn publication_ended(&mut self, now: Time, place: (Id, u8)) {
        let Some(publication) = self.publications.get_mut(&place) else { return };
        let copies = publication.holders.len();
        let (key, slot) = place;
        // A node that has the former value does not refuse its successor.
        let is_refused = copies == 0
            && matches!(publication.state, State::Storing { asked, refused, .. } if refused * 2 > asked);
        if publication.value.is_empty() && (copies > 0 || is_refused) {
            self.publications.remove(&place);
            return;
        }
        let wait = match copies {
            // The key has enough values. Room comes when others expire.
            0 if is_refused => publication.lifetime / 3,
            0 => TRY_AGAIN,
            _ => publication.interval,
        };
        publication.state = State::Due(now + self.rng.duration(wait * 3 / 4, wait * 5 / 4));
        self.events.push_back(DhtEvent::Published { key, slot, copies });
    }
}

/// Whether others would keep a record of this time.
fn is_plausible(published_ms: u64, unix_ms: u64) -> bool {
    published_ms <= unix_ms.saturating_add(AHEAD_MS_MAX)
}

impl Publication {
    fn is_due(&self, now: Time) -> bool {
        matches!(self.state, State::Due(at) if at <= now)
    }

    /// Publishes more often if most of the nodes that kept the last record are no longer among the closest, and less often if most are.
    fn adapt(&mut self, closest: &[Node]) {
        if self.holders.is_empty() {
            return;
        }
        let stayed =
            self.holders.iter().filter(|holder| closest.iter().any(|node| node.half == holder.half)).count();
        let longest = self.lifetime / 3;
        if stayed * 2 < self.holders.len() {
            self.interval = (self.interval / 2).max(INTERVAL_MIN.min(longest));
        } else if stayed * 4 >= self.holders.len() * 3 {
            self.interval = (self.interval * 2).min(longest);
        }
    }
}
