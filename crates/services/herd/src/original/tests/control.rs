//! Tests each request that clients of the original Herd (2012) can send to a node's control port.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, Opening, Why};

use super::wire::PORT;
use crate::original::control::{Control, Node};

/// An in-memory node without peers.
#[derive(Debug, Default)]
pub(super) struct Memory {
    pub(super) messages: SortedMap<String, Option<String>>,
    pub(super) found: Vec<(String, Vec<String>)>,
}

impl Node for Memory {
    fn follow(&mut self, group: &str) -> bool {
        self.messages.entry(group.to_owned()).or_default();
        true
    }

    fn unfollow(&mut self, group: &str) -> bool {
        self.messages.remove(group).is_some()
    }

    fn groups(&self) -> Vec<String> {
        self.messages.keys().cloned().collect()
    }

    fn latest(&self, group: &str) -> Option<String> {
        self.messages.get(group)?.clone()
    }

    fn say(&mut self, group: &str, text: &str) -> bool {
        self.messages.insert(group.to_owned(), Some(text.to_owned()));
        true
    }

    fn seeds(&self) -> Vec<String> {
        vec!["127.0.0.3:14922".to_owned(), "127.0.0.4:14922".to_owned()]
    }

    fn found(&mut self, group: &str, addresses: &[String]) {
        self.found.push((group.to_owned(), addresses.to_vec()));
    }
}

#[derive(Debug)]
struct Host {
    control: Control,
    node: Memory,
    conn: Conn,
    now: Time,
}

impl Host {
    fn new() -> Self {
        let mut control = Control::new(PORT, ([127, 0, 0, 2], 8888).into());
        assert!(matches!(control.next_request(), Some(NetworkRequest::Listen { port: PORT, .. })));
        Self { control, node: Memory::default(), conn: Conn(0), now: Time::ZERO }
    }

    fn event(&mut self, event: &NetworkEvent<'_>) {
        let seeds = ["127.0.0.8:8338".to_owned(), "127.0.0.3:14922".to_owned()];
        assert!(self.control.network(self.now, event, &mut self.node, &seeds), "{event:?}");
    }

    fn connect(&mut self) {
        self.conn.0 += 1;
        let (by, peer) = (Opening::Accepted(PORT), ([127, 0, 0, 1], 9).into());
        self.event(&NetworkEvent::Opened { conn: self.conn, by, peer });
    }

    fn send(&mut self, bytes: &str) {
        self.event(&NetworkEvent::Bytes { conn: self.conn, bytes: bytes.as_bytes() });
    }

    /// The bytes that the client receives, and whether the connection is then closed.
    fn received(&mut self) -> (String, bool) {
        let (mut received, mut has_ended) = (Vec::new(), false);
        while let Some(request) = self.control.next_request() {
            match request {
                NetworkRequest::Frames { conn, bytes } if conn == self.conn => received.extend(bytes),
                NetworkRequest::HangUp { conn } if conn == self.conn => has_ended = true,
                other => panic!("{other:?}"),
            }
        }
        (String::from_utf8(received).expect("ASCII"), has_ended)
    }

    /// Sends a request on a new connection and returns the response.
    fn ask(&mut self, request: &str) -> String {
        self.connect();
        self.send(&format!("{request}\n\n"));
        let (answer, has_ended) = self.received();
        assert_eq!(has_ended, answer.is_empty(), "the node closes a connection only if it has no response");
        if answer.is_empty() { answer } else { answer.strip_suffix("\n\n").expect("its end").to_owned() }
    }
}

#[test]
fn the_control_port_answers_as_the_original() {
    let mut host = Host::new();
    for (request, answer) in [
        (r#"{"get_local_data": "phalliday"}"#, r#"{"get_local_data": null}"#),
        (r#"{"update_local_data": "phalliday<===>hello"}"#, ""),
        (r#"{"remove_group": "phalliday"}"#, r#"{"remove_group": false}"#),
        (r#"{"add_group": "phalliday"}"#, r#"{"add_group": true}"#),
        (r#"{"add_group": "phalliday"}"#, r#"{"add_group": true}"#),
        (r#"{"get_local_data": "phalliday"}"#, r#"{"get_local_data": null}"#),
        (r#"{"update_local_data": "phalliday<===>What now?"}"#, r#"{"update_local_data": true}"#),
        (r#"{"get_local_data": "phalliday"}"#, r#"{"get_local_data": "What now?"}"#),
        (r#"{"update_local_data": "phalliday<===>Grüße"}"#, r#"{"update_local_data": true}"#),
        (r#"{"get_local_data": "phalliday"}"#, r#"{"get_local_data": "Gr\u00fc\u00dfe"}"#),
        (r#"{"update_local_data": "phalliday<===>"}"#, r#"{"update_local_data": true}"#),
        (r#"{"get_local_data": "phalliday"}"#, r#"{"get_local_data": ""}"#),
        (r#"{"update_local_data": "phalliday<===>a<===>b"}"#, ""),
        (r#"{"update_local_data": "phalliday"}"#, ""),
        (
            r#"{"get_seeds": null}"#,
            r#"{"get_seeds": ["127.0.0.8:8338", "127.0.0.3:14922", "127.0.0.4:14922"]}"#,
        ),
        (r#"{"remove_group": "phalliday"}"#, r#"{"remove_group": true}"#),
        (r#"{"get_local_data": "phalliday"}"#, r#"{"get_local_data": null}"#),
        // Unknown requests, and values that are not strings.
        (r#"{"hello": 1}"#, r#"{"null": null}"#),
        ("{}", r#"{"null": null}"#),
        (r#"{"get_local_data": null}"#, r#"{"get_local_data": null}"#),
        (r#"{"remove_group": 5}"#, r#"{"remove_group": false}"#),
        (r#"{"update_local_data": 5}"#, ""),
        ("[]", ""),
        ("5", ""),
        ("hello", ""),
        ("", ""),
    ] {
        assert_eq!(host.ask(request), answer, "{request}");
    }
}

#[test]
fn a_request_ends_with_an_empty_line_and_the_rest_is_ignored() {
    let mut host = Host::new();
    host.connect();
    for part in ["{\"add_group\":\n", "\r\n", "\"g\"}\r\n\r\n"] {
        host.send(part);
        assert_eq!(host.received(), (String::new(), false), "{part:?}");
    }
    host.send("\n{\"add_group\": \"h\"}\n\n");
    assert_eq!(host.received(), ("{\"add_group\": true}\n\n".to_owned(), false));
    host.send("{\"add_group\": \"h\"}\n\n");
    assert_eq!(host.received(), (String::new(), false));
    assert_eq!(host.node.groups(), ["g"]);
    host.event(&NetworkEvent::Closed { conn: host.conn, why: Why::Closed });
}

#[test]
fn a_client_without_a_request_or_with_an_endless_one_is_dropped() {
    let mut host = Host::new();
    host.connect();
    host.now = host.now + Duration::from_secs(9);
    host.control.timeout(host.now);
    assert_eq!(host.received(), (String::new(), false));
    host.now = host.control.deadline().expect("it waits");
    host.control.timeout(host.now);
    assert_eq!(host.received(), (String::new(), true));
    host.connect();
    (0..70).for_each(|_| host.send(&"x".repeat(1_000)));
    assert_eq!(host.received(), (String::new(), true));
}
