//! Unit tests of the client, without a real store.

use ovid_agent::{Attrs, Commands, Dest, Output, Session, Taken};

use super::*;

/// Runs a client and collects its outputs.
struct Harness {
    client: Client,
    now: Time,
    sent: Vec<(Dest, ClientMessage)>,
    answers: Vec<String>,
}

const STORE_PEER: Peer = Peer(9);

impl Harness {
    fn new(routes: &[&str]) -> Self {
        let retry_policy = RetryPolicy {
            first: Duration::from_millis(100),
            longest: Duration::from_millis(400),
            give_up: Duration::from_secs(5),
        };
        let routes: Vec<String> = routes.iter().map(ToString::to_string).collect();
        let client = Client::new(Rng::new(1), retry_policy, &routes);
        Self { client, now: Time::ZERO, sent: Vec::new(), answers: Vec::new() }
    }

    fn input(&mut self, input: Input<'_, ClientMessage>) {
        let mut out = Outbox::default();
        self.client.handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Send { to, message } => self.sent.push((to, message)),
                Output::Reply { parts, .. } => {
                    self.answers.push(String::from_utf8(parts.concat()).expect("text"));
                }
                other => panic!("not expected of a client: {other:?}"),
            }
        }
    }

    fn command(&mut self, line: &str) {
        let (region, taken) = (format!("{line}\n"), Taken::default());
        let request = Request { session: Session(1), number: 1 };
        self.input(Input::Commands { commands: Commands::new(region.as_bytes(), true, request, &taken) });
        assert!(taken.asked(), "{line}");
    }

    fn receive(&mut self, message: KvsMessage) {
        let message = ClientMessage::Kvs(message);
        self.input(Input::Message { from: STORE_PEER, port: Port::ANSWERS, message });
    }

    /// Takes the client's last message, which must be a request.
    fn last_request(&mut self) -> Ask {
        match self.sent.pop() {
            Some((_, ClientMessage::Kvs(KvsMessage::Ask(ask)))) => ask,
            other => panic!("no request: {other:?}"),
        }
    }

    fn open(&mut self) {
        match self.sent.pop() {
            Some((_, ClientMessage::Kvs(KvsMessage::Open { nonce }))) => {
                self.receive(KvsMessage::Opened { session: ClientSession { index: 1, nonce } });
            }
            other => panic!("expected a request to open a session: {other:?}"),
        }
    }

    fn answer(&mut self, ask: &Ask, answer: Answer) {
        self.receive(KvsMessage::Answer { session: ask.session, number: ask.number, answer });
    }

    fn timeout(&mut self) {
        self.now = self.client.deadline().expect("a request is in flight");
        self.input(Input::Timeout);
    }

    fn until_given_up(&mut self) {
        while self.client.attempt.is_some() {
            self.timeout();
        }
    }
}

#[test]
fn a_session_is_opened_once_and_commands_are_sent_one_at_a_time() {
    let mut harness = Harness::new(&["kvs"]);
    harness.command("put k v");
    harness.command("get k");
    harness.command("nonsense");
    harness.open();
    let put = harness.last_request();
    assert_eq!((put.number, put.operation.to_string()), (1, "put k v".to_owned()));
    harness.answer(&put, Answer::Done);
    let get = harness.last_request();
    assert_eq!((get.number, harness.answers.as_slice()), (2, &["ok".to_owned()][..]));
    harness.answer(&get, Answer::Value("v".into()));
    assert_eq!(harness.answers[1], "value v");
    assert!(harness.answers[2].starts_with("error no such command"));
    assert_eq!(harness.client.deadline(), None);
}

#[test]
fn a_request_is_repeated_unchanged_at_growing_intervals_to_each_store_in_turn() {
    let mut harness = Harness::new(&["kvs-1", "kvs-2"]);
    harness.command("put k v");
    harness.open();
    let (mut before, mut pauses) = (harness.now, Vec::new());
    for _ in 0..6 {
        harness.timeout();
        pauses.push(harness.now.since(before));
        before = harness.now;
    }
    assert_eq!(pauses[0], Duration::from_millis(100));
    assert!(pauses.is_sorted() && pauses[5] > Duration::from_millis(200), "{pauses:?}");
    let (stores, asks): (Vec<Dest>, Vec<ClientMessage>) = harness.sent.drain(..).unzip();
    assert!(asks.windows(2).all(|two| two[0] == two[1]));
    let named = |store: &Dest| matches!(store, Dest::Route(name) if name == "kvs-2");
    assert_eq!(stores.iter().map(named).collect::<Vec<_>>(), [false, true, false, true, false, true, false]);
}

#[test]
fn after_a_refusal_the_next_store_gets_the_same_request() {
    let mut harness = Harness::new(&["kvs-1", "kvs-2"]);
    harness.command("put k v");
    harness.open();
    let put = harness.last_request();
    harness.answer(&put, Answer::Unknown("no space".into()));
    let next = Dest::from("kvs-2");
    assert_eq!(harness.sent, [(next.clone(), ClientMessage::Kvs(KvsMessage::Ask(put.clone())))]);
    harness.answer(&put, Answer::Done);
    assert_eq!(harness.answers, ["ok"]);
    harness.sent.clear();
    harness.command("get k");
    assert_eq!(harness.sent[0].0, next, "the client stays with the store that responded");
    let get = harness.last_request();
    harness.answer(&get, Answer::Refused("no space".into()));
    assert_eq!(harness.sent.pop().map(|(to, _)| to), Some(Dest::from("kvs-1")));
    harness.answer(&get, Answer::Refused("no space either".into()));
    assert_eq!(harness.answers[1], "error no space either", "all stores were tried");
}

#[test]
fn an_unknown_result_takes_precedence_over_a_refusal() {
    let mut harness = Harness::new(&["kvs-1", "kvs-2"]);
    harness.command("put k v");
    harness.open();
    let put = harness.last_request();
    harness.answer(&put, Answer::Unknown("no space".into()));
    harness.answer(&put, Answer::Refused("no log".into()));
    assert_eq!(harness.answers, ["unknown no space; it may have happened or not"]);
}

#[test]
fn an_early_timeout_is_harmless() {
    let mut harness = Harness::new(&["kvs"]);
    harness.input(Input::Timeout);
    harness.command("get k");
    harness.sent.clear();
    harness.input(Input::Timeout);
    assert_eq!(harness.sent, []);
}

#[test]
fn after_a_timeout_the_answer_says_whether_the_request_may_have_been_applied() {
    let mut harness = Harness::new(&["kvs"]);
    harness.command("put k v");
    harness.until_given_up();
    harness.command("put k v");
    harness.open();
    harness.until_given_up();
    harness.command("get k");
    harness.until_given_up();
    assert_eq!(
        harness.answers,
        [
            "error no answer within 5000 ms; nothing was changed",
            "unknown no answer within 5000 ms; it may have happened or not",
            "error no answer within 5000 ms; nothing was changed",
        ]
    );
}

#[test]
fn answers_to_earlier_requests_are_ignored() {
    let mut harness = Harness::new(&["kvs"]);
    harness.command("put k v");
    harness.open();
    let put = harness.last_request();
    harness.until_given_up();
    harness.command("get k");
    harness.answer(&put, Answer::Done);
    harness.receive(KvsMessage::Opened { session: put.session });
    assert_eq!(harness.answers.len(), 1);
    let get = harness.last_request();
    harness.answer(&get, Answer::Nothing);
    assert_eq!(harness.answers[1], "nothing");
}

#[test]
fn an_evicted_client_reports_it_and_opens_a_new_session() {
    let mut harness = Harness::new(&["kvs"]);
    harness.command("put k v");
    harness.open();
    let put = harness.last_request();
    harness.answer(&put, Answer::Forgotten);
    assert_eq!(
        harness.answers,
        ["unknown the store does not remember this client; it may have happened or not"]
    );
    harness.command("put k w");
    harness.open();
    assert_eq!(harness.last_request().number, 1);
}

#[test]
fn terminals_are_answered_by_their_route_or_directly() {
    for (routes, to) in [(&["kvs", "tty"][..], Dest::from(TTY)), (&["kvs"], Dest::from(Peer(3)))] {
        let mut harness = Harness::new(routes);
        let message = ClientMessage::Text(Text("help".into()));
        harness.input(Input::Message { from: Peer(3), port: Port(1), message });
        let help = ClientMessage::Text(Text(crate::command::HELP.into()));
        assert_eq!(harness.sent, [(to, help)]);
    }
}

#[test]
fn the_port_distinguishes_text_from_answers() {
    for message in
        [ClientMessage::Kvs(KvsMessage::Open { nonce: u64::MAX }), ClientMessage::Text(Text("{}".into()))]
    {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let port = if matches!(message, ClientMessage::Kvs(_)) { Port::ANSWERS } else { Port(1) };
        assert_eq!(ClientMessage::decode(port, &bytes), Ok(message));
    }
    assert!(ClientMessage::decode(Port::ANSWERS, b"{}").is_err());
}

#[test]
fn configuration_errors_are_reported() {
    let made = |attrs: &str, routes: &[&str]| {
        let attrs: Attrs = serde_json::from_str(attrs).expect("an object");
        let routes: Vec<String> = routes.iter().map(ToString::to_string).collect();
        let mut setup = Setup::new("c", &attrs, &routes, 1);
        Client::configure(&mut setup).map(|_| setup.unused()).map_err(|mistake| mistake.to_string())
    };
    assert_eq!(made(r#"{"retry_ms": 5}"#, &["kvs", "kvs-2", "tty"]), Ok(vec![]));
    assert_eq!(made("{}", &["tty"]), Err("routes.kvs: is required but missing".to_owned()));
    let stray = "routes.store: unknown route; expected kvs, kvs-<anything> or tty";
    assert_eq!(made("{}", &["kvs", "store"]), Err(stray.to_owned()));
}

#[test]
fn the_response_of_an_old_store_to_a_refused_put_is_a_refusal() {
    let mut harness = Harness::new(&["kvs-1", "kvs-2"]);
    harness.command("put k v");
    harness.open();
    let put = harness.last_request();
    harness.answer(&put, Answer::Nothing);
    assert!(harness.answers[0].starts_with("error the store is full: "), "{:?}", harness.answers);
}
