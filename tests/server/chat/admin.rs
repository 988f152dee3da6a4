//! Tests `ovid chat admin` with real servers.

use std::path::Path;

use ovid_chat::proto::{ErrorCode, Group, Route, group, route, user};
use serde_json::json;

use super::chat;
use super::client::{Client, is_done, post, refusal, user_route};
use super::export::{export, lines};
use super::nodes::Nodes;
use super::shards::Chat;
use crate::support::{Finished, Run, wait_for, wait_until};

fn admin(file: &Path, arguments: &[&str]) -> Finished {
    chat(&["admin"]).args(arguments).arg("--nodes").arg(file).run()
}

/// A request to register or log in. It can carry a token, and `password` overrides the user's usual password.
fn request(name: &str, action: user::Action, password: Option<&str>, token: Option<&[u8]>) -> Route {
    let mut route = user_route(name, action, Vec::new());
    if let (Some(route::Payload::User(user)), Some(password)) = (&mut route.payload, password) {
        user.password = Some(password.to_owned());
    }
    route.login.get_or_insert_default().token = token.map(|token| token.to_vec().into());
    route
}

fn access(name: &str, password: Option<&str>, token: Option<&[u8]>) -> Route {
    request(name, user::Action::Access, password, token)
}

/// Sends a request on a new connection until it gets a definite answer.
fn ask(at: &str, route: &Route) -> (Client, Route) {
    wait_for("a definite answer", || {
        let mut client = Client::connect(at)?;
        let answer = client.ask(route.clone())?;
        is_definite(&answer).then_some((client, answer))
    })
}

/// Repeats a request in a client's session until it gets a definite answer.
fn ask_in_session(client: &mut Client, route: &Route) -> Route {
    wait_for("a definite answer", || Some(client.ask(route.clone()).expect("a session")).filter(is_definite))
}

fn is_definite(answer: &Route) -> bool {
    !matches!(refusal(answer), Some(ErrorCode::Busy | ErrorCode::Unknown))
}

fn refused(at: &str, route: &Route) -> Option<ErrorCode> {
    refusal(&ask(at, route).1)
}

fn await_end(mut client: Client) {
    while client.next().is_some() {}
}

fn start(tag: &str, count: u16, more: serde_json::Value) -> Nodes {
    let mut nodes = Nodes::new(tag, count);
    nodes.set_more(more);
    nodes.start_all();
    nodes.leader();
    nodes
}

#[test]
fn an_admin_invites_resets_and_deletes_while_a_server_is_down() {
    let mut nodes = start("east", 3, json!({"accounts": {}}));
    let (file, at) = (nodes.write(), nodes.at(1));
    let code = admin(&file, &["invite", "--uses", "2", "--expires", "1h"]).ok();
    nodes.kill(0);
    let register =
        |name, password, code: &str| request(name, user::Action::Register, password, Some(code.as_bytes()));
    assert_eq!(refused(&at, &register("ann", None, "")), Some(ErrorCode::Forbidden));
    assert_eq!(refused(&at, &register("ann", Some("x"), &code)), Some(ErrorCode::Invalid));
    // An earlier attempt with an unknown outcome may already have registered the name.
    assert!(matches!(refused(&at, &register("ann", None, &code)), None | Some(ErrorCode::NameTaken)));
    admin(&file, &["revoke", "mistyped"]).fails(2, &["no such invitation code"]);
    admin(&file, &["revoke", code.trim()]).ok();
    assert_eq!(refused(&at, &register("bob", None, &code)), Some(ErrorCode::Forbidden));

    let (ann, _) = ask(&at, &access("ann", None, None));
    let password = admin(&file, &["reset-password", "ann"]).ok();
    await_end(ann);
    assert_eq!(refused(&at, &access("ann", None, None)), Some(ErrorCode::WrongPassword));
    assert_eq!(refused(&at, &access("ann", Some(password.trim()), None)), None);
    admin(&file, &["delete", "ann"]).ok();
    admin(&file, &["delete", "ann"]).fails(2, &["there is no user ann"]);
    assert!(admin(&file, &["registration", "open"]).ok().contains("is open (set by an admin)"));
    nodes.start(0);
    Client::log_in(&nodes.at(0), "bob", &[]);
    assert_eq!(admin(&file, &["users"]).ok(), "bob\n");
}

#[test]
fn an_admin_command_without_a_majority_says_so() {
    let mut nodes = start("east", 3, json!({}));
    let file = nodes.write();
    admin(&file, &["users"]).ok();
    nodes.kill(1);
    nodes.kill(2);
    let refusal = admin(&file, &["users"]);
    refusal.fails(2, &["nothing was changed", "no majority"]);
    assert!(!refusal.stderr.contains("does not answer"), "the first timeout ends the command: {refusal}");
}

#[test]
fn bans_and_blocks_survive_a_restart_an_export_and_an_import_into_a_sharded_chat() {
    let mut nodes = start("east", 1, json!({}));
    let (file, at) = (nodes.write(), nodes.at(0));
    let [mut ann, _, eve] = ["ann", "bob", "eve"].map(|name| Client::log_in(&at, name, &[]));
    admin(&file, &["ban", "eve"]).ok();
    await_end(eve);
    let (gname, username) = ("(blocked)".to_owned(), Some("bob".to_owned()));
    let block = Group { gname, gid: None, action: group::Action::Adduser.into(), username };
    let block = Route { payload: Some(route::Payload::Group(block)), ..Route::default() };
    assert!(is_done(&ask_in_session(&mut ann, &block)));
    nodes.kill(0);
    nodes.start(0);
    assert_eq!(refused(&at, &access("eve", None, None)), Some(ErrorCode::Forbidden));
    assert_eq!(lines(export("ann", &["--server", &at, "--user", "ann"]))[0]["blocked"], json!(["bob"]));
    nodes.kill(0);
    let exported = file.with_file_name("chat.jsonl");
    chat(&["export", "--folder"]).arg(nodes.data(0)).arg("--output").arg(&exported).run().ok();

    let sharded = Chat::start("");
    sharded.reload(r#""shards": 2"#);
    let (folder, at) = (sharded.boxes.folder(), &sharded.at[3]);
    let mut rob = Client::log_in(at, "rob", &[]);
    let import = || {
        let options =
            ["--nodes", "grid.json", "--passwords", "passwords", "--rename", "bob=rob", "--merge", "bob"];
        chat(&["import", "--all-users"]).arg(&exported).args(options).current_dir(folder).run().ok()
    };
    import();
    let file = folder.join("grid.json");
    assert_eq!(admin(&file, &["users"]).ok(), "rob\nann\neve\tbanned\n");
    Client::log_in(at, "rob", &[]);
    assert_eq!(refusal(&ask_in_session(&mut rob, &post("ann", 1))), Some(ErrorCode::Forbidden));
    admin(&file, &["unban", "eve"]).ok();
    import();
    assert_eq!(admin(&file, &["users"]).ok(), "rob\nann\neve\n", "a repeated import does not ban again");
}

#[test]
fn what_an_admin_does_at_home_ends_the_sessions_and_tokens_of_guests() {
    let mut east = start("east", 1, json!({}));
    let west = start("west", 1, json!({"clusters": {"east": [east.at(0)]}}));
    let (file, at) = (east.write(), west.at(0));
    let names = ["ann", "bob", "cyd", "dan", "eve"];
    let [ann, bob, cyd, dan, mut eve] = names.map(|name| {
        Client::log_in(&east.at(0), name, &[]);
        let (client, answer) = ask(&at, &access(name, None, None));
        (client, answer.welcome.and_then(|welcome| welcome.token).expect("a token"))
    });
    admin(&west.write(), &["reset-password", "ann"]).fails(2, &["guest from the cluster east"]);
    drop(dan.0);
    for [command, name] in [["ban", "ann"], ["reset-password", "bob"], ["delete", "cyd"], ["ban", "dan"]] {
        admin(&file, &[command, name]).ok();
    }
    assert_eq!(refused(&at, &access("dan", None, Some(&dan.1))), Some(ErrorCode::WrongPassword));
    let tokens = [ann, bob, cyd].map(|(client, token)| {
        await_end(client);
        token
    });
    // While their home cluster is down, guests are checked against the credentials that this cluster has
    // stored.
    east.kill(0);
    for (name, token) in names.into_iter().zip(tokens) {
        assert_eq!(refused(&at, &access(name, None, Some(&token))), Some(ErrorCode::WrongPassword), "{name}");
    }
    assert_eq!(refused(&at, &access("eve", None, Some(&eve.1))), None);
    wait_until("eve is still connected", || is_done(&eve.0.ask(post("ann", 1)).expect("a session")));
}
