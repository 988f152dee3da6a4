//! Moves keys to another shard, with their timers and remembered replies.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};

use super::State;
use super::idempotency::{self, Reply, ReplyKey};
use super::rows::migrate;
use super::sessions::Session;
use crate::json;
use crate::machine::StateMachine;

/// The data of the keys that move together. A parcel is stored in the log of the new shard, so its encoding
/// must never change.
struct Parcel {
    version: u8,
    now_ms: u64,
    sessions: BTreeMap<u64, Session>,
    keys: Vec<MovedKey>,
}

struct MovedKey {
    key: Arc<str>,
    json: Bytes,
    timers: Vec<MovedTimer>,
    replies: BTreeMap<ReplyKey, Reply>,
}

struct MovedTimer {
    due_ms: u64,
    command: String,
}

encoded! { struct Parcel { version, now_ms, sessions, keys } }
encoded! { struct MovedKey { key, json, timers, replies } }
encoded! { struct MovedTimer { due_ms, command } }

impl<S: StateMachine> State<S> {
    /// The keys from `first` on, each with the size of its data. A key that cannot be exported counts as too
    /// large to move, so it stays in service on this shard. Counting stops once a key is too large.
    pub(crate) fn keys_from(&self, first: &str) -> impl Iterator<Item = (&str, usize)> {
        self.states.iter_from(first).map(|(key, state)| {
            let timers = self.timers.of(key).map(|(_, command)| command.len() + 10);
            let replies = self.remembered.of(key).map(|(at, reply)| idempotency::size(at, reply));
            let add = |sum: usize, bytes| Some(sum + bytes).filter(|sum| *sum <= MOVED_BYTES_MAX);
            let bytes =
                json::len(state, MOVED_BYTES_MAX).ok().and_then(|it| timers.chain(replies).try_fold(it, add));
            (&**key, bytes.unwrap_or(MOVED_BYTES_MAX + 1))
        })
    }

    /// `keys` must be sorted. Returns an error if a state cannot be serialized.
    pub(crate) fn export(&self, keys: &[&str]) -> serde_json::Result<Vec<u8>> {
        let mut moved = Vec::new();
        for (key, state) in keys.iter().filter_map(|key| Some((Arc::from(*key), self.states.get(key)?))) {
            let key = &key;
            let timers = self.timers.of(key);
            moved.push(MovedKey {
                key: Arc::clone(key),
                json: json::to_string(state)?.into(),
                timers: timers
                    .map(|(at, command)| MovedTimer { due_ms: at.due_ms, command: command.clone() })
                    .collect(),
                replies: self.remembered.of(key).map(|(at, reply)| (at.clone(), reply.clone())).collect(),
            });
        }
        // Also export the batches of keys that have no stored state. Such keys are not listed in `keys`, but
        // may be moving too.
        let sessions =
            self.sessions.export(|key| keys.binary_search(&key).is_ok() || self.states.get(key).is_none());
        Ok(Parcel { version: S::VERSION, now_ms: self.now_ms, sessions, keys: moved }.encoded())
    }

    pub(crate) fn import(&mut self, exported: &[u8]) -> Result<(), WireError> {
        let parcel: Parcel = Reader::copying(exported).read_all()?;
        self.now_ms = self.now_ms.max(parcel.now_ms);
        self.sessions.import(parcel.sessions);
        for MovedKey { key, json, timers, replies } in parcel.keys {
            let invalid = |error: serde_json::Error| WireError::new(error.to_string());
            let state = if parcel.version == S::VERSION {
                json::from_slice(&json).map_err(invalid)?
            } else {
                migrate(parcel.version, json::tree(&json).map_err(invalid)?).map_err(WireError::new)?
            };
            for timer in timers {
                self.timers.add(&key, timer.due_ms, timer.command);
            }
            for (at, reply) in replies {
                self.remembered.insert(at, reply);
            }
            *self.states.get_or_default(&key) = state;
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, key: &str) {
        let key = Arc::from(key);
        while self.timers.pop_due(&key, u64::MAX).is_some() {}
        let replies: Vec<ReplyKey> = self.remembered.of(&key).map(|(at, _)| at.clone()).collect();
        for at in &replies {
            self.remembered.remove(at);
        }
        self.states.remove(&key);
    }
}

/// The maximum size of a key's data for the key to be movable. Together with the sessions, the data must fit
/// into a record of 1 MiB.
pub(crate) const MOVED_BYTES_MAX: usize = 512 * 1024;
