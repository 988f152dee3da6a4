//! The keys that a shard owns, derived from the records in its log. During a move (a migration of keys to new
//! shards), the shard hands over one batch of keys at a time. That batch is frozen: no shard serves its keys.

use std::collections::BTreeMap;

use ovid_agent::Key;
use ovid_agent::codec::encoded;

use super::{BatchSize, Divisible, MoveHistory, Parcel, Progress};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ownership {
    /// The current or most recent move in which this shard gives keys away.
    last: Option<Move>,
    /// The number of the last batch that was frozen.
    batches: u64,
    keys_moved: u64,
    /// The number of the last batch imported from each other shard.
    imported: BTreeMap<u32, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Move {
    from: u32,
    to: u32,
    size: BatchSize,
    /// The first key of the frozen batch, or `None` if the move has finished.
    first: Option<String>,
    /// The first key after the batch, or `None` if this is the last batch.
    end: Option<String>,
}

encoded! { struct Ownership { last, batches, keys_moved, imported } }
encoded! { struct Move { from, to, size, first, end } }

/// Where requests for a key should go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLocation {
    Here,
    Frozen,
    Shard(u32),
}

impl Ownership {
    pub(super) fn progress(&self, first_shards: u32) -> Progress {
        match &self.last {
            Some(last) => Progress { from: last.from, to: last.to, finished: last.first.is_none() },
            None => Progress { from: first_shards, to: first_shards, finished: true },
        }
    }

    pub(super) fn history(&self) -> MoveHistory {
        MoveHistory {
            last: self.last.as_ref().map(|last| (last.to, last.from)),
            has_advanced: self.last.as_ref().is_some_and(|last| last.first.as_deref() != Some("")),
            removed: self.batches - u64::from(self.batch().is_some()),
            imported: self.imported.clone(),
        }
    }

    pub fn keys_moved(&self) -> u64 {
        self.keys_moved
    }

    /// Returns the number of the frozen batch, if there is one.
    pub(super) fn batch(&self) -> Option<u64> {
        self.last.as_ref()?.first.as_ref().map(|_| self.batches)
    }

    /// Returns the key that blocks the move because its data is too large, if any. The frozen batch is then
    /// empty.
    pub(super) fn oversized(&self) -> Option<&str> {
        let last = self.last.as_ref()?;
        last.first.as_deref().filter(|_| last.first == last.end)
    }

    /// Returns where shard `own` should send a request for `key`.
    pub(super) fn find(&self, key: &str, own: u32, progress: Progress) -> KeyLocation {
        let before = Key::of(key).shard(progress.from);
        match &self.last {
            // An earlier move gave the key to shard `before`. Only that shard knows whether it has handed the
            // key on in this move, so send the request there.
            _ if before > own => KeyLocation::Shard(before),
            Some(last) if last.moves(key) && is_before(key, last.first.as_deref()) => {
                KeyLocation::Shard(Key::of(key).shard(last.to))
            }
            Some(last) if last.moves(key) && is_before(key, last.end.as_deref()) => KeyLocation::Frozen,
            _ => KeyLocation::Here,
        }
    }

    /// Returns the stored keys that are frozen.
    pub(super) fn frozen<'a>(&'a self, service: &'a impl Divisible) -> impl Iterator<Item = &'a str> {
        let current = self.last.iter().filter_map(|last| Some((last, last.first.as_deref()?)));
        current.flat_map(|(last, first)| {
            let keys = service.keys_from(first).map(|(key, _)| key);
            keys.take_while(|key| is_before(key, last.end.as_deref())).filter(|key| last.moves(key))
        })
    }

    pub(super) fn begin(&mut self, (from, to): (u32, u32), size: BatchSize, service: &impl Divisible) {
        self.last = Some(Move { from, to, size, first: None, end: Some(String::new()) });
        self.freeze_next(service);
    }

    /// Returns the first key after the frozen batch.
    pub(super) fn end(&self) -> Option<String> {
        self.last.as_ref()?.end.clone()
    }

    pub(super) fn set_end(&mut self, end: Option<String>) {
        if let Some(last) = &mut self.last {
            last.end = end;
        }
    }

    /// Deletes the frozen keys from the service, and freezes the next batch.
    pub(super) fn advance(&mut self, service: &mut impl Divisible) {
        let keys: Vec<String> = self.frozen(service).map(str::to_owned).collect();
        for key in &keys {
            service.remove(key);
        }
        self.keys_moved += keys.len() as u64;
        self.freeze_next(service);
    }

    fn freeze_next<A: Divisible>(&mut self, service: &A) {
        let Some(last) = &mut self.last else { return };
        last.first = last.end.take();
        let Some(first) = &last.first else { return };
        self.batches += 1;
        let mut total = 0;
        let next_batch = service.keys_from(first).enumerate().find(|(count, (key, bytes))| {
            total += if last.moves(key) { key.len() + bytes + KEY_OVERHEAD_BYTES } else { 0 };
            let is_full = *count > 0 && (*count >= last.size.keys || total > last.size.bytes);
            is_full || *bytes > A::key_bytes_max() && last.moves(key)
        });
        last.end = next_batch.map(|(_, (key, _))| key.to_owned());
    }

    pub(super) fn has_imported(&self, parcel: &Parcel) -> bool {
        self.imported.get(&parcel.source).is_some_and(|last| *last >= parcel.batch)
    }

    pub(super) fn imported(&mut self, parcel: &Parcel) {
        self.imported.insert(parcel.source, parcel.batch);
    }
}

impl Move {
    fn moves(&self, key: &str) -> bool {
        Key::of(key).shard(self.to) >= self.from
    }
}

/// Whether `key` sorts before `bound`. `None` is an upper bound on all keys.
fn is_before(key: &str, bound: Option<&str>) -> bool {
    bound.is_none_or(|bound| key < bound)
}

/// The per-key overhead in the message that carries a batch, excluding the key and its data.
const KEY_OVERHEAD_BYTES: usize = 8;
