//! Named values that an agent persists across restarts. Each change is a log record, and the current values
//! make up the agent's snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::Row;
use ovid_agent::codec::{Encoded, Reader, encoded};

/// A log record that changes some values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// A number that the agent chooses, to identify the pending action to complete when the record is
    /// committed.
    pub token: u64,
    /// The new values by name. `None` deletes a value.
    pub values: Vec<(String, Option<Bytes>)>,
}

encoded! { struct Change { token, values } }

impl Change {
    /// Decodes a record, or returns `None` if it is not a `Change`.
    pub fn read(record: &[u8]) -> Option<Self> {
        Reader::copying(record).read_all().ok()
    }

    /// Decodes only the token of a record.
    pub fn token_of(record: &[u8]) -> Option<u64> {
        Reader::copying(record).read().ok()
    }

    pub fn to_record(&self) -> Vec<u8> {
        self.encoded()
    }
}

/// Sets a value, or deletes it if `value` is `None`.
pub fn set(values: &mut BTreeMap<String, Bytes>, name: &str, value: Option<Bytes>) {
    match value {
        Some(value) => drop(values.insert(name.to_owned(), value)),
        None => drop(values.remove(name)),
    }
}

/// Loads one chunk of a snapshot into `values`.
pub fn restore(values: &mut BTreeMap<String, Bytes>, rows: &[Row], is_first: bool) {
    if is_first {
        values.clear();
    }
    for Row { key, value } in rows {
        if let (Ok(name), Some(value)) = (std::str::from_utf8(key), value) {
            values.insert(name.to_owned(), value.clone());
        }
    }
}

/// Returns the values whose names start with `prefix`, with the prefix stripped from the names.
pub fn under<'v>(
    values: &'v BTreeMap<String, Bytes>,
    prefix: &'v str,
) -> impl Iterator<Item = (&'v str, &'v Bytes)> {
    let range = values.range(prefix.to_owned()..);
    range.map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
}
