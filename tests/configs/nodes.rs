//! The file that lists the nodes of a chat, and the configuration that it becomes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{AddrParseError, IpAddr};

use ovid::agent::Registry;
use ovid::config::{Format, read};
use ovid_grid::grid::read_running;
use ovid_server::config::read_nodes_file;
use serde_json::Value;

const EAST: &str = r#"{
    "groupTag": "east", "secret": "sesame", "clusterSecret": "hush",
    "nodes": [
        {"id": 1, "host": "127.0.0.1", "internalPort": 4101, "clientPort": 4201},
        {"id": "two", "host": "localhost", "internalPort": 4102, "clientPort": 4202}
    ],
    "clusters": {"west": ["localhost:4204"]}, "ask": ["[::1]:8889"]
}"#;

fn expand(text: &str, quirks: bool) -> Value {
    let resolve =
        |host: &str| -> Result<IpAddr, AddrParseError> { host.replace("localhost", "127.0.0.1").parse() };
    read_nodes_file(text, Format::Json)
        .expect("valid")
        .configuration(quirks, false, resolve)
        .expect("addresses")
}

#[test]
fn a_file_becomes_a_valid_configuration() {
    let json = expand(EAST, true);
    let configuration = read(&json.to_string(), Format::Json, &Registry::builtin()).expect("valid");
    assert_eq!(configuration.agents.len(), 2);
    assert_eq!(configuration.shared_logs().len(), 1);
    let settings = configuration.settings_of("127.0.0.1:4102".parse().expect("an address"));
    assert_eq!((settings.tls, settings.plain), (None, false));
}

#[test]
fn encryption_applies_to_all_servers() {
    let files = r#"{"certificate": "c.pem", "Private-Key": "k.pem", "CA": "a.pem"}"#;
    let of_all = EAST.replacen('{', &format!("{{\"tls\": {files},"), 1);
    let own = of_all.replace("4202}", "4202, \"tls\": \"/etc/chat/\"}");
    for (text, second) in [(&of_all, "c.pem"), (&own, "/etc/chat/certificate.pem")] {
        let json = expand(text, false);
        let configuration = read(&json.to_string(), Format::Json, &Registry::builtin()).expect("valid");
        for (on, certificate) in [("127.0.0.1:4101", "c.pem"), ("127.0.0.1:4102", second)] {
            let settings = configuration.settings_of(on.parse().expect("an address"));
            let tls = settings.tls.expect("it is encrypted");
            assert_eq!((tls.certificate.as_str(), tls.links), (certificate, true));
            // If a server has a host name, its certificate may be issued for that name, and the name is
            // advertised to clients.
            let names = BTreeSet::from(["localhost".to_owned()]);
            assert_eq!(tls.names, BTreeMap::from([(IpAddr::from([127, 0, 0, 1]), names)]));
        }
        assert_eq!(json["chat-two"]["attrs"]["advertise"], "localhost:4202");
        assert!(["chat-1", "chat-two"].iter().all(|agent| json[agent]["attrs"]["tls"] == true));
    }
}

#[test]
fn the_nodes_file_of_a_chat_can_be_read() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("nodes.conf");
    let nodes = r#"{"groupTag": "east", "nodes": [
        {"id": 1, "host": "127.0.0.1", "internalPort": 4101, "clientPort": 4201},
        {"id": 2, "host": "localhost", "internalPort": 4102, "clientPort": 4202}]}"#;
    fs::write(&path, nodes).expect("written");
    let configuration = read_running(&path, &Registry::builtin()).expect("right");
    for (id, control) in [("chat-1", "127.0.0.1:14101"), ("chat-2", "127.0.0.1:14102")] {
        let on = configuration.agents[&id.parse().expect("an id")].on;
        let control = control.parse().expect("an address");
        assert_eq!(configuration.settings_of(on).control_of(on), Some(control));
    }
    let error = |text: &str| {
        fs::write(&path, text).expect("written");
        format!("{:#}", read_running(&path, &Registry::builtin()).expect_err("wrong"))
    };
    assert!(error(&nodes.replace("4102", "0")).contains("nodes.1.internalPort: expected a port"));
    assert!(error(r#"{"a": {"type": "dummy"}}"#).contains("a.box: is missing"));
}
