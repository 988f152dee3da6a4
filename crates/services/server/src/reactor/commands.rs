//! Runs external commands for agents. Each command has its own thread, which writes the command's input,
//! reads its output and kills it on timeout. A command starts at once, unless the running ones have used up
//! their share of the process's descriptors. It is then queued, and the health report shows the limit.
//!
//! **Invariants.** Every command has exactly one result. A process may survive SIGKILL, for example under
//! `sudo` or on a hung disk. Its command is reported as timed out anyway. The same command then fails without
//! running until the survivors have gone, so that they cannot pile up and delay other commands.

#[cfg(target_os = "linux")]
pub(super) mod orphans;
mod process;

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use mio::Waker;
use ovid_agent::health::Vitals;
use ovid_agent::{CommandExit, Done, HostCommand};

use self::process::Process;
use super::descriptors;
use crate::server::WorkId;

/// The descriptors of one running command.
const DESCRIPTORS: usize = 4;
/// The least and the greatest limit of concurrent commands.
const RUNNING: (usize, usize) = (32, 8192);
/// The maximum number of queued commands.
const WAITING_MAX: usize = 4096;

/// The commands of all agents.
#[derive(Debug)]
pub(super) struct Commands {
    waker: Arc<Waker>,
    reports: (Sender<Report>, Receiver<Report>),
    running: usize,
    running_max: usize,
    /// The commands that have timed out, but whose processes have not all gone.
    survivors: Vec<(WorkId, HostCommand)>,
    waiting: VecDeque<(WorkId, HostCommand)>,
    /// Results of commands whose threads could not be started.
    failed: VecDeque<(WorkId, Done)>,
}

/// A message from a command's thread. Each thread sends these in order, but `Survives` only rarely.
#[derive(Debug)]
enum Report {
    Survives(WorkId, HostCommand),
    Result(WorkId, Done),
    Ended(WorkId),
}

impl Commands {
    pub(super) fn new(waker: Arc<Waker>) -> Self {
        let running_max = (descriptors::for_work() / DESCRIPTORS).clamp(RUNNING.0, RUNNING.1);
        // The channel has room for all reports of every thread, so no thread ever blocks.
        let reports = bounded(3 * running_max);
        let (waiting, failed) = (VecDeque::new(), VecDeque::new());
        Self { waker, reports, running: 0, running_max, survivors: Vec::new(), waiting, failed }
    }

    pub(super) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("running commands", self.running, self.running_max);
    }

    /// Starts or queues a command. Returns a failure immediately if the queue is full.
    pub(super) fn run(&mut self, id: WorkId, command: HostCommand) -> Option<Done> {
        if self.waiting.len() >= WAITING_MAX {
            return Some(Done::Failed("too many commands are waiting".into()));
        } else if self.survivors.iter().any(|(_, other)| *other == command) {
            return Some(Done::Failed(
                "an earlier run of the command has timed out, and cannot be killed".into(),
            ));
        }
        self.waiting.push_back((id, command));
        self.start_waiting();
        self.failed.pop_front().map(|(_, done)| done)
    }

    /// Returns the next result without blocking.
    pub(super) fn next_result(&mut self) -> Option<(WorkId, Done)> {
        loop {
            if let Some(result) = self.failed.pop_front() {
                return Some(result);
            }
            match self.reports.1.try_recv().ok()? {
                Report::Result(id, done) => return Some((id, done)),
                Report::Survives(id, command) => self.survivors.push((id, command)),
                Report::Ended(id) => {
                    self.survivors.retain(|(other, _)| *other != id);
                    self.running -= 1;
                    self.start_waiting();
                }
            }
        }
    }

    fn start_waiting(&mut self) {
        while self.running < self.running_max
            && let Some((id, command)) = self.waiting.pop_front()
        {
            let (reports, waker) = (self.reports.0.clone(), Arc::clone(&self.waker));
            let report = move |report| {
                // The event loop may have stopped in the meantime.
                let _ = reports.send(report);
                let _ = waker.wake();
            };
            let serve = move || {
                let (done, process) = run(&command);
                let has_timed_out = matches!(&done, Done::Ran(it) if it.exit == CommandExit::TimedOut);
                let survives = has_timed_out && process.as_ref().is_some_and(Process::has_survivors);
                if survives {
                    report(Report::Survives(id, command));
                }
                report(Report::Result(id, done));
                if let Some(mut process) = process {
                    if survives {
                        process.await_survivors();
                    }
                    process.reap();
                }
                report(Report::Ended(id));
            };
            match thread::Builder::new().name("command".into()).spawn(serve) {
                Ok(_) => self.running += 1,
                Err(error) => {
                    self.failed.push_back((id, Done::Failed(format!("cannot start a thread: {error}"))));
                }
            }
        }
    }
}

/// Runs a command to completion. Also returns the process if it may still need to be reaped.
fn run(command: &HostCommand) -> (Done, Option<Process>) {
    let program = command.words.first().map_or("", String::as_str);
    let mut process = match Process::start(command) {
        Ok(process) => process,
        Err(error) => return (Done::Failed(format!("cannot run {program:?}: {error}")), None),
    };
    match process.serve(command) {
        Ok(result) => (Done::Ran(result), Some(process)),
        Err(error) => {
            process.kill();
            (Done::Failed(format!("lost contact with {program:?}: {error}")), Some(process))
        }
    }
}

#[cfg(test)]
mod tests;
