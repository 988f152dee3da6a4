//! Several masters in turn drive one engine.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "the helpers of tests may panic too")]

#[path = "../../../../tests/support/skip.rs"]
mod skip;

use std::fs;

use ovid_engine::remote::{Shelf, serve};
use serde_json::{Value, json};

use self::skip::skip;

/// The program notes each real start in a folder that the engine does not restore.
#[test]
fn later_runs_skip_a_common_start_and_do_not_see_each_others_files() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().canonicalize().unwrap();
    let [own, outside] = ["own", "outside"].map(|name| folder.join(name));
    fs::create_dir(&own).and_then(|()| fs::create_dir(&outside)).unwrap();
    let script = "echo >>$0/starts; while echo x >>/own/ticks; do sleep 1; wc -l </own/ticks; done";
    let program = json!({
        "words": ["/bin/sh", "-c", script, outside], "folder": own, "environment": [["PATH", "/usr/bin:/bin"]],
        "mounts": [
            {"shown": "/", "real": "/", "is_writable": false},
            {"shown": "/own", "real": own, "is_writable": true},
            {"shown": outside, "real": outside, "is_writable": true},
        ],
        "temporary": folder, "power_loss": false,
    });
    let run = |key: &str, seconds: u64| {
        let until =
            |us: u64| vec![json!({"run": {"until_us": us, "is_watching": false, "is_listening": false}}); 20];
        let begin =
            [json!({"begin": {"key": key, "seed": 1, "steps_max": 100_000}}), json!({"host": {"host": 0}})];
        let start = [json!({"start": {"host": 0, "program": program}})];
        let (save, end) = ([json!("save")], [json!("end")]);
        let all = [&begin[..], &start, &until(1_500_000), &save, &until(seconds * 1_000_000), &end];
        format!("{}\n", Value::from(all.concat()))
    };
    let outcome = |bytes_max: u64| {
        let (mut replies, requests) =
            (Vec::new(), [run("a", 4), run("b", 4), run("a", 3), run("a", 4)].concat());
        serve(Some(Shelf::new(folder.join("store"), bytes_max)), requests.as_bytes(), &mut replies).unwrap();
        let starts = fs::read(outside.join("starts")).ok()?.len();
        assert!(!own.join("ticks").exists());
        fs::remove_file(outside.join("starts")).unwrap();
        Some((String::from_utf8(replies).unwrap(), starts))
    };
    let Some((shared, starts)) = outcome(1 << 30) else {
        return skip("virtual time is not available");
    };
    let replies: Vec<_> = shared.lines().collect();
    assert!(replies[0].contains(r#""3\n""#) && !replies[2].contains(r#""3\n""#), "{shared}");
    assert_eq!((replies[1], replies[3], starts), (replies[0], replies[0], 2));
    assert_eq!(outcome(0), Some((shared, 4)), "without room, every run starts the program");
}
