//! Leader election: timeouts, pre-votes and votes (Raft, sections 5.2 and 5.4.1; thesis, sections 4.2.3, 6.2 and 9.6).

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::{Index, Term, Write};

use super::disk::{Deferred, HardState};
use super::message::{Candidacy, Message};
use super::{Phase, Raft, Reads};
use crate::replicated::{ChangeError, MemberId};

/// The replies that a candidate or pre-candidate has received.
#[derive(Clone, Debug)]
pub(super) struct Ballot {
    /// Whether this is a pre-vote, which changes no term.
    pub(super) pre: bool,
    /// Whether the old leader asked for this election. Voters then ignore their recent contact with it.
    transfer: bool,
    granted: BTreeSet<MemberId>,
    refused: BTreeSet<MemberId>,
}

impl Ballot {
    fn new(pre: bool, transfer: bool) -> Self {
        Self { pre, transfer, granted: BTreeSet::new(), refused: BTreeSet::new() }
    }
}

impl Raft {
    /// No message of a leader has arrived in time, or the last election had no winner.
    pub(super) fn election_timeout(&mut self) {
        self.set_election_timer();
        // The last vote is still being written: another one would only queue behind it.
        if self.leads() || !self.may_campaign() || self.is_writing_vote() {
            return;
        }
        self.counters.elections += 1;
        self.lose_leader();
        self.election.ballot = Some(Ballot::new(true, false));
        let candidacy = self.candidacy(self.term.next(), false);
        self.ask_voters(&Message::PreVote(candidacy));
        self.count_pre_vote(self.id);
    }

    /// Whether this member may begin an election. A removed member may, until its removal is committed: it may be the
    /// only one with that entry (thesis, section 4.2.2).
    fn may_campaign(&self) -> bool {
        let has_vote = || self.members.history().iter().any(|(_, members)| members.is_voter(self.id));
        self.phase == Phase::Running && !self.identity.is_waiting() && self.repair.is_none() && has_vote()
    }

    fn candidacy(&self, term: Term, transfer: bool) -> Candidacy {
        Candidacy { term, last: self.log.last(), last_term: self.log.last_term(), transfer }
    }

    fn ask_voters(&mut self, message: &Message) {
        for id in self.members.latest().all_voters() {
            if id != self.id {
                self.send(id, message.clone());
            }
        }
    }

    /// Answers whether this member would vote for the candidate. No state changes.
    pub(super) fn on_pre_vote(&mut self, from: MemberId, candidacy: Candidacy) {
        let granted = candidacy.term > self.term && !self.is_bound() && self.may_vote_for(candidacy);
        let term = if granted { candidacy.term } else { self.term };
        self.send(from, Message::PreVoteReply { term, granted });
    }

    /// Whether the leader was in contact so recently that this member may elect no other. Leases rely on this (thesis,
    /// section 6.4.1), and it keeps partitioned and removed servers from disrupting the log (section 4.2.3).
    fn is_bound(&self) -> bool {
        let election = self.options.election;
        self.rules.votes_wait_for_leases
            && (self.leads()
                || self.following.last_contact.is_some_and(|heard| self.now.since(heard) < election))
    }

    fn may_vote_for(&self, candidacy: Candidacy) -> bool {
        let is_new =
            !self.rules.vote_checks_log || self.log.is_no_newer_than(candidacy.last, candidacy.last_term);
        is_new && self.repair.is_none()
    }

    pub(super) fn on_pre_vote_reply(&mut self, from: MemberId, term: Term, granted: bool) {
        if !granted {
            self.observe(term);
        }
        let Some(ballot) = self.election.ballot.as_mut().filter(|ballot| ballot.pre) else { return };
        if granted && term == self.term.next() {
            self.count_pre_vote(from);
        } else if !granted {
            ballot.refused.insert(from);
            // The other member may not have noticed yet that the leader is gone.
            let election = self.options.election;
            let soon = self.now + self.rng.duration(election / 4, election / 2);
            self.election.deadline = self.election.deadline.map(|at| at.min(soon));
        }
    }

    fn count_pre_vote(&mut self, from: MemberId) {
        let Some(ballot) = &mut self.election.ballot else { return };
        ballot.granted.insert(from);
        if self.members.latest().agrees(|id| ballot.granted.contains(&id)) {
            self.campaign(false);
        }
    }

    /// Begins a new term with a vote for itself. Vote requests wait until that vote is on disk: after a crash, a server
    /// that forgot it could stand twice in one term, with two different logs.
    pub(super) fn campaign(&mut self, transfer: bool) {
        self.set_term(self.term.next());
        self.voted_for = Some(self.id);
        self.persist();
        self.out.note(|| format!("raft: became candidate term={}", self.term));
        self.election.failures = self.election.failures.saturating_add(1);
        self.election.ballot = Some(Ballot::new(false, transfer));
        if self.rules.vote_after_sync {
            self.disk.defer(self.state_lsn, Deferred::Campaign(self.term));
        } else {
            self.ask_for_votes(self.term);
        }
    }

    /// Requests votes; this member's own vote is on the disk.
    pub(super) fn ask_for_votes(&mut self, term: Term) {
        let Some(ballot) = self.election.ballot.as_ref().filter(|ballot| !ballot.pre && term == self.term)
        else {
            return;
        };
        let candidacy = self.candidacy(term, ballot.transfer);
        self.ask_voters(&Message::Vote(candidacy));
        self.count_vote(self.id);
    }

    pub(super) fn on_vote(&mut self, from: MemberId, candidacy: Candidacy) {
        if candidacy.term > self.term {
            if self.is_bound() && !candidacy.transfer {
                return;
            }
            self.observe(candidacy.term);
        }
        let is_free = match self.voted_for {
            None => self.following.leader.is_none(),
            Some(voted) => voted == from,
        };
        let granted = candidacy.term == self.term
            && !self.leads()
            && (is_free || !self.rules.one_vote_a_term)
            && self.may_vote_for(candidacy);
        if granted && self.voted_for != Some(from) {
            self.voted_for = Some(from);
            self.persist();
        }
        if granted {
            self.set_election_timer();
        }
        self.answer(from, Message::VoteReply { term: self.term, granted });
    }

    pub(super) fn on_vote_reply(&mut self, from: MemberId, term: Term, granted: bool) {
        self.observe(term);
        let Some(ballot) = self.election.ballot.as_mut().filter(|ballot| !ballot.pre) else { return };
        if term != self.term {
            return;
        }
        if granted {
            self.count_vote(from);
        } else {
            ballot.refused.insert(from);
            self.give_up_if_lost();
        }
    }

    fn count_vote(&mut self, from: MemberId) {
        let Some(ballot) = &mut self.election.ballot else { return };
        ballot.granted.insert(from);
        if self.members.latest().agrees(|id| ballot.granted.contains(&id)) {
            self.election.ballot = None;
            self.become_leader();
        }
    }

    /// An election that cannot be won any more ends early, and the next one begins after a short random delay.
    fn give_up_if_lost(&mut self) {
        let Some(ballot) = &self.election.ballot else { return };
        let may_vote = |id: MemberId| id == self.id || self.up.contains(&id) && !ballot.refused.contains(&id);
        if !self.members.latest().agrees(may_vote) {
            self.election.ballot = None;
            let election = self.options.election;
            self.election.deadline = Some(self.now + self.rng.duration(election / 4, election));
        }
    }

    /// The leader asks this member to take over (thesis, section 3.10).
    pub(super) fn on_timeout_now(&mut self, from: MemberId, term: Term) {
        if term == self.term && self.following.leader == Some(from) && !self.leads() && self.may_campaign() {
            self.counters.elections += 1;
            self.set_election_timer();
            self.campaign(true);
        }
    }

    /// The link to the leader is down. Without leases there is nothing to wait for: if the leader is alive, the other
    /// members refuse this one. With leases, the shortest lease has to expire first.
    pub(super) fn on_leader_link_down(&mut self) {
        let election = self.options.election;
        let begin = match self.options.reads {
            Reads::Index => {
                self.following.last_contact = None;
                self.now
            }
            Reads::Lease => {
                self.following.last_contact.map_or(self.now, |heard| heard + election).max(self.now)
            }
        };
        let soon = begin + self.rng.duration(Duration::ZERO, election / 2);
        self.election.deadline = self.election.deadline.map(|at| at.min(soon));
    }

    /// Restarts the election timer. The timeout doubles with each failed election: where storing a vote takes longer
    /// than the timeout, no candidate would ever win (Raft, section 5.6, assumes far quicker disks).
    pub(super) fn set_election_timer(&mut self) {
        let doublings = self.election.failures.saturating_sub(1).min(DOUBLINGS_MAX);
        let election = self.options.election * (1 << doublings);
        self.election.deadline = Some(self.now + self.rng.duration(election, election * 2));
    }

    fn is_writing_vote(&self) -> bool {
        self.rules.vote_after_sync && !self.disk.has(self.state_lsn)
    }

    /// Adopts the term of a message if it is greater than this member's own.
    pub(super) fn observe(&mut self, term: Term) {
        if term > self.term {
            self.set_term(term);
            self.persist();
        }
    }

    /// Moves to another term, in which this member has not voted and knows no leader. The caller persists it.
    pub(super) fn set_term(&mut self, term: Term) {
        self.term = term;
        self.voted_for = None;
        self.following.agreed = self.committed;
        self.following.acknowledged = Index(0);
        self.step_down();
        self.disk.forget_sends();
    }

    /// Stops being a leader or a candidate.
    pub(super) fn step_down(&mut self) {
        if self.leads() {
            self.out.note(|| format!("raft: stepped down term={}", self.term));
            self.end_leadership(ChangeError::NoLeader);
            self.set_election_timer();
        }
        self.election.ballot = None;
        self.lose_leader();
    }

    /// A leader is known: the election timeout is back at its initial length.
    pub(super) fn forget_candidacies(&mut self) {
        self.election.failures = 0;
    }

    /// No leader is known. Requests to the last one will be sent again to the next.
    pub(super) fn lose_leader(&mut self) {
        self.following.leader = None;
        self.proposals.forget_sent();
        self.pending_reads.forget_sent();
    }

    /// Stores the hard state: term, vote and membership.
    pub(super) fn persist(&mut self) {
        let mut founding = self.identity.own.clone();
        if self.members.history().len() > 1 {
            // During a membership change the state has no room for the founders, and they are needed only while the log
            // begins.
            founding.founders.clear();
        }
        let state = HardState {
            term: self.term,
            voted_for: self.voted_for,
            repairing: self.repair.is_some(),
            members: self.members.history().to_vec(),
            founding: self.identity.checked.then_some(founding),
        };
        self.state_lsn = self.write(Write::State { state: state.to_bytes() });
    }
}

/// How many times the timeout doubles at most.
const DOUBLINGS_MAX: u32 = 4;
