//! Commands of the host, for agents. Each has a thread of its own, which feeds it, reads its output and kills it when it takes too long. A bounded number runs at a
//! time, and further ones wait.
//!
//! **Invariants.** Every command has exactly one result. A thread counts as running until its process is gone: one that not even SIGKILL ends, since a disk
//! does not answer, is reported as timed out at once, but keeps its place, so that such processes do not pile up.

mod process;

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use mio::Waker;
use ovid_agent::{Done, HostCommand};

use self::process::Process;
use crate::server::WorkId;

/// How many commands run at a time.
const RUNNING_MAX: usize = 32;
/// How many wait for their turn.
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

/// What a command's thread says. Each sends both, in this order.
#[derive(Debug)]
enum Report {
    Result(WorkId, Done),
    Ended,
}

impl Commands {
    pub(super) fn new(waker: Arc<Waker>) -> Self {
        // There is room for both reports of each thread, so that none ever waits.
        let reports = bounded(2 * RUNNING_MAX);
        Self { waker, reports, running: 0, waiting: VecDeque::new(), failed: VecDeque::new() }
    }

    /// Runs a command now or later. Returns the result at once if too many wait already.
    pub(super) fn run(&mut self, id: WorkId, command: HostCommand) -> Option<Done> {
        if self.waiting.len() >= WAITING_MAX {
            return Some(Done::Failed("too many commands are waiting".into()));
        }
        self.waiting.push_back((id, command));
        self.start_waiting();
        self.failed.pop_front().map(|(_, done)| done)
    }

    /// The next result, if there is one now.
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
                // The loop may have ended meanwhile.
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
                Err(error) => self.failed.push_back((id, Done::Failed(format!("no thread: {error}")))),
            }
        }
    }
}

/// Runs a command to its end. The process is returned if it may not be gone yet.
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
            (Done::Failed(format!("lost contact to {program:?}: {error}")), Some(process))
        }
    }
}

#[cfg(test)]
mod tests;
