//! Tests managers in the simulator: each request that they accept, and what survives a crash. In the protocol
//! of the original Herd (2012), a manager is a server that tracks which nodes follow each group.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Attrs, Configure as _, Framing, NetworkRequest, Opening, Peer, Setup, Stream};
use ovid_sim::{Carrier, OutsideEvent, Settings, World};
use serde_json::json;

use crate::dht::keys::Scheme;
use crate::original::HerdManager;

const ONE: Peer = Peer(0);
const TWO: Peer = Peer(1);
const SECOND: Duration = Duration::from_secs(1);

struct Managers {
    world: World<HerdManager>,
    connected: u64,
}

/// Creates a manager. Every manager except `ONE` uses `ONE` as its bootstrap node.
fn manager(peer: Peer, seed: u64) -> HerdManager {
    let number = peer.0 + 1;
    let join = if peer == ONE { vec![] } else { vec!["10.0.0.1:8339"] };
    let attrs = json!({ "at": format!("10.0.0.{number}:8338"), "join": join });
    let attrs = Attrs(attrs.as_object().expect("an object").clone());
    let mut setup = Setup::new("manager", &attrs, &[], seed).begun_at_unix_ms(1_700_000_000_000);
    let mut manager = HerdManager::configure(&mut setup).expect("valid attributes");
    manager.keys = (Scheme::StandIn, 0);
    manager
}

impl Managers {
    fn new(count: u32) -> Self {
        let mut managers = Self { world: World::new(Settings::new(1, Carrier::Stream)), connected: 0 };
        (0..count).for_each(|_| managers.add());
        managers.wait(SECOND * 8);
        managers
    }

    fn add(&mut self) {
        let peer = Peer(u32::try_from(self.world.peers().count()).expect("few"));
        self.world.add(manager(peer, u64::from(peer.0)));
    }

    fn wait(&mut self, time: Duration) {
        self.world.run_until(self.world.now() + time);
        assert_eq!(self.world.wrong(), None);
    }

    /// Sends a request and returns all that the manager sends before it closes the connection.
    fn ask(&mut self, manager: Peer, request: &str) -> String {
        self.connected += 1;
        let (token, to) = (self.connected, (self.world.address(manager), 8338).into());
        let stream = Stream { framing: Framing::Raw, tls: false };
        self.world.forget_happened();
        self.world.outside(NetworkRequest::Connect { token, to, stream });
        let (limit, mut answer) = (self.world.now() + SECOND * 10, Vec::new());
        loop {
            assert!(self.world.step(limit), "the connection was not closed within 10 s: {request:?}");
            for event in self.world.take_happened().outside {
                match event {
                    OutsideEvent::Opened { conn, by: Opening::Dialled(by), .. } if by == token => {
                        let bytes = format!("{request}\n").into();
                        self.world.outside(NetworkRequest::Frames { conn, bytes });
                    }
                    OutsideEvent::Received { bytes, .. } => answer.extend(bytes),
                    OutsideEvent::Closed { .. } => return String::from_utf8(answer).expect("ASCII"),
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    fn ping(&mut self, manager: Peer, address: &str, groups: &[&str]) {
        let request = json!({ "command": "ping", "data": { "ip": address, "groups": groups } });
        let before = self.world.now();
        assert_eq!(self.ask(manager, &request.to_string()), "");
        assert!(self.world.now().since(before) < SECOND, "the registration is published quickly");
    }

    fn groups(&mut self, manager: Peer) -> String {
        let answer = self.ask(manager, r#"{"command": "groups", "data": null}"#);
        let inner = answer.strip_prefix(r#"{"command": "groups", "data": {"groups": "#);
        inner.and_then(|inner| inner.strip_suffix("}}")).expect("groups").to_owned()
    }

    fn init(&mut self, manager: Peer, groups: &[&str]) -> String {
        let request = json!({ "command": "init", "data": { "groups": groups } });
        let answer = self.ask(manager, &request.to_string());
        let inner = answer.strip_prefix(r#"{"command": "init", "data": {"groups": "#);
        inner.and_then(|inner| inner.strip_suffix("}}")).expect("groups").to_owned()
    }
}

#[test]
fn scenario_1_there_are_no_groups_until_nodes_register() {
    let mut managers = Managers::new(2);
    assert_eq!(managers.groups(ONE), "null");
    managers.ping(ONE, "127.0.0.3:14922", &["drizzt51", "phalliday"]);
    managers.ping(ONE, "127.0.0.2:14922", &["phalliday"]);
    assert_eq!(managers.groups(ONE), r#"["drizzt51", "phalliday"]"#);
    assert_eq!(managers.groups(TWO), r#"["drizzt51", "phalliday"]"#);
}

#[test]
fn scenario_2_a_group_registered_with_one_manager_is_known_to_the_other() {
    let mut managers = Managers::new(2);
    managers.ping(TWO, "127.0.0.8:8338", &["phalliday"]);
    assert_eq!(managers.groups(ONE), r#"["phalliday"]"#);
    managers.ping(ONE, "127.0.0.2:14922", &["phalliday"]);
    let both = r#"[{"phalliday": ["127.0.0.8:8338", "127.0.0.2:14922"]}]"#;
    assert_eq!([managers.init(ONE, &["phalliday"]), managers.init(TWO, &["phalliday"])], [both; 2]);
}

#[test]
fn scenario_4_a_manager_that_joins_late_still_answers_when_the_first_one_is_dead() {
    let mut managers = Managers::new(1);
    managers.ping(ONE, "127.0.0.2:8338", &["phalliday"]);
    managers.add();
    managers.wait(SECOND * 10);
    let expected = r#"[{"phalliday": ["127.0.0.2:8338"]}]"#;
    assert_eq!(managers.init(TWO, &["phalliday"]), expected);
    managers.world.crash(ONE);
    assert_eq!(managers.init(TWO, &["phalliday"]), expected);
    managers.wait(SECOND * 8);
    assert_eq!(managers.init(TWO, &["phalliday"]), expected);
    assert_eq!(managers.groups(TWO), r#"["phalliday"]"#);
}

#[test]
fn a_manager_that_dies_right_after_a_ping_loses_nothing() {
    let mut managers = Managers::new(3);
    for number in 0..10 {
        managers.ping(TWO, &format!("127.0.0.{number}:14922"), &["phalliday", "drizzt51"]);
    }
    managers.world.crash(TWO);
    let addresses: Vec<String> = (0..10).map(|number| format!(r#""127.0.0.{number}:14922""#)).collect();
    let expected = format!(r#"[{{"phalliday": [{}]}}]"#, addresses.join(", "));
    for other in [ONE, Peer(2)] {
        assert_eq!(managers.init(other, &["phalliday"]), expected);
        assert_eq!(managers.groups(other), r#"["phalliday", "drizzt51"]"#);
    }
    // The manager restarts without state and learns everything from the others.
    managers.world.restart(TWO, manager(TWO, 77));
    assert_eq!(managers.init(TWO, &["phalliday"]), expected);
}

#[test]
fn an_address_lives_for_20_s_after_a_ping_and_vanishes_later() {
    let mut managers = Managers::new(2);
    managers.ping(ONE, "127.0.0.2:14922", &["phalliday"]);
    managers.ping(TWO, "127.0.0.3:14922", &["phalliday"]);
    for _ in 0..10 {
        managers.wait(SECOND * 10);
        managers.ping(TWO, "127.0.0.3:14922", &["phalliday"]);
        if managers.world.now() < Time::ZERO + SECOND * 30 {
            assert!(managers.init(TWO, &["phalliday"]).contains("127.0.0.2:14922"));
        }
    }
    let expected = r#"[{"phalliday": ["127.0.0.3:14922"]}]"#;
    assert_eq!([managers.init(ONE, &["phalliday"]), managers.init(TWO, &["phalliday"])], [expected; 2]);
    managers.wait(SECOND * 100);
    assert_eq!([managers.init(ONE, &["phalliday"]), managers.groups(ONE)], ["[]", "null"]);
}

#[test]
fn a_manager_answers_as_the_original() {
    let mut managers = Managers::new(2);
    for (request, answer) in [
        (
            r#"{"command": "init", "data": {"groups": ["foo"]}}"#,
            r#"{"command": "init", "data": {"groups": []}}"#,
        ),
        (r#"{"data": {"groups": ["foo", "Ärger"], "ip": "127.0.0.1"}, "command": "ping"}"#, ""),
        (
            "{\"command\": \"groups\"}\r",
            r#"{"command": "groups", "data": {"groups": ["foo", "\u00c4rger"]}}"#,
        ),
        (
            r#"{"command": "init", "data": {"groups": ["\u00c4rger", "bar", "foo"]}}"#,
            r#"{"command": "init", "data": {"groups": [{"\u00c4rger": ["127.0.0.1"]}, {"foo": ["127.0.0.1"]}]}}"#,
        ),
        (
            r#"{"command": "managers", "data": null}"#,
            r#"{"command": "managers", "data": {"managers": ["10.0.0.1:8339", "10.0.0.2:8339"]}}"#,
        ),
        // Invalid requests close the connection.
        (r#"{"command": "hello"}"#, ""),
        (r#"{"command": "ping", "data": {"groups": ["bar"]}}"#, ""),
        (r#"{"command": "init"}"#, ""),
        (r#"{"command": "init", "data": {"groups": "foo"}}"#, ""),
        (r#"{"data": null}"#, ""),
        ("[]", ""),
        ("hello", ""),
        ("", ""),
        // Only the first line counts.
        (
            "{\"command\": \"managers\"}\n{\"command\": \"groups\"}",
            r#"{"command": "managers", "data": {"managers": ["10.0.0.1:8339", "10.0.0.2:8339"]}}"#,
        ),
    ] {
        assert_eq!(managers.ask(ONE, request), answer, "{request}");
    }
    assert_eq!(managers.groups(TWO), r#"["foo", "\u00c4rger"]"#);
}

#[test]
fn a_group_can_have_more_followers_than_fit_into_one_dht_value() {
    let mut managers = Managers::new(2);
    let addresses: Vec<String> = (0..100).map(|number| format!("127.0.0.{number}:14922")).collect();
    for address in &addresses {
        managers.ping(ONE, address, &["phalliday"]);
    }
    let expected = json!([{ "phalliday": addresses }]).to_string().replace(',', ", ").replace("\":", "\": ");
    assert_eq!(managers.init(TWO, &["phalliday"]), expected);
}
