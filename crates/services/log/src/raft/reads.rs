//! Linearizable reads that bypass the log (Ongaro's thesis, section 6.4). A service requests such a read with
//! a read barrier. The leader confirms its leadership and returns the read index. A member serves the read
//! once it has applied the log up to that index.

use std::collections::BTreeMap;

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::message::Message;
use super::{Raft, Reads};
use crate::replicated::{LogOutput, MemberId};

/// The read barriers of this member's service.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Barriers that have not been sent to a leader yet.
    fresh: Vec<u64>,
    /// Barriers that were sent to the current leader, by request id.
    sent: BTreeMap<u64, Vec<u64>>,
    /// Barriers keyed by their read index. They complete when that index is applied.
    ready: BTreeMap<Index, Vec<u64>>,
    ids: u64,
    /// The last contact with the leader of any term, or with a quorum. It gives the age of a stale read.
    pub(super) contact_at: Option<Time>,
}

/// A read index request that waits for a round of heartbeats.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnconfirmedRead {
    from: MemberId,
    id: u64,
    /// The commit index at the time the request arrived.
    index: Index,
    /// The first heartbeat round after the request.
    round: u64,
}

impl PendingReads {
    pub(super) fn is_waiting(&self) -> bool {
        !self.fresh.is_empty() || !self.sent.is_empty()
    }

    /// Marks all sent barriers as unsent, because the leader has changed or may not have received them.
    pub(super) fn mark_unsent(&mut self) {
        for (_, mut tokens) in std::mem::take(&mut self.sent) {
            self.fresh.append(&mut tokens);
        }
    }
}

impl Raft {
    pub(super) fn read_barrier(&mut self, token: u64) {
        self.pending_reads.fresh.push(token);
        self.batch.is_due = true;
    }

    /// Sends all new barriers to the leader as one request.
    pub(super) fn submit_reads(&mut self) {
        if self.pending_reads.fresh.is_empty() {
            return;
        }
        self.arm_retry();
        let Some(leader) =
            self.follower.leader.filter(|leader| *leader == self.id || self.up.contains(leader))
        else {
            return;
        };
        if leader == self.id && self.is_unready_leader() {
            // The barriers are submitted as soon as the leader is ready.
            return;
        }
        self.pending_reads.ids += 1;
        let id = self.pending_reads.ids;
        let tokens = std::mem::take(&mut self.pending_reads.fresh);
        self.pending_reads.sent.insert(id, tokens);
        if leader == self.id {
            self.on_read_index(leader, id);
        } else {
            self.send(leader, Message::ReadIndex { id });
        }
    }

    /// Resends the unanswered requests. They keep their IDs, so that a late reply to the original is still
    /// accepted. A leader resends nothing: its own requests just wait for the next heartbeat round.
    pub(super) fn resend_reads(&mut self) {
        let Some(leader) = self.follower.leader.filter(|leader| self.up.contains(leader)) else { return };
        for id in self.pending_reads.sent.keys().copied().collect::<Vec<_>>() {
            self.send(leader, Message::ReadIndex { id });
        }
    }

    pub(super) fn on_read_index(&mut self, from: MemberId, id: u64) {
        if self.is_unready_leader() {
            // The commit index is not known for certain until an entry of this term is committed (Raft,
            // section 8).
            return self.postpone(from, Message::ReadIndex { id }, 0);
        }
        let has_lease = self.has_lease();
        let committed = self.committed;
        let Some(leadership) = &mut self.leadership else { return };
        if has_lease || !self.rules.reads_confirm {
            return self.answer_read(from, id, committed);
        }
        // All reads of one event loop iteration share a heartbeat round, which starts when the batch is
        // flushed.
        let round = leadership.round + 1;
        leadership.unconfirmed_reads.push(UnconfirmedRead { from, id, index: committed, round });
        self.batch.is_due = true;
    }

    /// Starts a heartbeat round if a read is waiting for one.
    pub(super) fn begin_round_for_reads(&mut self) {
        let Some(leadership) = &self.leadership else { return };
        if leadership.unconfirmed_reads.last().is_some_and(|reading| reading.round > leadership.round) {
            self.begin_round();
        }
    }

    /// Whether the leader's lease is valid, meaning that no other leader can have been elected since a quorum
    /// last answered (thesis, section 6.4.1).
    fn has_lease(&self) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        if self.options.reads != Reads::Lease || leadership.no_lease {
            return false;
        }
        let drift = if self.rules.leases_allow_for_drift { self.options.drift_permille } else { 0 };
        let lease = self.options.election / 1000 * (1000 - drift.min(1000));
        let confirmed = self.confirmed_round();
        let began = leadership.rounds.iter().find(|(round, _)| *round == confirmed);
        began.is_some_and(|(_, at)| self.now < *at + lease)
    }

    /// Returns the last heartbeat round that a quorum has answered.
    fn confirmed_round(&self) -> u64 {
        let Some(leadership) = &self.leadership else { return 0 };
        let answered = |id: MemberId| match leadership.progress.get(&id) {
            Some(progress) => progress.round,
            None if id == self.id => leadership.round,
            None => 0,
        };
        self.members.latest().quorum_value(answered).unwrap_or(0)
    }

    /// Answers the reads that a quorum has confirmed. A read is confirmed once a quorum has answered a
    /// heartbeat round that started after the read arrived.
    pub(super) fn confirm_reads(&mut self) {
        let confirmed = self.confirmed_round();
        let Some(leadership) = &mut self.leadership else { return };
        while leadership.rounds.front().is_some_and(|(round, _)| *round < confirmed) {
            leadership.rounds.pop_front();
        }
        if let Some((_, began)) = leadership.rounds.front().filter(|(round, _)| *round == confirmed) {
            self.pending_reads.contact_at = Some(*began);
        }
        let due = leadership.unconfirmed_reads.partition_point(|reading| reading.round <= confirmed);
        for reading in leadership.unconfirmed_reads.drain(..due).collect::<Vec<_>>() {
            self.answer_read(reading.from, reading.id, reading.index);
        }
    }

    fn answer_read(&mut self, to: MemberId, id: u64, index: Index) {
        if to == self.id {
            self.on_read_index_reply(to, id, index);
        } else {
            self.send(to, Message::ReadIndexReply { id, index });
        }
    }

    pub(super) fn on_read_index_reply(&mut self, from: MemberId, id: u64, index: Index) {
        if self.follower.leader != Some(from) {
            return;
        }
        if let Some(mut tokens) = self.pending_reads.sent.remove(&id) {
            self.pending_reads.ready.entry(index).or_default().append(&mut tokens);
            self.answer_barriers();
        }
    }

    /// Completes the barriers whose read index has been applied.
    pub(super) fn answer_barriers(&mut self) {
        if self.applying.rows.is_restoring() {
            return;
        }
        while let Some(ready) = self.pending_reads.ready.first_entry() {
            if *ready.key() > self.applying.applied {
                return;
            }
            for token in ready.remove() {
                self.out.push(LogOutput::Barrier { token });
            }
        }
    }

    /// Treats a restart as contact with a leader, because this member may have granted a leader a lease (a
    /// promise not to vote for a while) just before it stopped.
    pub(super) fn honour_lease_at_start(&mut self, now: Time) {
        if self.options.reads == Reads::Lease {
            self.follower.last_contact = Some(now);
        }
    }
}
