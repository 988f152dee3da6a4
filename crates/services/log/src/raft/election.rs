//! Leader election: timeouts, pre-votes and votes (Raft paper, sections 5.2 and 5.4.1; Ongaro's thesis,
//! sections 4.2.3, 6.2 and 9.6).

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
    /// Whether this is a pre-vote, which does not change any member's term.
    pub(super) pre: bool,
    /// Whether this election is a leadership transfer. If so, members vote even if they have had recent
    /// contact with the leader.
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
    /// Starts a pre-vote, because the leader has gone silent or the last election had no winner.
    pub(super) fn election_timeout(&mut self) {
        self.set_election_timer();
        // Do not start an election while this member's previous vote is still being written to disk, because
        // the write of the new vote would only queue behind it.
        if self.leads() || !self.may_campaign() || self.is_writing_vote() {
            return;
        }
        self.counters.elections += 1;
        self.lose_leader();
        self.election.ballot = Some(Ballot::new(true, false));
        let candidacy = self.candidacy(self.next_term(), false);
        self.send_to_voters(&Message::PreVote(candidacy));
        self.count_pre_vote(self.id);
    }

    /// Whether this member may start an election. A removed member may do so until its removal is committed,
    /// because it may be the only member that has the entry with the removal (thesis, section 4.2.2).
    fn may_campaign(&self) -> bool {
        let has_vote = || self.members.history().iter().any(|(_, members)| members.is_voter(self.id));
        self.phase == Phase::Running && !self.identity.is_waiting() && self.counts() && has_vote()
    }

    /// Returns the leader to report. A member that may not campaign never times out on its leader, so it
    /// would otherwise name one that has long stepped down, crashed or stopped replicating to it.
    pub(super) fn current_leader(&self) -> Option<MemberId> {
        let is_recent = |heard| self.now.since(heard) < self.options.election * 2;
        let is_current = self.leads() || self.follower.last_contact.is_some_and(is_recent);
        self.follower.leader.filter(|_| is_current || self.may_campaign())
    }

    fn candidacy(&self, term: Term, transfer: bool) -> Candidacy {
        Candidacy { term, last: self.log.last(), last_term: self.log.last_term(), transfer }
    }

    fn send_to_voters(&mut self, message: &Message) {
        for id in self.members.latest().all_voters() {
            if id != self.id {
                self.send(id, message.clone());
            }
        }
    }

    /// Replies whether this member would vote for the candidate, without changing any state.
    pub(super) fn on_pre_vote(&mut self, from: MemberId, candidacy: Candidacy) {
        let granted =
            candidacy.term > self.term && !self.has_recent_leader_contact() && self.may_vote_for(candidacy);
        let term = if granted { candidacy.term } else { self.term };
        self.send(from, Message::PreVoteReply { term, granted });
    }

    /// Whether this member has heard from a leader so recently that it must not elect another. Leases rely on
    /// this (thesis, section 6.4.1). It also keeps partitioned and removed servers from disrupting the
    /// cluster (section 4.2.3).
    fn has_recent_leader_contact(&self) -> bool {
        let election = self.options.election;
        self.rules.votes_wait_for_leases
            && (self.leads()
                || self.follower.last_contact.is_some_and(|heard| self.now.since(heard) < election))
    }

    fn may_vote_for(&self, candidacy: Candidacy) -> bool {
        let is_new =
            !self.rules.vote_checks_log || self.log.is_no_newer_than(candidacy.last, candidacy.last_term);
        is_new && self.counts() && !self.has_refused(candidacy.last_term)
    }

    pub(super) fn on_pre_vote_reply(&mut self, from: MemberId, term: Term, granted: bool) {
        if !granted {
            self.observe_term(term);
        }
        let next_term = self.next_term();
        let Some(ballot) = self.election.ballot.as_mut().filter(|ballot| ballot.pre) else { return };
        if granted && term == next_term {
            self.count_pre_vote(from);
        } else if !granted {
            ballot.refused.insert(from);
            // Retry soon: the voter may not have noticed yet that the leader is gone.
            let election = self.options.election;
            let soon = self.now + self.rng.duration(election / 4, election / 2);
            self.election.deadline = self.election.deadline.map(|at| at.min(soon));
        }
    }

    fn count_pre_vote(&mut self, from: MemberId) {
        let Some(ballot) = &mut self.election.ballot else { return };
        ballot.granted.insert(from);
        if self.members.latest().has_quorum(|id| ballot.granted.contains(&id)) {
            self.campaign(false);
        }
    }

    /// Starts a new term and votes for this member. The vote requests are sent only once that vote is on
    /// disk. Otherwise a crash could erase the vote, and the server could be a candidate twice in one term,
    /// with two different logs.
    pub(super) fn campaign(&mut self, transfer: bool) {
        let term = self.draw_term();
        self.set_term(term);
        self.voted_for = Some(self.id);
        self.persist();
        self.out.note(|| format!("raft: became candidate term={}", self.term));
        self.election.failures = self.election.failures.saturating_add(1);
        self.election.ballot = Some(Ballot::new(false, transfer));
        if self.rules.vote_after_sync {
            self.disk.defer(self.state_lsn, Deferred::Campaign(self.term));
        } else {
            self.request_votes(self.term);
        }
    }

    /// Sends the vote requests. This member's own vote must already be durable.
    pub(super) fn request_votes(&mut self, term: Term) {
        let Some(ballot) = self.election.ballot.as_ref().filter(|ballot| !ballot.pre && term == self.term)
        else {
            return;
        };
        let candidacy = self.candidacy(term, ballot.transfer);
        self.send_to_voters(&Message::Vote(candidacy));
        self.count_vote(self.id);
    }

    pub(super) fn on_vote(&mut self, from: MemberId, candidacy: Candidacy) {
        if candidacy.term > self.term {
            if self.has_recent_leader_contact() && !candidacy.transfer {
                return;
            }
            self.observe_term(candidacy.term);
        }
        let is_free = match self.voted_for {
            None => self.follower.leader.is_none(),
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
        self.send_when_durable(from, Message::VoteReply { term: self.term, granted });
    }

    pub(super) fn on_vote_reply(&mut self, from: MemberId, term: Term, granted: bool) {
        self.observe_term(term);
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
        if self.members.latest().has_quorum(|id| ballot.granted.contains(&id)) {
            self.election.ballot = None;
            self.become_leader();
        }
    }

    /// Abandons an election that can no longer be won, and schedules the next one after a short random delay.
    fn give_up_if_lost(&mut self) {
        let Some(ballot) = &self.election.ballot else { return };
        let may_vote = |id: MemberId| id == self.id || self.up.contains(&id) && !ballot.refused.contains(&id);
        if !self.members.latest().has_quorum(may_vote) {
            self.election.ballot = None;
            let election = self.options.election;
            self.election.deadline = Some(self.now + self.rng.duration(election / 4, election));
        }
    }

    /// Handles the leader's request to take over (thesis, section 3.10).
    pub(super) fn on_timeout_now(&mut self, from: MemberId, term: Term) {
        if term == self.term && self.follower.leader == Some(from) && !self.leads() && self.may_campaign() {
            self.counters.elections += 1;
            self.set_election_timer();
            self.campaign(true);
        }
    }

    /// Shortens the election timeout when the link to the leader goes down. Without lease reads, an early
    /// pre-vote is harmless: if the leader is alive, the other members reject it. With lease reads, this
    /// member must wait until the leader's lease has expired.
    pub(super) fn on_leader_link_down(&mut self) {
        let election = self.options.election;
        let begin = match self.options.reads {
            Reads::Index => {
                self.follower.last_contact = None;
                self.now
            }
            Reads::Lease => {
                self.follower.last_contact.map_or(self.now, |heard| heard + election).max(self.now)
            }
        };
        let soon = begin + self.rng.duration(Duration::ZERO, election / 2);
        self.election.deadline = self.election.deadline.map(|at| at.min(soon));
    }

    /// Restarts the election timer. The timeout doubles with each failed election. Without that backoff, no
    /// candidate could ever win if persisting a vote took longer than the timeout (Raft, section 5.6, assumes
    /// much faster disks).
    pub(super) fn set_election_timer(&mut self) {
        let doublings = self.election.failures.saturating_sub(1).min(DOUBLINGS_MAX);
        let election = self.options.election * (1 << doublings);
        self.election.deadline = Some(self.now + self.rng.duration(election, election * 2));
    }

    fn is_writing_vote(&self) -> bool {
        self.rules.vote_after_sync && !self.disk.has(self.state_lsn)
    }

    /// Adopts the term of a message if it is greater than this member's own.
    pub(super) fn observe_term(&mut self, term: Term) {
        if term > self.term {
            self.set_term(term);
            self.persist();
        }
    }

    /// Enters `term`, with no vote and no known leader. The caller must persist the hard state.
    pub(super) fn set_term(&mut self, term: Term) {
        assert!(term > self.term, "a member must not forget its vote in term {term}");
        self.term = term;
        self.voted_for = None;
        self.follower.confirmed = Index(0);
        self.follower.agreed = self.agreed_in_advance();
        self.follower.acknowledged = Index(0);
        self.step_down();
        self.disk.drop_deferred_sends();
    }

    /// Reverts to follower.
    pub(super) fn step_down(&mut self) {
        if self.leads() {
            self.out.note(|| format!("raft: stepped down term={}", self.term));
            self.end_leadership(ChangeError::NoLeader);
            self.set_election_timer();
        }
        self.election.ballot = None;
        self.lose_leader();
    }

    /// Resets the election timeout to its initial length. Called when a leader is known.
    pub(super) fn reset_election_backoff(&mut self) {
        self.election.failures = 0;
    }

    /// Forgets the current leader. Requests that were sent to it will be resent to the next leader.
    pub(super) fn lose_leader(&mut self) {
        self.follower.leader = None;
        self.proposals.mark_unsent();
        self.pending_reads.mark_unsent();
    }

    /// Writes the hard state (term, vote and membership) to disk.
    pub(super) fn persist(&mut self) {
        let mut founding = self.identity.own.clone();
        if self.members.history().len() > 1 {
            // During a membership change, the hard state has no room for the list of members that
            // bootstrapped the log. Dropping it is safe, because it is only needed during bootstrap.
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

/// The maximum number of times that the election timeout doubles.
const DOUBLINGS_MAX: u32 = 4;
