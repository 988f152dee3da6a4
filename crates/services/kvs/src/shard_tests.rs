//! Tests shards with in-memory logs, delivering the messages between them in arbitrary order.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Index, Input, Key, LogKeeper, Outbox, Output, Peer, Port, Row};
use ovid_log::raft::RECORD_BYTES_MAX;
use ovid_log::shard::{Control, MARK, *};
use proptest::{prop_assert, proptest};

use crate::{Answer, Ask, ClientSession, Kvs, KvsMessage, Operation, VALUE_BYTES_MAX};

type Message = ShardMessage<KvsMessage>;

struct Member {
    shard: Shard<Kvs>,
    clients: u32,
    now: Time,
    applied: u64,
    proposals: VecDeque<Vec<u8>>,
    barriers: Vec<u64>,
    sent: Vec<Message>,
    rows: SortedMap<Bytes, Option<Bytes>>,
}

impl Member {
    fn new(number: u32, clients: u32) -> Self {
        let kvs = if number == 0 { Kvs::new(clients) } else { Kvs::new(clients).of_later_shard() };
        let shard = Shard::new(kvs, number, LogKeeper::Disk);
        let (proposals, barriers, sent, rows) = Default::default();
        let mut member =
            Self { shard, clients, now: Time::ZERO, applied: 0, proposals, barriers, sent, rows };
        member.input(Input::Start);
        member.control(Control::Probe);
        member
    }

    fn input(&mut self, input: Input<'_, Message>) {
        let mut out = Outbox::default();
        self.shard.handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Propose { record } => self.proposals.push_back(record),
                Output::Barrier { token } => self.barriers.push(token),
                Output::Send { message, .. } => self.sent.push(message),
                other => panic!("not expected of a shard: {other:?}"),
            }
        }
    }

    fn arrive(&mut self, message: Message) {
        self.input(Input::Message { from: Peer(0), port: Port(1), message });
    }

    /// Commits all proposals and returns the messages sent.
    fn commit(&mut self) -> Vec<Message> {
        while let Some(record) = self.proposals.pop_front() {
            assert!(record.len() <= RECORD_BYTES_MAX);
            self.applied += 1;
            self.input(Input::Committed { index: Index(self.applied), record: &record });
        }
        for token in std::mem::take(&mut self.barriers) {
            self.input(Input::Barrier { token });
        }
        std::mem::take(&mut self.sent)
    }

    fn control(&mut self, control: Control) -> Vec<Message> {
        self.arrive(Message::Control(control));
        self.commit()
    }

    fn ask(&mut self, message: KvsMessage) -> Option<Message> {
        self.arrive(Message::Service(message));
        self.commit().pop()
    }

    fn open(&mut self) -> ClientSession {
        self.ask(KvsMessage::Open { nonce: u64::MAX });
        ClientSession { index: self.applied, nonce: u64::MAX }
    }

    fn restart(&mut self) {
        self.rows.extend(self.shard.take_rows().into_iter().map(|row| (row.key, row.value)));
        let rows = self.rows.clone().into_iter().map(|(key, value)| Row { key, value });
        let rows: Vec<Row> = rows.filter(|row| row.value.is_some()).collect();
        self.shard = Self::new(self.shard.number, self.clients).shard.with_batch_size(self.shard.batch_size);
        self.input(Input::Restore { rows: &rows, first: true, last: Some(Index(self.applied)) });
        self.sent.clear();
    }
}

/// Delivers a parcel (a batch of migrating keys) or its receipt to the destination shard. Returns the
/// messages that this shard sends in response.
fn carry(members: &mut [Member], message: Message) -> Vec<Message> {
    match message {
        Message::Control(control) => match control {
            Control::Parcel(Parcel { target: to, .. }) | Control::Receipt { source: to, .. } => {
                members[to as usize].control(control)
            }
            _ => Vec::new(),
        },
        Message::Service(_) => Vec::new(),
    }
}

/// Sends a request to the first shard and follows redirects.
fn ask(members: &mut [Member], request: &Ask) -> Option<Answer> {
    let mut at = 0;
    loop {
        match members[at].ask(KvsMessage::Ask(request.clone()))? {
            Message::Control(Control::Moved { shard, .. }) => at = shard as usize,
            Message::Service(KvsMessage::Answer { answer, .. }) => return Some(answer),
            other => panic!("no answer: {other:?}"),
        }
    }
}

fn get(key: &str) -> Ask {
    Ask {
        session: ClientSession { index: 0, nonce: 0 },
        number: 1,
        operation: Operation::Get { key: key.into() },
    }
}

fn key_in(shard: u32, shards: u32) -> String {
    (0..100)
        .map(|number| format!("k{number}"))
        .find(|key| Key::of(key).shard(shards) == shard)
        .expect("some key")
}

#[test]
fn repeated_requests_and_parcels_change_nothing_even_if_sessions_are_evicted() {
    let mut moved = 0;
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut members: Vec<Member> = (0..5).map(|number| Member::new(number, 3)).collect();
        for member in &mut members {
            member.shard.batch_size.keys = 2;
        }
        let (mut sessions, mut done, mut mail) = (vec![members[0].open()], Vec::new(), Vec::new());
        let mut values: BTreeMap<String, String> = BTreeMap::new();
        let (mut from, mut to) = (0, 1);
        for number in 1..800 {
            let (mut key, member) = (format!("k{}", rng.below(12)), rng.index(to as usize));
            match rng.below(20) {
                0 => sessions.push(members[0].open()),
                1 => members[member].restart(),
                2 if to < 4
                    && number > 50
                    && members.iter().all(|member| member.shard.progress().finished) =>
                {
                    (from, to) = (to, to + 1 + u32::from(rng.below(2) == 0));
                    members[..from as usize]
                        .iter_mut()
                        .for_each(|old| mail.extend(old.control(Control::Begin { from, to })));
                }
                3 => {
                    members[member].now = Time::ZERO + Duration::from_secs(number);
                    members[member].input(Input::Timeout);
                    mail.extend(members[member].commit());
                }
                4..10 if !mail.is_empty() => {
                    let position = rng.index(mail.len());
                    let message =
                        if rng.below(4) == 0 { mail[position].clone() } else { mail.swap_remove(position) };
                    mail.extend(carry(&mut members, message));
                }
                10..15 if !done.is_empty() => {
                    let again: &Ask = &done[done.len() - 1 - rng.index(done.len().min(30))];
                    ask(&mut members, again);
                    key = again.operation.key().to_owned();
                }
                _ => {
                    let session = sessions[sessions.len() - 1 - rng.index(sessions.len().min(4))];
                    let put = Ask {
                        session,
                        number,
                        operation: Operation::Put { key: key.clone(), value: number.to_string() },
                    };
                    if ask(&mut members, &put) == Some(Answer::Done) {
                        values.insert(key.clone(), number.to_string());
                        done.push(put);
                    }
                }
            }
            if let Some(answer) = ask(&mut members, &get(&key)) {
                let expected = values.get(&key).cloned().map_or(Answer::Nothing, Answer::Value);
                assert_eq!(answer, expected, "seed {seed}, step {number}, from {from} to {to}");
            }
        }
        moved += members[1].shard.ownership.keys_moved();
    }
    assert!(moved > 30, "too few keys migrated a second time: {moved}");
}

#[test]
fn a_request_for_a_migrating_key_waits_and_is_then_redirected() {
    let mut members = [Member::new(0, 9), Member::new(1, 9)];
    let operation = Operation::Put { key: key_in(1, 2), value: "v".into() };
    let put = Ask { session: members[0].open(), number: 1, operation };
    members[0].arrive(Message::Control(Control::Begin { from: 1, to: 2 }));
    let parcel = members[0].ask(KvsMessage::Ask(put)).expect("a parcel, and no answer");
    assert_eq!(members[0].shard.service.keys_from("").count(), 0);
    let receipt = carry(&mut members, parcel).remove(0);
    assert!(matches!(carry(&mut members, receipt)[0], Message::Control(Control::Moved { shard: 1, .. })));
}

#[test]
fn a_read_whose_key_moves_before_its_barrier_completes_is_redirected() {
    let mut members = [Member::new(0, 9), Member::new(1, 9)];
    members[0].arrive(Message::Service(KvsMessage::Ask(get(&key_in(1, 2)))));
    let barriers = std::mem::take(&mut members[0].barriers);
    let mut mail = members[0].control(Control::Begin { from: 1, to: 2 });
    while let Some(message) = mail.pop() {
        mail.extend(carry(&mut members, message));
    }
    members[0].barriers = barriers;
    assert!(matches!(members[0].commit()[..], [Message::Control(Control::Moved { shard: 1, .. })]));
}

#[test]
fn the_longest_values_and_many_clients_fit_into_records() {
    let mut members = [Member::new(0, 20_000), Member::new(1, 20_000)];
    for number in 0..12_000 {
        let value = "v".repeat(if number < 40 { VALUE_BYTES_MAX } else { 1 });
        let operation = Operation::Put { key: format!("k{}", number.min(40)), value };
        let put = Ask { session: members[0].open(), number: u64::MAX, operation };
        assert_eq!(ask(&mut members, &put), Some(Answer::Done));
    }
    let mut mail = members[0].control(Control::Begin { from: 1, to: 2 });
    while let Some(message) = mail.pop() {
        mail.extend(carry(&mut members, message));
    }
    let keys = members.each_ref().map(|member| member.shard.service.keys_from("").count());
    assert!(members[0].shard.progress().finished && keys[0] + keys[1] == 41 && keys[1] > 10, "{keys:?}");
}

#[test]
fn a_store_that_began_with_several_shards_grows_from_there() {
    let mut first = Member::new(0, 9);
    first.proposals.push_back(br#"{"divide":{"shards":4}}"#.to_vec());
    assert_eq!(first.control(Control::Begin { from: 1, to: 6 }), []);
    first.restart();
    let answer = first.ask(KvsMessage::Ask(get(&key_in(2, 4))));
    assert!(matches!(answer, Some(Message::Control(Control::Moved { shard: 2, .. }))), "{answer:?}");
    first.control(Control::Begin { from: 4, to: 6 });
    assert_eq!(first.shard.progress(), Progress { from: 4, to: 6, finished: false });
}

#[test]
fn an_unknown_record_or_row_halts_a_shard() {
    for record in [[MARK, &[9]].concat(), b"{}".to_vec()] {
        let mut member = Member::new(0, 9);
        member.input(Input::Committed { index: Index(1), record: &record });
        assert!(member.shard.halted().is_some_and(|why| why.contains("record 1")));
    }
    for value in [MARK, b"later"] {
        let rows = [Row { key: Bytes::from_static(MARK), value: Some(Bytes::from_static(value)) }];
        let mut member = Member::new(0, 9);
        member.input(Input::Restore { rows: &rows, first: true, last: Some(Index(1)) });
        assert!(member.shard.halted().is_some());
    }
}

proptest! {
    #[test]
    fn any_record_is_applied_without_a_panic(tag in 0..4_u8, bytes: Vec<u8>) {
        let mut member = Member::new(1, 9);
        member.proposals.push_back([MARK, &[tag], &bytes].concat());
        member.commit();
        prop_assert!(member.shard.counters().contains(&("records", 1)));
    }
}
