//! Tests the HTTP port of a box itself: the status page, the status as JSON, metrics and events. The test is
//! the host of the box.

use std::time::Duration;

use ovid::agent::{Exchange, HttpRequest, HttpResponse};
use ovid::server::{PeerState, PortKind, Server};
use ovid::time::Time;
use ovid_server::server::{Action, BoxStatus, ListenerId};
use serde_json::Value;

use crate::core::boxes::{box_of, read, relays, start, status};
use crate::core::world::World;

struct Host {
    server: Server,
    now: Time,
    /// The last port that the box has requested.
    port: Option<ListenerId>,
}

/// The actions that the box has requested from its host.
#[derive(Debug, Default)]
struct Done {
    responses: Vec<(Exchange, HttpResponse)>,
    /// The parts of open responses, and whether each was the last.
    parts: Vec<(Exchange, String, bool)>,
    opened: Vec<String>,
    shut: Vec<ListenerId>,
}

/// Two boxes with one agent each. `http` is the setting of the first one.
fn configuration(http: &str) -> String {
    let settings = r#""s": {"type": "box", "box": "127.0.0.1:3000", "attrs": {"control": false"#;
    let other = r#""t": {"type": "box", "box": "127.0.0.1:3001", "attrs": {"http": "127.0.0.1:81"}}"#;
    relays(&[0, 1]).replacen('{', &format!("{{{settings}{http}}}}}, {other}, "), 1)
}

impl Host {
    fn new() -> Self {
        let server = box_of(0, &configuration(r#", "http": "127.0.0.1:80""#), Time::ZERO);
        let mut host = Self { server, now: Time::ZERO, port: None };
        assert_eq!(host.carry_out().opened, ["127.0.0.1:80"]);
        host.open();
        host
    }

    fn open(&mut self) {
        let port = self.port.expect("a port");
        self.server.listening(port, "127.0.0.1:80".parse().expect("an address"), self.now);
    }

    fn carry_out(&mut self) -> Done {
        let mut done = Done::default();
        while let Some(action) = self.server.next_action() {
            match action {
                Action::Serve { listener, at, .. } => {
                    self.port = Some(listener);
                    done.opened.push(at.to_string());
                }
                Action::Shut(listener) => done.shut.push(listener),
                Action::Respond { to, response } => done.responses.push((to, response)),
                Action::HttpBody { to, bytes, last } => {
                    done.parts.push((to, String::from_utf8(bytes.to_vec()).expect("UTF-8"), last));
                }
                _ => {}
            }
        }
        done
    }

    fn request(&mut self, method: &str, path: &str) -> (Exchange, HttpResponse) {
        let port = self.port.expect("a port");
        let exchange = self.server.http_request(port, &HttpRequest::new(method, path), self.now);
        let (to, response) = self.carry_out().responses.remove(0);
        assert_eq!(Some(to), exchange);
        (to, response)
    }

    fn get(&mut self, path: &str) -> String {
        let (_, response) = self.request("GET", path);
        assert_eq!((response.status, response.open), (200, false), "{path}");
        String::from_utf8(response.body.to_vec()).expect("UTF-8")
    }

    /// Subscribes to the event stream. Returns the exchange and the initial events.
    fn watch(&mut self) -> (Exchange, String) {
        let port = self.port.expect("a port");
        let exchange = self.server.http_request(port, &HttpRequest::new("GET", "/events"), self.now);
        let mut done = self.carry_out();
        let (to, response) = done.responses.remove(0);
        assert_eq!((Some(to), response.status, response.open), (exchange, 200, true));
        (to, done.parts.remove(0).1)
    }

    fn after_ms(&mut self, ms: u64) -> Done {
        self.now = self.now + Duration::from_millis(ms);
        self.server.timeout(self.now);
        self.carry_out()
    }

    fn ask(&mut self, line: &str) -> String {
        let control = self.server.accepted(PortKind::Masters, self.now);
        self.server.received(control, format!("{line}\n").as_bytes(), self.now);
        let answer =
            self.server.outgoing(control).and_then(ovid_server::server::OutQueue::front).expect("an answer");
        let answer = String::from_utf8(answer.to_vec()).expect("UTF-8");
        self.server.failed(control, "gone", self.now);
        answer.trim_end().to_owned()
    }

    fn reload(&mut self, http: &str) -> Done {
        let line = read(&configuration(http)).to_line();
        assert!(self.ask(&format!("reload {line}")).starts_with("reloaded"));
        self.carry_out()
    }
}

#[test]
fn the_status_matches_the_control_port() {
    let mut host = Host::new();
    let answer = host.ask("status");
    assert_eq!(host.get("/status"), answer);
    let status: BoxStatus = serde_json::from_str(&answer).expect("a status");
    assert_eq!((status.agents[0].id.as_str(), status.boxes.len()), ("r0", 1));
    let metrics = host.get("/metrics");
    for line in [
        "# TYPE ovid_uptime_seconds gauge",
        "ovid_uptime_seconds 0.000",
        "ovid_peer_state{peer=\"127.0.0.1:3001\",state=\"absent\"} 1",
        "ovid_started{agent=\"r0\",type=\"relay\"} 1",
        "ovid_agent_lines{agent=\"r0\",type=\"relay\"} 0",
    ] {
        assert!(metrics.lines().any(|known| known == line), "{line} in {metrics}");
    }
}

#[test]
fn the_api_description_matches_the_status() {
    let mut host = Host::new();
    let description: Value = serde_json::from_str(&host.get("/openapi.json")).expect("JSON");
    let mut status: Value = serde_json::from_str(&host.get("/status")).expect("JSON");
    let schemas = &description["components"]["schemas"];
    // The response is a `BoxReport`: a `BoxStatus` with the fields of the health report.
    let report = &schemas["BoxReport"]["allOf"];
    assert_eq!(report[0]["$ref"], "#/components/schemas/BoxStatus");
    assert_eq!(report[1]["$ref"], "#/components/schemas/Report");
    for name in ["problems", "warnings", "limits", "certificates"] {
        let field = status.as_object_mut().and_then(|fields| fields.remove(name));
        assert!(field.is_some() && schemas["Report"]["properties"][name].is_object(), "{name} in {schemas}");
    }
    for (schema, value) in [
        ("BoxStatus", &status),
        ("AgentStatus", &status["agents"][0]),
        ("NeighbourStatus", &status["boxes"][0]),
    ] {
        for (name, _) in value.as_object().expect("an object") {
            assert!(schemas[schema]["properties"][name].is_object(), "{schema}.{name} in {schemas}");
        }
    }
}

#[test]
fn the_page_runs_only_its_own_script() {
    let mut host = Host::new();
    let (_, page) = host.request("GET", "/");
    let header =
        |name: &str| page.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
    assert_eq!(header("content-type"), Some("text/html; charset=utf-8"));
    let policy = header("content-security-policy").expect("a policy");
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    let html = String::from_utf8(page.body.to_vec()).expect("UTF-8");
    for part in ["/style.css", "/script.js"] {
        assert!(html.contains(part) && !host.get(part).contains("://fonts"), "{part}");
    }
}

#[test]
fn unknown_pages_and_other_methods_are_refused() {
    let mut host = Host::new();
    for (method, path, status) in [
        ("GET", "/other", 404),
        ("POST", "/other", 404),
        ("POST", "/status", 405),
        ("DELETE", "/events", 405),
        ("HEAD", "/", 200),
    ] {
        let (_, response) = host.request(method, path);
        assert_eq!(response.status, status, "{method} {path}");
        let allow = response.headers.iter().any(|(name, value)| name == "allow" && value == "GET, HEAD");
        assert_eq!(allow, status == 405, "{method} {path}");
    }
}

#[test]
fn events_are_sent_each_second_while_a_client_listens() {
    let mut host = Host::new();
    assert!(host.after_ms(5000).parts.is_empty());
    let (first, begin) = host.watch();
    assert!(
        begin.starts_with("event: grid\ndata: {") && begin.contains("\n\nevent: status\ndata: {"),
        "{begin}"
    );
    assert!(
        begin.contains(r#"{"address":"127.0.0.1:3001","agents":["r1"],"page":"http://127.0.0.1:81/"}"#),
        "{begin}"
    );
    let (second, _) = host.watch();
    let parts = host.after_ms(1000).parts;
    assert_eq!(
        parts.iter().map(|(to, _, last)| (*to, *last)).collect::<Vec<_>>(),
        [(first, false), (second, false)]
    );
    assert!(
        parts[0].1.starts_with("event: status\ndata: {\"box\":\"127.0.0.1:3000\",\"uptime_ms\":6000,"),
        "{parts:?}"
    );
    host.server.http_closed(first, host.now);
    assert_eq!(host.after_ms(1000).parts.len(), 1);
    host.server.http_closed(second, host.now);
    assert!(host.after_ms(5000).parts.is_empty());
}

#[test]
fn more_clients_than_the_box_serves_get_an_error() {
    let mut host = Host::new();
    let mut watching = Vec::new();
    let refused = loop {
        let (to, response) = host.request("GET", "/events");
        if !response.open {
            break response;
        }
        watching.push(to);
        assert!(watching.len() < 1000);
    };
    assert_eq!(refused.status, 503);
    host.server.http_closed(watching[0], host.now);
    assert!(host.request("GET", "/events").1.open);
}

#[test]
fn a_reload_opens_moves_and_closes_the_port() {
    let mut host = Host::new();
    let (watcher, _) = host.watch();
    let port = host.port.expect("a port");
    let same = host.reload(r#", "http": "127.0.0.1:80""#);
    assert!(same.opened.is_empty() && same.shut.is_empty());
    assert!(same.parts[0].1.starts_with("event: grid\n"), "clients learn of the new configuration");
    let moved = host.reload(r#", "http": {"at": "127.0.0.1:82", "users": {"anna": "sesame"}}"#);
    assert_eq!((moved.shut, moved.opened), (vec![port], vec!["127.0.0.1:82".to_owned()]));
    assert_eq!(moved.parts, [(watcher, String::new(), true)], "it may have no password");
    let port = host.port.expect("a port");
    assert_eq!(host.server.http_request(ListenerId(9999), &HttpRequest::new("GET", "/"), host.now), None);
    let closed = host.reload("");
    assert_eq!((closed.shut, closed.opened.len()), (vec![port], 0));
    assert_eq!(host.server.http_request(port, &HttpRequest::new("GET", "/"), host.now), None);
    assert_eq!(host.reload(r#", "http": "127.0.0.1:80""#).opened, ["127.0.0.1:80"]);
}

#[test]
fn a_port_that_is_in_use_is_tried_again() {
    let mut host = Host::new();
    host.reload(r#", "http": "127.0.0.1:82""#);
    for _ in 0..3 {
        host.server.not_listening(host.port.expect("a port"), "in use", host.now);
        assert!(host.after_ms(500).opened.is_empty());
        assert_eq!(host.after_ms(2000).opened, ["127.0.0.1:82"]);
    }
    host.open();
    assert!(host.after_ms(10_000).opened.is_empty());
}

#[test]
fn the_status_says_for_how_long_a_box_has_been_in_its_state() {
    let mut world = World::of_machines(2, 21);
    let both = relays(&[0, 1]);
    start(&mut world, 0, &both);
    start(&mut world, 1, &both);
    world.run_ms(4000);
    let since = |world: &mut World, state, from_ms, to_ms| {
        let other = status(world, 0).boxes.remove(0);
        assert_eq!(other.state, state);
        assert!((from_ms..=to_ms).contains(&other.since_ms), "{other:?}");
    };
    since(&mut world, PeerState::Alive, 3500, 4100);
    world.pause(1);
    world.run_ms(3000);
    since(&mut world, PeerState::Suspected, 1500, 2400);
    world.resume(1);
    world.run_ms(500);
    since(&mut world, PeerState::Alive, 300, 600);
    world.kill(1);
    world.run_ms(2000);
    since(&mut world, PeerState::Absent, 1900, 2100);
}
