//! Tests with a particular class client, which logs in without a password and ignores responses.
//!
//! A *class client* is a legacy client that a university class wrote in 2017; see "The 2017 chat" in
//! `docs/compatibility.md`.

use std::net::Ipv4Addr;

use super::super::test_cluster::*;
use super::class::lenient;
use crate::proto::{
    ErrorCode, Header, Message, Numbering, Route, User, header, messages_request, read_route, route,
    swap_numbering, user,
};

const QUIRKS: &str = r#"{"quirks": true}"#;

/// The registration that this client sends as soon as it connects.
fn registers(name: &str) -> Route {
    let user = User {
        uname: name.to_owned(),
        recent_active_time: Some("1512345678.9".to_owned()),
        action: user::Action::Register.into(),
        ..User::default()
    };
    Route {
        id: 1,
        path: route::Path::Message.into(),
        payload: Some(route::Payload::User(user)),
        ..Route::default()
    }
}

/// The senders and texts that this client displays after one `recv`.
fn shown(bytes: &[u8]) -> Vec<(String, String)> {
    let messages = messages_of(lenient(bytes)).into_iter();
    messages.map(|Message { sender_id, payload, .. }| (sender_id, payload)).collect()
}

fn texts(bytes: &[u8]) -> Vec<String> {
    shown(bytes).into_iter().map(|(_, text)| text).collect()
}

#[test]
fn the_class_client_registers_without_a_password_at_each_connection() {
    let mut cluster = TestCluster::with(2, QUIRKS);
    let (ann, carol) = (cluster.connect(0), cluster.connect(0));
    cluster.send(ann, &registers("ann"));
    cluster.settle();
    cluster.send(carol, &registers("carol"));
    cluster.send(carol, &post("ann", "sent before anything was answered", None));
    assert_eq!(texts(&cluster.bytes(ann)), ["sent before anything was answered"]);
    for round in 0..3 {
        let bob = cluster.connect(1);
        cluster.send(bob, &registers("bob"));
        cluster.settle();
        cluster.send(ann, &post("bob", &format!("hello {round}"), None));
        cluster.settle();
        // When bob sends a message, the server marks everything already sent to him as read.
        cluster.send(bob, &post("ann", &format!("thanks {round}"), None));
        assert_eq!(texts(&cluster.bytes(bob)), [format!("hello {round}")]);
        cluster.advance(100);
        cluster.close(bob);
        assert_eq!(texts(&cluster.bytes(ann)), [format!("thanks {round}")]);
    }
}

#[test]
fn two_class_clients_that_register_one_name_concurrently_share_the_user() {
    let mut cluster = TestCluster::with(2, QUIRKS);
    let clients = [cluster.connect(0), cluster.connect(1)];
    for client in clients {
        cluster.send(client, &registers("ann"));
        cluster.settle_until_proposed();
    }
    cluster.settle();
    let bob = cluster.user(0, "bob");
    assert_eq!(code(&cluster.ask(bob, post("ann", "to both", None))), ErrorCode::None);
    for client in clients {
        assert_eq!(texts(&cluster.bytes(client)), ["to both"]);
    }
}

#[test]
fn the_class_client_cannot_use_a_name_with_a_password_and_shows_why() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let ann = cluster.user(0, "ann");
    cluster.ask(ann, post("ann", "private", None));
    let client = cluster.connect(0);
    for action in [user::Action::Register, user::Action::Access] {
        cluster.send(client, &user_route("ann", None, action));
        let shown = shown(&cluster.bytes(client));
        assert_eq!(shown.len(), 1, "{shown:?}");
        assert!(shown[0].0 == "(server)" && shown[0].1.contains("password"), "{shown:?}");
        assert_eq!(code(&cluster.ask(client, post("ann", "hello", None))), ErrorCode::NotLoggedIn);
        cluster.bytes(client);
    }
}

#[test]
fn a_name_without_a_password_refuses_log_ins_by_password() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let client = cluster.connect(0);
    cluster.send(client, &registers("ann"));
    cluster.settle();
    let other = cluster.connect(0);
    assert_eq!(code(&cluster.ask(other, access("ann", PASSWORD, None))), ErrorCode::WrongPassword);
    assert_eq!(code(&cluster.ask(other, access("ann", "", Some(login("ann"))))), ErrorCode::WrongPassword);
    assert_eq!(code(&cluster.ask(other, registration("ann", None))), ErrorCode::NameTaken);
    // Without `quirks` nobody can log in under that name.
    cluster.restart(0, "{}");
    let client = cluster.connect(0);
    assert_eq!(code(&cluster.ask(client, registers("ann"))), ErrorCode::NameTaken);
    assert_eq!(
        code(&cluster.ask(client, user_route("ann", None, user::Action::Access))),
        ErrorCode::WrongPassword
    );
    assert_eq!(code(&cluster.ask(client, registers("bob"))), ErrorCode::Invalid, "a password is needed");
}

#[test]
fn answers_do_not_displace_messages_that_arrive_with_them() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let (ann, bob) = (cluster.connect(0), cluster.connect(0));
    cluster.send(ann, &registers("ann"));
    cluster.send(bob, &registers("bob"));
    cluster.settle();
    let mut bytes = cluster.bytes(bob);
    for number in 0..20 {
        cluster.send(ann, &post("bob", &format!("message {number}"), None));
        cluster.send(bob, &post("ann", "answered at the same time", None));
        bytes.extend(cluster.bytes(bob));
    }
    assert_eq!(texts(&bytes), (0..20).map(|number| format!("message {number}")).collect::<Vec<_>>());
}

#[test]
fn requests_that_the_class_client_sends_too_fast_are_held_back() {
    let mut cluster = TestCluster::with(1, r#"{"quirks": true, "limits": {"in_flight_max": 4}}"#);
    let (ann, bob) = (cluster.connect(0), cluster.user(0, "bob"));
    cluster.send(ann, &registers("ann"));
    cluster.settle();
    for number in 0..50 {
        cluster.send(ann, &post("bob", &number.to_string(), None));
    }
    assert_eq!(cluster.texts(bob), (0..50).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[test]
fn a_long_backlog_is_paced_and_stays_unread_until_it_is_complete() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let ann = cluster.user(0, "ann");
    let log_in = |cluster: &mut TestCluster| {
        let bob = cluster.connect(0);
        cluster.send(bob, &registers("bob"));
        (bob, texts(&cluster.bytes(bob)).len())
    };
    let (bob, _) = log_in(&mut cluster);
    cluster.close(bob);
    for _ in 0..100 {
        cluster.ask(ann, post("bob", &"x".repeat(8000), None));
    }
    let (bob, at_once) = log_in(&mut cluster);
    assert!((1..50).contains(&at_once), "{at_once} messages at once");
    cluster.send(bob, &post("ann", "hello", None));
    cluster.advance(100);
    cluster.close(bob);
    let (bob, at_once) = log_in(&mut cluster);
    cluster.advance(5000);
    assert_eq!(at_once + texts(&cluster.bytes(bob)).len(), 100);
    cluster.send(bob, &post("ann", "seen", None));
    cluster.advance(100);
    cluster.close(bob);
    assert_eq!(log_in(&mut cluster).1, 0);
}

#[test]
fn the_class_client_gets_no_answers_to_accepted_messages() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let ann = cluster.connect(0);
    cluster.send(ann, &registers("ann"));
    assert_eq!(cluster.routes(ann).len(), 1, "the response to the registration");
    for _ in 0..10 {
        cluster.send(ann, &post("ann", "to myself", None));
    }
    assert_eq!(cluster.routes(ann), []);
    cluster.send(ann, &post("nobody", "hello", None));
    assert_eq!(cluster.routes(ann).len(), 2, "an answer, and a message for its user");
}

#[test]
fn a_message_with_an_unknown_outcome_is_not_reported_as_refused() {
    let mut cluster = TestCluster::with(1, "{}");
    let (ann, bob) = (cluster.user(0, "ann"), cluster.connect(0));
    cluster.ask(bob, registration("bob", None));
    cluster.is_up = false;
    cluster.send(ann, &Route { id: 7, ..post("bob", "from ann", None) });
    cluster.send(bob, &Route { id: 8, ..post("ann", "from bob", None) });
    cluster.advance(20_000);
    // Ann's client understands "unknown", but bob's understands only success and failure.
    let answers = cluster.routes(ann);
    let Some(route::Payload::Response(response)) = &answers[0].payload else { panic!("{answers:?}") };
    assert_eq!((response.success, response.error_code()), (None, ErrorCode::Unknown.into()));
    assert_eq!(cluster.routes(bob), []);
    cluster.is_up = true;
    let routes = cluster.routes(bob);
    let answer = routes.iter().find(|route| route.id == 8).expect("an answer");
    assert_eq!(code(answer), ErrorCode::None);
    assert_eq!(routes.iter().cloned().flat_map(messages_of).count(), 1);
}

#[test]
fn answers_use_the_field_numbering_of_the_client() {
    let mut cluster = TestCluster::new(1);
    for numbering in [Numbering::HeaderFirst, Numbering::ResponseFirst] {
        let client = cluster.connect(0);
        let header = Some(Header { r#type: Some(header::Type::Client.into()) });
        let name = format!("{numbering:?}");
        for request in [registration(&name, None), post(&name, "hello", None), post("nobody", "hello", None)]
        {
            let mut bytes = Vec::new();
            super::super::wire::put_route(&Route { id: 5, header, ..request }, false, &mut bytes);
            if numbering == Numbering::HeaderFirst {
                swap_numbering(&mut bytes[4..]);
            }
            cluster.send_bytes(client, &bytes);
            let mut answer = cluster.bytes(client);
            if numbering == Numbering::HeaderFirst {
                assert_eq!(read_route(&answer[4..]).expect("a Route").0.payload, None, "in field 10");
                swap_numbering(&mut answer[4..]);
            }
            let (answer, _) = read_route(&answer[4..]).expect("a Route");
            assert!(matches!(answer.payload, Some(route::Payload::Response(_))), "{answer:?}");
        }
    }
}

#[test]
fn a_connection_beyond_the_limit_gets_busy() {
    let mut cluster = TestCluster::with(1, r#"{"limits": {"connections_max": 1}}"#);
    let idle = cluster.connect(0);
    cluster.user(0, "ann");
    let beyond = cluster.connect(0);
    for client in [idle, beyond] {
        assert_eq!(cluster.routes(client).iter().map(code).collect::<Vec<_>>(), [ErrorCode::Busy]);
        assert!(cluster.servers[0].closed.contains(&client.conn));
    }
}

#[test]
fn servers_of_the_class_in_other_clusters_pull_unread_messages() {
    // Register ann first, so that her registration does not wait for the other cluster.
    let mut cluster = TestCluster::with(1, QUIRKS);
    cluster.user(0, "ann");
    cluster.restart(0, r#"{"quirks": true, "cluster_secret": "s", "clusters": {"west": ["10.0.0.7:4001"]}}"#);
    let ann = cluster.log_in(0, "ann", login("ann"));
    let bob = cluster.connect(0);
    cluster.send(bob, &registers("bob"));
    cluster.settle();
    cluster.close(bob);
    cluster.ask(ann, post("bob", "1", None));
    cluster.ask(ann, post("bob", "2", None));
    let pull = Route { id: 3, ..messages_request(messages_request::Type::User, "bob") };
    let stranger = cluster.connect_from(0, Ipv4Addr::new(10, 0, 0, 8));
    cluster.send(stranger, &pull);
    assert_eq!(cluster.routes(stranger).iter().map(code).collect::<Vec<_>>(), [ErrorCode::NotLoggedIn]);
    let west = cluster.connect_from(0, Ipv4Addr::new(10, 0, 0, 7));
    for (is_backlogged, expected) in [(false, &["1", "2"][..]), (true, &["1", "2"]), (false, &[])] {
        if is_backlogged {
            cluster.send_bytes(west, b"");
        }
        cluster.send(west, &pull);
        cluster.advance(100);
        let answers = cluster.routes(west);
        assert_eq!((answers.len(), answers[0].id), (1, 3), "one answer, even if there is nothing");
        let texts: Vec<_> =
            answers.into_iter().flat_map(messages_of).map(|message| message.payload).collect();
        assert_eq!(texts, expected);
    }
    // The request has no credential, so a user with a password looks like an unknown one.
    let bob = cluster.connect(0);
    cluster.send(bob, &registers("bob"));
    cluster.send(bob, &post("ann", "private", None));
    assert_eq!(cluster.texts(ann), ["private"]);
    for name in ["nobody", "ann"] {
        cluster.send(west, &messages_request(messages_request::Type::User, name));
        assert_eq!(cluster.routes(west).into_iter().map(messages_of).collect::<Vec<_>>(), [[]], "{name}");
    }
}
