//! The writes that a server has, their order, and the songs that result from them.
//!
//! A write is **tentative** until the primary commits it. Committed writes come first, in the order that the primary
//! chose, which never changes. Tentative writes follow in the order of their accept stamps. So a write that arrives
//! late may belong between others. The server then *rolls back* its tentative writes, and carries them out again in
//! their new order.
//!
//! A write comes after all writes that its client has made or seen, in both orders. It has a greater stamp than they, and
//! the primary commits them first.

use std::collections::BTreeMap;
use std::fmt;

use ovid_agent::text::listed;
use serde::{Deserialize, Serialize};

/// When a write was accepted, on the logical clock of the server that accepted it. This clock is ahead of every write
/// that the server or the client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The time on the logical clock.
    pub time: u64,
    /// The server that accepted the write. It decides between writes of the same time.
    pub server: u32,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Write {
    /// Its accept stamp, which no other write has.
    pub stamp: Stamp,
    /// The writes that its client had made or seen.
    pub after: Version,
    /// What it does.
    pub change: Change,
}

/// What a write does.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// A song has this URL from now on, or is deleted.
    Set { song: String, url: Option<String> },
    /// The server that accepted this write has joined.
    Create,
    /// The server that accepted this write leaves. If it was the primary, `heir` is the next one.
    Retire { heir: Option<u32> },
}

/// A version vector: a set of writes that contains, with each write of a server, all earlier ones of that server. So
/// it only needs the time of each server's latest write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version(BTreeMap<u32, u64>);

impl Version {
    /// Adds a write, and with it all earlier ones of the same server.
    pub fn add(&mut self, stamp: Stamp) {
        let time = self.0.entry(stamp.server).or_default();
        *time = stamp.time.max(*time);
    }

    /// Whether it contains a write.
    pub fn has(&self, stamp: Stamp) -> bool {
        self.0.get(&stamp.server).is_some_and(|&time| time >= stamp.time)
    }

    /// Whether it contains any write of this server.
    pub fn knows(&self, server: u32) -> bool {
        self.0.contains_key(&server)
    }

    /// Whether it contains all writes of `other`.
    pub fn has_all(&self, other: &Self) -> bool {
        other.0.iter().all(|(&server, &time)| self.has(Stamp { time, server }))
    }

    /// Adds all writes of `other`.
    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(&server, &time)| self.add(Stamp { time, server }));
    }

    /// The time of the latest write.
    fn latest(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }
}

impl fmt::Display for Version {
    /// Each server with the time of its latest write.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&listed(self.0.iter().map(|(server, time)| format!("{server}: {time}"))))
    }
}

/// The last write to each song: its stamp, and the URL unless it deleted the song.
pub type Songs = BTreeMap<String, (Stamp, Option<String>)>;

/// How much of the log a server has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Progress {
    /// The number of its committed writes.
    pub committed: usize,
    /// All writes that it has, committed or not.
    pub version: Version,
}

/// Writes that another server lacks.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Missing {
    /// How many committed writes come before these.
    pub after: usize,
    /// Committed writes, in their order.
    pub committed: Vec<Write>,
    /// Tentative writes, in the order of their stamps.
    pub tentative: Vec<Write>,
}

/// One message has at most this many writes. The others follow in the next ones.
const WRITES_MAX: usize = 100;

/// All writes that a server has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Writes {
    committed: Vec<Write>,
    tentative: BTreeMap<Stamp, Write>,
    version: Version,
    /// The server that commits: 0, and then the heir of each primary that has retired.
    primary: u32,
    /// The songs after all committed writes.
    committed_songs: Songs,
    /// The songs after all writes.
    songs: Songs,
}

impl Writes {
    /// Accepts a new write at `server`. It comes after all others, so nothing has to be rolled back.
    pub fn accept(&mut self, server: u32, after: Version, change: Change) -> Stamp {
        let time = self.version.latest().max(after.latest()).saturating_add(1);
        let stamp = Stamp { time, server };
        let write = Write { stamp, after, change };
        apply(&mut self.songs, &write);
        self.version.add(stamp);
        self.tentative.insert(stamp, write);
        stamp
    }

    /// Adds writes from another server. [`redo`](Self::redo) has to follow.
    pub fn learn(&mut self, missing: Missing) {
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

    /// Commits the tentative writes that `may` names, in the order of their stamps. A write has to wait if one that
    /// comes before it is not here, or waits as well. The writes of one server also stay in order, as version vectors
    /// demand.
    pub fn commit_all(&mut self, may: impl Fn(&Write) -> bool) {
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

    /// Makes a write the next one in the committed order.
    pub fn commit(&mut self, write: Write) {
        self.tentative.remove(&write.stamp);
        self.version.add(write.stamp);
        apply(&mut self.committed_songs, &write);
        if let Change::Retire { heir: Some(heir) } = write.change {
            self.primary = heir;
        }
        self.committed.push(write);
    }

    /// Rolls back the tentative writes, and carries them out again in the order of their stamps.
    pub fn redo(&mut self) {
        self.songs = self.committed_songs.clone();
        for write in self.tentative.values() {
            apply(&mut self.songs, write);
        }
    }

    /// What a server with this progress lacks, or `None`.
    pub fn missing(&self, theirs: &Progress) -> Option<Missing> {
        let committed: Vec<Write> =
            self.committed.iter().skip(theirs.committed).take(WRITES_MAX).cloned().collect();
        let tentative = self.tentative.values().filter(|write| !theirs.version.has(write.stamp));
        let tentative: Vec<Write> = tentative.take(WRITES_MAX - committed.len()).cloned().collect();
        let nothing = committed.is_empty() && tentative.is_empty();
        (!nothing).then_some(Missing { after: theirs.committed, committed, tentative })
    }

    /// How much of the log this is.
    pub fn progress(&self) -> Progress {
        Progress { committed: self.committed.len(), version: self.version.clone() }
    }

    /// All writes that are here, committed or not.
    pub fn version(&self) -> &Version {
        &self.version
    }

    /// The server that commits, as far as this one knows. Only the primary itself is always right about it: it knows
    /// all that was committed before, since its predecessor committed nothing after naming it.
    pub fn primary(&self) -> u32 {
        self.primary
    }

    /// Whether a server has retired.
    pub fn has_retired(&self, server: u32) -> bool {
        let mut all = self.committed.iter().chain(self.tentative.values());
        all.any(|write| write.stamp.server == server && matches!(write.change, Change::Retire { .. }))
    }

    /// The committed writes, in their order.
    pub fn committed(&self) -> &[Write] {
        &self.committed
    }

    /// The tentative writes, in the order of their stamps.
    pub fn tentative(&self) -> impl Iterator<Item = &Write> {
        self.tentative.values()
    }

    /// The songs after all writes.
    pub fn songs(&self) -> &Songs {
        &self.songs
    }
}

fn apply(songs: &mut Songs, write: &Write) {
    if let Change::Set { song, url } = &write.change {
        songs.insert(song.clone(), (write.stamp, url.clone()));
    }
}
