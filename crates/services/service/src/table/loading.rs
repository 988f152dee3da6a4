//! Parses the restored rows of a large table in slices. Their types are known only once the state that holds
//! the table is deserialized, which is after all of them have arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Result;

use crate::json::from_slice;
use crate::slice::Slice;

/// The JSON of keys and values, numbered from 0. Unlike a vector, a tree never moves all its entries in one
/// turn. It is shared while serde may still try other types for the table.
pub(super) type Rows = Arc<BTreeMap<usize, (Bytes, Bytes)>>;

type Insert<K, V> = fn(&mut BTreeMap<K, V>, &[u8], &[u8]) -> Result<()>;

pub(super) struct Loading<K, V> {
    pub(super) map: BTreeMap<K, V>,
    rows: Rows,
    unparsed: usize,
    /// Lets code without the bounds of `Deserialize` continue.
    insert: Insert<K, V>,
}

impl<K, V> Loading<K, V> {
    pub(super) fn new(rows: Rows) -> Self
    where
        K: DeserializeOwned + Ord,
        V: DeserializeOwned,
    {
        let insert = |map: &mut BTreeMap<K, V>, key: &[u8], value: &[u8]| {
            map.insert(from_slice(key)?, from_slice(value)?);
            Ok(())
        };
        Self { map: BTreeMap::new(), unparsed: rows.len(), rows, insert }
    }

    /// Parses and frees rows until none is left or the slice is spent.
    pub(super) fn advance(&mut self, slice: &mut Slice) -> Result<()> {
        while !slice.is_spent()
            && let Some(row) = self.unparsed.checked_sub(1)
        {
            let (key, value) = &self.rows[&row];
            (self.insert)(&mut self.map, key, value)?;
            slice.spend(key.len() + value.len());
            self.unparsed = row;
        }
        if let Some(rows) = Arc::get_mut(&mut self.rows) {
            while rows.len() > self.unparsed {
                rows.pop_last();
            }
        }
        Ok(())
    }
}
