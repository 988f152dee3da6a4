//! How old a replica's state may be, for reads that do not wait for a quorum.
//!
//! A service asks with the read barrier [`LeaderContact::BARRIER`]. [`Replicated`] completes that barrier at
//! once, without a message to any other member, and puts the answer into its token.

use std::time::Duration;

use ovid_agent::Agent;
use ovid_agent::time::Time;

use super::{MemberRole, Replicated, ReplicatedLog};

/// A replica's last contact with a leader. For the leader itself, that is its contact with a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderContact {
    pub age_ms: u64,
    /// Whether the replica knows a leader now.
    pub has_leader: bool,
}

impl LeaderContact {
    /// The contact of a leader, or of a linearizable read.
    pub const CURRENT: Self = Self { age_ms: 0, has_leader: true };
    /// The age if there has been no contact since the replica started. Consul reports the same value.
    pub const NEVER_MS: u64 = i64::MAX.unsigned_abs() / 1_000_000;
    /// The token with which a service asks. A log without replicas returns it unchanged, which means
    /// [`Self::CURRENT`].
    pub const BARRIER: u64 = u64::MAX;

    /// The contact `age` ago.
    pub fn aged(age: Duration, has_leader: bool) -> Self {
        Self { age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX).min(Self::NEVER_MS), has_leader }
    }

    /// The answer in a barrier's token, or `None` for a token that a service has counted up from 0.
    pub fn of_token(token: u64) -> Option<Self> {
        let fields = Self::BARRIER - token;
        (fields >> 1 <= Self::NEVER_MS).then_some(Self { age_ms: fields >> 1, has_leader: fields & 1 == 0 })
    }

    pub(super) fn token(self) -> u64 {
        Self::BARRIER - (self.age_ms << 1 | u64::from(!self.has_leader))
    }

    /// The contact of a result that has parts from two replicas.
    #[must_use]
    pub fn worst(self, other: Self) -> Self {
        Self { age_ms: self.age_ms.max(other.age_ms), has_leader: self.has_leader && other.has_leader }
    }
}

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    /// This member's last contact with a leader.
    #[doc(hidden)]
    pub fn leader_contact(&self, now: Time) -> LeaderContact {
        let age = self.log.leader_contact_at().map_or(Duration::MAX, |at| now.since(at));
        if self.leads && age < LEADER_SILENCE_MAX {
            return LeaderContact::CURRENT;
        }
        let status = self.log.status();
        let follows = status.leader.is_some() && status.role == MemberRole::Follower;
        LeaderContact::aged(age, follows && age < LEADER_SILENCE_MAX)
    }
}

/// A process that was frozen may get a read before its election timer fires. After this time without contact,
/// its leader no longer counts as known.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contact_survives_its_token_and_other_tokens_are_no_contacts() {
        for age in [Duration::ZERO, Duration::from_secs(3), Duration::MAX] {
            for contact in [true, false].map(|has_leader| LeaderContact::aged(age, has_leader)) {
                assert_eq!(LeaderContact::of_token(contact.token()), Some(contact));
            }
        }
        let tokens = [1, 1 << 62, LeaderContact::BARRIER];
        assert_eq!(tokens.map(LeaderContact::of_token), [None, None, Some(LeaderContact::CURRENT)]);
    }
}
