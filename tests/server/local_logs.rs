//! Tests local logs on real disks: damage, rows, and the old format of one file per log.

use std::fs;

use ovid::agent::Index;
use ovid_store::encode;

use crate::server::boxes::{Boxes, KVS};
use crate::support::{Finished, wait_for, wait_until};

/// A ledger with a local log. `more` is added to its attributes.
fn ledger(more: &str) -> String {
    format!(r#""l": {{"type": "ledger", "box": "{{0}}", "attrs": {{"log": "local"{more}}}}}"#)
}

#[test]
fn a_store_survives_a_torn_tail_and_a_damaged_record() {
    let mut boxes = Boxes::new(2, KVS);
    boxes.start(0, &[]);
    boxes.start(1, &[]);
    let mut client = boxes.attach(1, "client");
    for key in ["a", "b", "c", "d"] {
        assert_eq!(client.ask(&format!("put {key} value-of-{key}")), "ok");
    }
    boxes.kill(0);
    let segment = boxes.data_of(0).join("store.local/0000000001.segment");
    let mut bytes = fs::read(&segment).expect("there");
    let place = |value: &[u8]| {
        bytes.windows(value.len()).position(|window| window == value).expect("written as it is")
    };
    let (second, last) = (place(b"value-of-b"), place(b"value-of-d"));
    // Flip a bit of the second value, and cut off the end of the last record.
    bytes[second + 9] ^= 1;
    bytes.truncate(last + 8);
    fs::write(&segment, &bytes).expect("written");
    let Finished { code, stdout: report, .. } = boxes.log("verify", 0, "store.local");
    assert_eq!(code, Some(1), "{report}");
    assert!(report.contains("its agent serves nothing until"), "{report}");
    boxes.start(0, &[]);
    let answer = client.ask("get a");
    assert!(answer.starts_with("error") && answer.contains("to accept the loss"), "{answer}");
    fs::remove_file(segment.with_file_name("lost")).expect("there");
    wait_until("the store serves", || client.ask("get a").starts_with("value"));
    assert_eq!(client.ask("get a"), "value value-of-a");
    assert_eq!(client.ask("get b"), "nothing", "a damaged value is never returned");
    assert_eq!(client.ask("get c"), "value value-of-c");
    assert_eq!(client.ask("get d"), "nothing");
    assert_eq!(client.ask("put d again"), "ok");
    boxes.kill(0);
    boxes.start(0, &[]);
    assert_eq!(client.ask("get d"), "value again");
}

#[test]
fn an_undamaged_log_in_the_old_format_is_migrated() {
    let mut boxes = Boxes::new(1, &ledger(""));
    let (folder, mut bytes) = (boxes.data_of(0), Vec::new());
    for (index, line) in (1..).zip(["one", "two", "three"]) {
        // A record holds the id of the ledger instance, the line's sequence number, and then the line.
        encode(Index(index), &[&[7; 16], line.as_bytes()].concat(), &mut bytes);
    }
    let mut damaged = bytes.clone();
    let place = damaged.windows(3).position(|window| window == b"two").expect("written as it is");
    damaged[place] ^= 1;
    fs::create_dir_all(&folder).expect("made");
    fs::write(folder.join("l.log"), damaged).expect("written");
    boxes.start(0, &[]);
    for (command, expected) in
        [("append four", "error unknown "), ("count", "error failed "), ("read 1", "error failed ")]
    {
        let answer = boxes.attach(0, "l").ask(command);
        assert!(
            answer.starts_with(expected) && answer.contains("l.log is a log in the old single-file format"),
            "{answer}"
        );
    }
    boxes.kill(0);
    fs::write(folder.join("l.log"), bytes).expect("written");
    for lines in [4, 5] {
        boxes.start(0, &[]);
        let mut session = boxes.attach(0, "l");
        assert_eq!(session.ask("append another"), format!("ok {lines}"));
        assert_eq!(session.ask("read 2"), "ok two");
        assert!(folder.join("l.log.taken").exists() && !folder.join("l.log").exists());
        boxes.kill(0);
    }
}

#[test]
fn records_covered_by_rows_are_deleted_and_can_still_be_read() {
    let mut boxes = Boxes::new(1, &ledger(r#", "rows": true"#));
    boxes.start(0, &[]);
    let mut session = boxes.attach(0, "l");
    let line = "x".repeat(1024 * 1024);
    for number in 1..=10 {
        assert_eq!(session.ask(&format!("append {number} {line}")), format!("ok {number}"));
    }
    let counted = session.ask("count");
    // Rows are committed in the background, and a graceful shutdown waits for them.
    let inspect = || boxes.log("inspect", 0, "l.local").stdout;
    wait_until("the first entries are deleted", || {
        let shown = inspect();
        shown.starts_with("entries ") && !shown.starts_with("entries 1 to")
    });
    assert_eq!(boxes.control_session(0).ask("stop"), "stopping");
    let shown = wait_for("the log is closed", || {
        Some(inspect()).filter(|shown| shown.contains(" bytes, up to entry "))
    });
    boxes.kill(0);
    assert!(
        shown
            .lines()
            .any(|line| line.starts_with("rows: 8 with") && line.ends_with("up to entry 8 of term 0")),
        "{shown}"
    );
    assert!(!shown.starts_with("entries 1 to"), "{shown}");
    boxes.start(0, &[]);
    let mut session = boxes.attach(0, "l");
    assert_eq!(session.ask("count"), counted);
    assert_eq!(session.ask("read 1"), format!("ok 1 {line}"));
    assert_eq!(session.ask("append more"), "ok 11");
    let counted = session.ask("count");
    boxes.kill(0);
    // Unreadable rows are reported, and used again once they are restored.
    let (rows, aside) =
        (boxes.data_of(0).join("l.local/rows.redb"), boxes.data_of(0).join("l.local/rows.damaged"));
    let sound = fs::read(&rows).expect("there");
    fs::write(&rows, [&[0x5A; 4096], &sound[4096..]].concat()).expect("written");
    for _ in 0..2 {
        boxes.start(0, &[]);
        let answer = boxes.attach(0, "l").ask("count");
        assert!(answer.starts_with("error failed ") && answer.contains("the rows up to record "), "{answer}");
        boxes.kill(0);
        assert!(aside.exists() && !rows.exists());
    }
    fs::write(&aside, sound).expect("written");
    boxes.start(0, &[]);
    assert_eq!(boxes.attach(0, "l").ask("count"), counted);
    boxes.kill(0);
    // Without rows the first lines are missing.
    boxes.write(1, &ledger(""));
    boxes.start(0, &[]);
    let answer = boxes.attach(0, "l").ask("append more");
    assert!(answer.contains("this agent is not configured to keep rows"), "{answer}");
}
