//! Checks the health reports of the servers in a chaos run. Its clients write all the time, so if no log
//! commits for a while, some server must report a problem. After the last fault, all problems must end.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use serde_json::Value;

use super::servers::{Disk, Servers};

/// A thread that polls the servers of one cluster.
#[derive(Debug)]
pub struct StatusWatch {
    disks: Vec<(Disk, Option<usize>)>,
    /// Dropping this ends the thread.
    running: Sender<()>,
    thread: JoinHandle<Option<String>>,
}

/// What the servers report at one moment.
#[derive(Debug, Default)]
struct Sample {
    /// The sum of the commit indexes of all Raft members.
    committed: u64,
    problems: Vec<String>,
}

/// Finds a standstill during which the servers claim to be healthy.
#[derive(Debug, Default)]
struct Judge {
    committed: u64,
    quiet_samples: u32,
}

impl StatusWatch {
    /// Starts polling. Call this once the clients have started.
    pub fn start(servers: &Servers) -> Self {
        let disks: Vec<_> = servers.disks().map(|(disk, host)| (disk.clone(), host)).collect();
        let ((running, ended), own) = (bounded(0), disks.clone());
        let thread = thread::spawn(move || {
            let mut judge = Judge::default();
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if judge.is_falsely_healthy(&Sample::of(&own)) {
                    let time = INTERVAL * QUIET_SAMPLES_MAX;
                    return Some(format!(
                        "no write was committed for {time:?}, but no server reported a problem"
                    ));
                }
            }
            None
        });
        Self { disks, running, thread }
    }

    /// Waits until the servers are healthy, and returns the violations. Call this after the last fault.
    pub fn finish(self) -> Vec<String> {
        drop(self.running);
        let mut violations: Vec<String> =
            self.thread.join().expect("polling does not panic").into_iter().collect();
        let begun = Instant::now();
        while let Some(problem) = Sample::of(&self.disks).problems.first() {
            if begun.elapsed() > HEALING_TIMEOUT {
                violations
                    .push(format!("{HEALING_TIMEOUT:?} after the last fault, the status says: {problem}"));
                break;
            }
            thread::sleep(INTERVAL);
        }
        violations
    }
}

impl Sample {
    fn of(disks: &[(Disk, Option<usize>)]) -> Self {
        let mut sample = Self::default();
        for (disk, host) in disks {
            let status = disk.status(*host).ok().and_then(|line| serde_json::from_str::<Value>(&line).ok());
            let Some(status) = status else {
                sample.problems.push(format!("the server at {} does not respond", disk.control));
                continue;
            };
            let list = |name: &str| status[name].as_array().into_iter().flatten();
            sample
                .problems
                .extend(list("problems").filter_map(|problem| problem["text"].as_str()).map(str::to_owned));
            let logs =
                list("agents").map(|agent| &agent["log"]).filter(|log| log["failure_tolerance"].is_u64());
            sample.committed += logs.filter_map(|log| log["committed"].as_u64()).sum::<u64>();
        }
        sample
    }
}

impl Judge {
    fn is_falsely_healthy(&mut self, sample: &Sample) -> bool {
        let is_unchanged = std::mem::replace(&mut self.committed, sample.committed) == sample.committed;
        // The sum is 0 in a run without Raft.
        let is_quiet = is_unchanged && sample.committed > 0 && sample.problems.is_empty();
        self.quiet_samples = if is_quiet { self.quiet_samples + 1 } else { 0 };
        self.quiet_samples >= QUIET_SAMPLES_MAX
    }
}

const INTERVAL: Duration = Duration::from_millis(500);
/// These take longer than a client waits for a frozen server.
const QUIET_SAMPLES_MAX: u32 = 20;
const HEALING_TIMEOUT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_standstill_without_a_problem_is_a_violation() {
        let is_caught = |sample: fn(u64) -> Sample| {
            let mut judge = Judge::default();
            (1..100).any(|number| judge.is_falsely_healthy(&sample(number)))
        };
        assert!(is_caught(|_| Sample { committed: 7, problems: Vec::new() }));
        assert!(!is_caught(|committed| Sample { committed, problems: Vec::new() }));
        assert!(!is_caught(|_| Sample { committed: 7, problems: vec!["a knows no leader".to_owned()] }));
    }
}
