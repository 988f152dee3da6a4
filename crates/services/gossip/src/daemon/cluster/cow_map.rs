//! A copy-on-write ordered map: clones share memory until they diverge.
//!
//! A simulation of 10,000 members has 10,000 tables of 10,000 entries each, and the tables are nearly
//! identical. Entries are stored in sorted leaves. A write copies only the affected leaf, and only if another
//! map shares it.

use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct CowMap<K, V> {
    /// The leaves in key order. No leaf is empty.
    leaves: Vec<Leaf<K, V>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Leaf<K, V> {
    /// A lower bound for this leaf's keys that is greater than every key of the previous leaf. It is stored
    /// inline so that a search does not dereference `entries`.
    floor: K,
    entries: Arc<Vec<(K, V)>>,
}

/// The maximum number of entries per leaf.
const LEAF_MAX: usize = 32;

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { leaves: Vec::new(), len: 0 }
    }
}

impl<K: Copy + Ord, V: Clone> CowMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        let (leaf, index) = self.find(key).ok()?;
        Some(&self.leaves[leaf].entries[index].1)
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let (leaf, index) = self.find(key).ok()?;
        Some(&mut Arc::make_mut(&mut self.leaves[leaf].entries)[index].1)
    }

    /// Inserts an entry and returns the previous value.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (at, index) = match self.find(key) {
            Ok((leaf, index)) => {
                let previous = &mut Arc::make_mut(&mut self.leaves[leaf].entries)[index].1;
                return Some(std::mem::replace(previous, value));
            }
            Err(index) => index,
        };
        self.len += 1;
        if self.leaves.is_empty() {
            self.leaves.push(Leaf { floor: key, entries: Arc::default() });
        }
        let Leaf { floor, entries } = &mut self.leaves[at];
        *floor = key.min(*floor);
        let leaf = Arc::make_mut(entries);
        leaf.insert(index, (key, value));
        if leaf.len() > LEAF_MAX {
            let upper = leaf.split_off(LEAF_MAX / 2);
            self.leaves.insert(at + 1, Leaf { floor: upper[0].0, entries: Arc::new(upper) });
        }
        None
    }

    pub(super) fn remove(&mut self, key: K) -> Option<V> {
        let (at, index) = self.find(key).ok()?;
        self.len -= 1;
        let leaf = Arc::make_mut(&mut self.leaves[at].entries);
        let (_, value) = leaf.remove(index);
        let len = leaf.len();
        if len == 0 {
            self.leaves.remove(at);
        } else if self.leaves.get(at + 1).is_some_and(|next| len + next.entries.len() <= LEAF_MAX / 2) {
            let next = self.leaves.remove(at + 1);
            Arc::make_mut(&mut self.leaves[at].entries).extend(next.entries.iter().cloned());
        }
        Some(value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.leaves.iter().flat_map(|leaf| leaf.entries.iter()).map(|(key, value)| (*key, value))
    }

    /// Iterates in ring order: the entries after `key`, then the entries before it.
    pub(super) fn ring_after(&self, key: K) -> impl Iterator<Item = (K, &V)> {
        let (leaf, index) = match self.find(key) {
            Ok((leaf, index)) => (leaf, index + 1),
            Err(index) => index,
        };
        let first = self.leaves.get(leaf).map_or(&[][..], |leaf| &leaf.entries[index..]);
        let successors = self.leaves.iter().skip(leaf + 1).flat_map(|leaf| leaf.entries.iter());
        let before = self
            .leaves
            .iter()
            .flat_map(|leaf| leaf.entries.iter())
            .take_while(move |(other, _)| *other < key);
        first.iter().chain(successors).chain(before).map(|(key, value)| (*key, value))
    }

    /// Returns the leaf and index of `key`, or of its insertion point.
    fn find(&self, key: K) -> Result<(usize, usize), (usize, usize)> {
        let leaf = self.leaves.partition_point(|leaf| leaf.floor <= key).saturating_sub(1);
        let Some(found) = self.leaves.get(leaf) else { return Err((0, 0)) };
        match found.entries.binary_search_by_key(&key, |(key, _)| *key) {
            Ok(index) => Ok((leaf, index)),
            Err(index) => Err((leaf, index)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map_and_clones_are_isolated(
            changes in prop::collection::vec((0u16..300, prop::option::weighted(0.7, any::<u8>())), 0..900),
            at in 0u16..300,
        ) {
            let (mut map, mut model) = (CowMap::default(), BTreeMap::new());
            let mut clones = Vec::new();
            for (step, (key, value)) in changes.into_iter().enumerate() {
                let previous = if let Some(value) = value {
                    (map.insert(key, value), model.insert(key, value))
                } else {
                    (map.remove(key), model.remove(&key))
                };
                prop_assert_eq!(previous.0, previous.1);
                if let Some(value) = map.get_mut(at) {
                    *value ^= 1;
                    model.entry(at).and_modify(|value| *value ^= 1);
                }
                if step % 100 == 0 {
                    clones.push((map.clone(), model.clone()));
                }
            }
            clones.push((map, model));
            for (map, model) in clones {
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!(map.get(at), model.get(&at));
                prop_assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
                let ring = model.range(at..).skip(usize::from(model.contains_key(&at))).chain(model.range(..at));
                prop_assert!(map.ring_after(at).eq(ring.map(|(key, value)| (*key, value))));
                prop_assert!(map.leaves.iter().all(|leaf| (1..=LEAF_MAX).contains(&leaf.entries.len())));
            }
        }
    }

    #[test]
    fn a_change_copies_one_leaf() {
        let mut map = CowMap::default();
        for key in 0..1000 {
            map.insert(key, 0);
        }
        let mut changed = map.clone();
        *changed.get_mut(500).expect("inserted") = 1;
        let shared = map
            .leaves
            .iter()
            .zip(&changed.leaves)
            .filter(|(one, other)| Arc::ptr_eq(&one.entries, &other.entries));
        assert_eq!(shared.count(), map.leaves.len() - 1);
    }
}
