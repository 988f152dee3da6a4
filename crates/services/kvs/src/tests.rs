//! Unit tests of one store with a log in memory.

use ovid_agent::{Attrs, Dest, Output};

use super::*;

const ANN: Peer = Peer(1);

/// A store with an in-memory log. Proposals stay pending until the test commits them.
struct Store {
    kvs: Kvs,
    log: Vec<Vec<u8>>,
    committed: usize,
    barriers: Vec<u64>,
    sent: Vec<(Dest, KvsMessage)>,
}

impl Store {
    fn new() -> Self {
        Self { kvs: Kvs::new(10), log: Vec::new(), committed: 0, barriers: Vec::new(), sent: Vec::new() }
    }

    fn input(&mut self, input: Input<'_, KvsMessage>) {
        let mut out = Outbox::default();
        self.kvs.handle(Time::ZERO, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Propose { record } => self.log.push(record),
                Output::Barrier { token } => self.barriers.push(token),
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
        for token in std::mem::take(&mut self.barriers) {
            self.input(Input::Barrier { token });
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
    assert_eq!(store.log.len(), 2, "a read writes nothing");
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
    // Build a snapshot on another server, which has applied the `put`.
    let mut other = Store::new();
    other.log = store.log[..2].to_vec();
    other.commit_all();
    let rows = other.kvs.take_rows();
    let (some, rest) = rows.split_at(1);
    store.input(Input::Restore { rows: some, first: true, last: None });
    store.input(Input::Restore { rows: rest, first: false, last: Some(Index(2)) });
    assert_eq!((store.answers(), store.kvs.state.applied()), (vec![], Index(2)));
    store.receive(ANN, put(session, 1));
    assert_eq!((store.log.len(), store.answers()), (2, vec![(ANN.into(), Answer::Done)]));
    store.committed = 2;
    store.commit_all();
    assert_eq!(store.answers(), [(ANN.into(), Answer::Value("v1".into()))]);
}

#[test]
fn the_answer_to_a_refused_proposal_says_whether_it_may_have_been_applied() {
    let mut store = Store::new();
    let session = store.open();
    store.kvs.has_log = false;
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
    assert!(matches!(answer_to(get(session, 2), Refusal::NoLog), Some(Answer::Refused(_))));
    let failed = Refusal::Failed("disk".into());
    assert!(matches!(answer_to(put(session, 1), failed.clone()), Some(Answer::Unknown(_))));
    assert!(matches!(answer_to(KvsMessage::Open { nonce: 1 }, failed), Some(Answer::Refused(_))));
}

#[test]
fn invalid_messages_change_nothing() {
    let mut store = Store::new();
    let session = store.open();
    let operation = Operation::Put { key: "two words".into(), value: "v".into() };
    store.receive(ANN, KvsMessage::Ask(Ask { session, number: 1, operation }));
    assert_eq!(store.answers(), [(ANN.into(), Answer::Refused("a key must be one word".into()))]);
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
