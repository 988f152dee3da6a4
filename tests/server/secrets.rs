//! Tests that secrets are neither printed nor left readable, and that `ovid grid check` finds unusable TLS
//! settings.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::server::boxes::Boxes;
use crate::support::{Run, wait_until};

/// The files and folders at or below `path` that grant anything to other users.
fn open_to_others(path: &Path) -> Vec<PathBuf> {
    let below = fs::read_dir(path).into_iter().flatten().flatten().flat_map(|it| open_to_others(&it.path()));
    let is_open = fs::metadata(path).is_ok_and(|it| it.permissions().mode() & 0o077 != 0);
    below.chain(is_open.then(|| path.to_owned())).collect()
}

#[test]
fn grid_check_prints_no_secret() {
    let boxes = Boxes::new(
        1,
        r#""chat": {"type": "messenger", "box": "{0}", "attrs": {"log": "local", "clients": "127.0.0.1:4201",
            "secret": "SECRET-1", "archive": "postgres://chat:SECRET-2@127.0.0.1:9/chat"}},
        "store": {"type": "kvs", "replicas": 1, "boxes": ["{0}"],
            "attrs": {"http": "127.0.0.1:8511", "tokens": ["SECRET-3"]}}"#,
    );
    let shown = boxes.ovid("grid check grid.json").ok();
    assert!(!shown.contains("SECRET") && shown.contains("@127.0.0.1:9/chat"), "{shown}");
}

#[test]
fn data_and_backups_are_private_and_older_ones_get_a_warning() {
    let store = r#""s": {"type": "kvs", "replicas": 1, "boxes": ["{0}"], "attrs": {"backup": "copies"}}"#;
    let mut boxes = Boxes::new(1, store);
    fs::set_permissions(boxes.folder(), Permissions::from_mode(0o755)).expect("changed");
    boxes.start(0, &[]);
    wait_until("the put succeeds", || boxes.attach(0, "s@1").ask("put a b").starts_with("ok"));
    wait_until("the rows are written", || boxes.data_of(0).join("s-1.store/rows.redb").exists());
    wait_until("there is a backup", || boxes.ovid("backup verify grid.json").is_ok());
    boxes.kill(0);
    let folders = ["data", "copies"].map(|name| boxes.folder().join(name));
    assert_eq!(folders.each_ref().map(|folder| open_to_others(folder)), [[], []] as [[PathBuf; 0]; 2]);
    assert!(!boxes.stderr_of(0).contains("chmod"));

    Command::new("chmod").args(["-R", "go+rX"]).args(&folders).run().ok();
    boxes.start(0, &[]);
    wait_until("both are reported", || boxes.stderr_of(0).matches("other users can read").count() >= 2);
    boxes.kill(0);
    for (_, command) in boxes.stderr_of(0).lines().filter_map(|line| line.split_once(": run ")) {
        Command::new("sh").args(["-c", command]).run().ok();
    }
    assert!(open_to_others(&boxes.data_of(0)).is_empty() && open_to_others(&folders[1]).is_empty());
}

#[test]
fn grid_check_reports_tls_settings_that_cannot_work() {
    let store = r#""s": {"type": "kvs", "replicas": 1, "boxes": ["{0}"],
        "attrs": {"http": "127.0.0.1:8511", "tls": true}}"#;
    let assert_problem = |boxes: &Boxes, text: &str| {
        let check = boxes.ovid("grid check grid.json");
        assert!(check.code == Some(1) && check.stdout.contains(text), "{check}");
    };
    assert_problem(&Boxes::new(1, store), "the box has no certificate");
    let files = r#", "tls": {"certificate": "tls/certificate.pem", "key": "tls/key.pem",
        "authority": "tls/authority.pem"}"#;
    let boxes = Boxes::with(1, store, |_| files.to_owned());
    assert_problem(&boxes, "tls/certificate.pem");
    boxes.ovid("cert --name 127.0.0.1 --out tls").ok();
    boxes.ovid("grid check grid.json").ok();
}
