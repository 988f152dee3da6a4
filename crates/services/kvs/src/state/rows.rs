//! Stores the state as rows, the key-value pairs of an incremental snapshot. This module tracks which rows
//! have changed, and restores the state from rows.
//!
//! A key's row holds its entry, a client's row holds its session as JSON, and a gateway's row holds its last
//! writes. Up to three more rows hold the list of records lost to log corruption, the shard metadata, and the
//! state of Consul's indexes. The rest of the state is derived from these rows.

use bytes::Bytes;
use ovid_agent::budget::TURN_COST;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::sorted::SortedSet;
use ovid_agent::{Index, Row};

use super::State;
use super::entries::{Chunk, Entry};

/// The changes since the last call of [`State::take_rows`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Changed {
    keys: SortedSet<Box<str>>,
    /// The entries that went with a prefix. Those that were also written are in `keys` too.
    deleted: Vec<Chunk>,
    clients: SortedSet<u64>,
    writers: SortedSet<u64>,
    indexes: bool,
    missing: bool,
    shards: bool,
}

impl State {
    /// Returns the rows that have changed since the last call or the last restore. The first call on a state
    /// that was never restored returns all rows.
    pub(crate) fn take_rows(&mut self) -> Vec<Row> {
        let mut rows = Vec::new();
        while !self.take_some_rows(&mut rows) {}
        rows
    }

    /// Adds a part of [`Self::take_rows`] to `rows`. Returns whether it was the last.
    pub(crate) fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        let mut changed = self.changed.take().unwrap_or_else(|| self.everything());
        let mut cost = 0;
        while cost < TURN_COST {
            if let Some(chunk) = changed.deleted.pop() {
                cost += chunk.values.values().map(|entry| 1 + entry.value.len() / 4096).sum::<usize>();
                let keys = chunk.values.into_keys().filter(|key| !changed.keys.contains(key));
                rows.extend(keys.map(|key| row_of_key(&key, None)));
            } else if let Some(key) = changed.keys.pop_first() {
                cost += 1;
                rows.push(row_of_key(&key, self.entries.get(&key)));
            } else {
                self.add_other_rows(&changed, rows);
                self.changed = Some(Changed::default());
                return true;
            }
        }
        self.changed = Some(changed);
        false
    }

    fn everything(&self) -> Changed {
        Changed {
            keys: self.entries.starting_at("").map(|(key, _)| key.into()).collect(),
            deleted: Vec::new(),
            clients: self.clients.keys().copied().collect(),
            writers: self.writers.0.keys().copied().collect(),
            indexes: self.has_indexes(),
            missing: !self.missing.is_empty(),
            shards: self.divided.is_some() || self.evicted_max.is_some_and(|evicted| evicted > 0),
        }
    }

    fn add_other_rows(&self, changed: &Changed, rows: &mut Vec<Row>) {
        let clients = changed.clients.iter().map(|index| self.row_of_client(*index));
        let missing = changed.missing.then(|| Row { key: MISSING.into(), value: Some(json(&self.missing)) });
        let shards = (self.divided, self.evicted_max.unwrap_or_default());
        let shards = changed.shards.then(|| Row { key: SHARDS.into(), value: Some(json(&shards)) });
        let writers = changed.writers.iter().map(|gateway| Row {
            key: [&[WRITER][..], &gateway.to_be_bytes()].concat().into(),
            value: self.writers.0.get(gateway).map(|writer| writer.encoded().into()),
        });
        let indexes = self.indexes.filter(|_| changed.indexes);
        let indexes =
            indexes.map(|indexes| Row { key: INDEXES.into(), value: Some(indexes.encoded().into()) });
        rows.extend(clients.chain(writers).chain(indexes).chain(missing).chain(shards));
    }

    /// Clears the state before it is restored from rows.
    pub(crate) fn begin_restoring(&mut self) {
        let evicted_max = self.evicted_max.map(|_| 0);
        let replaced = self.entries.detach("");
        *self =
            Self { replaced, evicted_max, changed: Some(Changed::default()), ..Self::new(self.clients_max) };
    }

    /// Frees some entries of the former state. Call this for each part of a snapshot.
    pub(crate) fn free_replaced(&mut self) {
        self.replaced.truncate(self.replaced.len().saturating_sub(CHUNKS_FREED_MAX));
    }

    /// Restores a row. Returns `false` if the row is invalid.
    pub(crate) fn restore(&mut self, row: &Row) -> bool {
        let (Some((sort, name)), Some(value)) = (row.key.split_first(), &row.value) else { return false };
        let taken = match *sort {
            KEY => self.restore_key(name, value),
            CLIENT => self.restore_client(name, value),
            WRITER => self.restore_writer(name, value),
            _ if row.key == INDEXES => {
                Reader::new(value).read_all().ok().map(|indexes| self.indexes = Some(indexes))
            }
            _ if row.key == MISSING => {
                serde_json::from_slice(value).ok().map(|missing| self.missing = missing)
            }
            _ if row.key == SHARDS => serde_json::from_slice(value).ok().map(|(divided, evicted)| {
                self.divided = divided;
                self.evicted_max = self.evicted_max.map(|_| evicted);
            }),
            _ => None,
        };
        taken.is_some()
    }

    /// Finishes a restore whose rows cover the records up to `last`.
    pub(crate) fn end_restoring(&mut self, last: Index) {
        self.applied = last;
        self.replaced.clear();
    }

    /// Marks a key's row as changed.
    pub(super) fn key_changed(&mut self, key: &str) {
        if let Some(changed) = self.changed.as_mut().filter(|changed| !changed.keys.contains(key)) {
            changed.keys.insert(key.into());
        }
    }

    pub(super) fn chunks_deleted(&mut self, chunks: Vec<Chunk>) {
        if let Some(changed) = &mut self.changed {
            changed.deleted.extend(chunks.into_iter().rev());
        }
    }

    /// Marks a client's row as changed.
    pub(super) fn client_changed(&mut self, index: u64) {
        if let Some(changed) = &mut self.changed {
            changed.clients.insert(index);
        }
    }

    pub(super) fn writer_changed(&mut self, gateway: u64) {
        if let Some(changed) = &mut self.changed {
            changed.writers.insert(gateway);
        }
    }

    pub(super) fn indexes_changed(&mut self) {
        if let Some(changed) = &mut self.changed {
            changed.indexes = true;
        }
    }

    /// Marks the row of missing records as changed.
    pub(super) fn missing_changed(&mut self) {
        if let Some(changed) = &mut self.changed {
            changed.missing = true;
        }
    }

    /// Marks the shard metadata row as changed.
    pub(super) fn shards_changed(&mut self) {
        if let Some(changed) = &mut self.changed {
            changed.shards = true;
        }
    }

    fn row_of_client(&self, index: u64) -> Row {
        let key = [&[CLIENT][..], &index.to_be_bytes()].concat().into();
        Row { key, value: self.clients.get(&index).map(json) }
    }

    fn restore_key(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        self.entries.insert(str::from_utf8(name).ok()?, Entry::of_row(value)?);
        Some(())
    }

    fn restore_writer(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        self.writers
            .0
            .insert(u64::from_be_bytes(name.try_into().ok()?), Reader::copying(value).read_all().ok()?);
        Some(())
    }

    fn restore_client(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let index = u64::from_be_bytes(name.try_into().ok()?);
        let client: super::SessionState = serde_json::from_slice(value).ok()?;
        self.by_use.insert((client.used, index));
        self.clients.insert(index, client);
        Some(())
    }
}

fn row_of_key(key: &str, entry: Option<&Entry>) -> Row {
    Row { key: [&[KEY], key.as_bytes()].concat().into(), value: entry.map(Entry::to_row) }
}

fn json(value: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(value).expect("numbers and texts only").into()
}

const CHUNKS_FREED_MAX: usize = 256;
/// The prefix of a key's row.
const KEY: u8 = b'k';
/// The prefix of a client's row. The session index follows it.
const CLIENT: u8 = b'c';
/// The prefix of a gateway's row. Its ID follows.
const WRITER: u8 = b'w';
const INDEXES: &[u8] = b"indexes";
/// The row that lists the missing records.
const MISSING: &[u8] = b"missing";
/// The row with the initial shard count and the highest evicted session index.
const SHARDS: &[u8] = b"shards";

#[cfg(test)]
mod tests {

    use ovid_agent::sorted::SortedMap;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::super::message::{Ask, ClientSession, KvsMessage, Operation};
    use super::*;
    use crate::protocol::{Action, Change, Request};

    /// One step of the property test: a record, a gap in the log, or a call of `take_rows`.
    #[derive(Clone, Debug)]
    enum Step {
        Open,
        Ask { client: usize, number: u64, operation: Operation },
        Write { gateway: u64, slot: u32, key: String, change: Change },
        Divide,
        Miss,
        TakeRows,
    }

    fn step() -> impl Strategy<Value = Step> {
        let key = || (0..4_u8).prop_map(|number| format!("k{number}"));
        let operation = prop_oneof![
            (key(), "[a-z]{1,3}").prop_map(|(key, value)| Operation::Put { key, value }),
            key().prop_map(|key| Operation::Get { key }),
            key().prop_map(|key| Operation::Delete { key }),
        ];
        let change = prop_oneof![
            (vec(any::<u8>(), 0..3), any::<u64>()).prop_map(|(value, flags)| Change::Put {
                value: value.into(),
                flags,
                cas: None
            }),
            Just(Change::Delete { cas: None }),
        ];
        prop_oneof![
            2 => (0..3_u64, 0..3_u32, key(), change)
                .prop_map(|(gateway, slot, key, change)| Step::Write { gateway, slot, key, change }),
            2 => Just(Step::Open),
            8 => (0..6_usize, 1..6_u64, operation)
                .prop_map(|(client, number, operation)| Step::Ask { client, number, operation }),
            1 => Just(Step::Divide),
            1 => Just(Step::Miss),
            2 => Just(Step::TakeRows),
        ]
    }

    /// The stored rows.
    #[derive(Default)]
    struct StoredRows(SortedMap<Bytes, Bytes>);

    impl StoredRows {
        fn take(&mut self, rows: Vec<Row>) {
            let keys: SortedSet<Bytes> = rows.iter().map(|row| row.key.clone()).collect();
            assert_eq!(keys.len(), rows.len(), "each key once");
            for Row { key, value } in rows {
                match value {
                    Some(value) => drop(self.0.insert(key, value)),
                    None => drop(self.0.remove(&key)),
                }
            }
        }

        fn restored(&self, mut state: State, last: Index) -> State {
            state.begin_restoring();
            for (key, value) in self.0.clone() {
                assert!(state.restore(&Row { key, value: Some(value) }));
            }
            state.end_restoring(last);
            state
        }
    }

    proptest! {
        #[test]
        fn a_store_restored_from_rows_equals_the_original(steps in vec(step(), 0..60), from in 0..60_usize, is_later_shard: bool) {
            let new = || {
                let mut state = State::new(3);
                if is_later_shard {
                    state.accept_foreign_sessions();
                }
                state
            };
            let mut state = new();
            let mut kept = StoredRows::default();
            let (mut index, mut sessions) = (0, Vec::new());
            for (position, step) in steps.iter().enumerate() {
                if position == from {
                    // Replace the store with a new store restored from the rows.
                    kept.take(state.take_rows());
                    let applied = state.applied();
                    state = kept.restored(new(), applied);
                }
                index += u64::from(!matches!(step, Step::TakeRows));
                match step {
                    Step::Open => {
                        sessions.push(ClientSession { index, nonce: index * 7 });
                        state.apply(Index(index), &KvsMessage::Open { nonce: index * 7 });
                    }
                    Step::Ask { client, number, operation } => {
                        let session = sessions.iter().rev().nth(*client).copied();
                        let session = session.unwrap_or(ClientSession { index: 1, nonce: 1 });
                        let ask = Ask { session, number: *number, operation: operation.clone() };
                        state.apply(Index(index), &KvsMessage::Ask(ask));
                    }
                    Step::Write { gateway, slot, key, change } => {
                        let action = Action::Write { number: index, slot: *slot, change: change.clone() };
                        let (call, key) = (gateway + index, key.clone());
                        let request = Request { call, is_prefix: false, key, action };
                        state.write(Index(index), &request, false);
                    }
                    Step::Divide => drop(state.apply(Index(index), &KvsMessage::Divide { shards: 3 })),
                    Step::Miss => {}
                    Step::TakeRows => kept.take(state.take_rows()),
                }
            }
            kept.take(state.take_rows());
            let mut other = new();
            other.put("x", b"y", 0);
            prop_assert_eq!(kept.restored(other, state.applied()), state);
        }
    }

    #[test]
    fn a_prefix_is_gone_at_once_and_its_rows_follow_in_parts() {
        let (mut state, mut kept) = (State::new(3), StoredRows::default());
        (0..25_000).for_each(|number| state.put(&format!("a/{number}"), b"v", 0));
        state.put("b", b"v", 0);
        kept.take(state.take_rows());
        for number in 1..=2 {
            let action = Action::Write { number, slot: 0, change: Change::Delete { cas: None } };
            state.write(
                Index(number),
                &Request { call: number, is_prefix: true, key: "a/".into(), action },
                false,
            );
            assert_eq!(state.keys(), 1);
            assert!(state.changed.as_ref().is_some_and(|it| it.keys.len() < 40), "few keys were visited");
            (0..30 / number).for_each(|number| state.put(&format!("a/{number}"), b"again", 0));
        }
        let mut rows = Vec::new();
        assert_eq!([(); 3].map(|()| state.take_some_rows(&mut rows)), [false, false, true]);
        kept.take(rows);
        assert_eq!(kept.restored(State::new(3), Index(2)), state);
    }

    #[test]
    fn changes_are_tracked_only_after_the_first_request_for_rows() {
        let mut state = State::new(3);
        state.apply(Index(1), &KvsMessage::Open { nonce: 1 });
        assert_eq!(state.changed, None);
        assert_eq!(state.take_rows().len(), 1);
        assert_eq!(state.take_rows(), []);
        state.apply(Index(2), &KvsMessage::Open { nonce: 2 });
        assert_eq!(state.take_rows().len(), 1);
    }

    #[test]
    fn rows_keep_their_format_until_the_store_has_indexes() {
        let (mut state, row) = (State::new(3), |key: &'static str, value: &'static [u8]| Row {
            key: key.into(),
            value: Some(value.into()),
        });
        state.begin_restoring();
        assert!(state.restore(&row("kold", b"text")));
        state.end_restoring(Index(7));
        state.put("a", b"v", 0);
        assert_eq!(state.take_rows(), [row("ka", b"v")]);
        let change = Change::Put { value: "w".into(), flags: 5, cas: Some(1) };
        let action = Action::Write { number: 2, slot: 0, change };
        state.write(Index(8), &Request { call: 2, is_prefix: false, key: "old".into(), action }, false);
        let writer = row("w\0\0\0\0\0\0\0\0", &[8, 1, 2, 1]);
        assert_eq!(state.take_rows(), [row("kold", &[0xfe, 5, 1, 9, b'w']), writer, row("indexes", &[1, 1])]);
    }

    #[test]
    fn an_invalid_row_is_refused() {
        let mut state = State::new(3);
        for (key, value) in [("", "x"), ("x", "y"), ("c", "{}"), ("missing", "x")] {
            assert!(!state.restore(&Row { key: key.into(), value: Some(value.into()) }), "{key}");
        }
        assert!(!state.restore(&Row { key: "k1".into(), value: None }));
    }
}
