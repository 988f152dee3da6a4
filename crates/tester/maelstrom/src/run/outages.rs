//! Detects nodes that stop serving requests. Most checkers accept such a node, because it never returns a
//! wrong result.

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
}

/// The requests that were sent to a node since it last served one.
#[derive(Default)]
struct Outage {
    since: Time,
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

    /// Describes the outage of `node`, if it lasted until the end of the run.
    pub(super) fn remark(&self, node: u32) -> Option<String> {
        let Outage { since, timeouts, errors } = self.nodes.get(&node)?;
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
