//! Proposals of this member's service, kept until they are applied and sent again if necessary; and proposals that
//! other members forward to the leader.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::{Index, Refusal, Term};

use super::entry::{Chunk, Payload};
use super::message::Message;
use super::{RECORD_BYTES_MAX, Raft};
use crate::replicated::{LogOutput, MemberId};

/// The proposals of this member that were not applied yet.
#[derive(Debug)]
pub(super) struct Proposals {
    session: Session,
    waiting: VecDeque<Bytes>,
    waiting_bytes: usize,
    /// The record number of the first waiting proposal.
    first: u64,
    /// How many of them were sent to the current leader, or appended here if this member leads.
    sent: usize,
    /// The highest record number that was ever sent in this session.
    sent_ever: u64,
    /// The first waiting proposal when the retry timer was started, to detect that nothing has moved.
    marked: Option<u64>,
    /// The record number from which on the proposals were sent again, because the leader missed it.
    sent_again: Option<u64>,
    chunk: Chunk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Session {
    /// No session yet. `nonce` identifies the request, and `asked` is the term in which it was sent.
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
            sent_again: None,
            chunk: Chunk::default(),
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

    /// Counts the waiting proposals as unsent: their receiver is no longer the leader, or did not receive them.
    pub(super) fn forget_sent(&mut self) {
        self.sent = 0;
        self.sent_again = None;
        if let Session::Wanted { asked, .. } = &mut self.session {
            *asked = None;
        }
    }

    pub(super) fn mark(&mut self) {
        self.marked = self.is_waiting().then_some(self.first);
    }

    /// Whether the first proposal at the last mark still waits.
    pub(super) fn is_stuck(&self) -> bool {
        self.is_waiting() && self.marked == Some(self.first)
    }

    /// A record was applied: removes it if it is the first waiting proposal.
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

    /// A session was opened at `index`. Returns whether it belongs to this member.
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

    /// The session was evicted. Proposals that were not applied by now will not be applied under it.
    pub(super) fn lose_session(&mut self, rng: &mut Rng) {
        self.session = Session::Wanted { nonce: rng.number(), asked: None };
        (self.first, self.sent, self.sent_ever) = (1, 0, 0);
    }

    /// A snapshot covers all records before `next` of this member's session: drops them.
    pub(super) fn skip_to(&mut self, next: u64) {
        while self.first < next && !self.waiting.is_empty() {
            self.drop_first();
        }
        self.first = self.first.max(next);
    }

    /// Removes and returns the proposals that were ever sent.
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

    /// The next proposals to send, as many as fit into one message, with the record number of the first.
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
        match self.following.leader {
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

    /// Appends the new ones of these records to the leader's log. Returns the expected record number if records before
    /// `first` are missing.
    fn append_records(&mut self, session: u64, first: u64, records: &[Bytes]) -> Option<u64> {
        let known = self.applying.sessions.next(session);
        let expected = match (self.leadership.as_ref()?.expected.get(&session), known) {
            (Some(expected), _) => *expected,
            (None, Some(next)) => next,
            // The session was evicted. Its owner learns that from the log.
            (None, None) => return None,
        };
        let expected = if self.rules.sessions { expected } else { first };
        if first > expected {
            return Some(expected);
        }
        let old = usize::try_from(expected - first).unwrap_or(usize::MAX);
        let mut number = expected;
        for record in records.get(old..).unwrap_or_default() {
            let record = self.proposals.chunk.record(session, number, record);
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
        if self.following.leader == Some(from)
            && proposals.session == Session::Open(session)
            && (proposals.first..sent_upto).contains(&next)
            && proposals.sent_again != Some(next)
        {
            // The leader replies to each message after the missing one. Sending everything again once is enough.
            proposals.sent_again = Some(next);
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
        // The request may be repeated before its entry is committed: one session is enough.
        if self.leadership.as_mut().is_some_and(|leadership| leadership.opened.insert(nonce)) {
            self.append(Payload::Open { nonce }.to_bytes());
        }
    }

    /// Whether this member leads but has not applied all entries of earlier terms. Until then it does not know the next
    /// record number of each session.
    pub(super) fn is_unready_leader(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| !leadership.is_ready)
    }

    /// Keeps a message until the leadership is ready, if there is room. Otherwise the sender will repeat it.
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
