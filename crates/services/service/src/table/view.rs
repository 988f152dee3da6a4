//! Consistent reads of a table that keeps changing. Before the table changes an entry that a view has yet to
//! read, it gives the view the old value. So opening a view copies nothing.
//!
//! Views share an old value, but each lists its key. If these lists grow too long, the table detaches all
//! views, and the readers have to start again. The longest list does not count, so that no rate of writes can
//! keep a single reader from finishing.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};
use std::sync::{Arc, Mutex};

use serde::Serialize;

use super::{Table, lock};

/// A cursor over a range of a table, as it was when the view was opened.
pub struct View<K, V>(Arc<Mutex<Unread<K, V>>>);

pub(super) struct Unread<K, V> {
    range: (Bound<K>, Bound<K>),
    /// The former values of the keys that have changed. `None` if the key did not exist.
    /// The mutex keeps a table `Send` even if its values are not `Sync`.
    former: BTreeMap<K, Option<Arc<Mutex<V>>>>,
    copy: fn(&V) -> V,
}

impl<K: Serialize + Ord + Clone, V> Table<K, V> {
    #[doc(hidden)]
    pub fn view(&self, range: (Bound<K>, Bound<K>)) -> View<K, V>
    where
        V: Clone,
    {
        let unread = Arc::new(Mutex::new(Unread { range, former: BTreeMap::new(), copy: V::clone }));
        let mut views = self.views.borrow_mut();
        views.retain(|view| view.strong_count() > 0);
        views.push(Arc::downgrade(&unread));
        View(unread)
    }

    /// The number of views, each of which may copy an entry that changes.
    #[doc(hidden)]
    pub fn views(&self) -> usize {
        self.views.borrow().len()
    }

    /// Must be called before the entry of `key` changes.
    pub(super) fn preserve(&self, key: &K) {
        let mut views = self.views.borrow_mut();
        let (mut shared, mut total, mut longest) = (None, 0, 0);
        views.retain(|view| {
            let Some(view) = view.upgrade() else { return false };
            let Unread { range, former, copy } = &mut *lock(&view);
            if range.contains(key) {
                let old = || self.get(key).map(|value| Arc::new(Mutex::new(copy(value))));
                former.entry(key.clone()).or_insert_with(|| shared.get_or_insert_with(old).clone());
            }
            (total, longest) = (total + former.len(), former.len().max(longest));
            true
        });
        if total - longest > PRESERVED_MAX {
            for view in views.drain(..).filter_map(|view| view.upgrade()) {
                lock(&view).former.clear();
            }
        }
    }
}

impl<K: Serialize + Ord + Clone, V> View<K, V> {
    /// Whether the view was opened on this table and is still attached. Otherwise it must not be read.
    pub fn is_of(&self, table: &Table<K, V>) -> bool {
        table.views.borrow().iter().any(|view| view.as_ptr() == Arc::as_ptr(&self.0))
    }

    /// Moves past one key, and passes it to `read` if it belongs to the view. Returns `false` at the end.
    pub fn step(&mut self, table: &Table<K, V>, read: impl FnOnce(&K, &V)) -> bool {
        let Unread { range, former, .. } = &mut *lock(&self.0);
        let next = table.range::<K, _>((range.0.as_ref(), Bound::Unbounded)).next();
        let next = next.filter(|(key, _)| range.contains(*key));
        if let Some(first) = former.first_entry().filter(|it| next.is_none_or(|(key, _)| it.key() <= key)) {
            let (key, value) = first.remove_entry();
            if range.contains(&key) {
                if let Some(value) = value {
                    read(&key, &*lock(&value));
                }
                range.0 = Bound::Excluded(key);
            }
            return true;
        }
        let Some((key, value)) = next else { return false };
        read(key, value);
        range.0 = Bound::Excluded(key.clone());
        true
    }

    /// Skips the keys before `key`, which must lie ahead.
    pub fn skip_to(&mut self, key: K) {
        lock(&self.0).range.0 = Bound::Included(key);
    }
}

const PRESERVED_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use ovid_agent::rng::Rng;

    use super::*;

    #[test]
    fn a_view_shows_no_later_change() {
        let (mut rng, mut table) = (Rng::new(1), Table::<u64, u64>::default());
        for _ in 0..200 {
            let expected: Vec<_> = table.range(5..35).map(|(key, value)| (*key, *value)).collect();
            let (mut view, mut seen) = (table.view((Bound::Included(5), Bound::Excluded(35))), Vec::new());
            loop {
                table.insert(rng.below(40), rng.below(1000));
                table.remove(&rng.below(40));
                *table.get_or_default(rng.below(40)) += 1;
                if let Some(value) = table.get_mut(&rng.below(40)) {
                    *value += 1;
                }
                if !view.step(&table, |key, value| seen.push((*key, *value))) {
                    break;
                }
            }
            assert_eq!(seen, expected);
            assert!(view.is_of(&table) && !view.is_of(&table.clone()) && table.views() == 1);
        }
    }

    #[test]
    fn many_views_share_old_values_and_are_detached_by_a_bulk_change() {
        let value = Arc::new(());
        let mut table =
            Table::from((0..1000).map(|key| (key, Arc::clone(&value))).collect::<BTreeMap<_, _>>());
        let views: Vec<_> = (0..128).map(|_| table.view((Bound::Unbounded, Bound::Unbounded))).collect();
        for key in 0..1000_usize {
            table.remove(&key);
            assert!(Arc::strong_count(&value) <= 1001);
            assert_eq!(views[0].is_of(&table), 127 * (key + 1) <= PRESERVED_MAX);
        }
        assert_eq!(Arc::strong_count(&value), 1);
    }

    #[test]
    fn a_single_view_is_never_detached() {
        let mut table = Table::<usize, ()>::default();
        let view = table.view((Bound::Unbounded, Bound::Unbounded));
        for key in 0..=PRESERVED_MAX {
            table.insert(key, ());
        }
        assert!(view.is_of(&table));
    }
}
