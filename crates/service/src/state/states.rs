//! The state of each key, and which keys have changed since the last snapshot. Unlike a `Tracked` map, this
//! marks a change in the entry itself, so a command needs only one search among all keys.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

pub(super) struct States<S> {
    /// Each state, and whether its key is in `changed`.
    map: BTreeMap<Arc<str>, (S, bool)>,
    /// `None` if no snapshots are taken. A key that was removed can be listed several times.
    changed: Option<Vec<Arc<str>>>,
}

impl<S: Default> States<S> {
    pub(super) fn new(keeps_rows: bool) -> Self {
        Self { map: BTreeMap::new(), changed: keeps_rows.then(Vec::new) }
    }

    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    pub(super) fn get(&self, key: &str) -> Option<&S> {
        self.map.get(key).map(|(state, _)| state)
    }

    pub(super) fn iter_from(&self, first: &str) -> impl Iterator<Item = (&Arc<str>, &S)> + use<'_, S> {
        let entries = self.map.range::<str, _>((Bound::Included(first), Bound::Unbounded));
        entries.map(|(key, (state, _))| (key, state))
    }

    pub(super) fn get_or_default(&mut self, key: &Arc<str>) -> &mut S {
        let (state, is_changed) = self.map.entry(Arc::clone(key)).or_default();
        if let Some(changed) = self.changed.as_mut().filter(|_| !std::mem::replace(is_changed, true)) {
            changed.push(Arc::clone(key));
        }
        state
    }

    /// Inserts a state from the snapshot, without marking it as changed.
    pub(super) fn load(&mut self, key: &Arc<str>, state: S) {
        self.map.insert(Arc::clone(key), (state, false));
    }

    pub(super) fn remove(&mut self, key: &str) {
        if let (Some((key, (_, false))), Some(changed)) = (self.map.remove_entry(key), &mut self.changed) {
            changed.push(key);
        }
    }

    /// Calls `save` for each key that has changed since the last call, in ascending order.
    pub(super) fn save_changed<E>(
        &mut self,
        mut save: impl FnMut(&Arc<str>, Option<&S>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut keys = self.changed.replace(Vec::new()).unwrap_or_default();
        keys.sort();
        keys.dedup();
        keys.iter().try_for_each(|key| {
            let state = self.map.get_mut(key).map(|(state, is_changed)| {
                *is_changed = false;
                &*state
            });
            save(key, state)
        })
    }
}
