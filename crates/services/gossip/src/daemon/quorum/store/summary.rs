//! Data that is derived from the store, so that no query has to visit all keys or all lock delays. It is not
//! stored, but rebuilt in slices.
//!
//! The keys are divided into blocks, each of which knows the highest index among its keys. A deletion need
//! not lower that index, because the key's tombstone or the store's `floor` is higher still.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use ovid_service::Slice;

use super::keys::Stored;
use super::{Store, under};

pub(super) struct Summary {
    /// A block reaches from its name to that of the next. The first one has the empty name.
    blocks: BTreeMap<String, Block>,
    /// The keys in a lock delay, each after the index at which the delay began.
    pub(super) delayed: BTreeSet<(u64, String)>,
    /// Where the rebuild continues.
    next_key: Option<String>,
    next_delay: Option<Bound<String>>,
}

#[derive(Default)]
struct Block {
    keys: usize,
    index: u64,
}

impl Default for Summary {
    fn default() -> Self {
        Self {
            blocks: BTreeMap::new(),
            delayed: BTreeSet::new(),
            next_key: Some(String::new()),
            next_delay: Some(Unbounded),
        }
    }
}

/// Equal stores may have different blocks.
impl PartialEq for Summary {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Summary {
    pub(super) fn is_complete(&self) -> bool {
        self.next_key.is_none() && self.next_delay.is_none()
    }

    pub(super) fn forget_keys(&mut self) {
        (self.blocks, self.next_key) = (BTreeMap::new(), Some(String::new()));
    }

    /// Accounts for a write at `index`, which has changed the number of keys by `added`.
    pub(super) fn on_write(&mut self, keys: &BTreeMap<String, Stored>, key: &str, index: u64, added: isize) {
        let mut earlier = self.blocks.range_mut::<str, _>((Unbounded, Included(key))).rev();
        let (name, block) = earlier.next().expect("the first block starts before every key");
        block.keys = block.keys.checked_add_signed(added).expect("a deleted key was counted");
        block.index = block.index.max(index);
        if block.keys >= 2 * BLOCK_KEYS {
            let name = name.clone();
            let rest = self.add_block(keys, name).expect("the block has a second half");
            self.add_block(keys, rest);
        } else if added < 0
            && let Some((_, previous)) = earlier.next()
            && (block.keys == 0 || previous.keys + block.keys <= BLOCK_KEYS)
        {
            *previous = Block { keys: previous.keys + block.keys, index: previous.index.max(block.index) };
            let name = name.clone();
            self.blocks.remove(&name);
        }
    }

    /// Makes a block of the keys from `name` on, and returns the first key that is left over.
    fn add_block(&mut self, keys: &BTreeMap<String, Stored>, name: String) -> Option<String> {
        let (mut rest, mut block) = (keys.range::<String, _>(&name..), Block::default());
        for (_, stored) in rest.by_ref().take(BLOCK_KEYS) {
            block = Block { keys: block.keys + 1, index: block.index.max(stored.modified) };
        }
        self.blocks.insert(name, block);
        rest.next().map(|(key, _)| key.clone())
    }
}

impl Store {
    pub(super) fn rebuild_summary(&mut self, slice: &mut Slice) {
        let summary = &mut self.summary;
        while !slice.is_spent()
            && let Some(name) = summary.next_key.take()
        {
            summary.next_key = summary.add_block(&self.keys, name);
            slice.spend(BLOCK_KEYS * size_of::<u64>());
        }
        while !slice.is_spent()
            && let Some(from) = summary.next_delay.take()
            && let Some((key, delay)) = self.delays.range::<String, _>((from, Unbounded)).next()
        {
            summary.delayed.insert((delay.since, key.clone()));
            summary.next_delay = Some(Excluded(key.clone()));
            slice.spend(key.len());
        }
    }

    /// The indexes of the blocks that lie wholly under `prefix`, and of the other keys under it.
    pub(super) fn indexes_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = u64> {
        let mut blocks = under(&self.summary.blocks, prefix);
        let (first, last) = (blocks.clone().next(), blocks.next_back());
        let head =
            under(&self.keys, prefix).take_while(move |(key, _)| first.is_none_or(|(name, _)| *key < name));
        let tail = last.into_iter().flat_map(|(name, _)| self.keys.range::<String, _>(name..));
        let edges = head.chain(tail.take_while(move |(key, _)| key.starts_with(prefix)));
        edges.map(|(_, stored)| stored.modified).chain(blocks.map(|(_, block)| block.index))
    }
}

const BLOCK_KEYS: usize = 256;
