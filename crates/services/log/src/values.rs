//! Named values that an agent persists across restarts. Each change is a log record, and the current values
//! make up the agent's snapshot.
//!
//! **Versioning.** The value named `format` holds the format version as a decimal number, and is absent in
//! version 1. An agent preserves values with unknown names, but otherwise ignores them. A later version must
//! therefore set `format` if it adds a name or a field that earlier versions must not ignore.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::{Input, Row, unknown_data};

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

/// Checks the stored values that an agent receives before it starts, so that it never starts with only a part
/// of its state.
#[derive(Debug)]
pub struct ReplayCheck {
    /// Whether the agent can decode a value with this name.
    is_readable: fn(&str, &Bytes) -> bool,
    has_started: bool,
    halted: Option<String>,
}

impl ReplayCheck {
    pub fn new(is_readable: fn(&str, &Bytes) -> bool) -> Self {
        Self { is_readable, has_started: false, halted: None }
    }

    /// Returns whether the agent may handle `input`.
    pub fn admits<M>(&mut self, input: &Input<'_, M>) -> bool {
        if !self.has_started && self.halted.is_none() {
            self.halted = self.check(input).err();
            self.has_started = matches!(input, Input::Start);
        }
        self.halted.is_none()
    }

    /// The reason why the check failed, if it did. The agent returns this from
    /// [`Agent::halted`](ovid_agent::Agent::halted).
    pub fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    fn check<M>(&self, input: &Input<'_, M>) -> Result<(), String> {
        match input {
            Input::Committed { index, record } => {
                let unknown = || unknown_data::error(format_args!("record {index}"));
                let values = Change::read(record).ok_or_else(unknown)?.values;
                values.iter().try_for_each(|(name, value)| self.check_value(name.as_bytes(), value.as_ref()))
            }
            Input::Restore { rows, .. } => {
                rows.iter().try_for_each(|row| self.check_value(&row.key, row.value.as_ref()))
            }
            Input::StoreFailed { why } => Err(format!("cannot read the stored state: {why}")),
            _ => Ok(()),
        }
    }

    fn check_value(&self, name: &[u8], value: Option<&Bytes>) -> Result<(), String> {
        match (std::str::from_utf8(name), value) {
            (Ok("format"), Some(format)) if format != "1" => {
                Err(unknown_data::error(format_args!("format {} of the stored state", format.escape_ascii())))
            }
            (Ok(name), _) if value.is_none_or(|value| (self.is_readable)(name, value)) => Ok(()),
            _ => Err(unknown_data::error(format_args!("the stored value {}", name.escape_ascii()))),
        }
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
