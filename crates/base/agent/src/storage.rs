//! The storage interface for agents that implement a log.
//!
//! Most agents just propose records and do not know which log stores them. But an agent that *implements* a
//! log, such as Raft, needs access to the disk. It has to truncate the log, read parts of it, persist a small
//! hard state (a term and a vote), and know exactly what is durable. Such an agent sends [`Write`]s and
//! [`Read`]s. Its host executes them in order, batches pending writes
//! into one disk access, and responds with [`Stored`](super::Input::Stored) and
//! [`Found`](super::Input::Found).
//!
//! **Guarantees.**
//! - Writes become durable in order. `Stored { upto }` covers every write up to that number. After a crash,
//!   the disk holds a prefix of the writes that includes all confirmed ones.
//! - A read sees all earlier writes, whether or not they are durable.
//! - After a failure, nothing more is written until the agent is restarted.

use std::fmt;

use bytes::Bytes;

use super::Index;

/// The maximum size of a record in an on-disk log, in bytes.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A log sequence number, which identifies a write. An agent's writes are numbered from 1 after each start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    /// Returns the LSN of the next write.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A term, in which at most one server is the leader (Raft, section 5.1). A single-server log stays in term
/// 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {
    /// How far an election advances the term of a log whose candidates draw the last digits at random.
    #[doc(hidden)]
    pub const PER_ELECTION: u64 = 1_000_000;

    /// The number of elections up to this term.
    pub(crate) fn elections(self) -> u64 {
        if self.0 < Self::PER_ELECTION { self.0 } else { self.0 / Self::PER_ELECTION }
    }

    /// Returns the next term.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One entry of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its index in the log.
    pub index: Index,
    /// The term in which it was appended.
    pub term: Term,
    /// The contents, which only the agent interprets.
    pub record: Bytes,
}

/// One row of a log's snapshot: a key with its value, or a deletion of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key. Scans return rows in the order of their keys.
    pub key: Bytes,
    /// The value, or `None` to delete the row.
    pub value: Option<Bytes>,
}

/// Snapshot metadata: the last entry whose effect is included in the snapshot's rows. The rows are said to
/// *cover* all entries up to that one. A log can continue from there without the earlier entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The index of the last entry that the rows cover.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// Additional data that the agent stores with the snapshot, such as the log's membership and sessions.
    pub meta: Bytes,
}

/// A write to the disk. Each write is atomic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Replaces the hard state that is stored with the log. The disk holds several copies, so damage to one
    /// of them loses nothing.
    State {
        /// The new state, typically a few dozen bytes.
        state: Bytes,
    },
    /// Appends an entry. Its index must directly follow the last entry's index.
    Append {
        /// The entry to append.
        entry: Entry,
    },
    /// Removes an entry and all later entries.
    Truncate {
        /// The first entry to remove.
        from: Index,
    },
    /// Atomically updates rows and records the last entry that they now cover. A server may confirm this
    /// write before the rows are durable. A crash then reverts to an earlier version of the rows, and the log
    /// still has all entries after that version.
    Apply {
        /// The last entry that the rows cover after this write.
        applied: Applied,
        /// The changed rows, with each key at most once.
        rows: Vec<Row>,
    },
    /// Stages one chunk of a snapshot from another server for a later [`Write::Install`]. Chunk 0 discards
    /// any previously staged chunks.
    Receive {
        /// The zero-based chunk number.
        part: u64,
        /// The rows in this chunk, all of which have values.
        rows: Vec<Row>,
    },
    /// Replaces all rows with the staged snapshot, and discards the whole log. The log continues after
    /// `applied`.
    Install {
        /// The last entry that the snapshot covers.
        applied: Applied,
    },
    /// Allows the disk to delete the entries up to `upto`. The rows must already cover these entries. The
    /// disk may keep some entries anyway.
    Compact {
        /// The last entry that may be deleted.
        upto: Index,
    },
}

/// A scan over a range of the agent's stored rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeScan {
    /// Returned with the result.
    pub token: u64,
    /// The inclusive lower bound of the range.
    pub from: Bytes,
    /// The exclusive upper bound of the range.
    pub until: Bytes,
    /// Whether to return the rows in descending key order.
    pub backwards: bool,
    /// The maximum number of rows to return.
    pub rows_max: usize,
    /// The maximum number of bytes to return. A non-empty range always yields at least one row.
    pub bytes_max: usize,
}

impl RangeScan {
    /// Builds the result of this scan, applying its limits. Hosts call this with all rows in the range, in
    /// scan order.
    pub fn gather<E>(&self, rows: impl Iterator<Item = Result<Row, E>>) -> Result<RangeRows, E> {
        let mut found = RangeRows { token: self.token, rows: Vec::new(), more: false };
        let mut bytes = 0;
        for row in rows {
            let row = row?;
            bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
            if !found.rows.is_empty() && (found.rows.len() >= self.rows_max || bytes > self.bytes_max) {
                found.more = true;
                break;
            }
            found.rows.push(row);
        }
        Ok(found)
    }
}

/// The result of a [`RangeScan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRows {
    /// The token of the scan.
    pub token: u64,
    /// The rows in scan order, all of which have values.
    pub rows: Vec<Row>,
    /// Whether the range may contain more rows. This can be true even if the limits were not reached. To get
    /// the remaining rows, start a new scan after the last row.
    pub more: bool,
}

/// A read from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// Scans a range of the rows, which reflect all earlier writes. The response is [`Found::Looked`].
    Look(RangeScan),
    /// Reads consecutive entries. The response is [`Found::Entries`].
    Entries {
        /// The first entry.
        from: Index,
        /// The last entry.
        upto: Index,
        /// The maximum number of record bytes to return. The first entry is returned even if it exceeds the
        /// limit.
        bytes_max: usize,
    },
    /// Reads one chunk of a snapshot of all rows. Later chunks show the rows as they were when chunk 0 was
    /// read, regardless of changes since. Reading chunk 0 ends any earlier read with the same token. The
    /// response is [`Found::Rows`].
    Rows {
        /// Identifies the snapshot read. Several can be open at the same time.
        token: u64,
        /// The chunk number. Chunks must be read in order, starting at 0.
        part: u64,
        /// The maximum number of row bytes in the chunk. The first row is returned even if it exceeds the
        /// limit.
        bytes_max: usize,
    },
    /// Ends a snapshot read. There is no response.
    EndRows {
        /// The token of the snapshot read.
        token: u64,
    },
}

/// The result of a [`Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The rows of a range scan.
    Looked(RangeRows),
    /// Consecutive entries. The result stops early at the size limit or before a damaged or missing entry. It
    /// is empty if the first entry is damaged or missing.
    Entries {
        /// The first entry requested.
        from: Index,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// One chunk of a snapshot.
    Rows {
        /// The token of the snapshot read.
        token: u64,
        /// The chunk number.
        part: u64,
        /// The last entry that the snapshot covers.
        applied: Applied,
        /// The rows, in ascending key order.
        rows: Vec<Row>,
        /// Whether this is the last chunk.
        last: bool,
    },
}

/// A report on the space that is left for a log ([`Agent::set_disk_space`](super::Agent::set_disk_space)).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// Whether the disk is full except for a reserve. The log still accepts records, but fails when the
    /// reserve is used up. A service should refuse the requests that add data, and keep serving reads and
    /// deletions. For a service on a replicated log, this is set when the members with free space no longer
    /// form a majority.
    pub is_full: bool,
    /// The approximate free space on this server's disk, excluding the reserve.
    pub free_bytes: u64,
    /// Asks an agent that implements a log to send a [`Write::Compact`] up to this entry, as soon as the rows
    /// cover the entry. It is 0 if the log is small enough.
    pub compact_upto: Index,
}

impl DiskSpace {
    /// Creates a report.
    pub fn new(is_full: bool, free_bytes: u64, compact_upto: Index) -> Self {
        Self { is_full, free_bytes, compact_upto }
    }
}

/// What an agent's disk holds at the time the agent is created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The hard state ([`Write::State`]), or `None` if there is none.
    pub state: Option<Bytes>,
    /// Whether a hard state existed but can no longer be read.
    pub state_lost: bool,
    /// The last entry that the rows cover.
    pub applied: Applied,
    /// The first entry that the log still holds, or `last + 1` if the log is empty.
    pub first: Index,
    /// The last entry, even if it is damaged. If the log is empty, this is the last entry that the rows
    /// cover.
    pub last: Index,
    /// Each term in the log with the index of its first entry, in ascending order. Compacted entries do not
    /// count, so the list starts at the first entry that the log still holds.
    pub terms: Vec<(Index, Term)>,
    /// The inclusive ranges of damaged entries, in ascending order.
    pub damaged: Vec<(Index, Index)>,
    /// Whether some part of the disk is damaged and its former contents are unknown.
    pub suspect: bool,
    /// If the log has lost data that the operator has not given up yet, a message that names the remedy. A
    /// member of a replicated log gets it if its whole folder has vanished. It may then copy the log from the
    /// other members, but must not start a new one.
    pub loss: Option<String>,
}
