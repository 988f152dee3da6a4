//! How far the leader has replicated the log to each member.

use std::collections::VecDeque;

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::message::Snapshot;

/// The replication progress of one member.
#[derive(Debug)]
pub(super) struct Progress {
    /// The match index: the last entry that is durable on the member and matches the leader's log.
    pub(super) matched: Index,
    /// The next entry to send.
    pub(super) next: Index,
    pub(super) flow: Flow,
    /// The last index of each unacknowledged message.
    pub(super) inflight: VecDeque<Index>,
    /// Like `matched`, but ignores the reports that the member sent while its log was under repair. Only this
    /// index counts towards a quorum.
    pub(super) counted: Index,
    /// The time of the member's last reply. `round` is the last heartbeat round that it answered. Neither
    /// advances while the member is under repair.
    pub(super) last_contact: Time,
    pub(super) round: u64,
    /// The last time at which the member was known to keep up. It keeps up if it reaches `target`, which was
    /// the commit index at that time.
    pub(super) current_at: Time,
    target: Index,
    /// The last commit index that was sent to the member.
    pub(super) commit_sent: Index,
    /// An unanswered heartbeat round, and the value of `next` when that heartbeat was sent. Comparing the
    /// reply with that value reveals whether an earlier message was lost. Later rounds do not overwrite the
    /// mark, because a reply may take longer than the heartbeat interval.
    pub(super) mark: Option<(u64, Index)>,
    /// The time at which the member was removed. The leader keeps replicating to the member briefly, so that
    /// the member learns of its removal.
    pub(super) removed_at: Option<Time>,
}

/// The replication state of a member.
#[derive(Debug)]
pub(super) enum Flow {
    /// The match index is unknown, so the leader sends one message at a time.
    Probe {
        /// The last index of the probe in flight, or its `prev` if it has no entries.
        sent: Option<Index>,
        /// A repeated probe has no entries, because one copy per heartbeat would congest a slow link.
        is_repeated: bool,
    },
    /// The logs match, so messages are pipelined.
    Replicate,
    /// The entries that the member needs have been compacted, so the leader sends a snapshot.
    Snapshot(Box<SnapshotTransfer>),
}

/// A snapshot transfer to a member.
#[derive(Debug)]
pub(super) struct SnapshotTransfer {
    pub(super) token: u64,
    /// The chunk that is being read or awaits acknowledgement. All earlier chunks have arrived.
    pub(super) part: u64,
    /// The chunk in flight, kept for retransmission. `None` while the chunk is being read.
    pub(super) sent: Option<Snapshot>,
    pub(super) sent_at: Time,
}

impl Progress {
    pub(super) fn new(next: Index, now: Time) -> Self {
        Self {
            matched: Index(0),
            next,
            flow: Flow::Probe { sent: None, is_repeated: false },
            inflight: VecDeque::new(),
            counted: Index(0),
            last_contact: now,
            round: 0,
            current_at: now,
            target: Index(1),
            commit_sent: Index(0),
            mark: None,
            removed_at: None,
        }
    }

    /// Handles the member's report that its log is durable up to `stored`.
    pub(super) fn acknowledge(&mut self, stored: Index) {
        self.matched = self.matched.max(stored);
        while self.inflight.front().is_some_and(|last| *last <= stored) {
            self.inflight.pop_front();
        }
        self.next = self.next.max(Index(self.matched.0 + 1));
    }

    pub(super) fn note_if_current(&mut self, committed: Index) {
        if self.counted >= self.target {
            (self.current_at, self.target) = (self.last_contact, committed);
        }
    }

    /// Returns a counter that increases whenever the member receives entries or snapshot chunks.
    pub(super) fn catch_up_progress(&self) -> u64 {
        let parts = if let Flow::Snapshot(sending) = &self.flow { sending.part } else { 0 };
        self.matched.0 + parts
    }

    /// Returns to probing, starting at `next`.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.next = next.max(Index(self.matched.0 + 1));
        self.inflight.clear();
        self.flow = Flow::Probe { sent: None, is_repeated: false };
    }

    /// Switches from probing to pipelining, once the logs are known to match.
    pub(super) fn replicate(&mut self) {
        if let Flow::Probe { sent, .. } = self.flow {
            self.flow = Flow::Replicate;
            self.inflight.clear();
            // The last probe's entries have arrived, even if they are not durable yet, so do not resend them.
            let last = sent.unwrap_or_default().max(self.matched);
            if last > self.matched {
                self.inflight.push_back(last);
            }
            self.next = Index(last.0 + 1);
        }
    }
}
