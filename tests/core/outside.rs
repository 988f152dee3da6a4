//! Tests connections between agents and external programs. The test acts as the host of the box, and splits
//! the byte streams at arbitrary positions.

pub(crate) mod doorkeeper;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid::agent::{DRAINED_BYTES, Done, QUEUE_BYTES_MAX, Registry};
use ovid::rng::Rng;
use ovid::server::{PortKind, Server};
use ovid::time::Time;
use ovid_server::server::{Action, BoxStatus, ConnId, ListenerId, WorkId};
use proptest::prelude::*;

use self::doorkeeper::{Doorkeeper, frame};
use crate::core::boxes::box_with;

/// The port for connections, which is the first one that the box opens.
const PORT: ListenerId = ListenerId(1);

/// A box with the agent [`Doorkeeper`], a session with that agent, and the actions that the box has
/// requested.
struct Host {
    server: Server,
    session: ConnId,
    now: Time,
    actions: Vec<Action>,
}

impl Host {
    fn new() -> Self {
        let registry = Registry::builtin().with::<Doorkeeper>("doorkeeper");
        let mut server = box_with(0, &configuration(1), registry, Time::ZERO);
        let session = server.accepted(PortKind::Masters, Time::ZERO);
        let mut host = Self { server, session, now: Time::ZERO, actions: Vec::new() };
        host.server.received(session, b"attach keeper\n", host.now);
        assert_eq!(host.output(), ["attached keeper"]);
        host
    }

    /// A box with both ports open.
    fn open() -> Self {
        let mut host = Self::new();
        for listener in host.asked_to_listen() {
            host.server.listening(listener, address(4000), host.now);
        }
        assert_eq!(host.output(), ["listening 1 127.0.0.1:4000 v1", "listening 2 127.0.0.1:4000 v1"]);
        host
    }

    fn take_actions(&mut self) -> Vec<Action> {
        self.actions.extend(std::iter::from_fn(|| self.server.next_action()));
        std::mem::take(&mut self.actions)
    }

    fn asked_to_listen(&mut self) -> Vec<ListenerId> {
        let listen = |action: &Action| match action {
            Action::Listen { listener, .. } => Some(*listener),
            _ => None,
        };
        self.take_actions().iter().filter_map(listen).collect()
    }

    /// The output of the agent since the last call.
    fn output(&mut self) -> Vec<String> {
        String::from_utf8(self.sent(self.session)).expect("UTF-8").lines().map(str::to_owned).collect()
    }

    /// Takes all bytes in the send queue of a connection.
    fn sent(&mut self, conn: ConnId) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(part) = self.server.outgoing(conn).and_then(ovid_server::server::OutQueue::front) {
            bytes.extend_from_slice(&part);
            self.server.wrote(conn, part.len(), self.now);
        }
        bytes
    }

    fn command(&mut self, line: &str) {
        self.server.received(self.session, format!("{line}\n").as_bytes(), self.now);
    }

    fn reload(&mut self, configuration: &str) {
        let registry = Registry::builtin().with::<Doorkeeper>("doorkeeper");
        let configuration = crate::core::boxes::read_with(configuration, &registry);
        let control = self.server.accepted(PortKind::Masters, self.now);
        let line = format!("reload {}\n", configuration.to_line());
        self.server.received(control, line.as_bytes(), self.now);
        assert!(String::from_utf8(self.sent(control)).expect("UTF-8").starts_with("reloaded"));
    }

    /// Connects a client to the agent's stream port.
    fn client(&mut self) -> ConnId {
        let conn = self.server.accepted_for_agent(PORT, address(9), self.now).expect("there is room");
        assert_eq!(self.output(), ["opened accepted 1 127.0.0.1:9"]);
        assert_eq!(self.sent(conn), frame("welcome"));
        conn
    }

    fn after(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
        self.server.timeout(self.now);
    }

    fn status(&mut self) -> BoxStatus {
        let control = self.server.accepted(PortKind::Masters, self.now);
        self.server.received(control, b"status\n", self.now);
        let status = serde_json::from_slice(&self.sent(control)).expect("a status");
        self.server.failed(control, "gone", self.now);
        status
    }
}

fn configuration(version: u64) -> String {
    format!(
        r#"{{"keeper": {{"type": "doorkeeper", "box": "127.0.0.1:3000", "attrs": {{"version": {version}}}}}}}"#
    )
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

proptest! {
    #[test]
    fn an_agent_gets_the_same_frames_however_the_stream_is_split(
        texts in proptest::collection::vec("[a-z]{0,30}", 1..20),
        seed: u64,
    ) {
        let mut host = Host::open();
        let conn = host.client();
        let stream: Vec<u8> = texts.iter().flat_map(|text| frame(text)).collect();
        let (mut rng, mut rest) = (Rng::new(seed), stream.as_slice());
        while !rest.is_empty() {
            let (read, after) = rest.split_at(1 + rng.index(rest.len().min(50)));
            host.server.received(conn, read, host.now);
            rest = after;
        }
        // Each frame is echoed, however the stream was split into reads. The comparison stops at the first
        // text that is a command, such as "bye", which closes the connection.
        let texts: Vec<String> = texts.into_iter().take_while(|text| text != "bye" && text != "flood" && text != "block").collect();
        let answers: Vec<u8> = texts.iter().flat_map(|text| frame(text)).collect();
        prop_assert!(host.sent(conn).starts_with(&answers));
        let output: Vec<String> = texts.iter().map(|text| format!("frame {text}")).collect();
        prop_assert!(host.output().starts_with(&output));
    }
}

#[test]
fn a_connection_with_new_output_is_reported_once_per_turn() {
    let mut host = Host::open();
    let conn = host.client();
    assert_eq!(host.server.next_touched_outside(), Some(conn), "the welcome");
    for text in ["one", "two", "three"] {
        host.server.received(conn, &frame(text), host.now);
    }
    assert_eq!(host.server.touched_outside(), 1);
    assert_eq!(host.server.next_touched_outside(), Some(conn));
    assert_eq!(host.server.next_touched_outside(), None);
    host.server.received(conn, &frame("four"), host.now);
    assert_eq!(host.server.next_touched_outside(), Some(conn));
}

#[test]
fn a_port_that_cannot_be_opened_is_reported_and_can_be_retried() {
    let mut host = Host::new();
    let entrances = host.asked_to_listen();
    host.server.not_listening(entrances[0], "in use", host.now);
    assert_eq!(host.output(), ["not listening 1 in use"]);
    host.command("again");
    let again = host.asked_to_listen();
    assert_eq!(again.len(), 1);
    host.command("again");
    assert_eq!(host.output(), ["not listening 1 this agent already has a port with that id"]);
    host.command("shut");
    assert_eq!(host.take_actions(), [Action::Shut(again[0])]);
    host.server.listening(again[0], address(4000), host.now);
    assert!(host.output().is_empty(), "it is already closed");
    assert_eq!(host.server.accepted_for_agent(again[0], address(9), host.now), None);
}

#[test]
fn a_frame_that_is_too_long_ends_its_connection_and_no_other() {
    let mut host = Host::open();
    let (rude, other) = (host.client(), host.client());
    let mut bytes = frame("before").to_vec();
    bytes.extend_from_slice(&[0, 0, 0, 101]);
    host.server.received(rude, &bytes, host.now);
    assert_eq!(host.output(), ["frame before", "101 bytes, more than 100", "closed broken"]);
    assert_eq!(host.take_actions(), [Action::Close(rude)]);
    host.server.received(rude, &frame("after"), host.now);
    host.server.ended(rude, host.now);
    assert!(host.output().is_empty());
    host.server.received(other, &frame("hello"), host.now);
    assert_eq!(host.output(), ["frame hello"]);
}

#[test]
fn a_client_that_closes_its_sending_side_still_gets_its_answers() {
    let mut host = Host::open();
    let conn = host.client();
    host.server.received(conn, &frame("question"), host.now);
    host.server.received(conn, &frame("half")[..5], host.now);
    host.server.ended(conn, host.now);
    assert_eq!(host.output(), ["frame question", "closed closed"]);
    assert!(host.take_actions().is_empty(), "not before it is sent");
    assert_eq!(host.sent(conn), frame("question"));
    assert_eq!(host.take_actions(), [Action::Close(conn)]);
    assert!(host.output().is_empty());
}

#[test]
fn a_reset_is_reported_once() {
    let mut host = Host::open();
    let conn = host.client();
    host.server.received(conn, &frame("hello"), host.now);
    host.server.failed(conn, "reset", host.now);
    assert_eq!(host.output(), ["frame hello", "closed broken"]);
    host.server.failed(conn, "reset", host.now);
    host.after(60);
    assert!(host.output().is_empty());
    assert!(host.sent(conn).is_empty());
}

#[test]
fn closing_a_connection_sends_the_queue_first_and_ignores_further_input() {
    let mut host = Host::open();
    let conn = host.client();
    host.server.received(conn, &[frame("one"), frame("bye")].concat(), host.now);
    host.server.received(conn, &frame("late"), host.now);
    assert_eq!(host.output(), ["frame one", "frame bye"]);
    assert_eq!(host.sent(conn), frame("one"));
    assert_eq!(host.output(), ["closed closed"]);
    assert_eq!(host.take_actions(), [Action::Finish(conn)], "so that the client can read everything");
    host.server.received(conn, &frame("later"), host.now);
    host.server.ended(conn, host.now);
    assert_eq!(host.take_actions(), [Action::Close(conn)]);
    assert!(host.output().is_empty());

    // With an empty queue, the connection is shut down immediately, and closed after a timeout if the client
    // does not react.
    let conn = host.client();
    host.server.received(conn, &frame("bye"), host.now);
    assert_eq!(host.output(), ["frame bye", "closed closed"]);
    assert_eq!(host.take_actions(), [Action::Finish(conn)]);
    host.after(3);
    assert_eq!(host.take_actions(), [Action::Close(conn)]);

    // A client that does not read is disconnected after a timeout.
    let conn = host.client();
    host.server.received(conn, &[frame("one"), frame("bye")].concat(), host.now);
    host.after(11);
    assert_eq!(host.take_actions(), [Action::Close(conn)]);
    assert_eq!(host.output(), ["frame one", "frame bye", "closed broken"]);
}

#[test]
fn a_client_that_does_not_read_is_paused_and_finally_dropped() {
    let mut host = Host::open();
    let (lazy, other) = (host.client(), host.client());
    host.server.received(lazy, &frame("flood 1023"), host.now);
    assert!(host.server.may_read(lazy, host.now));
    host.server.received(lazy, &frame("flood 2"), host.now);
    assert!(!host.server.may_read(lazy, host.now));
    assert!(host.server.may_read(other, host.now));
    host.server.received(lazy, &frame(&format!("block {}", QUEUE_BYTES_MAX - (2 << 20))), host.now);
    assert!(host.take_actions().is_empty(), "there is room");
    host.server.received(lazy, &frame("flood 1024"), host.now);
    assert_eq!(host.take_actions(), [Action::Close(lazy)]);
    let output = host.output();
    assert_eq!(output.last().map(String::as_str), Some("closed queue full"));
    assert_eq!(output.len(), 5, "the end is reported once: {output:?}");
}

#[test]
fn an_agent_is_notified_when_a_long_or_blocked_queue_is_drained() {
    let mut host = Host::open();
    let conn = host.client();
    host.server.received(conn, &frame("flood 60"), host.now);
    host.sent(conn);
    assert_eq!(host.output(), ["frame flood 60"], "too little data for a notification");
    host.server.received(conn, &frame("flood 8"), host.now);
    let waiting = host.server.outgoing(conn).expect("it is there").bytes();
    host.server.wrote(conn, waiting - 1, host.now);
    assert_eq!(host.output(), ["frame flood 8"], "not before the last byte");
    host.server.wrote(conn, 1, host.now);
    assert_eq!(host.output(), ["drained"], "{DRAINED_BYTES} since the beginning");
    host.server.received(conn, &frame("little"), host.now);
    host.server.write_blocked(conn);
    host.sent(conn);
    assert_eq!(host.output(), ["frame little", "drained"]);
}

#[test]
fn the_result_of_a_dial_is_reported_once() {
    let mut host = Host::open();
    for (end, expected) in [
        ("succeeds", "opened dialled 7 10.0.0.1:80"),
        ("fails", "unreachable 7 refused"),
        ("takes too long", "unreachable 7 the peer did not respond in time"),
    ] {
        host.command("dial");
        let actions = host.take_actions();
        let [Action::Call { conn, tls: false, .. }] = actions[..] else { panic!("{actions:?}") };
        match end {
            "succeeds" => host.server.connected(conn, host.now),
            "fails" => host.server.failed(conn, "refused", host.now),
            _ => host.after(6),
        }
        assert_eq!(host.output(), [expected]);
        if end == "succeeds" {
            host.server.received(conn, &frame("flood 2000"), host.now);
            assert!(host.server.may_read(conn, host.now), "otherwise two hosts could block each other");
            assert_eq!(host.status().agents[0].dialled, 1);
            host.server.failed(conn, "broken", host.now);
            host.output();
        } else if end == "takes too long" {
            assert_eq!(host.take_actions(), [Action::Close(conn)]);
            host.server.connected(conn, host.now);
            assert!(host.output().is_empty());
        }
    }
}

#[test]
fn an_encrypted_connection_is_reported_after_its_handshake() {
    let mut host = Host::open();
    host.command("encrypt");
    let port = host.asked_to_listen()[0];
    host.server.listening(port, address(4001), host.now);
    assert_eq!(host.output(), ["listening 3 127.0.0.1:4001 v1"]);
    let accept =
        |host: &mut Host| host.server.accepted_for_agent(port, address(9), host.now).expect("there is room");
    let (good, broken, silent) = (accept(&mut host), accept(&mut host), accept(&mut host));
    assert!(host.output().is_empty());
    assert_eq!(host.status().agents[0].ports[2].connections, 0);
    host.server.agreed(good, host.now);
    host.server.agreed(good, host.now);
    assert_eq!(host.output(), ["opened accepted 3 127.0.0.1:9"]);
    host.server.failed(broken, "no TLS", host.now);
    host.after(4);
    assert!(host.take_actions().is_empty());
    host.after(1);
    assert_eq!(host.take_actions(), [Action::Close(silent)]);
    host.server.agreed(silent, host.now);
    assert!(host.output().is_empty(), "it was never open");
    host.after(60);
    host.server.received(good, &frame("hello"), host.now);
    assert_eq!(host.output(), ["frame hello"]);
}

#[test]
fn the_queues_of_all_connections_are_bounded_and_the_longest_is_dropped_first() {
    let mut host = Host::open();
    let conns: Vec<ConnId> = (0..4).map(|_| host.client()).collect();
    // The limit is 32 MiB for a host with eight connections. No client reads.
    for (conn, mib) in conns.iter().zip([9, 11, 10]) {
        host.server.received(*conn, &frame(&format!("block {}", mib << 20)), host.now);
    }
    assert!(host.output().iter().all(|line| line.starts_with("frame block")));
    assert!(host.take_actions().is_empty());
    host.server.received(conns[3], &frame(&format!("block {}", 3 << 20)), host.now);
    assert_eq!(host.output(), ["frame block 3145728", "closed queue full"]);
    assert_eq!(host.take_actions(), [Action::Close(conns[1])]);
    // Closed connections and sent bytes no longer count.
    host.server.received(conns[3], &frame(&format!("block {}", 7 << 20)), host.now);
    assert_eq!(host.output(), ["frame block 7340032"]);
    host.server.wrote(conns[0], 9 << 20, host.now);
    host.server.received(conns[3], &frame(&format!("block {}", 3 << 20)), host.now);
    assert!(host.take_actions().is_empty());
}

#[test]
fn the_number_of_connections_is_limited_and_reported() {
    let mut host = Host::open();
    let clients: Vec<ConnId> = (0..8).map(|_| host.client()).collect();
    assert_eq!(host.server.accepted_for_agent(PORT, address(9), host.now), None);
    host.command("dial");
    assert_eq!(host.output(), ["unreachable 7 too many connections"]);
    let status = host.status();
    let ports = &status.agents[0].ports;
    assert_eq!(
        (ports[0].connections, ports[0].carries.as_str(), ports[0].at),
        (8, "frames", Some(address(4000)))
    );
    assert_eq!((ports[1].connections, ports[1].carries.as_str()), (0, "datagrams"));
    assert_eq!(status.connections_refused, 2);
    host.server.ended(clients[3], host.now);
    assert_eq!(host.output(), ["closed closed"]);
    host.client();
}

#[test]
fn a_restarted_agent_has_no_ports_connections_or_pending_work() {
    let mut host = Host::open();
    let conn = host.client();
    host.server.received(conn, &frame("hello"), host.now);
    host.command("dial");
    host.command("hash");
    let actions = host.take_actions();
    let [Action::Call { conn: dialled, .. }, Action::Compute { id, .. }] = actions[..] else {
        panic!("{actions:?}")
    };
    host.output();
    host.reload(&configuration(2));
    let actions = host.take_actions();
    assert_eq!(
        actions[..4],
        [
            Action::Shut(ListenerId(1)),
            Action::Shut(ListenerId(2)),
            Action::Close(conn),
            Action::Close(dialled)
        ]
    );
    let [Action::Listen { listener, .. }, Action::Listen { .. }] = actions[4..] else {
        panic!("{actions:?}")
    };
    host.server.received(conn, &frame("late"), host.now);
    host.server.connected(dialled, host.now);
    host.server.computed(id, Done::Matches(true), host.now);
    assert!(host.output().is_empty(), "that belonged to the old agent");
    host.server.listening(listener, address(4000), host.now);
    assert_eq!(host.output(), ["listening 1 127.0.0.1:4000 v2"]);
    host.reload("{}");
    assert!(host.take_actions().contains(&Action::Shut(listener)));
}

#[test]
fn datagrams_are_received_and_sent_through_their_port() {
    let mut host = Host::open();
    let port = ListenerId(2);
    host.server.datagram(port, address(5), b"question", host.now);
    assert_eq!(host.output(), ["datagram 2 127.0.0.1:5"]);
    let bytes = Bytes::from_static(b"question");
    assert_eq!(host.take_actions(), [Action::Datagram { listener: port, to: address(5), bytes }]);
    assert_eq!(host.server.accepted_for_agent(port, address(5), host.now), None, "it accepts no connections");
}

#[test]
fn the_result_of_work_is_reported_with_the_agents_token() {
    let mut host = Host::open();
    host.command("hash");
    let actions = host.take_actions();
    let [Action::Compute { id, work }] = &actions[..] else { panic!("{actions:?}") };
    let (id, done) = (*id, ovid_agent::compute::compute(work));
    assert!(host.output().is_empty());
    host.server.computed(WorkId(id.0 + 1), done.clone(), host.now);
    host.server.computed(id, done, host.now);
    host.server.computed(id, Done::Matches(true), host.now);
    let output = host.output();
    assert!(output.len() == 1 && output[0].starts_with("computed 3: Hash("), "{output:?}");
}
