//! The disk of an agent that implements a log.
//!
//! Most agents propose records and do not know which log stores them. An agent that *implements* a log, such as one
//! replicated over several servers, needs more. It has to truncate its log, read parts of it, keep a few bytes beside
//! it (a term, a vote), and know exactly what is on the disk. It sends [`Write`]s and [`Read`]s. The host carries
//! them out in order, combines waiting writes into one disk access, and answers with [`Stored`](super::Input::Stored)
//! and [`Found`](super::Input::Found).
//!
//! **Guarantees.**
//! - Writes become durable in order. `Stored { upto }` covers every write up to that number. After a crash, the disk
//!   holds a prefix of the writes that includes all confirmed ones.
//! - A read sees all writes before it, durable or not.
//! - After a failure, nothing more is written until the agent is created again.

use std::fmt;

use bytes::Bytes;

use super::Index;

/// The longest record that a log on disk accepts, in bytes.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The number of a write. The writes of an agent are counted from 1, anew after each start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The number of the write after this one.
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

/// A term: at most one server leads in each (Raft, section 5.1). A log of one server stays in term 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {
    /// The term after this one.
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

/// One row of a log's snapshot: a key, and its value or the removal of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key. Scans return rows in the order of their keys.
    pub key: Bytes,
    /// The value; `None` removes the row.
    pub value: Option<Bytes>,
}

/// The last entry that the rows cover. A log can continue from there without the entries before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The index of the last entry that the rows cover.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// Further data of the agent that belongs to the rows, such as members and sessions.
    pub meta: Bytes,
}

/// A write to the disk. Each write becomes durable as a whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Replaces the bytes that are kept beside the log. The disk holds several copies, so that damage to one of them
    /// loses nothing.
    State {
        /// The new bytes, a few dozen.
        state: Bytes,
    },
    /// Appends an entry. Its index has to be one more than that of the last entry.
    Append {
        /// The entry to append.
        entry: Entry,
    },
    /// Removes this entry and all after it.
    Truncate {
        /// The first entry to remove.
        from: Index,
    },
    /// Changes rows and records which entries they now cover, in one atomic step.
    Apply {
        /// The last entry that the rows cover after this write.
        applied: Applied,
        /// The rows that change, each key once.
        rows: Vec<Row>,
    },
    /// Stores one part of a snapshot from another server, until [`Write::Install`]. Part 0 discards the parts of an
    /// earlier snapshot.
    Receive {
        /// The number of the part, counted from 0.
        part: u64,
        /// The rows of this part, all with values.
        rows: Vec<Row>,
    },
    /// Replaces all rows by those of the received snapshot, and removes the whole log. The log continues after
    /// `applied`.
    Install {
        /// The last entry that the snapshot covers.
        applied: Applied,
    },
    /// Allows the disk to delete entries up to this one, which the rows cover. It may keep some of them.
    Compact {
        /// The last entry that may be deleted.
        upto: Index,
    },
}

/// A scan over a range of the agent's stored rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeScan {
    /// Returned with the answer.
    pub token: u64,
    /// The lower end of the range, included.
    pub from: Bytes,
    /// The upper end of the range, excluded.
    pub until: Bytes,
    /// Whether the rows come in descending order of their keys.
    pub backwards: bool,
    /// The most rows in the answer.
    pub rows_max: usize,
    /// The most bytes in the answer. One row comes in any case, if the range has any.
    pub bytes_max: usize,
}

impl RangeScan {
    /// The answer to this scan, given all rows of its range in its order. For hosts.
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
    /// The rows, all with values, in the order of the scan.
    pub rows: Vec<Row>,
    /// Whether the range may hold more rows. This can be true even if the answer had room left. To get the others,
    /// start a new scan after the last row.
    pub more: bool,
}

/// A read from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// Scans a range of the rows, which reflect all writes before. The answer is [`Found::Looked`].
    Look(RangeScan),
    /// Reads consecutive entries. The answer is [`Found::Entries`].
    Entries {
        /// The first entry.
        from: Index,
        /// The last entry.
        upto: Index,
        /// The most bytes in the answer's records. One entry comes in any case, if there is any.
        bytes_max: usize,
    },
    /// Reads one part of a snapshot of all rows. Later parts show the rows as they were when part 0 was read,
    /// whatever has changed since. Part 0 ends an earlier reading with the same token. The answer is [`Found::Rows`].
    Rows {
        /// Identifies the reading; several can be open at the same time.
        token: u64,
        /// The number of the part. Parts are read in order, from 0.
        part: u64,
        /// The most bytes in the part's rows. One row comes in any case, if there is any.
        bytes_max: usize,
    },
    /// Ends the reading of a snapshot. There is no answer.
    EndRows {
        /// The token of the reading.
        token: u64,
    },
}

/// The result of a [`Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The rows of a range scan.
    Looked(RangeRows),
    /// Consecutive entries. There are fewer than requested if the answer has no room for more, or if the next entry
    /// is damaged or missing. There are none if the first one is damaged or missing.
    Entries {
        /// The first entry requested.
        from: Index,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// One part of a snapshot.
    Rows {
        /// The token of the reading.
        token: u64,
        /// The number of the part.
        part: u64,
        /// The last entry that the snapshot covers.
        applied: Applied,
        /// The rows, ascending by their keys.
        rows: Vec<Row>,
        /// Whether this is the last part.
        last: bool,
    },
}

/// The contents of the disk when its agent is created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The bytes kept beside the log ([`Write::State`]); `None` if there never were any.
    pub state: Option<Bytes>,
    /// Whether there were such bytes and they cannot be read any more.
    pub state_lost: bool,
    /// The last entry that the rows cover.
    pub applied: Applied,
    /// The first entry that the log still holds; one more than the last entry if it holds none.
    pub first: Index,
    /// The last entry, even if it is damaged. If the log holds none, this is the last entry that the rows cover.
    pub last: Index,
    /// The terms of the entries: each pair gives a term and the first entry in it, ascending. The first pair is that
    /// of the first entry.
    pub terms: Vec<(Index, Term)>,
    /// Damaged entries: the first and the last of each stretch, ascending.
    pub damaged: Vec<(Index, Index)>,
    /// Whether some part of the disk is damaged and its former contents are unknown.
    pub suspect: bool,
}
