//! Proposals. A member keeps its own service's proposals until they are applied, and resends them if
//! necessary. The leader also handles the proposals that followers forward. Each member has a client session
//! in which it numbers its records, so that resent records can be deduplicated.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::{Index, Refusal, Term};

use super::entry::{Payload, RecordEncoder};
use super::message::Message;
use super::{RECORD_BYTES_MAX, Raft};
use crate::replicated::{LogOutput, MemberId};

/// This member's proposals that have not been applied yet.
#[derive(Debug)]
pub(super) struct Proposals {
    session: Session,
    waiting: VecDeque<Bytes>,
    waiting_bytes: usize,
    /// The record number of the first waiting proposal.
    first: u64,
    /// The number of waiting proposals that were sent to the current leader, or appended if this member is
    /// the leader.
    sent: usize,
    /// The highest record number that was ever sent in this session.
    sent_ever: u64,
    /// The value of `first` when the retry timer was started. Used to detect a lack of progress.
    marked: Option<u64>,
    /// The record number at which the last retransmission started, after the leader reported a gap.
    resent_from: Option<u64>,
    encoder: RecordEncoder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Session {
    /// No session yet. `nonce` identifies the request for one, and `asked` is the term in which that request
    /// was sent.
    Wanted {
        nonce: u64,
        asked: Option<Term>,
    },
    Open(u64),
}

impl Proposals {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self {
            session: Session::Wanted { nonce: rng.number(), asked: None },
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            first: 1,
            sent: 0,
            sent_ever: 0,
            marked: None,
            resent_from: None,
            encoder: RecordEncoder::default(),
        }
    }

    pub(super) fn session(&self) -> Option<u64> {
        match self.session {
            Session::Open(session) => Some(session),
            Session::Wanted { .. } => None,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Marks all waiting proposals as unsent, because the leader has changed or may not have received them.
    pub(super) fn mark_unsent(&mut self) {
        self.sent = 0;
        self.resent_from = None;
        if let Session::Wanted { asked, .. } = &mut self.session {
            *asked = None;
        }
    }

    pub(super) fn mark(&mut self) {
        self.marked = self.is_waiting().then_some(self.first);
    }

    /// Whether no proposal has been applied since the last `mark`.
    pub(super) fn is_stuck(&self) -> bool {
        self.is_waiting() && self.marked == Some(self.first)
    }

    /// Removes the first waiting proposal if it is the record that was just applied.
    pub(super) fn resolved(&mut self, session: u64, number: u64) {
        if self.session == Session::Open(session) && number == self.first {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some(record) = self.waiting.pop_front() {
            self.waiting_bytes -= record.len();
            self.first += 1;
            self.sent = self.sent.saturating_sub(1);
        }
    }

    /// Handles a session that was opened at `index`. Returns whether it is this member's session.
    pub(super) fn opened(&mut self, wanted: u64, index: Index) -> bool {
        match self.session {
            Session::Wanted { nonce, .. } if nonce == wanted => {
                self.session = Session::Open(index.0);
                (self.first, self.sent, self.sent_ever) = (1, 0, 0);
                true
            }
            _ => false,
        }
    }

    /// Handles the eviction of the session. The remaining proposals can only be applied under a new session.
    pub(super) fn lose_session(&mut self, rng: &mut Rng) {
        self.session = Session::Wanted { nonce: rng.number(), asked: None };
        (self.first, self.sent, self.sent_ever) = (1, 0, 0);
    }

    /// Drops the proposals before record `next`, which a snapshot already covers.
    pub(super) fn skip_to(&mut self, next: u64) {
        while self.first < next && !self.waiting.is_empty() {
            self.drop_first();
        }
        self.first = self.first.max(next);
    }

    /// Removes and returns the proposals that were sent at least once.
    pub(super) fn take_sent(&mut self) -> Vec<Bytes> {
        let mut taken = Vec::new();
        while self.first <= self.sent_ever {
            let Some(record) = self.waiting.front().cloned() else { break };
            taken.push(record);
            self.drop_first();
        }
        taken
    }

    pub(super) fn take_all(&mut self) -> Vec<Bytes> {
        (self.waiting_bytes, self.sent) = (0, 0);
        self.waiting.drain(..).collect()
    }

    /// Returns the next batch of proposals that fits into one message, and the record number of its first
    /// proposal.
    fn next_batch(&mut self, bytes_max: usize) -> Option<(u64, Vec<Bytes>)> {
        let number = self.first + self.sent as u64;
        let mut bytes = 0;
        let mut batch = Vec::new();
        for record in self.waiting.range(self.sent..) {
            bytes += record.len();
            if !batch.is_empty() && bytes > bytes_max {
                break;
            }
            batch.push(record.clone());
        }
        self.sent += batch.len();
        self.sent_ever = self.sent_ever.max(self.first + self.sent as u64 - 1);
        (!batch.is_empty()).then_some((number, batch))
    }
}

impl Raft {
    pub(super) fn propose(&mut self, record: Bytes) {
        let (bytes, waiting) = (record.len(), &self.proposals);
        let why = if bytes > RECORD_BYTES_MAX {
            Refusal::TooLong { bytes, bytes_max: RECORD_BYTES_MAX }
        } else if waiting.waiting.len() >= self.options.pending_records_max
            || waiting.waiting_bytes + bytes > self.options.pending_bytes_max.max(RECORD_BYTES_MAX)
        {
            Refusal::Busy
        } else {
            self.proposals.waiting_bytes += bytes;
            self.proposals.waiting.push_back(record);
            return self.add_to_batch(bytes);
        };
        self.out.push(LogOutput::Refused { record, why });
    }

    /// Submits the waiting proposals to the leader.
    pub(super) fn submit(&mut self) {
        if !self.proposals.is_waiting() {
            return;
        }
        match self.follower.leader {
            Some(leader) if leader == self.id => self.submit_here(),
            Some(leader) if self.up.contains(&leader) => self.submit_to(leader),
            _ => {}
        }
        self.arm_retry();
    }

    fn submit_here(&mut self) {
        let Some(leadership) = &self.leadership else { return };
        if !leadership.is_ready || self.is_transferring() {
            return;
        }
        match self.proposals.session {
            Session::Wanted { nonce, asked } => {
                if asked != Some(self.term) {
                    self.proposals.session = Session::Wanted { nonce, asked: Some(self.term) };
                    self.append(Payload::Open { nonce }.to_bytes());
                }
            }
            Session::Open(session) => {
                while let Some((first, records)) = self.proposals.next_batch(usize::MAX) {
                    self.append_records(session, first, &records);
                }
            }
        }
    }

    fn submit_to(&mut self, leader: MemberId) {
        match self.proposals.session {
            Session::Wanted { nonce, asked } => {
                if asked != Some(self.term) {
                    self.proposals.session = Session::Wanted { nonce, asked: Some(self.term) };
                    self.send(leader, Message::Open { nonce });
                }
            }
            Session::Open(session) => {
                let bytes_max = self.options.batch_bytes_max;
                while let Some((first, records)) = self.proposals.next_batch(bytes_max) {
                    self.counters.forwarded += records.len() as u64;
                    self.send(leader, Message::Forward { session, first, records });
                }
            }
        }
    }

    /// Appends `records` to the leader's log, skipping duplicates. If there is a gap before `first`, returns
    /// the expected record number instead.
    fn append_records(&mut self, session: u64, first: u64, records: &[Bytes]) -> Option<u64> {
        let known = self.applying.sessions.next(session);
        let expected = match (self.leadership.as_ref()?.expected.get(&session), known) {
            (Some(expected), _) => *expected,
            (None, Some(next)) => next,
            // The session was evicted. The member that used it finds that out when it applies the log.
            (None, None) => return None,
        };
        let expected = if self.rules.sessions { expected } else { first };
        if first > expected {
            return Some(expected);
        }
        let old = usize::try_from(expected - first).unwrap_or(usize::MAX);
        let mut number = expected;
        for record in records.get(old..).unwrap_or_default() {
            let record = self.proposals.encoder.record(session, number, record);
            self.append(record);
            number += 1;
        }
        self.leadership.as_mut()?.expected.insert(session, number);
        None
    }

    pub(super) fn on_forward(&mut self, from: MemberId, session: u64, first: u64, records: Vec<Bytes>) {
        if self.is_unready_leader() {
            let bytes = records.iter().map(Bytes::len).sum();
            return self.postpone(from, Message::Forward { session, first, records }, bytes);
        }
        if !self.leads() || self.is_transferring() {
            return;
        }
        match self.append_records(session, first, &records) {
            Some(next) => self.send(from, Message::ForwardReply { session, next }),
            None => self.add_to_batch(records.iter().map(Bytes::len).sum()),
        }
    }

    pub(super) fn on_forward_reply(&mut self, from: MemberId, session: u64, next: u64) {
        let proposals = &mut self.proposals;
        let sent_upto = proposals.first + proposals.sent as u64;
        if self.follower.leader == Some(from)
            && proposals.session == Session::Open(session)
            && (proposals.first..sent_upto).contains(&next)
            && proposals.resent_from != Some(next)
        {
            // The leader reports the same gap in reply to every later message, but one retransmission is
            // enough.
            proposals.resent_from = Some(next);
            proposals.sent = usize::try_from(next - proposals.first).unwrap_or(0);
            self.counters.repeated += 1;
            self.batch.is_due = true;
        }
    }

    pub(super) fn on_open(&mut self, from: MemberId, nonce: u64) {
        if self.is_unready_leader() {
            return self.postpone(from, Message::Open { nonce }, 0);
        }
        if self.is_transferring() {
            return;
        }
        // The request may be retried before its entry commits, so open only one session per nonce.
        if self.leadership.as_mut().is_some_and(|leadership| leadership.opened.insert(nonce)) {
            self.append(Payload::Open { nonce }.to_bytes());
        }
    }

    /// Whether this member is the leader but has not yet applied all entries of earlier terms. Until then, it
    /// does not know each session's next record number.
    pub(super) fn is_unready_leader(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| !leadership.is_ready)
    }

    /// Queues a message until the leader is ready. If the queue is full, drops the message, which the sender
    /// will retry.
    pub(super) fn postpone(&mut self, from: MemberId, message: Message, bytes: usize) {
        let bytes_max = self.options.pending_bytes_max;
        let Some(leadership) = &mut self.leadership else { return };
        if leadership.early_bytes + bytes <= bytes_max
            && leadership.early.len() < self.options.pending_records_max
        {
            leadership.early_bytes += bytes;
            leadership.early.push((from, message));
        }
    }
}
