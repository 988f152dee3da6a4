//! The store's keys and values, with a running total of the memory that they take.

use std::collections::BTreeMap;
use std::ops::Deref;

/// The values by key. Reading goes through [`Deref`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entries {
    values: BTreeMap<String, String>,
    bytes: u64,
}

impl Entries {
    pub(super) fn insert(&mut self, key: String, value: String) {
        self.bytes += size(&key, &value);
        let key_bytes = key.len() as u64;
        if let Some(old) = self.values.insert(key, value) {
            self.bytes -= key_bytes + size("", &old);
        }
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<String> {
        self.values.remove(key).inspect(|old| self.bytes -= size(key, old))
    }
}

impl super::State {
    /// The size of all entries, as the quota counts it.
    pub(crate) fn bytes(&self) -> u64 {
        self.entries.bytes
    }

    /// The number of bytes that a put would add.
    pub(crate) fn growth(&self, key: &str, value: &str) -> u64 {
        size(key, value).saturating_sub(self.entries.get(key).map_or(0, |old| size(key, old)))
    }
}

impl Deref for Entries {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.values
    }
}

fn size(key: &str, value: &str) -> u64 {
    (key.len() + value.len()) as u64 + OVERHEAD_BYTES
}

/// An allowance for an entry's place in the map and for its two allocations.
const OVERHEAD_BYTES: u64 = 128;
