//! Tests a chat with shards on real boxes.

use std::path::PathBuf;
use std::time::Duration;

use super::client::{Client, Received, is_done, post, texts};
use super::{OPEN, chat};
use crate::server::backups::{assert_refused, lose, wait_for_all_shards};
use crate::server::boxes::Boxes;
use crate::support::{Run, free_ports, wait_until};

const FRIENDS: [&str; 4] = ["bob", "cyd", "dan", "eve"];

/// A chat with three replicas on four boxes.
pub(crate) struct Chat {
    pub(crate) boxes: Boxes,
    /// The addresses for clients.
    pub(crate) at: Vec<String>,
    attrs: String,
}

impl Chat {
    /// Starts the chat with one shard. `attrs` holds additional attributes, each preceded by a comma.
    pub(crate) fn start(attrs: &str) -> Self {
        let (base, _) = free_ports(4);
        let at = (0..4).map(|id| format!("127.0.0.1:{}", base + id)).collect();
        let mut chat = Self { boxes: Boxes::new(4, ""), at, attrs: attrs.to_owned() };
        chat.write(r#""shards": 1"#);
        (0..4).for_each(|id| chat.boxes.start(id, &[]));
        chat
    }

    fn write(&self, fields: &str) {
        let Self { boxes, at, attrs } = self;
        let entry = format!(
            r#""chat": {{"type": "messenger", "replicas": 3, {fields}, "boxes": ["{{0}}", "{{1}}", "{{2}}", "{{3}}"],
            "attrs": {{"clients": {at:?}, "password": {{"memory_kib": 64, "passes": 1}}, {OPEN}{attrs}}}}}"#
        );
        boxes.write(4, &entry);
    }

    /// Changes the chat's configuration entry, and waits until all data has been moved.
    pub(crate) fn reload(&self, fields: &str) {
        self.write(fields);
        self.boxes.reload_and_wait();
    }
}

/// A front closes its connections when it has to rebuild its view of the shards. Clients then log in again.
fn post_as_ann(client: &mut Client, at: &str, to: &str, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        wait_until(&format!("message {number} is accepted"), || {
            let answer = client.ask(post(to, number));
            if answer.is_none() {
                *client = Client::log_in(at, "ann", &[]);
            }
            answer.is_some_and(|answer| is_done(&answer))
        });
    }
}

#[test]
fn a_single_box_serves_several_shards() {
    let at = format!("127.0.0.1:{}", free_ports(1).0);
    let mut boxes = Boxes::new(1, "");
    let entry = format!(
        r#""chat": {{"type": "messenger", "replicas": 1, "shards": 2, "boxes": ["{{0}}"],
        "attrs": {{"clients": {at:?}, "password": {{"memory_kib": 64, "passes": 1}}, {OPEN}}}}}"#
    );
    boxes.write(1, &entry);
    boxes.start(0, &[]);
    let (mut bob, mut received) = (Client::log_in(&at, "bob", &[]), Received::default());
    Client::log_in(&at, "ann", &[]).post_all("bob", 1..=3);
    bob.receive_upto(&mut received, 3);
    assert_eq!(received.texts(), texts(1..=3));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a box has to run for a while between two tries of the export")]
fn a_chat_gets_shards_loses_a_box_and_is_exported_whole() {
    let mut grown = Chat::start("");
    let at = grown.at.clone();
    for name in FRIENDS {
        Client::log_in(&at[1], name, &[]);
    }
    Client::log_in(&at[0], "ann", &[]).post_all("bob", 1..=10);
    grown.reload(r#""shards": 3"#);
    let numbers = |friend: u64| friend * 20 + 1..=friend * 20 + 20;
    let mut ann = Client::log_in(&at[0], "ann", &[]);
    post_as_ann(&mut ann, &at[0], "bob", numbers(0));
    post_as_ann(&mut ann, &at[0], "cyd", numbers(1));
    for server in &at {
        Client::log_in(server, "bob", &[]);
    }
    grown.write(r#""shards": 2"#);
    let refused = grown.boxes.ovid("grid reload grid.json");
    assert!(refused.stdout.contains("has 3 shards and cannot have fewer"), "{refused:?}");
    grown.write(r#""shards": 3"#);
    let boxes = &mut grown.boxes;
    boxes.wait_for_all_members(4);
    ann.send_all(numbers(2).map(|number| post("dan", number)));
    boxes.kill(0);
    let mut ann = Client::log_in(&at[3], "ann", &[]);
    for (friend, name) in (0..).zip(FRIENDS) {
        post_as_ann(&mut ann, &at[3], name, numbers(friend));
        let (mut client, mut received) = (Client::log_in(&at[2], name, &[]), Received::default());
        client.receive_upto(&mut received, 20);
        assert_eq!(received.texts(), texts(numbers(friend)));
        assert_eq!(client.unread(), 20);
    }
    let export = |folders: &[PathBuf]| {
        let folders = folders.iter().map(|folder| format!("--folder={}", folder.display()));
        chat(&["export"]).args(folders).run()
    };
    // An export omits the last changes before a box stopped. On a slow machine that can be all of them.
    let mut pause = Duration::ZERO;
    wait_until("the export has all messages", || {
        if !pause.is_zero() {
            boxes.start(1, &[]);
        }
        pause += Duration::from_millis(1500);
        std::thread::sleep(pause);
        boxes.kill(1);
        let whole = export(&[boxes.data_of(0), boxes.data_of(1)]);
        whole.stdout.matches(r#""type":"message""#).count() == 80
    });
    let logs = ["chat-1.store", "chat-1.s2.store"].map(|log| boxes.data_of(0).join(log));
    let partial = export(&[&logs[..], &[boxes.data_of(1).join("chat-2.store")]].concat());
    assert!(partial.stderr.contains("shard 3 of the chat is missing"), "{partial:?}");
}

#[test]
fn a_chat_is_restored_after_sharding_and_draining_a_box() {
    let mut grown = Chat::start(r#", "backup": {"to": "copies", "every_ms": 50}"#);
    let at = grown.at.clone();
    for name in FRIENDS {
        Client::log_in(&at[1], name, &[]);
    }
    Client::log_in(&at[0], "ann", &[]).post_all("bob", 1..=5);
    wait_until("there is a backup", || grown.boxes.ovid("backup list grid.json").is_ok());
    grown.reload(r#""shards": 3"#);
    let mut ann = Client::log_in(&at[0], "ann", &[]);
    ann.post_all("cyd", 6..=10);
    ann.post_all("dan", 11..=15);
    grown.reload(r#""shards": 3, "drain": ["{0}"]"#);
    Client::log_in(&at[0], "ann", &[]).post_all("eve", 16..=20);
    wait_for_all_shards(&grown.boxes);
    lose(&mut grown.boxes, &[0, 1, 2, 3]);

    for fewer in [1, 2] {
        grown.write(&format!(r#""shards": {fewer}"#));
        assert_refused(&grown.boxes.ovid("backup verify grid.json"), "the service had 3 shards at that time");
    }
    grown.write(r#""shards": 3"#);
    grown.boxes.ovid("backup restore grid.json").ok();
    (0..4).for_each(|id| grown.boxes.start(id, &[]));
    for (friend, name) in (0..).zip(FRIENDS) {
        let (mut client, mut received) = (Client::log_in(&at[2], name, &[]), Received::default());
        client.receive_upto(&mut received, 5);
        assert_eq!(received.texts(), texts(friend * 5 + 1..=friend * 5 + 5));
    }
}
