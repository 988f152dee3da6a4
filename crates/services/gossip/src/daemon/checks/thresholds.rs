//! Damps a flapping check: its status changes only after several consecutive successes or failures.

use crate::daemon::model::{Status, Thresholds};

/// The current number of consecutive successes or failures.
#[derive(Clone, Copy, Debug)]
pub(super) struct Streak {
    successes: u16,
    failures: u16,
}

impl Streak {
    /// The streak of a new check. As in Consul, its first result takes effect at once.
    pub(super) const NEW: Self = Self { successes: u16::MAX, failures: u16::MAX };

    /// Counts a result. Returns the check's new status, or `None` if no threshold has been reached yet.
    pub(super) fn add(&mut self, thresholds: Thresholds, current: Status, result: Status) -> Option<Status> {
        if result != Status::Critical {
            *self = Self { successes: self.successes.saturating_add(1), failures: 0 };
            return (self.successes >= thresholds.success_before_passing).then_some(result);
        }
        *self = Self { successes: 0, failures: self.failures.saturating_add(1) };
        if self.failures >= thresholds.failures_before_critical {
            return Some(Status::Critical);
        }
        // A failure must not make a critical check look better.
        (self.failures >= thresholds.failures_before_warning).then(|| current.max(Status::Warning))
    }
}
