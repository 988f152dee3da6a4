//! Tracks the process groups that this program starts, so that none outlives it. On a signal, the handler
//! kills all groups, removes the temporary folders and exits. Each group is started and registered under a
//! lock that the handler also takes, so the handler cannot miss a group.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

static GROUPS: Mutex<Vec<Pid>> = Mutex::new(Vec::new());
static FOLDERS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Whether a signal has triggered the shutdown. Set before the first group is killed.
static ENDING: AtomicBool = AtomicBool::new(false);

/// Whether a signal has triggered the shutdown. If so, the exit of a group is not an error.
pub fn is_ending() -> bool {
    ENDING.load(Ordering::SeqCst)
}

/// Installs a handler for SIGINT, SIGTERM and SIGHUP that kills all groups and exits with the conventional
/// status, 128 plus the signal number.
pub fn end_on_signals() -> anyhow::Result<()> {
    let mut signals = signal_hook::iterator::Signals::new([SIGINT, SIGTERM, SIGHUP])
        .context("cannot install signal handlers")?;
    std::thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            // The lock is never released, so nothing can be started between the kill and the exit.
            let groups = locked();
            ENDING.store(true, Ordering::SeqCst);
            for &group in groups.iter() {
                let _ = kill_process_group(group, Signal::KILL);
            }
            // Wait for the processes to exit, so that nothing writes to their folders any more. Errors are
            // ignored, because they mean that there is no process left to wait for.
            for &group in groups.iter() {
                let _ = waitid(WaitId::Pid(group), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
            }
            let folders = FOLDERS.lock().unwrap_or_else(PoisonError::into_inner);
            for folder in folders.iter() {
                let _ = std::fs::remove_dir_all(folder);
            }
            std::process::exit(128 + signal);
        }
    });
    Ok(())
}

/// A child process that leads its own process group. Dropping it kills the group and waits for the leader.
#[derive(Debug)]
pub struct Group {
    leader: Child,
    pgid: Pid,
}

impl Group {
    /// Starts `command` as the leader of a new process group.
    pub fn start(command: &mut Command) -> anyhow::Result<Self> {
        let mut groups = locked();
        let program = command.get_program().to_string_lossy().into_owned();
        let leader = command.process_group(0).spawn().with_context(|| format!("cannot start `{program}`"))?;
        let pgid = Pid::from_child(&leader);
        groups.push(pgid);
        Ok(Self { leader, pgid })
    }

    /// The process group id, which equals the leader's process id.
    pub fn pgid(&self) -> i32 {
        self.pgid.as_raw_nonzero().get()
    }

    /// Sends a signal to every process of the group.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        kill_process_group(self.pgid, signal).with_context(|| format!("cannot signal group {}", self.pgid()))
    }

    /// Describes how the leader exited, or returns `None` while it runs. This does not reap the leader, so
    /// the operating system cannot reuse the group id yet.
    pub fn leader_end(&self) -> Option<String> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(self.pgid), options).ok()??;
        Some(match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => format!("exited with status {code}"),
            (None, Some(signal)) => format!("was killed by signal {signal}"),
            (None, None) => "ended".to_owned(),
        })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Signalling fails if the group has already exited, which is fine.
        let _ = kill_process_group(self.pgid, Signal::KILL);
        let _ = self.leader.wait();
        locked().retain(|&group| group != self.pgid);
    }
}

/// Starts a group with standard input and output redirected to `/dev/null`.
pub fn start_quietly(command: &mut Command, stderr: impl Into<Stdio>) -> anyhow::Result<Group> {
    Group::start(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr))
}

/// A temporary folder. It is removed with its contents when dropped, or when a signal terminates the process.
#[derive(Debug)]
pub struct Folder(PathBuf);

impl Folder {
    /// Creates a folder inside `parent`, which must exist. The folder gets a unique name that starts with
    /// `name`.
    pub fn create_in(parent: &Path, name: &str) -> anyhow::Result<Self> {
        let mut folders = FOLDERS.lock().unwrap_or_else(PoisonError::into_inner);
        let mut number = 0;
        loop {
            let path = parent.join(format!("{name}-{}-{number}", std::process::id()));
            match std::fs::create_dir(&path) {
                Ok(()) => {
                    folders.push(path.clone());
                    return Ok(Self(path));
                }
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => {
                    return Err(error)
                        .with_context(|| format!("cannot create the folder {}", path.display()));
                }
            }
        }
    }

    /// The path of the folder.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Prevents the folder from being removed on drop or on a signal.
    pub fn keep(self) {
        let mut folders = FOLDERS.lock().unwrap_or_else(PoisonError::into_inner);
        folders.retain(|folder| folder != &self.0);
        drop(folders);
        std::mem::forget(self);
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let mut folders = FOLDERS.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = std::fs::remove_dir_all(&self.0);
        folders.retain(|folder| folder != &self.0);
    }
}

fn locked() -> MutexGuard<'static, Vec<Pid>> {
    GROUPS.lock().unwrap_or_else(PoisonError::into_inner)
}
