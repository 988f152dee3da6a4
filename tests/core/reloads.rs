//! Tests that reloading a box's configuration leaves nothing of the old configuration behind.

use std::time::Duration;

use ovid::agent::{Index, Recovered};
use ovid::server::{PortKind, Server};
use ovid::time::Time;
use ovid_server::server::{Action, ConnId, LogId};

use crate::core::boxes::{address, attach, box_of, lines, read, relays, start, status};
use crate::core::world::World;

/// A single box without a simulated world. The test is its host.
struct SingleBox {
    server: Server,
    now: Time,
}

impl SingleBox {
    fn new(configuration: &str) -> Self {
        Self { server: box_of(0, configuration, Time::ZERO), now: Time::ZERO }
    }

    fn session(&mut self, agent: &str) -> ConnId {
        let conn = self.server.accepted(PortKind::Masters, self.now);
        assert_eq!(self.ask(conn, &format!("attach {agent}")), [format!("attached {agent}")]);
        conn
    }

    /// Sends a line on `conn`, and returns the lines in its send queue.
    fn ask(&mut self, conn: ConnId, text: &str) -> Vec<String> {
        self.server.received(conn, format!("{text}\n").as_bytes(), self.now);
        self.lines(conn)
    }

    fn lines(&mut self, conn: ConnId) -> Vec<String> {
        let mut bytes = Vec::new();
        while let Some(part) = self.server.outgoing(conn).and_then(ovid_server::server::OutQueue::front) {
            bytes.extend_from_slice(&part);
            self.server.wrote(conn, part.len(), self.now);
        }
        String::from_utf8(bytes).expect("UTF-8").lines().map(str::to_owned).collect()
    }

    fn turn(&mut self) {
        self.now = self.now + Duration::from_millis(1);
        self.server.timeout(self.now);
    }

    fn reload(&mut self, configuration: &str) -> String {
        let control = self.server.accepted(PortKind::Masters, self.now);
        self.ask(control, &format!("reload {}", read(configuration).to_line())).concat()
    }

    /// The log that the box most recently asked to open.
    fn log(&mut self) -> LogId {
        let actions = std::iter::from_fn(|| self.server.next_action());
        let opened = actions.filter_map(|action| match action {
            Action::OpenStore { log, .. } => Some(log),
            _ => None,
        });
        opened.last().expect("a log is wanted")
    }
}

/// A configuration in which agent `a` with this version sends to `b` on the same box.
fn pair(version: u32, b_attrs: &str) -> String {
    format!(
        r#"{{
            "a": {{"type": "relay", "box": "127.0.0.1:3000", "attrs": {{"version": {version}}}, "routes": {{"to": {{"b": 1}}}}}},
            "b": {{"type": "relay", "box": "127.0.0.1:3000", "attrs": {{{b_attrs}}}, "routes": {{"to": {{"a": 1}}}}}}
        }}"#
    )
}

#[test]
fn the_body_of_an_http_request_is_not_executed() {
    let mut single = SingleBox::new(&pair(1, ""));
    let conn = single.server.accepted(PortKind::Masters, single.now);
    let request = "POST / HTTP/1.1\r\nHost: localhost\r\n\r\nattach a";
    assert_eq!(single.ask(conn, request), ["error this port does not speak HTTP"]);
    assert!(single.ask(conn, "status").is_empty());
}

#[test]
fn pending_requests_are_answered_when_their_agent_is_removed() {
    let mut host = SingleBox::new(&pair(1, ""));
    let session = host.session("a");
    assert!(host.ask(session, "later\ncount").is_empty(), "answers keep the order of the commands");
    host.reload(&pair(2, ""));
    assert_eq!(host.lines(session), ["error agent a was restarted before it replied", "0 lines", "up"]);
    assert!(host.ask(session, "later").is_empty());
    host.reload("{}");
    assert_eq!(host.lines(session), ["error agent a was removed from this box before it replied"]);
    assert_eq!(host.ask(session, "count"), ["error agent a is no longer on this box"]);
}

#[test]
fn messages_of_a_restarted_agent_do_not_arrive_after_its_restart() {
    let mut host = SingleBox::new(&pair(1, ""));
    let (a, b) = (host.session("a"), host.session("b"));
    // Send more messages than the box delivers in one turn of its event loop.
    host.ask(a, &"x\n".repeat(6000));
    host.reload(&pair(2, ""));
    for _ in 0..4 {
        host.turn();
    }
    let seen = host.lines(b);
    let down = seen.iter().position(|line| line == "down: removed").expect("it went down");
    assert_eq!(seen[down..], ["down: removed", "up"]);
}

#[test]
fn an_agent_gets_its_start_before_any_other_input() {
    let waiting = r#""log": "local", "restless": true"#;
    let mut host = SingleBox::new(&pair(1, waiting));
    let (a, b) = (host.session("a"), host.session("b"));
    let log = host.log();
    let rerouted = pair(1, waiting).replace(r#"{"a": 1}"#, r#"{"a": 2}"#);
    assert_eq!(host.reload(&rerouted), "reloaded added= removed= rerouted=b restarted=");
    host.ask(a, "too early");
    host.turn();
    let control = host.server.accepted(PortKind::Masters, host.now);
    assert!(host.ask(control, "status").concat().contains(r#""frames_dropped":1"#));
    let recovered = Recovered { first: Index(1), ..Recovered::default() };
    host.server.store_recovered(log, &recovered, host.now);
    assert_eq!(host.lines(b), ["routes: to", "up"]);
}

#[test]
fn sessions_are_paused_while_their_box_is_overloaded() {
    let mut host = SingleBox::new(&pair(1, ""));
    let a = host.session("a");
    let control = host.server.accepted(PortKind::Masters, host.now);
    assert!(host.server.may_read(a, host.now));
    host.ask(a, &"x\n".repeat(32_000));
    assert!(!host.server.may_read(a, host.now));
    assert!(
        host.server.may_read(control, host.now),
        "control sessions are never paused, since they may have to stop the box"
    );
    for _ in 0..8 {
        host.turn();
    }
    assert!(host.server.may_read(a, host.now));
}

#[test]
fn agents_are_notified_when_another_one_has_moved() {
    let relay = |id: &str, on: u16, routes: &str| {
        format!(r#""{id}": {{"type": "relay", "box": "{}", "routes": {{{routes}}}}}"#, address(on))
    };
    let moved_to = |on: u16| {
        let fixed = [relay("r0", 0, r#""to": {"m": 7}"#), relay("k1", 1, ""), relay("k2", 2, "")];
        format!("{{{}, {}}}", fixed.join(", "), relay("m", on, ""))
    };
    let mut world = World::of_machines(3, 14);
    for id in 0..3 {
        start(&mut world, id, &moved_to(1));
    }
    world.run_ms(300);
    let session = attach(&mut world, 0, "r0");
    for (on, agent) in [(2, "m"), (0, "m"), (1, "m")] {
        let line = format!("reload {}", read(&moved_to(on)).to_line());
        for id in [on, (on + 1) % 3, (on + 2) % 3] {
            assert!(world.ask(id, &line).starts_with("reloaded "));
        }
        assert_eq!(lines(&mut world, session), ["down: removed", "up"], "now on box {on}");
        let there = attach(&mut world, on, agent);
        world.send(session, b"hello\n");
        assert_eq!(lines(&mut world, there), ["port 7: hello"]);
    }
    assert_eq!(status(&mut world, 0).frames_dropped, 0);
}

#[test]
fn a_box_that_is_configured_again_is_reconnected() {
    let mut world = World::of_machines(2, 15);
    let both = relays(&[0, 1]);
    start(&mut world, 0, &both);
    start(&mut world, 1, &both);
    world.run_ms(300);
    let session = attach(&mut world, 0, "r0");
    let alone = format!(r#"{{"r0": {{"type": "relay", "box": "{}"}}}}"#, address(0));
    world.ask(0, &format!("reload {}", read(&alone).to_line()));
    assert_eq!(lines(&mut world, session), ["down: removed", "routes: "]);
    world.ask(0, &format!("reload {}", read(&both).to_line()));
    // The other box was rejected, and takes up to a second to dial again.
    world.run_ms(1500);
    assert_eq!(lines(&mut world, session), ["routes: to", "up"]);
}
