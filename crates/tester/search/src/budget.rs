//! Limits a search by the work of its runs. Work is counted, so neither the machine's speed nor the number of
//! threads changes which runs take place.

use std::time::Duration;

use ovid_engine::Engine;

/// What is left for a search, in *seconds of work*: one takes about a second on one ordinary core.
#[derive(Clone, Copy, Debug)]
pub struct Budget(Duration);

impl Budget {
    pub fn unlimited() -> Self {
        Self(Duration::MAX)
    }

    pub fn new(work: Duration) -> Self {
        Self(work)
    }

    pub fn is_spent(self) -> bool {
        self.0.is_zero()
    }

    /// What is left after a run with this [`work_of`].
    #[must_use]
    pub(crate) fn after(self, work: Duration) -> Self {
        Self(self.0.saturating_sub(work.saturating_add(RUN_WORK)))
    }
}

/// The work of a run so far. Computing without a system call cannot be counted.
pub fn work_of(engine: &Engine) -> Duration {
    log::debug!("search: work steps={} busy_us={}", engine.work(), engine.busy_time().as_micros());
    Duration::from_micros(engine.work() * STEP_WORK_US) + engine.busy_time() * BUSY_FACTOR
}

// These are rough: they were fitted to a Python suite, Python servers under faults and a shell script.
/// For its files, its snapshot and its verdict.
const RUN_WORK: Duration = Duration::from_millis(100);
const STEP_WORK_US: u64 = 200;
/// Calls take about so many times as long as their virtual time.
const BUSY_FACTOR: u32 = 3;
