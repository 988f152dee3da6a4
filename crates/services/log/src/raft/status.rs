//! The status and the counters of a member.

use super::{Phase, Raft};
use crate::replicated::{MemberRole, Status};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) elections: u64,
    pub(super) leaderships: u64,
    pub(super) appends: u64,
    pub(super) entries: u64,
    pub(super) rejected: u64,
    pub(super) snapshots: u64,
    pub(super) forwarded: u64,
    pub(super) repeated: u64,
    pub(super) repairs: u64,
}

impl Counters {
    pub(super) fn named(&self) -> Vec<(&'static str, u64)> {
        let counters = self;
        vec![
            ("elections", counters.elections),
            ("leaderships", counters.leaderships),
            ("appends", counters.appends),
            ("entries", counters.entries),
            ("rejected", counters.rejected),
            ("snapshots", counters.snapshots),
            ("forwarded", counters.forwarded),
            ("repeated", counters.repeated),
            ("repairs", counters.repairs),
        ]
    }
}

impl Raft {
    pub(super) fn describe(&self) -> Status {
        let members = self.members.latest();
        let role = match &self.phase {
            Phase::Failed(_) => MemberRole::Failed,
            _ if self.differs() => MemberRole::Failed,
            _ if self.leads() => MemberRole::Leader,
            _ if self.identity.is_waiting() => MemberRole::Waiting,
            _ if self.stands_by() => return Status { role: MemberRole::Standby, ..Status::default() },
            _ if self.repair.is_some() => MemberRole::Repairing,
            _ => match &self.election.ballot {
                Some(ballot) if ballot.pre => MemberRole::PreCandidate,
                Some(_) => MemberRole::Candidate,
                None if members.is_voter(self.id) => MemberRole::Follower,
                None => MemberRole::Learner,
            },
        };
        Status {
            role,
            term: self.term,
            leader: self.current_leader(),
            voters: members.named(&members.all_voters()),
            learners: members.named(&members.learners),
            changing: members.is_joint() || self.members.latest_index() > self.committed,
            first: self.log.first(),
            last: self.log.last(),
            stored: self.disk.stored_index(),
            committed: self.committed,
            applied: self.applying.applied,
            records: self.applying.records,
            kept: self.applying.rows.kept(),
            progress: self
                .leadership
                .iter()
                .flat_map(|leadership| &leadership.progress)
                .map(|(id, progress)| (*id, progress.matched))
                .collect(),
            trouble: match &self.phase {
                Phase::Failed(why) => Some(why.clone()),
                _ if self.forks.is_forked => Some("it has committed entries that its group has lost".into()),
                _ if self.differs() => Some("its data has diverged from its leader's".into()),
                _ => None,
            },
        }
    }
}
