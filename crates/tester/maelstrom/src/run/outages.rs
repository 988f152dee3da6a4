//! Detects nodes that stop serving requests. Most checkers accept such a node, because it never returns a
//! wrong result.
//!
//! The faults last until the end of the load, so an outage at that time proves nothing. The load then goes on
//! without faults, and only a node that serves nothing in this *overtime* leaves the run without a verdict.

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_checkers::workloads::seconds;

use crate::codes::Code;
use crate::workload::Reply;

#[derive(Default)]
pub(super) struct Outages {
    nodes: SortedMap<u32, Outage>,
    /// The earliest operation that timed out.
    pub(super) first_unanswered: Option<usize>,
    /// When the overtime has begun.
    pub(super) overtime: Option<Time>,
}

/// The requests that were sent to a node since it last served one.
#[derive(Default)]
struct Outage {
    since: Time,
    last_sent: Time,
    timeouts: u64,
    errors: u64,
}

impl Outages {
    /// Records the end of `operation`, which was sent to `node` at `sent`.
    pub(super) fn note(&mut self, now: Time, node: u32, (operation, sent): (usize, Time), reply: &Reply<'_>) {
        if matches!(reply, Reply::Timeout) {
            self.first_unanswered.get_or_insert(operation);
        }
        let outage = self.nodes.entry(node).or_default();
        outage.last_sent = outage.last_sent.max(sent);
        match reply {
            Reply::Answered(_) => *outage = Outage { since: now, ..Outage::default() },
            Reply::Error { code, .. } if Code::is_refusal(*code) => {
                *outage = Outage { since: now, ..Outage::default() }
            }
            Reply::Error { .. } if sent >= outage.since => outage.errors += 1,
            Reply::Timeout if sent >= outage.since => outage.timeouts += 1,
            Reply::Error { .. } | Reply::Timeout | Reply::Down => {}
        }
    }

    pub(super) fn has_any(&self, nodes: &[u32]) -> bool {
        nodes.iter().any(|&node| self.remark(node).is_some())
    }

    /// Whether `node` was asked in the overtime, and has not served since its outage began.
    pub(super) fn is_lasting(&self, node: u32) -> bool {
        let was_asked = |start| self.nodes.get(&node).is_some_and(|it| it.last_sent >= start);
        self.overtime.is_some_and(was_asked) && self.remark(node).is_some()
    }

    /// Describes the outage of `node`, if it lasted until the end of the run.
    pub(super) fn remark(&self, node: u32) -> Option<String> {
        let Outage { since, timeouts, errors, .. } = self.nodes.get(&node)?;
        let since = seconds(since.as_nanos());
        if *errors == 0 && *timeouts >= TIMEOUTS_MIN {
            return Some(format!(
                "n{node} answered nothing from {since} on: its last {timeouts} requests timed out."
            ));
        }
        (*timeouts >= TIMEOUTS_MIN || *errors >= ERRORS_MIN).then(|| {
            format!(
                "n{node} served no request from {since} on: {errors} got an error, and {timeouts} timed out."
            )
        })
    }
}

/// It takes this many timeouts, or `ERRORS_MIN` errors, to report an outage. A few failures at the end of a
/// run are normal.
const TIMEOUTS_MIN: u64 = 2;
const ERRORS_MIN: u64 = 10;
