//! The child process in which `ovid grid up` runs one box (server).

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Stdio};

use anyhow::Context;
use ovid_agent::grid::BoxAddress;
use rustix::process::{Pid, Signal, kill_process_group};

/// The output streams of a process.
pub(super) struct Streams {
    pub(super) stdout: Option<ChildStdout>,
    pub(super) stderr: Option<ChildStderr>,
}

/// A child process. It has its own process group, so Ctrl-C reaches only the parent, which then stops the
/// child. The child's standard input is a pipe that closes when the parent exits. Dropping this value kills
/// the whole group.
#[derive(Debug)]
pub(super) struct Process {
    on: BoxAddress,
    child: Child,
    is_running: bool,
}

impl Process {
    pub(super) fn start(
        on: BoxAddress,
        program: &Path,
        arguments: &[OsString],
    ) -> anyhow::Result<(Self, Streams)> {
        let mut child = Command::new(program)
            .args(arguments)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start the box {on} with {}", program.display()))?;
        let streams = Streams { stdout: child.stdout.take(), stderr: child.stderr.take() };
        Ok((Self { on, child, is_running: true }, streams))
    }

    pub(super) fn on(&self) -> BoxAddress {
        self.on
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether the child has not yet been reaped. Once it has been reaped, its process id may be reused.
    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Returns the exit status if the child has exited. The status is returned only once.
    pub(super) fn reap(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        if !self.is_running {
            return Ok(None);
        }
        let ended = self.child.try_wait().with_context(|| format!("cannot wait for the box {}", self.on))?;
        self.is_running = ended.is_none();
        Ok(ended)
    }

    pub(super) fn terminate(&self) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        // A suspended process handles SIGTERM only after SIGCONT.
        self.signal(Signal::CONT)
    }

    pub(super) fn kill(&self) -> io::Result<()> {
        self.signal(Signal::KILL)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
        Ok(kill_process_group(pid, signal)?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.is_running {
            let _ = self.kill();
            let _ = self.child.wait();
        }
    }
}
