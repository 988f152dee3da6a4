//! Unit tests of a front, which routes requests to shards and responses back to clients.

use ovid_agent::time::Time;
use ovid_agent::{
    Agent, AgentBytes, Attrs, Commands, Dest, Input, Key, Outbox, Output, Peer, Port, Request, Routed,
    Session, Setup, Taken, Wire,
};
use ovid_log::front::{Front, route};
use ovid_log::shard::{Control, Divisible, Parcel, Progress, division};

use crate::{Answer, Ask, ClientSession, Kvs, KvsMessage, Operation};

const CLIENT: Peer = Peer(1);
const STORE: Peer = Peer(9);
const SESSION: ClientSession = ClientSession { index: 4, nonce: 7 };

struct Harness {
    front: Front,
    now: Time,
    replies: Vec<String>,
}

/// A message that a front has sent.
type Sent = (Dest, KvsMessage);

impl Harness {
    /// Creates the front of a store that has two shards with three members each.
    fn new() -> Self {
        let routes: Vec<String> =
            (0..2).flat_map(|shard| (0..3).map(move |member| route(Port(1), shard, member))).collect();
        let attrs = Attrs::default();
        let division = division::<Kvs>();
        let front = Front::configure(&mut Setup::new("store@1", &attrs, &routes, 1), division);
        Self { front: front.expect("all routes"), now: Time::ZERO, replies: Vec::new() }
    }

    /// Like `new`, but also tells the front, in a status from the first shard, that the keys are divided
    /// among `shards` shards.
    fn divided(shards: u32) -> Self {
        let mut harness = Self::new();
        harness.input(Input::Start);
        let progress = Progress { from: 1, to: shards, finished: true };
        assert_eq!(harness.control(&Control::Status { shard: 0, leads: false, progress }), []);
        harness
    }

    fn input(&mut self, input: Input<'_, AgentBytes>) -> Vec<Sent> {
        let mut out = Outbox::default();
        self.front.handle(self.now, input, &mut out);
        let mut sent = Vec::new();
        for output in out.drain() {
            match output {
                Output::Send { to, message } => {
                    sent.push((to, KvsMessage::decode(Port(1), &message.bytes).expect("a message")));
                }
                Output::Reply { parts, .. } => {
                    self.replies.push(String::from_utf8(parts.concat()).expect("text"));
                }
                other => panic!("not expected of a front: {other:?}"),
            }
        }
        sent
    }

    fn receive(&mut self, from: Peer, message: &KvsMessage) -> Vec<Sent> {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let port = if from == STORE { Port::ANSWERS } else { Port(1) };
        self.input(Input::Message { from, port, message: AgentBytes { kind: "", bytes: bytes.into() } })
    }

    fn control(&mut self, control: &Control) -> Vec<Sent> {
        self.input(Input::Message { from: STORE, port: Port::ANSWERS, message: control.to_bytes() })
    }

    fn command(&mut self, line: &str) -> Vec<Sent> {
        let (region, taken) = (format!("{line}\n"), Taken::default());
        let request = Request { session: Session(1), number: 1 };
        self.input(Input::Commands { commands: Commands::new(region.as_bytes(), true, request, &taken) })
    }
}

fn get(number: u64, key: &str) -> KvsMessage {
    KvsMessage::Ask(Ask { session: SESSION, number, operation: Operation::Get { key: key.into() } })
}

fn answer(number: u64, answer: Answer) -> KvsMessage {
    KvsMessage::Answer { session: SESSION, number, answer }
}

/// A key that belongs to `shard` when there are two shards.
fn key_in(shard: u32) -> String {
    let mut keys = (0..).map(|number| format!("k{number}"));
    keys.find(|key| Key::of(key).shard(2) == shard).expect("both have keys")
}

fn to(name: &str) -> Dest {
    Dest::from(name.to_owned())
}

#[test]
fn a_request_is_redirected_to_its_shard_and_leader_without_a_client_retry() {
    let (mut harness, request) = (Harness::new(), get(1, &key_in(1)));
    assert_eq!(harness.receive(CLIENT, &request), [(to("1/1.1"), request.clone())]);
    let Routed::Request { key: Some(key), call } = Kvs::route(&request).hashed() else { panic!("a request") };
    assert_eq!(harness.control(&Control::Moved { call, key: Key::of("another"), shard: 1 }), []);
    let moved = Control::Moved { call, key, shard: 1 };
    assert_eq!(harness.control(&moved), [(to("1/2.1"), request.clone())]);
    assert_eq!(harness.control(&moved), []);
    let progress = Progress { from: 1, to: 1, finished: true };
    assert_eq!(
        harness.control(&Control::Status { shard: 1, leads: true, progress }),
        [((STORE, Port(1)).into(), request)]
    );
}

#[test]
fn a_request_goes_to_the_shard_of_its_key_and_the_answer_to_its_client() {
    let mut harness = Harness::divided(2);
    let (one, two) = (get(1, &key_in(1)), get(2, &key_in(1)));
    assert_eq!(harness.receive(CLIENT, &one), [(to("1/2.1"), one)]);
    assert_eq!(harness.receive(Peer(2), &two), [(to("1/2.1"), two)]);
    let (one, two) = (answer(1, Answer::Value("v".into())), answer(2, Answer::Nothing));
    assert_eq!(harness.receive(STORE, &two), [(Peer(2).into(), two.clone())]);
    assert_eq!(harness.receive(STORE, &one), [(CLIENT.into(), one)]);
    assert_eq!(harness.receive(STORE, &two), [], "a second answer to the same request");
}

#[test]
fn a_repeated_request_goes_to_the_next_member() {
    let mut harness = Harness::divided(2);
    let request = get(1, &key_in(1));
    for name in ["1/2.1", "1/2.2", "1/2.3", "1/2.1"] {
        assert_eq!(harness.receive(CLIENT, &request), [(to(name), request.clone())]);
    }
}

#[test]
fn unknown_takes_precedence_once_all_members_have_rejected_a_request() {
    let mut harness = Harness::divided(2);
    let request = get(1, &key_in(1));
    let refused = answer(1, Answer::Refused("full".into()));
    let unknown = answer(1, Answer::Unknown("failed".into()));
    for (name, refusal) in [("1/2.1", &refused), ("1/2.2", &unknown)] {
        assert_eq!(harness.receive(CLIENT, &request), [(to(name), request.clone())]);
        assert_eq!(harness.receive(STORE, refusal), []);
    }
    assert_eq!(harness.receive(CLIENT, &request), [(to("1/2.3"), request)]);
    assert_eq!(harness.receive(STORE, &refused), [(CLIENT.into(), unknown)]);
}

#[test]
fn the_front_acts_as_a_client_for_commands_of_an_attached_session() {
    let mut harness = Harness::divided(2);
    let key = key_in(1);
    let sent = harness.command(&format!("put {key} v"));
    let [(_, KvsMessage::Open { nonce })] = sent[..] else { panic!("no session: {sent:?}") };
    assert_eq!(sent[0].0, to("1/1.1"));
    let session = ClientSession { index: 1, nonce };
    let sent = harness.receive(STORE, &KvsMessage::Opened { session });
    let [(_, KvsMessage::Ask(Ask { number, .. }))] = &sent[..] else { panic!("no request: {sent:?}") };
    assert_eq!(sent[0].0, to("1/2.1"));
    harness.receive(STORE, &KvsMessage::Answer { session, number: *number, answer: Answer::Done });
    assert_eq!(harness.replies, ["ok"]);
}

#[test]
fn a_receipt_goes_to_the_sender_of_its_parcel_even_if_no_leader_is_known() {
    let (mut harness, mut out) = (Harness::new(), Outbox::default());
    let parcel = Control::Parcel(Parcel { source: 0, target: 1, batch: 1, exported: "".into() });
    let receipt = Control::Receipt { source: 0, target: 1, batch: 1 };
    for (from, control) in [(STORE, parcel), (Peer(8), receipt)] {
        let input = Input::Message { from, port: Port::ANSWERS, message: control.to_bytes() };
        harness.front.handle(harness.now, input, &mut out);
    }
    assert!(matches!(out.drain().nth(1), Some(Output::Send { to: Dest::Peer(STORE, _), .. })));
}
