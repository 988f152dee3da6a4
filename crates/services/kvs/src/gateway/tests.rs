//! Tests the client port on simulated boxes.

use std::assert_matches;
use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::{Key, NetworkRequest, Output, PortId};
use ovid_server::config::{self, Configuration, Format};
use ovid_server::server::PortKind;
use ovid_testbed::sim::servers::{ServerWorld, Streams, Visitor, box_addresses, boxes};
use serde_json::{Value, json};

use super::*;

const BOXES: [&str; 3] = ["10.0.0.1:4000", "10.0.0.2:4000", "10.0.0.3:4000"];
const PORTS: [&str; 3] = ["10.0.0.1:8500", "10.0.0.2:8500", "10.0.0.3:8500"];
const SECOND: Duration = Duration::from_secs(1);

/// Three boxes. Requests go to the port of the last one.
struct Grid {
    world: ServerWorld,
    file: Rc<RefCell<Configuration>>,
}

fn read(entries: &Value) -> Configuration {
    config::read(&entries.to_string(), Format::Json, &crate::registry()).expect("a valid configuration")
}

fn service(shards: u32) -> Value {
    let attrs = json!({"http": PORTS, "tokens": ["t"]});
    json!({"store": {"type": "kvs", "replicas": 3, "shards": shards, "boxes": BOXES, "attrs": attrs}})
}

/// Configures three separate stores that share one replicated log. The last store also gets the attributes
/// `more`.
fn group(mut more: Value) -> Value {
    let log = json!({"members": ["a", "b", "c"]});
    let entry = |number: usize, attrs: &Value| json!({"type": "kvs", "box": BOXES[number], "attrs": attrs});
    let plain = json!({"log": log});
    more["log"] = log;
    let client = json!({"type": "client", "box": BOXES[2], "routes": {"kvs": {"c": 1}}});
    json!({"a": entry(0, &plain), "b": entry(1, &plain), "c": entry(2, &more), "client": client})
}

fn port() -> Value {
    json!({"http": PORTS[2], "tokens": ["t"]})
}

impl Grid {
    fn start(entries: &Value) -> Self {
        let configuration = read(entries);
        let file = Rc::new(RefCell::new(configuration.clone()));
        let (addresses, current) = (box_addresses(&configuration), Rc::clone(&file));
        let maker = boxes(configuration, crate::registry(), move |_, setup| {
            setup.configuration = current.borrow().clone();
        });
        let mut world = ServerWorld::new(addresses, Streams::default(), 1, maker);
        (0..3).for_each(|id| world.start(id));
        world.run_for(5 * SECOND);
        Self { world, file }
    }

    fn reload(&mut self, entries: &Value, ids: &[u16]) {
        self.file.replace(read(entries));
        for id in ids {
            let session = self.world.connect(*id, PortKind::Masters);
            self.world.send(session, format!("reload {}\n", self.file.borrow().to_line()).as_bytes());
        }
    }

    /// Sends a request. `line` is a method and a target. A target without a leading slash is relative to
    /// `/v1/kv/`.
    fn send(&mut self, line: &str, body: &[u8]) -> Visitor {
        let (method, target) = line.split_once(' ').expect("a method and a target");
        let target = if target.starts_with('/') { target.to_owned() } else { format!("/v1/kv/{target}") };
        let request = HttpRequest::new(method, &target).with_header("x-consul-token", "t");
        self.world.request(2, PORTS[2].parse().expect("an address"), &request.with_body(body.to_vec()))
    }

    fn await_response(&mut self, visitor: Visitor, limit: Duration) -> Option<HttpResponse> {
        let until = self.world.now() + limit;
        loop {
            if let Some(response) = self.world.response(visitor).filter(|response| !response.open) {
                self.world.hang_up(visitor);
                return Some(response);
            }
            if !self.world.advance(until) {
                return None;
            }
        }
    }

    fn ask(&mut self, line: &str, body: &[u8]) -> HttpResponse {
        let visitor = self.send(line, body);
        self.await_response(visitor, 20 * SECOND).expect("a response")
    }

    /// Sends a request and returns the response's status and body.
    fn text(&mut self, line: &str, body: &str) -> String {
        let response = self.ask(line, body.as_bytes());
        format!("{} {}", response.status, String::from_utf8_lossy(&response.body))
    }

    fn index(&mut self, target: &str) -> u64 {
        index_of(&self.ask(&format!("GET {target}"), b""))
    }

    /// Sends a text command to an agent on the last box, and returns the reply that arrives within 2 s.
    fn command(&mut self, agent: &str, line: &str) -> String {
        let session = self.world.connect(2, PortKind::Masters);
        self.world.send(session, format!("attach {agent}\n{line}\n").as_bytes());
        self.world.run_for(2 * SECOND);
        String::from_utf8_lossy(&self.world.take(session)).lines().nth(1).unwrap_or_default().to_owned()
    }
}

fn index_of(response: &HttpResponse) -> u64 {
    response.header("x-consul-index").and_then(|index| index.parse().ok()).expect("an index")
}

fn key_in(shard: u32, shards: u32) -> String {
    (0..100)
        .map(|number| format!("k{number}"))
        .find(|key| Key::of(key).shard(shards) == shard)
        .expect("a key")
}

#[test]
fn keys_behave_as_in_consul_with_and_without_shards() {
    for entries in [group(port()), service(3)] {
        let mut grid = Grid::start(&entries);
        assert_eq!(grid.ask("PUT a/b%20c?flags=18446744073709551615", b"\xff\n").body, "true");
        let index = grid.index("a/b%20c");
        let entry = json!({
            "Key": "a/b c", "Value": "/wo=", "Flags": u64::MAX, "LockIndex": 0,
            "CreateIndex": index, "ModifyIndex": index
        });
        assert_eq!(grid.ask("GET a/b%20c", b"").read::<Value>().ok(), Some(json!([entry])));
        for (line, body, expected) in [
            ("GET a/b", "", "404 "),
            ("PUT a/b%20c?cas=0", "x", "200 false"),
            (&format!("PUT a/b%20c?cas={index}"), "new", "200 true"),
            (&format!("PUT a/b%20c?cas={index}"), "x", "200 false"),
            (&format!("DELETE a/b%20c?cas={index}"), "", "200 false"),
            ("GET a/b%20c?raw&stale", "", "200 new"),
            ("PUT a/d/e?cas=1", "x", "200 false"),
            ("PUT a/d/e?cas=0", "", "200 true"),
            ("PUT a/d/f", "f", "200 true"),
            ("PUT b", "b", "200 true"),
            ("GET a/?keys&separator=/", "", r#"200 ["a/b c","a/d/"]"#),
            ("GET ?keys", "", r#"200 ["a/b c","a/d/e","a/d/f","b"]"#),
            ("DELETE a/d", "", "200 true"),
            ("GET a/d/?keys", "", r#"200 ["a/d/e","a/d/f"]"#),
            ("PUT b?acquire=s", "x", "501 the store serves only"),
            ("PUT /v1/txn", "[]", "501 the store serves only"),
            ("PUT /v1/session/create", "", "501 the store serves only"),
            ("PUT b?dc=west", "x", "501 the store has only"),
            ("GET b?raw", "", "200 b"),
            ("DELETE a/?recurse", "", "200 true"),
            ("GET a?recurse", "", "404 "),
            ("DELETE b", "", "200 true"),
            ("GET ?keys", "", "200 []"),
        ] {
            let text = grid.text(line, body);
            assert!(
                text == expected || expected.starts_with("501") && text.starts_with(expected),
                "{line}: {text}"
            );
        }
    }
}

#[test]
fn a_blocking_query_returns_at_the_first_change_or_after_its_wait() {
    let mut grid = Grid::start(&service(3));
    let (key, other) = (key_in(2, 3), key_in(1, 3));
    for (watched, change, status) in [
        (key.as_str(), format!("PUT {key}"), 200),
        ("k?recurse", format!("PUT {other}"), 200),
        ("k?keys", format!("DELETE {other}"), 200),
        (key.as_str(), "DELETE k?recurse".to_owned(), 404),
    ] {
        let (index, joint) = (grid.index(watched), if watched.contains('?') { '&' } else { '?' });
        let query = grid.send(&format!("GET {watched}{joint}index={index}"), b"");
        assert_eq!(grid.text("PUT unrelated", &change), "200 true");
        assert_eq!(grid.await_response(query, 2 * SECOND + SECOND / 4), None, "{change}");
        assert_eq!(grid.text(&change, "v"), "200 true");
        let response = grid.await_response(query, SECOND / 10).expect("a response at once");
        assert!(response.status == status && index_of(&response) > index, "{change}: {response:?}");
    }
    let index = grid.index("k?keys");
    let query = grid.send(&format!("GET k?keys&index={index}&wait=1500ms"), b"");
    assert_eq!(grid.await_response(query, SECOND * 14 / 10), None);
    assert_eq!(grid.await_response(query, SECOND / 4).as_ref().map(index_of), Some(index));
}

#[test]
fn a_shard_that_is_down_delays_only_its_own_keys() {
    let attrs = json!({"log": "local", "http": PORTS, "tokens": ["t"]});
    let mut grid =
        Grid::start(&json!({"store": {"type": "kvs", "shards": 3, "boxes": BOXES, "attrs": attrs}}));
    // Losing the first shard is the worst case, because it opens the sessions of text clients.
    grid.world.kill(0);
    let (down, up) = (key_in(0, 3), key_in(1, 3));
    let stuck = [format!("PUT {down}"), format!("GET {down}"), "GET ?keys".to_owned()]
        .map(|line| grid.send(&line, b""));
    assert_eq!(grid.command("store@3", &format!("get {down}")), "");
    let begun = grid.world.now();
    assert_eq!(grid.text(&format!("PUT {up}"), "v"), "200 true");
    assert_eq!(grid.text(&format!("GET {up}?raw"), ""), "200 v");
    assert!(grid.world.now().since(begun) < SECOND / 10);
    assert_eq!(grid.command("store@3", &format!("get {up}")), "value v");
    let statuses =
        stuck.map(|visitor| grid.await_response(visitor, 10 * SECOND).map(|response| response.status));
    assert_eq!(statuses, [Some(504), Some(503), Some(503)]);
}

#[test]
fn listings_stay_complete_and_indexes_valid_while_keys_move() {
    let mut grid = Grid::start(&service(1));
    let keys: Vec<String> = (10..40).map(|number| format!("k{number}")).collect();
    for key in &keys {
        assert_eq!(grid.ask(&format!("PUT {key}"), &vec![7; 40_000]).body, "true");
    }
    assert_eq!(
        grid.ask("GET k?recurse", b"").read::<Vec<Value>>().map(|all| all.len()).ok(),
        Some(30),
        "several pages"
    );
    let indexes: Vec<u64> = keys.iter().map(|key| grid.index(key)).collect();
    grid.reload(&service(3), &[0, 1, 2]);
    let (mut last, until) = (0, grid.world.now() + 10 * SECOND);
    while !grid.world.ask_inside(2, "status").concat().windows(10).any(|bytes| bytes == br#""shards":3"#) {
        let response = grid.ask("GET k?keys", b"");
        assert_eq!(response.read::<Vec<String>>().ok().as_ref(), Some(&keys));
        assert!(index_of(&response) >= last && grid.world.now() < until);
        last = index_of(&response);
        grid.world.run_for(Duration::from_millis(2));
    }
    for (key, index) in keys.iter().zip(indexes) {
        assert_eq!(grid.text(&format!("PUT {key}?cas={index}"), "v"), "200 true");
        assert!(grid.index(key) > index);
    }
}

#[test]
fn the_feature_level_rises_only_with_a_port_and_earlier_keys_stay() {
    let mut grid = Grid::start(&group(json!({})));
    assert_eq!(grid.command("client", "put old text"), "ok");
    assert!(grid.command("c", "log status").contains("level=1"));
    grid.world.kill(2);
    grid.world.run_for(5 * SECOND);
    // Only a follower gets a port, and one member is down.
    grid.reload(&group(port()), &[]);
    grid.world.start(2);
    grid.world.run_for(Duration::from_millis(1));
    grid.world.kill(0);
    grid.world.run_for(5 * SECOND);
    let text = grid.text("GET old", "");
    assert!(text.starts_with("503") && text.contains("needs feature level 2"), "{text}");
    grid.world.start(0);
    assert_eq!(grid.text("GET old?raw", ""), "200 text");
    assert!(grid.command("c", "log status").contains("level=2"));
    let index = grid.index("old");
    assert_eq!(grid.command("client", "put old newer"), "ok");
    assert_eq!(grid.text(&format!("PUT old?cas={index}"), "x"), "200 false");
    assert_eq!(grid.text("PUT lines", "one\ntwo"), "200 true");
    assert!(grid.command("client", "get lines").starts_with("error the value is binary"));
}

#[test]
fn a_full_store_refuses_a_put() {
    let mut attrs = port();
    attrs["quota_bytes"] = json!(200);
    let mut grid = Grid::start(&group(attrs));
    assert_eq!(grid.text("PUT a", "v"), "200 true");
    assert!(grid.text("PUT b", "v").starts_with("507 the store is full"));
    assert_eq!(
        ["GET b", "DELETE a", "PUT b"].map(|line| grid.text(line, "")),
        ["404 ", "200 true", "200 true"]
    );
}

#[test]
fn writes_beyond_the_slots_wait_for_their_turn() {
    let (mut gateway, mut out) = (Gateway::new(1, SECOND), Outbox::default());
    let all = u64::from(SLOTS_MAX);
    for number in 0..all + 2 {
        gateway.on_request(
            Time::ZERO,
            Exchange(number),
            &HttpRequest::new("PUT", &format!("/v1/kv/{number}")),
            &mut out,
        );
    }
    assert_eq!(out.drain().count() as u64, all);
    for number in [all, 5] {
        let closed = Input::Outside(NetworkEvent::HttpClosed { exchange: Exchange(number) });
        gateway.observe(Time::ZERO, &closed, &mut out);
    }
    let sent = format!("{:?}", out.drain().collect::<Vec<_>>());
    assert!(
        sent.contains(r#"key: "1025""#) && sent.contains("slot: 5,") && !sent.contains(r#""1024""#),
        "{sent}"
    );
}

#[test]
fn a_port_that_cannot_be_opened_is_reported_and_tried_again() {
    let port = ClientPort::new(PORTS[0].parse().ok(), HttpSettings::default());
    let (mut gateway, mut out) = (Gateway { port, ..Gateway::new(1, SECOND) }, Outbox::default());
    let failure = NetworkEvent::NotListening { port: PortId(1), why: "in use" };
    gateway.observe(Time::ZERO, &Input::Outside(failure), &mut out);
    assert!(gateway.counters().contains(&("port_failing", 1)));
    gateway.observe(gateway.deadline().expect("another attempt"), &Input::Timeout, &mut out);
    assert!(matches!(out.drain().next(), Some(Output::Outside(NetworkRequest::Serve { .. }))));
}

#[test]
fn a_stale_read_reports_the_last_contact_with_a_leader() {
    for entries in [service(2), group(port())] {
        let mut grid = Grid::start(&entries);
        assert_eq!(grid.text("PUT a", "1"), "200 true");
        let contact = |grid: &mut Grid, line| {
            let response = grid.ask(line, b"");
            let age_ms: u64 =
                response.header("x-consul-lastcontact").expect("an age").parse().expect("a number");
            (age_ms, response.header("x-consul-knownleader") == Some("true"))
        };
        grid.world.run_for(5 * SECOND);
        assert_eq!(contact(&mut grid, "GET a"), (0, true));
        assert_matches!(contact(&mut grid, "GET a?stale"), (0..200, true));
        (0..2).for_each(|id| grid.world.kill(id));
        grid.world.run_for(10 * SECOND);
        for line in ["GET a?stale", "GET ?keys&stale"] {
            assert_matches!(contact(&mut grid, line), (10_000..16_000, false), "{line}");
        }
    }
}
