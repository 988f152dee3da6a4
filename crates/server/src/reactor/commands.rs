//! Runs external commands for agents. Each command has its own thread, which writes the command's input,
//! reads its output and kills it on timeout. The number of concurrent commands is bounded, and further
//! commands are queued.
//!
//! **Invariants.** Every command has exactly one result. A command occupies one of a fixed number of slots
//! until its process is reaped. A process may survive SIGKILL, for example if it is blocked on a hung disk.
//! Its command is reported as timed out anyway, but keeps its slot, so that such processes cannot pile up.

mod process;

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use mio::Waker;
use ovid_agent::{Done, HostCommand};

use self::process::Process;
use crate::server::WorkId;

/// The maximum number of concurrent commands.
const RUNNING_MAX: usize = 32;
/// The maximum number of queued commands.
const WAITING_MAX: usize = 4096;

/// The commands of all agents.
#[derive(Debug)]
pub(super) struct Commands {
    waker: Arc<Waker>,
    reports: (Sender<Report>, Receiver<Report>),
    running: usize,
    waiting: VecDeque<(WorkId, HostCommand)>,
    /// Results of commands whose threads could not be started.
    failed: VecDeque<(WorkId, Done)>,
}

/// A message from a command's thread. Each thread sends both variants, in this order.
#[derive(Debug)]
enum Report {
    Result(WorkId, Done),
    Ended,
}

impl Commands {
    pub(super) fn new(waker: Arc<Waker>) -> Self {
        // The channel has room for both reports of every thread, so no thread ever blocks.
        let reports = bounded(2 * RUNNING_MAX);
        Self { waker, reports, running: 0, waiting: VecDeque::new(), failed: VecDeque::new() }
    }

    /// Starts or queues a command. Returns a failure immediately if the queue is full.
    pub(super) fn run(&mut self, id: WorkId, command: HostCommand) -> Option<Done> {
        if self.waiting.len() >= WAITING_MAX {
            return Some(Done::Failed("too many commands are waiting".into()));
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
                Report::Ended => {
                    self.running -= 1;
                    self.start_waiting();
                }
            }
        }
    }

    fn start_waiting(&mut self) {
        while self.running < RUNNING_MAX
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
                report(Report::Result(id, done));
                if let Some(process) = process {
                    process.reap();
                }
                report(Report::Ended);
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
