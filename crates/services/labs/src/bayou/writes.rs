//! A server's write log and the playlist that results from it.
//!
//! A write is **tentative** until the primary commits it. Committed writes come first, in the order the
//! primary chose, which never changes. Tentative writes follow in accept-stamp order, so a write that arrives
//! late may belong before others. The server then *rolls back* its tentative writes and replays them in the
//! new order.
//!
//! In both the tentative and the committed order, a write follows its dependencies (the writes that its
//! client had issued or read). It gets a greater stamp than they have, and the primary commits them first.

use std::collections::BTreeMap;
use std::fmt;

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::listed;
use serde::{Deserialize, Serialize};

/// An accept stamp: the logical time at which a server accepted a write. It is greater than the stamp of
/// every write that was then known to that server or to the writing client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The time on the logical clock.
    pub time: u64,
    /// The server that accepted the write. Breaks ties between equal times.
    pub server: u32,
}

/// An entry in the write log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Write {
    /// The accept stamp, which identifies the write.
    pub stamp: Stamp,
    /// The write's dependencies: the writes that its client had issued or read.
    pub after: Version,
    /// The effect of the write.
    pub change: Change,
}

/// The effect of a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Sets a song's URL, or deletes the song if `url` is `None`.
    Set { song: String, url: Option<String> },
    /// A creation write: the accepting server has joined.
    Create,
    /// A retirement write: the accepting server is leaving. If it was the primary, `heir` is the next
    /// primary.
    Retire { heir: Option<u32> },
}

/// A version vector: the time of each server's latest write. It represents the set that contains those writes
/// and all earlier writes of the same servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version(SortedMap<u32, u64>);

impl Version {
    /// Adds a write, and implicitly all earlier writes of the same server.
    pub fn add(&mut self, stamp: Stamp) {
        let time = self.0.entry(stamp.server).or_default();
        *time = stamp.time.max(*time);
    }

    /// Whether the vector covers a write.
    pub(crate) fn has(&self, stamp: Stamp) -> bool {
        self.0.get(&stamp.server).is_some_and(|&time| time >= stamp.time)
    }

    /// Whether the vector covers any write of `server`.
    pub fn knows(&self, server: u32) -> bool {
        self.0.contains_key(&server)
    }

    /// Whether the vector dominates `other`.
    pub(crate) fn has_all(&self, other: &Self) -> bool {
        other.0.iter().all(|(&server, &time)| self.has(Stamp { time, server }))
    }

    /// Adds all writes of `other`.
    pub(crate) fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(&server, &time)| self.add(Stamp { time, server }));
    }

    /// The time of the latest write.
    fn latest(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&listed(self.0.iter().map(|(server, time)| format!("{server}: {time}"))))
    }
}

/// The last write to each song: the write's stamp, and the URL that it set (`None` for a deletion).
pub(crate) type Songs = BTreeMap<String, (Stamp, Option<String>)>;

/// A summary of a server's write log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Progress {
    /// The number of committed writes.
    pub committed: usize,
    /// The version vector of all writes, committed or tentative.
    pub version: Version,
}

/// Writes that another server lacks.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Missing {
    /// The position in the commit order at which the `committed` list starts.
    pub after: usize,
    /// Committed writes, in commit order.
    pub committed: Vec<Write>,
    /// Tentative writes, in stamp order.
    pub tentative: Vec<Write>,
}

/// The maximum number of writes per message. Further writes are sent in later anti-entropy rounds.
const WRITES_MAX: usize = 100;

/// A server's write log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Writes {
    committed: Vec<Write>,
    tentative: SortedMap<Stamp, Write>,
    version: Version,
    /// The current primary: server 0 at first, then the successor named by each retiring primary.
    primary: u32,
    /// The playlist after applying the committed writes.
    committed_songs: Songs,
    /// The playlist after applying all writes.
    songs: Songs,
}

impl Writes {
    /// Accepts a new write at `server`. The write is ordered last, so no rollback is needed.
    pub(crate) fn accept(&mut self, server: u32, after: Version, change: Change) -> Stamp {
        let time = self.version.latest().max(after.latest()).saturating_add(1);
        let stamp = Stamp { time, server };
        let write = Write { stamp, after, change };
        apply(&mut self.songs, &write);
        self.version.add(stamp);
        self.tentative.insert(stamp, write);
        stamp
    }

    /// Adds writes from another server. The caller must then call [`redo`](Self::redo).
    pub(crate) fn learn(&mut self, missing: Missing) {
        if missing.after > self.committed.len() {
            return; // There is a gap. The other server will send what is missing.
        }
        let known = self.committed.len() - missing.after;
        for write in missing.committed.into_iter().skip(known) {
            self.commit(write);
        }
        for write in missing.tentative {
            if !self.version.has(write.stamp) {
                self.version.add(write.stamp);
                self.tentative.insert(write.stamp, write);
            }
        }
    }

    /// Commits the tentative writes that satisfy `may`, in stamp order. A write stays tentative if one of its
    /// dependencies is missing or uncommitted. It also stays tentative if an earlier write of the same server
    /// is uncommitted, because version vectors require each server's writes to be committed in order.
    pub(crate) fn commit_all(&mut self, may: impl Fn(&Write) -> bool) {
        let mut waiting: Vec<Stamp> = Vec::new();
        for write in self.tentative.values().cloned().collect::<Vec<_>>() {
            let comes_after =
                |earlier: &Stamp| earlier.server == write.stamp.server || write.after.has(*earlier);
            if may(&write) && self.version.has_all(&write.after) && !waiting.iter().any(comes_after) {
                self.commit(write);
            } else {
                waiting.push(write.stamp);
            }
        }
        self.redo();
    }

    /// Appends a write to the committed order.
    pub(crate) fn commit(&mut self, write: Write) {
        self.tentative.remove(&write.stamp);
        self.version.add(write.stamp);
        apply(&mut self.committed_songs, &write);
        if let Change::Retire { heir: Some(heir) } = write.change {
            self.primary = heir;
        }
        self.committed.push(write);
    }

    /// Rolls back the tentative writes and replays them in stamp order.
    pub(crate) fn redo(&mut self) {
        self.songs = self.committed_songs.clone();
        for write in self.tentative.values() {
            apply(&mut self.songs, write);
        }
    }

    /// Returns the writes that a server with progress `theirs` lacks, or `None` if it is up to date.
    pub(crate) fn missing(&self, theirs: &Progress) -> Option<Missing> {
        let committed: Vec<Write> =
            self.committed.iter().skip(theirs.committed).take(WRITES_MAX).cloned().collect();
        let tentative = self.tentative.values().filter(|write| !theirs.version.has(write.stamp));
        let tentative: Vec<Write> = tentative.take(WRITES_MAX - committed.len()).cloned().collect();
        let nothing = committed.is_empty() && tentative.is_empty();
        (!nothing).then_some(Missing { after: theirs.committed, committed, tentative })
    }

    /// Summarizes this log for anti-entropy.
    pub(crate) fn progress(&self) -> Progress {
        Progress { committed: self.committed.len(), version: self.version.clone() }
    }

    /// The version vector of all writes, committed or tentative.
    pub(crate) fn version(&self) -> &Version {
        &self.version
    }

    /// The primary as known to this server. If that is another server, the answer may be out of date. If it
    /// is this server, the answer is always right, and this server has all earlier commits, because the
    /// previous primary committed nothing after naming its successor.
    pub(crate) fn primary(&self) -> u32 {
        self.primary
    }

    /// Whether a server has retired.
    pub(crate) fn has_retired(&self, server: u32) -> bool {
        let mut all = self.committed.iter().chain(self.tentative.values());
        all.any(|write| write.stamp.server == server && matches!(write.change, Change::Retire { .. }))
    }

    /// The committed writes, in commit order.
    pub(crate) fn committed(&self) -> &[Write] {
        &self.committed
    }

    /// The tentative writes, in stamp order.
    pub(crate) fn tentative(&self) -> impl Iterator<Item = &Write> {
        self.tentative.values()
    }

    /// The playlist after applying all writes.
    pub(crate) fn songs(&self) -> &Songs {
        &self.songs
    }
}

fn apply(songs: &mut Songs, write: &Write) {
    if let Change::Set { song, url } = &write.change {
        songs.insert(song.clone(), (write.stamp, url.clone()));
    }
}
