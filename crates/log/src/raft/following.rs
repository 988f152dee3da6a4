//! The follower's side of log replication: append entries, truncate conflicts, acknowledge what is on disk (Raft,
//! section 5.3).

use ovid_agent::{Entry, Index, Term, Write};

use super::Raft;
use super::disk::Deferred;
use super::entry::Payload;
use super::message::{Append, Message, Rejection};
use crate::replicated::MemberId;

impl Raft {
    /// Handles a message that only a leader sends. Returns whether the sender leads the current term.
    pub(super) fn accept_leader(&mut self, from: MemberId, term: Term) -> bool {
        self.observe(term);
        if term < self.term || self.leads() {
            return false;
        }
        self.following.last_contact = Some(self.now);
        if self.following.leader != Some(from) {
            self.election.ballot = None;
            self.following.leader = Some(from);
            self.forget_candidacies();
            self.following.acknowledged = Index(0);
            self.proposals.forget_sent();
            self.pending_reads.forget_sent();
            self.batch.is_due =
                self.proposals.is_waiting() || self.pending_reads.is_waiting() || self.batch.is_due;
            self.on_new_leader(from);
        }
        self.set_election_timer();
        true
    }

    pub(super) fn on_append(&mut self, from: MemberId, append: Append) {
        if !self.accept_leader(from, append.term) {
            // The sender is no longer the leader, and learns it from the term.
            let rejection = self.rejection(append.prev);
            return self.answer(from, Message::Rejected(rejection));
        }
        let base = self.log.base();
        if append.prev > base && self.log.term(append.prev) != Some(append.prev_term)
            || append.prev == base && self.log.term(base) != Some(append.prev_term)
        {
            let rejection = self.rejection(append.prev);
            return self.answer(from, Message::Rejected(rejection));
        }
        let last = Index(append.prev.0.saturating_add(append.entries.len() as u64));
        let new = append.entries.into_iter().filter(|entry| entry.index > base);
        for entry in new {
            if !self.take_entry(entry) {
                return;
            }
        }
        self.write_out();
        self.agree(last.min(self.log.last()), append.committed);
        let stored = self.stored_as_agreed();
        if stored == self.following.agreed {
            // Everything is stored. Acknowledge it even if this is no news: an earlier reply may be lost.
            self.following.acknowledged = stored;
            let repairing = self.repair.is_some();
            self.answer(from, Message::Appended { term: self.term, stored, repairing });
        } else {
            self.acknowledge();
        }
    }

    /// The log matches the leader's up to `agreed`, and the leader has committed up to `committed`.
    pub(super) fn agree(&mut self, agreed: Index, committed: Index) {
        self.following.agreed = self.following.agreed.max(agreed);
        let committed = committed.min(self.following.agreed);
        if committed > self.committed {
            self.commit(committed);
        }
        self.check_repaired();
    }

    /// The reply to entries that do not follow this log, with a hint at where the logs may match.
    fn rejection(&self, prev: Index) -> Rejection {
        let (last, repairing) = (self.log.last(), self.repair.is_some());
        let place = if prev > last { last } else { prev };
        let before = if prev > last { last } else { Index(prev.0.saturating_sub(1)) };
        Rejection {
            term: self.term,
            prev,
            conflict_term: self.log.term(place).unwrap_or_default(),
            conflict_first: self.log.first_of_term(place),
            last: before,
            repairing,
        }
    }

    /// Appends an entry of the leader, after truncating a conflicting one. Returns false if that one is committed.
    fn take_entry(&mut self, entry: Entry) -> bool {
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
        self.log.truncate(from);
        self.disk.truncate(from);
        self.write(Write::Truncate { from });
        self.following.agreed = self.following.agreed.min(self.log.last());
        if self.members.cut(from) {
            self.persist();
        }
    }

    fn stored_as_agreed(&self) -> Index {
        let stored =
            if self.rules.acknowledge_after_sync { self.disk.stored_index() } else { self.log.last() };
        stored.min(self.following.agreed)
    }

    /// Acknowledges stored entries to the leader, unless it knows already.
    pub(super) fn acknowledge(&mut self) {
        let Some(leader) = self.following.leader.filter(|leader| *leader != self.id) else { return };
        let stored = self.stored_as_agreed();
        if stored > self.following.acknowledged {
            self.following.acknowledged = stored;
            let repairing = self.repair.is_some();
            self.answer(leader, Message::Appended { term: self.term, stored, repairing });
        }
    }

    pub(super) fn on_heartbeat(&mut self, from: MemberId, term: Term, committed: Index, round: u64) {
        if !self.accept_leader(from, term) {
            let rejection = self.rejection(Index(0));
            return self.answer(from, Message::Rejected(rejection));
        }
        self.agree(Index(0), committed);
        if round > 0 {
            let (agreed, stored) = (self.following.agreed, self.stored_as_agreed());
            let repairing = self.repair.is_some();
            let reply = Message::HeartbeatReply { term: self.term, round, agreed, stored, repairing };
            self.answer(from, reply);
        }
    }

    /// Acknowledges an installed snapshot once it is on the disk.
    pub(super) fn defer_installed(&mut self, index: Index, to: MemberId, message: Message) {
        let lsn = self.disk.last();
        self.disk.defer(lsn, Deferred::Installed(index, to, message));
    }
}
