//! The leader. In phase 1 it asks for promises, in phase 2 it proposes values, and it decides what a majority has
//! accepted. (In the paper these are the leader, its scouts and its commanders.)

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::Outbox;

use super::{Ballot, Body, Chat, Flaw, PERIOD, Paxos, PaxosMessage, Proposal, Slot, Value};

/// What a server does as a leader.
#[derive(Clone, Debug, Default)]
pub(super) enum Leader {
    /// Nothing: another server may lead.
    #[default]
    Passive,
    /// Phase 1.
    Asking {
        ballot: Ballot,
        promised_by: BTreeSet<u32>,
        /// For each slot, the proposal with the highest ballot that one of them has accepted.
        accepted: BTreeMap<Slot, Proposal>,
    },
    /// Phase 2.
    Proposing {
        ballot: Ballot,
        /// The first slot without a proposal.
        free: Slot,
        /// The proposals that this server does not know as decided.
        open: BTreeMap<Slot, OpenProposal>,
    },
}

#[derive(Clone, Debug)]
pub(super) struct OpenProposal {
    pub(super) value: Value,
    pub(super) accepted_by: BTreeSet<u32>,
}

impl Paxos {
    /// The user wants this message in the log.
    pub(super) fn wish(&mut self, chat: Chat, out: &mut Outbox<PaxosMessage>) {
        if self.waiting.insert(chat.id.clone(), chat.clone()).is_some() {
            return;
        }
        match self.leader {
            Leader::Passive => self.go_on(out),
            Leader::Asking { .. } => {}
            Leader::Proposing { free, .. } => self.propose(free, Some(chat), out),
        }
    }

    /// Begins a leadership if there is a reason, or repeats the requests that were not answered.
    pub(super) fn go_on(&mut self, out: &mut Outbox<PaxosMessage>) {
        match &self.leader {
            Leader::Passive => {
                if !self.waiting.is_empty() && self.now >= self.lead_after {
                    self.round = self.round.saturating_add(1);
                    let ballot = Ballot { round: self.round, leader: self.id };
                    self.leader =
                        Leader::Asking { ballot, promised_by: BTreeSet::new(), accepted: BTreeMap::new() };
                    self.ask(out);
                }
            }
            Leader::Asking { .. } => self.ask(out),
            Leader::Proposing { open, .. } => {
                let slots: Vec<Slot> = open.keys().copied().collect();
                for slot in slots {
                    self.press(slot, out);
                }
            }
        }
    }

    /// Asks for the promises that are missing. The server's own comes first. So its log has the ballot before anyone else
    /// knows it, and after a crash it does not use the same ballot for other values.
    fn ask(&mut self, out: &mut Outbox<PaxosMessage>) {
        let Leader::Asking { ballot, promised_by, .. } = &self.leader else { return };
        let request = Body::P1a { ballot: *ballot, first: self.next_slot };
        if promised_by.contains(&self.id) {
            self.tell(&self.all_except(promised_by), &request, out);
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
        let Leader::Asking { ballot, promised_by, accepted } = &mut self.leader else { return };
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
            self.ask(out);
        }
    }

    /// Phase 1 is over. What may have been chosen is proposed again, and skipped slots are filled: only then the log can go
    /// on. The messages of this server's user follow.
    fn lead(&mut self, out: &mut Outbox<PaxosMessage>) {
        let Leader::Asking { ballot, accepted, .. } = &mut self.leader else { return };
        let (ballot, mut accepted) = (*ballot, std::mem::take(accepted));
        out.note(|| format!("leads with ballot {}.{}", ballot.round, ballot.leader));
        if self.flaw == Some(Flaw::Careless) {
            accepted.clear();
        }
        let last = accepted.keys().chain(self.decisions.keys()).max();
        let free = last.map_or(0, |last| last + 1).max(self.next_slot);
        self.leader = Leader::Proposing { ballot, free, open: BTreeMap::new() };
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
        open.insert(slot, OpenProposal { value, accepted_by: BTreeSet::new() });
        self.press(slot, out);
    }

    /// Asks those who have not accepted a proposal yet, or announces the decision if a majority has.
    fn press(&mut self, slot: Slot, out: &mut Outbox<PaxosMessage>) {
        let Leader::Proposing { ballot, open, .. } = &self.leader else { return };
        let Some(OpenProposal { value, accepted_by }) = open.get(&slot) else { return };
        let (ballot, value) = (*ballot, value.clone());
        if self.is_majority(accepted_by.len()) {
            self.tell(&self.all_except(&BTreeSet::new()), &Body::Decision { slot, value }, out);
        } else {
            self.tell(&self.all_except(accepted_by), &Body::P2a(Proposal { ballot, slot, value }), out);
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
            self.press(slot, out);
        }
    }

    /// An acceptor has promised this ballot. If it is higher than that of this server, another one leads.
    ///
    /// Two servers that both want to lead could interrupt each other forever. So each waits for a while, each for another
    /// time, and longer after every defeat.
    pub(super) fn check_leadership(&mut self, promised: Ballot) {
        self.round = self.round.max(promised.round);
        if let Leader::Asking { ballot, .. } | Leader::Proposing { ballot, .. } = self.leader
            && promised > ballot
        {
            self.leader = Leader::Passive;
            let distance = self.id.abs_diff(promised.leader);
            self.lead_after = self.now + PERIOD * distance.min(self.servers) * (1 << self.defeats.min(4));
            self.defeats += 1;
        }
    }

    /// A slot is decided. If another value was chosen than this server has proposed, its own needs another slot.
    pub(super) fn close(&mut self, slot: Slot, chosen: &Value, out: &mut Outbox<PaxosMessage>) {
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

    fn all_except(&self, ids: &BTreeSet<u32>) -> Vec<u32> {
        (0..self.servers).filter(|id| !ids.contains(id)).collect()
    }
}
