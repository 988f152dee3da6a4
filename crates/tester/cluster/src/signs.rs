//! The first evidence of a failure, as far as it is known during the run.

use std::ops::RangeInclusive;

use ovid_agent::time::Time;

/// Where a failure shows, as far as that is known during the run. The numbers are hosts.
#[derive(Clone)]
pub enum Sign {
    /// With the words that go before the name of the host.
    At(u32, Time, &'static str),
    /// The last event before a timeout.
    Silence(u32, Time),
    /// The first failed test that a runner prints, or else its end.
    FailedTest(u32, RangeInclusive<Time>),
    /// A server has not been ready from then on: its next exit, or else that time.
    Outage(u32, Time),
    /// The first request from then on that has not succeeded, at one of these servers or else a write.
    Requests(Vec<u32>, Time),
}

#[derive(Clone, Default)]
pub struct Signs {
    /// Those of the failures that are not in the workload's history.
    pub failures: Vec<Sign>,
    /// Set while a server fails its readiness check.
    pub(crate) outage: Option<Sign>,
    /// When servers have exited. The trace shows only when its host was stopped.
    pub exits: Vec<(u32, Time)>,
    /// The first failed try of a check that has passed later.
    pub retry: Option<Sign>,
}

impl Signs {
    /// A server that is not ready explains more than the `requests` that fail meanwhile.
    pub fn note_no_progress(&mut self, requests: Option<Sign>) {
        self.failures.extend(self.outage.take().or(requests));
    }
}
