//! Passes the host's reports on the disk to the log, and tells the service when the log lacks space.

use ovid_agent::time::Time;
use ovid_agent::{Agent, DiskSpace, Index, Input, Outbox};

use super::{Phase, Replicated, ReplicatedLog};

#[derive(Debug, Default)]
pub(super) struct Space {
    /// The last report on this server's disk.
    own: DiskSpace,
    /// Whether the service was last told that the log lacks space.
    is_reported_full: bool,
}

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    pub(super) fn on_space(&mut self, now: Time, space: DiskSpace, out: &mut Outbox<<Self as Agent>::Msg>) {
        self.space.own = space;
        self.log.handle_space(now, space, &mut self.log_out);
        self.execute_all(now, out);
    }

    /// Tells the service if the log has run out of space, or has room again.
    pub(super) fn report_space(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        let is_full = self.log.lacks_space().unwrap_or(self.space.own.is_full);
        if self.phase == Phase::Running && is_full != self.space.is_reported_full {
            self.space.is_reported_full = is_full;
            let space = DiskSpace::new(is_full, self.space.own.free_bytes, Index(0));
            self.pass_to_service(now, Input::DiskSpace { space }, out);
        }
    }
}
