//! The replicated state of one shard: the state machine of each key, the scheduled commands, and the data for
//! deduplicating commands. Only committed records change this state.
//!
//! **Invariants.**
//! - A key that has timers or remembered replies also has an entry in `states`, so that resharding finds the
//!   key and moves them too.
//! - A record changes the state and the timers of only its own key. A key that is frozen for a move
//!   therefore stays as it was exported.

mod digests;
mod idempotency;
mod long_rows;
mod parcel;
mod rows;
mod sessions;
mod states;
#[cfg(test)]
mod tests;
mod timers;
mod unfinished;

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use ovid_agent::hash::{chain, fnv};
use ovid_agent::health::Vitals;

use self::idempotency::Remembered;
use self::long_rows::LongRows;
pub(crate) use self::parcel::MOVED_BYTES_MAX;
pub(crate) use self::rows::migrate;
use self::sessions::{Admission, Sessions};
use self::states::States;
use self::timers::Timers;
use self::unfinished::Unfinished;
use crate::digest;
use crate::machine::{self, Context, StateMachine};
use crate::message::{Batch, Command, REPLY_BYTES_MAX, Response, Stamp};
use crate::slice::Slice;
use crate::table::TableStore;

pub(crate) struct State<S> {
    /// Must be dropped before `states`. Otherwise each dropped table would needlessly list all its rows for
    /// deletion.
    tables: TableStore,
    states: States<S>,
    unfinished: Unfinished<S>,
    /// The work that one turn may do, and what is left of it.
    turn: Slice,
    slice: Slice,
    default: S,
    /// Whether the last command has left the default state behind, so that its key may have to be pruned.
    is_emptied: bool,
    /// The agreed time: the latest timestamp of any record.
    now_ms: u64,
    /// The agreed time in the snapshot.
    stored_ms: u64,
    timers: Timers,
    sessions: Sessions,
    remembered: Remembered,
    long_rows: LongRows,
    /// The size of the largest state in any snapshot of this incarnation, excluding its tables.
    largest_bytes: usize,
    applied: u64,
    /// A digest of the results since the replica last took it.
    results: u64,
    /// The names of the parts that commands have changed since the replica last drained this list.
    pub(crate) changed: Vec<String>,
    /// The calls of `apply` since the replica last drained this list. Only a simulation records them.
    pub(crate) executions: Option<Vec<Execution>>,
}

/// One call of `apply`, with its results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) key: Arc<str>,
    pub(crate) command: String,
    pub(crate) is_scheduled: bool,
    pub(crate) now_ms: u64,
    pub(crate) version: u8,
    /// The `VERSION` of the replica's program.
    pub(crate) program: u8,
    pub(crate) results: serde_json::Value,
}

impl fmt::Display for Execution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin = if self.is_scheduled { "scheduled " } else { "" };
        write!(f, "the {origin}command {}", self.command.trim_end())
    }
}

impl<S: StateMachine> State<S> {
    /// Creates the initial state. `keeps_rows` says whether snapshots will be taken.
    pub(crate) fn new(seed: u64, keeps_rows: bool) -> Self {
        Self {
            tables: TableStore::new(seed),
            states: States::new(keeps_rows),
            unfinished: Unfinished::default(),
            turn: Slice::UNLIMITED,
            slice: Slice::UNLIMITED,
            default: S::default(),
            is_emptied: false,
            now_ms: 0,
            stored_ms: 0,
            timers: Timers::new(keeps_rows),
            sessions: Sessions::new(keeps_rows),
            remembered: Remembered::new(keeps_rows),
            long_rows: LongRows::default(),
            largest_bytes: 0,
            applied: 0,
            results: 0,
            changed: Vec::new(),
            executions: None,
        }
    }

    pub(crate) fn get(&self, key: &str) -> &S {
        self.states.get(key).unwrap_or(&self.default)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &S)> {
        self.states.iter_from("")
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time and key of every scheduled command, earliest first.
    pub(crate) fn schedule(&self) -> impl Iterator<Item = (u64, &Arc<str>)> {
        self.timers.schedule()
    }

    pub(crate) fn key_with_expired_reply(&self, now_ms: u64) -> Option<&Arc<str>> {
        self.remembered.first_expired(now_ms.max(self.now_ms))
    }

    /// Applies a batch unless it is a duplicate, and returns its responses. Returns `None` if the batch is
    /// obsolete, out of order or [unfinished](Self::is_busy). An error means that the replica must halt.
    pub(crate) fn apply_batch(&mut self, batch: &Batch) -> Result<Option<Cow<'_, [Response]>>, String> {
        if self.unfinished.responses.is_none() {
            self.tick(&batch.key, batch.stamp)?;
            if self.is_busy() {
                return Ok(None);
            }
            match self.sessions.admit(batch, self.now_ms) {
                Admission::Duplicate(responses) => return Ok(Some(responses.into())),
                Admission::Dropped => return Ok(None),
                Admission::New => {}
            }
        }
        let mut responses =
            self.unfinished.responses.take().unwrap_or_else(|| Vec::with_capacity(batch.commands.len()));
        let mut bytes_left = REPLY_BYTES_MAX.saturating_sub(responses.iter().map(|it| it.body.len()).sum());
        while self.settle()?
            && let Some(command) = batch.commands.get(responses.len())
        {
            let response = self.apply_once(batch, command, bytes_left)?;
            bytes_left = bytes_left.saturating_sub(response.body.len());
            responses.push(response);
        }
        if self.is_busy() {
            self.unfinished.responses = Some(responses);
            return Ok(None);
        }
        if self.is_emptied {
            self.prune(&batch.key);
        }
        Ok(Some(self.sessions.finish(batch, responses).into()))
    }

    /// Advances the agreed time, and applies the scheduled commands of `key` that are due.
    pub(crate) fn tick(&mut self, key: &Arc<str>, stamp: Stamp) -> Result<(), String> {
        if stamp.version > S::VERSION {
            return Err(newer_version_error::<S>(stamp.version));
        }
        self.now_ms = self.now_ms.max(stamp.unix_ms);
        while self.settle()?
            && let Some(command) = self.timers.pop_due(key, self.now_ms)
        {
            self.slice.spend(command.len());
            self.execute(key, &command, stamp.version, true)?;
            self.prune(key);
        }
        if self.is_busy() {
            return Ok(());
        }
        for key in self.remembered.expire(self.now_ms) {
            self.prune(&key);
        }
        Ok(())
    }

    pub(crate) fn vitals(&self, vitals: &mut Vitals) {
        vitals.limit("bytes of idempotency keys", self.remembered.bytes(), idempotency::BYTES_MAX);
        if let Some(state) =
            self.states.get("").filter(|_| S::KEY.is_none() && self.unfinished.loading.is_empty())
        {
            state.vitals(vitals);
        }
    }

    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("keys", self.states.len() as u64),
            ("commands_applied", self.applied),
            ("commands_scheduled", self.timers.len() as u64),
            ("idempotency_bytes", self.remembered.bytes() as u64),
            ("largest_state_bytes", self.largest_bytes as u64),
        ]
    }

    pub(crate) fn largest_bytes(&self) -> usize {
        self.largest_bytes
    }

    /// Applies a command, unless its idempotency key has been used.
    fn apply_once(&mut self, batch: &Batch, command: &Command, bytes_max: usize) -> Result<Response, String> {
        let (key, version) = (&batch.key, batch.stamp.version);
        let Some(id) = &command.idempotency_key else {
            return Ok(Response::of(&self.execute(key, &command.json, version, false)?, bytes_max));
        };
        let hash = fnv(&command.json);
        if let Some(response) = self.remembered.intercept(key, id, hash, bytes_max) {
            return Ok(response);
        }
        let response = Response::of(&self.execute(key, &command.json, version, false)?, bytes_max);
        self.remembered.add(
            key,
            id,
            hash,
            self.now_ms.saturating_add(batch.idempotency_ms),
            response.clone(),
        );
        Ok(response)
    }

    fn execute(
        &mut self,
        key: &Arc<str>,
        command: &str,
        version: u8,
        is_scheduled: bool,
    ) -> Result<S::Reply, String> {
        let (state, now_ms) = (self.states.get_or_default(key), self.now_ms);
        let mut cx = Context::new(now_ms, version);
        cx.slice = self.slice;
        let effect = machine::apply(state, command, cx)?;
        self.slice = effect.slice;
        self.unfinished.busy.extend(state.is_busy().then(|| Arc::clone(key)));
        self.applied += 1;
        self.is_emptied = *state == self.default;
        if let Some(executions) = &mut self.executions {
            let (key, command, results) = (Arc::clone(key), command.to_owned(), effect.results(state)?);
            executions.push(Execution {
                key,
                command,
                is_scheduled,
                now_ms,
                version,
                program: S::VERSION,
                results,
            });
        }
        self.results = chain(self.results, digest::of(&effect.reply));
        for (due_ms, command) in effect.scheduled {
            self.results = chain(self.results, due_ms);
            self.timers.add(key, due_ms, command);
        }
        self.changed.extend(effect.changed);
        Ok(effect.reply)
    }

    /// Forgets a key that holds no information.
    fn prune(&mut self, key: &Arc<str>) {
        if self.states.get(key).is_some_and(|state| *state == self.default)
            && self.timers.of(key).next().is_none()
            && self.remembered.of(key).next().is_none()
        {
            self.states.remove(key);
        }
    }
}

/// The end of the error of a replica that has met data of a later version.
pub(crate) const UPGRADE: &str = "Run the later version on this server";

fn newer_version_error<S: StateMachine>(version: u8) -> String {
    format!(
        "version {version} of the state machine has written this data, but this program has version {}. \
         {UPGRADE}",
        S::VERSION
    )
}
