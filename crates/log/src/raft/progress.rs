//! How far the leader has replicated the log to each member.

use std::collections::VecDeque;

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::message::Snapshot;

/// The replication progress of one member.
#[derive(Debug)]
pub(super) struct Progress {
    /// The match index: the last entry that is on the member's disk and equal to the leader's.
    pub(super) matched: Index,
    /// The next entry to send.
    pub(super) next: Index,
    pub(super) flow: Flow,
    /// The last entry of each message that was sent and not acknowledged.
    pub(super) inflight: VecDeque<Index>,
    /// The match index as reported while the member was not under repair. Only this counts for a majority.
    pub(super) counted: Index,
    /// The last contact with the member, and the last heartbeat round that it has answered. Neither changes while it is
    /// under repair.
    pub(super) last_contact: Time,
    pub(super) round: u64,
    /// The last commit index that was sent to it.
    pub(super) commit_sent: Index,
    /// An unanswered heartbeat round, and `next` at that time. The reply shows whether a message before that round was
    /// lost. Later rounds do not replace it: a reply may take longer than the heartbeat interval.
    pub(super) mark: Option<(u64, Index)>,
    /// When the member was removed. It is served a little longer, so that it learns of the removal.
    pub(super) left_at: Option<Time>,
}

/// How entries flow to a member.
#[derive(Debug)]
pub(super) enum Flow {
    /// The position where the logs match is unknown: one message at a time.
    Probe {
        /// The last entry of the message in flight, or the entry before it if the message is empty.
        sent: Option<Index>,
    },
    /// The logs match: messages are pipelined.
    Replicate,
    /// The log no longer holds what the member needs.
    Snapshot(Box<Sending>),
}

/// A snapshot that is being sent to a member.
#[derive(Debug)]
pub(super) struct Sending {
    pub(super) token: u64,
    /// The part that is being read, or was sent and is unanswered. All parts before it have arrived.
    pub(super) part: u64,
    /// The part that was sent, in case it has to be repeated; `None` while it is being read.
    pub(super) sent: Option<Snapshot>,
    pub(super) sent_at: Time,
}

impl Progress {
    pub(super) fn new(next: Index, now: Time) -> Self {
        Self {
            matched: Index(0),
            next,
            flow: Flow::Probe { sent: None },
            inflight: VecDeque::new(),
            counted: Index(0),
            last_contact: now,
            round: 0,
            commit_sent: Index(0),
            mark: None,
            left_at: None,
        }
    }

    /// The member has stored the log up to `stored`.
    pub(super) fn acknowledge(&mut self, stored: Index) {
        self.matched = self.matched.max(stored);
        while self.inflight.front().is_some_and(|last| *last <= stored) {
            self.inflight.pop_front();
        }
        self.next = self.next.max(Index(self.matched.0 + 1));
    }

    /// A number that grows as long as the member receives entries or parts of a snapshot.
    pub(super) fn headway(&self) -> u64 {
        let parts = if let Flow::Snapshot(sending) = &self.flow { sending.part } else { 0 };
        self.matched.0 + parts
    }

    /// Searches again for the position where the logs match.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.next = next.max(Index(self.matched.0 + 1));
        self.inflight.clear();
        self.flow = Flow::Probe { sent: None };
    }

    /// The logs match: switches from probing to pipelining.
    pub(super) fn replicate(&mut self) {
        if let Flow::Probe { sent } = self.flow {
            self.flow = Flow::Replicate;
            self.inflight.clear();
            // The entries of the last probe arrived but may not be stored yet. They need not be sent again.
            let last = sent.unwrap_or_default().max(self.matched);
            if last > self.matched {
                self.inflight.push_back(last);
            }
            self.next = Index(last.0 + 1);
        }
    }
}
