//! The clock of a run in real time. It stands still while the tester cannot run.
//!
//! Otherwise a node could stop or starve the tester until the time limit, and would meet none of the requests
//! and faults that were due. Nor does a node time out because the machine was suspended.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ovid_agent::time::Time;

pub(super) struct Clock {
    /// The latest reading, in real time and in the run's.
    last: Cell<(Instant, Time)>,
}

#[expect(clippy::disallowed_methods, reason = "this is the clock of the run")]
impl Clock {
    pub(super) fn start() -> Self {
        Self { last: Cell::new((Instant::now(), Time::ZERO)) }
    }

    pub(super) fn now(&self) -> Time {
        self.advance(Duration::ZERO)
    }

    /// Calls a function that waits for at most `limit`.
    pub(super) fn waiting<T>(&self, limit: Duration, wait: impl FnOnce() -> T) -> T {
        let result = wait();
        self.advance(limit);
        result
    }

    fn advance(&self, waited_max: Duration) -> Time {
        let (real, (last_real, last)) = (Instant::now(), self.last.get());
        let now = last + (real - last_real).min(waited_max + STALL_MAX);
        self.last.set((real, now));
        now
    }
}

/// The part of a stall that counts. The tester's own work between two readings takes less.
const STALL_MAX: Duration = Duration::from_millis(100);
