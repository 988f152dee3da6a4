//! A key-value store and its client.
//!
//! **Problem.** Clients put, get and delete values. An acknowledged operation survives every crash. Operations are
//! linearizable (Herlihy and Wing, TOPLAS 1990): each seems to take effect at one moment between request and answer.
//! This holds however often messages are lost, repeated or reordered, and however often the store restarts.
//!
//! **State.** The store's state ([`state`]) is a function of the records in its log: the values by key, and for each
//! client the number of its last change with the answer. It changes only when a committed record arrives. The
//! configuration decides whether the log is a single file or replicated over several servers. The store does not know
//! which.
//!
//! **Messages.** A client first opens a session. This is a log record of its own, whose index names the session
//! uniquely. The client then sends one numbered request at a time, and repeats it until it gets an answer (Ongaro,
//! "Consensus: Bridging Theory and Practice", 2014, section 6.3). The store answers once the record is committed.
//!
//! **Invariants.**
//! - Only committed requests are answered.
//! - A change is applied at most once. A repeated request is found in the state by its number and gets the first answer
//!   again. The store remembers a bounded number of clients. A forgotten client can change nothing until it opens a new
//!   session.
//! - Reads go through the log as well. A replicated store may have been replaced without knowing it, and would answer
//!   from outdated state. This cannot happen with a log of its own, but the store does not know which kind it has.
//!
//! - A damaged log costs only its damaged records: the store applies the others and counts the missing ones. If the
//!   opening of a session is lost, later requests of that client are still applied.
//! - Its rows hold its whole state, so a replicated log can be compacted. Changes are tracked from the first request
//!   for rows on. When rows of another server replace the state, pending requests are not answered: they may have been
//!   applied, and the clients repeat them.
//!
//! **Shards.** A configuration can divide the keys among several stores ([`division`]). A client opens its session at the
//! first one, whose log gives it a number. Every other store accepts a session when it sees it first. It also remembers
//! the greatest number of a session that it has forgotten, and accepts only greater ones. So it never mistakes a forgotten
//! client, some of whose requests it may have applied, for a new one. The price: a client that comes to such a store late
//! may have to open a new session. Keys that move to a new shard take the sessions along.
//!
//! **Where we differ.** The answers to reads are not stored: a repeated read is executed again, which is just as
//! linearizable and needs no memory.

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
mod reloading;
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
};
use ovid_log::shard;

pub use self::client::{Client, ClientMessage, Patience};
pub use self::message::{Answer, Ask, ClientSession, KEY_BYTES_MAX, KvsMessage, Operation, VALUE_BYTES_MAX};
use self::state::{Known, State};

/// The store: agent `kvs`. It accepts requests on any port.
#[derive(Debug)]
pub struct Kvs {
    state: State,
    /// The clients that wait for a proposal to be committed.
    waiting: BTreeMap<RequestId, Peer>,
    counts: Counts,
}

/// Identifies a request of a client. To open a session, only the nonce is set.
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
            return Err(Mistake::in_attr("clients", "expected at least 1 client that is remembered"));
        }
        let store = Self::new(clients_max);
        Ok(if setup.shard() == 0 { store } else { store.of_later_shard() })
    }

    fn division() -> Option<Division> {
        Some(shard::division::<Self>())
    }
}

impl Kvs {
    /// An empty store that remembers at most `clients_max` clients.
    pub fn new(clients_max: u32) -> Self {
        let clients_max = usize::try_from(clients_max).unwrap_or(usize::MAX);
        Self { state: State::new(clients_max), waiting: BTreeMap::new(), counts: Counts::default() }
    }

    /// The same store as a shard other than the first. Its clients have opened their sessions at the first one.
    #[must_use]
    pub fn of_later_shard(mut self) -> Self {
        self.state.accept_guests();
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
                    Known::Answered(Answer::Refused(why))
                }
            };
            match known {
                Known::New | Known::Stranger => {}
                Known::Answered(answer) => {
                    self.counts.repeated += 1;
                    out.send(from, id.answer(answer));
                    return;
                }
                Known::Past => return,
            }
        }
        if self.waiting.len() >= WAITING_MAX && !self.waiting.contains_key(&id) {
            // The client will repeat the request.
            self.counts.refused += 1;
            return;
        }
        if self.waiting.insert(id, from).is_some() {
            self.counts.repeated += 1;
            return;
        }
        let mut record = Vec::new();
        message.encode(&mut record);
        out.propose(record);
    }

    fn committed(&mut self, index: Index, record: &[u8], out: &mut Outbox<KvsMessage>) {
        let Ok(message) = KvsMessage::decode(Port::ANSWERS, record) else {
            self.state.advance(index);
            // A shard passes empty records in place of its own.
            self.counts.not_understood += u64::from(!record.is_empty());
            return;
        };
        let answer = self.state.apply(index, &message);
        out.note(|| match (&message, &answer) {
            (KvsMessage::Ask(ask), Some(KvsMessage::Answer { answer, .. })) => {
                format!("record {index}: {} -> {answer}", ask.operation)
            }
            _ => format!("record {index}: {}", message.kind()),
        });
        let waits = RequestId::of(&message).and_then(|id| self.waiting.remove(&id));
        if let (Some(peer), Some(answer)) = (waits, answer) {
            out.send(peer, answer);
        }
    }

    fn restore(&mut self, rows: &[Row], first: bool, last: Option<Index>) {
        if first {
            // The rows may include pending proposals, which are not committed here again. A repeated request is then
            // answered from the state, or proposed once more and applied once.
            self.waiting.clear();
            self.state.begin_restoring();
        }
        for row in rows {
            if !self.state.restore(row) {
                self.counts.not_understood += 1;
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
        let answer = match why {
            // Nothing was written, and the client will repeat the request.
            Refusal::Busy => return,
            Refusal::NoLog => {
                Answer::Refused(format!("{why}: its attributes have to name one, as in \"log\": \"local\""))
            }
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
    /// The id of a request; `None` if a client does not send such a message.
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

/// The default number of remembered clients.
const CLIENTS_DEFAULT: u32 = 10_000;
/// The most proposals that may wait to be committed.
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

    /// A store with a log in memory. Proposals wait until the test commits them.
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
        // The other server has applied the first request but not the second.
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
        assert_eq!(store.answers(), [(ANN.into(), Answer::Value("v1".into()))], "once for both");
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
        store.input(Input::Committed { index: Index(2), record: b"{\"drop\": \"all\"}" });
        assert_eq!((store.log.len(), store.answers()), (1, vec![]));
        assert!(store.kvs.counters().contains(&("not_understood", 2)));
    }

    #[test]
    fn a_store_that_remembers_no_client_is_refused() {
        let attrs: Attrs = serde_json::from_str(r#"{"clients": 0}"#).expect("an object");
        let error = Kvs::configure(&mut Setup::new("k", &attrs, &[], 1)).expect_err("useless");
        assert_eq!(error.to_string(), "attrs.clients: expected at least 1 client that is remembered");
    }
}
