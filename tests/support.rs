//! Helpers for tests that run real processes: waiting, skipping, files, processes, ports and a browser.

pub(crate) mod browser;
pub(crate) mod grid;
mod lab_ports;
mod net;
mod process;
mod skip;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use tempfile::TempDir;

pub(crate) use self::lab_ports::lock_lab_ports;
pub(crate) use self::net::{Master, connect, free_ports, has_ipv6, http, localhost, loopback_network};
pub(crate) use self::process::{Console, Finished, OVID, Process, Run, cargo, in_own_process, ovid};
pub(crate) use self::skip::skip;

/// The timeout for every wait. Only a failing test reaches it, even on a busy machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);

/// Polls until `probe` returns a value.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "real processes are waited for in real time, with a limit")]
pub(crate) fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(start.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        // Back off to leave CPU time for the other tests.
        thread::sleep((start.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(100)));
    }
}

/// Polls until a condition holds.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(()));
}

/// The first of these programs on `PATH`.
pub(crate) fn find_program(names: &[&str]) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .flat_map(|folder| names.iter().map(move |name| folder.join(name)))
        .find(|path| path.is_file())
}

/// The root of the checkout.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary folder")
}

/// Replaces a file atomically, so that a running process never reads a partial file.
pub(crate) fn replace_file(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).and_then(|()| fs::rename(new, path)).expect("the file is replaced");
}
