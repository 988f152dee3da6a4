//! The map: a sorted vector of short sorted vectors.

use std::borrow::Borrow;
use std::ops::{Bound, RangeBounds};
use std::{iter, mem, slice, vec};

/// The maximum number of entries in a leaf.
pub(super) const LEAF_MAX: usize = 64;

/// An ordered map. A search takes logarithmic time. An update moves the entries of one leaf, and the list of
/// leaves if it adds or empties a leaf. That list has a noticeable cost only beyond ten million entries.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// In key order. No leaf is empty.
    leaves: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The index of a leaf, and an index in that leaf or its length.
type Position = (usize, usize);

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self { leaves: Vec::new(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { front: [].iter(), middle: self.leaves.iter(), back: [].iter() }
    }

    pub fn iter_mut(&mut self) -> Mapped<Entries<'_, K, V>, (&K, &mut V)> {
        self.leaves.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub fn keys(&self) -> Mapped<Iter<'_, K, V>, &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> Mapped<Iter<'_, K, V>, &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> Mapped<Entries<'_, K, V>, &mut V> {
        self.leaves.iter_mut().flatten().map(|(_, value)| value)
    }

    pub fn into_keys(self) -> impl DoubleEndedIterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub fn into_values(self) -> impl DoubleEndedIterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (!self.is_empty()).then(|| self.remove_at((0, 0)))
    }

    /// Removes and returns the first entry if its key meets a condition.
    pub fn pop_first_if(&mut self, condition: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        condition(self.first_key_value()?.0).then(|| self.remove_at((0, 0)))
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        let (leaf, length) = self.end();
        Some(self.remove_at((leaf, length.checked_sub(1)?)))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_erased(&mut keep);
    }

    /// Compiled once for each type of map, rather than once for each closure.
    fn retain_erased(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        self.leaves.retain_mut(|leaf| {
            self.len -= leaf.len();
            leaf.retain_mut(|(key, value)| keep(key, value));
            self.len += leaf.len();
            is_kept(leaf)
        });
    }

    /// The position after the last entry.
    fn end(&self) -> Position {
        self.leaves.last().map_or((0, 0), |last| (self.leaves.len() - 1, last.len()))
    }

    fn at(&self, (leaf, index): Position) -> (&K, &V) {
        let (key, value) = &self.leaves[leaf][index];
        (key, value)
    }

    fn value_at(&mut self, (leaf, index): Position) -> &mut V {
        &mut self.leaves[leaf][index].1
    }

    fn insert_at(&mut self, (mut leaf, mut index): Position, key: K, value: V) -> &mut V {
        if self.leaves.is_empty() {
            self.leaves = vec![Vec::with_capacity(1)];
        } else if self.leaves[leaf].len() == LEAF_MAX {
            // Only the last leaf is ever appended to. Ascending keys thus leave full leaves behind.
            let kept = if index == LEAF_MAX { LEAF_MAX } else { LEAF_MAX / 2 };
            let rest = self.leaves[leaf].split_off(kept);
            self.leaves.insert(leaf + 1, rest);
            if index >= kept {
                (leaf, index) = (leaf + 1, index - kept);
            }
        }
        self.leaves[leaf].insert(index, (key, value));
        self.len += 1;
        self.value_at((leaf, index))
    }

    fn remove_at(&mut self, (leaf, index): Position) -> (K, V) {
        let entry = self.leaves[leaf].remove(index);
        self.len -= 1;
        if !is_kept(&mut self.leaves[leaf]) {
            self.leaves.remove(leaf);
        }
        entry
    }

    /// The position of a key, or else the position at which it would be inserted.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let Some((_, others)) = self.leaves.split_last() else { return Err((0, 0)) };
        let leaf = others.partition_point(|leaf| leaf[leaf.len() - 1].0.borrow() < key);
        match self.leaves[leaf].binary_search_by(|(other, _)| other.borrow().cmp(key)) {
            Ok(index) => Ok((leaf, index)),
            Err(index) => Err((leaf, index)),
        }
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        Some(self.at(self.search(key).ok()?))
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(self.get_key_value(key)?.1)
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(self.value_at(self.search(key).ok()?))
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_at(self.search(key).ok()?))
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_entry(key)?.1)
    }

    /// Unlike `BTreeMap::range`, this returns nothing for a range that ends before it starts.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (start, end) = self.positions(&range);
        self.between(start, end)
    }

    pub fn range_mut(&mut self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &mut V)>
    where
        K: Ord,
    {
        let (start, end) = self.positions(&range);
        let leaves = self.leaves.get_mut(start.0..=end.0).unwrap_or_default();
        let parts = (start.0..).zip(leaves).flat_map(move |(number, leaf)| {
            let from = if number == start.0 { start.1 } else { 0 };
            let to = if number == end.0 { end.1 } else { leaf.len() };
            leaf.get_mut(from..to).unwrap_or_default()
        });
        parts.map(|(key, value)| (&*key, value))
    }

    fn positions<Q: Ord + ?Sized>(&self, range: &impl RangeBounds<Q>) -> (Position, Position)
    where
        K: Borrow<Q>,
    {
        let before = |key| self.search(key).unwrap_or_else(|position| position);
        let after = |key| self.search(key).map_or_else(|position| position, |(leaf, at)| (leaf, at + 1));
        let start = match range.start_bound() {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => (0, 0),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.end(),
        };
        (start, end)
    }

    fn between(&self, start: Position, end: Position) -> Iter<'_, K, V> {
        let (front, middle, back): (&[_], &[_], &[_]) = match self.leaves.get(start.0..=end.0) {
            Some([only]) if start < end => (&only[start.1..end.1], &[], &[]),
            Some([first, middle @ .., last]) => (&first[start.1..], middle, &last[..end.1]),
            _ => (&[], &[], &[]),
        };
        Iter { front: front.iter(), middle: middle.iter(), back: back.iter() }
    }

    /// Removes and returns the entries from `key` on.
    #[must_use]
    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        let (Ok((leaf, index)) | Err((leaf, index))) = self.search(key);
        if (leaf, index) == self.end() {
            return Self::new();
        }
        let mut leaves = self.leaves.split_off(leaf);
        if index > 0 {
            let rest = leaves[0].split_off(index);
            self.leaves.push(mem::replace(&mut leaves[0], rest));
        }
        let len = leaves.iter().map(Vec::len).sum();
        self.len -= len;
        Self { leaves, len }
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(position) => Some(mem::replace(self.value_at(position), value)),
            Err(position) => {
                self.insert_at(position, key, value);
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { position: self.search(&key), map: self, key }
    }
}

/// Whether a leaf still has entries. Also frees memory after removals, because leaves are never merged.
fn is_kept<T>(leaf: &mut Vec<T>) -> bool {
    if leaf.len() < leaf.capacity() / 4 {
        leaf.shrink_to(leaf.capacity() / 2);
    }
    !leaf.is_empty()
}

/// The place of a key, which the map may or may not contain.
pub struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    position: Result<Position, Position>,
    key: K,
}

impl<'a, K, V> Entry<'a, K, V> {
    #[expect(clippy::return_self_not_must_use, reason = "the change is the purpose")]
    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if let Ok(position) = self.position {
            change(self.map.value_at(position));
        }
        self
    }

    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        match self.position {
            Ok(position) => self.map.value_at(position),
            Err(position) => self.map.insert_at(position, self.key, value()),
        }
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// An iterator over all entries of a map, or over a range of them.
pub struct Iter<'a, K, V> {
    front: slice::Iter<'a, (K, V)>,
    middle: slice::Iter<'a, Vec<(K, V)>>,
    back: slice::Iter<'a, (K, V)>,
}

type Entries<'a, K, V> = iter::Flatten<slice::IterMut<'a, Vec<(K, V)>>>;

/// Unlike `impl Iterator`, this type is known to have no destructor, so its borrow ends at its last use.
pub(super) type Mapped<I, T> = iter::Map<I, fn(<I as Iterator>::Item) -> T>;

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { front: self.front.clone(), middle: self.middle.clone(), back: self.back.clone() }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front.len() == 0 {
            self.front = self.middle.next().map_or_else(|| mem::take(&mut self.back), |leaf| leaf.iter());
        }
        let (key, value) = self.front.next()?;
        Some((key, value))
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0 {
            self.back =
                self.middle.next_back().map_or_else(|| mem::take(&mut self.front), |leaf| leaf.iter());
        }
        let (key, value) = self.back.next_back()?;
        Some((key, value))
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = iter::Flatten<vec::IntoIter<Vec<(K, V)>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.leaves.into_iter().flatten()
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = Mapped<Entries<'a, K, V>, Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
