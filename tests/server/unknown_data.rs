//! Tests that a server that finds intact data written by a newer version halts, reports why, and exits with
//! status 2.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ovid::agent::{Applied, Entry, Index, Row, Term, Write};
use ovid_store::LogStore;

use crate::server::boxes::Boxes;
use crate::support::{Console, Run, loopback_network, ovid, temp_dir, wait_for};

const CAUSE: &str = "a later version of ovid";

/// Replaces a local log with one that holds only this record or, if `key` is given, only this row.
fn write_log(log: &Path, key: Option<&'static str>, bytes: &[u8]) {
    let _ = fs::remove_dir_all(log);
    let mut store = LogStore::open(log).expect("a new log").store;
    let (index, term, record) = (Index(1), Term(0), bytes::Bytes::copy_from_slice(bytes));
    store.write(&Write::Append { entry: Entry { index, term, record: record.clone() } }).expect("written");
    if let Some(key) = key {
        let applied = Applied { index, ..Applied::default() };
        let rows = vec![Row { key: key.into(), value: Some(record) }];
        store.write(&Write::Apply { applied, rows }).expect("written");
    }
    store.sync().expect("durable");
}

/// Checks that the server exits on its own with status 2, and that its error mentions `what` and the cause.
#[track_caller]
fn assert_halts(command: &mut Command, what: &str) {
    let mut server = command.stdout(Stdio::null()).stderr(Stdio::piped()).start();
    server.wait_for_exit();
    server.finish().fails(2, &["has halted: cannot understand", what, CAUSE]);
}

fn run_box(boxes: &Boxes) -> Command {
    let mut command = ovid(&["grid", "run", "grid.json", &boxes.address(0)]);
    command.current_dir(boxes.folder());
    command
}

#[test]
fn a_store_and_a_chat_halt_at_an_unknown_record_or_row() {
    for (kind, more) in [("kvs", ""), ("messenger", r#", "clients": "127.0.0.1:0", "group_tag": "t""#)] {
        let agent =
            format!(r#""a": {{"type": "{kind}", "box": "{{0}}", "attrs": {{"log": "local"{more}}}}}"#);
        let boxes = Boxes::new(1, &agent);
        let log = boxes.data_of(0).join("a.local");
        // The record is large enough to trigger a snapshot. No snapshot may cover it, so the second start has
        // to halt too.
        write_log(&log, None, &vec![b'x'; 5 << 20]);
        for _ in 0..2 {
            assert_halts(&mut run_box(&boxes), "record 1");
        }
        write_log(&log, Some("zones"), b"[]");
        assert_halts(&mut run_box(&boxes), "row");
    }
}

#[test]
fn a_box_with_other_agents_keeps_running_and_fails_when_it_stops() {
    let agents = r#""store": {"type": "kvs", "box": "{0}", "attrs": {"log": "local"}},
        "other": {"type": "ledger", "box": "{0}", "attrs": {"log": "memory"}}"#;
    let boxes = Boxes::new(1, agents);
    write_log(&boxes.data_of(0).join("store.local"), None, br#"{"rename": {"from": "a", "to": "b"}}"#);
    let server = run_box(&boxes).stderr(Stdio::piped()).start();
    let mut control = boxes.control_session(0);
    let trouble = wait_for("the store halts", || {
        let status = control.status();
        status["agents"].as_array()?.iter().find_map(|agent| agent["trouble"].as_str().map(str::to_owned))
    });
    assert!(trouble.contains("`rename`") && trouble.contains(CAUSE), "{trouble}");
    assert_eq!(boxes.attach(0, "other").ask("append a line"), "ok 1");
    control.send("stop");
    server.finish().fails(2, &["agent store has halted"]);
}

/// The only local log under `folder`.
fn find_log(folder: &Path) -> Option<PathBuf> {
    let mut paths = fs::read_dir(folder).ok()?.map(|entry| entry.expect("an entry").path());
    paths
        .find_map(|path| if path.extension()? == "local" { Some(path) } else { None })
        .or_else(|| fs::read_dir(folder).ok()?.find_map(|entry| find_log(&entry.expect("an entry").path())))
}

#[test]
fn the_gossip_daemon_and_herd_halt_at_an_unknown_record_value_or_format() {
    let [a, b, c] = loopback_network();
    let ip = format!("{a}.{b}.{c}.1");
    let gossip = format!("gossip serve --bind {ip} --http {ip}:8080 --dns {ip}:8600");
    let herd = format!("herd serve --listen {ip} --http {ip}:8081 --irc none --nick ann");
    for (words, key) in [(gossip, "check/default/web"), (herd, "message/a/b/1")] {
        let folder = temp_dir();
        let serve = || {
            let mut command = ovid(&words.split(' ').collect::<Vec<_>>());
            command.arg("--data").arg(folder.path());
            command
        };
        let first_run = Console::start(&mut serve());
        let log = wait_for("the log exists", || find_log(folder.path()));
        drop(first_run);
        write_log(&log, None, b"later");
        assert_halts(&mut serve(), "record 1");
        write_log(&log, Some(key), b"later");
        assert_halts(&mut serve(), key);
        write_log(&log, Some("format"), b"2");
        assert_halts(&mut serve(), "format 2");
    }
}
