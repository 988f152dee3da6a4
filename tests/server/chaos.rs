//! Tests that `ovid chaos` detects data loss and cleans up after itself.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::support::{Finished, Run, free_ports, ovid, temp_dir, wait_until};

/// `ovid chaos` on `ports` free ports. The arguments are separated by spaces.
fn chaos(ports: u16, arguments: &str) -> Command {
    let mut command = ovid(&["chaos", "--base-port", &free_ports(ports).0.to_string()]);
    command.args(arguments.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Checks that a run found a violation, whose description contains `parts`, and kept its files in `folder`.
fn assert_violation(output: &Finished, parts: &[&str], folder: &Path) {
    assert_eq!(output.code, Some(1), "{output}");
    assert!(parts.iter().all(|part| output.stdout.contains(part)), "{output}");
    assert!(
        output.stdout.contains(&format!("the run's logs and data are in {}", folder.display())),
        "{output}"
    );
}

/// The folders of all logs below `folder` that have a key which the clients no longer write much.
fn logs_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let folders = entries.filter(|path| path.is_dir());
    let (logs, others): (Vec<_>, Vec<_>) =
        folders.partition(|path| path.extension().is_some_and(|end| end == "local"));
    let below = others.iter().flat_map(|folder| logs_in(folder));
    logs.into_iter().filter(|log| has_later_keys(log)).chain(below).collect()
}

/// The keys are `k0-N` at first, then `k1-N`, and so on.
fn has_later_keys(log: &Path) -> bool {
    let segment = fs::read(log.join("0000000001.segment")).unwrap_or_default();
    segment.windows(4).any(|bytes| matches!(bytes, [b'k', b'1'..=b'9', b'-', b'0'..=b'9']))
}

#[test]
fn lost_writes_of_a_store_are_found() {
    // A history stays linearizable if the clients happen to overwrite every lost key before they read it.
    for attempts_left in (0..6).rev() {
        let folder = temp_dir();
        let mut run = chaos(3, "--servers 1 --faults kill --seconds 8 --dir").arg(folder.path()).start();
        let mut lost = 0;
        wait_until("it has ended", || {
            // The server finds no log after the next kill. A deletion after the last kill would only make the
            // log fail, so there is just one.
            if lost == 0 {
                // Without the file beside the log, the server cannot tell that it had one.
                let erase = |log: &PathBuf| {
                    fs::remove_file(log.with_added_extension("exists")).and_then(|()| fs::remove_dir_all(log))
                };
                lost = logs_in(&folder.path().join("data")).iter().flat_map(erase).count();
            }
            run.has_ended()
        });
        let output = run.finish();
        if output.code != Some(0) || attempts_left == 0 {
            assert!(lost > 0, "no log was deleted: {output}");
            let parts = ["VIOLATION: the history is not linearizable: ", " of k"];
            return assert_violation(&output, &parts, folder.path());
        }
    }
}

#[test]
fn lost_data_of_a_chat_is_found() {
    let folder = temp_dir();
    let words = "--service chat --servers 1 --clients 4 --faults kill --seconds 5 --dir";
    let run = chaos(6, words).arg(folder.path()).start();
    wait_until("users are there", || folder.path().join("strikes.log").exists());
    // The running servers keep writing to their deleted files, and find no data after the next kill.
    let stores = fs::read_dir(folder.path().join("data")).into_iter().flatten().flatten();
    let lost = stores.filter(|store| fs::remove_dir_all(store.path()).is_ok()).count();
    let output = run.finish();
    assert!(lost > 0, "no data was deleted: {output}");
    assert_violation(&output, &["VIOLATION: ", " cannot log in: "], folder.path());
}

#[test]
fn a_chat_survives_faults() {
    let report = chaos(14, "--service chat --clients 8 --seconds 5 --json").run().ok();
    assert!(report.contains("\"service\":\"chat\"") && report.contains("\"violations\":[]"), "{report}");
}

#[test]
fn gossip_daemons_survive_faults() {
    let words = "--service gossip --servers 5 --seconds 8 --faults kill,freeze,wipe,move --seed 3 --json";
    let result = chaos(40, words).run().json();
    for part in ["registered", "published", "noticed"] {
        assert!(result[part].as_u64().is_some_and(|count| count > 0), "{part}: {result}");
    }
}

#[test]
fn a_run_that_is_interrupted_leaves_nothing_behind() {
    let temporary = temp_dir();
    let mut run = chaos(3, "--servers 1 --faults kill --seconds 600").env("TMPDIR", temporary.path()).start();
    let is_empty = || fs::read_dir(temporary.path()).expect("there").next().is_none();
    wait_until("a server has written something", || !logs_in(temporary.path()).is_empty());
    run.signal(Signal::INT);
    assert_eq!(run.wait_for_exit().code(), Some(128 + Signal::INT.as_raw()));
    assert!(is_empty(), "{:?}", logs_in(temporary.path()));
}

#[test]
fn impossible_ports_are_rejected_before_anything_is_started() {
    for (port, servers) in [("0", "3"), ("55533", "3"), ("55535", "1"), ("65535", "9")] {
        let temporary = temp_dir();
        let output =
            ovid(&["chaos", "--base-port", port, "--servers", servers]).env("TMPDIR", temporary.path()).run();
        output.fails(2, &[&format!("--base-port {port}: expected 1 to 555")]);
        assert!(fs::read_dir(temporary.path()).expect("there").next().is_none(), "nothing is left");
    }
}
