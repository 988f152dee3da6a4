//! Consistent reads of a table that keeps changing. Before the table changes an entry that a view has yet to
//! read, it gives the view the old value. So opening a view copies nothing.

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
    former: BTreeMap<K, Option<V>>,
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
        self.views.borrow_mut().retain(|view| {
            let Some(view) = view.upgrade() else { return false };
            let Unread { range, former, copy } = &mut *lock(&view);
            if range.contains(key) {
                former.entry(key.clone()).or_insert_with(|| self.get(key).map(*copy));
            }
            true
        });
    }
}

impl<K: Serialize + Ord + Clone, V> View<K, V> {
    /// Whether the view was opened on this table, and not on one that it has replaced.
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
                    read(&key, &value);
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
}
