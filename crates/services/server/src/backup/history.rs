//! The names of backup objects, and the state of a history as derived from a listing of its objects.
//!
//! A history is a gapless sequence of backed-up log entries. It consists of chunks of entries, snapshots of
//! the rows (the service's key-value pairs), and a `head` object that says how recent the history is.

use std::fmt;

use super::Bucket;
use super::objects::{self, Head};

/// A wall-clock time, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    /// Later than any real time.
    pub const END: Self = Self(u64::MAX);

    /// The milliseconds since `earlier`, saturating at 0.
    pub(crate) fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match i64::try_from(self.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()) {
            Some(time) => write!(f, "{time:.3}"),
            None => f.write_str("end"),
        }
    }
}

/// Identifies a history. It is also the name of the history's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryId {
    /// Counts the histories of a log, starting at 1.
    pub number: u64,
    /// The identity of the log that wrote the history.
    pub(super) identity: u64,
}

/// An object that holds consecutive log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Chunk {
    pub(super) first: u64,
    pub(super) last: u64,
    /// The commit time of the last entry.
    pub(super) at: Moment,
    pub(super) bytes: u64,
}

/// A snapshot of the rows after applying all entries up to `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Snapshot {
    pub(super) index: u64,
    /// Distinguishes snapshots with the same index, so that their parts are never mixed.
    pub(super) nonce: u64,
    pub(super) parts: u64,
    /// The earliest time that can be restored from this snapshot.
    pub(super) at: Moment,
}

/// An object that holds some rows of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    /// The index and the nonce of its snapshot.
    pub(super) of: (u64, u64),
    pub(super) number: u64,
    pub(super) bytes: u64,
}

impl Snapshot {
    pub(super) fn key(&self) -> (u64, u64) {
        (self.index, self.nonce)
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.number, self.identity)
    }
}

impl HistoryId {
    /// Lists all histories of a log, oldest first.
    pub(super) fn all(bucket: &Bucket) -> anyhow::Result<Vec<Self>> {
        let parse = |name: &String| {
            let (number, identity) = name.split_once('-')?;
            let id = Self { number: number.parse().ok()?, identity: u64::from_str_radix(identity, 16).ok()? };
            (id.to_string() == *name).then_some(id)
        };
        let mut all: Vec<Self> = bucket.folders()?.iter().filter_map(parse).collect();
        all.sort();
        Ok(all)
    }

    pub(super) fn chunk(self, chunk: &Chunk) -> String {
        format!("{self}/entries/{:020}-{}-{}", chunk.last, chunk.first, chunk.at.0)
    }

    pub(super) fn snapshot(self, Snapshot { index, nonce, parts, at }: &Snapshot) -> String {
        format!("{self}/snapshots/{index:020}-{nonce}-{parts}-{}", at.0)
    }

    pub(super) fn part(self, (index, nonce): (u64, u64), number: u64) -> String {
        format!("{self}/rows/{index:020}-{nonce}-{number}")
    }

    pub(super) fn head(self) -> String {
        format!("{self}/head")
    }

    /// Lists the chunks whose last index is in `from..before`.
    pub(super) fn chunks(
        self,
        bucket: &Bucket,
        from: Option<u64>,
        before: Option<u64>,
    ) -> anyhow::Result<Vec<Chunk>> {
        let name = |index: u64| format!("{index:020}");
        bucket.list(&format!("{self}/entries"), (from.map(name), before.map(name)), |name, bytes| {
            let [last, first, at] = numbers(name)?;
            (1..=last).contains(&first).then_some(Chunk { first, last, at: Moment(at), bytes })
        })
    }
}

/// The objects of one history. Each list is sorted in ascending order.
#[derive(Debug)]
pub struct History {
    #[doc(hidden)]
    pub id: HistoryId,
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) parts: Vec<Part>,
    /// Chunks may overlap: an upload can succeed after its server has given up on it or lost leadership.
    pub(super) chunks: Vec<Chunk>,
    head: Head,
}

impl History {
    /// Lists all histories of a log, oldest first.
    #[doc(hidden)]
    pub fn all(bucket: &Bucket) -> anyhow::Result<Vec<Self>> {
        HistoryId::all(bucket)?.into_iter().map(|id| Self::list(bucket, id, false)).collect()
    }

    /// Lists one history. If `recent` is set, skips the chunks before the newest snapshot, which can be
    /// numerous.
    pub(super) fn list(bucket: &Bucket, id: HistoryId, recent: bool) -> anyhow::Result<Self> {
        // An upload writes the kinds of object in a fixed order. List them in the reverse order, so that a
        // concurrent upload does not look like a gap.
        let head = objects::decode(&id.head(), bucket.get(&id.head())?).unwrap_or_default();
        let snapshots = bucket.list(&format!("{id}/snapshots"), (None, None), |name, _| {
            numbers(name).map(|[index, nonce, parts, at]| Snapshot { index, nonce, parts, at: Moment(at) })
        })?;
        let parts = bucket.list(&format!("{id}/rows"), (None, None), |name, bytes| {
            numbers(name).map(|[index, nonce, number]| Part { of: (index, nonce), number, bytes })
        })?;
        let from = snapshots.last().filter(|_| recent).map(|snapshot| snapshot.index);
        Ok(Self { id, chunks: id.chunks(bucket, from, None)?, snapshots, parts, head })
    }

    /// The earliest restorable time, or `None` until the first snapshot is complete.
    #[doc(hidden)]
    pub fn from(&self) -> Option<Moment> {
        self.snapshots.iter().map(|snapshot| snapshot.at).min()
    }

    /// The latest time up to which the history has all entries.
    #[doc(hidden)]
    pub fn until(&self) -> Moment {
        // Ignore a head that lags behind the entries: a deposed leader may have written it.
        let head = (self.head.index == self.last()).then_some(Moment(self.head.unix_ms));
        let snapshot = self.snapshots.last().map(|snapshot| snapshot.at);
        let chunk = self.chunks.iter().max_by_key(|chunk| chunk.last).map(|chunk| chunk.at);
        head.max(snapshot).max(chunk).unwrap_or_default()
    }

    /// The index of the last uploaded entry.
    #[doc(hidden)]
    pub fn last(&self) -> u64 {
        let snapshot = self.snapshots.last().map(|snapshot| snapshot.index);
        self.chunks.iter().map(|chunk| chunk.last).chain(snapshot).fold(self.head.index, u64::max)
    }

    #[doc(hidden)]
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes).chain(self.parts.iter().map(|part| part.bytes)).sum()
    }

    /// Whether a missing object makes some point in time unrestorable.
    #[doc(hidden)]
    pub fn has_gaps(&self) -> bool {
        self.snapshots.first().is_some_and(|first| self.last_contiguous(first.index) < self.last())
            || !self.snapshots.iter().all(|snapshot| self.has_parts(snapshot))
    }

    pub(super) fn parts_of(&self, snapshot: &Snapshot) -> &[Part] {
        let rest = &self.parts[self.parts.partition_point(|part| part.of < snapshot.key())..];
        &rest[..rest.partition_point(|part| part.of == snapshot.key())]
    }

    pub(super) fn has_parts(&self, snapshot: &Snapshot) -> bool {
        self.parts_of(snapshot).iter().map(|part| part.number).eq(0..snapshot.parts)
    }

    /// The chunks that follow the entry `index` without a gap.
    pub(super) fn chunks_after(&self, mut index: u64) -> impl Iterator<Item = &Chunk> {
        self.chunks.iter().filter(move |chunk| {
            let follows = (chunk.first - 1..chunk.last).contains(&index);
            if follows {
                index = chunk.last;
            }
            follows
        })
    }

    /// The last index that can be reached from `index` without a gap.
    pub(super) fn last_contiguous(&self, index: u64) -> u64 {
        self.chunks_after(index).fold(index, |_, chunk| chunk.last)
    }
}

fn numbers<const COUNT: usize>(name: &str) -> Option<[u64; COUNT]> {
    name.split('-').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}
