//! Tests `ovid chat export` with a real server.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use ovid_chat::proto::{ErrorCode, Group, Message, Response, Route, group, message, put_frame, route, user};
use prost::Message as _;
use serde_json::{Value, json};

use super::chat;
use super::client::{Client, is_done, user_route};
use super::nodes::Nodes;
use crate::support::{Finished, Run, temp_dir};

/// Strings that a text format could corrupt.
const AWKWARD: [&str; 7] = [
    "say \"hello\" \\ {\"type\":\"end\"}",
    "two\nlines\r\nand \u{b}\u{c}\u{1c}\u{85}\u{2028}\u{2029} more",
    "👩‍👩‍👧 é e\u{301} \u{1f1ea}\u{1f1f8}",
    "שלום \u{202e}abc\u{202c} مرحبا",
    " ",
    "\0\u{1b}[31m\u{feff}",
    "{}",
];

fn post(client: &mut Client, to: &str, is_group: bool, text: &str) {
    let message = Message {
        r#type: if is_group { message::Type::Group } else { message::Type::Single }.into(),
        payload: text.to_owned(),
        receiver_id: to.to_owned(),
        action: message::Action::Post.into(),
        ..Message::default()
    };
    ask(client, route::Payload::Message(message));
}

fn change_group(client: &mut Client, action: group::Action, username: Option<&str>) {
    let username = username.map(str::to_owned);
    let group = Group { gname: "tea".to_owned(), action: action.into(), username, ..Group::default() };
    ask(client, route::Payload::Group(group));
}

fn ask(client: &mut Client, payload: route::Payload) {
    let answer =
        client.ask(Route { payload: Some(payload), ..Route::default() }).expect("the server is running");
    assert!(is_done(&answer), "{answer:?}");
}

pub(super) fn export(user: &str, arguments: &[&str]) -> Finished {
    chat(&["export", "--format", "jsonl"])
        .args(arguments)
        .env("OVID_CHAT_PASSWORD", format!("password of {user}"))
        .run()
}

/// The lines of a successful export, without the first one and the checksum that covers it.
pub(super) fn lines(output: Finished) -> Vec<Value> {
    let text = output.ok();
    let mut lines =
        text.lines().map(|line| serde_json::from_str::<Value>(line).expect("one object per line"));
    let head = lines.next().expect("a first line");
    assert_eq!(
        (&head["type"], &head["format"], &head["version"]),
        (&json!("export"), &json!("ovid-chat"), &json!(1))
    );
    let mut lines: Vec<_> = lines.collect();
    let end = lines.last_mut().and_then(Value::as_object_mut).expect("a last line");
    assert!(end.remove("sha256").is_some(), "{end:?}");
    lines
}

fn texts(lines: &[Value], conversation: u64) -> Vec<&str> {
    let of = |line: &&Value| line["type"] == "message" && line["conversation"] == conversation;
    lines.iter().filter(of).map(|line| line["text"].as_str().expect("a text")).collect()
}

#[test]
fn an_export_is_complete_and_users_get_only_their_own_data() {
    let mut nodes = Nodes::new("east", 1);
    nodes.start(0);
    let at = nodes.at(0);
    let [mut ann, mut bob, mut carl] = ["ann", "bob", "carl"].map(|name| Client::log_in(&at, name, &[]));
    // More than fits in one response, so that the export arrives in parts.
    let long = "x".repeat(16 * 1024);
    let written: Vec<&str> = AWKWARD.into_iter().chain([long.as_str(); 150]).collect();
    for text in &written {
        post(&mut ann, "bob", false, text);
    }
    change_group(&mut bob, group::Action::Create, None);
    post(&mut bob, "tea", true, "before ann came");
    change_group(&mut bob, group::Action::Adduser, Some("ann"));
    change_group(&mut bob, group::Action::Adduser, Some("carl"));
    post(&mut carl, "tea", true, "I leave");
    ask(&mut carl, user_route("carl", user::Action::Delete, Vec::new()).payload.expect("a user"));

    let [anns, bobs] = ["ann", "bob"].map(|user| lines(export(user, &["--server", &at, "--user", user])));
    assert_eq!(texts(&anns, 1), written);
    assert_eq!(texts(&anns, 2), ["I leave"], "only what was written since");
    assert_eq!(texts(&bobs, 2), ["before ann came", "I leave"]);
    assert_eq!(bob.unread(), written.len() as u64 + 1, "an export does not count as reading");
    let wrong = export("bob", &["--server", &at, "--user", "ann"]);
    assert!(!wrong.is_ok() && wrong.stdout.is_empty());
    assert!(wrong.stderr.contains("WrongPassword"));

    let data = nodes.data(0);
    let folder = data.to_str().expect("UTF-8");
    let busy = export("", &["--folder", folder]);
    assert!(busy.stderr.contains("stop it first"));
    nodes.kill(0);
    let all = lines(export("", &["--folder", folder]));
    assert_eq!(texts(&all, 1), written);
    let group = all.iter().find(|line| line["kind"] == "group").expect("the group");
    let members = json!([{"name": "ann", "read": 1, "first": 2}, {"name": "bob", "read": 1}]);
    assert_eq!(
        (&group["name"], &group["maker"], &group["members"]),
        (&json!("tea"), &json!("bob"), &members)
    );
    let last = all.iter().rfind(|line| line["type"] == "message").expect("a message");
    assert_eq!((&last["from"], &last["deleted"], &last["number"]), (&json!("carl"), &json!(true), &json!(2)));
    let end = json!({"type": "end", "users": 2, "conversations": 2, "messages": written.len() + 2});
    assert_eq!(all.last(), Some(&end));
    // The operator's export for a user matches the user's own export. Only the operator sees user ids and
    // deleted users.
    let mut part = lines(export("", &["--folder", folder, "--user", "ann"]));
    for line in &mut part {
        let hidden = if line["type"] == "user" { "id" } else { "deleted" };
        line.as_object_mut().expect("an object").remove(hidden);
    }
    assert!(part == anns, "{part:?}");
    check_files(folder);
    let closed = std::io::pipe().expect("a pipe").1;
    let cut_short = chat(&["export", "--folder", folder]).stdout(closed).start().finish();
    assert_eq!(cut_short.code, Some(141), "an export that nobody has read is no success");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the response has to come after the first log-in's timeout")]
fn an_export_logs_in_again_after_a_slow_indefinite_response() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let at = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        for (code, seconds) in [(ErrorCode::Unknown, 4), (ErrorCode::WrongPassword, 0)] {
            let (mut stream, _) = listener.accept().expect("a connection");
            let mut length = [0; 4];
            stream.read_exact(&mut length).expect("a frame");
            let mut frame = vec![0; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut frame).expect("a log-in");
            let id = Route::decode(frame.as_slice()).expect("a Route").id;
            thread::sleep(Duration::from_secs(seconds));
            let response = Response { error_code: Some(code.into()), ..Response::default() };
            let payload = Some(route::Payload::Response(response));
            frame.clear();
            put_frame(&Route { id, payload, ..Route::default() }, &mut frame);
            stream.write_all(&frame).expect("the export waits");
        }
    });
    export("ann", &["--server", &at, "--user", "ann"]).fails(2, &["WrongPassword"]);
}

/// Checks that an export replaces no file unless told to.
fn check_files(folder: &str) {
    let place = temp_dir();
    let file = place.path().join("chat.jsonl");
    let path = file.to_str().expect("UTF-8");
    std::fs::write(&file, "mine").expect("written");
    let kept = export("", &["--folder", folder, "--output", path]);
    assert!(!kept.is_ok() && kept.stderr.contains("--force"));
    assert_eq!(std::fs::read_to_string(&file).expect("there"), "mine");
    assert!(export("", &["--folder", folder, "--output", path, "--force"]).is_ok());
    assert!(std::fs::read_to_string(&file).expect("there").contains("\"type\":\"end\""));
    if cfg!(target_os = "linux") {
        let full = export("", &["--folder", folder, "--output", "/dev/full"]);
        assert!(!full.is_ok() && full.stderr.contains("not complete"));
    }
}
