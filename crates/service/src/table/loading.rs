//! Parses the restored rows of a large table in slices. Their types are known only once the state that holds
//! the table is deserialized, which is after all of them have arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Result, from_slice};

use crate::slice::Slice;

/// The JSON of keys and values. It is shared while serde may still try other types for the table.
pub(super) type Rows = Arc<Vec<(Bytes, Bytes)>>;

pub(super) struct Loading<K, V> {
    pub(super) map: BTreeMap<K, V>,
    rows: Rows,
    unparsed: usize,
    /// Lets code without the bounds of `Deserialize` continue.
    insert: fn(&mut Self, usize) -> Result<()>,
}

impl<K, V> Loading<K, V> {
    pub(super) fn new(rows: Rows) -> Self
    where
        K: DeserializeOwned + Ord,
        V: DeserializeOwned,
    {
        let insert = |loading: &mut Self, row: usize| {
            let (key, value) = &loading.rows[row];
            loading.map.insert(from_slice(key)?, from_slice(value)?);
            Ok(())
        };
        Self { map: BTreeMap::new(), unparsed: rows.len(), rows, insert }
    }

    /// Parses and frees rows until none is left or the slice is spent.
    pub(super) fn advance(&mut self, slice: &mut Slice) -> Result<()> {
        while !slice.is_spent()
            && let Some(row) = self.unparsed.checked_sub(1)
        {
            (self.insert)(self, row)?;
            slice.spend(self.rows[row].0.len() + self.rows[row].1.len());
            self.unparsed = row;
        }
        if let Some(rows) = Arc::get_mut(&mut self.rows) {
            rows.truncate(self.unparsed);
        }
        Ok(())
    }
}
