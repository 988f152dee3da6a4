//! One child process with its input, output and timeout.
//!
//! The thread that runs the command polls for three events: the input becoming writable, output arriving, and
//! the process exiting. A second thread reports the exit without reaping the process. An unreaped process
//! keeps its process group id from being reused, so killing that group cannot hit unrelated processes.

use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ovid_agent::{CommandExit, CommandResult, HostCommand};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid,
};

use crate::reactor::start_clock;

/// How long to keep reading output after the process has exited. A limit is needed because its background
/// children may hold the pipe open.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of the read buffer.
const READ_BYTES: usize = 16 * 1024;

/// A started process.
#[derive(Debug)]
pub(super) struct Process {
    started: Instant,
    child: Child,
    group: Pid,
    input: Option<ChildStdin>,
    output: Option<PipeReader>,
    /// Becomes readable when the process exits.
    end: PipeReader,
    /// The exit status, once the process has been reaped.
    status: Option<ExitStatus>,
}

/// The last bytes of a process's output.
#[derive(Debug)]
struct Tail {
    bytes: Vec<u8>,
    bytes_max: usize,
    /// The total number of bytes written, including discarded ones.
    written: u64,
}

impl Process {
    /// Starts a command in its own process group.
    pub(super) fn start(command: &HostCommand) -> io::Result<Self> {
        let Some((program, arguments)) = command.words.split_first() else {
            return Err(io::Error::new(ErrorKind::InvalidInput, "there is no command"));
        };
        let (output, written) = io::pipe()?;
        let (end, ended) = io::pipe()?;
        let mut child = Command::new(program)
            .args(arguments)
            .envs(&command.environment)
            .stdin(Stdio::piped())
            .stdout(written.try_clone()?)
            .stderr(written)
            .process_group(0)
            .spawn()?;
        let (group, input) = (Pid::from_child(&child), child.stdin.take());
        let process =
            Self { started: start_clock(), child, group, input, output: Some(output), end, status: None };
        if let Err(error) = process.watch(ended) {
            process.kill();
            process.reap();
            return Err(error);
        }
        if let Some(input) = &process.input {
            ioctl_fionbio(input, true)?;
        }
        Ok(process)
    }

    /// Starts a thread that writes to `ended` when the process exits.
    fn watch(&self, mut ended: PipeWriter) -> io::Result<()> {
        let pid = self.group;
        let wait = move || {
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            while let Err(Errno::INTR) = waitid(WaitId::Pid(pid), options) {}
            let _ = ended.write_all(b"\n");
        };
        thread::Builder::new().name("command-end".into()).spawn(wait).map(drop)
    }

    /// Writes the process's input and reads its output until it exits or times out.
    pub(super) fn serve(&mut self, command: &HostCommand) -> io::Result<CommandResult> {
        let mut unsent = &command.input[..];
        let mut tail = Tail { bytes: Vec::new(), bytes_max: command.output_bytes_max, written: 0 };
        let mut limit = command.time_max;
        let mut timed_out = false;
        while self.status.is_none() || self.output.is_some() {
            if unsent.is_empty() {
                self.input = None;
            }
            let left = limit.map(|limit| limit.saturating_sub(self.started.elapsed()));
            if left == Some(Duration::ZERO) {
                if timed_out || self.status.is_some() {
                    break;
                }
                self.kill();
                timed_out = true;
                limit = Some(self.started.elapsed() + LAST_OUTPUT_TIMEOUT);
                continue;
            }
            let [can_write, can_read, has_ended] = self.wait(left)?;
            if can_write {
                self.feed(&mut unsent);
            }
            if can_read {
                self.read(&mut tail)?;
            }
            if has_ended && self.status.is_none() {
                self.status = Some(self.child.wait()?);
                limit = Some(self.started.elapsed() + LAST_OUTPUT_TIMEOUT);
            }
        }
        let exit = match self.status {
            Some(status) if !timed_out => exit_of(status),
            _ => CommandExit::TimedOut,
        };
        let output_bytes = tail.written;
        Ok(CommandResult { exit, output: tail.into_bytes().into(), output_bytes })
    }

    /// Waits up to `limit`. Returns whether the input is writable, the output is readable, and the process
    /// has exited.
    fn wait(&self, limit: Option<Duration>) -> io::Result<[bool; 3]> {
        let sources = [
            self.input.as_ref().map(|input| (input.as_fd(), PollFlags::OUT)),
            self.output.as_ref().map(|output| (output.as_fd(), PollFlags::IN)),
            self.status.is_none().then(|| (self.end.as_fd(), PollFlags::IN)),
        ];
        let mut polled: Vec<PollFd<'_>> =
            sources.iter().flatten().map(|(fd, flags)| PollFd::from_borrowed_fd(*fd, *flags)).collect();
        let limit = limit.and_then(|limit| Timespec::try_from(limit).ok());
        match poll(&mut polled, limit.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        // Errors and hang-ups count as ready. The next read or write detects them.
        let mut ready = polled.iter().map(|fd| !fd.revents().is_empty());
        Ok(sources.map(|source| source.is_some() && ready.next().unwrap_or(false)))
    }

    /// Writes as much input as the pipe accepts. If the process has closed its input, the rest is discarded.
    fn feed(&mut self, unsent: &mut &[u8]) {
        let Some(input) = &mut self.input else { return };
        match input.write(unsent) {
            Ok(count) => *unsent = &unsent[count..],
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(_) => *unsent = &[],
        }
    }

    fn read(&mut self, tail: &mut Tail) -> io::Result<()> {
        let Some(output) = &mut self.output else { return Ok(()) };
        let mut buffer = [0; READ_BYTES];
        match output.read(&mut buffer) {
            Ok(0) => self.output = None,
            Ok(count) => tail.push(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Kills the process group, unless the process has already been reaped.
    pub(super) fn kill(&self) {
        if self.status.is_none() {
            // This fails if the whole group has just exited.
            let _ = kill_process_group(self.group, Signal::KILL);
        }
    }

    /// Whether the process is still there, or a member of its group still has its output open. The group
    /// alone proves nothing, because it also has the zombies that nobody reaps.
    pub(super) fn has_survivors(&self) -> bool {
        self.status.is_none()
            || self.output.is_some() && test_kill_process_group(self.group) != Err(Errno::SRCH)
    }

    pub(super) fn await_survivors(&mut self) {
        let mut discarded = Tail { bytes: Vec::new(), bytes_max: 0, written: 0 };
        self.input = None;
        while self.has_survivors() {
            let Ok([_, can_read, has_ended]) = self.wait(Some(LAST_OUTPUT_TIMEOUT)) else { return };
            if can_read && self.read(&mut discarded).is_err() {
                return;
            } else if has_ended {
                let Ok(status) = self.child.wait() else { return };
                self.status = Some(status);
            }
        }
    }

    /// Waits for the process to exit, which can take long if it is blocked on a disk.
    pub(super) fn reap(mut self) {
        let _ = self.child.wait();
    }
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.written += bytes.len() as u64;
        self.bytes.extend_from_slice(bytes);
        // Trim only occasionally, because trimming copies all remaining bytes.
        if self.bytes.len() > 2 * self.bytes_max + READ_BYTES {
            self.cut();
        }
    }

    fn cut(&mut self) {
        self.bytes.drain(..self.bytes.len().saturating_sub(self.bytes_max));
    }

    fn into_bytes(mut self) -> Vec<u8> {
        self.cut();
        self.bytes
    }
}

fn exit_of(status: ExitStatus) -> CommandExit {
    match (status.code(), status.signal()) {
        (Some(code), _) => CommandExit::Status(code),
        (None, signal) => CommandExit::Signal(signal.unwrap_or_default()),
    }
}
