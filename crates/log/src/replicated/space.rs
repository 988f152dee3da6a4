//! Passes the host's reports on the disk to the log, and tells the service when the log lacks space.

use ovid_agent::time::Time;
use ovid_agent::{Agent, DiskSpace, Index, Outbox};

use super::{Phase, Replicated, ReplicatedLog};

#[derive(Debug, Default)]
pub(super) struct Space {
    /// The last report on this server's disk.
    own: DiskSpace,
    /// Whether the log has yet to see that report.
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
    /// Hosts follow each report with a timeout, so that the log can act on it at once.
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
