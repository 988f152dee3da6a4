//! Tests the key-value store on small disks. No box is restarted unless a test says so.

use super::{MEMBERS, disks, make_room, on_disks_of, on_small_disks, start};
use crate::server::boxes::Boxes;
use crate::support::{Master, wait_until};

const REPLICATED: &str = r#""store": {"type": "kvs", "replicas": 3, "boxes": ["{0}", "{1}", "{2}"]}"#;
const LOCAL: &str = r#""local": {"type": "kvs", "box": "{0}", "attrs": {"log": "local"}},
    "store": {"type": "client", "box": "{0}", "routes": {"kvs": {"local": 1}}}"#;
const FULL: &str = "error the store is full: ";

/// Starts the boxes `ids`, each on a small disk, and returns a session with the store.
fn started(text: &str, ids: &[u16]) -> Option<(Boxes, Master)> {
    let mut boxes = on_disks_of(12 * 1024 * 1024, text, ids)?;
    start(&mut boxes, ids);
    let mut store = boxes.attach(0, if text == LOCAL { "store" } else { "store@1" });
    assert_eq!(store.ask("put first value"), "ok");
    Some((boxes, store))
}

fn value(number: usize) -> String {
    format!("{number}-{}", "x".repeat(60_000))
}

fn is_full(boxes: &Boxes, id: u16) -> bool {
    let status = boxes.control_session(id).status();
    status["agents"].as_array().expect("a list").iter().any(|agent| agent["counters"]["disk_full"] == 1)
}

fn assert_no_log_has_failed(boxes: &Boxes, ids: &[u16]) {
    for stderr in ids.iter().map(|id| boxes.stderr_of(*id)) {
        assert!(!stderr.contains("a log has failed"), "{stderr}");
    }
}

#[test]
fn a_value_can_be_overwritten_with_more_bytes_than_the_disks_hold() {
    let Some((boxes, mut store)) = started(REPLICATED, &MEMBERS) else { return };
    for number in 0..220 {
        assert_eq!(store.ask(&format!("put key {}", value(number))), "ok", "put {number}");
    }
    assert_eq!(store.ask("get key"), format!("value {}", value(219)));
    assert_no_log_has_failed(&boxes, &MEMBERS);
}

fn fill_with_keys_and_delete_some(text: &str, ids: &[u16]) {
    let Some((boxes, mut store)) = started(text, ids) else { return };
    let put = |store: &mut Master, number| store.ask(&format!("put key-{number} {}", value(number)));
    let mut answers = (0..220).map(|number| (number, put(&mut store, number)));
    let (keys, refusal) = answers.find(|(_, answer)| answer != "ok").expect("the disks fill up");
    assert!(refusal.starts_with(FULL) && refusal.contains("disks"), "{refusal}");
    assert!(keys > 60, "only {keys} values fit");
    assert_eq!(store.ask(&format!("get key-{keys}")), "nothing");
    // The oldest keys are at the start of the rows' file, so the file cannot simply be truncated.
    for number in 0..50 {
        assert_eq!(store.ask(&format!("delete key-{number}")), "ok");
    }
    wait_until("the deletions have made room", || ids.iter().all(|id| !is_full(&boxes, *id)));
    wait_until("puts succeed", || put(&mut store, keys) == "ok");
    for number in [50, keys - 1, keys] {
        assert_eq!(store.ask(&format!("get key-{number}")), format!("value {}", value(number)));
    }
    assert_no_log_has_failed(&boxes, ids);
}

#[test]
fn a_store_that_has_filled_its_disks_refuses_puts_until_keys_are_deleted() {
    fill_with_keys_and_delete_some(REPLICATED, &MEMBERS);
}

#[test]
fn an_unreplicated_store_that_has_filled_its_disk_refuses_puts_until_keys_are_deleted() {
    fill_with_keys_and_delete_some(LOCAL, &[0]);
}

#[test]
fn a_store_reads_and_deletes_from_its_reserve_while_another_program_fills_most_disks() {
    let Some((boxes, mut store)) = started(REPLICATED, &MEMBERS) else { return };
    assert_eq!(store.ask("put second value"), "ok");
    for id in [1, 2] {
        disks(&boxes).fill(&boxes.data_of(id), 0);
    }
    wait_until("puts are refused", || store.ask("put third value").starts_with(FULL));
    assert_eq!(MEMBERS.map(|id| is_full(&boxes, id)), [false, true, true]);
    let status = boxes.ovid("grid status grid.json");
    assert!(!status.is_ok() && status.to_string().contains("has a full disk"), "{status}");
    assert_eq!([store.ask("delete second"), store.ask("get second")], ["ok", "nothing"]);
    // Deleting an absent key also appends to the log, so these deletions need several new segments.
    let deletions = vec![format!("delete {}", "k".repeat(256)); 100].join("\n");
    let mut clients: Vec<Master> = (0..25).map(|_| boxes.attach(0, "store@1")).collect();
    for client in &mut clients {
        client.send(&deletions);
    }
    for client in &mut clients {
        (0..100).for_each(|_| assert_eq!(client.answer(), "nothing"));
    }
    assert_eq!(store.ask("get first"), "value value");
    make_room(&boxes, 1);
    wait_until("a majority has room", || store.ask("put third value") == "ok");
    assert_no_log_has_failed(&boxes, &MEMBERS);
}

#[test]
fn when_most_logs_have_run_out_of_space_no_put_is_acknowledged_and_none_is_lost() {
    let Some((mut boxes, mut store)) = started(REPLICATED, &MEMBERS) else { return };
    for number in 0..5 {
        assert_eq!(store.ask(&format!("put key-{number} {}", value(number))), "ok");
    }
    let exhaust =
        |id: u16| disks(&boxes).exhaust(&boxes.data_of(id), &format!("store-{}.store/reserve", id + 1));
    MEMBERS.into_iter().for_each(exhaust);
    // Deletions are accepted on a full disk, so they use up the space that the log has left.
    store.send(&vec![format!("delete {}", "k".repeat(256)); 3000].join("\n"));
    let mut members = MEMBERS.map(|id| boxes.attach(id, &format!("store-{}", id + 1)));
    wait_until("most logs have failed", || {
        MEMBERS.into_iter().for_each(exhaust);
        let statuses = members.iter_mut().map(|member| member.ask("log status"));
        statuses.filter(|status| status.contains("standing=failed")).count() >= 2
    });
    let mut other = boxes.attach(1, "store@2");
    let answer = other.ask("put late value");
    assert!(answer.contains("No space left on device"), "{answer}");
    for id in MEMBERS {
        boxes.kill(id);
        make_room(&boxes, id);
    }
    start(&mut boxes, &MEMBERS);
    let mut store = boxes.attach(2, "store@3");
    for number in 0..5 {
        assert_eq!(store.ask(&format!("get key-{number}")), format!("value {}", value(number)));
    }
    assert_eq!(store.ask("put after value"), "ok");
}

#[test]
fn a_store_that_starts_on_a_full_disk_serves_when_space_is_freed() {
    let Some(mut boxes) = on_small_disks(LOCAL, &[0]) else { return };
    disks(&boxes).fill(&boxes.data_of(0), 0);
    start(&mut boxes, &[0]);
    let mut store = boxes.attach(0, "store");
    wait_until("the failure is reported", || store.ask("put key value").contains("No space left on device"));
    make_room(&boxes, 0);
    wait_until("puts succeed", || store.ask("put key value") == "ok");
    boxes.kill(0);
    start(&mut boxes, &[0]);
    assert_eq!(boxes.attach(0, "store").ask("get key"), "value value");
}

#[test]
fn a_sharded_store_refuses_puts_beyond_its_quota() {
    let text = r#""store": {"type": "kvs", "replicas": 1, "shards": 2, "boxes": ["{0}"], "attrs": {"quota_bytes": 1000}}"#;
    let mut boxes = Boxes::new(1, text);
    start(&mut boxes, &[0]);
    let mut store = boxes.attach(0, "store@1");
    for key in 0..10 {
        let refusal = store.ask(&format!("put key-{key} {}", value(key)));
        assert!(refusal.starts_with(FULL) && refusal.contains("quota of 1000 bytes"), "{refusal}");
        assert_eq!(store.ask(&format!("get key-{key}")), "nothing");
    }
    assert_eq!(store.ask("put key small"), "ok");
}
