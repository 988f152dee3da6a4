//! A map that records which entries have changed, for incremental snapshots.

use std::borrow::Borrow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

pub(crate) struct Tracked<K, V> {
    map: BTreeMap<K, V>,
    /// `None` while changes are not recorded. It is a cell because serde passes a table by shared reference.
    changed: RefCell<Option<BTreeSet<K>>>,
}

impl<K, V> Tracked<K, V> {
    pub(crate) fn new(map: BTreeMap<K, V>, is_recording: bool) -> Self {
        Self { map, changed: RefCell::new(is_recording.then(BTreeSet::new)) }
    }

    /// Returns the keys that have changed since the last call, and starts recording.
    pub(crate) fn take_changed(&self) -> BTreeSet<K> {
        self.changed.replace(Some(BTreeSet::new())).unwrap_or_default()
    }
}

impl<K: Ord, V> Tracked<K, V> {
    /// Takes one of the keys that have changed.
    pub(crate) fn pop_changed(&self) -> Option<K> {
        self.changed.borrow_mut().as_mut()?.pop_first()
    }

    /// Forgets one key that has an entry or has changed.
    pub(crate) fn pop(&mut self) -> Option<K> {
        let Some(key) = self.pop_changed() else { return Some(self.map.pop_first()?.0) };
        self.map.remove(&key);
        Some(key)
    }
}

impl<K: Ord + Clone, V> Tracked<K, V> {
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.mark(&key);
        self.map.insert(key, value)
    }

    /// Inserts an entry from the snapshot, without marking it as changed.
    pub(crate) fn load(&mut self, key: K, value: V) {
        self.map.insert(key, value);
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.map.remove_entry(key)?;
        self.mark(&key);
        Some(value)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let owned = self.map.get_key_value(key)?.0.clone();
        self.mark(&owned);
        self.map.get_mut(key)
    }

    pub(crate) fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.mark(&key);
        self.map.entry(key).or_default()
    }

    fn mark(&mut self, key: &K) {
        if let Some(changed) = self.changed.get_mut() {
            changed.insert(key.clone());
        }
    }
}

impl<K, V> Deref for Tracked<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}
