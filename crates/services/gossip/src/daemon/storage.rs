//! The daemon's persistent state, as a key-value map: the services that clients have registered, encryption
//! keys and member addresses.
//!
//! Each change is a record in the agent's log and takes effect when the record is committed. The map's
//! entries are also stored as rows, so that the log can be compacted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::Row;
use ovid_log::values::{self, Change};
use serde_json::from_slice;

use super::GOSSIPERL_KEY;
use super::bridge::StoredSubscriber;
use super::gossiperl::Saved;
use super::known_members::{Candidates, with_forgotten_members};
use super::model::{CheckDefinition, Service};
use super::overlay::{KeyGeneration, StoredReport};
use super::tags::StoredTag;

#[derive(Debug, Default)]
pub(super) struct Storage {
    values: BTreeMap<String, Bytes>,
    /// The keys changed since the last call of `take_rows`. `None` if the log does not store rows.
    changed: Option<BTreeSet<String>>,
}

impl Storage {
    pub(super) fn new(log_keeps_rows: bool) -> Self {
        Self { values: BTreeMap::new(), changed: log_keeps_rows.then(BTreeSet::new) }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Bytes> {
        self.values.get(key)
    }

    /// The entries whose keys start with `prefix`, with the prefix stripped.
    pub(super) fn under<'k>(&'k self, prefix: &'k str) -> impl Iterator<Item = (&'k str, &'k Bytes)> {
        values::under(&self.values, prefix)
    }

    /// Applies a committed record. Returns `None` if the record is not a [`Change`].
    pub(super) fn apply(&mut self, record: &[u8]) -> Option<Change> {
        let change = Change::read(record)?;
        for (key, value) in &change.values {
            self.set(key, value.clone().map(|value| with_forgotten_members(self, key, value)));
        }
        Some(change)
    }

    fn set(&mut self, key: &str, value: Option<Bytes>) {
        values::set(&mut self.values, key, value);
        if let Some(changed) = &mut self.changed {
            changed.insert(key.to_owned());
        }
    }

    /// Restores one chunk of a snapshot.
    pub(super) fn restore(&mut self, rows: &[Row], first: bool) {
        values::restore(&mut self.values, rows, first);
    }

    pub(super) fn take_rows(&mut self) -> Vec<Row> {
        let changed = self.changed.as_mut().map_or_default(std::mem::take);
        let row = |key: String| Row { value: self.values.get(&key).cloned(), key: key.into() };
        changed.into_iter().map(row).collect()
    }
}

/// Whether this version can decode the value that is stored under `key`.
pub(super) fn is_readable(key: &str, value: &Bytes) -> bool {
    match key.split_once('/').map(|(kind, _)| kind) {
        _ if key == GOSSIPERL_KEY => from_slice::<Saved>(value).is_ok(),
        Some("voters") => value == "true",
        Some("service") => from_slice::<Service>(value).is_ok(),
        Some("check") => from_slice::<CheckDefinition>(value).is_ok(),
        Some("tag") => from_slice::<StoredTag>(value).is_ok(),
        Some("members") => from_slice::<Vec<SocketAddr>>(value).is_ok(),
        Some("candidates") => from_slice::<Candidates>(value).is_ok(),
        Some("keys") => from_slice::<KeyGeneration>(value).is_ok(),
        Some("report") => from_slice::<StoredReport>(value).is_ok(),
        Some("subscriber") => from_slice::<StoredSubscriber>(value).is_ok(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_later_records_give_the_same_values() {
        let change = |token, values: &[(&str, Option<&'static str>)]| {
            let value =
                |(key, value): &(&str, Option<&'static str>)| ((*key).to_owned(), value.map(Bytes::from));
            Change { token, values: values.iter().map(value).collect() }.to_record()
        };
        let mut storage = Storage::new(true);
        storage.apply(&change(1, &[("service/a", Some("1")), ("service/b", Some("2")), ("t", Some("3"))]));
        storage.apply(&change(2, &[("service/b", None)]));
        let rows = storage.take_rows();
        assert!(storage.take_rows().is_empty(), "each change is taken once");
        let later = change(3, &[("service/c", Some("4"))]);
        let mut copy = Storage::new(true);
        copy.restore(&rows, true);
        for storage in [&mut storage, &mut copy] {
            assert_eq!(storage.apply(&later).map(|change| change.token), Some(3));
            assert_eq!(storage.apply(b"something else"), None);
        }
        assert_eq!(storage.values, copy.values);
        let services: Vec<&str> = storage.under("service/").map(|(key, _)| key).collect();
        assert_eq!(services, ["a", "c"]);
    }
}
