//! The command line of `ovid trace`.

use std::path::Path;

use crate::support::{Finished, Run, ovid, temp_dir};
use crate::trace::chatroom;

/// Runs `ovid trace` in a folder.
fn trace(folder: &Path, words: &[&str]) -> Finished {
    ovid(&["trace"]).args(words).current_dir(folder).run()
}

/// Writes one file per server. As with real servers, each clock starts when its process does.
fn write_traces(folder: &Path) -> usize {
    let events = chatroom::run(1, 3, 8);
    for (server, late_ns) in [("0", 0), ("1", 5_000_000), ("2", 11_000_000)] {
        let unix_ns = 1_700_000_000_000_000_000u64 + late_ns;
        let mut lines =
            format!("{{\"at_ns\":0,\"server\":\"{server}\",\"event\":\"origin\",\"unix_ns\":{unix_ns}}}\n");
        for event in events.iter().filter(|event| event.server == server) {
            let mut event = event.clone();
            event.at_ns = event.at_ns.saturating_sub(late_ns);
            lines += &(serde_json::to_string(&event).expect("JSON") + "\n");
        }
        std::fs::write(folder.join(format!("server-{server}.jsonl")), lines).expect("written");
    }
    events.iter().filter(|event| !event.server.is_empty()).count()
}

#[test]
fn traces_of_several_servers_are_merged() {
    let folder = temp_dir();
    let count = write_traces(folder.path());
    let stats = trace(folder.path(), &["stats", "."]);
    assert!(stats.stdout.starts_with(&format!("{count} events at 3 servers in 1.")), "{stats}");

    let html = trace(
        folder.path(),
        &["html", "server-0.jsonl", "server-1.jsonl", "server-2.jsonl", "-o", "run.html"],
    );
    assert!(html.is_ok() && html.stdout.is_empty() && html.stderr.is_empty(), "{html:?}");
    let page = std::fs::read_to_string(folder.path().join("run.html")).expect("written");
    assert!(
        page.starts_with("<!DOCTYPE html>") && page.contains("\"title\":\"server-0, server-1, server-2\"")
    );

    let log = trace(folder.path(), &["shiviz", "."]).stdout;
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines[..2], ["(?<event>.*)\\n(?<host>\\S+) (?<clock>\\{.*\\})", ""]);
    let drops = log.matches("is lost").count();
    assert_eq!(drops, 0, "drops have no clock");
    // ShiViz requires that each server's own entry counts 1, 2, 3 ...
    let mut counts = [0; 3];
    for pair in lines[2..].chunks(2) {
        let (host, clock) = pair[1].split_once(' ').expect("a host and a clock");
        let clock: serde_json::Value = serde_json::from_str(clock).expect("JSON");
        let server: usize = host.parse().expect("a number");
        counts[server] += 1;
        assert_eq!(clock[host], counts[server], "{pair:?}");
    }
    assert!(counts.iter().all(|&count| count > 5), "{counts:?}");
}

#[test]
fn errors_are_reported_with_their_position() {
    let folder = temp_dir();
    write_traces(folder.path());
    let cut = folder.path().join("server-1.jsonl");
    let whole = std::fs::read_to_string(&cut).expect("written");
    std::fs::write(&cut, &whole[..whole.len() - 9]).expect("written");
    let stats = trace(folder.path(), &["stats", "."]);
    assert!(stats.is_ok());
    let line = whole.lines().count();
    assert_eq!(
        stats.stderr,
        format!("ovid: ./server-1.jsonl:{line}: the last line is truncated and was skipped\n")
    );

    std::fs::write(&cut, "hello\n").expect("written");
    let html = trace(folder.path(), &["html", ".", "-o", "run.html"]);
    assert_eq!(html.code, Some(2));
    assert!(html.stderr.starts_with("ovid: ./server-1.jsonl:1: invalid trace event: "), "{html:?}");
    assert!(!folder.path().join("run.html").exists(), "no partial files are left");

    let html = trace(folder.path(), &["html", "server-0.jsonl", "-o", "no/such/folder.html"]);
    assert!(html.stderr.starts_with("ovid: cannot write no/such/folder.html: "), "{html:?}");
}

#[test]
fn a_trace_is_the_same_however_it_was_saved() {
    let folder = temp_dir();
    write_traces(folder.path());
    let name = folder.path().join("server-0.jsonl");
    let stats = || trace(folder.path(), &["stats", "server-0.jsonl"]).stdout;
    let (plain, expected) = (std::fs::read_to_string(&name).expect("written"), stats());
    assert!(expected.contains(" events at "), "{expected}");
    let windows = plain.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [windows.into_bytes(), marked.into_bytes(), utf16] {
        std::fs::write(&name, saved).expect("written");
        assert_eq!(stats(), expected);
    }
}
