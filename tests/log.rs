//! Tests the output and the exit status of `ovid log`.

use std::fs;
use std::path::Path;

use ovid::agent::{Applied, Entry, Index, Row, Term, Write};
use ovid_store::LogStore;
use tempfile::TempDir;

use crate::support::{Finished, Run, ovid, temp_dir, wait_until};

fn log(verb: &str, folder: &Path) -> Finished {
    ovid(&["log", verb]).arg(folder).run()
}

/// A log of ten entries in two terms, with rows up to the fourth.
fn folder() -> TempDir {
    let folder = temp_dir();
    let mut store = LogStore::open(folder.path()).expect("a new store").store;
    for index in 1..=10 {
        let record = format!("record {index}").into();
        let entry = Entry { index: Index(index), term: Term(1 + index / 6), record };
        store.write(&Write::Append { entry }).expect("written");
    }
    store.write(&Write::State { state: "vote".into() }).expect("written");
    let applied = Applied { index: Index(4), term: Term(1), meta: "".into() };
    let rows = vec![Row { key: "key".into(), value: Some("value".into()) }];
    store.write(&Write::Apply { applied, rows }).expect("written");
    store.sync().expect("synced");
    drop(store);
    // A child process that another test is spawning holds a copy of the lock until its `exec`.
    wait_until("the lock is released", || !log("verify", folder.path()).stdout.contains("in use"));
    folder
}

fn flip_bit(path: &Path, what: &[u8]) {
    let mut bytes = fs::read(path).expect("a file");
    let place = bytes.windows(what.len()).position(|part| part == what).expect("it is there");
    bytes[place] ^= 1;
    fs::write(path, bytes).expect("written");
}

#[test]
fn an_undamaged_log_is_printed_as_text_and_json_and_verified() {
    let folder = folder();
    let shown = log("inspect", folder.path()).ok();
    for line in ["entries 1 to 10", "term 2 from entry 6", "rows: 1 with 8 bytes, up to entry 4 of term 1"] {
        assert!(shown.lines().any(|shown| shown == line), "{line}: {shown}");
    }
    let json = ovid(&["log", "inspect", "--json"]).arg(folder.path()).run().json();
    assert_eq!((&json["last"], &json["state"]["slots"][0]), (&10.into(), &"same".into()));
    assert_eq!(log("verify", folder.path()).ok(), "ok: entries 1 to 10\n");
}

#[test]
fn damage_is_reported_with_its_position_and_status_1() {
    let folder = folder();
    flip_bit(&folder.path().join("0000000001.segment"), b"record 7");
    let Finished { code, stdout: lines, .. } = log("verify", folder.path());
    assert_eq!(code, Some(1), "{lines}");
    assert!(lines.contains("unreadable") && lines.contains("lost: entries 7 to 7"), "{lines}");
    assert!(lines.contains("neither votes nor leads"), "{lines}");
}

#[test]
fn the_log_of_a_running_server_can_be_verified() {
    let folder = folder();
    let store = LogStore::open(folder.path()).expect("opened");
    let verified = log("verify", folder.path()).ok();
    assert!(verified.contains("in use by a server"), "{verified}");
    drop(store);
}

#[test]
fn a_path_without_a_log_is_an_error() {
    let folder = folder();
    log("verify", &folder.path().join("state")).fails(2, &["expected the folder of a log"]);
    log("inspect", &folder.path().join("nowhere")).fails(2, &["nowhere"]);
}
