//! Registration and log-in.

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, Login, Route, WhoRequest, messages_request, route, user};

#[test]
fn registration_logs_in_and_returns_a_welcome() {
    let mut cluster = TestCluster::new(2);
    let client = cluster.connect(1);
    let answer = cluster.ask(client, registration("ann", Some(login("ann"))));
    let welcome = answer.welcome.expect("a welcome");
    assert_eq!(welcome.servers, ["127.0.0.1:4002", "127.0.0.1:4001"], "its own server is the first");
    assert_eq!((welcome.expected, welcome.group_tag.as_deref()), (Some(1), Some("east")));
    assert_eq!((welcome.payload_bytes_max, welcome.in_flight_max), (Some(65_536), Some(1024)));
    let other = cluster.connect(0);
    assert_eq!(code(&cluster.ask(other, registration("ann", None))), ErrorCode::NameTaken);
    assert_eq!(code(&cluster.ask(other, registration("an n", None))), ErrorCode::Invalid);
    let empty = user_route("bob", Some(""), user::Action::Register);
    assert_eq!(code(&cluster.ask(other, empty)), ErrorCode::Invalid);
    assert_eq!(
        code(&cluster.ask(other, access("ann", PASSWORD, None))),
        ErrorCode::None,
        "the connection stays usable"
    );
}

#[test]
fn without_a_log_in_only_pings_are_answered() {
    let mut cluster = TestCluster::new(1);
    cluster.user(0, "ann");
    let client = cluster.connect(0);
    let who = Route { who: Some(WhoRequest::default()), ..Route::default() };
    let requests = [
        post("ann", "hello", None),
        messages_request(messages_request::Type::User, "ann"),
        user_route("ann", None, user::Action::Delete),
        who,
    ];
    for request in requests {
        assert_eq!(code(&cluster.ask(client, request)), ErrorCode::NotLoggedIn);
    }
    let ping = Route { path: route::Path::Ping.into(), ..Route::default() };
    assert_eq!(code(&cluster.ask(client, ping)), ErrorCode::None);
}

#[test]
fn a_wrong_password_and_an_unknown_name_get_the_same_answer() {
    let mut cluster = TestCluster::new(1);
    cluster.user(0, "ann");
    let client = cluster.connect(0);
    let wrong = cluster.ask(client, access("ann", "guess", None));
    let mut unknown = cluster.ask(client, access("bob", "guess", None));
    assert_eq!(code(&wrong), ErrorCode::WrongPassword);
    unknown.id = wrong.id;
    assert_eq!(wrong, unknown);
    assert_eq!(
        code(&cluster.ask(client, user_route("ann", None, user::Action::Access))),
        ErrorCode::WrongPassword
    );
}

#[test]
fn wrong_passwords_delay_further_log_ins_with_the_same_name() {
    let mut cluster = TestCluster::new(1);
    cluster.user(0, "ann");
    for _ in 0..7 {
        let client = cluster.connect(0);
        cluster.send(client, &access("ann", "guess", None));
        cluster.advance(1_000);
        assert_eq!(cluster.routes(client).len(), 1);
    }
    let client = cluster.connect(0);
    cluster.send(client, &access("ann", PASSWORD, None));
    cluster.send(client, &post("ann", "waits for the log-in before it", None));
    assert_eq!(cluster.routes(client), []);
    let ping = Route { path: route::Path::Ping.into(), ..Route::default() };
    assert_eq!(code(&cluster.ask(client, ping)), ErrorCode::None, "pings do not wait");
    // Advance slightly past the throttling delay, after which the password is checked.
    cluster.advance(1_100);
    let answers = cluster.routes(client);
    assert_eq!(answers.iter().map(code).collect::<Vec<_>>(), [ErrorCode::None; 2], "{answers:?}");
    // Other users do not wait.
    cluster.user(0, "bob");
    let other = cluster.connect(0);
    assert_eq!(
        code(&cluster.ask(other, access("ann", PASSWORD, None))),
        ErrorCode::None,
        "a right password ends the throttling"
    );
}

#[test]
fn a_token_logs_in_on_every_server_without_a_password() {
    let mut cluster = TestCluster::new(2);
    let client = cluster.connect(0);
    let welcome = cluster.ask(client, registration("ann", Some(login("ann")))).welcome.expect("a welcome");
    let token = welcome.token.expect("a token");
    let with = |token: &[u8]| Login { token: Some(token.to_vec().into()), ..login("ann") };
    let other = cluster.connect(1);
    let by_token = |token: &[u8], name: &str| Route {
        login: Some(with(token)),
        ..user_route(name, None, user::Action::Access)
    };
    assert_eq!(code(&cluster.ask(other, by_token(&token[1..], "ann"))), ErrorCode::WrongPassword);
    cluster.user(0, "bob");
    assert_eq!(code(&cluster.ask(other, by_token(&token, "bob"))), ErrorCode::WrongPassword);
    let answer = cluster.ask(other, by_token(&token, "ann"));
    assert!(answer.welcome.expect("a welcome").token.is_some());
    assert_eq!(code(&cluster.ask(other, post("ann", "hello", None))), ErrorCode::None);
}

#[test]
fn deleting_a_user_ends_its_sessions_on_every_server() {
    let mut cluster = TestCluster::new(2);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    let elsewhere = cluster.log_in(1, "ann", login("ann"));
    let other = user_route("bob", None, user::Action::Delete);
    assert_eq!(code(&cluster.ask(ann, other)), ErrorCode::Forbidden);
    assert_eq!(code(&cluster.ask(ann, user_route("ann", None, user::Action::Delete))), ErrorCode::None);
    assert!(cluster.servers[0].closed.contains(&ann.conn));
    assert!(cluster.servers[1].closed.contains(&elsewhere.conn));
    let client = cluster.connect(0);
    assert_eq!(code(&cluster.ask(client, access("ann", PASSWORD, None))), ErrorCode::WrongPassword);
    assert_eq!(code(&cluster.ask(bob, post("ann", "still there?", None))), ErrorCode::NotFound);
}

#[test]
fn sessions_of_a_user_and_connections_of_a_server_are_limited() {
    let mut cluster = TestCluster::with(1, r#"{"limits": {"sessions_max": 2, "connections_max": 4}}"#);
    let bob = cluster.user(0, "bob");
    cluster.close(bob);
    let first = cluster.user(0, "ann");
    cluster.log_in(0, "ann", login("ann"));
    let third = cluster.connect(0);
    assert_eq!(code(&cluster.ask(third, access("ann", PASSWORD, None))), ErrorCode::Busy);
    cluster.close(first);
    assert_eq!(code(&cluster.ask(third, access("ann", PASSWORD, None))), ErrorCode::None);
    cluster.log_in(0, "bob", login("bob"));
    cluster.log_in(0, "bob", login("bob"));
    let beyond = cluster.connect(0);
    assert!(cluster.servers[0].closed.contains(&beyond.conn));
}

#[test]
fn invalid_bytes_close_only_their_own_connection() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    cluster.send_bytes(ann, &[0, 0, 0, 2, 0xff, 0xff]);
    assert!(cluster.servers[0].closed.contains(&ann.conn));
    assert_eq!(code(&cluster.ask(bob, post("ann", "hello", None))), ErrorCode::None);
}
