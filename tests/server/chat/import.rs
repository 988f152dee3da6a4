//! Tests `ovid chat import` with real servers.

use std::fs;
use std::process::Command;

use ovid_chat::proto::{route, user};
use serde_json::Value;

use super::chat;
use super::client::{Client, is_done, user_route};
use super::export::{export, lines};
use super::nodes::Nodes;
use super::shards::Chat;
use crate::support::Run;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/chat/export.jsonl");

fn import(nodes: &Nodes) -> Command {
    let (mut command, file) = (chat(&["import", "--format", "jsonl", "--all-users", FILE]), nodes.write());
    command.arg("--nodes").arg(&file).arg("--passwords").arg(file.with_file_name("passwords"));
    command
}

fn expect(command: &mut Command, succeeds: bool, wanted: &str) {
    let output = command.run();
    assert!(output.is_ok() == succeeds && output.to_string().contains(wanted), "{output}");
}

#[test]
fn an_import_is_exported_as_it_was_even_if_it_is_repeated_after_a_kill() {
    let mut nodes = Nodes::new("east", 1);
    nodes.start(0);
    nodes.leader();
    expect(import(&nodes).arg("--dry-run"), true, "would import users: 2, conversations: 6, messages: 8");
    expect(&mut import(&nodes), true, "imported users: 2, conversations: 6, messages: 8");
    nodes.kill(0);
    nodes.start(0);
    nodes.leader();
    expect(&mut import(&nodes), true, "imported users: 0, conversations: 0, messages: 0");
    nodes.kill(0);
    let text = fs::read_to_string(FILE).expect("there");
    let wanted: Vec<Value> =
        text.lines().skip(1).map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines(export("", &["--folder", nodes.data(0).to_str().expect("UTF-8")])), wanted);
}

#[test]
fn a_taken_name_stops_an_import_and_new_users_log_in_with_their_first_passwords() {
    let mut nodes = Nodes::new("east", 3);
    nodes.start_all();
    nodes.leader();
    let mut bob = Client::log_in(&nodes.at(1), "bob", &[]);
    expect(&mut import(&nodes), false, "export.jsonl:3: the name bob is taken");
    expect(import(&nodes).args(["--rename", "bob=rob"]), true, "imported users: 2");
    let passwords = fs::read_to_string(nodes.write().with_file_name("passwords")).expect("written");
    let password = passwords.lines().find_map(|line| line.strip_prefix("rob\t")).expect("his password");
    let mut request = user_route("rob", user::Action::Access, Vec::new());
    if let Some(route::Payload::User(user)) = &mut request.payload {
        user.password = Some(password.to_owned());
    }
    let mut rob = Client::connect(&nodes.at(2)).expect("it listens");
    assert!(is_done(&rob.ask(request).expect("an answer")));
    assert_eq!((rob.unread(), bob.unread()), (2, 0));
}

#[test]
fn an_import_into_a_sharded_chat_can_be_exported_from_any_box() {
    let mut grown = Chat::start("");
    grown.reload(r#""shards": 3"#);
    Client::log_in(&grown.at[1], "bob", &[]);
    Client::log_in(&grown.at[0], "ann", &[]).post_all("bob", [1]);
    let mut import =
        chat(&["import", FILE, "--all-users", "--nodes", "grid.json", "--merge", "ann", "--merge", "bob"]);
    expect(import.current_dir(grown.boxes.folder()), true, "conversations: 6, messages: 8");
    let of_bob = |at: &str| lines(export("bob", &["--server", at, "--user", "bob"]));
    let before = of_bob(&grown.at[3]);
    assert_eq!(before.iter().filter(|line| line["type"] == "message").count(), 8, "{before:?}");
    grown.boxes.kill(0);
    grown.boxes.start(0, &[]);
    expect(&mut import, true, "conversations: 0, messages: 0");
    Client::log_in(&grown.at[0], "bob", &[]);
    assert_eq!(of_bob(&grown.at[0]), before);
}
