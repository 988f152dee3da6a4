//! The leader's side of log replication (Raft, section 5.3), and the commit rule (section 5.4.2).
//!
//! The leader replicates entries in parallel with writing them to its own disk. It counts itself towards a
//! quorum only once its own copies are durable (Ongaro's thesis, section 10.2.1).

use bytes::Bytes;
use ovid_agent::{Entry, Index, Read, Term};

use super::entry::Payload;
use super::leadership::Leadership;
use super::message::{Append, Message, Rejection};
use super::progress::{Flow, Progress};
use super::{Raft, Readers};
use crate::replicated::{ChangeError, LogOutput, MemberId};

impl Raft {
    /// Becomes the leader after winning an election.
    pub(super) fn become_leader(&mut self) {
        assert!(!self.leads(), "a member is elected at most once in term {}", self.term);
        self.out.note(|| format!("raft: became leader term={}", self.term));
        self.counters.leaderships += 1;
        self.forks.is_forked = false;
        self.follower.leader = Some(self.id);
        self.reset_election_backoff();
        self.election.deadline = None;
        self.follower.acknowledged = Index(0);
        let first = Index(self.log.last().0 + 1);
        self.leadership = Some(Box::new(Leadership::new(first)));
        self.stall.restart();
        self.sync_progress();
        self.append(Payload::NoOp.to_bytes());
        self.send_heartbeats();
        self.flush();
    }

    /// Releases the leader's state, and fails the change in progress with `why`.
    pub(super) fn end_leadership(&mut self, why: ChangeError) {
        let Some(mut leadership) = self.leadership.take() else { return };
        self.heartbeat_at = None;
        if leadership.is_ready {
            self.out.push(LogOutput::Leads(false));
        }
        for progress in leadership.progress.values() {
            if let Flow::Snapshot(sending) = &progress.flow {
                self.out.push(LogOutput::Read(Read::EndRows { token: sending.token }));
            }
        }
        for readers in self.applying.disk_reads.values_mut() {
            readers.members.clear();
        }
        if let Some(change) = leadership.change.take() {
            self.end_change_with_leadership(&change, why);
        }
    }

    /// Updates the progress map to match the latest membership.
    pub(super) fn sync_progress(&mut self) {
        let (now, next) = (self.now, Index(self.log.last().0 + 1));
        let Some(leadership) = &mut self.leadership else { return };
        let members = self.members.latest();
        for id in members.all() {
            if id != self.id {
                leadership.progress.entry(id).or_insert_with(|| Progress::new(next, now)).removed_at = None;
            }
        }
        for (id, progress) in &mut leadership.progress {
            if !members.contains(*id) && progress.removed_at.is_none() {
                progress.removed_at = Some(now);
            }
        }
    }

    /// Appends an entry to the leader's log. It is sent and written with the current batch.
    pub(super) fn append(&mut self, record: Bytes) -> Index {
        let index = Index(self.log.last().0 + 1);
        let members = Payload::members(&record);
        self.log.push(Entry { index, term: self.term, record });
        self.batch.is_due = true;
        if let Some(members) = members {
            self.members.push(index, members);
            self.persist();
            self.sync_progress();
        }
        index
    }

    /// Sends heartbeats and does the leader's other periodic work.
    pub(super) fn send_heartbeats(&mut self) {
        self.heartbeat_at = Some(self.now + self.options.heartbeat);
        if let Some(why) = self.reason_to_step_down() {
            self.out.push(LogOutput::Warning(format!("the leader steps down, because {why}")));
            self.follower.last_contact = None;
            return self.step_down();
        }
        self.begin_round();
        self.resend_snapshots();
        self.advance_change();
        self.drop_removed_members();
    }

    pub(super) fn begin_round(&mut self) {
        let Some(mut leadership) = self.leadership.take() else { return };
        leadership.round += 1;
        leadership.rounds.push_back((leadership.round, self.now));
        for (id, progress) in &mut leadership.progress {
            progress.mark.get_or_insert((leadership.round, progress.next));
            if let Flow::Probe { sent, is_repeated } = &mut progress.flow {
                *is_repeated |= sent.take().is_some();
                self.batch.is_due = true;
            }
            let committed = self.committed.min(progress.matched);
            progress.commit_sent = progress.commit_sent.max(committed);
            self.send(*id, Message::Heartbeat { term: self.term, committed, round: leadership.round });
        }
        self.leadership = Some(leadership);
        self.confirm_reads();
    }

    /// Stops replicating to removed members once they have been told of their removal, or after a timeout.
    fn drop_removed_members(&mut self) {
        let (now, timeout, index) = (self.now, self.options.election * 2, self.members.latest_index());
        let Some(leadership) = &mut self.leadership else { return };
        let gone: Vec<MemberId> = leadership
            .progress
            .iter()
            .filter(|(_, progress)| {
                progress.removed_at.is_some_and(|at| progress.commit_sent >= index || now.since(at) > timeout)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            self.end_snapshot(id);
            if let Some(leadership) = &mut self.leadership {
                leadership.progress.remove(&id);
            }
        }
    }

    /// Switches a member back to probing (one message at a time, until the logs are known to match), because
    /// the messages in flight to it may have been lost.
    pub(super) fn probe(&mut self, id: MemberId) {
        let Some(progress) = self.leadership.as_mut().and_then(|leadership| leadership.progress.get_mut(&id))
        else {
            return;
        };
        if !matches!(progress.flow, Flow::Snapshot(_)) {
            progress.probe_from(progress.next);
            self.batch.is_due = true;
        }
    }

    /// Sends each member the entries that it has not been sent yet.
    pub(super) fn send_all(&mut self) {
        let Some(mut leadership) = self.leadership.take() else { return };
        let mut behind = Vec::new();
        for (id, progress) in &mut leadership.progress {
            if self.up.contains(id) && !self.send_entries(*id, progress) {
                behind.push(*id);
            }
        }
        self.leadership = Some(leadership);
        for id in behind {
            self.begin_snapshot(id);
        }
    }

    /// Sends entries to a member. Returns false if the entries it needs have been compacted.
    fn send_entries(&mut self, id: MemberId, progress: &mut Progress) -> bool {
        match &mut progress.flow {
            Flow::Snapshot(_) => return true,
            Flow::Probe { sent, is_repeated } => {
                if sent.is_some() {
                    return true;
                }
                let prev = Index(progress.next.0 - 1);
                let Some(prev_term) = self.log.term(prev) else { return false };
                let cached = || self.log.cached(progress.next, self.log.last(), self.options.batch_bytes_max);
                let entries = if *is_repeated { Vec::new() } else { cached().unwrap_or_default() };
                *sent = Some(Index(prev.0 + entries.len() as u64));
                self.send_append(id, prev, prev_term, entries);
            }
            Flow::Replicate => {
                while progress.next <= self.log.last() && progress.inflight.len() < self.options.inflight_max
                {
                    let prev = Index(progress.next.0 - 1);
                    let Some(prev_term) = self.log.term(prev) else { return false };
                    let bytes_max = self.options.batch_bytes_max;
                    let Some(entries) = self.log.cached(progress.next, self.log.last(), bytes_max) else {
                        self.read_for(id, progress.next);
                        return true;
                    };
                    self.send_to_replica(id, progress, prev, prev_term, entries);
                }
                let notice = self.committed.min(progress.matched);
                if notice > progress.commit_sent {
                    progress.commit_sent = notice;
                    self.send(id, Message::Heartbeat { term: self.term, committed: notice, round: 0 });
                }
            }
        }
        true
    }

    fn send_to_replica(
        &mut self,
        id: MemberId,
        progress: &mut Progress,
        prev: Index,
        prev_term: Term,
        entries: Vec<Entry>,
    ) {
        let last = Index(prev.0 + entries.len() as u64);
        progress.next = Index(last.0 + 1);
        progress.inflight.push_back(last);
        progress.commit_sent = progress.commit_sent.max(self.committed.min(last));
        self.send_append(id, prev, prev_term, entries);
    }

    fn send_append(&mut self, id: MemberId, prev: Index, prev_term: Term, entries: Vec<Entry>) {
        self.counters.appends += 1;
        self.counters.entries += entries.len() as u64;
        let (term, committed) = (self.term, self.committed);
        self.send(id, Message::Append(Append { term, prev, prev_term, committed, entries }));
    }

    /// Reads entries from disk for a member that has fallen behind the cache.
    fn read_for(&mut self, id: MemberId, from: Index) {
        let readers = Readers { apply: false, members: [id].into() };
        self.read(from, self.log.last(), self.options.batch_bytes_max, readers);
    }

    /// Reads entries from disk, or joins a read in flight that starts at the same index.
    pub(super) fn read(&mut self, from: Index, upto: Index, bytes_max: usize, readers: Readers) {
        if let Some(known) = self.applying.disk_reads.get_mut(&from) {
            known.apply |= readers.apply;
            known.members.extend(readers.members);
            return;
        }
        self.applying.disk_reads.insert(from, readers);
        self.out.push(LogOutput::Read(Read::Entries { from, upto, bytes_max }));
    }

    pub(super) fn found_entries(&mut self, from: Index, entries: &[Entry]) {
        let Some(readers) = self.applying.disk_reads.remove(&from) else { return };
        // The entries may have been replaced since the read began.
        let holds = |entry: &Entry| self.log.term(entry.index) == Some(entry.term);
        let valid =
            entries.iter().zip(from.0..).take_while(|(entry, index)| entry.index.0 == *index && holds(entry));
        let valid = valid.count();
        if entries.is_empty() && from >= self.log.first() && from <= self.log.last() {
            return self.entry_is_lost(from);
        }
        let entries = &entries[..valid];
        if readers.apply {
            self.apply_read_entries(entries);
        }
        for id in readers.members {
            self.send_found(id, from, entries);
        }
    }

    /// Handles an unreadable entry. If the snapshot covers it, the entry is not needed. Otherwise this member
    /// stops. At the next start, recovery determines the extent of the damage.
    fn entry_is_lost(&mut self, index: Index) {
        if index <= self.applying.rows.kept() {
            self.log.compact(self.applying.rows.kept());
            self.batch.is_due = true;
        } else {
            self.fail(format!(
                "entry {index} of the log cannot be read: restart this server to recover it from the other members"
            ));
        }
    }

    fn send_found(&mut self, id: MemberId, from: Index, entries: &[Entry]) {
        let Some(mut leadership) = self.leadership.take() else { return };
        let prev = Index(from.0.saturating_sub(1));
        if let (Some(progress), Some(prev_term)) = (leadership.progress.get_mut(&id), self.log.term(prev))
            && matches!(progress.flow, Flow::Replicate)
            && progress.next == from
            && !entries.is_empty()
        {
            self.send_to_replica(id, progress, prev, prev_term, entries.to_vec());
        }
        self.leadership = Some(leadership);
        self.batch.is_due = true;
    }

    /// Handles a member's report that the log is durable on its disk up to `stored`. If the report is a reply
    /// to an append (`is_append_reply`), the logs match and pipelining can start.
    pub(super) fn on_appended(
        &mut self,
        from: MemberId,
        term: Term,
        stored: Index,
        repairing: bool,
        is_append_reply: bool,
    ) {
        self.observe_term(term);
        let (now, last, committed) = (self.now, self.log.last(), self.committed);
        let Some(progress) = self.progress_of(from, term) else { return };
        if stored > last {
            // Ignore an impossible index: no follower can have more of this log than the leader.
            return;
        }
        if !repairing {
            progress.last_contact = now;
            progress.counted = progress.counted.max(stored);
        }
        progress.acknowledge(stored);
        if is_append_reply {
            progress.replicate();
        }
        self.batch.is_due |= progress.next <= last || committed.min(progress.matched) > progress.commit_sent;
        self.advance_commit();
        self.advance_change();
    }

    fn progress_of(&mut self, id: MemberId, term: Term) -> Option<&mut Progress> {
        if term != self.term {
            return None;
        }
        self.leadership.as_mut()?.progress.get_mut(&id)
    }

    pub(super) fn on_rejected(&mut self, from: MemberId, rejection: Rejection) {
        self.observe_term(rejection.term);
        let now = self.now;
        let next = self.next_after(rejection);
        let Some(progress) = self.progress_of(from, rejection.term) else { return };
        if rejection.repairing {
            // Lower the match index. Only a damaged log can be shorter than what the member has acknowledged.
            progress.matched = progress.matched.min(Index(next.0 - 1));
        } else {
            progress.last_contact = now;
        }
        let is_current = match progress.flow {
            Flow::Probe { .. } => rejection.prev.0 + 1 == progress.next.0,
            Flow::Replicate => rejection.prev > progress.matched,
            Flow::Snapshot(_) => false,
        };
        // A member that rejects the entry at its match index has been rolled back. Repeating the probe at
        // once would not help: the next heartbeat makes it ask for a repair.
        let is_rolled_back =
            !rejection.repairing && progress.matched > Index(0) && rejection.prev == progress.matched;
        if is_current && !is_rolled_back {
            progress.probe_from(next);
            self.counters.rejected += 1;
            self.batch.is_due = true;
        }
    }

    /// Returns the next index to try after a rejection, backing up a whole term at a time.
    fn next_after(&self, rejection: Rejection) -> Index {
        let before = Index(rejection.prev.0.saturating_sub(1)).min(rejection.last);
        let position = self.log.last_up_to_term(before, rejection.conflict_term);
        let next = if self.log.term(position) == Some(rejection.conflict_term) {
            Index(position.0.min(before.0) + 1)
        } else {
            Index((position.0.min(before.0) + 1).min(rejection.conflict_first.0))
        };
        next.max(Index(1))
    }

    pub(super) fn on_heartbeat_reply(&mut self, from: MemberId, term: Term, round: u64, agreed: Index) {
        let Some(progress) = self.progress_of(from, term) else { return };
        let Some((_, next)) = progress.mark.take_if(|(marked, _)| round >= *marked) else { return };
        if !matches!(progress.flow, Flow::Replicate) {
            return;
        }
        if agreed < progress.matched {
            // The member restarted without the leader noticing. It still has its log, but no longer knows
            // that the log matches the leader's.
            progress.probe_from(progress.next.min(Index(progress.matched.0 + 1)));
            self.batch.is_due = true;
        } else if agreed.0 + 1 < next.0 {
            // A message that was sent before this heartbeat round has not arrived, so resend its entries. If
            // the message was merely reordered, the duplicate entries are harmless.
            progress.next = Index(agreed.0 + 1);
            progress.inflight.clear();
            self.batch.is_due = true;
        }
    }

    /// Handles the reply to a heartbeat round from a member that is not under repair.
    pub(super) fn on_round(&mut self, from: MemberId, term: Term, round: u64) {
        if let Some(progress) = self.progress_of(from, term) {
            progress.round = progress.round.max(round);
            self.confirm_reads();
        }
    }

    /// Advances the commit index to the last entry that is durable on a quorum, provided that the entry is
    /// from the current term (Raft, section 5.4.2).
    pub(super) fn advance_commit(&mut self) {
        let Some(leadership) = &self.leadership else { return };
        let own = if self.rules.acknowledge_after_sync { self.disk.stored_index() } else { self.log.last() };
        let counted = |id: MemberId| match leadership.progress.get(&id) {
            Some(progress) => progress.counted,
            None if id == self.id => own,
            None => Index(0),
        };
        let Some(reached) = self.members.latest().quorum_value(counted) else { return };
        let may_commit = self.log.term(reached) == Some(self.term) || !self.rules.commit_needs_current_term;
        if reached > self.committed && may_commit {
            let before = self.committed;
            self.commit(reached);
            self.batch.is_due = true;
            self.advance_change();
            self.answer_repairs(before);
        }
    }

    pub(super) fn commit(&mut self, upto: Index) {
        assert!(upto <= self.log.last(), "entry {upto} is committed, but it is not in the log");
        self.committed = upto;
        self.members.commit(upto);
    }
}
