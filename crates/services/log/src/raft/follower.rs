//! The follower's side of log replication: appending entries, truncating conflicts, and acknowledging durable
//! entries (Raft, section 5.3).

use ovid_agent::{Entry, Index, Term, Write};

use super::Raft;
use super::disk::Deferred;
use super::entry::Payload;
use super::message::{Append, Message, Rejection};
use crate::replicated::MemberId;

impl Raft {
    /// Handles what all messages from a leader have in common. Returns whether the sender leads the current
    /// term.
    pub(super) fn accept_leader(&mut self, from: MemberId, term: Term) -> bool {
        self.observe_term(term);
        if term < self.term || self.leads() {
            return false;
        }
        self.follower.last_contact = Some(self.now);
        self.pending_reads.contact_at = Some(self.now);
        if self.follower.leader != Some(from) {
            self.election.ballot = None;
            self.follower.leader = Some(from);
            self.reset_election_backoff();
            self.follower.acknowledged = Index(0);
            self.proposals.mark_unsent();
            self.pending_reads.mark_unsent();
            self.batch.is_due =
                self.proposals.is_waiting() || self.pending_reads.is_waiting() || self.batch.is_due;
            self.on_new_leader(from);
        }
        self.set_election_timer();
        true
    }

    pub(super) fn on_append(&mut self, from: MemberId, append: Append) {
        if !self.accept_leader(from, append.term) {
            // The sender is a stale leader. The term in the rejection makes it step down.
            let rejection = self.rejection(append.prev);
            return self.send_when_durable(from, Message::Rejected(rejection));
        }
        let base = self.log.base();
        if append.prev > base && self.log.term(append.prev) != Some(append.prev_term)
            || append.prev == base && self.log.term(base) != Some(append.prev_term)
        {
            self.detect_rollback(append.prev);
            let rejection = self.rejection(append.prev);
            return self.send_when_durable(from, Message::Rejected(rejection));
        }
        let last = Index(append.prev.0.saturating_add(append.entries.len() as u64));
        let new = append.entries.into_iter().filter(|entry| entry.index > base);
        for entry in new {
            if !self.append_from_leader(entry) {
                return;
            }
        }
        self.write_out();
        self.agree(last.min(self.log.last()), append.committed);
        let stored = self.stored_as_agreed();
        if stored == self.follower.agreed {
            // Everything is durable. Acknowledge even if nothing is new, because an earlier reply may have
            // been lost.
            self.follower.acknowledged = stored;
            let repairing = !self.counts();
            self.send_when_durable(from, Message::Appended { term: self.term, stored, repairing });
        } else {
            self.acknowledge();
        }
    }

    /// Notes that this log matches the leader's up to `agreed`. Then advances the commit index to
    /// `committed`, but not past the last matching entry.
    pub(super) fn agree(&mut self, agreed: Index, committed: Index) {
        let shared_before = self.shares_history();
        self.follower.agreed = self.follower.agreed.max(agreed);
        if !shared_before && self.shares_history() {
            self.on_shared_history();
        }
        let committed = committed.min(self.follower.agreed);
        if committed > self.committed {
            self.commit(committed);
        }
        self.check_repaired();
    }

    /// Builds the rejection for a failed consistency check, with a hint about where the logs may match.
    fn rejection(&self, prev: Index) -> Rejection {
        let (last, repairing) = (self.log.last(), !self.counts());
        let position = if prev > last { last } else { prev };
        let before = if prev > last { last } else { Index(prev.0.saturating_sub(1)) };
        Rejection {
            term: self.term,
            prev,
            conflict_term: self.log.term(position).unwrap_or_default(),
            conflict_first: self.log.first_of_term(position),
            last: before,
            repairing,
        }
    }

    /// Appends an entry from the leader, truncating any conflicting entry first. Returns false if the
    /// conflicting entry is committed.
    fn append_from_leader(&mut self, entry: Entry) -> bool {
        if entry.index <= self.log.last() {
            if self.log.term(entry.index) == Some(entry.term) || !self.rules.truncate_conflicts {
                return true;
            }
            if entry.index <= self.committed {
                self.out.note(|| format!("raft: refused to replace the committed entry {}", entry.index));
                return false;
            }
            self.truncate(entry.index);
        }
        let members = Payload::members(&entry.record);
        let index = entry.index;
        self.log.push(entry);
        if let Some(members) = members {
            self.members.push(index, members);
            self.persist();
        }
        true
    }

    pub(super) fn truncate(&mut self, from: Index) {
        assert!(!self.leads(), "a leader only appends (Raft, figure 3)");
        assert!(from > self.committed, "entry {from} is committed, and must not be truncated");
        self.log.truncate(from);
        self.disk.truncate(from);
        self.write(Write::Truncate { from });
        self.follower.agreed = self.follower.agreed.min(self.log.last());
        if self.members.truncate(from) {
            self.persist();
        }
    }

    fn stored_as_agreed(&self) -> Index {
        let stored =
            if self.rules.acknowledge_after_sync { self.disk.stored_index() } else { self.log.last() };
        stored.min(self.follower.agreed)
    }

    /// Acknowledges newly durable entries to the leader.
    pub(super) fn acknowledge(&mut self) {
        let Some(leader) = self.follower.leader.filter(|leader| *leader != self.id) else { return };
        let stored = self.stored_as_agreed();
        if stored > self.follower.acknowledged {
            self.follower.acknowledged = stored;
            let repairing = !self.counts();
            self.send_when_durable(leader, Message::Appended { term: self.term, stored, repairing });
        }
    }

    pub(super) fn on_heartbeat(&mut self, from: MemberId, term: Term, committed: Index, round: u64) {
        if !self.accept_leader(from, term) {
            let rejection = self.rejection(Index(0));
            return self.send_when_durable(from, Message::Rejected(rejection));
        }
        self.follower.confirmed = self.follower.confirmed.max(committed);
        if committed > self.log.last() {
            self.detect_rollback(committed);
        }
        self.agree(Index(0), committed);
        if round > 0 {
            let (agreed, stored) = (self.follower.agreed, self.stored_as_agreed());
            let repairing = !self.counts();
            let reply = Message::HeartbeatReply { term: self.term, round, agreed, stored, repairing };
            self.send_when_durable(from, reply);
        }
    }

    /// Defers the acknowledgement of an installed snapshot until the snapshot is durable.
    pub(super) fn defer_installed(&mut self, index: Index, to: MemberId, message: Message) {
        let lsn = self.disk.last();
        self.disk.defer(lsn, Deferred::Installed(index, to, message));
    }
}
