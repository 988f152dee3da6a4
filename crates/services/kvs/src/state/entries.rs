//! The store's keys and values, with a running total of the memory that they take.
//!
//! Consecutive entries form *chunks*. A request for a prefix treats each chunk inside that prefix as a whole,
//! and visits single entries only in the two chunks at its ends.

use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::sorted::SortedMap;

use crate::protocol::Item;

/// The index of a key that was last written before the store kept indexes.
pub(super) const UNINDEXED: u64 = 1;

/// The entries by key.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct Entries {
    /// Each chunk by a lower bound of its keys, which is above all keys of earlier chunks. None is empty.
    chunks: SortedMap<Box<str>, Chunk>,
    len: usize,
    bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Chunk {
    pub(super) values: SortedMap<Box<str>, Entry>,
    bytes: u64,
    /// The highest `modified` among the entries, or that of an entry which was removed or replaced.
    newest: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) value: Box<[u8]>,
    pub(super) flags: u64,
    pub(super) created: u64,
    pub(super) modified: u64,
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.chunk_of(key)?.1.values.get(key)
    }

    pub(super) fn insert(&mut self, key: &str, entry: Entry) {
        let chunk = self.chunks.entry(self.bound_of(key).into()).or_default();
        let added = size(key, &entry.value);
        chunk.newest = chunk.newest.max(entry.modified);
        let old = chunk.values.insert(key.into(), entry);
        self.len += usize::from(old.is_none());
        let removed = old.map_or(0, |old| size(key, &old.value));
        (chunk.bytes, self.bytes) = (chunk.bytes + added - removed, self.bytes + added - removed);
        if chunk.values.len() > CHUNK_KEYS_MAX {
            let middle = chunk.values.keys().nth(CHUNK_KEYS_MAX / 2).expect("it is full").clone();
            let upper = Chunk::of(chunk.values.split_off(&middle));
            *chunk = Chunk::of(std::mem::take(&mut chunk.values));
            self.chunks.insert(middle, upper);
        }
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Entry> {
        let bound: Box<str> = self.bound_of(key).into();
        let chunk = self.chunks.get_mut(&bound)?;
        let old = chunk.values.remove(key)?;
        chunk.bytes -= size(key, &old.value);
        self.bytes -= size(key, &old.value);
        self.len -= 1;
        if chunk.values.is_empty() {
            self.chunks.remove(&bound);
        }
        Some(old)
    }

    /// Removes the chunks that lie inside `prefix`, without visiting or freeing their entries.
    pub(super) fn detach(&mut self, prefix: &str) -> Vec<Chunk> {
        let inside = self.overlapping(prefix).filter(|(_, chunk)| chunk.is_inside(prefix));
        let bounds: Vec<Box<str>> = inside.map(|(bound, _)| bound.into()).collect();
        let chunks: Vec<Chunk> = bounds.iter().filter_map(|bound| self.chunks.remove(bound)).collect();
        for chunk in &chunks {
            self.len -= chunk.values.len();
            self.bytes -= chunk.bytes;
        }
        chunks
    }

    /// The maximum of `floor` and of `modified` under `prefix`. No removed entry may be newer than `floor`.
    pub(super) fn newest(&self, prefix: &str, floor: u64) -> u64 {
        self.overlapping(prefix).fold(floor, |newest, (_, chunk)| {
            if chunk.newest <= newest || chunk.is_inside(prefix) {
                return newest.max(chunk.newest);
            }
            let entries = chunk.values.range::<str>((Included(prefix), Unbounded));
            entries
                .take_while(|(key, _)| key.starts_with(prefix))
                .map(|(_, it)| it.modified)
                .fold(newest, u64::max)
        })
    }

    /// The entries in order, starting at the key `first`.
    pub(super) fn starting_at<'a>(
        &'a self,
        first: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Entry)> + use<'a> {
        let mut chunks = self.chunks.range::<str>((Included(self.bound_of(first)), Unbounded));
        let head = chunks.next().map(|(_, chunk)| chunk.values.range::<str>((Included(first), Unbounded)));
        let entries = head.into_iter().chain(chunks.map(|(_, chunk)| chunk.values.iter())).flatten();
        entries.map(|(key, entry)| (&**key, entry))
    }

    /// The chunks that may have keys with `prefix`, each with its bound.
    fn overlapping(&self, prefix: &str) -> impl Iterator<Item = (&str, &Chunk)> {
        let chunks = self.chunks.range::<str>((Included(self.bound_of(prefix)), Unbounded));
        chunks
            .map(|(bound, chunk)| (&**bound, chunk))
            .take_while(move |(it, _)| it.starts_with(prefix) || *it < prefix)
    }

    fn chunk_of(&self, key: &str) -> Option<(&str, &Chunk)> {
        let (bound, chunk) = self.chunks.range::<str>((Unbounded, Included(key))).next_back()?;
        Some((bound, chunk))
    }

    fn bound_of(&self, key: &str) -> &str {
        self.chunk_of(key).map_or("", |(bound, _)| bound)
    }
}

/// The division into chunks depends on the order of the writes, and is no part of the state.
impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        (self.len, self.bytes) == (other.len, other.bytes) && self.starting_at("").eq(other.starting_at(""))
    }
}

impl Chunk {
    fn of(values: SortedMap<Box<str>, Entry>) -> Self {
        let bytes = values.iter().map(|(key, entry)| size(key, &entry.value)).sum();
        let newest = values.values().map(|entry| entry.modified).max().unwrap_or_default();
        Self { values, bytes, newest }
    }

    fn is_inside(&self, prefix: &str) -> bool {
        let ends = [self.values.first_key_value(), self.values.last_key_value()];
        ends.into_iter().flatten().all(|(key, _)| key.starts_with(prefix))
    }
}

impl Entry {
    pub(super) fn unindexed(value: &str) -> Self {
        Self { value: value.as_bytes().into(), flags: 0, created: UNINDEXED, modified: UNINDEXED }
    }

    pub(super) fn of_item(item: &Item) -> Self {
        let Item { flags, created, modified, .. } = *item;
        Self { value: (*item.value).into(), flags, created, modified }
    }

    pub(super) fn to_item(&self, key: &str, with_value: bool) -> Item {
        let value = if with_value { Bytes::copy_from_slice(&self.value) } else { Bytes::new() };
        Item { key: key.to_owned(), value, flags: self.flags, created: self.created, modified: self.modified }
    }

    /// Encodes the entry as a snapshot row. If the entry has no indexes, the row holds only the value, as in
    /// earlier versions.
    pub(super) fn to_row(&self) -> Bytes {
        if self.modified == UNINDEXED {
            return Bytes::copy_from_slice(&self.value);
        }
        let mut row = Vec::with_capacity(self.value.len() + 16);
        row.push(INDEXED_ROW);
        for number in [self.flags, self.created, self.modified] {
            number.put(&mut row);
        }
        row.extend_from_slice(&self.value);
        row.into()
    }

    pub(super) fn of_row(row: &[u8]) -> Option<Self> {
        let Some(rest) = row.strip_prefix(&[INDEXED_ROW]) else {
            return str::from_utf8(row).ok().map(Self::unindexed);
        };
        let mut reader = Reader::copying(rest);
        let (flags, created, modified) = (reader.read().ok()?, reader.read().ok()?, reader.read().ok()?);
        Some(Self { value: (*reader.slice()).into(), flags, created, modified })
    }
}

impl super::State {
    /// The size of all entries, as the quota counts it.
    pub(crate) fn bytes(&self) -> u64 {
        self.entries.bytes
    }

    /// The number of bytes that a put would add.
    pub(crate) fn growth(&self, key: &str, value: &[u8]) -> u64 {
        size(key, value).saturating_sub(self.entries.get(key).map_or(0, |old| size(key, &old.value)))
    }
}

fn size(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + OVERHEAD_BYTES
}

/// Tests have few keys.
const CHUNK_KEYS_MAX: usize = if cfg!(test) { 4 } else { 512 };
/// The estimated memory overhead per entry: its slot in the map and its two allocations.
const OVERHEAD_BYTES: u64 = 128;
/// The first byte of a row with flags and indexes. It is invalid in UTF-8, so no plain text value starts with
/// it.
const INDEXED_ROW: u8 = 0xfe;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn chunks_behave_like_one_map(steps in vec((0..12, "[ab]{0,6}", "[ab]{0,3}"), 0..120)) {
            let (mut entries, mut model, mut floor) = (Entries::default(), BTreeMap::<String, Entry>::new(), 0);
            for (modified, (kind, key, prefix)) in (1..).zip(steps) {
                if kind == 0 {
                    for (key, entry) in entries.detach(&prefix).into_iter().flat_map(|it| it.values) {
                        prop_assert!(key.starts_with(&prefix) && model.remove(&*key) == Some(entry));
                    }
                    prop_assert!(model.keys().filter(|it| it.starts_with(&prefix)).count() < 2 * CHUNK_KEYS_MAX);
                    floor = modified;
                } else if kind == 1 {
                    prop_assert_eq!(entries.remove(&key), model.remove(&key));
                    floor = modified;
                } else {
                    let entry = Entry { modified, ..Entry::unindexed(&prefix) };
                    entries.insert(&key, entry.clone());
                    model.insert(key, entry);
                }
                let later = || model.range(prefix.clone()..).map(|(key, entry)| (key.as_str(), entry));
                prop_assert!(entries.starting_at(&prefix).eq(later()));
                let indexes = later().filter(|(key, _)| key.starts_with(&prefix)).map(|(_, it)| it.modified);
                prop_assert_eq!(entries.newest(&prefix, floor), indexes.fold(floor, u64::max));
                let bytes: u64 = model.iter().map(|(key, entry)| size(key, &entry.value)).sum();
                prop_assert_eq!((entries.len, entries.bytes, entries.get(&prefix)), (model.len(), bytes, model.get(&prefix)));
            }
        }
    }
}
