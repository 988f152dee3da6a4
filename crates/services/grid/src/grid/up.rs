//! `ovid grid up`: starts a child process for each box (server) that the configuration places on this
//! machine.
//!
//! The main thread makes all decisions. Other threads send it events through a bounded channel: signals, the
//! boxes' output, and their responses to `status`. A box that dies is reported with its exit status and is
//! not restarted.
//!
//! With `--seed N`, the boxes get the seeds N, N + 1 and so on, in address order. If this process is killed,
//! its boxes stop by themselves. On macOS, a box that SIGSTOP has suspended stops only when it is resumed.

mod board;
mod events;
mod process;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_server::cli::names;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};

use self::board::Board;
use self::events::{BoxEvent, EventSource};
use self::process::Process;
use super::faults::FaultArgs;
use super::file;

/// How long a graceful shutdown may take before the boxes are killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the remaining output of boxes that have exited.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct UpArgs {
    /// The configuration, in JSON or TOML
    #[arg(default_value = super::FILE)]
    file: PathBuf,
    #[command(flatten)]
    faults: FaultArgs,
    /// The folder for persistent data, instead of the configured one
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Write a trace of each box to a file in this folder, for `ovid trace`
    #[arg(long, value_name = "DIR")]
    trace: Option<PathBuf>,
    /// Log more to standard error: -v for agents and boxes, -vv for each message, -vvv for bytes
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
}

pub(super) fn run(args: &UpArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let configuration = file::read(&args.file, registry)?;
    let (local, elsewhere): (Vec<_>, Vec<_>) =
        configuration.boxes().into_iter().partition(|on| is_local(*on));
    if local.is_empty() {
        bail!("no box of {} belongs to this machine", args.file.display());
    }
    if let Some(folder) = &args.trace {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("cannot create the folder {}", folder.display()))?;
    }
    let program = std::env::current_exe().context("cannot find the path of this executable")?;
    let launches: Vec<Launch> = (0..)
        .zip(&local)
        .map(|(number, on)| Launch {
            on: *on,
            program: program.clone(),
            arguments: arguments(args, *on, number),
        })
        .collect();
    let mut board = Board::open(&local);
    for on in elsewhere {
        let command = format!("ovid grid run {} {on}", args.file.display());
        board.say(&format!("{on} belongs to another machine; start it there: {command}"));
    }
    let (source, events) = EventSource::open(&[SIGCHLD, SIGHUP, SIGINT, SIGTERM])?;
    let mut fleet = Fleet::start(&launches, &source, &mut board)?;
    source.watch(&configuration, &local)?;
    fleet.run(&events, &mut board)
}

/// The command that starts one box.
struct Launch {
    on: BoxAddress,
    program: PathBuf,
    arguments: Vec<OsString>,
}

fn arguments(args: &UpArgs, on: BoxAddress, number: u64) -> Vec<OsString> {
    let mut arguments: Vec<OsString> =
        vec!["grid".into(), "run".into(), args.file.clone().into(), on.to_string().into()];
    arguments.push("--die-with-parent".into());
    arguments.extend(args.faults.arguments(number));
    let mut option = |name: &str, value: Option<PathBuf>| {
        if let Some(value) = value {
            arguments.extend([name.into(), value.into()]);
        }
    };
    option("--data", args.data.clone());
    option("--trace", args.trace.as_ref().map(|folder| trace_file(folder, on)));
    arguments.extend((0..args.verbose).map(|_| "-v".into()));
    arguments
}

fn trace_file(folder: &Path, on: BoxAddress) -> PathBuf {
    folder.join(format!("{}.jsonl", on.to_string().replace(':', "-")))
}

/// Whether the box's address belongs to this machine.
fn is_local(on: BoxAddress) -> bool {
    names::resolve_host(on.ip()).into_iter().any(names::is_local_address)
}

/// The processes of all boxes, and the progress of their shutdown.
struct Fleet {
    processes: Vec<Process>,
    /// The number of output streams that are still open. Each box has two. A box's child processes can keep
    /// them open after the box has exited.
    streams: usize,
    stop: Stop,
    /// Whether any box exited unexpectedly, exited with an error, or had to be killed.
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// No shutdown has been requested.
    No,
    /// A shutdown is in progress, with this deadline.
    Requested(Instant),
    /// The remaining boxes were killed.
    Killed,
}

impl Fleet {
    fn start(launches: &[Launch], source: &EventSource, board: &mut Board) -> anyhow::Result<Self> {
        let mut fleet = Self { processes: Vec::new(), streams: 0, stop: Stop::No, has_failed: false };
        for launch in launches {
            let (process, streams) = Process::start(launch.on, &launch.program, &launch.arguments)?;
            board.started(launch.on, process.pid());
            fleet.processes.push(process);
            source.listen(launch.on, streams)?;
            fleet.streams += 2;
        }
        Ok(fleet)
    }

    /// Handles events until all boxes have exited.
    fn run(&mut self, events: &Receiver<BoxEvent>, board: &mut Board) -> anyhow::Result<ExitCode> {
        loop {
            match self.next(events) {
                Ok(BoxEvent::Signal(SIGCHLD)) => self.reap(board)?,
                Ok(BoxEvent::Signal(_)) if self.stop == Stop::No => {
                    board.say("stopping all boxes");
                    self.stop_all(board);
                }
                Ok(BoxEvent::Signal(_)) | Err(RecvTimeoutError::Timeout) => self.kill_all(board),
                // A box that is shutting down is expected to stop responding.
                Ok(BoxEvent::Status { status: Err(_), .. }) if self.stop != Stop::No => {}
                Ok(BoxEvent::Status { on, status }) => board.status(on, status),
                Ok(event) => self.print(event, board),
                Err(RecvTimeoutError::Disconnected) => bail!("the event threads have exited"),
            }
            if self.processes.iter().all(|process| !process.is_running()) {
                // The last output of a box often says why it died.
                while self.streams > 0
                    && let Ok(event) = events.recv_timeout(DRAIN_TIMEOUT)
                {
                    self.print(event, board);
                }
                return Ok(if self.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS });
            }
        }
    }

    /// Prints the output of boxes, and ignores other events.
    fn print(&mut self, event: BoxEvent, board: &mut Board) {
        match event {
            BoxEvent::Output { on, line } => board.output(on, &line),
            BoxEvent::Skipped { on, lines } => {
                board.output(on, &format!("({lines} lines skipped)"));
            }
            BoxEvent::StreamClosed => self.streams -= 1,
            BoxEvent::Signal(_) | BoxEvent::Status { .. } => {}
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the shutdown of real processes has a time limit")]
    fn next(&self, events: &Receiver<BoxEvent>) -> Result<BoxEvent, RecvTimeoutError> {
        match self.stop {
            Stop::Requested(limit) => events.recv_timeout(limit.saturating_duration_since(Instant::now())),
            Stop::No | Stop::Killed => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
        }
    }

    /// Collects the exit statuses of the processes that have exited.
    fn reap(&mut self, board: &mut Board) -> anyhow::Result<()> {
        for process in &mut self.processes {
            if let Some(status) = process.reap()? {
                let was_stopped = self.stop != Stop::No;
                self.has_failed |= !was_stopped || !status.success();
                board.ended(process.on(), status, was_stopped);
            }
        }
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "the shutdown of real processes has a time limit")]
    fn stop_all(&mut self, board: &mut Board) {
        for process in self.processes.iter().filter(|process| process.is_running()) {
            if let Err(error) = process.terminate() {
                board.say(&format!("{} cannot be stopped: {error}", process.on()));
            }
        }
        self.stop = Stop::Requested(Instant::now() + SHUTDOWN_TIMEOUT);
    }

    fn kill_all(&mut self, board: &mut Board) {
        for process in self.processes.iter().filter(|process| process.is_running()) {
            board.say(&format!("{} did not exit; killing it", process.on()));
            if let Err(error) = process.kill() {
                board.say(&format!("{} cannot be killed: {error}", process.on()));
            }
        }
        self.has_failed = true;
        self.stop = Stop::Killed;
    }
}

#[cfg(test)]
mod tests;
