//! Keys and transactions. Every write is a [`Draft`], which becomes visible only when it is committed.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::HttpResponse;
use ovid_service::consul_kv::{self, Entry, error};
use ovid_service::{Context, Table};
use serde::{Deserialize, Serialize};

use super::{Body, Command, Job, KEYS, Refusal, Store, after, under};

/// A key's data.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    /// Base64, as in commands and responses, so that the store never has to convert it.
    pub(super) value: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) flags: u64,
    pub(super) created: u64,
    pub(super) modified: u64,
    /// The number of times the key has been locked: Consul's `LockIndex`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) locks: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) session: Option<Box<str>>,
}

/// One operation of a transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Op {
    pub(crate) verb: Verb,
    pub(crate) key: String,
    /// Base64.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) value: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) flags: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) index: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) session: String,
}

/// The verbs of Consul's `/v1/txn`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verb {
    #[default]
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckSession,
    CheckNotExists,
    Set,
    Cas,
    Lock,
    Unlock,
    Delete,
    DeleteCas,
    DeleteTree,
}

/// The response to a transaction.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Outcome {
    results: Option<Vec<OpResult>>,
    errors: Option<Vec<OpError>>,
}

#[derive(Serialize)]
pub(super) struct OpResult {
    #[serde(rename = "KV")]
    pub(super) entry: Entry,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct OpError {
    op_index: usize,
    what: String,
}

enum Failure {
    /// The operation's condition does not hold.
    Conflict(String),
    UnknownSession(String),
}

/// New data by key. `None` deletes the key.
pub(super) type Writes = BTreeMap<String, Option<Stored>>;

/// The keys as they would be after some operations.
struct Draft<'s> {
    store: &'s Store,
    now_ms: u64,
    /// The prefixes whose keys are deleted before `writes` apply. Each has keys, and none lies under another.
    deleted: Vec<String>,
    writes: Writes,
    /// The size of the results so far.
    read_bytes: usize,
}

/// The maximum total size of all keys and values. Every voter keeps them in memory.
pub(super) const QUOTA_BYTES: usize = 256 << 20;
const KEY_OVERHEAD_BYTES: usize = 64;
/// The maximum size of the results of a transaction that contains writes. It is limited because every voter
/// caches the reply for a while.
const WRITE_RESULT_BYTES_MAX: usize = 1 << 20;
const TOMBSTONES_MAX: usize = 4096;

/// Releasing a lock also writes a value. Up to this length, in base64, that is accepted on a full disk.
const RELEASE_BYTES_MAX: usize = 4096;

impl Op {
    pub(super) fn needs_space(&self) -> bool {
        matches!(self.verb, Verb::Set | Verb::Cas | Verb::Lock) || self.value.len() > RELEASE_BYTES_MAX
    }
}

impl Verb {
    pub(crate) fn writes(self) -> bool {
        matches!(
            self,
            Self::Set
                | Self::Cas
                | Self::Lock
                | Self::Unlock
                | Self::Delete
                | Self::DeleteCas
                | Self::DeleteTree
        )
    }
}

impl Stored {
    /// The size of the key as the quota counts it.
    pub(super) fn bytes(&self, key: &str) -> usize {
        key.len() + self.value.len() + KEY_OVERHEAD_BYTES
    }
}

impl Store {
    pub(super) fn write(&mut self, op: Op, cx: &mut Context<Command>) -> Result<Body, Refusal> {
        let mut draft = Draft::new(self, cx.now_ms());
        match draft.execute(op, None) {
            Ok(()) => {
                let changes = draft.finish()?;
                self.begin_commit(changes, cx);
                Ok(Body::Done(true))
            }
            Err(Failure::Conflict(_)) => Ok(Body::Done(false)),
            // Clients depend on status 500 and on the prefix "invalid session".
            Err(Failure::UnknownSession(what)) => Err(Refusal::new(500, what)),
        }
    }

    pub(super) fn transact(&mut self, ops: Vec<Op>, cx: &mut Context<Command>) -> Result<Body, Refusal> {
        let mut draft = Draft::new(self, cx.now_ms());
        let body = draft.execute_all(ops);
        cx.slice.spend(draft.read_bytes);
        let (body, changes) = (body?, draft.finish()?);
        self.begin_commit(changes, cx);
        Ok(body)
    }

    /// Checks the conditions of a transaction without writes.
    pub(super) fn check_reads(&self, ops: &[Op]) -> Result<(), Refusal> {
        let draft = Draft::new(self, 0);
        let errors = ops.iter().enumerate().filter_map(|(op_index, op)| {
            let (Failure::Conflict(what) | Failure::UnknownSession(what)) = draft.check(op).err()?;
            Some(OpError { op_index, what })
        });
        refuse_for(errors.collect())
    }

    /// What an operation on a single key returns in a transaction.
    pub(super) fn result_of(&self, verb: Verb, key: &str, stored: Option<&Stored>) -> Option<Entry> {
        match (verb, stored) {
            (Verb::Get | Verb::GetOrEmpty, Some(stored)) => Some(self.entry(key, stored)),
            (Verb::GetOrEmpty, None) => {
                Some(Entry { create_index: 0, modify_index: 0, ..self.entry(key, &Stored::default()) })
            }
            (_, stored) => Some(self.entry_without_value(key, stored?)),
        }
    }

    pub(super) fn entry(&self, key: &str, stored: &Stored) -> Entry {
        Entry {
            value: (!stored.value.is_empty()).then(|| stored.value.to_string()),
            ..self.entry_without_value(key, stored)
        }
    }

    fn entry_without_value(&self, key: &str, stored: &Stored) -> Entry {
        Entry {
            lock_index: stored.locks,
            key: key.to_owned(),
            flags: stored.flags,
            value: None,
            session: stored.session.as_deref().map(str::to_owned),
            create_index: stored.created.max(self.restored),
            modify_index: self.modify_index(stored),
        }
    }

    fn modify_index(&self, stored: &Stored) -> u64 {
        stored.modified.max(self.restored)
    }

    pub(super) fn key_index(&self, key: &str) -> u64 {
        let deleted = || self.tombstones.get(key).copied().unwrap_or(self.floor);
        self.keys.get(key).map_or_else(deleted, |stored| self.modify_index(stored))
    }

    pub(super) fn tree_index(&self, prefix: &str) -> u64 {
        let modified = self.indexes_under(prefix);
        modified.chain(under(&self.tombstones, prefix).map(|(_, index)| *index)).fold(self.floor, u64::max)
    }

    fn begin_commit(&mut self, (deleted, writes): (Vec<String>, Writes), cx: &mut Context<Command>) {
        if deleted.is_empty() && writes.is_empty() {
            return;
        }
        self.next_index();
        for prefix in deleted {
            cx.changed(format!("{KEYS}{prefix}"));
            self.jobs.push_back(Job::DeleteTree(prefix));
        }
        self.jobs.push_back(Job::Commit(writes));
    }

    /// Makes `writes` visible, at the current index.
    pub(super) fn commit(&mut self, writes: Writes, cx: &mut Context<Command>) {
        for (key, new) in writes {
            cx.changed(format!("{KEYS}{key}"));
            self.replace(&key, new, self.index);
        }
        self.trim_tombstones(self.index);
    }

    /// Writes or deletes a key at `index`. [`Self::trim_tombstones`] has to follow the command's last write.
    pub(super) fn replace(&mut self, key: &str, new: Option<Stored>, index: u64) {
        let lock_of = |stored: &Stored| Some(format!("{}/{key}", stored.session.as_ref()?));
        let (lock, exists) = (new.as_ref().and_then(lock_of), new.is_some());
        let old = if let Some(new) = new {
            self.key_bytes += new.bytes(key);
            self.tombstones.remove(key);
            self.keys.insert(key.to_owned(), new)
        } else {
            // A transaction cannot revive enough keys to save this many tombstones from being dropped.
            if self.tombstones.len() < 2 * TOMBSTONES_MAX {
                self.tombstones.insert(key.to_owned(), index);
            }
            self.keys.remove(key)
        };
        self.summary.on_write(&self.keys, key, index, isize::from(exists) - isize::from(old.is_some()));
        if let Some(old) = old {
            self.key_bytes -= old.bytes(key);
            lock_of(&old).and_then(|lock| self.locks.remove(&lock));
        }
        lock.and_then(|lock| self.locks.insert(lock, ()));
    }

    pub(super) fn trim_tombstones(&mut self, index: u64) {
        if self.tombstones.len() > TOMBSTONES_MAX {
            (self.tombstones, self.floor) = (Table::default(), index);
        }
    }
}

impl<'s> Draft<'s> {
    fn new(store: &'s Store, now_ms: u64) -> Self {
        Self { store, now_ms, deleted: Vec::new(), writes: Writes::new(), read_bytes: 0 }
    }

    /// Returns the deleted prefixes and the writes, unless they would exceed the quota.
    fn finish(self) -> Result<(Vec<String>, Writes), Refusal> {
        let added: usize = self.writes.iter().filter_map(|(key, new)| Some(new.as_ref()?.bytes(key))).sum();
        let needed = (self.store.key_bytes + added).saturating_sub(QUOTA_BYTES).min(added);
        let keys = &self.store.keys;
        let replaced = self
            .writes
            .keys()
            .filter(|key| self.deleted_with(key).is_none())
            .filter_map(|key| keys.get_key_value(key));
        let removed = replaced.chain(self.deleted.iter().flat_map(|prefix| under(keys, prefix)));
        if bytes_up_to(needed, removed) < needed {
            return Err(over_quota());
        }
        Ok((self.deleted, self.writes))
    }

    fn execute_all(&mut self, ops: Vec<Op>) -> Result<Body, Refusal> {
        let (mut entries, mut errors) = (Vec::new(), Vec::new());
        for (op_index, op) in ops.into_iter().enumerate() {
            self.read_bytes += self.result_bytes(&op);
            if self.read_bytes > WRITE_RESULT_BYTES_MAX {
                return Err(too_large(WRITE_RESULT_BYTES_MAX));
            }
            if let Err(Failure::Conflict(what) | Failure::UnknownSession(what)) =
                self.execute(op, Some(&mut entries))
            {
                errors.push(OpError { op_index, what });
            }
        }
        refuse_for(errors)?;
        let results = entries.into_iter().map(|entry| OpResult { entry }).collect();
        Ok(Body::Txn(Outcome { results: Some(results), errors: None }))
    }

    fn result_bytes(&self, Op { verb, key, .. }: &Op) -> usize {
        match verb {
            Verb::GetTree => bytes_up_to(WRITE_RESULT_BYTES_MAX + 1, self.tree(key)),
            Verb::Get | Verb::GetOrEmpty => self.get(key).map_or(0, |stored| stored.bytes(key)),
            _ => 0,
        }
    }

    fn execute(&mut self, op: Op, results: Option<&mut Vec<Entry>>) -> Result<(), Failure> {
        self.check(&op)?;
        let Op { verb, key, value, flags, session, .. } = op;
        match verb {
            Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock => {
                self.set(verb, &key, (value, flags), session);
            }
            Verb::Delete | Verb::DeleteCas if self.get(&key).is_some() => {
                drop(self.writes.insert(key.clone(), None));
            }
            Verb::DeleteTree => self.delete_tree(&key),
            _ => {}
        }
        let Some(results) = results else { return Ok(()) };
        if verb == Verb::GetTree {
            let sorted: BTreeMap<_, _> = self.tree(&key).collect();
            results.extend(sorted.into_iter().map(|(key, stored)| self.store.entry(key, stored)));
        } else {
            results.extend(self.store.result_of(verb, &key, self.get(&key)));
        }
        Ok(())
    }

    fn delete_tree(&mut self, prefix: &str) {
        for (_, new) in self.writes.iter_mut().filter(|(key, _)| key.starts_with(prefix)) {
            *new = None;
        }
        if self.deleted_with(prefix).is_none() && self.store.first_key_under(prefix).is_some() {
            self.deleted.retain(|other| !other.starts_with(prefix));
            self.deleted.push(prefix.to_owned());
        }
    }

    /// The deleted prefix under which `key` lies.
    fn deleted_with(&self, key: &str) -> Option<&String> {
        self.deleted.iter().find(|prefix| key.starts_with(*prefix))
    }

    fn check(&self, Op { verb, key, index, session, .. }: &Op) -> Result<(), Failure> {
        let stored = self.get(key);
        let modified = stored.map_or(0, |stored| self.store.modify_index(stored));
        let holder = stored.and_then(|stored| stored.session.as_deref());
        let is_delayed = || self.store.delays.get(key).is_some_and(|delay| delay.holds_at(self.now_ms));
        let why = match verb {
            Verb::Get | Verb::CheckIndex | Verb::CheckSession if stored.is_none() => {
                "does not exist".to_owned()
            }
            Verb::CheckNotExists if stored.is_some() => "exists".to_owned(),
            Verb::DeleteCas if stored.is_none() => return Ok(()),
            Verb::Cas | Verb::DeleteCas | Verb::CheckIndex if modified != *index => {
                format!("has the index {modified}, so the index {index} is stale")
            }
            Verb::Lock if !self.store.sessions.contains_key(session) => {
                return Err(Failure::UnknownSession(format!(
                    "invalid session {session:?}: it has ended or never existed"
                )));
            }
            Verb::Lock if holder.is_some_and(|holder| holder != session) => {
                "is locked by another session".to_owned()
            }
            Verb::Lock if is_delayed() => "is in the lock delay of a session that has ended".to_owned(),
            Verb::Unlock | Verb::CheckSession if holder != Some(session) => {
                "is not locked by this session".to_owned()
            }
            _ => return Ok(()),
        };
        Err(Failure::Conflict(format!("the key {key:?} {why}")))
    }

    fn set(&mut self, verb: Verb, key: &str, (value, flags): (String, u64), session: String) {
        let (old, index) = (self.get(key), self.store.index + 1);
        let holder = old.and_then(|old| old.session.clone());
        let locks = old.map_or(0, |old| old.locks) + u64::from(verb == Verb::Lock && holder.is_none());
        let session = match verb {
            Verb::Lock => Some(session.into()),
            Verb::Unlock => None,
            _ => holder,
        };
        // As in Consul, a write that changes nothing keeps the key's index.
        if old.is_some_and(|old| (&*old.value, old.flags, &old.session) == (&*value, flags, &session)) {
            return;
        }
        let created = old.map_or(index, |old| old.created);
        let new = Stored { value: value.into(), flags, created, modified: index, locks, session };
        self.writes.insert(key.to_owned(), Some(new));
    }

    fn get(&self, key: &str) -> Option<&Stored> {
        self.writes.get(key).map_or_else(
            || self.store.keys.get(key).filter(|_| self.deleted_with(key).is_none()),
            Option::as_ref,
        )
    }

    /// The keys under `prefix`, in no particular order. Deleted prefixes are skipped without a visit.
    fn tree<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a Stored)> {
        let mut rest = under(&self.store.keys, prefix);
        let kept = std::iter::from_fn(move || {
            loop {
                let (key, stored) = rest.next().filter(|(key, _)| key.starts_with(prefix))?;
                match self.deleted_with(key) {
                    Some(deleted) => rest = self.store.keys.range(after(deleted)?..),
                    None if self.writes.contains_key(key) => {}
                    None => return Some((key, stored)),
                }
            }
        });
        kept.chain(under(&self.writes, prefix).filter_map(|(key, new)| Some((key, new.as_ref()?))))
    }
}

/// Adds up the sizes of keys, but stops once they reach `enough`.
fn bytes_up_to<'a>(enough: usize, mut keys: impl Iterator<Item = (&'a String, &'a Stored)>) -> usize {
    let mut bytes = 0;
    while bytes < enough
        && let Some((key, stored)) = keys.next()
    {
        bytes += stored.bytes(key);
    }
    bytes
}

fn refuse_for(errors: Vec<OpError>) -> Result<(), Refusal> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(Refusal(409, Body::Txn(Outcome { results: None, errors: Some(errors) })))
}

pub(super) fn too_large(bytes_max: usize) -> Refusal {
    Refusal::new(
        413,
        format!("the result is too large: the limit is {} MiB; nothing was changed", bytes_max >> 20),
    )
}

/// Validates a key and its value before they reach the store.
pub(crate) fn check_entry(key: &str, is_prefix: bool, base64: &str) -> Result<(), HttpResponse> {
    consul_kv::check_key(key, is_prefix)?;
    consul_kv::check_value(
        &STANDARD.decode(base64).map_err(|_| error(400, format!("the value of {key:?} is not base64")))?,
    )
}

pub(super) fn over_quota() -> Refusal {
    Refusal::new(507, format!("the keys would exceed the limit of {} MiB: delete keys", QUOTA_BYTES >> 20))
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
