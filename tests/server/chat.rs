//! Tests `ovid chat`: servers from a nodes file, and the demonstration with two clusters.

mod admin;
mod archive;
pub(crate) mod backup;
mod cases;
pub(crate) mod client;
mod export;
mod import;
mod namesakes;
mod nodes;
pub(crate) mod shards;

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::support::{Run, free_ports, ovid, temp_dir};

/// The attribute with which the users of a test can register themselves, and add each other to groups.
const OPEN: &str = r#""accounts": {"registration": "open", "group_invitations": false}"#;

pub(crate) fn chat(arguments: &[&str]) -> Command {
    let mut command = ovid(&["chat"]);
    command.args(arguments);
    command
}

/// Runs the demonstration once, and checks that its two users receive each other's messages.
pub(crate) fn demonstrate(more: &[&str]) {
    let (base, _) = free_ports(18);
    let output_text = chat(&["demo", "--once", "--base-port", &base.to_string()]).args(more).run().ok();
    for line in [
        "bob@west reads from alice (in east): hello bob, are you there in the west?",
        "alice@east reads from bob (in west): yes, your message reached me from the other cluster",
    ] {
        assert_eq!(output_text.lines().filter(|other| *other == line).count(), 1, "{output_text}");
    }
}

/// Writes a nodes file with one server on these ports.
fn nodes(folder: &TempDir, base: u16, discovery: u16) -> String {
    let text = format!(
        r#"{{"groupTag": "solo", "secret": "sesame", "discoveryPort": {discovery},
  "nodes": [{{"id": 1, "host": "127.0.0.1", "internalPort": {base}, "clientPort": {}}}]}}"#,
        base + 1
    );
    let path = folder.path().join("nodes.json");
    fs::write(&path, text).expect("written");
    path.to_str().expect("UTF-8").to_owned()
}

#[test]
fn errors_in_a_nodes_file_are_reported_with_their_positions() {
    let folder = temp_dir();
    let file = nodes(&folder, 4001, 4003);
    let fails = |file: &str, id: &str, parts: &[&str]| {
        assert_eq!(chat(&["serve", "--nodes", file, "--id", id]).run().fails(2, parts).stdout, "");
    };
    fails(&file, "2", &["names no server \"2\"; it names 1"]);
    let text = fs::read_to_string(&file).expect("there");
    fs::write(&file, text.replace("127.0.0.1", "10.1.2.3")).expect("written");
    fails(&file, "1", &["10.1.2.3 is not a loopback address", "--plain"]);
    fs::write(&file, text.replace("\"clientPort\": 4002", "\"clientPort\": \"here\"")).expect("written");
    fails(&file, "1", &[&format!("{file}:2:80: nodes.0.clientPort: expected a port")]);
    fails("nowhere.json", "1", &["cannot read the configuration nowhere.json"]);
}

#[test]
fn users_write_to_each_other_across_clusters() {
    demonstrate(&[]);
}
