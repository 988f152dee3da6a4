//! A map that iterates in insertion order, as Python's `dict` does. This order breaks ties in a trace.

use ovid_agent::sorted::SortedMap;

#[derive(Default)]
pub(super) struct OrderedMap<K, V> {
    pub(super) entries: Vec<(K, V)>,
    indexes: SortedMap<K, usize>,
}

impl<K: Ord + Copy, V: Default> OrderedMap<K, V> {
    /// The value of a key. A new key gets the default value.
    pub(super) fn entry(&mut self, key: K) -> &mut V {
        let index = *self.indexes.entry(key).or_insert_with(|| {
            self.entries.push((key, V::default()));
            self.entries.len() - 1
        });
        &mut self.entries[index].1
    }
}
