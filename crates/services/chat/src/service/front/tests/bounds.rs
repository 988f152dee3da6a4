//! Tests the limits on the memory and work that clients can consume, before and after log-in.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, History, Route, messages_request};

/// Counts the responses with this error code.
fn count(routes: &[Route], expected: ErrorCode) -> usize {
    routes.iter().filter(|route| code(route) == expected).count()
}

#[test]
fn requests_held_back_behind_a_log_in_are_bounded_in_bytes() {
    let mut cluster = TestCluster::new(1);
    cluster.user(0, "ann");
    cluster.is_up = false;
    let client = cluster.connect(0);
    cluster.send(client, &access("ann", PASSWORD, None));
    for _ in 0..50 {
        cluster.send(client, &post("ann", &"x".repeat(60_000), None));
    }
    let routes = cluster.routes(client);
    assert!(count(&routes, ErrorCode::Busy) >= 48, "{}", count(&routes, ErrorCode::Busy));
    cluster.is_up = true;
    let routes = cluster.routes(client);
    let accepted = count(&routes, ErrorCode::None) - 1;
    assert!((1..=2).contains(&accepted), "held requests are handled: {accepted}");
}

#[test]
fn requests_held_back_behind_a_users_request_are_bounded_in_bytes() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.user(0, "ann");
    cluster.is_up = false;
    cluster.send(ann, &post("nobody", "holds back the others until the state is up to date", None));
    for _ in 0..200 {
        cluster.send(ann, &post("ann", &"x".repeat(60_000), None));
    }
    let busy = count(&cluster.routes(ann), ErrorCode::Busy);
    assert!((100..190).contains(&busy), "{busy}");
}

#[test]
fn invalid_names_and_passwords_are_refused_immediately() {
    let mut cluster = TestCluster::new(1);
    cluster.user(0, "ann");
    cluster.is_up = false;
    let (long, text) = ("x".repeat(100_000), "y".repeat(100_000));
    for (name, password) in [(long.as_str(), PASSWORD), ("", PASSWORD), ("a b", PASSWORD), ("ann", &text)] {
        let client = cluster.connect(0);
        cluster.send(client, &access(name, password, None));
        let routes = cluster.routes(client);
        assert_eq!(routes.iter().map(code).collect::<Vec<_>>(), [ErrorCode::WrongPassword]);
    }
}

#[test]
fn a_throttled_address_does_not_delay_log_ins_from_others() {
    let mut cluster = TestCluster::new(1);
    cluster.user(0, "ann");
    let bad = Ipv4Addr::new(10, 6, 6, 6);
    // Enough wrong passwords to throttle this address for a long time.
    for number in 0..32 {
        let client = cluster.connect_from(0, bad);
        cluster.send(client, &access(&format!("nobody-{number}"), "guess", None));
        cluster.advance(9_000);
    }
    for _ in 0..5 {
        let client = cluster.connect(0);
        cluster.send(client, &access("ann", "mistyped", None));
        cluster.advance(1_000);
    }
    for _ in 0..200 {
        let client = cluster.connect_from(0, bad);
        cluster.send(client, &access("ann", "guess", None));
    }
    let client = cluster.connect(0);
    cluster.send(client, &access("ann", PASSWORD, None));
    cluster.advance(2_000);
    let answers = cluster.routes(client);
    assert_eq!(
        answers.iter().map(code).collect::<Vec<_>>(),
        [ErrorCode::None],
        "a few wrong passwords cause only a short delay"
    );
}

#[test]
fn an_ipv6_network_is_throttled_as_one_address() {
    let mut cluster = TestCluster::new(1);
    let mut answered = 0;
    for number in 0..60_u16 {
        let address = IpAddr::from(Ipv6Addr::new(0x2001, 0xdb8, 1, 2, 3, 4, 5, number));
        let client = cluster.connect_from(0, address);
        cluster.send(client, &access(&format!("nobody-{number}"), "guess", None));
        answered += cluster.routes(client).len();
    }
    assert!((20..40).contains(&answered), "{answered} were answered without delay");
}

#[test]
fn idle_connections_without_a_log_in_make_room_for_new_ones() {
    let mut cluster = TestCluster::with(1, r#"{"limits": {"connections_max": 4}}"#);
    let ann = cluster.user(0, "ann");
    let idle: Vec<TestClient> = (0..3).map(|_| cluster.connect(0)).collect();
    let bob = cluster.user(0, "bob");
    let closed =
        |cluster: &TestCluster, client: &TestClient| cluster.servers[0].closed.contains(&client.conn);
    assert_eq!(idle.iter().map(|client| closed(&cluster, client)).collect::<Vec<_>>(), [true, false, false]);
    let more: Vec<TestClient> = (0..4).map(|_| cluster.connect(0)).collect();
    cluster.settle();
    assert!(closed(&cluster, &idle[1]) && closed(&cluster, &idle[2]) && closed(&cluster, &more[0]));
    assert!(
        !closed(&cluster, &ann) && !closed(&cluster, &bob) && !closed(&cluster, &more[3]),
        "logged-in users are not evicted"
    );
}

#[test]
fn a_client_that_sends_requests_without_reading_answers_gets_busy() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.user(0, "bob"));
    for _ in 0..16 {
        cluster.ask(ann, post("bob", &"x".repeat(60_000), None));
    }
    let messages = cluster.messages(bob);
    cluster.acknowledge(bob, &messages);
    cluster.advance(100);
    cluster.routes(bob);
    cluster.servers[0].is_slow = true;
    let history = Some(History { limit: Some(16), ..History::default() });
    let request = Route { history, ..messages_request(messages_request::Type::User, "ann") };
    for _ in 0..40 {
        cluster.send(bob, &request);
    }
    let bytes = cluster.bytes(bob);
    assert!((2_000_000..7_000_000).contains(&bytes.len()), "{} bytes", bytes.len());
    cluster.acknowledge(bob, &messages);
    assert_eq!(cluster.routes(bob), [], "an overloaded client is not sent its read mark");
    cluster.servers[0].drain(bob);
    cluster.settle();
    cluster.acknowledge(bob, &messages);
    let notified = cluster.routes(bob).into_iter().flat_map(|route| route.read_by);
    assert_eq!(notified.map(|read| read.position.sequence).collect::<Vec<_>>(), [16]);
    assert_eq!(code(&cluster.ask(bob, request)), ErrorCode::None, "a later request succeeds");
}

#[test]
fn messages_are_numbered_from_1() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.user(0, "ann");
    assert_eq!(code(&cluster.ask(ann, post("ann", "1", Some(1)))), ErrorCode::None);
    assert_eq!(code(&cluster.ask(ann, post("ann", "none of them", Some(0)))), ErrorCode::Invalid);
    assert_eq!(code(&cluster.ask(ann, post("ann", "2", Some(2)))), ErrorCode::None);
}

#[test]
fn steps_of_closed_connections_are_dropped() {
    let mut cluster = TestCluster::new(1);
    cluster.is_up = false;
    for _ in 0..100 {
        let client = cluster.connect(0);
        cluster.send(client, &access("ann", PASSWORD, None));
        cluster.close(client);
    }
    assert_eq!(cluster.servers[0].messenger.front.steps.len(), 0);
}
