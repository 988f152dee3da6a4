//! The snapshot format. A row's key is a tag followed by the key in one of the state's maps.

use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::Row;
use ovid_agent::codec::{Encoded, Reader, encoded};
use serde_json::Value;

use super::{State, newer_version_error};
use crate::json;
use crate::machine::{StateMachine, catch};
use crate::slice::Slice;
use crate::tracked::Tracked;

/// The row tags. Rows are restored in key order, and `TABLE` must come before `STATE` because loading a state
/// needs the rows of its tables.
const TABLE: u8 = 1;
const STATE: u8 = 2;
const TIMER: u8 = 3;
const REPLY: u8 = 4;
const SESSION: u8 = 5;
const CLOCK: u8 = 6;

struct TableRowKey {
    table: u64,
    json: Bytes,
}

struct StoredState {
    version: u8,
    tables: Vec<u64>,
    json: Bytes,
}

encoded! { struct TableRowKey { table, json } }
encoded! { struct StoredState { version, tables, json } }

impl<S: StateMachine> State<S> {
    /// Returns the rows that have changed. After an error, the replica must halt.
    pub(crate) fn take_rows(&mut self) -> Result<Vec<Row>, String> {
        let mut slice = Slice::UNLIMITED;
        self.take_some_rows(&mut slice)
    }

    /// Returns a part of the rows that have changed. It is the last part if some of the slice is left.
    pub(crate) fn take_some_rows(&mut self, slice: &mut Slice) -> Result<Vec<Row>, String> {
        assert!(!self.is_busy(), "a snapshot must not hold a part of a record");
        let mut rows = Vec::new();
        while !slice.is_spent()
            && let Some((key, state)) = self.states.next_unsaved()
        {
            let saved = state.map(|state| self.tables.save_state(state, slice)).transpose();
            let saved = saved.map_err(|error| format!("cannot serialize the state of {key:?}: {error}"))?;
            if slice.is_spent() {
                break;
            }
            let value = saved.map(|(json, tables)| {
                self.largest_bytes = self.largest_bytes.max(json.len());
                StoredState { version: S::VERSION, tables, json: json.into() }.encoded().into()
            });
            slice.spend(value.as_ref().map_or(0, Bytes::len));
            rows.push(row(STATE, key, value));
            self.states.mark_saved();
        }
        let tables = self.tables.take_changes(slice).into_iter();
        rows.extend(tables.map(|((table, json), value)| row(TABLE, &TableRowKey { table, json }, value)));
        push_changed(TIMER, &self.timers.commands, slice, &mut rows);
        push_changed(REPLY, &self.remembered.replies, slice, &mut rows);
        push_changed(SESSION, &self.sessions.0, slice, &mut rows);
        if std::mem::replace(&mut self.stored_ms, self.now_ms) != self.now_ms {
            rows.push(Row { key: Bytes::from_static(&[CLOCK]), value: Some(self.now_ms.encoded().into()) });
        }
        self.long_rows.split(&mut rows);
        share_keys(&mut rows);
        Ok(rows)
    }

    /// Loads one chunk of a snapshot. After an error, the replica must halt.
    pub(crate) fn restore(&mut self, rows: &[Row], is_last: bool) -> Result<(), String> {
        for row in rows.iter().map(Some).chain(is_last.then_some(None)) {
            if let Some((key, value)) = self.long_rows.join(row) {
                self.restore_row(&key, value)?;
            }
        }
        if is_last {
            self.tables.finish_restore();
        }
        self.settle().map(drop)
    }

    fn restore_row(&mut self, key: &Bytes, value: Vec<u8>) -> Result<(), String> {
        match key.split_first() {
            Some((&TABLE, key)) => {
                let TableRowKey { table, json } = decode(key)?;
                self.tables.restore_row((table, json), value.into());
            }
            Some((&STATE, key)) => {
                let key: Arc<str> = decode(key)?;
                self.restore_state(&key, &decode(&value)?)
                    .map_err(|error| format!("cannot restore the state of {key:?}: {error}"))?;
            }
            Some((&TIMER, key)) => self.timers.load(decode(key)?, decode(&value)?),
            Some((&REPLY, key)) => self.remembered.load(decode(key)?, decode(&value)?),
            Some((&SESSION, key)) => self.sessions.0.load(decode(key)?, decode(&value)?),
            Some((&CLOCK, [])) => {
                self.now_ms = decode(&value)?;
                self.stored_ms = self.now_ms;
            }
            _ => return Err(ovid_agent::unknown_data::error(format_args!("the row {key:?}"))),
        }
        Ok(())
    }

    fn restore_state(&mut self, key: &Arc<str>, stored: &StoredState) -> Result<(), String> {
        if stored.version == S::VERSION {
            let state = self.tables.load_state(&stored.json, &stored.tables, self.turn);
            let (state, is_loading): (S, _) = state.map_err(|error| format!("{error}; {UNVERSIONED}"))?;
            self.unfinished.loading.extend(is_loading.then(|| Arc::clone(key)));
            self.unfinished.busy.extend(state.is_busy().then(|| Arc::clone(key)));
            self.states.load(key, state);
            return Ok(());
        }
        let mut json = json::tree(&stored.json).map_err(|error| error.to_string())?;
        self.tables.inline(&mut json, &stored.tables).map_err(|error| error.to_string())?;
        // The next snapshot replaces the old rows of all migrated states in one atomic write.
        *self.states.get_or_default(key) = migrate(stored.version, json)?;
        Ok(())
    }
}

/// Deserializes a state that another version has written.
pub(crate) fn migrate<S: StateMachine>(version: u8, json: Value) -> Result<S, String> {
    if version > S::VERSION {
        return Err(newer_version_error::<S>(version));
    }
    let json = catch(|| S::migrate(version, json))??;
    json::from_tree(&json).map_err(|error| format!("{error}; {UNVERSIONED}"))
}

fn push_changed<K: Encoded + Ord, V: Encoded>(
    tag: u8,
    map: &Tracked<K, V>,
    slice: &mut Slice,
    rows: &mut Vec<Row>,
) {
    while !slice.is_spent()
        && let Some(key) = map.pop_changed()
    {
        let value = map.get(&key).map(|value| Bytes::from(value.encoded()));
        slice.spend(value.as_ref().map_or(0, Bytes::len));
        rows.push(row(tag, &key, value));
    }
}

fn row(tag: u8, key: &impl Encoded, value: Option<Bytes>) -> Row {
    let mut bytes = vec![tag];
    key.put(&mut bytes);
    Row { key: bytes.into(), value }
}

/// Moves the keys into one buffer. The rows of all slices are freed together, and a million small blocks
/// would stall the allocator.
fn share_keys(rows: &mut [Row]) {
    let mut buffer = Bytes::from(rows.iter().map(|row| &row.key[..]).collect::<Vec<_>>().concat());
    for row in rows {
        row.key = buffer.split_to(row.key.len());
    }
}

fn decode<T: Encoded>(bytes: &[u8]) -> Result<T, String> {
    let value = Reader::copying(bytes).read_all();
    value.map_err(|error| ovid_agent::unknown_data::error(format_args!("a row ({error})")))
}

pub(super) const UNVERSIONED: &str =
    "if the type has changed, increase `VERSION` and convert the state in `migrate`";
