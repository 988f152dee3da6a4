//! The agent that runs a state machine as one member of a shard.
//!
//! **Commands.** A replica adds its wall-clock time to a batch and proposes the batch. Every replica applies
//! the committed batch, and the one that proposed it responds. If the log rejects a batch, the replica sends
//! no error, because an earlier copy of the batch may still commit. The gateway retries instead.
//!
//! **Queries** write nothing to the log (`reads`). **Scheduled commands** run before the next batch for their
//! key, or when the leader proposes a tick for the key (`ticks`).

mod reads;
mod scans;
#[cfg(test)]
mod tests;
mod ticks;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ovid_agent::health::Vitals;
use ovid_agent::rng::Rng;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    Agent, Configure, DiskSpace, Division, Index, Input, LogKeeper, Mistake, Outbox, Peer, Port, Routed, Row,
    Setup, StateDigest, Wire as _, WireError, unknown_data,
};
use ovid_log::shard::{Divisible, Progress, division};

use self::reads::Reads;
use self::ticks::Ticks;
use crate::gateway::Gateway;
use crate::machine::{self, StateMachine};
use crate::message::{Batch, Message, Needs, OTHER_VERSION, Response, Stamp};
use crate::schema;
use crate::slice::Slice;
use crate::state::{Execution, MOVED_BYTES_MAX, State};

/// The agent type of the service `S`. To combine several services, or a service and other agents, in one
/// program, add this to a registry: `registry.with::<Replica<Lock>>("locks")`.
pub struct Replica<S> {
    state: State<S>,
    /// The record that is partly applied.
    record: Option<(Index, Message)>,
    reads: Reads<S>,
    ticks: Ticks,
    incarnation: u64,
    rng: Rng,
    calendar: Calendar,
    keeps_rows: bool,
    /// The version that all members support.
    version: u8,
    /// The command schemas of the earlier versions that other members have run since this one started.
    older_schemas: BTreeMap<u8, serde_json::Value>,
    progress: Option<Progress>,
    is_disk_full: bool,
    has_failed: bool,
    /// How far this server's clock was behind the replicas' agreed time when the last record was applied.
    clock_behind_ms: u64,
    halted: Option<String>,
    journal: Option<Journal>,
}

/// Where a simulated replica reports the calls of `apply`, grouped by record.
pub(crate) type Journal = Arc<Mutex<Vec<(Index, Vec<Execution>)>>>;

impl<S: StateMachine> Configure for Replica<S> {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        if S::KEY.is_none() && setup.shard() > 0 {
            let what =
                "this service cannot be sharded, because its state machine defines no `KEY`".to_owned();
            return Err(Mistake { field: vec!["shards".to_owned()], what });
        }
        let (mut rng, keeps_rows) = (ovid_agent::Gateway::unique_ids(setup), setup.log_keeps_rows());
        Ok(Self {
            state: State::new(rng.number(), keeps_rows),
            record: None,
            reads: Reads::default(),
            ticks: Ticks::new(setup.log() != LogKeeper::Members),
            incarnation: rng.number(),
            rng,
            calendar: setup.calendar(),
            keeps_rows,
            version: S::VERSION.max(1),
            older_schemas: BTreeMap::new(),
            progress: None,
            is_disk_full: false,
            has_failed: false,
            clock_behind_ms: 0,
            halted: None,
            journal: None,
        })
    }

    fn division() -> Option<Division> {
        Some(division::<Self>())
    }

    fn gateway() -> Option<ovid_agent::Gateway> {
        Some(ovid_agent::Gateway::of::<Gateway<S>>(&["http"]))
    }
}

impl<S: StateMachine> Replica<S> {
    /// Raises the size limit for the answer to a query. Use this if the replica's host allows longer messages
    /// than a box does.
    #[doc(hidden)]
    #[must_use]
    pub fn with_answer_bytes_max(mut self, bytes_max: usize) -> Self {
        self.reads.answer_bytes_max = Some(bytes_max);
        self
    }

    pub(crate) fn with_journal(self, journal: Journal) -> Self {
        Self { journal: Some(journal), ..self }
    }

    fn stamp(&self, now: Time, front: Peer) -> Stamp {
        let unix_ms = self.calendar.unix_ms(now);
        Stamp { unix_ms, version: self.version, replica: self.incarnation, front: front.0 }
    }

    fn propose(&self, now: Time, front: Peer, mut batch: Batch, out: &mut Outbox<Message>) {
        let Some(response) = batch.commands.iter().find_map(|command| self.refusal(&command.json)) else {
            batch.stamp = self.stamp(now, front);
            let mut record = Vec::new();
            Message::Batch(batch).encode(&mut record);
            return out.propose(record);
        };
        out.send(
            front,
            Message::Replies { call: batch.call, responses: vec![response; batch.commands.len()] },
        );
    }

    /// Why a command must not be proposed now. The gateway has validated it, but may run another version. A
    /// command that a replica cannot deserialize would halt that replica.
    fn refusal(&self, command: &str) -> Option<Response> {
        match machine::inspect::<S>(command).map(|inspected| inspected.needs) {
            Err(why) => Some(Response::error(503, format!("{OTHER_VERSION}: {why}"))),
            Ok(Needs { version, .. }) if version > self.version => {
                let why = format!(
                    "the command needs version {version} on all replicas, and they must be connected"
                );
                Some(Response::error(503, format!("{OTHER_VERSION}: {why}")))
            }
            Ok(_)
                if self.older_schemas.range(self.version..).any(|(_, it)| !schema::accepts(it, command)) =>
            {
                let why = "that version does not know this command, so upgrade all replicas first";
                Some(Response::error(503, format!("{OTHER_VERSION}: {why}")))
            }
            Ok(Needs { space: true, .. }) if self.is_disk_full => {
                Some(Response::error(507, "the disks of the replicas are almost full: free some space"))
            }
            Ok(_) => None,
        }
    }

    fn apply(
        &mut self,
        now: Time,
        index: Index,
        record: Message,
        out: &mut Outbox<Message>,
    ) -> Result<(), String> {
        self.state.executions = self.journal.is_some().then(Vec::new);
        let at_record = |why| format!("record {index}: {why}");
        let key = match &record {
            Message::Batch(batch) => {
                if let Some(responses) = self.state.apply_batch(batch).map_err(at_record)?
                    && batch.stamp.replica == self.incarnation
                {
                    let replies = Message::Replies { call: batch.call, responses: responses.into_owned() };
                    out.send(Peer(batch.stamp.front), replies);
                }
                &batch.key
            }
            Message::Tick { key, stamp, .. } => {
                self.state.tick(key, *stamp).map_err(at_record)?;
                self.ticks.on_applied(key);
                key
            }
            _ => return Err(unknown_data::error(format_args!("record {index}"))),
        };
        self.clock_behind_ms = self.state.now_ms().saturating_sub(self.calendar.unix_ms(now));
        self.reads.on_change(now, key, self.state.changed.drain(..));
        if let (Some(journal), Some(executions)) = (&self.journal, self.state.executions.take()) {
            for execution in &executions {
                out.note(|| format!("apply {execution}: {}", execution.results));
            }
            journal.lock().expect("a simulation has one thread").push((index, executions));
        }
        self.record = self.state.is_busy().then_some((index, record));
        if self.state.schedule().next().is_some() {
            self.ticks.check_soon(now);
        }
        Ok(())
    }

    fn continue_work(&mut self, now: Time, out: &mut Outbox<Message>) -> Result<(), String> {
        self.reads.was_log_paused = true;
        self.state.resume()?;
        if let Some((index, record)) = self.record.take() {
            self.apply(now, index, record, out)?;
            // The next record may be a long one too, and queries must not wait for all of them.
            self.reads.on_timeout(now, &self.state, out);
        }
        Ok(())
    }

    fn dispatch(
        &mut self,
        now: Time,
        input: Input<'_, Message>,
        out: &mut Outbox<Message>,
    ) -> Result<(), String> {
        // Invalidate the cached answer. This also covers keys that move between shards, because a move
        // changes the state only when a record commits.
        if matches!(input, Input::Committed { .. } | Input::Restore { .. }) {
            assert!(!self.state.is_busy(), "the host must wait for a busy replica");
            self.reads.cached_answer = None;
        }
        match input {
            Input::Message { .. } if self.has_failed => {}
            Input::Message { from, message: Message::Batch(batch), .. } => {
                self.propose(now, from, batch, out);
            }
            Input::Message { from, message: Message::Query(query), .. } => {
                self.reads.start(now, from, query, &self.state, out);
            }
            Input::Barrier { token } => self.reads.on_barrier(now, token, &self.state, out),
            // An empty record is a placeholder for an internal record of the log or of the sharding layer.
            Input::Start | Input::Committed { record: [], .. } => self.ticks.check_soon(now),
            Input::Committed { index, record } => {
                let record = Message::decode(Port::ANSWERS, record)
                    .map_err(|_| unknown_data::error(format_args!("record {index}")))?;
                self.apply(now, index, record, out)?;
            }
            Input::Restore { rows, first, last } => {
                if first {
                    self.state.reset(self.rng.number(), self.keeps_rows);
                }
                self.state.restore(rows, last.is_some())?;
                self.ticks.check_soon(now);
            }
            Input::Leads { leads } => {
                self.ticks = Ticks::new(leads);
                self.ticks.check_soon(now);
            }
            Input::Timeout if !self.state.is_busy() => {
                self.reads.on_timeout(now, &self.state, out);
                let stamp = self.stamp(now, Peer(0));
                let is_resharding = self.progress.is_some_and(|progress| !progress.finished);
                self.ticks.on_timeout(now, stamp, &self.state, is_resharding, out);
            }
            Input::StoreFailed { .. } => self.has_failed = true,
            Input::Commands { commands } => commands.obey(out, |_, _| {
                Some("error usage replicas accept no commands: attach to the service instead".to_owned())
            }),
            _ => {}
        }
        Ok(())
    }
}

impl<S: StateMachine> Agent for Replica<S> {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        if self.halted.is_none() {
            self.halted = self.dispatch(now, input, out).err();
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.reads.deadline().into_iter().chain(self.ticks.deadline()).min()
    }

    fn keeps_rows(&self) -> bool {
        self.keeps_rows
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.state.take_rows().unwrap_or_else(|why| {
            self.halted = Some(why);
            Vec::new()
        })
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        let mut slice = Slice::TURN;
        match self.state.take_some_rows(&mut slice) {
            Ok(mut part) => rows.append(&mut part),
            Err(why) => self.halted = Some(why),
        }
        self.reads.was_log_paused |= slice.is_spent();
        self.halted.is_some() || !slice.is_spent()
    }

    fn allow_slices(&mut self) {
        // A journal holds the whole state after each command.
        if self.journal.is_none() {
            self.state.allow_slices();
        }
    }

    fn is_busy(&self) -> bool {
        self.halted.is_none() && self.state.is_busy()
    }

    fn resume(&mut self, now: Time, out: &mut Outbox<Message>) {
        if self.halted.is_none() {
            self.halted = self.continue_work(now, out).err();
        }
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.state.vitals(vitals);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.state.counters();
        counters.extend(self.reads.counters());
        counters.push(("clock_behind_ms", self.clock_behind_ms));
        counters
    }

    fn about(&self) -> Option<String> {
        if self.clock_behind_ms > CLOCK_BEHIND_MS_MAX {
            let seconds = self.clock_behind_ms / 1000;
            return Some(format!("this server's clock is {seconds} s behind the log's latest timestamp"));
        }
        let bytes = self.state.largest_bytes();
        (bytes > STATE_BYTES_MAX)
            .then(|| format!("a state of {bytes} bytes slows down snapshots: use keys or a `Table`"))
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        let shown =
            |(key, state): (_, &S)| format!("{key} {}", serde_json::to_string(state).unwrap_or_default());
        let states: Vec<String> = self.state.iter().map(shown).collect();
        vec![("state", states.join("; ")), ("scheduled commands", self.state.schedule().count().to_string())]
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    fn feature_level(&self) -> u8 {
        S::VERSION
    }

    fn set_feature_level(&mut self, level: u8) {
        self.version = level.max(1);
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        self.is_disk_full = space.is_full;
    }

    fn failure_response(&self, _: Port, request: &Message, why: &str) -> Option<Message> {
        let error = |status| Response::error(status, why.to_owned());
        match request {
            Message::Batch(Batch { call, commands, .. }) => {
                Some(Message::Replies { call: *call, responses: vec![error(504); commands.len()] })
            }
            Message::Query(query) => {
                Some(Message::Answer { call: query.call, key: query.key.clone(), response: error(503) })
            }
            Message::Tick { .. } | Message::Replies { .. } | Message::Answer { .. } => None,
        }
    }

    fn state_digest(&self, from: &[u8]) -> Option<StateDigest> {
        Some(self.state.digest(from))
    }

    fn take_result_digest(&mut self) -> Option<u32> {
        Some(self.state.take_result_digest())
    }

    fn schema(&self) -> Option<String> {
        Some(schema::of_commands::<S>().to_string())
    }

    fn set_older_schema(&mut self, level: u8, schema: &str) {
        let schema = serde_json::from_str(schema).ok().filter(|it| *it != schema::of_commands::<S>());
        self.older_schemas.extend(schema.map(|schema| (level, schema)));
    }
}

impl<S: StateMachine> Divisible for Replica<S> {
    fn route(message: &Message) -> Routed<&str> {
        message.route()
    }

    fn route_bytes(bytes: &[u8]) -> Option<Routed<&str>> {
        Message::route_bytes(bytes)
    }

    fn answered_read(message: &Message) -> Option<Routed<&str>> {
        let Message::Answer { call, key, .. } = message else { return None };
        Some(Routed::Request { key: Some(key), call: *call })
    }

    fn set_progress(&mut self, progress: Progress) {
        self.progress = Some(progress);
    }

    fn key_bytes_max() -> usize {
        MOVED_BYTES_MAX
    }

    fn has_stable_sizes() -> bool {
        false
    }

    fn keys_from(&self, first: &str) -> impl Iterator<Item = (&str, usize)> {
        self.state.keys_from(first)
    }

    fn export(&self, keys: &[&str]) -> Vec<u8> {
        // This should not fail, because `keys_from` reports a key that cannot be exported as too large to
        // move. If it does fail, the parcel is empty. That halts the receiving shard, so the keys are not
        // lost.
        self.state.export(keys).unwrap_or_default()
    }

    fn import(&mut self, exported: &[u8]) -> Result<(), WireError> {
        self.state.import(exported)
    }

    fn remove(&mut self, key: &str) {
        self.state.remove(key);
    }
}

/// The thresholds for the warnings in the status.
const CLOCK_BEHIND_MS_MAX: u64 = 5000;
const STATE_BYTES_MAX: usize = 1024 * 1024;
