//! Repair of a damaged log: the member recovers it from the others before it takes part again (after Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).
//!
//! **The danger.** The member may have acknowledged entries that it has lost, so they may be committed because of it.
//! It may also have forgotten a vote. So while it is under repair it neither votes nor counts for a majority.
//!
//! **The rule.** The damaged member asks the leader, which appends a new entry for it. That entry is committed without
//! counting members under repair. The member may vote again once it has everything up to that entry.
//!
//! **Why this is safe.** Every entry that was committed because of a lost acknowledgement lies before the new entry:
//! the leader was elected by a majority that had those entries. A candidate with a forgotten vote cannot win any more.
//! It got the vote before the new entry existed, so its log does not hold that entry. Every majority has a member that
//! does and refuses its vote.

use ovid_agent::{Index, Term};

use super::disk::HardState;
use super::entry::Payload;
use super::membership::{Membership, Memberships};
use super::message::Message;
use super::progress::Flow;
use super::{Phase, Raft};
use crate::replicated::MemberId;

/// A repair in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Repair {
    nonce: u64,
    /// Whether the membership was lost and has to be learnt from the leader.
    pub(super) members_lost: bool,
    /// The entry up to which the log has to be recovered, once the leader has named it.
    target: Option<Index>,
}

impl Raft {
    /// Begins a repair: this member neither votes nor counts until it ends.
    pub(super) fn begin_repair(&mut self, members_lost: bool) {
        self.counters.repairs += 1;
        self.repair = Some(Repair { nonce: self.rng.number(), members_lost, target: None });
    }

    /// Asks the leader for the target of the repair, unless that is known.
    pub(super) fn ask_for_repair(&mut self) {
        let Some(repair) = self.repair.as_ref().filter(|_| self.phase == Phase::Running) else { return };
        let nonce = repair.nonce;
        if repair.target.is_some() {
            return;
        }
        if let Some(leader) = self.following.leader {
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
        let index = self.append(Payload::Nothing.to_bytes());
        if let Some(leadership) = &mut self.leadership {
            leadership.repairs.insert(from, (nonce, index));
        }
    }

    /// Answers members under repair whose entry was committed after `before`.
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
            self.answer(id, Message::RepairReply { term: self.term, nonce, target, members });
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
            // Memberships from later entries stay.
            let later = self.members.history().iter().filter(|(index, _)| *index > target);
            let known = members.iter().chain(later).cloned().collect();
            if let Some(known) = Memberships::from_history(known) {
                self.members = known;
            }
        }
        // The forgotten vote may have gone to this leader. No other candidate with it can still win in this term.
        self.voted_for.get_or_insert(from);
        self.persist();
        self.check_repaired();
    }

    /// Ends the repair once everything up to the target is on the disk.
    pub(super) fn check_repaired(&mut self) {
        let Some(target) = self.repair.as_ref().and_then(|repair| repair.target) else { return };
        if self.following.agreed.min(self.disk.stored_index()) >= target {
            self.out.note(|| format!("raft: repaired up to {target}"));
            self.repair = None;
            self.persist();
            // This tells the leader that the member counts again.
            self.following.acknowledged = Index(0);
            self.acknowledge();
        }
    }

    /// Sends the requests that waited for a leader.
    pub(super) fn on_new_leader(&mut self, leader: MemberId) {
        self.ask_for_repair();
        self.resolve_changes(leader);
    }

    /// Takes term and vote from the stored state.
    pub(super) fn take_state(&mut self, state: &HardState) {
        self.term = self.term.max(state.term);
        self.voted_for = state.voted_for.filter(|_| self.term == state.term);
    }
}
