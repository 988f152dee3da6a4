//! Publishes this node's values in the DHT. Each value is republished before its record expires, and sooner
//! under high churn.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;

use super::id::{Id, Node};
use super::packet::{Outcome, Rpc};
use super::record::{LIFETIME_MAX, Record, SLOTS, VALUE_BYTES_MAX};
use super::requests::Purpose;
use super::search::LookupGoal;
use super::{Dht, DhtError, DhtEvent};

#[derive(Debug)]
pub(super) struct Publication {
    /// Empty if the value has been withdrawn.
    value: Bytes,
    lifetime: Duration,
    published_ms: u64,
    state: State,
    /// The republish interval.
    interval: Duration,
    /// The nodes that stored the latest record.
    holders: Vec<Node>,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// Waiting to be republished at this time.
    Due(Time),
    /// Looking up the nodes closest to the key.
    FindingNodes,
    /// Waiting for the responses to the `Store` requests.
    Storing { asked: usize, pending: usize, refused: usize },
}

/// The maximum number of values that one node publishes.
const PUBLICATIONS_MAX: usize = 65_536;
const INTERVAL_FIRST: Duration = Duration::from_secs(120);
const INTERVAL_MIN: Duration = Duration::from_secs(30);
/// The retry delay after all nodes have failed to store a value.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How far a record's timestamp may be ahead of the local clock: half of the clock skew that other nodes
/// tolerate.
const AHEAD_MS_MAX: u64 = 150_000;

impl Dht {
    /// Publishes a value, replacing any value that this node has in this slot of the key. Once this node goes
    /// offline, the value expires within `lifetime`.
    pub(crate) fn publish(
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

    /// Withdraws a value. Nodes that are currently unreachable may still return it until its record expires.
    pub(crate) fn withdraw(&mut self, now: Time, key: Id, slot: u8) {
        if let Some(publication) = self.publications.get(&(key, slot)) {
            let lifetime = publication.lifetime;
            self.change_publication(now, (key, slot), Bytes::new(), lifetime);
        }
    }

    /// Whether at least one other node stores this node's value for this key and slot.
    pub(super) fn is_published(&self, key_slot: &(Id, u8)) -> bool {
        self.publications.get(key_slot).is_some_and(|publication| !publication.holders.is_empty())
    }

    /// The lowest slot number below `slots` that this node does not use for this key.
    pub(super) fn free_slot(&self, key: Id, slots: u8) -> Option<u8> {
        (0..slots).find(|slot| !self.publications.contains_key(&(key, *slot)))
    }

    fn change_publication(&mut self, now: Time, key_slot: (Id, u8), value: Bytes, lifetime: Duration) {
        let former = self.publications.remove(&key_slot);
        let (published_ms, holders) = former.map_or_default(|former| (former.published_ms, former.holders));
        let (state, interval) = (State::Due(now), INTERVAL_FIRST.min(lifetime / 3));
        self.publications
            .insert(key_slot, Publication { value, lifetime, published_ms, state, interval, holders });
        self.maintenance.next_at = self.maintenance.next_at.min(now);
    }

    /// Republishes all values after a clock correction. The old records have wrong timestamps, so other nodes
    /// would reject them or expire them early.
    pub(super) fn publish_again(&mut self, now: Time) {
        for publication in self.publications.values_mut() {
            publication.state = State::Due(now);
        }
        self.maintenance.next_at = self.maintenance.next_at.min(now);
    }

    pub(super) fn publish_due(&mut self, now: Time) {
        if !self.has_joined() {
            return;
        }
        let due = self.publications.iter().filter(|(_, publication)| publication.is_due(now));
        let due: Vec<(Id, u8)> = due.map(|(key_slot, _)| *key_slot).collect();
        for key_slot in due {
            if !self.has_room_for_lookups() {
                return;
            }
            let Some(publication) = self.publications.get_mut(&key_slot) else { continue };
            publication.state = State::FindingNodes;
            let holders = publication.holders.clone();
            self.start_lookup(
                now,
                key_slot.0,
                LookupGoal::Publish { key: key_slot.0, slot: key_slot.1, first: None },
                &holders,
            );
        }
    }

    /// Signs the record and stores it on the closest nodes that the lookup found.
    pub(super) fn publish_to(&mut self, now: Time, key_slot: (Id, u8), mut closest: Vec<Node>) {
        let (key, slot) = key_slot;
        let unix_ms = self.clock.unix_ms(now);
        let own = self.key.id().distance(key);
        let Some(publication) = self.publications.get_mut(&key_slot) else { return };
        if publication.state != State::FindingNodes {
            // The value changed during the lookup, and the new value gets its own lookup.
            return;
        }
        // Keep timestamps increasing even if the clock was set back, unless the timestamp would then be so
        // far in the future that other nodes would reject it.
        let after_last = publication.published_ms.saturating_add(1);
        publication.published_ms =
            if is_plausible(after_last, unix_ms) { unix_ms.max(after_last) } else { unix_ms };
        let (value, lifetime) = (publication.value.clone(), publication.lifetime);
        let record = Record::new(key, slot, value, publication.published_ms, lifetime, &self.key);
        publication.adapt(&closest);
        publication.holders.clear();
        let is_close = closest.len() < self.settings.copies
            || closest.last().is_some_and(|last| last.short_id.to_id().distance(key) > own);
        if is_close {
            closest.truncate(self.settings.copies - 1);
            let copies = closest.iter().map(|node| node.short_id).collect();
            self.store.insert(key, record.clone(), now + lifetime, copies);
        }
        publication.state = State::Storing { asked: closest.len(), pending: closest.len(), refused: 0 };
        if closest.is_empty() {
            return self.publication_ended(now, key_slot);
        }
        for node in closest {
            let records = vec![(key, record.clone())];
            self.send_request(now, node, Rpc::Store { records }, Purpose::Publish { key, slot });
        }
    }

    /// Handles the result of one `Store` request for one of this node's records.
    pub(super) fn published_at(
        &mut self,
        now: Time,
        key_slot: (Id, u8),
        by: Option<Node>,
        outcome: Option<Outcome>,
    ) {
        let unix_ms = self.clock.unix_ms(now);
        let Some(publication) = self.publications.get_mut(&key_slot) else { return };
        let State::Storing { pending, refused, .. } = &mut publication.state else { return };
        *pending -= 1;
        *refused += usize::from(outcome == Some(Outcome::Full));
        let is_last = *pending == 0;
        match outcome {
            Some(Outcome::Kept) => publication.holders.extend(by),
            // Adopt the reported timestamp only if it is plausible. A malicious node could report one that
            // would make other nodes reject the next record.
            Some(Outcome::Outdated { published_ms }) if is_plausible(published_ms, unix_ms) => {
                publication.published_ms = publication.published_ms.max(published_ms);
            }
            _ => {}
        }
        if is_last {
            self.publication_ended(now, key_slot);
        }
    }

    fn publication_ended(&mut self, now: Time, key_slot: (Id, u8)) {
        let Some(publication) = self.publications.get_mut(&key_slot) else { return };
        let copies = publication.holders.len();
        let (key, slot) = key_slot;
        // A withdrawal that most nodes reject as `Full` needs no retry. Those nodes do not hold the value,
        // because a node that does always has room for an update.
        let is_refused = copies == 0
            && matches!(publication.state, State::Storing { asked, refused, .. } if refused * 2 > asked);
        if publication.value.is_empty() && (copies > 0 || is_refused) {
            self.publications.remove(&key_slot);
            return;
        }
        let wait = match copies {
            // The nodes have no room for another value under this key. Wait for other values to expire.
            0 if is_refused => publication.lifetime / 3,
            0 => RETRY_DELAY,
            _ => publication.interval,
        };
        publication.state = State::Due(now + self.rng.duration(wait * 3 / 4, wait * 5 / 4));
        self.events.push_back(DhtEvent::Published { key, slot, copies });
    }
}

/// Whether other nodes would accept a record with this timestamp.
fn is_plausible(published_ms: u64, unix_ms: u64) -> bool {
    published_ms <= unix_ms.saturating_add(AHEAD_MS_MAX)
}

impl Publication {
    fn is_due(&self, now: Time) -> bool {
        matches!(self.state, State::Due(at) if at <= now)
    }

    /// Adapts the republish interval to churn: halves it if most previous holders are no longer among the
    /// closest nodes, and doubles it if at least three quarters still are.
    fn adapt(&mut self, closest: &[Node]) {
        if self.holders.is_empty() {
            return;
        }
        let stayed = self
            .holders
            .iter()
            .filter(|holder| closest.iter().any(|node| node.short_id == holder.short_id))
            .count();
        let longest = self.lifetime / 3;
        if stayed * 2 < self.holders.len() {
            self.interval = (self.interval / 2).max(INTERVAL_MIN.min(longest));
        } else if stayed * 4 >= self.holders.len() * 3 {
            self.interval = (self.interval * 2).min(longest);
        }
    }
}
