//! Tables: maps inside a state that store each entry as a separate row of the snapshot.
//!
//! Normally a table serializes as a map. While a replica saves or loads a state, it puts its [`TableStore`]
//! in a thread-local variable, because serde has no other way to pass context. A table then serializes as
//! just its ID, and its entries are saved to or loaded from the store. IDs are random, so a client cannot
//! plant a number in the state that would be mistaken for a table ID.

mod loading;
mod view;

use std::borrow::Borrow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use ovid_agent::hash::scramble;
use serde::de::{DeserializeOwned, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use self::loading::{Loading, Rows};
use self::view::Unread;
pub use self::view::View;
use crate::json;
use crate::slice::Slice;
use crate::tracked::Tracked;

type OpenView<K, V> = Weak<Mutex<Unread<K, V>>>;

/// An ordered map for large states. A snapshot writes only the entries that have changed, whereas it writes
/// the rest of a changed state in full.
///
/// Read it like a [`BTreeMap`]. The keys must be strings or integers.
pub struct Table<K: Serialize, V> {
    /// Empty while `loading` is set.
    entries: OnceCell<Tracked<K, V>>,
    loading: RefCell<Option<Box<Loading<K, V>>>>,
    views: RefCell<Vec<OpenView<K, V>>>,
    /// During the table's first snapshot, the number of entries at its end that have no row yet.
    unsaved: Cell<usize>,
    /// Set once the table has rows in the snapshot. Holds the table's ID, and the list to which the table
    /// adds its rows for deletion when it is dropped.
    stored: OnceCell<(u64, Weak<Garbage>)>,
}

impl<K: Serialize + Ord + Clone, V> Table<K, V> {
    /// Inserts an entry, and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.preserve(&key);
        self.entries_mut().insert(key, value)
    }

    /// Removes an entry, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        if self.views() > 0 {
            self.preserve(self.get_key_value(key)?.0);
        }
        self.entries_mut().remove(key)
    }

    /// Returns a value for modification.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        if self.views() > 0 {
            self.preserve(self.get_key_value(key)?.0);
        }
        self.entries_mut().get_mut(key)
    }

    /// Returns a value for modification, after inserting the default value if the key is missing.
    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.preserve(&key);
        self.entries_mut().get_or_default(key)
    }

    /// Does a part of the work of dropping a table that has been taken out of its state. The table is empty
    /// if some of the slice is left.
    #[doc(hidden)]
    pub fn dismantle(&mut self, slice: &mut Slice) {
        let garbage = self.garbage();
        while !slice.is_spent()
            && let Some(key) = self.entries_mut().pop()
        {
            let json = serde_json::to_vec(&key).ok();
            slice.spend(json.as_ref().map_or(0, Vec::len));
            if let (Some((id, garbage)), Some(json)) = (&garbage, json) {
                lock(garbage).insert((*id, Bytes::copy_from_slice(&json)));
            }
        }
    }
}

impl<K: Serialize, V> Table<K, V> {
    fn with(entries: OnceCell<Tracked<K, V>>) -> Self {
        let (loading, views, unsaved, stored) = Default::default();
        Self { entries, loading, views, unsaved, stored }
    }

    /// Finishes loading at once if the table is used early, as by a state's own `Deserialize`.
    fn entries(&self) -> &Tracked<K, V> {
        self.entries.get_or_init(|| {
            let mut loading = self.loading.take().expect("a table without entries is loading");
            let (lent, mut slice) = (LENT.take(), Slice::UNLIMITED);
            let result = loading.advance(&mut slice);
            LENT.set(lent);
            result.expect("the rows of a table have the type of its entries");
            Tracked::new(loading.map, true)
        })
    }

    fn entries_mut(&mut self) -> &mut Tracked<K, V> {
        self.entries();
        self.entries.get_mut().expect("just loaded")
    }

    fn load_some(&self, slice: &mut Slice) -> serde_json::Result<()> {
        if let Some(loading) = &mut *self.loading.borrow_mut() {
            loading.advance(slice)?;
        }
        if !slice.is_spent() {
            self.entries();
        }
        Ok(())
    }

    fn garbage(&self) -> Option<(u64, Arc<Garbage>)> {
        let (id, garbage) = self.stored.get()?;
        Some((*id, garbage.upgrade()?))
    }
}

impl<K: Serialize, V> From<BTreeMap<K, V>> for Table<K, V> {
    fn from(map: BTreeMap<K, V>) -> Self {
        Self::with(Tracked::new(map, false).into())
    }
}

impl<K: Serialize, V> Default for Table<K, V> {
    fn default() -> Self {
        BTreeMap::new().into()
    }
}

impl<K: Serialize, V> Deref for Table<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        self.entries()
    }
}

impl<K: Serialize + Clone, V: Clone> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        BTreeMap::clone(self).into()
    }
}

impl<K: Serialize + PartialEq, V: PartialEq> PartialEq for Table<K, V> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<K: Serialize + Eq, V: Eq> Eq for Table<K, V> {}

impl<K: Serialize + fmt::Debug, V: fmt::Debug> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl<K: Serialize, V> Drop for Table<K, V> {
    fn drop(&mut self) {
        let (Some((id, garbage)), Some(entries)) = (self.garbage(), self.entries.get()) else { return };
        let changed = entries.take_changed();
        let keys = entries.keys().chain(&changed).filter_map(|key| serde_json::to_vec(key).ok());
        lock(&garbage).extend(keys.map(|key| (id, key.into())));
    }
}

impl<K: Serialize + Ord, V: Serialize> Serialize for Table<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Take the store out of the thread-local variable during this call, so that tables nested in the
        // entries serialize as plain maps.
        let Some(mut store) = LENT.take() else { return (**self).serialize(serializer) };
        let id =
            if store.is_loading { self.load_some(&mut store.slice).map(|()| 0) } else { store.save(self) };
        LENT.set(Some(store));
        serializer.serialize_u64(id.map_err(S::Error::custom)?)
    }
}

impl<'de, K: Serialize + DeserializeOwned + Ord, V: DeserializeOwned> Deserialize<'de> for Table<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Some(mut store) = LENT.take() else { return BTreeMap::deserialize(deserializer).map(Self::from) };
        let table = u64::deserialize(deserializer).and_then(|id| store.load(id).map_err(D::Error::custom));
        LENT.set(Some(store));
        table
    }
}

/// A table's ID and the JSON of one of its keys.
pub(crate) type EntryKey = (u64, Bytes);
/// The rows that no longer belong to any table and must be deleted. Unlike a vector, a tree never moves all
/// its entries in one turn.
type Garbage = Mutex<BTreeSet<EntryKey>>;

/// The rows of all tables of a replica, on their way to or from the snapshot.
#[derive(Default)]
pub(crate) struct TableStore {
    last_id: u64,
    /// The IDs of the tables in the state that is being saved or loaded. During a load, the list is sorted.
    ids: Vec<u64>,
    changes: BTreeMap<EntryKey, Option<Bytes>>,
    /// The keys and values of the restored rows that no state has claimed yet.
    restored: BTreeMap<u64, Rows>,
    /// The work that is left for the current call.
    slice: Slice,
    /// Whether the state is serialized only in order to reach the tables that are still loading.
    is_loading: bool,
    /// Whether the state that is being deserialized has such a table.
    has_unloaded: bool,
    garbage: Arc<Garbage>,
}

thread_local! {
    static LENT: Cell<Option<TableStore>> = const { Cell::new(None) };
}

impl TableStore {
    /// `seed` must differ between the incarnations of all replicas.
    pub(crate) fn new(seed: u64) -> Self {
        Self { last_id: seed, ..Self::default() }
    }

    /// Serializes a state without the entries of its tables. Also returns the IDs of the tables. If
    /// this spends the slice, it has to be repeated before the state changes.
    pub(crate) fn save_state(
        &mut self,
        state: &impl Serialize,
        slice: &mut Slice,
    ) -> serde_json::Result<(Vec<u8>, Vec<u64>)> {
        let json = self.lend(slice, || json::to_string(state).map(String::into_bytes));
        // Each ID is listed twice, because `json::to_string` validates the state before it serializes it.
        let mut ids = std::mem::take(&mut self.ids);
        ids.sort_unstable();
        ids.dedup();
        Ok((json?, ids))
    }

    /// Returns the rows that have changed in the saved states, and the deletions for dropped tables.
    pub(crate) fn take_changes(&mut self, slice: &mut Slice) -> BTreeMap<EntryKey, Option<Bytes>> {
        let mut garbage = lock(&self.garbage);
        while !slice.is_spent()
            && let Some(key) = garbage.pop_first()
        {
            slice.spend(key.1.len());
            self.changes.insert(key, None);
        }
        std::mem::take(&mut self.changes)
    }

    pub(crate) fn restore_row(&mut self, (id, key): EntryKey, value: Bytes) {
        let rows = Arc::make_mut(self.restored.entry(id).or_default());
        rows.insert(rows.len(), (key, value));
    }

    /// Deserializes a state. `ids` lists its tables, whose rows must already have been passed to
    /// [`Self::restore_row`]. Each table gets one `slice`. The flag says whether [`Self::load_some`] has to
    /// follow.
    pub(crate) fn load_state<S: DeserializeOwned>(
        &mut self,
        json: &[u8],
        ids: &[u64],
        mut slice: Slice,
    ) -> serde_json::Result<(S, bool)> {
        self.ids = ids.to_vec();
        let state = self.lend(&mut slice, || json::from_slice(json));
        self.ids.clear();
        // For an untagged enum, serde may have created and dropped a table whose rows are still needed.
        lock(&self.garbage).clear();
        for id in ids {
            self.restored.remove(id);
        }
        Ok((state?, std::mem::take(&mut self.has_unloaded)))
    }

    /// Continues to load the tables of a state. They are complete if some of the slice is left.
    pub(crate) fn load_some(&mut self, state: &impl Serialize, slice: &mut Slice) -> serde_json::Result<()> {
        self.is_loading = true;
        let result = self.lend(slice, || serde_json::to_writer(std::io::sink(), state));
        self.is_loading = false;
        result
    }

    /// Replaces the table IDs in the JSON of a state with the tables' entries, for a migration.
    pub(crate) fn inline(&self, state: &mut Value, ids: &[u64]) -> serde_json::Result<()> {
        if let Some(id) = state.as_u64().filter(|id| ids.binary_search(id).is_ok()) {
            let mut map = Map::new();
            for (key, value) in self.restored.get(&id).into_iter().flat_map(|rows| rows.values()) {
                let key = match serde_json::from_slice(key)? {
                    Value::String(text) => text,
                    other => other.to_string(),
                };
                map.insert(key, json::tree(value)?);
            }
            *state = Value::Object(map);
            return Ok(());
        }
        match state {
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.inline(item, ids)),
            Value::Object(fields) => fields.values_mut().try_for_each(|field| self.inline(field, ids)),
            _ => Ok(()),
        }
    }

    /// Deletes the restored rows that no state has claimed.
    pub(crate) fn finish_restore(&mut self) {
        for (id, rows) in std::mem::take(&mut self.restored) {
            self.changes.extend(rows.values().map(|(key, _)| ((id, key.clone()), None)));
        }
    }

    fn lend<T>(
        &mut self,
        slice: &mut Slice,
        work: impl FnOnce() -> serde_json::Result<T>,
    ) -> serde_json::Result<T> {
        self.slice = *slice;
        LENT.set(Some(std::mem::take(self)));
        let result = crate::machine::catch(work);
        *self = LENT.take().unwrap_or_default();
        *slice = self.slice;
        result.unwrap_or_else(|panic| Err(serde::ser::Error::custom(panic)))
    }

    fn save<K: Serialize + Ord, V: Serialize>(&mut self, table: &Table<K, V>) -> serde_json::Result<u64> {
        let (id, _) = *table.stored.get_or_init(|| {
            table.entries().take_changed();
            table.unsaved.set(table.len());
            self.last_id = self.last_id.wrapping_add(1);
            (scramble(self.last_id), Arc::downgrade(&self.garbage))
        });
        self.ids.push(id);
        let mut unsaved = table.iter().skip(table.len() - table.unsaved.get());
        while !self.slice.is_spent()
            && table.unsaved.get() > 0
            && let Some((key, value)) = unsaved.next()
        {
            table.unsaved.set(table.unsaved.get() - 1);
            self.save_entry(id, key, Some(value))?;
        }
        while !self.slice.is_spent()
            && let Some(key) = table.entries().pop_changed()
        {
            self.save_entry(id, &key, table.get(&key))?;
        }
        Ok(id)
    }

    fn save_entry(
        &mut self,
        id: u64,
        key: &impl Serialize,
        value: Option<&impl Serialize>,
    ) -> serde_json::Result<()> {
        let (key, value) = (serde_json::to_vec(key)?, value.map(json::to_string).transpose()?);
        self.slice.spend(key.len() + value.as_ref().map_or(0, String::len));
        self.changes.insert((id, key.into()), value.map(Bytes::from));
        Ok(())
    }

    fn load<K: Serialize + DeserializeOwned + Ord, V: DeserializeOwned>(
        &mut self,
        id: u64,
    ) -> serde_json::Result<Table<K, V>> {
        if self.ids.binary_search(&id).is_err() {
            return Err(serde::de::Error::custom("expected a table, found a number"));
        }
        let (mut table, mut slice) = (Table::with(OnceCell::new()), self.slice);
        table.loading =
            Some(Box::new(Loading::new(self.restored.get(&id).cloned().unwrap_or_default()))).into();
        table.load_some(&mut slice)?;
        table.stored = (id, Arc::downgrade(&self.garbage)).into();
        self.has_unloaded |= slice.is_spent();
        Ok(table)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
