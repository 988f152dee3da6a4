//! Detects that a leader's history differs from the entries that this member has committed.
//!
//! **Problem.** Raft assumes that a disk forgets nothing. A member that restarts from an older copy of its
//! disk can vote twice in a term, and can help to elect a leader that lacks committed entries. No protocol
//! can prevent that loss (see [`repair`](super::repair)), but the two histories must not be mixed.
//!
//! **Rules.**
//! - A candidate draws the last six digits of its term at random, so a term identifies one leadership even if
//!   votes were forgotten. The consistency check of `AppendEntries` then compares whole histories, also on
//!   members of earlier versions, and no message or file changes its format.
//! - A follower does not assume Leader Completeness. Until a leader's log is known to match up to the
//!   follower's commit index, the follower acknowledges only the matching part, and submits no request.
//! - A member refuses a leader whose entries or snapshot contradict a committed entry. It also votes for no
//!   candidate whose log ends in that leader's term. So the history that a majority has committed prevails.
//! - From then on the member is *excluded*: it keeps its data, serves nothing, and reports the fork, until it
//!   finds a leader with its own history or is elected itself.
//! - Every member that hears of a fork serves nothing either (see [`losses`](super::losses)). It remembers
//!   the report until its sender runs without repeating it, or is removed.
//! - If the lost entries changed the voters, each history can have a leader that never addresses the other's
//!   members. So a leader also *probes* the servers of its log that are not its members. It names a committed
//!   entry, and a server that has committed another one at that index reports a fork. A server that has not
//!   committed that far names its own last committed entry, and the leader probes that one if it differs.
//!
//! **Limit.** After a restart, a member knows only that its snapshot is committed. It truncates later entries
//! as usual, because it cannot tell them from those of a leader that never reached a majority.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Index, Term};

use super::Raft;
use super::message::{Append, Message, Snapshot};
use super::rows::Meta;
use crate::replicated::{LogOutput, MemberId};

#[derive(Debug, Default)]
pub(super) struct Forks {
    /// Whether this member follows the rules in the module documentation.
    pub(super) are_checked: bool,
    /// The latest terms whose leaders lack entries that this member has committed.
    refused: VecDeque<Term>,
    /// Whether this member has refused a leader, and has not found one with its own history since.
    pub(super) is_forked: bool,
    /// The leaders whose probes contradict this member's history, and when they last did.
    rivals: BTreeMap<MemberId, Time>,
    /// The other servers that have reported a fork.
    reports: BTreeMap<MemberId, Report>,
    /// The term and the time of this member's last probes.
    pub(super) probed: Option<(Term, Time)>,
}

#[derive(Debug)]
struct Report {
    /// The sender's commit index.
    committed: Index,
    at: Time,
    is_from_member: bool,
}

/// The bits that mark a [`Message::ForwardReply`] as a probe or as its reply. The rest of its session number
/// is an index, and it carries that entry's term. Earlier versions ignore unknown sessions.
pub(super) const PROBE: u64 = 2 << 60;
pub(super) const PROBE_REPLY: u64 = 3 << 60;
pub(super) const PROBE_MASK: u64 = 15 << 60;

impl Raft {
    /// Assumes that no disk is ever rolled back, to test that the checkers detect the resulting forks.
    #[doc(hidden)]
    #[must_use]
    pub(crate) fn without_fork_checks(mut self) -> Self {
        self.forks.are_checked = false;
        self
    }

    /// Returns the lowest term in which this member may campaign.
    pub(super) fn next_term(&self) -> Term {
        if !self.forks.are_checked {
            return self.term.next();
        }
        Term((self.term.0 / TERMS_PER_ELECTION + 1).saturating_mul(TERMS_PER_ELECTION))
    }

    pub(super) fn draw_term(&mut self) -> Term {
        let offset = if self.forks.are_checked { self.rng.below(TERMS_PER_ELECTION) } else { 0 };
        Term(self.next_term().0.saturating_add(offset))
    }

    /// Returns the last entry that is assumed to match the log of a leader that has sent nothing yet.
    pub(super) fn agreed_in_advance(&self) -> Index {
        if self.forks.are_checked { Index(0) } else { self.committed }
    }

    /// Whether the leader is known to have every entry that this member has committed. Otherwise its read
    /// indexes and session IDs may refer to another history.
    pub(super) fn shares_history(&self) -> bool {
        self.leads() || self.follower.agreed >= self.committed
    }

    pub(super) fn on_shared_history(&mut self) {
        self.forks.is_forked = false;
        self.batch.is_due |= self.proposals.is_waiting() || self.pending_reads.is_waiting();
    }

    pub(super) fn has_refused(&self, term: Term) -> bool {
        self.forks.refused.contains(&term)
    }

    /// Whether `message` must be ignored, because it comes from a leader with another history.
    pub(super) fn refuses(&mut self, from: MemberId, message: &Message) -> bool {
        let (Message::Append(Append { term, .. })
        | Message::Snapshot(Snapshot { term, .. })
        | Message::Heartbeat { term, .. }
        | Message::RepairReply { term, .. }) = *message
        else {
            return false;
        };
        // A stale leader lacks later commits without any fork.
        if !self.forks.are_checked || term < self.term {
            return false;
        }
        if !self.has_refused(term) {
            let Some(index) = self.contradicted_by(message) else { return false };
            self.observe_term(term);
            self.refuse_leader(from, index);
        }
        // Elect nobody while this leader stays in office. If the histories have different voters, both may
        // have a quorum, and would serve in turns. A leader without a quorum soon steps down.
        self.follower.last_contact = Some(self.now);
        self.set_election_timer();
        true
    }

    /// Returns a committed entry to which the message gives another term.
    fn contradicted_by(&self, message: &Message) -> Option<Index> {
        let differs =
            |(index, term): &(Index, Term)| self.committed_term(*index).is_some_and(|own| own != *term);
        let found = match message {
            Message::Append(Append { prev, prev_term, entries, .. }) => {
                let entries = entries.iter().map(|entry| (entry.index, entry.term));
                let all = [(*prev, *prev_term)].into_iter().chain(entries);
                all.take_while(|(index, _)| *index <= self.committed).find(differs)
            }
            Message::Snapshot(Snapshot { applied, .. }) => {
                let index = applied.index.min(self.committed);
                let lineage =
                    Meta::decode(&applied.meta).ok()?.lineage.ending_at(applied.index, applied.term);
                lineage.term(index).map(|term| (index, term)).filter(differs)
            }
            _ => None,
        };
        found.map(|(index, _)| index)
    }

    fn committed_term(&self, index: Index) -> Option<Term> {
        self.log.term(index).or_else(|| self.applying.lineage.term(index))
    }

    fn refuse_leader(&mut self, leader: MemberId, index: Index) {
        if self.forks.refused.len() == REFUSED_TERMS_MAX {
            self.forks.refused.pop_front();
        }
        self.forks.refused.push_back(self.term);
        self.step_down();
        self.reset_election_backoff();
        if !std::mem::replace(&mut self.forks.is_forked, true) {
            let leader = self.members.latest().named([&leader]).remove(0).1;
            self.out.push(LogOutput::Warning(format!(
                "the leader {leader} lacks entry {index}, which this server has committed, so the group has \
                 lost committed entries: this server keeps them, and answers no request"
            )));
            self.update_loss();
        }
    }

    /// Whether this member differs from its leader, by its log or by the digests of its state.
    pub(super) fn differs(&self) -> bool {
        self.forks.is_forked || self.health.own_divergence.is_some()
    }

    /// Whether this member may vote, lead, and count towards the leader's quorums.
    pub(super) fn counts(&self) -> bool {
        self.repair.is_none() && self.health.own_divergence.is_none()
    }
}

/// Forks between servers that do not replicate to each other, and the reports of all forks.
impl Raft {
    /// Whether this member has committed entries that some leader lacks.
    pub(super) fn has_other_history(&self) -> bool {
        self.forks.is_forked || !self.forks.rivals.is_empty()
    }

    /// Returns the commit index of each server that is known to have entries that some leader lacks.
    pub(super) fn forked(&self) -> BTreeMap<MemberId, Index> {
        let others = self.forks.reports.iter().map(|(id, report)| (*id, report.committed));
        others.chain(self.has_other_history().then_some((self.id, self.committed))).collect()
    }

    pub(super) fn send_probes(&mut self) {
        let is_recent = |(term, at): (Term, Time)| term == self.term && self.now.since(at) < PROBE_INTERVAL;
        // A server reports a fork only while the probes keep coming.
        let is_due = !self.forks.reports.is_empty() || !self.forks.probed.is_some_and(is_recent);
        if !is_due || !self.forks.are_checked || !self.leads() || self.is_unready_leader() {
            return;
        }
        self.forks.probed = Some((self.term, self.now));
        for peer in self.up.clone() {
            if !self.members.latest().contains(peer) && self.shares_log_with(peer) {
                self.send_committed(peer, PROBE, self.committed);
            }
        }
    }

    fn send_committed(&mut self, to: MemberId, kind: u64, index: Index) {
        if let Some(term) = self.committed_term(index).filter(|_| index > Index(0)) {
            self.send(to, Message::ForwardReply { session: kind | index.0, next: term.0 });
        }
    }

    /// Handles a probe or its reply, which says that `from` has committed an entry of `term`.
    pub(super) fn on_probe(&mut self, from: MemberId, session: u64, term: Term) {
        let (is_reply, index) = (session & PROBE_MASK == PROBE_REPLY, Index(session & !PROBE_MASK));
        if !self.shares_log_with(from) {
            return;
        }
        if index > self.committed {
            if !is_reply {
                self.send_committed(from, PROBE_REPLY, self.committed);
            }
        } else if self.committed_term(index).is_some_and(|own| own != term) {
            if is_reply {
                self.send_committed(from, PROBE, index);
            } else if self.forks.rivals.insert(from, self.now).is_none() {
                self.out.push(LogOutput::Warning(format!(
                    "a leader with other voters lacks entry {index}, which this server has committed, so the \
                     group has lost committed entries: this server keeps them, and answers no request"
                )));
                self.update_loss();
            }
        }
    }

    pub(super) fn on_fork_report(&mut self, from: MemberId, committed: Index) {
        let is_from_member = self.members.latest().contains(from);
        if is_from_member || self.shares_log_with(from) {
            self.forks.reports.insert(from, Report { committed, at: self.now, is_from_member });
            self.update_loss();
        }
    }

    /// Gives a server that is reachable again the time to repeat what it has said about a fork.
    pub(super) fn await_fork_report(&mut self, peer: MemberId) {
        let report = self.forks.reports.get_mut(&peer).map(|report| &mut report.at);
        for at in report.into_iter().chain(self.forks.rivals.get_mut(&peer)) {
            *at = self.now;
        }
    }

    /// The silence of a server that is down proves nothing, because it still has its data.
    pub(super) fn expire_forks(&mut self) {
        let mut forks = std::mem::take(&mut self.forks);
        let lasts = |peer: &MemberId, at: Time| !self.up.contains(peer) || self.is_fresh(at);
        forks.rivals.retain(|peer, at| lasts(peer, *at));
        forks.reports.retain(|peer, report| {
            lasts(peer, report.at) && (!report.is_from_member || self.members.latest().contains(*peer))
        });
        self.forks = forks;
    }

    /// Called when the operator has chosen this member's history.
    pub(super) fn forget_forks(&mut self) {
        self.forks.rivals.clear();
        self.forks.reports.clear();
    }
}

/// A leader probes when it takes office and when a server appears. The repetition covers lost messages.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Two leaders share a term with a probability of one in this number, and only after a rollback.
const TERMS_PER_ELECTION: u64 = Term::PER_ELECTION;
const REFUSED_TERMS_MAX: usize = 16;
