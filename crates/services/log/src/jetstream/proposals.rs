//! This member's pending records and read barriers. The member tracks them until it reads them back from the
//! stream. If none of them comes back for a while, the member republishes all of them.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use ovid_agent::Refusal;
use ovid_agent::time::Time;

use super::JetStream;
use super::state::{self, Body, HEADER_BYTES_MAX, MESSAGE_BYTES_MAX, Publication};
use crate::raft::RECORD_BYTES_MAX;
use crate::replicated::LogOutput;

/// The pending proposals. A session (one run of the member) concatenates its records into one byte sequence,
/// which it publishes in pieces. All offsets refer to that sequence.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    has_session: bool,
    /// The log ID and the previous session ID in the outstanding `Body::Open` request.
    opening: Option<(u64, u64)>,
    /// The offset up to which the session's bytes are applied. `bytes` holds everything after it.
    applied: u64,
    bytes: BytesMut,
    /// The end offsets of the messages in flight.
    in_flight: VecDeque<u64>,
    /// The offset of the first byte that has never been published.
    unpublished: u64,
    /// The pending records, each with its end offset. `barriers` holds the barrier tokens, each with the
    /// offset that must be applied before the barrier completes.
    records: VecDeque<(u64, Bytes)>,
    barriers: VecDeque<(u64, u64)>,
    resend_at: Option<Time>,
    /// The number of retransmissions since the last progress.
    resends: u32,
    /// The time since which retransmissions have made no progress.
    stalled_since: Option<Time>,
}

impl Proposals {
    pub(super) fn has_session(&self) -> bool {
        self.has_session
    }

    /// Whether a record, a barrier or the opening of the session has yet to be read back.
    pub(super) fn is_waiting(&self) -> bool {
        !self.has_session || !self.bytes.is_empty()
    }

    pub(super) fn can_publish(&self) -> bool {
        self.published() < self.end() && self.in_flight.len() < IN_FLIGHT_MAX
    }

    pub(super) fn add_barrier(&mut self, token: u64) {
        if self.unpublished == self.end() {
            state::put_padding(&mut self.bytes);
        }
        if self.barriers.len() == PENDING_MAX {
            // Barriers cannot be refused, so drop the oldest one, whose requester has most likely given up.
            self.barriers.pop_front();
        }
        self.barriers.push_back((self.end(), token));
    }

    /// Treats all messages in flight as lost.
    pub(super) fn rewind(&mut self) {
        self.in_flight.clear();
        (self.opening, self.resend_at) = (None, None);
    }

    /// Brings the next retransmission forward. Called when the servers have rejected a message.
    pub(super) fn resend_soon(&mut self, clock: Time) {
        self.resend_at = self.resend_at.map(|at| at.min(clock + RESEND_TIMEOUT / 4));
    }

    pub(super) fn take_all(&mut self) -> Vec<Bytes> {
        std::mem::take(self).records.into_iter().map(|(_, record)| record).collect()
    }

    fn published(&self) -> u64 {
        self.in_flight.back().copied().unwrap_or(self.applied)
    }

    fn end(&self) -> u64 {
        self.applied + self.bytes.len() as u64
    }

    /// Converts a session offset to an index into `bytes`.
    fn index_of(&self, offset: u64) -> usize {
        usize::try_from(offset - self.applied).expect("the bytes are in memory")
    }

    fn await_progress(&mut self, clock: Time) {
        self.resend_at.get_or_insert(clock + RESEND_TIMEOUT * (1 + self.resends.min(2)));
    }
}

impl JetStream {
    pub(super) fn propose(&mut self, record: Bytes) {
        let Proposals { bytes, records, .. } = &self.proposals;
        let why = match self.refusal() {
            _ if record.len() > RECORD_BYTES_MAX => {
                Refusal::TooLong { bytes: record.len(), bytes_max: RECORD_BYTES_MAX }
            }
            Some(why) => Refusal::Failed(why.clone()),
            _ if bytes.len() + record.len() > PENDING_BYTES_MAX || records.len() == PENDING_MAX => {
                Refusal::Busy
            }
            _ => {
                state::put_record(&record, &mut self.proposals.bytes);
                return self.proposals.records.push_back((self.proposals.end(), record));
            }
        };
        self.out.push(LogOutput::Refused { record, why });
    }

    pub(super) fn publish_proposals(&mut self) {
        while self.is_ready() && self.proposals.can_publish() {
            let room = self.payload_room();
            let proposals = &mut self.proposals;
            let offset = proposals.published();
            let rest = &proposals.bytes[proposals.index_of(offset)..];
            let bytes = Bytes::copy_from_slice(&rest[..rest.len().min(room)]);
            proposals.in_flight.push_back(offset + bytes.len() as u64);
            proposals.unpublished = proposals.unpublished.max(proposals.published());
            proposals.await_progress(self.clock);
            self.publish(Body::Data { offset, bytes });
        }
    }

    /// The number of bytes that fit into one message after its header.
    pub(super) fn payload_room(&self) -> usize {
        let limit = self.connection.payload_bytes_max().min(self.reading.message_bytes_max);
        limit.min(MESSAGE_BYTES_MAX) - HEADER_BYTES_MAX
    }

    pub(super) fn publish(&mut self, body: Body) {
        self.counters.published += 1;
        let publication =
            Publication { log: self.state.log, session: self.session, serial: self.counters.published, body };
        self.connection.request(&self.settings.log_subject(), &state::encode(&publication));
    }

    /// Drops the proposals that have been applied, and completes their barriers.
    pub(super) fn settle_proposals(&mut self) {
        let proposals = &mut self.proposals;
        let own = self.state.sessions.get(&self.name).filter(|session| session.id == self.session);
        let offset = match own.map(|session| session.offset) {
            Some(offset) if proposals.has_session && offset == proposals.applied => return,
            Some(offset) if (proposals.applied..=proposals.unpublished).contains(&offset) => offset,
            None if !proposals.has_session => return self.open_session(),
            _ => {
                let (name, stream) = (&self.name, &self.settings.stream);
                return self.fail(format!(
                    "another process uses the stream {stream} as {name}: stop it, or give it another \"stream\", and restart this one"
                ));
            }
        };
        proposals.bytes.advance(proposals.index_of(offset));
        (proposals.has_session, proposals.applied) = (true, offset);
        (proposals.resend_at, proposals.resends, proposals.stalled_since) = (None, 0, None);
        proposals.in_flight.retain(|end| *end > offset);
        if !proposals.in_flight.is_empty() {
            proposals.await_progress(self.clock);
        }
        proposals.records.drain(..proposals.records.partition_point(|(end, _)| *end <= offset));
        for (_, token) in
            proposals.barriers.drain(..proposals.barriers.partition_point(|(end, _)| *end <= offset))
        {
            self.out.push(LogOutput::Barrier { token });
        }
        (self.problem, self.full) = (None, None);
    }

    fn open_session(&mut self) {
        let (log, replaces) = (self.state.log, self.state.session_of(&self.name));
        if !self.is_current() || self.proposals.opening == Some((log, replaces)) {
            return;
        }
        if let Err(problem) = self.check_log_with_peers() {
            return self.report(problem);
        }
        self.proposals.opening = Some((log, replaces));
        self.proposals.await_progress(self.clock);
        self.publish(Body::Open {
            member: self.name.clone(),
            service: self.settings.service.clone(),
            replaces,
        });
    }

    pub(super) fn tick_proposals(&mut self) {
        if self.proposals.resend_at.is_some_and(|at| at <= self.clock) && !self.disk.is_busy() {
            self.proposals.rewind();
            self.proposals.resends = self.proposals.resends.saturating_add(1);
            self.counters.resent += 1;
            if self.clock.since(*self.proposals.stalled_since.get_or_insert(self.clock)) >= STALL_TIMEOUT {
                self.proposals.stalled_since = None;
                self.try_another_server();
            }
        }
    }
}

/// The maximum number of messages in flight. It is small, so that under load more records accumulate and are
/// batched into each message. That matters because the servers fsync every message.
const IN_FLIGHT_MAX: usize = 4;
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum number of pending records, and also of pending barriers.
const PENDING_MAX: usize = 65_536;
const RESEND_TIMEOUT: Duration = Duration::from_secs(1);
/// After this long without progress, the member tries another server. This must be longer than a leader
/// election among the NATS servers.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
