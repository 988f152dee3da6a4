//! Keeps the stream's size proportional to the service's state.
//!
//! When the stream is at least twice as large as the service's rows, the leader publishes the rows to the
//! stream as a [snapshot](super::snapshots), and then purges the messages that the snapshot covers. The
//! stream of a service that never overwrites anything is therefore never trimmed.
//!
//! **Invariant.** Messages are purged only after all pieces of the snapshot have been read back, so the
//! service can always be restored from the stream alone. The one exception is a full stream, which has no
//! room for a snapshot. A full stream is purged before the snapshot is published, provided that this member
//! has the snapshot on its disk and a majority of the members has applied the messages.
//!
//! **Repair.** If a member crashes after such an early purge, or if an operator purges the stream, no
//! snapshot in the stream covers the purged messages. The leader then publishes a snapshot regardless of the
//! stream's size. Members detect this case with an *audit*: they reread a purged stream from its beginning
//! until they have seen a complete snapshot. A member needs an audit if it may have missed a snapshot, for
//! example after a restart.

use std::time::Duration;

use bytes::{Buf, Bytes};
use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;
use ovid_agent::{Applied, Index, Read, Row};

use super::nats::api::{self, ApiError};
use super::snapshots::{Part, Piece, Sequencer};
use super::{GRACE_PERIOD, JetStream, WARNING_INTERVAL};
use crate::replicated::LogOutput;

#[derive(Debug, Default)]
pub(super) struct Trimming {
    stage: Stage,
    purge: Option<Purge>,
    sequencer: Sequencer,
    /// The estimated size of the stream. `counted` is the last message included in the estimate, and
    /// `grew_at` is its arrival time.
    stream_bytes: u64,
    counted: Index,
    grew_at: Time,
    /// The stream size at which the rows are measured again. If the stream is full, they are measured at
    /// `measure_at` instead.
    measure_bytes: u64,
    measure_at: Time,
    /// Whether the stream's configuration allows purging.
    is_allowed: bool,
    /// The number of messages that have been purged from the start of the stream. It is 0 if the stream is
    /// configured to discard old messages at its size limit. `covered` is the highest sequence number that a
    /// snapshot in the stream is known to cover.
    purged: u64,
    covered: u64,
    /// Whether this member has seen enough of the stream to know `covered`.
    pub(super) is_audited: bool,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// Waiting until the rows on disk cover this message. A service without rows stays in this stage.
    AwaitingRows(Index),
    /// Reading the rows to find out whether a snapshot would save space.
    Measuring {
        token: u64,
        bytes: u64,
    },
    Publishing(Publishing),
}

/// A snapshot that is being published. One piece is in flight at a time.
#[derive(Debug, Default)]
struct Publishing {
    token: u64,
    id: u64,
    index: Index,
    part: u64,
    is_last_part: bool,
    /// The bytes of the part that have not been read back yet. Empty while the part is being read from disk.
    rest: Bytes,
    /// The number of the next piece, and when to publish it.
    number: u64,
    send_at: Time,
    has_purged: bool,
}

/// A pending purge of all messages before `index`. The message at `index` is kept, because a member that
/// creates a consumer compares its last applied message with the stream's copy.
#[derive(Debug)]
struct Purge {
    index: Index,
    /// The purge waits at most until this time for connected members to apply the messages.
    wait_until: Time,
    request: Option<u64>,
    send_at: Time,
}

impl Trimming {
    /// Updates the stream's size and purge state from the stream info.
    pub(super) fn on_info(&mut self, info: &api::StreamInfo) {
        (self.stream_bytes, self.counted, self.is_allowed) = (info.bytes, info.last, info.allows_purge());
        self.measure_bytes = self.measure_bytes.min(with_headroom(info.bytes));
        let drops_messages = info.max_bytes().is_some() && info.discards_old();
        self.purged = if drops_messages { 0 } else { info.first.0.saturating_sub(1) };
    }

    /// Whether no snapshot in the stream is known to cover the purged messages.
    pub(super) fn lacks_snapshot(&self) -> bool {
        self.covered < self.purged
    }

    /// Starts an audit if one is needed. Returns `true` if the caller must therefore read the stream from its
    /// beginning.
    pub(super) fn begin_audit(&mut self) -> bool {
        let is_needed = !self.is_audited && self.lacks_snapshot();
        if is_needed {
            self.sequencer = Sequencer::default();
        }
        is_needed
    }

    pub(super) fn count(&mut self, sequence: Index, bytes: usize, clock: Time) {
        if sequence > self.counted {
            (self.counted, self.grew_at) = (sequence, clock);
            self.stream_bytes = self.stream_bytes.saturating_add(bytes as u64);
        }
    }

    /// The token with which the rows are being read.
    pub(super) fn token(&self) -> Option<u64> {
        match self.stage {
            Stage::Measuring { token, .. } | Stage::Publishing(Publishing { token, .. }) => Some(token),
            Stage::Idle | Stage::AwaitingRows(_) => None,
        }
    }

    pub(super) fn is_publishing(&self) -> bool {
        matches!(self.stage, Stage::Publishing(_))
    }

    pub(super) fn is_purge(&self, request: u64) -> bool {
        self.purge.as_ref().is_some_and(|purge| purge.request == Some(request))
    }
}

/// Writing a snapshot.
impl JetStream {
    pub(super) fn settle_trimming(&mut self) {
        if !self.is_current() {
            return;
        }
        match self.trimming.stage {
            Stage::Idle if self.is_trimming_due() => {
                self.disk.hurry_rows(self.clock);
                self.trimming.stage = Stage::AwaitingRows(self.state.position);
            }
            Stage::AwaitingRows(upto) if self.disk.kept >= upto => {
                let token = self.disk.new_token();
                self.trimming.stage = Stage::Measuring { token, bytes: 0 };
                self.read_rows(token, 0);
            }
            Stage::Publishing(_) => {
                self.purge_if_full();
                self.publish_piece();
            }
            _ => {}
        }
        self.send_purge();
    }

    /// Stops writing the current snapshot, if any. The pieces already published stay in the stream until the
    /// purge that follows the next snapshot.
    pub(super) fn abandon_snapshot(&mut self) {
        if let Some(token) = self.trimming.token() {
            self.out.push(LogOutput::Read(Read::EndRows { token }));
        }
        self.trimming.stage = Stage::Idle;
    }

    /// Handles a part of the rows that was read from disk.
    pub(super) fn on_trimming_rows(&mut self, applied: Applied, rows: Vec<Row>, is_last: bool, part: u64) {
        let (may_trim, trimming) = (self.may_trim(), &mut self.trimming);
        match &mut trimming.stage {
            Stage::Measuring { .. } if !may_trim => self.abandon_snapshot(),
            Stage::Measuring { token, bytes } => {
                *bytes += size_of_rows(&rows) as u64;
                let token = *token;
                if *bytes > trimming.stream_bytes / 2 && !trimming.lacks_snapshot() {
                    trimming.measure_bytes = with_headroom(trimming.stream_bytes);
                    trimming.measure_at = self.clock + WARNING_INTERVAL;
                    self.abandon_snapshot();
                } else if is_last {
                    let id = self.rng.number();
                    trimming.stage = Stage::Publishing(Publishing { token, id, ..Publishing::default() });
                    self.read_rows(token, 0);
                } else {
                    self.read_rows(token, part + 1);
                }
            }
            Stage::Publishing(publishing) => {
                (publishing.index, publishing.part, publishing.is_last_part) = (applied.index, part, is_last);
                publishing.rest = Part { rows, last: is_last.then_some(applied) }.encoded().into();
            }
            Stage::Idle | Stage::AwaitingRows(_) => {}
        }
    }

    /// Handles a piece that was read back from the stream, whichever member published it.
    pub(super) fn on_piece(&mut self, piece: &Piece) {
        if piece.log != self.state.log || !self.trimming.sequencer.accepts(piece) {
            return;
        }
        if piece.ends_snapshot {
            self.trimming.covered = self.trimming.covered.max(piece.index.0);
        }
        let Stage::Publishing(publishing) = &mut self.trimming.stage else { return };
        if piece.id != publishing.id {
            // Another snapshot has started, so readers will reject the remaining pieces of ours. Ours can
            // continue only if its first piece is still to come.
            if publishing.number > 0 {
                self.abandon_snapshot();
            }
            return;
        }
        self.full = None;
        publishing.rest.advance(piece.bytes.len().min(publishing.rest.len()));
        (publishing.number, publishing.send_at) = (piece.number + 1, self.clock);
        let Publishing { token, part, index, .. } = *publishing;
        if piece.ends_snapshot {
            self.counters.snapshots += 1;
            self.abandon_snapshot();
            self.plan_purge(index, PEER_WAIT);
        } else if piece.ends_part {
            self.read_rows(token, part + 1);
        }
    }

    /// Whether this member may trim the stream. Normally only the leader does. But no leader can be elected
    /// while the stream is full, so any member may trim a stream that stays full.
    fn may_trim(&self) -> bool {
        self.trimming.is_allowed && (self.leads() || self.is_full_for(2 * GRACE_PERIOD))
    }

    fn is_trimming_due(&self) -> bool {
        let Trimming { stream_bytes, measure_bytes, measure_at, purge, .. } = &self.trimming;
        let is_large = *stream_bytes >= self.settings.compact_bytes.min(STREAM_BYTES_MIN).max(*measure_bytes);
        let is_stuck = self.full.is_some() && *measure_at <= self.clock;
        (is_large || is_stuck || self.trimming.lacks_snapshot()) && purge.is_none() && self.may_trim()
    }

    fn publish_piece(&mut self) {
        let room = self.payload_room();
        let Stage::Publishing(publishing) = &mut self.trimming.stage else { return };
        if publishing.rest.is_empty() || self.clock < publishing.send_at {
            return;
        }
        publishing.send_at = self.clock + RESEND_TIMEOUT;
        let Publishing { id, index, number, is_last_part, ref rest, .. } = *publishing;
        let (ends_part, bytes) = (rest.len() <= room, rest.slice(..rest.len().min(room)));
        let ends_snapshot = ends_part && is_last_part;
        let piece = Piece { log: self.state.log, id, index, number, ends_part, ends_snapshot, bytes };
        self.connection.request(&self.settings.log_subject(), &piece.to_message());
    }
}

/// Purging.
impl JetStream {
    pub(super) fn on_purged(&mut self, response: Result<(), ApiError>) {
        match response {
            Ok(()) => {
                (self.trimming.purge, self.trimming.stream_bytes) = (None, 0);
                if let Stage::Publishing(publishing) = &mut self.trimming.stage {
                    publishing.send_at = self.clock;
                }
                self.watch.poll_now();
            }
            Err(ApiError::Unanswered) => {}
            Err(error) => self.on_purge_refused(&error.to_string()),
        }
    }

    pub(super) fn on_purge_refused(&mut self, why: &str) {
        let Some(purge) = &mut self.trimming.purge else { return };
        purge.send_at = self.clock + WARNING_INTERVAL;
        let stream = &self.settings.stream;
        self.out.push(LogOutput::Warning(format!(
            "cannot trim the stream {stream}, so it keeps growing ({why}): allow this user to publish to \
             $JS.API.STREAM.PURGE.{stream}"
        )));
    }

    /// Makes room for the snapshot in a full stream.
    fn purge_if_full(&mut self) {
        let Stage::Publishing(Publishing { index, has_purged: false, .. }) = self.trimming.stage else {
            return;
        };
        if index == Index(0) || !self.is_full_for(QUIET_PERIOD) || !self.disk.is_synced() {
            return;
        }
        let holders = 1 + self.positions().filter(|(_, position)| *position >= index).count();
        if holders > self.peers.members.len() / 2
            && let Stage::Publishing(publishing) = &mut self.trimming.stage
        {
            publishing.has_purged = true;
            self.out.push(LogOutput::Warning(format!(
                "the stream {} is too full for a snapshot, so it is trimmed first: until the snapshot is \
                 written, only the members' disks have the messages before {index}",
                self.settings.stream
            )));
            self.plan_purge(index, Duration::ZERO);
        }
    }

    fn plan_purge(&mut self, index: Index, wait: Duration) {
        // Skip the purge if `index` is 0 or 1, because the servers may interpret those values as "purge
        // everything".
        let purge = Purge { index, wait_until: self.clock + wait, request: None, send_at: self.clock };
        self.trimming.purge = (index.0 > 1).then_some(purge);
    }

    fn send_purge(&mut self) {
        let Some(Purge { index, wait_until, send_at, .. }) = self.trimming.purge else { return };
        // Wait for lagging members, which would otherwise have to fetch the purged messages from their peers.
        // That is slower than reading the stream. But do not wait if the stream has stopped growing: it may
        // be full, and then waiting would block all writes.
        let waits = self.clock < wait_until.min(self.trimming.grew_at + QUIET_PERIOD)
            && self.positions().any(|(_, position)| position < index);
        if waits || self.clock < send_at {
            return;
        }
        self.broadcast_position();
        let api::Request { subject, body } = api::purge_stream(&self.settings, index);
        let request = Some(self.connection.request(&subject, body.as_bytes()));
        self.trimming.purge =
            Some(Purge { index, wait_until, request, send_at: self.clock + RESEND_TIMEOUT });
    }
}

pub(super) fn size_of_rows(rows: &[Row]) -> usize {
    rows.iter().map(|row| row.key.len() + row.value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD_BYTES).sum()
}

/// Returns the stream size at which to measure the rows again. Waiting for 50% growth keeps the cost of
/// measuring proportional to the bytes written.
fn with_headroom(stream_bytes: u64) -> u64 {
    stream_bytes.saturating_add(stream_bytes / 2)
}

/// The size at which trimming starts, unless `compact_bytes` is lower. A full stream may be trimmed at any
/// size.
const STREAM_BYTES_MIN: u64 = 4 * 1024 * 1024;
const ROW_OVERHEAD_BYTES: usize = 4;
const RESEND_TIMEOUT: Duration = Duration::from_secs(1);
const PEER_WAIT: Duration = Duration::from_secs(10);
/// How long a stream must be full, or must not have grown, before it is purged early. This is shorter than
/// `GRACE_PERIOD`, so that a full stream has room again before proposals are refused.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
