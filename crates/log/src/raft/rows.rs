//! Snapshots of this member's own service. The service keeps its state as rows. The log requests the changed rows from
//! time to time, stores them with the index that they cover, and compacts the log behind them.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Applied, Index, Read, Row, WireError, Write};

use super::Raft;
use super::codec::{Encoded, Reader, encoded};
use super::disk::Deferred;
use super::membership::Membership;
use super::sessions::Sessions;
use crate::replicated::LogOutput;

/// The rows are requested after so many bytes of applied records, or after
/// [`Options::keep_after`](super::Options::keep_after).
const APPLIED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The token with which a member reads its own rows. The tokens of snapshots for other members are greater.
pub(super) const OWN_TOKEN: u64 = 0;
/// The size of the log is tracked in so many pieces, so that half of it can be compacted.
pub(super) const PIECES: u64 = 16;

/// The state of the rows on the disk.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// The bytes of records applied since the last request for rows, and the time of the next request.
    applied_bytes: usize,
    request_at: Option<Time>,
    /// Whether a request is unanswered. A service that keeps no rows never answers, and is not asked again.
    is_requested: bool,
    /// The last entry that the rows on the disk cover.
    kept: Index,
    /// The next part of the rows to read, while the service is restored from them.
    restoring: Option<u64>,
    /// The bytes of entries applied since the last piece began, and the last entry of each piece.
    piece_bytes: u64,
    pieces: VecDeque<Index>,
}

impl Rows {
    /// Rows that cover the log up to `kept`.
    pub(super) fn new(kept: Index) -> Self {
        Self { kept, ..Self::default() }
    }

    pub(super) fn kept(&self) -> Index {
        self.kept
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.request_at
    }

    /// A record was applied, which may have changed rows. They are requested at `by` at the latest.
    pub(super) fn record_applied(&mut self, bytes: usize, by: Time) {
        if !self.is_requested {
            self.applied_bytes += bytes;
            self.request_at.get_or_insert(by);
        }
    }

    /// Returns whether the rows have to be requested now, and counts them as requested.
    fn ask(&mut self, now: Time) -> bool {
        let is_due = self.applied_bytes >= APPLIED_BYTES_MAX || self.request_at.is_some_and(|at| at <= now);
        if is_due {
            (self.applied_bytes, self.request_at, self.is_requested) = (0, None, true);
        }
        is_due
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// An entry was applied. Pieces have at least `piece_bytes_min`.
    pub(super) fn entry_applied(&mut self, index: Index, bytes: usize, piece_bytes_min: u64) {
        self.cut_piece(piece_bytes_min);
        self.piece_bytes += bytes as u64;
        if self.pieces.is_empty() {
            self.pieces.push_back(index);
        }
        self.piece_done(index);
    }

    fn piece_done(&mut self, index: Index) {
        if let Some(last) = self.pieces.back_mut() {
            *last = index;
        }
    }

    /// Begins a new piece if the last one is large enough.
    fn cut_piece(&mut self, piece_bytes_min: u64) {
        if self.piece_bytes >= piece_bytes_min
            && let Some(last) = self.pieces.back().copied()
        {
            self.piece_bytes = 0;
            self.pieces.push_back(last);
        }
    }

    /// The entry up to which the log can be compacted now, if any. The newer half stays.
    fn compactable(&mut self) -> Option<Index> {
        let behind = self.pieces.iter().filter(|last| **last <= self.kept).count() as u64;
        if behind <= PIECES {
            return None;
        }
        let mut upto = None;
        for _ in 0..behind - PIECES / 2 {
            upto = self.pieces.pop_front();
        }
        upto
    }
}

/// The metadata that is stored with the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    /// The number of applied records.
    pub(super) records: Index,
    pub(super) members_index: Index,
    pub(super) members: Membership,
    pub(super) sessions: Sessions,
}

encoded! { struct Meta { records, members_index, members, sessions } }

const FORM: u64 = 1;

impl Meta {
    pub(super) fn to_bytes(&self) -> Bytes {
        let mut bytes = FORM.encoded();
        self.put(&mut bytes);
        bytes.into()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let form = reader.number()?;
        if form != FORM {
            return Err(WireError::new(format!(
                "the metadata of the rows has format {form}; only format {FORM} is known"
            )));
        }
        reader.read_all()
    }
}

impl Raft {
    /// Requests the rows of the service if they are due.
    pub(super) fn request_rows(&mut self) {
        if self.applying.rows.ask(self.now) {
            self.out.push(LogOutput::WantsRows);
        }
    }

    /// Stores the rows of the service. They cover exactly the records applied so far.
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

    /// The rows on the disk cover the log up to `index`: compacts its older half.
    pub(super) fn on_rows_stored(&mut self, index: Index) {
        self.applying.rows.kept = self.applying.rows.kept.max(index);
        if let Some(upto) = self.applying.rows.compactable()
            && upto > self.log.base()
        {
            self.log.compact(upto);
            self.write(Write::Compact { upto });
        }
    }

    /// Begins to restore the service from the rows on the disk.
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
            // This read began before a snapshot replaced the rows.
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
    use super::*;

    #[test]
    fn the_newer_half_of_the_log_stays() {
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
    fn metadata_is_read_as_it_was_written() {
        let mut sessions = Sessions::default();
        sessions.open(Index(3), 9);
        let members = Membership::of_voters(["a", "b"]);
        let meta = Meta { records: Index(7), members_index: Index(2), members, sessions };
        assert_eq!(Meta::decode(&meta.to_bytes()), Ok(meta));
    }
}
