//! Tests of the client against simulated servers.

mod faults;

use ovid_agent::rng::Rng;
use ovid_agent::wire::LengthFrames;
use prost::Message as _;

use super::*;
use crate::proto::{
    MessagesResponse, Position, Posted, Response, Welcome, message, messages_request, route, user,
};
use crate::service::{ConversationId, Sequence};

fn server(number: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, number], 4000))
}

/// A client with the outputs that it has produced.
struct Harness {
    client: Client,
    now: Time,
    dials: Vec<(u64, SocketAddr)>,
    hung_up: Vec<u64>,
    sent: Vec<Route>,
    events: Vec<ClientEvent>,
}

impl Harness {
    fn new(options: ClientOptions, seed: u64) -> Self {
        let client = Client::new(options, Rng::new(seed));
        let (dials, hung_up, sent, events) = Default::default();
        Self { client, now: Time::ZERO, dials, hung_up, sent, events }
    }

    fn with_servers(servers: u8) -> Self {
        let servers = (1..=servers).map(server).collect();
        Self::new(ClientOptions::new("ann", "secret", servers), 1)
    }

    /// A client that is logged in to the first server.
    fn logged_in(servers: u8) -> Self {
        let mut harness = Self::with_servers(servers);
        harness.client.connect(harness.now, &[]);
        harness.log_in();
        harness
    }

    fn collect_outputs(&mut self) {
        for output in self.client.take_outputs() {
            match output {
                ClientOutput::Dial { dial, to } => self.dials.push((dial, to)),
                ClientOutput::HangUp { dial } => self.hung_up.push(dial),
                ClientOutput::Event(event) => self.events.push(event),
                ClientOutput::Frames { bytes, .. } => {
                    let (frames, rest) = LengthFrames::split(&bytes, 1 << 20).expect("short frames");
                    assert!(rest.is_empty(), "whole frames");
                    self.sent.extend(frames.map(|frame| Route::decode(frame).expect("a Route")));
                }
            }
        }
    }

    fn dial(&self) -> u64 {
        self.dials.last().expect("the client has dialled").0
    }

    fn open(&mut self) -> bool {
        let is_wanted = self.client.opened(self.now, self.dial());
        self.collect_outputs();
        is_wanted
    }

    fn receive(&mut self, route: &Route) {
        let mut bytes = Vec::new();
        put_frame(route, &mut bytes);
        let (frames, _) = LengthFrames::split(&bytes, 1 << 20).expect("a short frame");
        self.client.frames(self.now, self.dial(), frames);
        self.collect_outputs();
    }

    fn log_in(&mut self) -> Route {
        self.collect_outputs();
        assert!(self.open());
        let asked = self.sent.pop().expect("a log-in request");
        let welcome = Welcome { token: Some(Bytes::from_static(b"token")), ..Welcome::default() };
        self.receive(&Route { welcome: Some(welcome), ..answer(asked.id, None) });
        asked
    }

    fn wait(&mut self, ms: u64) {
        let until = self.now + Duration::from_millis(ms);
        while let Some(deadline) = self.client.deadline().filter(|deadline| *deadline <= until) {
            self.now = self.now.max(deadline);
            self.client.timeout(self.now);
            self.collect_outputs();
        }
        self.now = until;
    }

    fn break_link(&mut self) {
        self.client.closed(self.now, self.dial());
        self.collect_outputs();
    }

    fn send(&mut self, payload: &str) -> u64 {
        let ticket = self.client.send(self.now, Recipient::User("bob".into()), payload);
        self.collect_outputs();
        ticket
    }

    /// Takes the messages that the client has sent, as (`Route::id`, number, payload).
    fn messages(&mut self) -> Vec<(i64, u64, String)> {
        let messages = std::mem::take(&mut self.sent).into_iter().filter_map(|route| match route.payload {
            Some(route::Payload::Message(message)) => {
                Some((route.id, message.number.expect("a number"), message.payload))
            }
            _ => None,
        });
        messages.collect()
    }

    fn numbers(&mut self) -> Vec<u64> {
        self.messages().into_iter().map(|(_, number, _)| number).collect()
    }

    fn accepted(&mut self) -> Vec<u64> {
        let ticket = |event| match event {
            ClientEvent::Accepted { ticket, .. } => Some(ticket),
            _ => None,
        };
        std::mem::take(&mut self.events).into_iter().filter_map(ticket).collect()
    }
}

fn answer(id: i64, code: Option<ErrorCode>) -> Route {
    let response = Response {
        success: Some(code.is_none()),
        message: code.map(|_| "why".to_owned()),
        error_code: code.map(Into::into),
    };
    let payload = Some(route::Payload::Response(response));
    Route { id, path: route::Path::Response.into(), payload, ..Route::default() }
}

fn push(sequence: u64, payload: &str) -> Route {
    let message = Message {
        r#type: message::Type::Single.into(),
        sender_id: "bob".into(),
        receiver_id: "ann".into(),
        payload: payload.into(),
        position: Some(Position { conversation: 1, sequence }),
        ..Message::default()
    };
    let response = MessagesResponse {
        r#type: messages_request::Type::User.into(),
        id: Some("ann".into()),
        messages: vec![message],
    };
    Route { payload: Some(route::Payload::MessagesResponse(response)), ..Route::default() }
}

#[test]
fn the_client_logs_in_by_password_and_later_by_token() {
    let mut harness = Harness::with_servers(2);
    harness.client.connect(harness.now, &[]);
    let asked = harness.log_in();
    let (Some(route::Payload::User(user)), Some(login)) = (&asked.payload, &asked.login) else {
        panic!("{asked:?}")
    };
    assert_eq!((user.uname.as_str(), user.password.as_deref()), ("ann", Some("secret")));
    assert_eq!((user.action(), login.client.as_ref().map(Bytes::len)), (user::Action::Access, Some(16)));
    assert_eq!(std::mem::take(&mut harness.events), [ClientEvent::LoggedIn { server: server(1) }]);
    harness.break_link();
    let again = harness.log_in();
    let (Some(route::Payload::User(user)), Some(login_again)) = (&again.payload, &again.login) else {
        panic!("{again:?}")
    };
    assert_eq!((&user.password, login_again.token.as_deref()), (&None, Some(&b"token"[..])));
    assert_eq!(login_again.client, login.client, "the instance stays the same");
    assert_eq!(harness.events, [ClientEvent::Disconnected, ClientEvent::LoggedIn { server: server(2) }]);
}

#[test]
fn log_in_falls_back_to_the_password_and_stops_if_it_is_wrong() {
    let mut harness = Harness::new(
        ClientOptions { register: true, ..ClientOptions::new("ann", "secret", vec![server(1)]) },
        1,
    );
    harness.client.connect(harness.now, &[]);
    harness.collect_outputs();
    harness.open();
    let action = |route: &Route| match &route.payload {
        Some(route::Payload::User(user)) => (user.action(), user.password.is_some()),
        other => panic!("{other:?}"),
    };
    let asked = harness.sent.pop().expect("a registration request");
    assert_eq!(action(&asked), (user::Action::Register, true));
    harness.receive(&answer(asked.id, Some(ErrorCode::NameTaken)));
    let asked = harness.sent.pop().expect("a log-in request");
    assert_eq!(action(&asked), (user::Action::Access, true));
    let welcome = Welcome { token: Some(Bytes::from_static(b"old")), ..Welcome::default() };
    harness.receive(&Route { welcome: Some(welcome), ..answer(asked.id, None) });
    harness.break_link();
    harness.wait(100);
    assert!(harness.open());
    let asked = harness.sent.pop().expect("a log-in request");
    assert_eq!(action(&asked), (user::Action::Access, false));
    harness.receive(&answer(asked.id, Some(ErrorCode::WrongPassword)));
    let asked = harness.sent.pop().expect("a log-in request");
    assert_eq!(action(&asked), (user::Action::Access, true));
    harness.receive(&answer(asked.id, Some(ErrorCode::WrongPassword)));
    assert_eq!(harness.events.pop(), Some(ClientEvent::LogInFailed { why: "why".into() }));
    assert_eq!((harness.hung_up.len(), harness.client.deadline()), (1, None));
}

#[test]
fn an_unanswered_first_message_is_repeated_only_for_the_same_account() {
    let mut harness = Harness::with_servers(1);
    harness.send("one");
    for (token, sent) in [("account1 old", &[1][..]), ("account1 new", &[1]), ("account2 new", &[])] {
        harness.client.connect(harness.now, &[]);
        harness.collect_outputs();
        assert!(harness.open());
        let id = harness.sent.pop().expect("a log-in request").id;
        let welcome = Some(Welcome { token: Some(token.into()), expected: Some(1), ..Welcome::default() });
        harness.receive(&Route { welcome, ..answer(id, None) });
        assert_eq!(harness.numbers(), sent, "{token}");
    }
    assert!(matches!(
        harness.events.pop(),
        Some(ClientEvent::Refused { code: ErrorCode::ClientForgotten, .. })
    ));
}

#[test]
fn a_banned_user_is_told_instead_of_trying_other_servers() {
    let mut harness = Harness::logged_in(2);
    harness.break_link();
    harness.wait(100);
    assert!(harness.open());
    let asked = harness.sent.pop().expect("a log-in request");
    harness.receive(&answer(asked.id, Some(ErrorCode::Forbidden)));
    assert_eq!(harness.events.pop(), Some(ClientEvent::LogInFailed { why: "why".into() }));
}

#[test]
fn unanswered_messages_are_sent_again_with_their_numbers_and_reported_once() {
    let mut harness = Harness::logged_in(2);
    let tickets: Vec<u64> = ["a", "b", "c"].map(|text| harness.send(text)).into();
    let sent = harness.messages();
    assert_eq!(sent.iter().map(|(_, number, _)| *number).collect::<Vec<_>>(), [1, 2, 3]);
    let posted = Posted { position: Some(Position { conversation: 9, sequence: 4 }), ..Posted::default() };
    harness.receive(&Route { posted: Some(posted), ..answer(sent[0].0, None) });
    let place = Place { conversation: ConversationId(9), sequence: Sequence(4) };
    assert_eq!(harness.events.pop(), Some(ClientEvent::Accepted { ticket: tickets[0], place: Some(place) }));
    harness.break_link();
    harness.log_in();
    let again = harness.messages();
    let texts: Vec<_> = again.iter().map(|(_, number, text)| (*number, text.as_str())).collect();
    assert_eq!(texts, [(2, "b"), (3, "c")]);
    // Responses may be duplicated, or come from the previous connection.
    for id in [again[0].0, again[0].0, sent[1].0, again[1].0] {
        harness.receive(&answer(id, None));
    }
    assert_eq!(harness.accepted(), tickets[1..]);
    assert_eq!(harness.client.waiting(), 0);
}

#[test]
fn messages_are_windowed_and_retransmitted_from_the_first_busy_one() {
    let mut harness = Harness::logged_in(1);
    harness.client.send_queue.limit_window(3);
    for text in ["a", "b", "c", "d", "e"] {
        harness.send(text);
    }
    let sent = harness.messages();
    assert_eq!(sent.len(), 3);
    harness.receive(&answer(sent[0].0, None));
    assert_eq!(harness.numbers(), [4]);
    harness.receive(&answer(sent[1].0, Some(ErrorCode::Busy)));
    harness.receive(&answer(sent[2].0, Some(ErrorCode::OutOfOrder)));
    assert_eq!(harness.numbers(), [0; 0]);
    harness.wait(20);
    assert_eq!(harness.numbers(), [2, 3, 4], "one retransmission for both errors");
    // An error for an earlier attempt is ignored, but a success counts.
    harness.receive(&answer(sent[2].0, Some(ErrorCode::OutOfOrder)));
    harness.wait(1);
    assert_eq!(harness.numbers(), [0; 0]);
    harness.receive(&answer(sent[1].0, None));
    assert_eq!(harness.numbers(), [5]);
    assert_eq!(harness.accepted(), [1, 2]);
}

#[test]
fn a_permanently_refused_message_consumes_its_number() {
    let mut harness = Harness::logged_in(1);
    for text in ["a", "b"] {
        harness.send(text);
    }
    let sent = harness.messages();
    harness.receive(&answer(sent[0].0, Some(ErrorCode::NotFound)));
    let refused = ClientEvent::Refused { ticket: 1, code: ErrorCode::NotFound, why: "why".into() };
    assert_eq!(harness.events.pop(), Some(refused));
    harness.receive(&answer(sent[1].0, None));
    assert_eq!(harness.accepted(), [2]);
    harness.send("c");
    assert_eq!(harness.numbers(), [3]);
}

#[test]
fn a_forgotten_client_instance_restarts_with_the_messages_never_sent() {
    let mut harness = Harness::logged_in(1);
    harness.client.send_queue.limit_window(1);
    for text in ["a", "b"] {
        harness.send(text);
    }
    let sent = harness.messages();
    assert_eq!(sent.len(), 1);
    harness.events.clear();
    harness.receive(&answer(sent[0].0, Some(ErrorCode::ClientForgotten)));
    let [ClientEvent::Refused { ticket: 1, code: ErrorCode::ClientForgotten, .. }] = harness.events[..]
    else {
        panic!("{:?}", harness.events)
    };
    let asked = harness.sent.pop().expect("a second log-in request");
    harness.receive(&answer(asked.id, None));
    let texts: Vec<_> = harness.messages().into_iter().map(|(_, number, text)| (number, text)).collect();
    assert_eq!(texts, [(1, "b".to_owned())]);
}

#[test]
fn duplicates_are_dropped_and_reported_messages_acknowledged_on_each_connection() {
    let mut harness = Harness::logged_in(2);
    for sequence in [1, 2, 2, 1, 4] {
        harness.receive(&push(sequence, "text"));
    }
    let delivered: Vec<u64> = harness
        .events
        .iter()
        .filter_map(|event| match event {
            ClientEvent::Message { location, .. } => Some(location.place.sequence.0),
            _ => None,
        })
        .collect();
    assert_eq!(delivered, [1, 2, 4]);
    let acknowledged = |harness: &mut Harness| {
        let routes = std::mem::take(&mut harness.sent);
        routes.into_iter().flat_map(|route| route.acknowledged).map(|at| at.sequence).collect::<Vec<_>>()
    };
    assert_eq!(acknowledged(&mut harness), [0; 0]);
    harness.wait(20);
    assert_eq!(acknowledged(&mut harness), [4]);
    harness.break_link();
    let asked = harness.log_in();
    assert_eq!(asked.login.expect("a login").have, [Position { conversation: 1, sequence: 4 }]);
    assert_eq!(acknowledged(&mut harness), [4], "the earlier acknowledgement may be lost");
}

#[test]
fn the_client_fails_over_from_a_silent_server_within_two_seconds() {
    let mut harness = Harness::logged_in(2);
    harness.wait(599);
    assert_eq!(harness.sent, []);
    harness.wait(1);
    assert_eq!(harness.sent.pop().map(|route| route.path()), Some(route::Path::Ping));
    // Any frame shows that the server is alive.
    harness.wait(300);
    harness.receive(&push(1, "text"));
    harness.wait(599);
    harness.sent.clear();
    harness.wait(602);
    assert_eq!(harness.hung_up, [1]);
    assert_eq!(harness.dials, [(1, server(1)), (2, server(2))]);
    assert!(!harness.client.opened(harness.now, 1), "the old connection is not wanted");
    harness.log_in();
    assert!(harness.client.is_logged_in());
    assert!(harness.now.since(Time::ZERO) < Duration::from_millis(900 + 2000));
}

#[test]
fn backoff_grows_while_no_server_can_be_reached() {
    let mut harness = Harness::with_servers(3);
    harness.client.connect(harness.now, &[]);
    harness.collect_outputs();
    let mut rounds = Vec::new();
    for _ in 0..12 {
        rounds.push(harness.now);
        for number in 1..=3 {
            assert_eq!(harness.dials.pop().map(|(_, to)| to), Some(server(number)));
            harness
                .client
                .unreachable(harness.now, harness.client.link.dial().expect("the client is dialling"));
            harness.collect_outputs();
        }
        assert_eq!(harness.dials, [], "the client backs off");
        harness.now = harness.client.deadline().expect("another round is due");
        harness.client.timeout(harness.now);
        harness.collect_outputs();
    }
    let pauses: Vec<Duration> = rounds.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    assert!(pauses[0] <= Duration::from_millis(50), "{pauses:?}");
    assert!(pauses.iter().all(|pause| *pause <= Duration::from_secs(2)), "{pauses:?}");
    assert!(pauses[10] >= Duration::from_secs(1), "{pauses:?}");
    // When discovery finds a server, the client dials immediately.
    harness.client.unreachable(harness.now, harness.client.link.dial().expect("the client is dialling"));
    harness.collect_outputs();
    assert_eq!(harness.dials.last().map(|(_, to)| *to), Some(server(2)));
}

#[test]
fn every_request_gets_an_answer_even_if_the_connection_is_lost() {
    let mut harness = Harness::logged_in(1);
    let first = harness.client.ask(harness.now, Route::default());
    let second = harness.client.ask(harness.now, Route::default());
    harness.collect_outputs();
    let id = harness.sent[0].id;
    harness.events.clear();
    harness.receive(&answer(id, None));
    assert_eq!(harness.events, [ClientEvent::Answer { request: first, answer: Answer::Done }]);
    harness.break_link();
    let [_, ClientEvent::Disconnected, ClientEvent::Answer { request, answer: Answer::Failed { code, .. } }] =
        &harness.events[..]
    else {
        panic!("{:?}", harness.events)
    };
    assert_eq!((*request, *code), (second, ErrorCode::Unknown));
}

#[test]
fn a_recreated_cluster_is_distinguished_from_its_predecessor() {
    let mut harness = Harness::with_servers(1);
    harness.client.connect(harness.now, &[]);
    let in_cluster = |harness: &mut Harness, cluster: &'static [u8]| {
        let asked = harness.sent.pop().expect("a log-in request");
        let welcome = Welcome { cluster: Some(Bytes::from_static(cluster)), ..Welcome::default() };
        harness.receive(&Route { welcome: Some(welcome), ..answer(asked.id, None) });
        asked.login.expect("a log-in")
    };
    harness.collect_outputs();
    assert!(harness.open());
    let first = in_cluster(&mut harness, b"one");
    harness.receive(&push(7, "seen"));
    harness.send("lost?");
    harness.sent.clear();
    harness.break_link();
    assert!(harness.open());
    let again = in_cluster(&mut harness, b"two");
    assert_eq!((&again.client, again.have.len()), (&first.client, 1));
    assert_eq!(again.cluster.as_deref(), Some(&b"one"[..]), "its progress is in that cluster");
    // The client has changed clusters, so it is logging in again as a new instance. Meanwhile it ignores this
    // message, which a real server would resend after that log-in.
    harness.receive(&push(2, "for another instance"));
    // The second log-in uses the same connection.
    let anew = in_cluster(&mut harness, b"two");
    assert!(anew.client != first.client && anew.have.is_empty());
    assert_eq!(anew.cluster.as_deref(), Some(&b"two"[..]));
    harness.receive(&push(2, "of this cluster"));
    let shown = |event: &ClientEvent| matches!(event, ClientEvent::Message { message, .. } if message.payload == "of this cluster");
    assert_eq!(harness.events.iter().filter(|event| shown(event)).count(), 1);
    let forgotten =
        |event: &ClientEvent| matches!(event, ClientEvent::Refused { code: ErrorCode::ClientForgotten, .. });
    assert_eq!(harness.events.iter().filter(|event| forgotten(event)).count(), 1);
    assert!(harness.client.is_logged_in());
}

#[test]
fn a_message_too_long_for_any_server_is_refused_immediately() {
    let mut harness = Harness::with_servers(1);
    harness.client.connect(harness.now, &[]);
    harness.log_in();
    harness.send(&"x".repeat(PAYLOAD_BYTES_LIMIT + 1));
    assert_eq!(harness.client.waiting(), 0);
    let refused = |event: &ClientEvent| {
        matches!(event, ClientEvent::Refused { ticket: 1, code: ErrorCode::TooLong, .. })
    };
    assert!(harness.events.iter().any(refused));
    harness.send("short");
    assert_eq!(harness.numbers(), [1]);
}
