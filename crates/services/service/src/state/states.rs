//! The state of each key, and which keys have changed since the last snapshot. Unlike a `Tracked` map, this
//! marks a change in the entry itself, so a command needs only one search among all keys.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::machine::StateMachine;
use crate::slice::Slice;

pub(super) struct States<S> {
    /// Each state, and whether its key is in `changed`.
    map: BTreeMap<Arc<str>, (S, bool)>,
    /// `None` if no snapshots are taken. A key that was removed can be listed several times.
    changed: Option<Vec<Arc<str>>>,
    /// The keys that the current snapshot has yet to save, in descending order.
    saving: Vec<Arc<str>>,
}

impl<S: StateMachine> States<S> {
    pub(super) fn new(keeps_rows: bool) -> Self {
        Self { map: BTreeMap::new(), changed: keeps_rows.then(Vec::new), saving: Vec::new() }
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

    /// Returns a state without marking it as changed.
    pub(super) fn unmarked(&mut self, key: &str) -> Option<&mut S> {
        self.map.get_mut(key).map(|(state, _)| state)
    }

    /// Frees states until none is left or the slice is spent.
    pub(super) fn dismantle(&mut self, slice: &mut Slice) {
        while let Some(mut first) = self.map.first_entry() {
            first.get_mut().0.dismantle(slice);
            if slice.is_spent() {
                return;
            }
            slice.spend(first.remove_entry().0.len());
        }
    }

    /// The next key that has changed since the last snapshot, in ascending order.
    pub(super) fn next_unsaved(&mut self) -> Option<(&Arc<str>, Option<&S>)> {
        if self.saving.is_empty() {
            self.saving = self.changed.replace(Vec::new()).unwrap_or_default();
            self.saving.sort_by(|one, other| other.cmp(one));
            self.saving.dedup();
        }
        let key = self.saving.last()?;
        let state = self.map.get_mut(key).map(|(state, is_changed)| {
            *is_changed = false;
            &*state
        });
        Some((key, state))
    }

    /// Moves past the result of [`Self::next_unsaved`].
    pub(super) fn mark_saved(&mut self) {
        self.saving.pop();
    }
}
