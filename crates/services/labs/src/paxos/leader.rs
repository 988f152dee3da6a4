//! The leader: collects promises in phase 1, proposes values in phase 2, and announces a decision once a
//! majority has accepted a value. It combines the leader, scout and commander processes of "Paxos Made
//! Moderately Complex".

use ovid_agent::Outbox;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::{Ballot, Body, Chat, Flaw, Paxos, PaxosMessage, Proposal, RETRY_INTERVAL, Slot, Value};

/// The state of a server's leader role.
#[derive(Clone, Debug, Default)]
pub(super) enum Leader {
    /// This server is not leading, although another server may be.
    #[default]
    Passive,
    /// Phase 1.
    Scouting {
        ballot: Ballot,
        promised_by: SortedSet<u32>,
        /// For each slot, the highest-ballot proposal that an acceptor in `promised_by` has accepted.
        accepted: SortedMap<Slot, Proposal>,
    },
    /// Phase 2.
    Proposing {
        ballot: Ballot,
        /// The first slot without a proposal.
        free: Slot,
        /// The proposals for which this server has not yet learned a decision.
        open: SortedMap<Slot, OpenProposal>,
    },
}

#[derive(Clone, Debug)]
pub(super) struct OpenProposal {
    pub(super) value: Value,
    pub(super) accepted_by: SortedSet<u32>,
}

impl Paxos {
    /// Submits a client's message for inclusion in the log.
    pub(super) fn submit(&mut self, chat: Chat, out: &mut Outbox<PaxosMessage>) {
        if self.waiting.insert(chat.id.clone(), chat.clone()).is_some() {
            return;
        }
        match self.leader {
            Leader::Passive => self.drive_leader(out),
            Leader::Scouting { .. } => {}
            Leader::Proposing { free, .. } => self.propose(free, Some(chat), out),
        }
    }

    /// A passive server starts a ballot if messages are waiting and the backoff has expired. An active leader
    /// retransmits its unanswered requests.
    pub(super) fn drive_leader(&mut self, out: &mut Outbox<PaxosMessage>) {
        match &self.leader {
            Leader::Passive => {
                if !self.waiting.is_empty() && self.now >= self.lead_after {
                    self.round = self.round.saturating_add(1);
                    let ballot = Ballot { round: self.round, leader: self.id };
                    self.leader = Leader::Scouting {
                        ballot,
                        promised_by: SortedSet::new(),
                        accepted: SortedMap::new(),
                    };
                    self.request_promises(out);
                }
            }
            Leader::Scouting { .. } => self.request_promises(out),
            Leader::Proposing { open, .. } => {
                let slots: Vec<Slot> = open.keys().copied().collect();
                for slot in slots {
                    self.drive_proposal(slot, out);
                }
            }
        }
    }

    /// Sends `P1a` to the acceptors that have not yet promised. This server's own acceptor must promise
    /// first, so that the ballot is durable before any other server sees it. Otherwise, after a crash, this
    /// server could reuse the ballot for different values.
    fn request_promises(&mut self, out: &mut Outbox<PaxosMessage>) {
        let Leader::Scouting { ballot, promised_by, .. } = &self.leader else { return };
        let request = Body::P1a { ballot: *ballot, first: self.next_slot };
        if promised_by.contains(&self.id) {
            self.multicast(&self.all_except(promised_by), &request, out);
        } else {
            self.send(self.id, request, out);
        }
    }

    pub(super) fn count_promise(
        &mut self,
        from: u32,
        promised: Ballot,
        proposals: Vec<Proposal>,
        out: &mut Outbox<PaxosMessage>,
    ) {
        let Leader::Scouting { ballot, promised_by, accepted } = &mut self.leader else { return };
        if promised != *ballot {
            return;
        }
        promised_by.insert(from);
        for proposal in proposals {
            let known = accepted.entry(proposal.slot).or_insert_with(|| proposal.clone());
            if proposal.ballot > known.ballot {
                *known = proposal;
            }
        }
        let count = promised_by.len();
        if self.is_majority(count) {
            self.lead(out);
        } else if from == self.id {
            self.request_promises(out);
        }
    }

    /// Starts phase 2. Re-proposes every value that may have been chosen. Fills gaps with no-ops, since the
    /// log cannot advance past a gap. Then proposes the messages of this server's client.
    fn lead(&mut self, out: &mut Outbox<PaxosMessage>) {
        let Leader::Scouting { ballot, accepted, .. } = &mut self.leader else { return };
        let (ballot, mut accepted) = (*ballot, std::mem::take(accepted));
        out.note(|| format!("leads with ballot {}.{}", ballot.round, ballot.leader));
        if self.flaw == Some(Flaw::Careless) {
            accepted.clear();
        }
        let last = accepted.keys().chain(self.decisions.keys()).max();
        let free = last.map_or(0, |last| last + 1).max(self.next_slot);
        self.leader = Leader::Proposing { ballot, free, open: SortedMap::new() };
        for slot in self.next_slot..free {
            let proposal = accepted.remove(&slot);
            let is_left_out = proposal.is_none() && self.flaw == Some(Flaw::Skipping);
            if !is_left_out && !self.decisions.contains_key(&slot) {
                self.propose(slot, proposal.and_then(|proposal| proposal.value), out);
            }
        }
        for (slot, chat) in (free..).zip(self.waiting.clone().into_values()) {
            self.propose(slot, Some(chat), out);
        }
    }

    fn propose(&mut self, slot: Slot, value: Value, out: &mut Outbox<PaxosMessage>) {
        let Leader::Proposing { free, open, .. } = &mut self.leader else { return };
        *free = slot.saturating_add(1).max(*free);
        open.insert(slot, OpenProposal { value, accepted_by: SortedSet::new() });
        self.drive_proposal(slot, out);
    }

    /// Sends `P2a` to the acceptors that have not yet accepted the proposal, or announces the decision if a
    /// majority has.
    fn drive_proposal(&mut self, slot: Slot, out: &mut Outbox<PaxosMessage>) {
        let Leader::Proposing { ballot, open, .. } = &self.leader else { return };
        let Some(OpenProposal { value, accepted_by }) = open.get(&slot) else { return };
        let (ballot, value) = (*ballot, value.clone());
        if self.is_majority(accepted_by.len()) {
            self.multicast(&self.all_except(&SortedSet::new()), &Body::Decision { slot, value }, out);
        } else {
            self.multicast(&self.all_except(accepted_by), &Body::P2a(Proposal { ballot, slot, value }), out);
        }
    }

    pub(super) fn count_acceptance(
        &mut self,
        from: u32,
        accepted: Ballot,
        slot: Slot,
        out: &mut Outbox<PaxosMessage>,
    ) {
        let Leader::Proposing { ballot, open, .. } = &mut self.leader else { return };
        let Some(proposal) = open.get_mut(&slot).filter(|_| accepted == *ballot) else { return };
        let before = proposal.accepted_by.len();
        proposal.accepted_by.insert(from);
        let now = proposal.accepted_by.len();
        if self.is_majority(now) && !self.is_majority(before) {
            self.drive_proposal(slot, out);
        }
    }

    /// Steps down if an acceptor has promised a higher ballot than this server's.
    ///
    /// Duelling leaders could preempt each other forever. A preempted server therefore backs off for a time
    /// that depends on its id and grows with each preemption.
    pub(super) fn check_preemption(&mut self, promised: Ballot) {
        self.round = self.round.max(promised.round);
        if let Leader::Scouting { ballot, .. } | Leader::Proposing { ballot, .. } = self.leader
            && promised > ballot
        {
            self.leader = Leader::Passive;
            let distance = self.id.abs_diff(promised.leader);
            self.lead_after =
                self.now + RETRY_INTERVAL * distance.min(self.servers) * (1 << self.preemptions.min(4));
            self.preemptions += 1;
        }
    }

    /// Handles the decision for a slot. If this server had proposed a different value for the slot, it
    /// proposes its own value again in another slot.
    pub(super) fn on_decision(&mut self, slot: Slot, chosen: &Value, out: &mut Outbox<PaxosMessage>) {
        if let Leader::Proposing { open, free, .. } = &mut self.leader
            && let Some(proposal) = open.remove(&slot)
            && proposal.value != *chosen
        {
            let free = *free;
            self.propose(free, proposal.value, out);
        }
    }

    fn is_majority(&self, count: usize) -> bool {
        let servers = self.servers as usize;
        count > if self.flaw == Some(Flaw::Minority) { (servers / 2).saturating_sub(1) } else { servers / 2 }
    }

    fn all_except(&self, ids: &SortedSet<u32>) -> Vec<u32> {
        (0..self.servers).filter(|id| !ids.contains(id)).collect()
    }
}
