//! The settings of a Raft member.

use std::time::Duration;

use thiserror::Error;

/// The settings of one member. All members of a log should use the same settings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Options {
    /// The minimum election timeout. Each timeout is chosen at random between this value and twice this value
    /// (Raft, section 5.2).
    pub election: Duration,
    /// The heartbeat interval of a leader.
    pub heartbeat: Duration,
    /// How a leader confirms reads.
    pub reads: Reads,
    /// The maximum clock drift between two members, in thousandths. Lease reads rely on this bound.
    pub drift_permille: u32,
    /// The maximum number of record bytes in one message.
    pub batch_bytes_max: usize,
    /// The maximum number of unacknowledged `Append` messages per follower.
    pub inflight_max: usize,
    /// The size of the entry cache, which serves members that are nearly up to date. Older entries are read
    /// from the disk.
    pub cache_bytes_max: usize,
    /// The maximum total size of this member's uncommitted proposals.
    pub pending_bytes_max: usize,
    /// The maximum number of this member's uncommitted proposals.
    pub pending_records_max: usize,
    /// The compaction threshold. Once the log holds this many bytes of entries that the snapshot already
    /// covers, the older half of those entries may be removed.
    pub compact_bytes: u64,
    /// How long after applying a record the member asks the service for the changes to its snapshot. The
    /// member asks earlier if 4 MiB of records have been applied.
    pub keep_after: Duration,
    /// The maximum size of a snapshot chunk.
    pub part_bytes_max: usize,
    /// The maximum number of client sessions kept for deduplication.
    pub sessions_max: usize,
}

/// How a leader confirms that it is still the leader before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reads {
    /// Read index: the leader checks with a majority (Raft thesis, section 6.4). This does not depend on
    /// clocks.
    #[default]
    Index,
    /// Lease: after a majority has answered a heartbeat, no other leader can be elected for the minimum
    /// election timeout (section 6.4.1). This is correct as long as clock drift stays within
    /// [`Options::drift_permille`].
    Lease,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            election: Duration::from_millis(250),
            heartbeat: Duration::from_millis(50),
            reads: Reads::Index,
            drift_permille: 50,
            batch_bytes_max: 256 * 1024,
            inflight_max: 64,
            cache_bytes_max: 16 * 1024 * 1024,
            pending_bytes_max: 16 * 1024 * 1024,
            pending_records_max: 65_536,
            compact_bytes: 256 * 1024 * 1024,
            keep_after: Duration::from_secs(1),
            part_bytes_max: 256 * 1024,
            sessions_max: 1024,
        }
    }
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OptionsError {
    /// The heartbeat interval is so long that followers would start elections while the leader is alive.
    #[error(
        "the heartbeat interval ({heartbeat:?}) must be at most half of the election timeout ({election:?})"
    )]
    HeartbeatTooSlow { heartbeat: Duration, election: Duration },
    /// A limit is 0.
    #[error("{0} has to be at least 1")]
    Zero(&'static str),
    /// The drift is too large for a usable lease.
    #[error("a clock drift of {0} thousandths is too large for a lease: it must be below 500")]
    Drift(u32),
}

impl Options {
    /// Validates the settings.
    pub fn check(&self) -> Result<(), OptionsError> {
        if self.heartbeat.is_zero() {
            return Err(OptionsError::Zero("heartbeat"));
        }
        if self.heartbeat * 2 > self.election {
            return Err(OptionsError::HeartbeatTooSlow {
                heartbeat: self.heartbeat,
                election: self.election,
            });
        }
        if self.drift_permille >= 500 {
            return Err(OptionsError::Drift(self.drift_permille));
        }
        let limits = [
            ("batch_bytes_max", self.batch_bytes_max),
            ("inflight_max", self.inflight_max),
            ("cache_bytes_max", self.cache_bytes_max),
            ("pending_bytes_max", self.pending_bytes_max),
            ("pending_records_max", self.pending_records_max),
            ("part_bytes_max", self.part_bytes_max),
            ("sessions_max", self.sessions_max),
        ];
        match limits.into_iter().find(|(_, limit)| *limit == 0) {
            Some((name, _)) => Err(OptionsError::Zero(name)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_rejected_and_the_default_is_valid() {
        assert_eq!(Options::default().check(), Ok(()));
        let slow = Options { heartbeat: Duration::from_millis(130), ..Options::default() };
        assert!(matches!(slow.check(), Err(OptionsError::HeartbeatTooSlow { .. })));
        let none = Options { inflight_max: 0, ..Options::default() };
        assert_eq!(none.check(), Err(OptionsError::Zero("inflight_max")));
        let wild = Options { drift_permille: 500, ..Options::default() };
        assert_eq!(wild.check(), Err(OptionsError::Drift(500)));
    }
}
