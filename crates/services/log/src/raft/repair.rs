//! Repair of a damaged log. The member recovers its log from the others before it participates again (based
//! on Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).
//!
//! **Problem.** The member may have lost entries that it acknowledged, and those entries may have been
//! committed on the strength of that acknowledgement. It may also have forgotten a vote. So while it is under
//! repair, it neither votes nor counts towards a quorum.
//!
//! **Rule.** The damaged member contacts the leader, which appends a no-op for it. The no-op is committed
//! without counting members under repair. The member may vote again once it has the log up to the no-op.
//!
//! **Why this is safe.** Every committed entry that the member acknowledged and then lost precedes the no-op,
//! because the majority that elected the leader had that entry. A candidate that received the forgotten vote
//! can no longer win. It got the vote before the no-op existed, so its log lacks the no-op, and every
//! majority includes a member that has the no-op and will not vote for that candidate.
//!
//! **Rollback.** An older copy of the disk looks intact, so only the leader can reveal the loss. The commit
//! index in its heartbeats never exceeds what the receiver has acknowledged, and a member that lacks such an
//! entry starts a repair. Without that evidence, as after a change of the leader, the member catches up like
//! one that was merely down. If it votes before it has caught up, it can help to elect a leader that lacks a
//! committed entry. No protocol can prevent that and still restart after a power failure. The module
//! [`forks`](super::forks) handles the consequences.

use ovid_agent::{Index, Term};

use super::disk::HardState;
use super::entry::Payload;
use super::membership::{Membership, Memberships};
use super::message::Message;
use super::progress::Flow;
use super::{Phase, Raft};
use crate::replicated::{LogOutput, MemberId};

/// A repair in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Repair {
    nonce: u64,
    /// Whether the membership was lost and has to be learnt from the leader.
    pub(super) members_lost: bool,
    /// Whether entries are missing between the snapshot and the log.
    pub(super) has_gap: bool,
    /// The index up to which the log must be recovered, or `None` until the leader has replied.
    target: Option<Index>,
}

impl Raft {
    /// Starts a repair. Until it completes, this member neither votes nor counts towards a quorum.
    pub(super) fn begin_repair(&mut self, members_lost: bool, has_gap: bool) {
        self.counters.repairs += 1;
        self.repair = Some(Repair { nonce: self.rng.number(), members_lost, has_gap, target: None });
    }

    /// Called if this log lacks the leader's entry `missing`. Starts a repair if this member has acknowledged
    /// that entry.
    pub(super) fn detect_rollback(&mut self, missing: Index) {
        if missing > self.follower.confirmed || self.repair.is_some() || !self.rules.damage_is_repaired {
            return;
        }
        self.out.push(LogOutput::Warning(format!(
            "this server acknowledged entry {missing} but no longer has it, so its data folder is probably \
             an older copy: it votes again once it has copied the log from the leader"
        )));
        self.begin_repair(false, false);
        self.persist();
        self.request_repair();
    }

    /// Asks the leader for the repair target, unless it is already known.
    pub(super) fn request_repair(&mut self) {
        let Some(repair) = self.repair.as_ref().filter(|_| self.phase == Phase::Running) else { return };
        let nonce = repair.nonce;
        if repair.target.is_some() {
            return;
        }
        if let Some(leader) = self.follower.leader {
            self.send(leader, Message::Repair { nonce });
        }
        self.arm_retry();
    }

    pub(super) fn on_repair(&mut self, from: MemberId, nonce: u64) {
        let next = Index(self.log.last().0 + 1);
        let Some(leadership) = &mut self.leadership else { return };
        let Some(progress) = leadership.progress.get_mut(&from) else { return };
        if leadership.repairs.get(&from).is_some_and(|(known, _)| *known == nonce) {
            return self.answer_repairs(Index(0));
        }
        (progress.matched, progress.counted) = (Index(0), Index(0));
        if !matches!(progress.flow, Flow::Snapshot(_)) {
            progress.probe_from(next);
        }
        let index = self.append(Payload::NoOp.to_bytes());
        if let Some(leadership) = &mut self.leadership {
            leadership.repairs.insert(from, (nonce, index));
        }
    }

    /// Replies to each member under repair whose no-op is committed and has an index above `before`.
    pub(super) fn answer_repairs(&mut self, before: Index) {
        let Some(leadership) = &self.leadership else { return };
        let due: Vec<(MemberId, u64, Index)> = leadership
            .repairs
            .iter()
            .filter(|(_, (_, index))| *index > before && *index <= self.committed)
            .map(|(id, (nonce, index))| (*id, *nonce, *index))
            .collect();
        for (id, nonce, target) in due {
            let members =
                self.members.history().iter().filter(|(index, _)| *index <= target).cloned().collect();
            self.send_when_durable(id, Message::RepairReply { term: self.term, nonce, target, members });
        }
    }

    pub(super) fn on_repair_reply(
        &mut self,
        from: MemberId,
        term: Term,
        nonce: u64,
        target: Index,
        members: &[(Index, Membership)],
    ) {
        if !self.accept_leader(from, term) {
            return;
        }
        let Some(repair) = self.repair.as_mut().filter(|repair| repair.nonce == nonce) else { return };
        if repair.target.is_some() {
            return;
        }
        repair.target = Some(target);
        if repair.members_lost {
            // Adopt the leader's memberships up to the target, but keep those that later entries have set.
            let later = self.members.history().iter().filter(|(index, _)| *index > target);
            let known = members.iter().chain(later).cloned().collect();
            if let Some(known) = Memberships::from_history(known) {
                self.members = known;
            }
        }
        // Record this term's vote as given to this leader, so that this member cannot vote again in the term.
        // If the forgotten vote actually went to another candidate, no harm is done: that candidate can no
        // longer win this term.
        self.voted_for.get_or_insert(from);
        self.persist();
        self.check_repaired();
    }

    /// Completes the repair once the log is durable up to the target.
    pub(super) fn check_repaired(&mut self) {
        let Some(target) = self.repair.as_ref().and_then(|repair| repair.target) else { return };
        if self.follower.agreed.min(self.disk.stored_index()) >= target {
            self.out.note(|| format!("raft: repaired up to {target}"));
            self.repair = None;
            self.persist();
            // A fresh acknowledgement tells the leader that this member counts again.
            self.follower.acknowledged = Index(0);
            self.acknowledge();
        }
    }

    /// Called when this member learns of a new leader. Handles the requests that were waiting for a leader.
    pub(super) fn on_new_leader(&mut self, leader: MemberId) {
        self.request_repair();
        self.resolve_changes(leader);
    }

    /// Restores the term and vote from the hard state.
    pub(super) fn restore_term_and_vote(&mut self, state: &HardState) {
        self.term = self.term.max(state.term);
        self.voted_for = state.voted_for.filter(|_| self.term == state.term);
    }
}
