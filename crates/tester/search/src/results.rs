//! The folder with the results of the run that is shown.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use ovid_trace::{History, Trace, page};

use crate::report::Report;

pub struct Results {
    folder: PathBuf,
    /// Empty unless the run can be repeated.
    replay_command: String,
}

impl Results {
    /// Makes a new folder among those with this `title`, and points the link `latest` to it.
    pub fn create(store: &Path, title: &str) -> anyhow::Result<Self> {
        let runs = store.join(title);
        let folder = new_folder(&runs)?;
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
        Ok(Self { folder, replay_command: String::new() })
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
        command.clone_into(&mut self.replay_command);
    }

    /// Draws a trace into the results folder, and returns the path of the page.
    pub fn write_page(&self, name: &str, trace: Trace, report: &Report) -> anyhow::Result<PathBuf> {
        let (path, history) = (self.folder.join(name), History::of(trace));
        File::create(&path)
            .map(BufWriter::new)
            .and_then(|file| page::write_replayable(&history, &report.title, &self.replay_command, file))
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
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

/// Creates a folder named after the current time, with a numeric suffix if several runs start in one second.
fn new_folder(runs: &Path) -> anyhow::Result<PathBuf> {
    fs::create_dir_all(runs).with_context(|| format!("cannot create {}", runs.display()))?;
    let now = jiff::Zoned::now().strftime("%Y%m%dT%H%M%S").to_string();
    for number in 1.. {
        let name = if number == 1 { now.clone() } else { format!("{now}-{number}") };
        match fs::create_dir(runs.join(&name)) {
            Ok(()) => return Ok(runs.join(name)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot create {}", runs.join(name).display()));
            }
        }
    }
    unreachable!("some number is free")
}
