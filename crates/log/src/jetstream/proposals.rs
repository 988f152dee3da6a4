//! The records and barriers of this member, until they come back from the stream. If none comes back for a while, all are
//! published again.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use ovid_agent::Refusal;
use ovid_agent::time::Time;

use super::JetStream;
use super::state::{self, Body, HEADER_BYTES_MAX, MESSAGE_BYTES_MAX, Publication};
use crate::raft::RECORD_BYTES_MAX;
use crate::replicated::LogOutput;

/// All offsets are those in the bytes of this member's session.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    has_session: bool,
    /// The log and the former session that the last request for a session has named.
    opening: Option<(u64, u64)>,
    /// The offset up to which the bytes are applied, and the bytes from there on.
    applied: u64,
    bytes: BytesMut,
    /// The ends of the messages in flight.
    in_flight: VecDeque<u64>,
    /// No byte from this offset on was ever published.
    unpublished: u64,
    /// Records and tokens of barriers, each with the offset at which it is done.
    records: VecDeque<(u64, Bytes)>,
    barriers: VecDeque<(u64, u64)>,
    resend_at: Option<Time>,
    /// How often the bytes were published again since some came back.
    resends: u32,
    /// Since when messages are published and none comes back.
    stalled_since: Option<Time>,
}

impl Proposals {
    pub(super) fn has_session(&self) -> bool {
        self.has_session
    }

    pub(super) fn can_publish(&self) -> bool {
        self.published() < self.end() && self.in_flight.len() < IN_FLIGHT_MAX
    }

    pub(super) fn add_barrier(&mut self, token: u64) {
        if self.unpublished == self.end() {
            state::put_padding(&mut self.bytes);
        }
        if self.barriers.len() == PENDING_MAX {
            // A barrier cannot be refused. The oldest one is the least likely to be waited for.
            self.barriers.pop_front();
        }
        self.barriers.push_back((self.end(), token));
    }

    /// Counts the messages in flight as lost.
    pub(super) fn rewind(&mut self) {
        self.in_flight.clear();
        (self.opening, self.resend_at) = (None, None);
    }

    /// The servers have refused a message.
    pub(super) fn resend_soon(&mut self, clock: Time) {
        self.resend_at = self.resend_at.map(|at| at.min(clock + RESEND_AFTER / 4));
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

    /// The place of an offset in `bytes`.
    fn place(&self, offset: u64) -> usize {
        usize::try_from(offset - self.applied).expect("the bytes are in memory")
    }

    fn await_progress(&mut self, clock: Time) {
        self.resend_at.get_or_insert(clock + RESEND_AFTER * (1 + self.resends.min(2)));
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
            let room = MESSAGE_BYTES_MAX
                .min(self.connection.payload_bytes_max())
                .min(self.reading.message_bytes_max);
            let proposals = &mut self.proposals;
            let offset = proposals.published();
            let rest = &proposals.bytes[proposals.place(offset)..];
            let bytes = Bytes::copy_from_slice(&rest[..rest.len().min(room - HEADER_BYTES_MAX)]);
            proposals.in_flight.push_back(offset + bytes.len() as u64);
            proposals.unpublished = proposals.unpublished.max(proposals.published());
            proposals.await_progress(self.clock);
            self.publish(Body::Data { offset, bytes });
        }
    }

    pub(super) fn publish(&mut self, body: Body) {
        self.counters.published += 1;
        let publication =
            Publication { log: self.state.log, session: self.session, serial: self.counters.published, body };
        self.connection.request(&self.settings.log_subject(), &state::encode(&publication));
    }

    /// Forgets the proposals that the state covers, and answers their barriers.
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
                    "another process uses the stream {stream} as {name}: stop it, or give it another \"stream\", and start this one again"
                ));
            }
        };
        proposals.bytes.advance(proposals.place(offset));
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
        self.obstacle = None;
    }

    fn open_session(&mut self) {
        let (log, replaces) = (self.state.log, self.state.session_of(&self.name));
        if !self.is_current() || self.proposals.opening == Some((log, replaces)) {
            return;
        }
        if let Err(obstacle) = self.check_log_with_peers() {
            return self.report(obstacle);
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
            if self.clock.since(*self.proposals.stalled_since.get_or_insert(self.clock)) >= STALL_MAX {
                self.proposals.stalled_since = None;
                self.try_another_server();
            }
        }
    }
}

/// Few messages are in flight, so that they grow with the load: the servers sync for each.
const IN_FLIGHT_MAX: usize = 4;
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The most records, and the most barriers, that wait.
const PENDING_MAX: usize = 65_536;
const RESEND_AFTER: Duration = Duration::from_secs(1);
/// Longer than an election among the servers.
const STALL_MAX: Duration = Duration::from_secs(10);
