//! Read-only inspection of a store's contents and damage. A store is the folder that holds one log: its
//! entries in segment files, its hard state (Raft's term and vote), and its snapshot.

use std::io;
use std::path::Path;

use serde::Serialize;

use super::copy_on_write::CopyOnWriteFile;
use super::files::{Files, Folder};
use super::replay::{Fault, Replay, Tail};
use super::segments::durable::Recorded;
use super::segments::{End, NO_STATE, durable, name_of, numbers, replay_segment};
use super::{rows, slots};

/// The contents of a store's folder.
#[derive(Clone, Debug, Serialize)]
pub struct Inspection {
    /// Whether a server is using the store. If so, the log may end in the middle of a write, and the snapshot
    /// is not read.
    pub in_use: bool,
    /// The index of the first entry in the log.
    pub first: u64,
    /// The index of the last entry, or `first - 1` if the log is empty.
    pub last: u64,
    /// The terms of the entries.
    pub terms: Vec<TermRun>,
    /// The segments, from the oldest to the newest.
    pub segments: Vec<SegmentView>,
    /// The number of snapshots installed from other servers.
    pub installs: u64,
    /// The hard state: Raft's term and vote.
    pub state: StateView,
    /// The rows of the snapshot, or `None` if they are absent, damaged or in use.
    pub rows: Option<RowsView>,
    /// The size of a torn write at the end of the log. This is not damage, and the next start truncates it.
    pub torn_bytes: u64,
    /// The inclusive index ranges of lost entries.
    pub damaged: Vec<(u64, u64)>,
    /// Whether further entries, with unknown indexes, may have been lost.
    pub suspect: bool,
    /// A description of each fault, with its location.
    pub faults: Vec<String>,
}

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct TermRun {
    /// The index of the first entry.
    pub from: u64,
    /// The term.
    pub term: u64,
}

/// One segment.
#[derive(Clone, Debug, Serialize)]
pub struct SegmentView {
    /// The name of its file.
    pub file: String,
    /// The index of the segment's first entry that is still part of the log, or `None` if it has none.
    pub first: Option<u64>,
    /// The index of the last such entry.
    pub last: Option<u64>,
    /// The number of bytes written.
    pub used_bytes: u64,
    /// The length of the file.
    pub allocated_bytes: u64,
}

/// The hard state in the log, and its backup copies.
#[derive(Clone, Debug, Serialize)]
pub struct StateView {
    /// The version of the hard state. Version 1 is the initial, empty state.
    pub version: u64,
    /// The state's length in bytes.
    pub bytes: u64,
    /// How the two backup copies (slots) in the state file compare with the log.
    pub slots: [SlotView; 2],
}

/// How the copy in a slot compares with the state in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SlotView {
    /// The same version.
    Same,
    /// An older version.
    Older,
    /// A newer version, which the log has lost.
    Newer,
    /// The slot cannot be read.
    Unreadable,
}

/// A summary of a store's snapshot rows.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct RowsView {
    /// The index of the last entry that has been applied to the rows.
    pub applied: u64,
    /// The term of that entry.
    pub term: u64,
    /// The number of rows.
    pub count: u64,
    /// The total size of their keys and values.
    pub bytes: u64,
}

impl Inspection {
    /// Inspects a store's folder. This reads all of its contents.
    pub fn of(path: &Path) -> io::Result<Self> {
        let (folder, in_use) = Folder::open_to_inspect(path)?;
        let names = folder.list()?;
        let mut replay = Replay::default();
        let mut seen = Vec::new();
        for number in numbers(&names) {
            let file = folder.open_to_read(&name_of(number))?;
            let used = replay_segment(&folder, &file, number, &mut replay)?;
            seen.push((number, used, folder.len(&file)?));
        }
        let (segment, used, len) = seen.last().copied().unwrap_or_default();
        // A running server may have changed its last segment since the folder was listed.
        let durable =
            if in_use { Recorded::Nothing } else { durable::recorded(&folder, Folder::open_to_read)? };
        let tail = End { segment, len }.finish(
            &mut replay,
            used,
            End::recorded(&names).filter(|_| !in_use),
            durable,
        );
        let state = state_of(&folder, &names, &replay)?;
        let mut faults: Vec<String> = replay.faults.iter().map(Fault::to_string).collect();
        let has_rows = names.iter().any(|name| name == rows::NAME) && !in_use;
        let rows = if has_rows { inspect_rows(&folder, &mut faults)? } else { None };
        let mut inspection = Self {
            in_use,
            first: replay.map.first().0,
            last: replay.map.next().0 - 1,
            terms: replay
                .map
                .terms()
                .iter()
                .map(|(from, term)| TermRun { from: from.0, term: term.0 })
                .collect(),
            segments: segment_views(&replay, &seen),
            installs: replay.installs,
            state,
            rows: rows.as_ref().map(|rows| RowsView {
                applied: rows.progress.applied.index.0,
                term: rows.progress.applied.term.0,
                count: rows.rows,
                bytes: rows.bytes,
            }),
            torn_bytes: if let Tail::Torn(bytes) = tail { bytes } else { 0 },
            damaged: replay.map.damaged().iter().map(|(first, last)| (first.0, last.0)).collect(),
            suspect: replay.suspect,
            faults,
        };
        let installed = rows.is_some_and(|rows| rows.progress.installs > replay.installs);
        inspection.compare(seen.is_empty(), installed);
        Ok(inspection)
    }

    /// Whether anything is currently lost or damaged. Damage that has been repaired appears only in
    /// [`Self::faults`].
    pub fn is_damaged(&self) -> bool {
        !self.damaged.is_empty() || self.suspect || self.state_is_unsure() || self.rows_are_unsure()
    }

    /// Whether a copy of the hard state is unreadable or contradicts the log.
    pub fn state_is_unsure(&self) -> bool {
        !self.in_use
            && self.state.slots.iter().any(|slot| matches!(slot, SlotView::Unreadable | SlotView::Newer))
    }

    /// Whether the rows are unreadable, or do not cover all entries that compaction has deleted from the log.
    pub fn rows_are_unsure(&self) -> bool {
        let applied = self.rows.map_or(0, |rows| rows.applied);
        !self.in_use
            && (self.first > applied + 1 || self.faults.iter().any(|fault| fault.starts_with(ROWS_FAULT)))
    }

    /// Cross-checks the log, the rows and the slots.
    fn compare(&mut self, empty: bool, installed: bool) {
        let applied = self.rows.map_or(0, |rows| rows.applied);
        let Self { first, last, in_use, .. } = *self;
        if in_use {
            return;
        }
        if empty {
            self.faults.push(
                "there is no segment file: either this is not the folder of a log, or the log has lost all its segments".to_owned(),
            );
            self.suspect = true;
        } else if !installed && first > applied + 1 {
            self.faults
                .push(format!("the log begins with entry {first}, but the rows end at entry {applied}"));
        } else if !installed && last < applied {
            self.faults
                .push(format!("the log ends with entry {last}, but the rows extend to entry {applied}"));
            self.suspect = true;
        }
        for (position, slot) in self.state.slots.iter().enumerate() {
            let what = match slot {
                SlotView::Unreadable => "is unreadable",
                SlotView::Newer => "is newer than the log",
                SlotView::Same | SlotView::Older => continue,
            };
            self.faults.push(format!("slot {position} of the file {} {what}", slots::NAME));
        }
    }
}

fn segment_views(replay: &Replay, seen: &[(u64, u64, u64)]) -> Vec<SegmentView> {
    let view = |&(number, used_bytes, allocated_bytes): &(u64, u64, u64)| {
        let first = replay.map.first_from(number).max(replay.map.first()).0;
        let after = replay.map.first_from(number + 1).0;
        let entries = (first < after).then_some((first, after - 1));
        SegmentView {
            file: name_of(number),
            first: entries.map(|(first, _)| first),
            last: entries.map(|(_, last)| last),
            used_bytes,
            allocated_bytes,
        }
    };
    seen.iter().map(view).collect()
}

fn state_of(folder: &Folder, names: &[String], replay: &Replay) -> io::Result<StateView> {
    let version = replay.version.max(NO_STATE);
    let mut pair = [None, None];
    if names.iter().any(|name| name == slots::NAME) {
        let file = folder.open_to_read(slots::NAME)?;
        pair = slots::read(folder, &file).map_err(|error| error.source)?;
    }
    let slots = pair.map(|slot| match slot {
        None => SlotView::Unreadable,
        Some((theirs, _)) if theirs > version => SlotView::Newer,
        Some((theirs, _)) if theirs < version => SlotView::Older,
        Some(_) => SlotView::Same,
    });
    Ok(StateView { version, bytes: replay.state.len() as u64, slots })
}

fn inspect_rows(folder: &Folder, faults: &mut Vec<String>) -> io::Result<Option<rows::Summary>> {
    match rows::summarize(CopyOnWriteFile::open(folder, rows::NAME)?) {
        Ok(summary) => Ok(Some(summary)),
        Err(error) => {
            faults.push(format!("{ROWS_FAULT}: {error}"));
            Ok(None)
        }
    }
}

/// The prefix of a fault that concerns the rows.
const ROWS_FAULT: &str = "the rows cannot be read";

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::Bytes;
    use ovid_agent::{Applied, Entry, Index, Row, Term, Write};

    use super::*;
    use crate::LogStore;

    fn folder() -> tempfile::TempDir {
        let folder = tempfile::tempdir().expect("a scratch folder");
        let mut store = LogStore::open(folder.path()).expect("a new store").store;
        for index in 1..=10 {
            let record = Bytes::from(format!("record {index}"));
            let entry = Entry { index: Index(index), term: Term(1 + index / 6), record };
            store.write(&Write::Append { entry }).expect("written");
        }
        store.write(&Write::State { state: Bytes::from_static(b"vote") }).expect("written");
        let applied = Applied { index: Index(4), term: Term(1), meta: Bytes::new() };
        let rows = vec![Row { key: Bytes::from_static(b"key"), value: Some(Bytes::from_static(b"value")) }];
        store.write(&Write::Apply { applied, rows }).expect("written");
        store.sync().expect("synced");
        folder
    }

    /// Returns the name and contents of every file in the folder.
    fn contents(folder: &Path) -> Vec<(String, Vec<u8>)> {
        let folder = Folder::open_to_inspect(folder).expect("a folder").0;
        let mut names = folder.list().expect("a list");
        names.sort();
        let bytes = |name: &String| {
            let file = folder.open_to_read(name).expect("a file");
            let mut bytes = vec![0; usize::try_from(folder.len(&file).expect("a length")).expect("short")];
            folder.read_at(&file, &mut bytes, 0).expect("read");
            bytes
        };
        names.iter().map(|name| (name.clone(), bytes(name))).collect()
    }

    #[test]
    fn inspection_reports_everything_and_changes_nothing() {
        let folder = folder();
        let before = contents(folder.path());
        let seen = Inspection::of(folder.path()).expect("inspected");
        assert!(!seen.is_damaged() && seen.faults.is_empty() && !seen.in_use, "{seen:?}");
        assert_eq!((seen.first, seen.last, seen.terms.len(), seen.segments.len()), (1, 10, 2, 1));
        assert_eq!(seen.state.slots, [SlotView::Same, SlotView::Older]);
        let rows = seen.rows.expect("there are some");
        assert_eq!((rows.applied, rows.count, rows.bytes), (4, 1, 8));
        assert!(contents(folder.path()) == before);
    }

    #[test]
    fn a_store_in_use_is_inspected_without_its_rows() {
        let folder = folder();
        let store = LogStore::open(folder.path()).expect("opened").store;
        let seen = Inspection::of(folder.path()).expect("inspected");
        assert!(seen.in_use && seen.rows.is_none() && !seen.is_damaged(), "{seen:?}");
        drop(store);
        assert!(!Inspection::of(folder.path()).expect("inspected").in_use);
    }

    #[test]
    fn damage_is_found_wherever_it_is() {
        let change = |name: &str, change: &dyn Fn(&mut Vec<u8>)| {
            let folder = folder();
            let path = folder.path().join(name);
            let mut bytes = fs::read(&path).expect("a file");
            change(&mut bytes);
            fs::write(&path, bytes).expect("written");
            Inspection::of(folder.path()).expect("inspected")
        };
        let flip = |what: &'static [u8]| {
            move |bytes: &mut Vec<u8>| {
                let position = bytes.windows(what.len()).position(|part| part == what).expect("it is there");
                bytes[position] ^= 1;
            }
        };
        let seen = change("0000000001.segment", &flip(b"record 3"));
        assert!(seen.is_damaged() && seen.damaged == [(3, 3)] && !seen.suspect, "{seen:?}");
        let seen = change("state", &flip(b"vote"));
        assert!(seen.is_damaged() && seen.state_is_unsure() && seen.damaged.is_empty(), "{seen:?}");
        let seen = change("rows.redb", &flip(b"value"));
        assert!(seen.is_damaged() && seen.rows_are_unsure() && seen.rows.is_none(), "{seen:?}");
    }

    #[test]
    fn a_missing_folder_is_an_error_and_an_empty_one_holds_no_log() {
        let folder = tempfile::tempdir().expect("a scratch folder");
        assert!(Inspection::of(&folder.path().join("nowhere")).is_err());
        let seen = Inspection::of(folder.path()).expect("inspected");
        assert!(
            seen.is_damaged() && seen.faults.iter().any(|fault| fault.contains("no segment")),
            "{seen:?}"
        );
    }
}
