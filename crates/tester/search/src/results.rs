//! The folder with the results of the run that is shown.

mod redacting;

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use ovid_trace::redaction::Redaction;
use ovid_trace::{History, Trace, page};

use crate::report::Report;
use crate::store::{self, Lease};

pub struct Results {
    folder: PathBuf,
    /// Empty unless the run can be repeated.
    replay_command: String,
    pub redaction: Redaction,
    _lease: Lease,
}

impl Results {
    /// Makes a new folder among those with this `title`, and points the link `latest` to it. Old results make
    /// room for it, except those that the other `shards` may have written.
    pub fn create(store: &Path, title: &str, shards: u32, redaction: Redaction) -> anyhow::Result<Self> {
        store::remove_abandoned(store);
        store::prune(store, shards.saturating_sub(1) as usize);
        let (runs, now) =
            (store.join(title), jiff::ZonedDateTime::now().strftime(store::TIME_FORMAT).to_string());
        let names = [now.clone()].into_iter().chain((2..u32::MAX).map(|number| format!("{now}-{number}")));
        let lease = Lease::new(&runs, names)
            .with_context(|| format!("cannot create a folder in {}", runs.display()))?;
        let folder = &lease.folder;
        store::ignore_link_in_git(store);
        fs::create_dir(folder.join("node-logs"))?;
        let latest = store.join("latest");
        // Replace the `latest` symlink of a previous run. If `latest` is not a symlink, it is left alone and
        // this run gets no link.
        // Another shard may have just removed it.
        if latest.is_symlink()
            && let Err(error) = fs::remove_file(&latest)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error).with_context(|| format!("cannot replace {}", latest.display()));
        }
        if let Ok(target) = folder.strip_prefix(store) {
            let _ = std::os::unix::fs::symlink(target, &latest);
        }
        // The path must be absolute, because nodes run in their own working directories.
        let folder = fs::canonicalize(folder)?;
        Ok(Self { folder, replay_command: String::new(), redaction, _lease: lease })
    }

    /// Whether a folder is the store of some test.
    pub fn is_store(path: &Path) -> bool {
        path.join("latest").is_symlink() && path.join("latest/results.json").exists()
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Lets each event of the pages offer this command with its `--stop-at`.
    pub fn set_replay_command(&mut self, command: &str) {
        self.replay_command = self.redaction.text(command).into_owned();
    }

    /// Draws a trace into the results folder, and returns the path of the page.
    pub fn write_page(&self, name: &str, mut trace: Trace, report: &Report) -> anyhow::Result<PathBuf> {
        assert!(REDACTED.contains(&name));
        for event in &mut trace.events {
            self.redaction.event(event);
        }
        let title = self.redaction.text(&report.title);
        let (path, history) = (self.folder.join(name), History::of(trace));
        File::create(&path)
            .map(BufWriter::new)
            .and_then(|file| page::write_replayable(&history, &title, &self.replay_command, file))
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    /// Call this when all files have been written. Those that are named `done` need no redaction.
    pub fn redact(&self, done: &[&str]) -> anyhow::Result<()> {
        redacting::folder(&self.redaction, &self.folder, &[&REDACTED, done].concat())
            .with_context(|| format!("cannot hide the credentials in {}", self.folder.display()))
    }

    /// Writes the verdict, and removes the nodes' working directories if they are empty, as most are.
    pub fn finish(&self, report: &Report) -> io::Result<()> {
        fs::write(self.folder.join("results.json"), format!("{:#}\n", report.json()))?;
        for node in fs::read_dir(self.folder.join("nodes")).into_iter().flatten().flatten() {
            let _ = fs::remove_dir(node.path());
        }
        let _ = fs::remove_dir(self.folder.join("nodes"));
        Ok(())
    }
}

/// These are redacted when they are written.
const REDACTED: [&str; 2] = ["failure.html", "messages.html"];
