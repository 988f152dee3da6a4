//! Tests chat servers as processes: the leader is killed while many messages are in flight.

use ovid_chat::proto::{History, MessagesRequest, Position, Route, messages_request, route};

use crate::server::boxes::Boxes;
use crate::server::chat::client::{Client, Received, messages_of, post, texts};
use crate::server::replicated::{MEMBERS, configuration_with, leader, start};
use crate::support::wait_for;

/// Attributes with cheap password hashes, and ports that the kernel chooses.
const ATTRS: &str = r#", "clients": "127.0.0.1:0", "group_tag": "east", "accounts": {"registration": "open"},
    "password": {"memory_kib": 64, "passes": 1}"#;

/// Logs a user in to the server on box `id`.
fn log_in(boxes: &Boxes, id: u16, name: &str, have: &[Position]) -> Client {
    let mut session = boxes.attach(id, &format!("s{id}"));
    let at = wait_for("the server has a port for clients", || {
        session.ask("clients").strip_prefix("ok ").map(str::to_owned)
    });
    Client::log_in(&at, name, have)
}

#[test]
fn a_chat_can_run_on_one_server_with_a_local_log() {
    let attrs = format!(r#""log": "local"{ATTRS}"#);
    let mut boxes =
        Boxes::new(1, &format!(r#""s0": {{"type": "messenger", "box": "{{0}}", "attrs": {{{attrs}}}}}"#));
    boxes.start(0, &[]);
    let mut ann = log_in(&boxes, 0, "ann", &[]);
    log_in(&boxes, 0, "bob", &[]);
    ann.post_all("bob", 1..=20);
    boxes.kill(0);
    boxes.start(0, &[]);
    let mut received = Received::default();
    log_in(&boxes, 0, "bob", &[]).receive_upto(&mut received, 20);
    assert_eq!(received.texts(), texts(1..=20));
}

#[test]
fn messages_arrive_once_and_in_order_although_the_leader_is_killed() {
    let mut boxes = Boxes::new(3, &configuration_with("messenger", ATTRS, ""));
    start(&mut boxes, &MEMBERS);
    let first = leader(&boxes, &MEMBERS);
    let rest: Vec<u16> = MEMBERS.into_iter().filter(|id| *id != first).collect();
    let mut bob = log_in(&boxes, rest[0], "bob", &[]);
    let mut ann = log_in(&boxes, first, "ann", &[]);
    let mut received = Received::default();
    ann.post_all("bob", 1..=50);
    bob.receive_upto(&mut received, 50);
    ann.send_all((51..=200).map(|number| post("bob", number)));
    boxes.kill(first);
    // The client does not know which of these messages were accepted, so it resends all of them to another
    // server, which skips the duplicates.
    log_in(&boxes, rest[1], "ann", &[]).post_all("bob", 51..=250);
    bob.receive_upto(&mut received, 250);
    let expected = texts(1..=250);
    assert_eq!(received.texts(), expected);
    // The killed server has missed some messages, and serves all of them after its restart.
    boxes.start(first, &[]);
    let conversation = received.seen.first().expect("there are some").0;
    let mut bob = log_in(&boxes, first, "bob", &[Position { conversation, sequence: 240 }]);
    let mut again = Received::default();
    bob.receive_upto(&mut again, 10);
    assert_eq!(again.texts(), expected[240..]);
    let request = MessagesRequest { r#type: messages_request::Type::User.into(), id: "ann".into() };
    let history = History { before: Some(20), limit: Some(5), ..History::default() };
    let payload = Some(route::Payload::MessagesRequest(request));
    let answer = bob
        .ask(Route { payload, history: Some(history), ..Route::default() })
        .expect("the server is running");
    let past: Vec<String> = messages_of(answer).into_iter().map(|message| message.payload).collect();
    assert_eq!(past, expected[14..19]);
}
