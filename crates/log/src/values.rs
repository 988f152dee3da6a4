//! Named values, as agents keep them over a restart: their changes are records of the log, and the values themselves are its rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::Row;
use ovid_agent::codec::{Encoded, Reader, encoded};

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Tells the agent what to do when the record is stored.
    pub token: u64,
    /// New values. `None` removes one.
    pub values: Vec<(String, Option<Bytes>)>,
}

encoded! { struct Change { token, values } }

impl Change {
    /// `None` if the record is none of these.
    pub fn read(record: &[u8]) -> Option<Self> {
        Reader::copying(record).read_all().ok()
    }

    /// The token of a record.
    pub fn token_of(record: &[u8]) -> Option<u64> {
        Reader::copying(record).read().ok()
    }

    pub fn to_record(&self) -> Vec<u8> {
        self.encoded()
    }
}

/// Sets a value, or removes it.
pub fn set(values: &mut BTreeMap<String, Bytes>, name: &str, value: Option<Bytes>) {
    match value {
        Some(value) => drop(values.insert(name.to_owned(), value)),
        None => drop(values.remove(name)),
    }
}

/// Takes a part of a snapshot.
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

/// The values whose names begin with `prefix`, with the rest of the name.
pub fn under<'v>(
    values: &'v BTreeMap<String, Bytes>,
    prefix: &'v str,
) -> impl Iterator<Item = (&'v str, &'v Bytes)> {
    let behind = values.range(prefix.to_owned()..);
    behind.map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
}
