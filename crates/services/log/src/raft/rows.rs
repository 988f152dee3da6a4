//! Local snapshots and log compaction. The log periodically asks its service for the rows that have changed,
//! stores them with the last applied index, and compacts the entries that the stored rows cover.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Applied, Index, Read, Row, WireError, Write};

use super::Raft;
use super::codec::{Encoded, Reader};
use super::disk::Deferred;
use super::lineage::Lineage;
use super::membership::Membership;
use super::sessions::Sessions;
use crate::replicated::LogOutput;

/// Rows are requested after this many bytes of records have been applied, or after
/// [`Options::keep_after`](super::Options::keep_after), whichever comes first.
const APPLIED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The token for reading the member's own snapshot. Transfers to other members use higher tokens.
pub(super) const OWN_TOKEN: u64 = 0;
/// The number of spans that make up `compact_bytes`. A span is a run of consecutive entries. Compaction
/// counts spans to find where the older half of the log ends.
pub(super) const SPANS: u64 = 16;

/// The state of the snapshot on disk.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// The record bytes applied since rows were last requested. `request_at` is the time of the next request.
    applied_bytes: usize,
    request_at: Option<Time>,
    /// Whether a request is outstanding. A service that keeps no rows never responds, so it is asked only
    /// once.
    is_requested: bool,
    /// The last entry that the snapshot on disk covers.
    kept: Index,
    /// The next chunk to read while the service is being restored from the snapshot.
    restoring: Option<u64>,
    /// The entry bytes applied in the current span. `spans` holds the last index of each span.
    span_bytes: u64,
    spans: VecDeque<Index>,
}

impl Rows {
    /// Creates the state for a snapshot that covers the log up to `kept`.
    pub(super) fn new(kept: Index) -> Self {
        Self { kept, ..Self::default() }
    }

    pub(super) fn kept(&self) -> Index {
        self.kept
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.request_at
    }

    /// Accounts for an applied record, and schedules a request for rows no later than `by`.
    pub(super) fn record_applied(&mut self, bytes: usize, by: Time) {
        if !self.is_requested {
            self.applied_bytes += bytes;
            self.request_at.get_or_insert(by);
        }
    }

    /// Makes a request for rows due at `now`, unless one is outstanding.
    pub(super) fn request_early(&mut self, now: Time) {
        if !self.is_requested {
            self.request_at = Some(now);
        }
    }

    /// Returns whether a request for rows is due, and if so marks it as sent.
    fn take_due_request(&mut self, now: Time) -> bool {
        let is_due = self.applied_bytes >= APPLIED_BYTES_MAX || self.request_at.is_some_and(|at| at <= now);
        if is_due {
            (self.applied_bytes, self.request_at, self.is_requested) = (0, None, true);
        }
        is_due
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// Adds an applied entry to the current span. A span is closed once it holds `span_bytes_min` bytes.
    pub(super) fn entry_applied(&mut self, index: Index, bytes: usize, span_bytes_min: u64) {
        self.close_full_span(span_bytes_min);
        self.span_bytes += bytes as u64;
        if self.spans.is_empty() {
            self.spans.push_back(index);
        }
        self.extend_span(index);
    }

    fn extend_span(&mut self, index: Index) {
        if let Some(last) = self.spans.back_mut() {
            *last = index;
        }
    }

    /// Starts a new span if the current one is full.
    fn close_full_span(&mut self, span_bytes_min: u64) {
        if self.span_bytes >= span_bytes_min
            && let Some(last) = self.spans.back().copied()
        {
            self.span_bytes = 0;
            self.spans.push_back(last);
        }
    }

    /// Returns the index up to which the log can be compacted now, if any. The newer half is retained.
    fn compactable(&mut self) -> Option<Index> {
        let behind = self.spans.iter().filter(|last| **last <= self.kept).count() as u64;
        if behind <= SPANS {
            return None;
        }
        let mut upto = None;
        for _ in 0..behind - SPANS / 2 {
            upto = self.spans.pop_front();
        }
        upto
    }
}

/// The snapshot metadata, which is stored with the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    /// The number of applied records.
    pub(super) records: Index,
    pub(super) members_index: Index,
    pub(super) members: Membership,
    pub(super) sessions: Sessions,
    pub(super) lineage: Lineage,
}

const FORMAT_VERSION: u64 = 1;

impl Meta {
    pub(super) fn to_bytes(&self) -> Bytes {
        let mut sessions = self.sessions.clone();
        self.lineage.store_in(&mut sessions);
        let mut bytes = (FORMAT_VERSION, self.records, self.members_index).encoded();
        self.members.put(&mut bytes);
        sessions.put(&mut bytes);
        bytes.into()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let version = reader.number()?;
        if version != FORMAT_VERSION {
            return Err(WireError::new(format!(
                "the snapshot metadata has format {version}; only format {FORMAT_VERSION} is known"
            )));
        }
        let (records, members_index, members, mut sessions) = reader.read_all()?;
        let lineage = Lineage::take_from(&mut sessions);
        Ok(Self { records, members_index, members, sessions, lineage })
    }
}

impl Raft {
    /// Requests the service's changed rows if a snapshot is due.
    pub(super) fn request_rows(&mut self) {
        if self.applying.rows.take_due_request(self.now) {
            self.out.push(LogOutput::WantsRows);
        }
    }

    /// Stores the service's changed rows. They reflect exactly the records applied so far.
    pub(super) fn on_rows(&mut self, rows: Vec<Row>) {
        if self.applying.rows.is_restoring() {
            // These rows belong to a state that is about to be replaced.
            return;
        }
        self.applying.rows.is_requested = false;
        let term = self
            .log
            .term(self.applying.applied)
            .expect("the log holds every entry that the rows do not cover");
        let applied = Applied { index: self.applying.applied, term, meta: self.meta().to_bytes() };
        let lsn = self.write(Write::Apply { applied, rows });
        self.disk.defer(lsn, Deferred::RowsStored(self.applying.applied));
    }

    /// Called when the snapshot up to `index` has become durable. Compacts the log if it is large enough.
    pub(super) fn on_rows_stored(&mut self, index: Index) {
        self.applying.rows.kept = self.applying.rows.kept.max(index);
        if let Some(upto) = self.applying.rows.compactable() {
            self.compact(upto);
        }
        self.compact_for_space();
    }

    /// Deletes the entries up to `upto`, which the snapshot on disk must cover.
    pub(super) fn compact(&mut self, upto: Index) {
        if upto > self.log.base() {
            self.log.compact(upto);
            self.write(Write::Compact { upto });
        }
    }

    /// Starts restoring the service from the snapshot on disk.
    pub(super) fn restore(&mut self, kept: Index) {
        self.applying.rows = Rows { restoring: Some(0), ..Rows::new(kept) };
        self.read_rows(OWN_TOKEN, 0);
    }

    pub(super) fn read_rows(&mut self, token: u64, part: u64) {
        let bytes_max = self.options.part_bytes_max;
        self.out.push(LogOutput::Read(Read::Rows { token, part, bytes_max }));
    }

    pub(super) fn found_rows(&mut self, token: u64, part: u64, applied: Applied, rows: Vec<Row>, last: bool) {
        if token != OWN_TOKEN {
            return self.send_part(token, part, applied, rows, last);
        }
        if self.applying.rows.restoring != Some(part) || applied.index != self.applying.rows.kept {
            // This read is stale: a newer snapshot has replaced the rows since it started.
            return;
        }
        self.out.push(LogOutput::Restore {
            rows,
            first: part == 0,
            last: last.then_some(self.applying.records),
        });
        if last {
            self.applying.rows.restoring = None;
            self.out.push(LogOutput::Read(Read::EndRows { token }));
            self.answer_barriers();
        } else {
            self.applying.rows.restoring = Some(part + 1);
            self.read_rows(token, part + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::Term;

    use super::*;

    #[test]
    fn compaction_retains_the_newer_half_of_the_log() {
        let mut rows = Rows::new(Index(0));
        for index in 1..=100 {
            rows.entry_applied(Index(index), 10, 10);
        }
        rows.kept = Index(16);
        assert_eq!(rows.compactable(), None);
        rows.kept = Index(90);
        assert_eq!(rows.compactable(), Some(Index(82)));
        assert_eq!(rows.compactable(), None);
    }

    #[test]
    fn metadata_round_trips() {
        let mut sessions = Sessions::default();
        sessions.open(Index(3), 9);
        let members = Membership::of_voters(["a", "b"]);
        let mut lineage = Lineage::default();
        lineage.push(Index(9), Term(4));
        let meta = Meta { records: Index(7), members_index: Index(2), members, sessions, lineage };
        assert_eq!(Meta::decode(&meta.to_bytes()), Ok(meta));
    }
}
