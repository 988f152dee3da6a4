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
//! request's record is committed.
//!
//! **Invariants.**
//! - A request's result is sent only after its record is committed.
//! - A write is applied at most once. A duplicate is recognised by its sequence number and gets the original
//!   response. The store keeps a bounded number of sessions. A client whose session was evicted cannot write
//!   until it opens a new session.
//! - Reads also go through the log, because a deposed leader could otherwise serve stale data. A local log
//!   would not need this, but the store does not know which kind of log it has.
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

pub mod bench;
pub mod chaos;
pub mod cli;
mod client;
mod command;
mod deprecated;
mod division;
#[cfg(test)]
mod front_tests;
mod message;
mod quota;
mod refusals;
mod reload;
#[cfg(test)]
mod shard_tests;
pub mod sim;
mod state;

use std::collections::BTreeMap;

use ovid_agent::grid::Port;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Division, Index, Input, Mistake, Outbox, Peer, Refusal, Registry, Row, Setup, Wire,
    unknown_data,
};
use ovid_log::shard;

pub use self::client::{Client, ClientMessage, RetryPolicy};
pub use self::message::{Answer, Ask, ClientSession, KEY_BYTES_MAX, KvsMessage, Operation, VALUE_BYTES_MAX};
use self::quota::Quota;
use self::state::{Lookup, State};

/// The `kvs` agent: the store. It accepts requests on any port.
#[derive(Debug)]
pub struct Kvs {
    state: State,
    /// The clients that are waiting for their request to be committed.
    waiting: BTreeMap<RequestId, Peer>,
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
        let store = Self { quota, ..Self::new(clients_max) };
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
            waiting: BTreeMap::new(),
            quota: Quota::new(None),
            counts: Counts::default(),
            halted: None,
        }
    }

    /// Configures the store as a shard other than the first, so that it accepts sessions opened at the first
    /// shard.
    #[must_use]
    pub fn of_later_shard(mut self) -> Self {
        self.state.accept_foreign_sessions();
        self
    }

    fn on_request(&mut self, from: Peer, message: &KvsMessage, out: &mut Outbox<KvsMessage>) {
        let Some(id) = RequestId::of(message) else {
            self.counts.not_understood += 1;
            return;
        };
        if let KvsMessage::Ask(ask) = message {
            let known = match ask.operation.check() {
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
                    out.send(from, id.answer(Quota::response(message, answer, None)));
                    return;
                }
                Lookup::Superseded => return,
            }
        }
        if self.waiting.len() >= WAITING_MAX && !self.waiting.contains_key(&id) {
            // Drop the request. The client will retry.
            self.counts.refused += 1;
            return;
        }
        if self.waiting.insert(id, from).is_some() {
            self.counts.repeated += 1;
            return;
        }
        let mut record = Vec::new();
        self.quota.admit(id, message, &self.state).as_ref().unwrap_or(message).encode(&mut record);
        out.propose(record);
    }

    fn committed(&mut self, index: Index, record: &[u8], out: &mut Outbox<KvsMessage>) {
        let message = match KvsMessage::decode(Port::ANSWERS, record) {
            Ok(message) => message,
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
        let Some(id) = RequestId::of(&message) else { return };
        let Some(peer) = self.waiting.remove(&id) else { return };
        let why = self.quota.settle(id);
        match answer {
            Some(KvsMessage::Answer { answer, .. }) => {
                out.send(peer, id.answer(Quota::response(&message, answer, why.as_deref())));
            }
            Some(opened) => out.send(peer, opened),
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

    fn not_committed(&mut self, record: &[u8], why: &Refusal, out: &mut Outbox<KvsMessage>) {
        self.counts.not_committed += 1;
        let Ok(message) = KvsMessage::decode(Port::ANSWERS, record) else { return };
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

    fn handle(&mut self, _: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match input {
            Input::Message { from, message, .. } => self.on_request(from, &message, out),
            Input::Committed { index, record } => self.committed(index, record, out),
            Input::NotCommitted { record, why } => self.not_committed(record, why, out),
            Input::Restore { rows, first, last } => self.restore(rows, first, last),
            _ => {}
        }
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

    fn answer(self, answer: Answer) -> KvsMessage {
        KvsMessage::Answer { session: self.session, number: self.number, answer }
    }
}

/// The default maximum number of client sessions.
const CLIENTS_DEFAULT: u32 = 10_000;
/// The maximum number of uncommitted proposals.
const WAITING_MAX: usize = 4096;

/// The agent types of this crate.
fn registry() -> Registry {
    Registry::empty().with::<Client>("client").with::<Kvs>("kvs")
}

#[cfg(test)]
mod tests {
    use ovid_agent::{Attrs, Dest, Output};

    use super::*;

    const ANN: Peer = Peer(1);

    /// A store with an in-memory log. Proposals stay pending until the test commits them.
    struct Store {
        kvs: Kvs,
        log: Vec<Vec<u8>>,
        committed: usize,
        sent: Vec<(Dest, KvsMessage)>,
    }

    impl Store {
        fn new() -> Self {
            Self { kvs: Kvs::new(10), log: Vec::new(), committed: 0, sent: Vec::new() }
        }

        fn input(&mut self, input: Input<'_, KvsMessage>) {
            let mut out = Outbox::default();
            self.kvs.handle(Time::ZERO, input, &mut out);
            for output in out.drain() {
                match output {
                    Output::Propose { record } => self.log.push(record),
                    Output::Send { to, message } => self.sent.push((to, message)),
                    other => panic!("not expected of a store: {other:?}"),
                }
            }
        }

        fn receive(&mut self, from: Peer, message: KvsMessage) {
            self.input(Input::Message { from, port: Port(1), message });
        }

        fn commit_all(&mut self) {
            while let Some(record) = self.log.get(self.committed).cloned() {
                self.committed += 1;
                self.input(Input::Committed { index: Index(self.committed as u64), record: &record });
            }
        }

        fn open(&mut self) -> ClientSession {
            self.receive(ANN, KvsMessage::Open { nonce: 7 });
            self.commit_all();
            match self.sent.pop() {
                Some((_, KvsMessage::Opened { session })) => session,
                other => panic!("not opened: {other:?}"),
            }
        }

        fn restart(&mut self) {
            (self.kvs, self.committed) = (Kvs::new(10), 0);
            self.commit_all();
            assert_eq!(self.sent, [], "nobody waits after a restart");
            self.input(Input::Start);
        }

        fn answers(&mut self) -> Vec<(Dest, Answer)> {
            let answers = self.sent.drain(..).map(|(to, message)| match message {
                KvsMessage::Answer { answer, .. } => (to, answer),
                other => panic!("no answer: {other:?}"),
            });
            answers.collect()
        }
    }

    fn put(session: ClientSession, number: u64) -> KvsMessage {
        let operation = Operation::Put { key: "k".into(), value: format!("v{number}") };
        KvsMessage::Ask(Ask { session, number, operation })
    }

    fn get(session: ClientSession, number: u64) -> KvsMessage {
        KvsMessage::Ask(Ask { session, number, operation: Operation::Get { key: "k".into() } })
    }

    #[test]
    fn nothing_changes_and_nothing_is_answered_before_the_record_is_committed() {
        let mut store = Store::new();
        let session = store.open();
        store.receive(ANN, put(session, 1));
        store.receive(ANN, get(session, 2));
        assert_eq!((store.kvs.state.keys(), store.answers()), (0, vec![]));
        store.commit_all();
        assert_eq!(store.answers(), [(ANN.into(), Answer::Done), (ANN.into(), Answer::Value("v1".into()))]);
    }

    #[test]
    fn a_repeated_pending_request_is_proposed_once_and_its_last_sender_gets_the_answer() {
        let mut store = Store::new();
        let session = store.open();
        store.receive(ANN, put(session, 1));
        store.receive(Peer(2), put(session, 1));
        assert_eq!(store.log.len(), 2);
        store.commit_all();
        assert_eq!(store.answers(), [(Peer(2).into(), Answer::Done)]);
        store.receive(ANN, put(session, 1));
        assert_eq!((store.log.len(), store.answers()), (2, vec![(ANN.into(), Answer::Done)]));
    }

    #[test]
    fn a_restarted_store_recovers_from_its_log() {
        let mut store = Store::new();
        let session = store.open();
        store.receive(ANN, put(session, 1));
        store.commit_all();
        store.sent.clear();
        let before = store.kvs.state.clone();
        store.restart();
        assert_eq!(store.kvs.state, before);
        store.receive(ANN, put(session, 1));
        assert_eq!((store.log.len(), store.answers()), (2, vec![(ANN.into(), Answer::Done)]));
    }

    #[test]
    fn requests_pending_while_the_state_is_replaced_are_repeated_and_answered() {
        let mut store = Store::new();
        let session = store.open();
        store.receive(ANN, put(session, 1));
        store.receive(ANN, get(session, 2));
        // Build a snapshot on another server, which has applied the `put` but not the `get`.
        let mut other = Store::new();
        other.log = store.log[..2].to_vec();
        other.commit_all();
        let rows = other.kvs.take_rows();
        let (some, rest) = rows.split_at(1);
        store.input(Input::Restore { rows: some, first: true, last: None });
        store.input(Input::Restore { rows: rest, first: false, last: Some(Index(2)) });
        assert_eq!((store.answers(), store.kvs.state.applied()), (vec![], Index(2)));
        store.receive(ANN, put(session, 1));
        assert_eq!((store.log.len(), store.answers()), (3, vec![(ANN.into(), Answer::Done)]));
        store.receive(ANN, get(session, 2));
        assert_eq!(store.log.len(), 4, "proposed again");
        store.committed = 2;
        store.commit_all();
        assert_eq!(
            store.answers(),
            [(ANN.into(), Answer::Value("v1".into()))],
            "one response for both proposals"
        );
    }

    #[test]
    fn the_answer_to_a_refused_proposal_says_whether_it_may_have_been_applied() {
        let mut store = Store::new();
        let session = store.open();
        let mut answer_to = |message: KvsMessage, why: Refusal| {
            store.receive(ANN, message);
            let record = store.log.pop().expect("a proposal");
            store.input(Input::NotCommitted { record: &record, why: &why });
            store.answers().pop().map(|(_, answer)| answer)
        };
        assert_eq!(answer_to(put(session, 1), Refusal::Busy), None);
        assert!(
            matches!(answer_to(put(session, 1), Refusal::NoLog), Some(Answer::Refused(why)) if why.contains("local"))
        );
        let failed = Refusal::Failed("disk".into());
        assert!(matches!(answer_to(put(session, 1), failed.clone()), Some(Answer::Unknown(_))));
        assert!(matches!(answer_to(get(session, 2), failed.clone()), Some(Answer::Refused(_))));
        assert!(matches!(answer_to(KvsMessage::Open { nonce: 1 }, failed), Some(Answer::Refused(_))));
    }

    #[test]
    fn invalid_messages_change_nothing() {
        let mut store = Store::new();
        let session = store.open();
        let operation = Operation::Put { key: "two words".into(), value: "v".into() };
        store.receive(ANN, KvsMessage::Ask(Ask { session, number: 1, operation }));
        assert_eq!(store.answers(), [(ANN.into(), Answer::Refused("a key is one word".into()))]);
        store.receive(ANN, KvsMessage::Opened { session });
        assert_eq!((store.log.len(), store.answers()), (1, vec![]));
        assert!(store.kvs.counters().contains(&("not_understood", 1)));
    }

    #[test]
    fn an_unknown_record_field_or_row_halts_the_store() {
        let put = |more: &str| {
            let operation = format!(r#"{{"put":{{"key":"k","value":"v"{more}}}}}"#);
            format!(r#"{{"ask":{{"session":{{"index":1,"nonce":7}},"number":1,"operation":{operation}}}}}"#)
        };
        for (record, keys) in [(put(""), 1), (put(r#","ttl":5"#), 0), (r#"{"drop":"all"}"#.to_owned(), 0)] {
            let mut store = Store::new();
            store.open();
            store.input(Input::Committed { index: Index(2), record: record.as_bytes() });
            let has_halted = store.kvs.halted().is_some_and(|why| why.contains("record 2"));
            assert_eq!((store.kvs.state.keys(), has_halted), (keys, keys == 0), "{record}");
        }
        let mut store = Store::new();
        let rows = [Row { key: "leases".into(), value: Some("[]".into()) }];
        store.input(Input::Restore { rows: &rows, first: true, last: Some(Index(2)) });
        assert!(store.kvs.halted().is_some_and(|why| why.contains("leases")));
    }

    #[test]
    fn a_session_limit_of_zero_is_rejected() {
        let attrs: Attrs = serde_json::from_str(r#"{"clients": 0}"#).expect("an object");
        let error = Kvs::configure(&mut Setup::new("k", &attrs, &[], 1)).expect_err("zero clients");
        assert_eq!(error.to_string(), "attrs.clients: the session limit must be at least 1");
    }
}
