//! The process of one node: its input and output lines, its standard error, and its exit.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::Context;
use ovid_agent::text::print_note;
use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::results::last_lines;

/// The settings for starting nodes.
#[derive(Debug)]
pub(super) struct Launch {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<OsString>,
    /// The parent of the nodes' working directories. A node keeps its directory when it is killed and
    /// restarted.
    pub(super) folders: PathBuf,
    pub(super) logs: PathBuf,
    /// Whether standard error is printed as well as logged.
    pub(super) shows_errors: bool,
}

/// A running node. It has its own process group, so Ctrl-C reaches only ovid, which then stops the node.
/// Dropping this value kills the whole group.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) node: u32,
    pub(super) input: ChildStdin,
    pub(super) output: ChildStdout,
    /// The pipe for standard error. It exists only if `Launch::shows_errors` is set. Otherwise the node
    /// writes directly to its log file.
    pub(super) errors: Option<ChildStderr>,
    log: File,
    log_path: PathBuf,
    child: Child,
    group: Pid,
    /// Input for the node. The bytes from `written` on have not been written to the pipe yet.
    unread: Vec<u8>,
    written: usize,
    /// An incomplete line of output.
    partial: Vec<u8>,
}

/// The result of reading a node's output.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lines {
    /// Complete lines, including their newlines.
    Some(Vec<u8>),
    /// The node has closed its output.
    Ended,
}

impl Process {
    pub(super) fn start(launch: &Launch, node: u32) -> anyhow::Result<Self> {
        let folder = launch.folders.join(format!("n{node}"));
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let log_path = launch.logs.join(format!("n{node}.log"));
        let log = OpenOptions::new().create(true).append(true).read(true).open(&log_path);
        let log = log.with_context(|| format!("cannot write {}", log_path.display()))?;
        let errors = if launch.shows_errors { Stdio::piped() } else { log.try_clone()?.into() };
        let mut child = Command::new(&launch.program)
            .args(&launch.arguments)
            .current_dir(&folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors)
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start {}", launch.program.display()))?;
        let pipes = (child.stdin.take(), child.stdout.take());
        let (Some(input), Some(output)) = pipes else { unreachable!("both streams are piped") };
        let process = Self {
            node,
            input,
            output,
            errors: child.stderr.take(),
            log,
            log_path,
            group: Pid::from_child(&child),
            child,
            unread: Vec::new(),
            written: 0,
            partial: Vec::new(),
        };
        // Make writes non-blocking, so that a node that stops reading cannot stall the others.
        ioctl_fionbio(&process.input, true)?;
        Ok(process)
    }

    pub(super) fn push(&mut self, line: &[u8]) {
        self.unread.extend_from_slice(line);
        self.unread.push(b'\n');
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Writes as much input as the pipe accepts. The error is a message for the user.
    pub(super) fn flush(&mut self) -> Result<(), String> {
        while self.written < self.unread.len() {
            match self.input.write(&self.unread[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if self.unread.len() - self.written > UNREAD_BYTES_MAX {
                        let mebibytes = UNREAD_BYTES_MAX >> 20;
                        return Err(format!(
                            "n{} has left more than {mebibytes} MiB of messages unread",
                            self.node
                        ));
                    }
                    if self.written > self.unread.len() / 2 {
                        self.unread.drain(..self.written);
                        self.written = 0;
                    }
                    return Ok(());
                }
                // The node has closed its input. If the node has exited, the next read of its output detects
                // the exit.
                Err(_) => break,
            }
        }
        self.unread.clear();
        self.written = 0;
        Ok(())
    }

    /// Reads the available output. Call this only when the output is readable.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> Result<Lines, String> {
        let count = match self.output.read(buffer) {
            Ok(0) => return Ok(Lines::Ended),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => 0,
            Err(error) => return Err(format!("cannot read the output of n{}: {error}", self.node)),
        };
        let read = &buffer[..count];
        let Some(end) = memchr::memrchr(b'\n', read) else {
            self.partial.extend_from_slice(read);
            if self.partial.len() > LINE_BYTES_MAX {
                return Err(format!(
                    "n{} wrote more than {} MiB without a newline",
                    self.node,
                    LINE_BYTES_MAX >> 20
                ));
            }
            return Ok(Lines::Some(Vec::new()));
        };
        let mut lines = std::mem::take(&mut self.partial);
        lines.extend_from_slice(&read[..=end]);
        self.partial.extend_from_slice(&read[end + 1..]);
        Ok(Lines::Some(lines))
    }

    /// Copies standard error to the log file and the terminal.
    pub(super) fn copy_errors(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let Some(errors) = &mut self.errors else { return Ok(()) };
        let count = errors.read(buffer)?;
        if count == 0 {
            self.errors = None;
            return Ok(());
        }
        self.log.write_all(&buffer[..count])?;
        for line in buffer[..count].split_inclusive(|&byte| byte == b'\n') {
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            print_note(&format!("n{}: {}", self.node, ovid_agent::text::printable_bytes(line, "")));
        }
        Ok(())
    }

    pub(super) fn signal(&self, signal: Signal) {
        // Ignore the error that occurs if the whole process group has just exited.
        let _ = kill_process_group(self.group, signal);
    }

    /// Describes how the process exited, after it has closed its output. The description includes the last
    /// lines of its standard error.
    pub(super) fn end(mut self, buffer: &mut [u8]) -> String {
        while self.errors.is_some() && self.copy_errors(buffer).is_ok() {}
        let status = match self.child.try_wait() {
            Ok(Some(status)) => status.to_string(),
            // The process may be about to exit, or may keep running with its output closed.
            _ => wait_briefly_for_exit(&mut self.child)
                .unwrap_or_else(|| "it has closed its standard output".to_owned()),
        };
        match last_lines(&mut self.log) {
            Ok(lines) if !lines.is_empty() => {
                format!("{status}. The end of {}:\n{lines}", self.log_path.display())
            }
            _ => status,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.child.wait();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a process that has closed its output usually exits immediately"
)]
fn wait_briefly_for_exit(child: &mut Child) -> Option<String> {
    for _ in 0..50 {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status.to_string());
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    None
}

/// Resolves a program to an absolute path. A bare name that is not a local file is returned unchanged, to be
/// looked up in `PATH`.
pub(super) fn find(program: &Path) -> anyhow::Result<PathBuf> {
    match fs::canonicalize(program) {
        Ok(path) => Ok(path),
        Err(_) if program.components().count() == 1 => Ok(program.to_owned()),
        Err(error) => Err(error).with_context(|| format!("--bin {}", program.display())),
    }
}

const UNREAD_BYTES_MAX: usize = 256 << 20;
const LINE_BYTES_MAX: usize = 64 << 20;
