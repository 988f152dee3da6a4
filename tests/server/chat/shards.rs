//! Tests a chat with shards on real boxes.

use super::chat;
use super::client::{Client, Received, post, texts};
use crate::boxes::Boxes;
use crate::grid::{free_ports, wait_until};

const FRIENDS: [&str; 4] = ["bob", "cyd", "dan", "eve"];

#[test]
#[expect(clippy::disallowed_methods, reason = "a box has to run for a while between two tries of the export")]
fn a_chat_gets_shards_loses_a_box_and_is_exported_whole() {
    let (base, _) = free_ports(4);
    let at: Vec<String> = (0..4).map(|id| format!("127.0.0.1:{}", base + id)).collect();
    let entry = |shards: u32| {
        format!(
            r#""chat": {{"type": "messenger", "replicas": 3, "shards": {shards}, "boxes": ["{{0}}", "{{1}}", "{{2}}", "{{3}}"],
            "attrs": {{"clients": {at:?}, "password": {{"memory_kib": 64, "passes": 1}}}}}}"#
        )
    };
    let mut boxes = Boxes::new(4, &entry(1));
    (0..4).for_each(|id| boxes.start(id, &[]));
    for name in FRIENDS {
        Client::log_in(&at[1], name, &[]);
    }
    Client::log_in(&at[0], "ann", &[]).post_all("bob", 1..=10);
    boxes.write(4, &entry(3));
    assert!(boxes.ovid(&["reload", "grid.json"]).status.success());
    let numbers = |friend: u64| friend * 20 + 1..=friend * 20 + 20;
    let mut ann = Client::log_in(&at[0], "ann", &[]);
    ann.post_all("bob", numbers(0));
    ann.post_all("cyd", numbers(1));
    for server in &at {
        Client::log_in(server, "bob", &[]);
    }
    boxes.write(4, &entry(2));
    let refused = boxes.ovid(&["reload", "grid.json"]);
    assert!(
        String::from_utf8_lossy(&refused.stdout).contains("has 3 shards, and cannot have fewer"),
        "{refused:?}"
    );
    boxes.write(4, &entry(3));
    // A member takes part in elections only once it has everything.
    for id in 0..4 {
        let mut control = boxes.control_session(id);
        wait_until("all members take part", || {
            let status = control.ask("status");
            !status.contains("standing=waiting") && !status.contains("standing=repairing")
        });
    }
    ann.send_all(numbers(2).map(|number| post("dan", number)));
    boxes.kill(0);
    let mut ann = Client::log_in(&at[3], "ann", &[]);
    for (friend, name) in (0..).zip(FRIENDS) {
        ann.post_all(name, numbers(friend));
        let (mut client, mut received) = (Client::log_in(&at[2], name, &[]), Received::default());
        client.receive_upto(&mut received, 20);
        assert_eq!(received.texts(), texts(numbers(friend)));
        assert_eq!(client.unread(), 20);
    }
    let export = |boxes: &Boxes, ids: &[u16]| {
        let folders = ids.iter().map(|id| format!("--folder={}", boxes.data_of(*id).display()));
        chat(&["export"]).args(folders).output().expect("the binary runs")
    };
    let partial = export(&boxes, &[0]);
    assert!(
        String::from_utf8_lossy(&partial.stderr).contains("shard 3 of the chat is missing"),
        "{partial:?}"
    );
    // An export leaves out the last changes before a box has stopped.
    wait_until("the export has all messages", || {
        std::thread::sleep(std::time::Duration::from_millis(1500));
        boxes.kill(1);
        let whole = export(&boxes, &[0, 1]);
        assert!(whole.status.success(), "{whole:?}");
        boxes.start(1, &[]);
        String::from_utf8_lossy(&whole.stdout).matches(r#""type":"message""#).count() == 80
    });
}
