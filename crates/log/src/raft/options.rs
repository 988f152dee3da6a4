//! The settings of a Raft member.

use std::time::Duration;

use thiserror::Error;

/// The settings of one member; all members of a log should have the same.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Options {
    /// The shortest election timeout. A follower without contact with a leader begins an election after a random time
    /// between this and twice this (Raft, section 5.2).
    pub election: Duration,
    /// The heartbeat interval of a leader.
    pub heartbeat: Duration,
    /// How a leader confirms reads.
    pub reads: Reads,
    /// The highest clock drift between two members, in thousandths. Reads under a lease rely on it.
    pub drift_permille: u32,
    /// The most bytes of records in one message.
    pub batch_bytes_max: usize,
    /// The most unacknowledged messages with entries to one member.
    pub inflight_max: usize,
    /// The size of the entry cache, which serves members that are nearly up to date. Older entries are read from the
    /// disk.
    pub cache_bytes_max: usize,
    /// The most bytes of this member's own proposals that wait to be committed.
    pub pending_bytes_max: usize,
    /// The most proposals of this member that wait to be committed.
    pub pending_records_max: usize,
    /// Once so many bytes of the log are covered by the stored rows, its older half may be compacted.
    pub compact_bytes: u64,
    /// The log requests the changed rows of its service this long after the first record that may have changed them, or
    /// earlier once 4 MiB of records were applied.
    pub keep_after: Duration,
    /// The most bytes in one part of a snapshot.
    pub part_bytes_max: usize,
    /// How many sessions are kept, to detect repeated proposals.
    pub sessions_max: usize,
}

/// How a leader confirms that it is still the leader before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reads {
    /// Read index: it asks a majority (Raft thesis, section 6.4). Correct whatever the clocks do.
    #[default]
    Index,
    /// Lease: no other leader can be elected within the shortest election timeout after a majority has answered
    /// (section 6.4.1). Correct as long as the clock drift is at most [`Options::drift_permille`].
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
    /// Followers would begin elections although the leader is alive.
    #[error(
        "heartbeats every {heartbeat:?} are too seldom for elections after {election:?}: at least two have to fit"
    )]
    HeartbeatTooSlow { heartbeat: Duration, election: Duration },
    /// A limit is 0.
    #[error("{0} has to be at least 1")]
    Zero(&'static str),
    /// The drift is so large that no lease is left.
    #[error("a drift of {0} thousandths leaves no lease: expected fewer than 500")]
    Drift(u32),
}

impl Options {
    /// Checks whether a Raft can run with these settings.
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
    fn settings_that_cannot_work_are_refused_and_the_default_is_valid() {
        assert_eq!(Options::default().check(), Ok(()));
        let slow = Options { heartbeat: Duration::from_millis(130), ..Options::default() };
        assert!(matches!(slow.check(), Err(OptionsError::HeartbeatTooSlow { .. })));
        let none = Options { inflight_max: 0, ..Options::default() };
        assert_eq!(none.check(), Err(OptionsError::Zero("inflight_max")));
        let wild = Options { drift_permille: 500, ..Options::default() };
        assert_eq!(wild.check(), Err(OptionsError::Drift(500)));
    }
}
