//! Tests of messages that are sent again with the same idempotency key.

use ovid_agent::Agent as _;

use super::*;

fn enter(cluster: &mut TestCluster, server: usize) -> User {
    log_in(cluster, server, &json!({ "nick": "ann", "password": "sesame" })).expect("a log-in")
}

/// Sends a message to bob. Returns the status and the message's id.
fn say(cluster: &mut TestCluster, user: &User, id: &str, text: &str) -> (u16, Value) {
    let (status, mut posted) =
        user.ask(cluster, "POST", "/v1/people/bob/messages", &json!({ "id": id, "text": text }));
    (status, posted["id"].take())
}

#[test]
fn a_retry_is_stored_once_on_any_server_and_after_a_restart() {
    let mut cluster = TestCluster::with(2, WEB);
    let ann = register(&mut cluster, 0, "ann");
    assert_eq!(say(&mut cluster, &ann, "a", "hello").0, 404);
    cluster.user(0, "bob");
    assert_eq!(
        say(&mut cluster, &ann, "a", "hello"),
        (201, json!("1-1")),
        "a refusal does not use up the key"
    );
    assert_eq!(say(&mut cluster, &ann, "b", "hello"), (201, json!("1-2")));
    cluster.restart(0, WEB);
    for server in [0, 1] {
        let ann = enter(&mut cluster, server);
        assert_eq!(say(&mut cluster, &ann, "a", "hello"), (200, json!("1-1")));
    }
    let (ann, eve) = (enter(&mut cluster, 1), register(&mut cluster, 1, "eve"));
    assert_eq!(say(&mut cluster, &ann, "a", "another"), (201, json!("1-3")), "a reused id loses nothing");
    assert_eq!(say(&mut cluster, &eve, "a", "hello").0, 201);
    assert_eq!(ann.texts(&mut cluster, "/v1/people/bob/messages"), ["hello", "hello", "another"]);
}

#[test]
fn attempts_that_wait_on_two_servers_are_stored_once() {
    let mut cluster = TestCluster::with(2, WEB);
    let sessions = [register(&mut cluster, 0, "ann"), enter(&mut cluster, 1)];
    let bob = cluster.user(0, "bob");
    cluster.is_up = false;
    let attempts = sessions.map(|ann| {
        let request =
            ann.request("POST", "/v1/people/bob/messages").with_json(&json!({ "id": "a", "text": "hi" }));
        (ann.server, cluster.send_http(ann.server, &request))
    });
    cluster.advance(4_000);
    cluster.is_up = true;
    for (server, exchange) in attempts {
        assert_eq!(cluster.response(server, exchange).read::<Value>().expect("JSON")["id"], "1-1");
    }
    assert_eq!(cluster.texts(bob), ["hi"]);
}

#[test]
fn a_request_that_may_still_take_effect_is_answered_with_504() {
    let message = json!({ "id": "a", "text": "hi" });
    for (method, target, body) in [
        ("POST", "/v1/people/bob/messages", &message),
        ("PUT", "/v1/channels/coffee", &json!({})),
        ("PUT", "/v1/channels/tea/members/bob", &json!({})),
        ("DELETE", "/v1/channels/tea", &json!({})),
        ("PUT", "/v1/people/bob/block", &json!({})),
    ] {
        let mut cluster = TestCluster::with(1, WEB);
        let ann = register(&mut cluster, 0, "ann");
        let bob = cluster.user(0, "bob");
        assert_eq!(ann.ask(&mut cluster, "PUT", "/v1/channels/tea", &Value::Null).0, 200);
        cluster.is_up = false;
        let exchange = cluster.send_http(0, &ann.request(method, target).with_json(body));
        cluster.advance(6_000);
        assert_eq!(cluster.response(0, exchange).status, 504, "{method} {target}");
        cluster.is_up = true;
        if method == "POST" {
            assert_eq!(say(&mut cluster, &ann, "a", "hi"), (200, json!("2-1")));
            assert_eq!(cluster.texts(bob), ["hi"]);
        }
    }
}

#[test]
fn the_oldest_keys_are_forgotten_in_the_same_order_after_a_restart() {
    let attrs = r#"{"http": "127.0.0.1:8080", "limits": {"clients_max": 2}}"#;
    let mut cluster = TestCluster::with(2, attrs);
    register(&mut cluster, 0, "ann");
    cluster.user(0, "bob");
    for (id, status) in [("c", 201), ("b", 201), ("a", 201), ("b", 200), ("c", 201), ("a", 200), ("b", 201)] {
        cluster.restart(0, attrs);
        let ann = enter(&mut cluster, 0);
        assert_eq!(say(&mut cluster, &ann, id, "hi").0, status, "{id}");
    }
    let [one, other] =
        [0, 1].map(|server| cluster.servers[server].messenger.state_digest(&[]).map(|it| it.hash));
    assert_eq!(one, other);
}

#[test]
fn no_key_is_proposed_while_a_server_is_not_upgraded() {
    let mut cluster = TestCluster::with(1, WEB);
    cluster.servers[0].messenger.set_feature_level(2);
    let ann = register(&mut cluster, 0, "ann");
    cluster.user(0, "bob");
    assert_eq!([(); 2].map(|()| say(&mut cluster, &ann, "a", "hi").0), [201, 200]);
    let (status, error) = ann.ask(&mut cluster, "DELETE", "/v1/session", &Value::Null);
    assert!(status == 503 && error.to_string().contains("upgraded"), "{status} {error}");
    assert_eq!(ann.ask(&mut cluster, "GET", "/v1/channels", &Value::Null).0, 401);
    assert_eq!(cluster.highest_feature_level(), 2);
}
