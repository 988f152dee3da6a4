//! Sends a member's messages and writes. Messages are batched until the end of the event loop iteration, and
//! held back until the state they depend on is durable. Requests are retried until they are answered.

use ovid_agent::{Lsn, Write};

use super::Raft;
use super::disk::Deferred;
use super::message::Message;
use crate::replicated::{LogOutput, MemberId};

impl Raft {
    /// Sends the batch. A leader sends to all members, and a follower sends to the leader.
    pub(super) fn flush(&mut self) {
        (self.batch.is_due, self.batch.bytes) = (false, 0);
        if self.shares_history() {
            self.submit();
            self.submit_reads();
        }
        if self.leadership.is_some() {
            self.begin_round_for_reads();
            self.send_all();
        }
        self.write_out();
        if !self.rules.acknowledge_after_sync {
            self.advance_commit();
        }
    }

    /// Adds `bytes` of new records to the size of the batch, and flushes the batch early if it is full.
    pub(super) fn add_to_batch(&mut self, bytes: usize) {
        self.batch.is_due = true;
        self.batch.bytes += bytes;
        if self.batch.bytes >= self.options.batch_bytes_max {
            self.flush();
        }
    }

    pub(super) fn send(&mut self, to: MemberId, message: Message) {
        if self.up.contains(&to) {
            self.out.push(LogOutput::Send(to, message));
        }
    }

    /// Sends a message as soon as the term and vote are durable.
    pub(super) fn send_when_durable(&mut self, to: MemberId, message: Message) {
        if self.disk.has(self.state_lsn) || !self.rules.vote_after_sync {
            self.send(to, message);
        } else {
            self.disk.defer(self.state_lsn, Deferred::Send(to, message));
        }
    }

    pub(super) fn write(&mut self, write: Write) -> Lsn {
        self.out.push(LogOutput::Write(write));
        self.disk.write()
    }

    /// Submits all unwritten entries to the disk.
    pub(super) fn write_out(&mut self) {
        for entry in self.log.take_unwritten() {
            self.out.push(LogOutput::Write(Write::Append { entry: entry.clone() }));
            self.disk.append(entry.index);
        }
    }

    /// Starts the retransmission timer, unless it is already running.
    pub(super) fn arm_retry(&mut self) {
        if self.retry_at.is_none() {
            self.retry_at = Some(self.now + self.options.election);
            self.proposals.mark();
        }
    }

    pub(super) fn retry(&mut self) {
        self.retry_at = None;
        if self.proposals.is_stuck() {
            self.proposals.mark_unsent();
            self.counters.repeated += 1;
        }
        self.resend_reads();
        self.resend_changes();
        self.request_repair();
        if self.proposals.is_waiting()
            || self.pending_reads.is_waiting()
            || self.changes.is_waiting()
            || self.repair.is_some()
        {
            self.batch.is_due = true;
            self.arm_retry();
        }
    }
}
