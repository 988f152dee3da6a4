//! Passes the host's disk space reports to the log, and tells the service when the log is out of space.

use ovid_agent::time::Time;
use ovid_agent::{Agent, DiskSpace, Index, Outbox};

use super::{Phase, Replicated, ReplicatedLog};

#[derive(Debug, Default)]
pub(super) struct Space {
    /// The host's latest disk space report.
    own: DiskSpace,
    /// Whether `own` still has to be passed to the log.
    is_new: bool,
    /// Whether the service was last told that the log lacks space.
    is_reported_full: bool,
}

impl Space {
    pub(super) fn update(&mut self, space: DiskSpace) {
        (self.own, self.is_new) = (space, true);
    }
}

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    /// Passes a new disk space report to the log, if there is one. Hosts send a timeout input after each
    /// report, so that this runs without delay.
    pub(super) fn pass_space_to_log(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        if std::mem::take(&mut self.space.is_new) {
            self.log.handle_space(now, self.space.own, &mut self.log_out);
            self.execute_all(now, out);
        }
    }

    /// Tells the service if the log has run out of space, or has room again.
    pub(super) fn report_space(&mut self) {
        let is_full = self.log.lacks_space().unwrap_or(self.space.own.is_full);
        if self.phase == Phase::Running && is_full != self.space.is_reported_full {
            self.space.is_reported_full = is_full;
            let space = DiskSpace::new(is_full, self.space.own.free_bytes, Index(0));
            self.service.set_disk_space(space);
        }
    }
}
