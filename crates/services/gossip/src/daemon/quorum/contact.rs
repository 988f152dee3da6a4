//! The values of the headers `X-Consul-LastContact` and `X-Consul-KnownLeader`, with which clients limit the
//! age of what they read.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_log::replicated::LeaderContact;

use super::Quorum;
use crate::daemon::overlay::Overlay;

impl Quorum {
    /// For keys and sessions: the last contact with a leader of the voter that answers.
    pub(super) fn store_contact(&self, now: Time) -> LeaderContact {
        let reported = self.target.and_then(|target| {
            let silence_ms = self.group.peers.get(&target.link)?.1.as_ref()?.silence_ms?;
            Some(
                Duration::from_millis(silence_ms)
                    .saturating_add(now.since(*self.status_at.get(&target.link)?)),
            )
        });
        // The voter may have stopped since it answered, or run a version that reports no silence.
        let age = reported.or_else(|| self.leaderless_since.map(|since| now.since(since)));
        LeaderContact::aged(age.unwrap_or_default(), self.has_leader())
    }

    /// For the catalog, which comes from gossip and needs no leader: the last contact with any other member.
    /// `is_first` says whether the cluster is the one that can have voters.
    pub(in crate::daemon) fn catalog_contact(
        &self,
        now: Time,
        overlay: &Overlay,
        is_first: bool,
    ) -> LeaderContact {
        let isolation = overlay.cluster.isolation(now);
        let has_leader = if is_first && self.has_voters() { self.has_leader() } else { isolation.is_none() };
        LeaderContact::aged(isolation.unwrap_or_default(), has_leader)
    }
}
