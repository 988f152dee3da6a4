//! The seven scenarios of the 2012 Herd demonstration. The managers are real processes, and the test client
//! sends exactly the requests of the original clients.
//!
//! Each scenario uses the demonstration's addresses, .1 to .4, in its own loopback network.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::SocketAddr;

use ovid::agent::Registry;
use serde_json::Value;

use crate::server::agent_box::AgentBox;
use crate::server::boxes::Boxes;
use crate::support::{connect, loopback_network, wait_until};

/// Two managers, 1 and 4, and two nodes, 2 and 3.
struct Herd {
    network: [u8; 3],
    managers: Boxes,
    nodes: BTreeMap<u8, AgentBox>,
}

/// The port on which a node listens for other nodes.
const NODE: u16 = 7870;
const GROUPS: &str = r#"{"data": null, "command": "groups"}"#;

impl Herd {
    fn new() -> Self {
        let network = loopback_network();
        let [a, b, c] = network;
        let managers = format!(
            r#""one": {{"type": "herd-manager", "box": "{{0}}", "attrs": {{"at": "{a}.{b}.{c}.1:8338"}}}},
            "four": {{"type": "herd-manager", "box": "{{1}}", "attrs": {{"at": "{a}.{b}.{c}.4:8338", "join": ["{a}.{b}.{c}.1:8339"]}}}}"#
        );
        Self { network, managers: Boxes::new(2, &managers), nodes: BTreeMap::new() }
    }

    /// Starts both managers, which know each other.
    fn with_managers() -> Self {
        let mut herd = Self::new();
        herd.managers.start(0, &[]);
        herd.managers.start(1, &[]);
        for manager in [1, 4] {
            wait_until("the managers know each other", || {
                let answer = herd.ask_manager(manager, r#"{"data": null, "command": "managers"}"#);
                answer["data"]["managers"].as_array().is_some_and(|managers| managers.len() == 2)
            });
        }
        herd
    }

    fn with_all() -> Self {
        let mut herd = Self::with_managers();
        herd.start_node(2, &["phalliday"]);
        herd.start_node(3, &["drizzt51", "phalliday"]);
        herd
    }

    fn address(&self, host: u8, port: u16) -> SocketAddr {
        let [a, b, c] = self.network;
        ([a, b, c, host], port).into()
    }

    fn start_node(&mut self, host: u8, groups: &[&str]) {
        let attrs = serde_json::json!({
            "at": self.address(host, NODE),
            "identity": ovid_herd::groups::person::seed_letters([host; 32]),
            "nick": format!("n{host}"),
            "puzzle_bits": 0,
            "follow": groups,
            "control": self.address(host, 8888),
            "managers": [self.address(1, 8338)],
        });
        let node = AgentBox::start(&[("node", "herd", &attrs.to_string())], Registry::builtin(), None);
        connect(self.address(host, 8888));
        self.nodes.insert(host, node);
    }

    /// Like `HerdClient`, reads until the manager closes the connection. Returns `null` if there is no reply.
    fn ask_manager(&self, host: u8, request: &str) -> Value {
        let mut stream = connect(self.address(host, 8338));
        stream.write_all(format!("{request}\n").as_bytes()).expect("taken");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("a graceful close");
        if answer.is_empty() { Value::Null } else { serde_json::from_str(&answer).expect("JSON") }
    }

    fn groups(&self, host: u8) -> Value {
        let answer = self.ask_manager(host, GROUPS);
        assert_eq!(answer["command"], "groups");
        answer["data"]["groups"].clone()
    }

    fn followers(&self, host: u8, group: &str) -> Value {
        let request = format!(r#"{{"data": {{"groups": ["{group}"]}}, "command": "init"}}"#);
        self.ask_manager(host, &request)["data"]["groups"].clone()
    }

    fn ping(&self, manager: u8, address: SocketAddr) {
        let request =
            format!(r#"{{"data": {{"ip": "{address}", "groups": ["phalliday"]}}, "command": "ping"}}"#);
        assert_eq!(self.ask_manager(manager, &request), Value::Null);
    }

    /// Like `HerdClusterClient`, reads until an empty line and then closes the connection.
    fn ask_node(&self, host: u8, key: &str, value: &str) -> Value {
        let mut stream = connect(self.address(host, 8888));
        stream.write_all(format!("{{\"{key}\": {value}}}\n\n").as_bytes()).expect("taken");
        let (mut answer, mut buffer) = (Vec::new(), [0; 1_000]);
        while !answer.ends_with(b"\n\n") {
            let count = stream.read(&mut buffer).expect("in time");
            assert!(count > 0, "the node ends the connection");
            answer.extend_from_slice(&buffer[..count]);
        }
        serde_json::from_slice::<Value>(&answer).expect("JSON")[key].clone()
    }

    fn say(&self, host: u8, group: &str, text: &str) {
        assert_eq!(self.ask_node(host, "update_local_data", &format!("\"{group}<===>{text}\"")), true);
    }

    fn newest(&self, host: u8, group: &str) -> Value {
        self.ask_node(host, "get_local_data", &format!("\"{group}\""))
    }

    fn wait_for_text(&self, host: u8, group: &str, text: &str) {
        wait_until("the message is there", || self.newest(host, group) == text);
    }

    fn wait_for_followers(&self, count: usize, group: &str) {
        wait_until("the manager knows the followers", || {
            self.followers(1, group)[0][group].as_array().is_some_and(|addresses| addresses.len() == count)
        });
    }
}

#[test]
fn scenario_1_starting_the_nodes_creates_their_groups() {
    let mut herd = Herd::with_managers();
    assert_eq!(herd.groups(1), Value::Null);
    herd.start_node(2, &["phalliday"]);
    herd.start_node(3, &["drizzt51", "phalliday"]);
    wait_until("both groups are there", || {
        let groups = herd.groups(1);
        let groups = groups.as_array().map_or(&[][..], Vec::as_slice);
        groups.len() == 2 && ["drizzt51", "phalliday"].iter().all(|name| groups.contains(&(*name).into()))
    });
}

#[test]
fn scenario_2_a_node_finds_the_only_other_member_of_its_group() {
    let mut herd = Herd::with_managers();
    let other = herd.address(8, 8338);
    herd.ping(4, other);
    assert_eq!(herd.groups(1), serde_json::json!(["phalliday"]));
    herd.start_node(2, &["phalliday"]);
    let expected = serde_json::json!([other]);
    wait_until("the node knows the other one", || herd.ask_node(2, "get_seeds", "null") == expected);
    assert_eq!(herd.groups(1), serde_json::json!(["phalliday"]));
}

#[test]
fn scenario_3_a_message_that_is_given_to_one_member_reaches_the_other() {
    let herd = Herd::with_all();
    herd.wait_for_followers(2, "phalliday");
    herd.say(2, "phalliday", "What about now?");
    herd.wait_for_text(2, "phalliday", "What about now?");
    herd.wait_for_text(3, "phalliday", "What about now?");
}

#[test]
fn scenario_4_a_manager_dies_and_the_other_still_answers() {
    let mut herd = Herd::new();
    herd.managers.start(0, &[]);
    wait_until("the manager answers", || herd.ask_manager(1, GROUPS) != Value::Null);
    let member = herd.address(2, 8338);
    herd.ping(1, member);
    herd.managers.start(1, &[]);
    let expected = serde_json::json!([{ "phalliday": [member] }]);
    wait_until("the second manager knows it", || herd.followers(4, "phalliday") == expected);
    herd.managers.kill(0);
    assert_eq!(herd.followers(4, "phalliday"), expected);
}

#[test]
fn scenario_5_a_message_outlives_the_node_that_it_was_given_to() {
    let mut herd = Herd::with_all();
    let other = serde_json::json!([herd.address(2, NODE)]);
    wait_until("the node knows the other one", || herd.ask_node(3, "get_seeds", "null") == other);
    // Right after two nodes have found each other, delivery can take a little longer. The demonstration
    // allows two seconds.
    for text in ["Hello", "How are you?"] {
        herd.say(3, "phalliday", text);
        herd.wait_for_text(2, "phalliday", text);
    }
    herd.say(3, "phalliday", "What about now?");
    herd.wait_for_text(3, "phalliday", "What about now?");
    herd.nodes.remove(&3);
    herd.wait_for_text(2, "phalliday", "What about now?");
}

#[test]
fn scenario_6_a_node_gets_the_messages_of_a_group_from_when_it_follows_it() {
    let herd = Herd::with_all();
    herd.wait_for_followers(2, "phalliday");
    herd.say(3, "drizzt51", "What about now?");
    // Once a later message to a shared group has arrived, the first message would have arrived too.
    herd.say(3, "phalliday", "Hello");
    herd.wait_for_text(2, "phalliday", "Hello");
    assert_eq!(herd.newest(2, "drizzt51"), Value::Null);
    assert_eq!(herd.ask_node(2, "add_group", "\"drizzt51\""), true);
    herd.say(3, "drizzt51", "And now?");
    herd.wait_for_text(2, "drizzt51", "And now?");
}

#[test]
fn scenario_7_a_node_gets_no_more_messages_of_a_group_that_it_has_left() {
    let herd = Herd::with_all();
    herd.say(2, "phalliday", "What about now?");
    herd.wait_for_text(3, "phalliday", "What about now?");
    assert_eq!(herd.ask_node(2, "remove_group", "\"phalliday\""), true);
    herd.say(3, "phalliday", "And now?");
    herd.wait_for_text(3, "phalliday", "And now?");
    assert_eq!(herd.newest(2, "phalliday"), Value::Null);
}
