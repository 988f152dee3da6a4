//! A member's local storage: a copy of the stream, and the service's snapshot, which consists of key-value
//! pairs called rows.
//!
//! Each message is stored as a log entry, whose index is the message's sequence number. The entry's record is
//! the digest of all earlier messages, followed by the message. The digest ensures that an entry is
//! applied only on top of its original history, even if it is copied to another member. Damaged entries are
//! truncated and read from the stream again.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Applied, Entry, Found, Index, Lsn, Read, Recovered, Row, Term, WireError, Write};

use super::state::{self, State};
use super::trimming::size_of_rows;
use super::{JetStream, Phase};
use crate::replicated::{JETSTREAM_STATE, LogOutput};

#[derive(Debug, Default)]
pub(super) struct Disk {
    /// The index of the first entry on disk. `stored` is the last durable entry, and `kept` is the last entry
    /// that the snapshot covers.
    pub(super) first: Index,
    pub(super) stored: Index,
    pub(super) kept: Index,
    /// What the host has said if this member's folder has vanished.
    pub(super) loss: Option<String>,
    /// The writes that are needed to complete recovery. They are issued at startup.
    repairs: Vec<Write>,
    written: Lsn,
    durable: Lsn,
    /// The entries that are not yet durable, with their sizes. `append_bytes` is their total size.
    appends: VecDeque<(Lsn, Index, usize)>,
    append_bytes: usize,
    /// The bytes applied since the service was last asked for its rows. `rows_at` is the time of the next
    /// request.
    rows_bytes: usize,
    rows_at: Option<Time>,
    /// Whether a request for rows is outstanding. A service that keeps no rows never responds, so it is asked
    /// only once.
    awaits_rows: bool,
    rows_written: Lsn,
    /// The index up to which the next compaction will remove entries. `compact_bytes` counts the bytes
    /// applied since this index was chosen.
    compact_upto: Index,
    compact_bytes: u64,
    /// The last token that was used to read the snapshot.
    token: u64,
}

impl Disk {
    /// Whether the write backlog is so large that the consumer should pause.
    pub(super) fn is_busy(&self) -> bool {
        self.append_bytes > APPEND_BYTES_MAX
    }

    pub(super) fn is_synced(&self) -> bool {
        self.durable == self.written
    }

    pub(super) fn on_stored(&mut self, upto: Lsn) {
        self.durable = upto;
        for (_, index, bytes) in self.appends.drain(..self.appends.partition_point(|(lsn, ..)| *lsn <= upto))
        {
            self.stored = index;
            self.append_bytes -= bytes;
        }
    }

    /// Accounts for an applied message, and schedules a request for rows no later than `by`.
    pub(super) fn count_applied(&mut self, bytes: usize, by: Time) {
        self.rows_bytes = self.rows_bytes.saturating_add(bytes);
        self.compact_bytes += bytes as u64;
        self.rows_at.get_or_insert(by);
    }

    /// Brings the next request for rows forward to `clock`.
    pub(super) fn hurry_rows(&mut self, clock: Time) {
        self.rows_at = self.rows_at.map(|_| clock);
    }

    pub(super) fn new_token(&mut self) -> u64 {
        self.token += 1;
        self.token
    }
}

impl JetStream {
    pub(super) fn recover(&mut self, recovered: &Recovered) -> Result<(), String> {
        let Recovered { applied, first, last, damaged, .. } = recovered;
        let is_marked = recovered.state.as_deref() == Some(JETSTREAM_STATE);
        // The terms identify a Raft log even if its hard state (term and vote) is lost, because only Raft
        // entries have non-zero terms.
        if !is_marked && (recovered.state.is_some() || recovered.terms.iter().any(|(_, term)| term.0 > 0)) {
            return Err("its folder has a log of the built-in Raft, which cannot move to JetStream: remove \"jetstream\", \
                 or move the folder away to start without its records"
                .to_owned());
        }
        let unusable = |why: String| {
            format!(
                "{why}: move the member's folder away and restart the member, so that it reads the log again"
            )
        };
        self.state = state_of(applied)
            .map_err(|error| unusable(format!("its stored state cannot be used ({error})")))?;
        let next = Index(applied.index.0 + 1);
        if *first > next {
            return Err(unusable("its stored state is missing".to_owned()));
        }
        let lost = damaged.iter().find(|(_, upto)| *upto >= next).map(|(from, _)| next.max(*from));
        let lost = lost.or(recovered.suspect.then_some(Index(last.0 + 1)));
        let mark = (!is_marked).then(|| Write::State { state: Bytes::from_static(JETSTREAM_STATE) });
        self.disk = Disk {
            first: *first,
            stored: lost.map_or(*last, |from| Index(from.0 - 1)),
            kept: applied.index,
            compact_upto: applied.index,
            loss: recovered.loss.clone(),
            repairs: mark.into_iter().chain(lost.map(|from| Write::Truncate { from })).collect(),
            ..Disk::default()
        };
        Ok(())
    }

    /// Starts restoring the service from disk.
    pub(super) fn load(&mut self) {
        for write in std::mem::take(&mut self.disk.repairs) {
            self.write(write);
        }
        if self.disk.kept == Index(0) {
            return self.replay();
        }
        self.phase = Phase::Restoring;
        self.read_rows(OWN_TOKEN, 0);
    }

    fn replay(&mut self) {
        if self.state.position < self.disk.stored {
            self.phase = Phase::Replaying;
            self.read_entries(Index(self.state.position.0 + 1), self.disk.stored);
        } else {
            self.phase = Phase::Running;
            self.broadcast_position();
        }
    }

    pub(super) fn on_found(&mut self, found: Found) {
        match found {
            Found::Looked(rows) => self.out.push(LogOutput::Scanned(rows)),
            Found::Rows { token: OWN_TOKEN, part, rows, last, .. } => {
                self.out.push(LogOutput::Restore {
                    rows,
                    first: part == 0,
                    last: last.then_some(self.state.records),
                });
                if last {
                    self.out.push(LogOutput::Read(Read::EndRows { token: OWN_TOKEN }));
                    self.replay();
                } else {
                    self.read_rows(OWN_TOKEN, part + 1);
                }
            }
            Found::Rows { token, part, applied, rows, last } if self.trimming.token() == Some(token) => {
                self.on_trimming_rows(applied, rows, last, part);
            }
            Found::Rows { token, part, applied, rows, last } => {
                self.send_rows(token, part, rows, last.then_some(applied));
            }
            Found::Entries { entries, .. } if self.phase == Phase::Replaying => self.replay_entries(&entries),
            Found::Entries { from, entries } => self.send_entries(from, &entries),
        }
    }

    fn replay_entries(&mut self, entries: &[Entry]) {
        let before = self.state.position;
        for entry in entries {
            let Some(message) = message_after(&self.state, &entry.record) else { break };
            self.apply(&message);
            if self.phase != Phase::Replaying {
                return;
            }
        }
        if self.state.position == before {
            self.disk.stored = before;
            self.write(Write::Truncate { from: Index(before.0 + 1) });
        }
        self.replay();
    }

    /// Applies the next message and writes it to disk. The write is skipped if the message has put the member
    /// into the failed state.
    pub(super) fn append(&mut self, message: &[u8]) {
        let record = Bytes::from([&self.state.digest.to_be_bytes(), message].concat());
        self.apply(&record.slice(DIGEST_BYTES..));
        if self.phase == Phase::Running {
            let (index, bytes) = (self.state.position, record.len() + ENTRY_OVERHEAD_BYTES);
            let lsn = self.write(Write::Append { entry: Entry { index, term: Term(0), record } });
            self.disk.appends.push_back((lsn, index, bytes));
            self.disk.append_bytes += bytes;
        }
    }

    pub(super) fn request_rows(&mut self) {
        let disk = &mut self.disk;
        let is_due = disk.rows_bytes >= ROWS_AFTER_BYTES || disk.rows_at.is_some_and(|at| at <= self.clock);
        let can_write =
            matches!(self.phase, Phase::Running | Phase::Replaying) && disk.rows_written <= disk.durable;
        if is_due && can_write && !disk.awaits_rows {
            (disk.rows_bytes, disk.rows_at, disk.awaits_rows) = (0, None, true);
            self.out.push(LogOutput::WantsRows);
        }
    }

    pub(super) fn store_rows(&mut self, rows: Vec<Row>) {
        let index = self.state.position;
        let applied = Applied { index, term: Term(0), meta: state::encode(&self.state).into() };
        self.disk.rows_written = self.write(Write::Apply { applied, rows });
        (self.disk.kept, self.disk.awaits_rows) = (index, false);
        if self.disk.compact_bytes >= self.settings.compact_bytes / 2 {
            let upto = std::mem::replace(&mut self.disk.compact_upto, index);
            self.disk.compact_bytes = 0;
            if upto >= self.disk.first {
                self.disk.first = Index(upto.0 + 1);
                self.write(Write::Compact { upto });
            }
        }
    }

    /// Frees disk space by deleting the entries up to `wanted`. Keeps the entries that the snapshot does not
    /// cover yet.
    pub(super) fn compact_for_space(&mut self, wanted: Index) {
        let upto = wanted.min(self.disk.kept);
        if self.phase == Phase::Running && upto > Index(0) && upto >= self.disk.first {
            self.disk.first = Index(upto.0 + 1);
            self.write(Write::Compact { upto });
        }
    }

    /// Stages a part of a snapshot for [`Self::install`].
    pub(super) fn receive_rows(&mut self, part: u64, rows: Vec<Row>) {
        let bytes = size_of_rows(&rows);
        let lsn = self.write(Write::Receive { part, rows });
        self.disk.appends.push_back((lsn, self.state.position, bytes));
        self.disk.append_bytes += bytes;
    }

    /// Replaces the local state with a snapshot from another member or from the stream.
    pub(super) fn install(&mut self, applied: Applied, state: State) {
        self.state = state;
        self.check_service();
        if self.phase != Phase::Running {
            return;
        }
        self.end_all_serving();
        let index = applied.index;
        let lsn = self.write(Write::Install { applied });
        self.disk.appends.push_back((lsn, index, 0));
        (self.disk.first, self.disk.kept, self.disk.compact_upto) = (Index(index.0 + 1), index, index);
        self.load();
    }

    pub(super) fn write(&mut self, write: Write) -> Lsn {
        self.out.push(LogOutput::Write(write));
        self.disk.written = self.disk.written.next();
        self.disk.written
    }

    pub(super) fn read_entries(&mut self, from: Index, upto: Index) {
        self.out.push(LogOutput::Read(Read::Entries { from, upto, bytes_max: PART_BYTES }));
    }

    pub(super) fn read_rows(&mut self, token: u64, part: u64) {
        self.out.push(LogOutput::Read(Read::Rows { token, part, bytes_max: PART_BYTES }));
    }
}

/// Returns the records in `entries`, the entries that a stopped member has on disk after its snapshot. All of
/// these records are committed.
pub(crate) fn later_records(applied: &Applied, entries: &[Entry]) -> Result<Vec<Bytes>, WireError> {
    let (mut state, mut records) = (state_of(applied)?, Vec::new());
    for entry in entries {
        let message = message_after(&state, &entry.record);
        let message =
            message.ok_or_else(|| WireError::new(format!("entry {} belongs to another log", entry.index)))?;
        state.apply(&message, |_, record| records.push(record));
    }
    Ok(records)
}

/// Extracts the message from an entry's record, or returns `None` if the record's digest does not match
/// `state`.
pub(super) fn message_after(state: &State, record: &Bytes) -> Option<Bytes> {
    record.starts_with(&state.digest.to_be_bytes()).then(|| record.slice(DIGEST_BYTES..))
}

pub(super) fn state_of(applied: &Applied) -> Result<State, WireError> {
    if applied.index == Index(0) { Ok(State::default()) } else { state::decode(&applied.meta) }
}

/// The token for reading the member's own snapshot. All other reads use higher tokens.
const OWN_TOKEN: u64 = 0;
const DIGEST_BYTES: usize = 4;
const PART_BYTES: usize = 256 * 1024;
const ROWS_AFTER_BYTES: usize = 4 * 1024 * 1024;
const APPEND_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The approximate memory overhead of a pending entry, excluding its record.
const ENTRY_OVERHEAD_BYTES: usize = 128;
