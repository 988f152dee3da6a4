//! Tests how a node registers with managers. In the original Herd, the predecessor of `ovid herd` from 2012,
//! a manager is a server that tracks which nodes follow each group.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, Opening, Why};

use super::control::Memory;
use crate::original::control::Node as _;
use crate::original::registration::{PERIOD, Registration, TOKEN};

struct Host {
    registration: Registration,
    node: Memory,
    conn: Conn,
    now: Time,
}

impl Host {
    /// A node that follows one group and has one manager.
    fn new() -> Self {
        let (managers, own) = (vec![([127, 0, 0, 1], 8338).into()], "127.0.0.2:14922".to_owned());
        let registration = Registration::new(Time::ZERO, managers, own, Rng::new(1));
        let mut node = Memory::default();
        node.follow("phalliday");
        Self { registration, node, conn: Conn(0), now: Time::ZERO }
    }

    /// Advances time to the registration's next deadline.
    fn wait(&mut self) {
        self.now = self.registration.deadline().expect("it has a manager");
        self.registration.timeout(self.now, &mut self.node);
    }

    fn event(&mut self, event: &NetworkEvent<'_>) {
        assert!(self.registration.network(self.now, event, &mut self.node), "{event:?}");
    }

    /// Acts as the manager for one connection: sends `answer`, closes the connection, and returns the node's
    /// request.
    fn request(&mut self, answer: &str) -> String {
        let Some(NetworkRequest::Connect { token: TOKEN, to, .. }) = self.registration.next_request() else {
            panic!("it does not connect")
        };
        self.conn.0 += 1;
        let conn = self.conn;
        self.event(&NetworkEvent::Opened { conn, by: Opening::Dialled(TOKEN), peer: to });
        let Some(NetworkRequest::Frames { bytes, .. }) = self.registration.next_request() else {
            panic!("it sends nothing")
        };
        let (first, second) = answer.as_bytes().split_at(answer.len() / 2);
        for bytes in [first, second] {
            self.event(&NetworkEvent::Bytes { conn, bytes });
        }
        self.event(&NetworkEvent::Closed { conn, why: Why::Closed });
        String::from_utf8(bytes.to_vec()).expect("ASCII")
    }
}

const PING: &str = r#"{"command": "ping", "data": {"groups": ["phalliday"], "ip": "127.0.0.2:14922"}}"#;
const INIT: &str = r#"{"command": "init", "data": {"groups": ["phalliday"]}}"#;

#[test]
fn a_node_registers_and_fetches_followers_every_5_s() {
    let mut host = Host::new();
    host.wait();
    assert_eq!(host.now, Time::ZERO + PERIOD);
    assert_eq!(host.request(""), format!("{PING}\n"));
    let answer =
        r#"{"data": {"groups": [{"phalliday": ["127.0.0.2:14922", "127.0.0.8:8338"]}]}, "command": "init"}"#;
    assert_eq!(host.request(answer), format!("{INIT}\n"));
    assert_eq!(host.registration.seeds(), ["127.0.0.8:8338"]);
    let both = ["127.0.0.2:14922", "127.0.0.8:8338"].map(str::to_owned).to_vec();
    assert_eq!(host.node.found, [("phalliday".to_owned(), both)]);
    host.wait();
    assert_eq!(host.now, Time::ZERO + PERIOD * 2);
    host.request("");
    // If the manager returns no followers, the node keeps the addresses that it already knows (its `seeds`).
    host.request(r#"{"data": {"groups": []}, "command": "init"}"#);
    assert_eq!(host.registration.seeds(), ["127.0.0.8:8338"]);
}

#[test]
fn an_unreachable_hung_or_malformed_manager_is_tolerated() {
    let mut host = Host::new();
    host.wait();
    assert!(matches!(host.registration.next_request(), Some(NetworkRequest::Connect { .. })));
    // Connecting needs no timer, because the server that runs the node reports whether the attempt
    // succeeded.
    assert_eq!(host.registration.deadline(), None, "the host reports the result");
    host.event(&NetworkEvent::Unreachable { token: TOKEN, why: "connection refused" });
    for answer in ["[]", "{", r#"{"data": {"groups": {"a": 1}}}"#, r#"{"data": {"groups": [5, {"a": [5]}]}}"#]
    {
        host.request(answer);
        host.wait();
        host.request(answer);
    }
    assert_eq!(host.registration.seeds(), [""; 0]);
    assert!(matches!(host.registration.next_request(), Some(NetworkRequest::Connect { .. })));
    let (conn, to) = (Conn(99), ([127, 0, 0, 1], 8338).into());
    host.event(&NetworkEvent::Opened { conn, by: Opening::Dialled(TOKEN), peer: to });
    host.registration.next_request();
    let before = host.now;
    host.wait();
    assert_eq!(host.now, before + Duration::from_secs(10));
    assert_eq!(host.registration.next_request(), Some(NetworkRequest::HangUp { conn }));
}
