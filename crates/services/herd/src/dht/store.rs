//! The records that a node stores for others.
//!
//! **Limits**, and what happens when they are reached:
//! - A publisher may have [`SLOTS`](super::record::SLOTS) values per key, and [`PUBLISHER_RECORDS_MAX`]
//!   records per node. Further records are rejected.
//! - A key holds at most [`KEY_RECORDS_MAX`] records. Beyond that, each node keeps a random sample: the
//!   records with the smallest hashes, salted per node. Late publishers are therefore found as often as early
//!   ones, an attacker cannot evict a specific value, and the nodes together hold more values than any one of
//!   them.
//! - A node holds at most [`RECORDS_MAX`] records. When it is full, it evicts records of the publishers that
//!   have the most, so a flood from one publisher cannot evict the few records of others. Of a publisher's
//!   records, the node first evicts those farthest from its own id, since other nodes are closer to them.

use ovid_agent::hash::scramble;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::id::{Id, ShortId};
use super::keys::PublicKey;
use super::packet::Outcome;
use super::record::Record;

#[derive(Debug)]
pub(super) struct Store {
    own: Id,
    /// The node's secret salt for sampling.
    salt: u64,
    keys: SortedMap<Id, Vec<StoredRecord>>,
    publishers: SortedMap<PublicKey, usize>,
    len: usize,
}

#[derive(Debug)]
pub(super) struct StoredRecord {
    pub(super) record: Record,
    pub(super) expires_at: Time,
    /// The record's salted hash. A full key keeps the records with the lowest ranks.
    rank: u64,
    /// The nodes that are believed to have the record.
    pub(super) copies: Vec<ShortId>,
}

pub(super) const KEY_RECORDS_MAX: usize = 128;
pub(super) const PUBLISHER_RECORDS_MAX: usize = 16_384;
pub(super) const RECORDS_MAX: usize = 65_536;
const KEYS_SEARCHED: usize = 32;

impl Store {
    pub(super) fn new(own: Id, salt: u64) -> Self {
        Self { own, salt, keys: SortedMap::new(), publishers: SortedMap::new(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The largest number of values under any one key.
    #[cfg(test)]
    pub(super) fn largest(&self) -> usize {
        let values =
            |kept: &Vec<StoredRecord>| kept.iter().filter(|kept| !kept.record.value.is_empty()).count();
        self.keys.values().map(values).max().unwrap_or(0)
    }

    /// The smallest stored key that is at least `from`.
    pub(super) fn key_from(&self, from: Id) -> Option<Id> {
        self.keys.range(from..).next().map(|(key, _)| *key)
    }

    /// The unexpired records of a key, in a stable order.
    pub(super) fn records(&self, now: Time, key: Id) -> impl Iterator<Item = &Record> {
        let kept = self.keys.get(&key).into_iter().flatten();
        kept.filter(move |kept| now < kept.expires_at).map(|kept| &kept.record)
    }

    pub(super) fn kept_mut(&mut self, key: Id) -> impl Iterator<Item = &mut StoredRecord> {
        self.keys.get_mut(&key).into_iter().flatten()
    }

    /// Stores a record that has already been validated. `copies` lists other nodes that have it.
    pub(super) fn insert(
        &mut self,
        key: Id,
        record: Record,
        expires_at: Time,
        copies: Vec<ShortId>,
    ) -> Outcome {
        let rank = self.rank(&record);
        let kept = self.kept_in(key);
        if let Some(former) = kept.iter_mut().find(|kept| kept.rank == rank && is_same(&kept.record, &record))
        {
            if former.record.published_ms > record.published_ms {
                return Outcome::Outdated { published_ms: former.record.published_ms };
            }
            if former.record.published_ms < record.published_ms {
                *former = StoredRecord { record, expires_at, rank, copies };
            }
            return Outcome::Kept;
        }
        let is_full = kept.len() >= KEY_RECORDS_MAX && kept.last().is_some_and(|last| last.rank < rank)
            || self.publishers.get(&record.publisher).is_some_and(|count| *count >= PUBLISHER_RECORDS_MAX);
        if is_full {
            self.forget_if_empty(key);
            return Outcome::Full;
        }
        if self.len >= RECORDS_MAX {
            self.make_room();
        }
        let publisher = record.publisher;
        let kept = self.kept_in(key);
        let index = kept.partition_point(|kept| kept.rank < rank);
        kept.insert(index, StoredRecord { record, expires_at, rank, copies });
        let surplus = if kept.len() > KEY_RECORDS_MAX { kept.pop() } else { None };
        self.len += 1;
        *self.publishers.entry(publisher).or_default() += 1;
        if let Some(surplus) = surplus {
            self.count_removed(surplus.record.publisher);
        }
        Outcome::Kept
    }

    /// Removes expired records.
    pub(super) fn expire(&mut self, now: Time) {
        let mut removed = Vec::new();
        self.keys.retain(|_, kept| {
            kept.retain(|kept| {
                let stays = now < kept.expires_at;
                if !stays {
                    removed.push(kept.record.publisher);
                }
                stays
            });
            !kept.is_empty()
        });
        for publisher in removed {
            self.count_removed(publisher);
        }
    }

    /// Notes that `node` lacks the records of `key`, because replicating them failed.
    pub(super) fn forget_copy(&mut self, key: Id, node: ShortId) {
        self.kept_mut(key).for_each(|kept| kept.copies.retain(|copy| *copy != node));
    }

    /// Finds a key near the id `node` for which that node is believed to hold a record.
    pub(super) fn copied_to(&self, now: Time, node: ShortId) -> Option<Id> {
        let has_copy = |kept: &StoredRecord| now < kept.expires_at && kept.copies.contains(&node);
        // Keys that are adjacent in numeric order tend to be close in XOR distance. Anyone can trigger this
        // scan, so it examines only a few keys on either side of the id.
        let (after, before) = (self.keys.range(node.to_id()..), self.keys.range(..node.to_id()).rev());
        let near = after.take(KEYS_SEARCHED).chain(before.take(KEYS_SEARCHED));
        let copied = near.filter(|(_, kept)| kept.iter().any(has_copy)).map(|(key, _)| *key);
        copied.min_by_key(|key| key.distance(node.to_id()))
    }

    /// Notes that a node has restarted and lost all its records.
    pub(super) fn forget_copies_at(&mut self, node: ShortId) {
        for kept in self.keys.values_mut().flatten() {
            kept.copies.retain(|copy| *copy != node);
        }
    }

    /// Evicts a sixteenth of all records in one batch, because eviction has to scan them all.
    fn make_room(&mut self) {
        let records = self.keys.iter().flat_map(|(key, kept)| {
            let distance = key.distance(self.own);
            kept.iter().map(move |kept| (distance, *key, kept.record.publisher, kept.record.slot))
        });
        let mut records: Vec<_> = records.collect();
        records.sort_unstable();
        let mut nearer: SortedMap<PublicKey, usize> = SortedMap::new();
        // Order the records round-robin: each publisher's record closest to this node's id, then each
        // publisher's second closest, and so on.
        let in_turn = records.into_iter().map(|record| {
            let turn = nearer.entry(record.2).or_default();
            *turn += 1;
            (*turn, record)
        });
        let mut in_turn: Vec<_> = in_turn.collect();
        in_turn.sort_unstable();
        for (_, (_, key, publisher, slot)) in in_turn.into_iter().skip(RECORDS_MAX - RECORDS_MAX / 16) {
            self.kept_in(key).retain(|kept| (kept.record.publisher, kept.record.slot) != (publisher, slot));
            self.count_removed(publisher);
            self.forget_if_empty(key);
        }
    }

    fn kept_in(&mut self, key: Id) -> &mut Vec<StoredRecord> {
        self.keys.entry(key).or_default()
    }

    fn forget_if_empty(&mut self, key: Id) {
        if self.keys.get(&key).is_some_and(Vec::is_empty) {
            self.keys.remove(&key);
        }
    }

    fn count_removed(&mut self, publisher: PublicKey) {
        self.len -= 1;
        if let Some(count) = self.publishers.get_mut(&publisher) {
            *count -= 1;
            if *count == 0 {
                self.publishers.remove(&publisher);
            }
        }
    }

    fn rank(&self, record: &Record) -> u64 {
        let words = record.publisher.0.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        words.fold(scramble(self.salt ^ u64::from(record.slot)), |hash, word| scramble(hash ^ word))
    }
}

/// Whether the two records are versions of the same value.
fn is_same(one: &Record, other: &Record) -> bool {
    (one.publisher, one.slot) == (other.publisher, other.slot)
}
