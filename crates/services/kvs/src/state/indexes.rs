//! Consul's indexes, and the operations of the client port that use them.
//!
//! The index of a change is the log position of its record plus an offset. The offset increases when keys
//! arrive from another shard. Snapshots from earlier versions contain no indexes, so replicas agree on the
//! indexes only if they all start tracking them at the same log record. Until that record, the store uses the
//! formats of earlier versions.
//!
//! **Invariant.** The index of a key, or of a prefix in one shard, increases with each change. It never
//! decreases, even when the key migrates to another shard.

use ovid_agent::Index;
use ovid_agent::codec::encoded;

use super::State;
use super::entries::{Entry, UNINDEXED};
use crate::protocol::{Action, Change, Reply, Request, Verdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Indexes {
    offset: u64,
    /// The index at which a key was last removed or imported. A missing key reports this index and a prefix
    /// reports at least this index, so no tombstones are needed.
    floor: u64,
}

encoded! { struct Indexes { offset, floor } }

impl State {
    pub(crate) fn has_indexes(&self) -> bool {
        self.indexes.is_some()
    }

    /// Enables indexes, and ensures that all future indexes are higher than `above`.
    pub(crate) fn start_indexes(&mut self, above: u64) {
        let indexes = self.indexes.get_or_insert(Indexes { offset: UNINDEXED, floor: UNINDEXED });
        indexes.offset = indexes.offset.max(above.saturating_sub(self.applied.0));
        self.indexes_changed();
    }

    /// The index for a change that the last applied record makes.
    pub(super) fn current_index(&self) -> u64 {
        self.indexes.map_or(UNINDEXED, |indexes| self.applied.0 + indexes.offset)
    }

    pub(super) fn raise_floor(&mut self) {
        let floor = self.current_index();
        if let Some(indexes) = &mut self.indexes {
            indexes.floor = floor;
            self.indexes_changed();
        }
    }

    /// Sets a key. As in Consul, rewriting the same value and flags leaves the key's index unchanged.
    pub(super) fn put(&mut self, key: &str, value: &[u8], flags: u64) {
        let (old, modified) = (self.entries.get(key), self.current_index());
        if old.is_some_and(|old| *old.value == *value && old.flags == flags) {
            return;
        }
        let created = old.map_or(modified, |old| old.created);
        self.entries.insert(key, Entry { value: value.into(), flags, created, modified });
        self.key_changed(key);
    }

    /// Removes a key, and returns whether it existed.
    pub(crate) fn remove(&mut self, key: &str) -> bool {
        let existed = self.entries.remove(key).is_some();
        if existed {
            self.key_changed(key);
            self.raise_floor();
        }
        existed
    }

    /// Applies the write in the record at `index`, unless it is a duplicate. Returns `None` if its gateway no
    /// longer waits for it. `is_moving` says whether this shard is handing keys over.
    pub(crate) fn write(&mut self, index: Index, request: &Request, is_moving: bool) -> Option<Reply> {
        self.advance(index);
        let Action::Write { number, slot, change } = &request.action else { return None };
        let gateway = request.call.wrapping_sub(*number);
        match self.writers.last(gateway, *slot) {
            Some((last, verdict)) if last == *number => return Some(Reply::Written(verdict)),
            Some((last, _)) if last > *number => return None,
            _ => {}
        }
        if request.is_prefix && is_moving {
            // Postpone a prefix delete, because a copy of a matching key may already be on its way to a new
            // shard.
            return Some(Reply::NotReady("keys are moving to new shards".to_owned()));
        }
        if !self.has_indexes() {
            // The `StartIndexes` record was lost to log corruption.
            self.start_indexes(0);
        }
        let verdict = self.change(request, change);
        self.remember_write(gateway, *slot, *number, verdict);
        Some(Reply::Written(verdict))
    }

    fn change(&mut self, request: &Request, change: &Change) -> Verdict {
        let key = request.key.as_str();
        let modified = || self.entries.get(key).map(|entry| entry.modified);
        match change {
            Change::Refuse => return Verdict::Full,
            Change::Put { cas: Some(cas), .. } if modified().unwrap_or(0) != *cas => {
                return Verdict::Conflict;
            }
            Change::Delete { cas: Some(cas) } if modified().is_some_and(|index| index != *cas) => {
                return Verdict::Conflict;
            }
            Change::Put { value, flags, .. } => self.put(key, value, *flags),
            Change::Delete { .. } => {
                let chunks = if request.is_prefix { self.entries.detach(key) } else { Vec::new() };
                if !chunks.is_empty() {
                    self.chunks_deleted(chunks);
                    self.raise_floor();
                }
                for key in self.matches(request, key).map(|(key, _)| key.to_owned()).collect::<Vec<_>>() {
                    self.remove(&key);
                }
            }
        }
        Verdict::Applied
    }

    /// The index of the key or prefix of a request.
    pub(crate) fn index_of(&self, request: &Request) -> u64 {
        let floor = self.indexes.map_or(UNINDEXED, |indexes| indexes.floor);
        if request.is_prefix {
            return self.entries.newest(&request.key, floor);
        }
        self.entries.get(&request.key).map_or(floor, |entry| entry.modified)
    }

    /// Reads one page of the entries of a request.
    pub(crate) fn read(&self, request: &Request, with_values: bool, from: Option<&str>) -> Reply {
        let (mut items, mut bytes, mut next) = (Vec::new(), 0, None);
        for (key, entry) in self.matches(request, from.unwrap_or(&request.key)) {
            if bytes >= PAGE_BYTES {
                next = Some(key.to_owned());
                break;
            }
            let item = entry.to_item(key, with_values);
            bytes += item.key.len() + item.value.len() + ITEM_OVERHEAD_BYTES;
            items.push(item);
        }
        Reply::Found { index: if from.is_none() { self.index_of(request) } else { 0 }, items, next }
    }

    fn matches<'a>(
        &'a self,
        request: &'a Request,
        from: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Entry)> + use<'a> {
        let Request { is_prefix, key, .. } = request;
        let entries = self.entries.starting_at(from);
        entries.take_while(move |(name, _)| if *is_prefix { name.starts_with(key) } else { name == key })
    }
}

/// The soft limit on the size of one page of a listing. The page's last entry may exceed it.
const PAGE_BYTES: usize = 256 * 1024;
/// The maximum number of bytes that flags and indexes add to an encoded entry.
pub(super) const ITEM_OVERHEAD_BYTES: usize = 30;
