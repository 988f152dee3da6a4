//! Records the operations of all clients in order, and checks the history for linearizability.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use crossbeam_channel::{Sender, bounded};
use ovid_agent::sorted::SortedMap;
use ovid_sim::linear::{CallId, History, RegisterOutput, Verdict};
use ovid_testbed::chaos::members::spread;

use crate::workload::{Call, CasRegister};

/// The invocation or completion of an operation. A client reports the invocation before it sends the command,
/// and reports the completion after it has received the response. The order of events in the channel is
/// therefore consistent with real time.
pub(crate) enum Event {
    /// A client is about to send a command.
    Called { client: usize, key: String, call: Call, at: Instant },
    /// A client has received the response.
    Returned {
        client: usize,
        /// `None` if the outcome is unknown.
        output: Option<RegisterOutput>,
        at: Instant,
    },
}

/// The statistics and violations of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// The number of operations.
    pub operations: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    pub keys: usize,
    /// The median, 99th percentile and maximum latency.
    pub latency: [Duration; 3],
    /// The longest interval in which no client received a response.
    pub longest_silence: Duration,
    /// The violations as text, one line per key.
    pub violations: Vec<String>,
    /// Keys whose history was too long to check.
    pub undecided: Vec<String>,
}

impl Findings {
    /// Whether every key was checked and no violation was found.
    pub(crate) fn is_clean(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

/// Records events on its own thread.
#[derive(Debug)]
pub(crate) struct Recorder {
    thread: JoinHandle<Operations>,
}

#[derive(Default)]
struct Operations {
    keys: SortedMap<String, History<CasRegister>>,
    open: SortedMap<usize, (String, CallId, Instant)>,
    unknown: u64,
    latencies: Vec<f64>,
    last_answer: Option<Instant>,
    longest_silence: Duration,
}

impl Recorder {
    /// Starts a recorder. Also returns the channel on which clients report their events.
    pub(crate) fn open() -> anyhow::Result<(Self, Sender<Event>)> {
        let (sender, events) = bounded(EVENTS_MAX);
        let thread = thread::Builder::new()
            .name("recorder".into())
            .spawn(move || Operations::record_all(events.iter()))
            .context("cannot start the recorder's thread")?;
        Ok((Self { thread }, sender))
    }

    /// Waits until all senders are closed, and checks the history.
    pub(crate) fn close(self) -> anyhow::Result<Findings> {
        self.thread
            .join()
            .map(Operations::into_findings)
            .map_err(|_| anyhow!("the recorder's thread has panicked"))
    }
}

impl Operations {
    fn record_all(events: impl Iterator<Item = Event>) -> Self {
        let mut operations = Self::default();
        events.for_each(|event| operations.record(event));
        operations
    }

    fn record(&mut self, event: Event) {
        match event {
            Event::Called { client, key, call, at } => {
                let call = self.keys.entry(key.clone()).or_default().ask(call);
                self.open.insert(client, (key, call, at));
                self.last_answer.get_or_insert(at);
            }
            Event::Returned { client, output, at } => {
                let Some((key, call, asked)) = self.open.remove(&client) else { return };
                let Some(output) = output else {
                    self.unknown += 1;
                    return;
                };
                self.latencies.push((at - asked).as_secs_f64());
                if let Some(last) = self.last_answer.replace(at) {
                    self.longest_silence = self.longest_silence.max(at.saturating_duration_since(last));
                }
                if let Some(history) = self.keys.get_mut(&key) {
                    history.answer(call, output);
                }
            }
        }
    }

    fn into_findings(self) -> Findings {
        let mut findings = Findings {
            operations: (self.latencies.len() + self.open.len()) as u64 + self.unknown,
            unknown: self.unknown + self.open.len() as u64,
            keys: self.keys.len(),
            latency: spread(&self.latencies),
            longest_silence: self.longest_silence,
            ..Findings::default()
        };
        for (key, history) in &self.keys {
            match history.check(WORK_MAX) {
                Verdict::Linearizable => {}
                Verdict::Undecided => findings.undecided.push(key.clone()),
                Verdict::NotLinearizable(call) => findings.violations.push(format!(
                    "the history is not linearizable: {:?} of {key} was answered by {:?}",
                    history.input(call),
                    history.output(call)
                )),
            }
        }
        findings
    }
}

/// The capacity of the event queue. Clients block while it is full.
const EVENTS_MAX: usize = 4096;
/// The maximum number of steps for checking the history of one key.
const WORK_MAX: u64 = 5_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_of(script: &[(usize, &str, Option<&str>)]) -> Findings {
        let mut operations = Operations::default();
        let at = Instant::now();
        for &(client, asked, answer) in script {
            let (key, call) = Call::of_command(asked).expect("a command");
            operations.record(Event::Called { client, key, call, at });
            let output = answer.and_then(RegisterOutput::of_answer);
            operations.record(Event::Returned { client, output, at });
        }
        operations.into_findings()
    }

    #[test]
    fn a_linearizable_history_has_no_violation() {
        let findings = findings_of(&[
            (0, "put a 1", Some("ok")),
            (1, "get a", Some("value 1")),
            (1, "put a 2", Some("unknown no answer")),
            (0, "get a", Some("value 2")),
            (0, "delete b", Some("nothing")),
        ]);
        assert_eq!((findings.violations.len(), findings.undecided.len()), (0, 0));
        assert_eq!((findings.operations, findings.unknown, findings.keys), (5, 1, 2));
    }

    #[test]
    fn a_stale_read_and_a_wrong_swap_are_detected() {
        for (asked, answer, violations) in [
            ("get a", "value 2", 0),
            ("get a", "value 1", 1),
            ("swap a 3 1 7", "nothing", 0),
            ("swap a 3 1 7", "ok", 1),
            ("swap a 3 2 8", "nothing", 1),
            ("swap a 3 - 0", "ok", 1),
        ] {
            let script =
                [(0, "put a 1", Some("ok")), (0, "swap a 2 1 7", Some("ok")), (1, asked, Some(answer))];
            assert_eq!(findings_of(&script).violations.len(), violations, "{asked}: {answer}");
        }
    }

    #[test]
    fn a_lost_write_is_detected() {
        let findings = findings_of(&[(0, "put a 1", Some("ok")), (1, "get a", Some("nothing"))]);
        assert_eq!(findings.violations.len(), 1, "{findings:?}");
        assert!(findings.violations[0].contains("Get of a was answered by Some(Nothing)"), "{findings:?}");
    }
}
