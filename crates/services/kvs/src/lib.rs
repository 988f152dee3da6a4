//! A key-value store and its client.
//!
//! **Problem.** Clients put, get and delete values. An acknowledged operation survives any crash. Operations
//! are linearizable (Herlihy and Wing, TOPLAS 1990): each appears to take effect at a single instant between
//! its request and its response. This holds even if messages are lost, duplicated or reordered, and across
//! any number of restarts.
//!
//! **State.** The store's state ([`state`]) is a deterministic function of the committed records in its log.
//! It holds the values by key and, for each client, the sequence number and result of its last write. The
//! configuration decides whether the log is a local file or replicated across servers, and the store works
//! the same way with both.
//!
//! **Messages.** A client first opens a session. This appends a log record, whose index becomes the session's
//! unique id. The client then sends one numbered request at a time and retries it until it gets a response
//! (Ongaro, "Consensus: Bridging Theory and Practice", 2014, section 6.3). The store responds once the
//! request's record is committed. A read needs neither a session nor a record ([`reads`]). HTTP clients talk
//! to a [`gateway`], which has its own [`protocol`].
//!
//! **Invariants.**
//! - A write's result is sent only after its record is committed.
//! - A write is applied at most once. A duplicate is recognised by its sequence number and gets the original
//!   response. The store keeps a bounded number of sessions. A client whose session was evicted cannot write
//!   until it opens a new session.
//! - A read is answered only after a read barrier, because a deposed leader could otherwise serve stale data.
//! - Log corruption loses only the corrupt records: the store applies the rest and counts the missing
//!   records. If the record that opened a session is lost, the session's later requests are still applied.
//! - The rows (the key-value pairs of the incremental snapshot) hold the entire state, so a replicated log
//!   can be compacted. The store tracks changed rows only after its server has first asked for
//!   rows. When another server's snapshot replaces the state, pending requests get no response: they may have
//!   been applied, and their clients will retry them.
//!
//! **Shards.** A configuration can divide the keys among several stores ([`division`]). A client opens its
//! session at the first shard, whose log assigns the session id. Every other shard registers a session when
//! the session's first request arrives. Such a shard also tracks the highest session id that it has evicted,
//! and registers only higher ids. It therefore never mistakes an evicted session, whose requests it may have
//! applied, for a new session. The cost is that a client may have to open a new session if it first contacts
//! a shard after that shard has evicted a higher session id. When keys migrate to a new shard, the sessions
//! migrate with them.
//!
//! **Differences from Ongaro.** Responses to reads are not cached. A retried read is executed again, which is
//! still linearizable and needs no memory.

mod bench;
mod chaos;
pub mod cli;
mod client;
mod command;
mod division;
#[cfg(test)]
mod front_tests;
mod gateway;
mod http_client;
mod http_requests;
mod message;
mod protocol;
mod quota;
mod reads;
mod refusals;
mod reload;
#[cfg(test)]
mod shard_tests;
pub mod sim;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod workload;

use std::convert::Infallible;

use ovid_agent::grid::Port;
use ovid_agent::health::Vitals;
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Division, Index, Input, LogKeeper, Mistake, Outbox, Peer, Refusal, Registry, Row,
    Setup, Wire, unknown_data,
};
use ovid_log::shard::{self, Progress};

pub use self::client::Client;
pub(crate) use self::client::{ClientMessage, RetryPolicy};
use self::http_requests::{ANNOUNCEMENT_KEY, Upgrade};
pub(crate) use self::message::ClientSession;
#[cfg(test)]
pub(crate) use self::message::VALUE_BYTES_MAX;
pub use self::message::{Answer, Ask, KvsMessage, Operation};
use self::protocol::{HttpMessage, LEVEL, Message};
use self::quota::Quota;
use self::reads::Reads;
use self::state::{Lookup, State};
pub use self::store::Store;

/// The store, without its client port. It accepts requests on any port.
#[derive(Debug)]
pub struct Kvs {
    state: State,
    /// The clients that are waiting for their request to be committed.
    waiting: SortedMap<RequestId, Peer>,
    reads: Reads,
    has_log: bool,
    upgrade: Upgrade,
    /// This shard's progress in migrating keys to new shards.
    progress: Progress,
    quota: Quota,
    counts: Counts,
    halted: Option<String>,
}

/// Identifies a client request. In the id of a request to open a session, everything but the nonce is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RequestId {
    session: ClientSession,
    number: u64,
}

#[derive(Debug, Default)]
struct Counts {
    repeated: u64,
    refused: u64,
    not_committed: u64,
    not_understood: u64,
}

impl Configure for Kvs {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let clients_max: u32 = setup.attr_or("clients", CLIENTS_DEFAULT)?;
        if clients_max == 0 {
            return Err(Mistake::in_attr("clients", "the session limit must be at least 1"));
        }
        let quota = Quota::new(setup.attr("quota_bytes")?);
        if quota.bytes_max == Some(0) {
            return Err(Mistake::in_attr("quota_bytes", "the quota must be at least 1"));
        }
        let store = Self { quota, has_log: setup.log() != LogKeeper::Nothing, ..Self::new(clients_max) };
        Ok(if setup.shard() == 0 { store } else { store.of_later_shard() })
    }

    fn division() -> Option<Division> {
        Some(shard::division::<Self>())
    }
}

impl Kvs {
    /// Creates an empty store that keeps at most `clients_max` client sessions.
    pub fn new(clients_max: u32) -> Self {
        let clients_max = usize::try_from(clients_max).unwrap_or(usize::MAX);
        Self {
            state: State::new(clients_max),
            waiting: SortedMap::new(),
            reads: Reads::default(),
            has_log: true,
            upgrade: Upgrade::at_level(LEVEL, false),
            progress: Progress { from: 1, to: 1, finished: true },
            quota: Quota::new(None),
            counts: Counts::default(),
            halted: None,
        }
    }

    /// Configures the store as a shard other than the first, so that it accepts sessions opened at the first
    /// shard.
    #[must_use]
    pub(crate) fn of_later_shard(mut self) -> Self {
        self.state.accept_foreign_sessions();
        self
    }

    fn step(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        match input {
            Input::Message { from, message: Message::Text(message), .. } => {
                self.on_request(now, from, message, out);
            }
            Input::Message { from, message: Message::Http(HttpMessage::Request(request)), .. } => {
                self.on_http_request(now, from, request, out);
            }
            Input::Message { .. } => self.counts.not_understood += 1,
            Input::Committed { index, record } => self.committed(index, record, out),
            Input::NotCommitted { record, why } => self.not_committed(record, why, out),
            Input::Barrier { token } => self.on_barrier(now, token, out),
            Input::Timeout => {
                self.expire_watches(now, out);
                self.resume_reads(now, out);
            }
            Input::Restore { rows, first, last } => self.restore(rows, first, last),
            _ => {}
        }
    }

    fn on_request(&mut self, now: Time, from: Peer, message: KvsMessage, out: &mut Outbox<Message>) {
        let Some(id) = RequestId::of(&message) else {
            self.counts.not_understood += 1;
            return;
        };
        if let KvsMessage::Ask(ask) = &message {
            let known = match ask.operation.check() {
                // Without a log, a read barrier would never complete. The read is then proposed instead,
                // which fails with a helpful error.
                Ok(()) if ask.operation.only_reads() && self.has_log => {
                    return self.reads.await_barrier(now, from, Message::Text(message), out);
                }
                Ok(()) => self.state.known(ask),
                Err(why) => {
                    self.counts.refused += 1;
                    Lookup::Answered(Answer::Refused(why))
                }
            };
            match known {
                Lookup::New | Lookup::UnknownSession => {}
                Lookup::Answered(answer) => {
                    self.counts.repeated += 1;
                    out.send(from, id.answer(Quota::response(&message, answer, None)));
                    return;
                }
                Lookup::Superseded => return,
            }
        }
        if self.await_commit(id, from) {
            let mut record = Vec::new();
            self.quota.admit(id, &message, &self.state).unwrap_or(message).encode(&mut record);
            out.propose(record);
        }
    }

    /// Records that `from` is waiting for a request to commit. Returns whether the request has to be
    /// proposed.
    fn await_commit(&mut self, id: RequestId, from: Peer) -> bool {
        if self.waiting.len() >= WAITING_MAX && !self.waiting.contains_key(&id) {
            // Drop the request. The client will retry.
            self.counts.refused += 1;
            return false;
        }
        let is_new = self.waiting.insert(id, from).is_none();
        self.counts.repeated += u64::from(!is_new);
        is_new
    }

    fn committed(&mut self, index: Index, record: &[u8], out: &mut Outbox<Message>) {
        let message = match Message::decode(Port::ANSWERS, record) {
            Ok(Message::Text(message)) => message,
            Ok(Message::Http(record)) => return self.on_http_record(index, &record, out),
            // The sharding layer replaces its own control records with empty records before it passes them to
            // the store, so an empty record is not an error.
            Err(_) if record.is_empty() => return self.state.advance(index),
            Err(error) => {
                self.halted = Some(unknown_data::error(format_args!("record {index} ({error})")));
                return;
            }
        };
        let answer = self.state.apply(index, &message);
        out.note(|| match (&message, &answer) {
            (KvsMessage::Ask(ask), Some(KvsMessage::Answer { answer, .. })) => {
                format!("record {index}: {} -> {answer}", ask.operation)
            }
            _ => format!("record {index}: {}", message.kind()),
        });
        if let KvsMessage::Ask(Ask { operation, .. }) = &message {
            if operation.only_reads() {
                self.upgrade.is_wanted |= operation.key() == ANNOUNCEMENT_KEY;
            } else {
                self.wake_watches(operation.key(), false, out);
            }
        }
        let Some(id) = RequestId::of(&message) else { return };
        let Some(peer) = self.waiting.remove(&id) else { return };
        let why = self.quota.settle(id);
        match answer {
            Some(KvsMessage::Answer { answer, .. }) => {
                out.send(peer, id.answer(Quota::response(&message, answer, why.as_deref())));
            }
            Some(opened) => out.send(peer, Message::Text(opened)),
            None => {}
        }
    }

    fn restore(&mut self, rows: &[Row], first: bool, last: Option<Index>) {
        if first {
            // Forget the pending requests. The snapshot may already include them, in which case this store
            // would never be told that they were committed. Their clients will retry. A retry is answered
            // from the state if possible, and is otherwise proposed again. Either way, the request is applied
            // once.
            self.waiting.clear();
            self.quota.forget_pending();
            self.state.begin_restoring();
        }
        self.state.free_replaced();
        for row in rows {
            if !self.state.restore(row) {
                self.halted = Some(unknown_data::error(format_args!("the row {:?}", row.key)));
                return;
            }
        }
        if let Some(last) = last {
            self.state.end_restoring(last);
        }
    }

    fn not_committed(&mut self, record: &[u8], why: &Refusal, out: &mut Outbox<Message>) {
        self.counts.not_committed += 1;
        let message = match Message::decode(Port::ANSWERS, record) {
            Ok(Message::Text(message)) => message,
            Ok(Message::Http(HttpMessage::Request(request))) => {
                return self.on_http_refusal(&request, why, out);
            }
            _ => return,
        };
        let Some(id) = RequestId::of(&message) else { return };
        let Some(peer) = self.waiting.remove(&id) else { return };
        self.quota.settle(id);
        let answer = match why {
            // Send no response: nothing was written, and the client will retry.
            Refusal::Busy => return,
            Refusal::NoLog => Answer::Refused(format!(
                "{why}: configure a log in its attributes, such as \"log\": \"local\""
            )),
            Refusal::Failed(_) if message.changes_keys() => Answer::Unknown(why.to_string()),
            Refusal::Failed(_) | Refusal::TooLong { .. } => Answer::Refused(why.to_string()),
        };
        out.send(peer, id.answer(answer));
    }
}

impl Agent for Kvs {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        let Ok(input) = input.try_map(|_, message| Ok::<_, Infallible>(Message::Text(message)));
        let mut own = Outbox::new(out.tracing());
        self.step(now, input, &mut own);
        for output in own.drain() {
            out.push(output.map(|message| match message {
                Message::Text(message) => message,
                Message::Http(_) => unreachable!("only the requests of gateways get such a reply"),
            }));
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.reads.deadline()
    }

    fn feature_level(&self) -> u8 {
        LEVEL
    }

    fn wanted_feature_level(&self) -> u8 {
        if self.upgrade.is_wanted || self.state.has_indexes() { LEVEL } else { 1 }
    }

    fn set_feature_level(&mut self, level: u8) {
        self.upgrade = Upgrade::at_level(level, self.upgrade.is_wanted);
        self.upgrade.is_replicated = true;
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.quota.is_disk_full = space.is_full;
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.state.take_rows()
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        self.state.take_some_rows(rows)
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.quota.add_vitals(&self.state, vitals);
        vitals.limit("waiting requests", self.waiting.len(), WAITING_MAX);
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.quota.fit_to(vitals.memory_share);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("records", self.state.applied().0),
            ("missing", self.state.missing()),
            ("keys", self.state.keys() as u64),
            ("bytes", self.state.bytes()),
            ("quota_bytes", self.quota.bytes_max.unwrap_or(0)),
            ("refused_full", self.quota.refused),
            ("clients", self.state.clients() as u64),
            ("waiting", self.waiting.len() as u64),
            ("reads", self.reads.answered),
            ("watches", self.reads.watches() as u64),
            ("repeated", self.counts.repeated),
            ("refused", self.counts.refused),
            ("not_committed", self.counts.not_committed),
            ("not_understood", self.counts.not_understood),
        ]
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        vec![
            ("records applied", self.state.applied().to_string()),
            ("requests that wait for the log", self.waiting.len().to_string()),
            ("entries", listed(self.state.entries().map(|(key, value)| format!("{key} = {value}")))),
        ]
    }
}

impl RequestId {
    /// The id of a request, or `None` if the message is not a client request.
    fn of(message: &KvsMessage) -> Option<Self> {
        match message {
            KvsMessage::Open { nonce } => {
                Some(Self { session: ClientSession { index: 0, nonce: *nonce }, number: 0 })
            }
            KvsMessage::Ask(ask) => Some(Self { session: ask.session, number: ask.number }),
            KvsMessage::Opened { .. } | KvsMessage::Answer { .. } | KvsMessage::Divide { .. } => None,
        }
    }

    fn answer(self, answer: Answer) -> Message {
        Message::Text(KvsMessage::Answer { session: self.session, number: self.number, answer })
    }
}

/// The default maximum number of client sessions.
const CLIENTS_DEFAULT: u32 = 10_000;
/// The maximum number of uncommitted proposals.
const WAITING_MAX: usize = 4096;

/// The agent types of this crate.
fn registry() -> Registry {
    Registry::empty().with::<Client>("client").with::<Store>("kvs")
}
