//! A log in segments: preallocated files in one folder, created one after the other and written from front to back.
//!
//! A segment is only started once everything in those before it is durable, so only the last one can end in an
//! unfinished write. Its file gets its final name once its header is on the disk. A torn end is never overwritten in
//! place: the file is shortened, and then extended with zeros.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use ovid_agent::{Entry, Index};

use super::files::{Files, Folder};
use super::frames::Frames;
use super::item::{self, DELIMITER, Decoded, Header, Item, ItemKind};
use super::map::{Map, Place};
use super::replay::{Fault, Replay, Tail};

/// A log that is open for writing.
#[derive(Debug)]
pub(super) struct Segments<F: Files> {
    files: F,
    /// From the oldest to the current one.
    all: VecDeque<Segment<F::File>>,
    map: Map,
    seq: u64,
    installs: u64,
    version: u64,
    state: Vec<u8>,
    suspect: bool,
    /// Whether a newer state than this one may have been lost.
    unsure: bool,
    /// Items that are not written to the file of the last segment yet.
    buffer: Vec<u8>,
    /// Whether that file may have contents that are not durable.
    unsynced: bool,
    /// The lengths of new segments.
    sizes: Sizes,
}

/// The lengths of new segments, in bytes. A short log takes little space, and a long one has few files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// The length of the first one.
    pub(super) first: u64,
    /// Each is twice as long as the one before, up to this length.
    pub(super) most: u64,
}

#[derive(Debug)]
struct Segment<H> {
    number: u64,
    file: H,
    /// How many bytes are written.
    used: u64,
    /// The length of the file.
    len: u64,
    /// Up to which offset its blocks have been written, be it with zeros.
    blocks_written: u64,
}

/// What was found when the log was opened.
#[derive(Debug, Default)]
pub(super) struct OpenReport {
    /// Whether there was no log at all.
    pub(super) new: bool,
    /// How many bytes of an unfinished write were cut off.
    pub(super) torn_bytes: u64,
    /// The damage in the log.
    pub(super) faults: Vec<Fault>,
}

/// A failed file operation.
#[derive(Debug)]
pub(super) struct FileError {
    pub(super) doing: &'static str,
    pub(super) name: String,
    pub(super) source: io::Error,
}

impl<F: Files> Segments<F> {
    /// Opens the log, creating it if needed. An unfinished write at its end is cut off, durably; damaged bytes stay
    /// where they are.
    pub(super) fn open(files: F, sizes: Sizes) -> Result<(Self, OpenReport), FileError> {
        let names = files.list().map_err(file_error("list the files of", "the folder"))?;
        if names.iter().any(|name| name == UNFINISHED) {
            files.remove(UNFINISHED).map_err(file_error("remove", UNFINISHED))?;
        }
        let (mut log, report, tail) = Self::replay_all(files, &names, sizes, F::open)?;
        log.repair_end(tail)?;
        Ok((log, report))
    }

    /// Reads all segments. The end of the log is left as it is.
    fn replay_all(
        files: F,
        names: &[String],
        sizes: Sizes,
        open: impl Fn(&F, &str) -> io::Result<F::File>,
    ) -> Result<(Self, OpenReport, Tail), FileError> {
        let mut replay = Replay::default();
        let mut all = VecDeque::new();
        for number in numbers(names) {
            let name = name_of(number);
            let file = open(&files, &name).map_err(file_error("open", &name))?;
            let len = files.len(&file).map_err(file_error("measure", &name))?;
            let used =
                replay_segment(&files, &file, number, &mut replay).map_err(file_error("read", &name))?;
            all.push_back(Segment { number, file, used, len, blocks_written: used });
        }
        let tail = replay.finish();
        let report = OpenReport {
            new: all.is_empty(),
            torn_bytes: if let Tail::Torn(bytes) = tail { bytes } else { 0 },
            faults: std::mem::take(&mut replay.faults),
        };
        let Replay { map, seq, installs, version, state, suspect, state_unsure: unsure, .. } = replay;
        let version = version.max(NO_STATE);
        let (buffer, unsynced) = (Vec::new(), false);
        let log =
            Self { files, all, map, seq, installs, version, state, suspect, unsure, buffer, unsynced, sizes };
        Ok((log, report, tail))
    }

    /// Prepares the end of the log for new items.
    fn repair_end(&mut self, tail: Tail) -> Result<(), FileError> {
        let Some(last) = self.all.back_mut() else { return self.begin_segment(false, 0) };
        let name = name_of(last.number);
        if let Tail::Torn(_) = tail {
            self.files.set_len(&last.file, last.used).map_err(file_error("cut the torn end off", &name))?;
        }
        // After a crash of the process alone, the bytes just read may be in the system's memory only. They are made
        // durable before anything relies on them.
        self.files.sync(&last.file).map_err(file_error("sync", &name))?;
        self.files.sync_folder().map_err(file_error("sync", "the folder"))?;
        if let Tail::Damaged = tail {
            return self.begin_segment(false, 0);
        }
        if let Tail::Torn(_) = tail {
            self.files.preallocate(&last.file, last.len).map_err(file_error("make room in", &name))?;
        }
        Ok(())
    }

    /// The entries of the log.
    pub(super) fn map(&self) -> &Map {
        &self.map
    }

    /// How many snapshots have been installed.
    pub(super) fn installs(&self) -> u64 {
        self.installs
    }

    /// The version of the state beside the log, and the state.
    pub(super) fn state(&self) -> (u64, &[u8]) {
        (self.version, &self.state)
    }

    /// Whether entries may be lost without it being known which.
    pub(super) fn is_suspect(&self) -> bool {
        self.suspect
    }

    /// Whether a newer state than this one may have been lost.
    pub(super) fn is_unsure(&self) -> bool {
        self.unsure
    }

    /// Marks the log as suspect, durably, until it is truncated or restarted.
    pub(super) fn mark_suspect(&mut self) -> Result<(), FileError> {
        if std::mem::replace(&mut self.suspect, true) { Ok(()) } else { self.begin_segment(false, 0) }
    }

    /// Marks the state as unsure, durably, until a new one is written.
    pub(super) fn mark_state_unsure(&mut self) -> Result<(), FileError> {
        if std::mem::replace(&mut self.unsure, true) { Ok(()) } else { self.begin_segment(false, 0) }
    }

    /// Appends an entry, which has to have the next index.
    pub(super) fn append(&mut self, entry: &Entry) -> Result<(), FileError> {
        debug_assert_eq!(entry.index, self.map.next());
        let place = self.put(ItemKind::Entry { term: entry.term, record: &entry.record })?;
        self.map.append(entry.term, place);
        Ok(())
    }

    /// Removes this entry and those behind it.
    pub(super) fn truncate(&mut self, from: Index) -> Result<(), FileError> {
        self.put(ItemKind::Truncate { from })?;
        self.map.truncate(from);
        self.suspect = false;
        Ok(())
    }

    /// Writes a new state.
    pub(super) fn write_state(&mut self, version: u64, state: &[u8]) -> Result<(), FileError> {
        self.put(ItemKind::State { version, state })?;
        (self.version, self.unsure) = (version, false);
        self.state = state.to_vec();
        Ok(())
    }

    /// Removes the whole log. It continues with the entry `next`, behind the `installs`-th snapshot. Durable when
    /// this returns.
    pub(super) fn restart(&mut self, next: Index, installs: u64, suspect: bool) -> Result<(), FileError> {
        self.write_out()?;
        self.map.restart(next);
        (self.installs, self.suspect) = (installs, suspect);
        self.begin_segment(true, 0)?;
        while self.all.len() > 1 {
            self.remove_first()?;
        }
        self.files.sync_folder().map_err(file_error("sync", "the folder"))
    }

    /// Allows the entries up to this one to be removed. Only whole segments are removed.
    pub(super) fn compact(&mut self, upto: Index) -> Result<(), FileError> {
        let mut removed = false;
        while let Some(second) = self.all.get(1) {
            let first = self.map.first_from(second.number);
            if first.0 > upto.0 + 1 {
                break;
            }
            // The last segment may hold the truncation that made the entries of the first one obsolete. It has to be
            // durable before they go.
            self.sync()?;
            self.remove_first()?;
            self.map.forget_before(first);
            removed = true;
        }
        if removed {
            self.files.sync_folder().map_err(file_error("sync", "the folder"))?;
        }
        Ok(())
    }

    /// How many bytes [`Self::compact`] would remove.
    pub(super) fn compactable_bytes(&self, upto: Index) -> u64 {
        let pairs = self.all.iter().zip(self.all.iter().skip(1));
        let removed = pairs.take_while(|(_, next)| self.map.first_from(next.number).0 <= upto.0 + 1);
        removed.map(|(segment, _)| segment.len).sum()
    }

    /// Treats the entries before this one as removed: the rows cover them, and not all of them can be read.
    pub(super) fn forget_before(&mut self, first: Index) {
        self.map.forget_before(first);
    }

    /// Returns once everything is durable.
    pub(super) fn sync(&mut self) -> Result<(), FileError> {
        self.write_out()?;
        if self.unsynced
            && let Some(last) = self.all.back()
        {
            self.files.sync(&last.file).map_err(file_error("sync", &name_of(last.number)))?;
            self.unsynced = false;
        }
        Ok(())
    }

    /// Consecutive entries from `from` up to `upto`, of at most this many bytes in all, but at least one if it is
    /// there.
    pub(super) fn read(
        &mut self,
        from: Index,
        upto: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, FileError> {
        // Only items in the file can be read, durable or not.
        self.write_out()?;
        let mut entries = Vec::new();
        let mut room = bytes_max;
        let mut next = from;
        // Some lost entries could be read, but may be outdated ones.
        let upto = self.map.next_damage(from).map_or(upto, |(first, _)| upto.min(Index(first.0 - 1)));
        while next <= upto && next < self.map.next() && next >= self.map.first() {
            let Some((place, end)) = self.map.find(next) else { break };
            let end = end.min(Index(upto.0 + 1));
            let before = entries.len();
            let full = self.read_run(place, next, end, &mut room, &mut entries)?;
            next = Index(next.0 + (entries.len() - before) as u64);
            if full || next < end {
                break;
            }
        }
        Ok(entries)
    }

    /// Reads the entries from `next` to before `end`, which follow one another behind `place`. Returns whether
    /// another one did not fit.
    fn read_run(
        &self,
        place: Place,
        mut next: Index,
        end: Index,
        room: &mut usize,
        entries: &mut Vec<Entry>,
    ) -> Result<bool, FileError> {
        let Some(segment) = self.all.iter().find(|segment| segment.number == place.segment) else {
            return Ok(false);
        };
        let name = name_of(segment.number);
        let mut frames = Frames::new(place.at_byte, segment.used, READ_BYTES);
        let mut plain = Vec::new();
        while next < end {
            let Some((_, stuffed)) =
                frames.next(&self.files, &segment.file).map_err(file_error("read", &name))?
            else {
                break;
            };
            let Decoded::Item(Item { next: index, kind, .. }) = item::decode(stuffed, &mut plain) else {
                break;
            };
            let ItemKind::Entry { term, record } = kind else { continue };
            if index > next {
                break;
            }
            if index < next {
                continue;
            }
            let cost = record.len() + ENTRY_BYTES;
            if cost > *room && !entries.is_empty() {
                return Ok(true);
            }
            *room = room.saturating_sub(cost);
            entries.push(Entry { index, term, record: Bytes::copy_from_slice(record) });
            next = Index(next.0 + 1);
        }
        Ok(*room == 0)
    }

    /// Appends an item, and returns its place.
    fn put(&mut self, kind: ItemKind<'_>) -> Result<Place, FileError> {
        let mut mark = self.buffer.len();
        self.encode(kind);
        let last = self.last();
        if last.used + self.buffer.len() as u64 > last.len {
            let bytes = self.buffer.len() - mark + NUMBERS_GROW_BYTES;
            self.buffer.truncate(mark);
            self.seq -= 1;
            self.begin_segment(false, bytes as u64)?;
            mark = 0;
            self.encode(kind);
        }
        let last = self.last();
        let place = Place { segment: last.number, at_byte: last.used + mark as u64 };
        if self.buffer.len() > BUFFER_BYTES_MAX {
            self.write_out()?;
        }
        Ok(place)
    }

    fn last(&self) -> &Segment<F::File> {
        self.all.back().expect("an open log has one")
    }

    fn encode(&mut self, kind: ItemKind<'_>) {
        self.seq += 1;
        item::encode(&Item { seq: self.seq, next: self.map.next(), kind }, &mut self.buffer);
    }

    /// Writes the buffered items to the file.
    fn write_out(&mut self) -> Result<(), FileError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let last = self.all.back_mut().expect("an open log has one");
        let end = last.used + self.buffer.len() as u64;
        if end > last.blocks_written {
            // A file system records each block that is written for the first time, which makes a sync slow. So blocks
            // are filled with zeros far ahead, and the next syncs are fast. Long writes would only become longer by
            // this.
            let short = (self.buffer.len() as u64) < AHEAD_BYTES / 8;
            let ahead = if short { AHEAD_BYTES.min(last.len / 4) } else { 0 };
            last.blocks_written = (end + ahead).min(last.len);
            let bytes = usize::try_from(last.blocks_written - last.used).expect("a part of a segment");
            self.buffer.resize(bytes, DELIMITER);
        }
        let failed = file_error("write to", &name_of(last.number));
        self.files.write_at(&last.file, &self.buffer, last.used).map_err(failed)?;
        last.used = end;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        self.unsynced = true;
        Ok(())
    }

    /// Starts the next segment, with room for at least `bytes`, after making everything before it durable.
    fn begin_segment(&mut self, restart: bool, bytes: u64) -> Result<(), FileError> {
        self.sync()?;
        let number = self.all.back().map_or(1, |last| last.number + 1);
        let doubled = self.all.back().map_or(self.sizes.first, |last| last.len.saturating_mul(2));
        let mut header = Vec::new();
        let (suspect, installs, version) = (self.suspect, self.installs, self.version);
        let unsure = self.unsure;
        let header_is = Header { number, restart, suspect, unsure, installs, version, state: &self.state };
        let (seq, next) = (self.seq + 1, self.map.next());
        item::encode(&Item { seq, next, kind: ItemKind::Segment(header_is) }, &mut header);
        let len = doubled.min(self.sizes.most).max(header.len() as u64 + bytes);
        let file = self.make_file(number, &header, len).inspect_err(|_| {
            // On a full disk this file may hold the last free space, and nobody would look for it here.
            let _ = self.files.remove(UNFINISHED);
        })?;
        self.seq = seq;
        self.map.require_point();
        let used = header.len() as u64;
        self.all.push_back(Segment { number, file, used, len, blocks_written: used });
        Ok(())
    }

    /// Creates the file of a segment, durably.
    fn make_file(&self, number: u64, header: &[u8], len: u64) -> Result<F::File, FileError> {
        let name = name_of(number);
        let file = self.files.create(UNFINISHED).map_err(file_error("create", &name))?;
        self.files.preallocate(&file, len).map_err(file_error("make room for", &name))?;
        self.files.write_at(&file, header, 0).map_err(file_error("write to", &name))?;
        self.files.sync(&file).map_err(file_error("sync", &name))?;
        self.files.rename(UNFINISHED, &name).map_err(file_error("create", &name))?;
        self.files.sync_folder().map_err(file_error("sync", "the folder"))?;
        Ok(file)
    }

    fn remove_first(&mut self) -> Result<(), FileError> {
        let Some(first) = self.all.pop_front() else { return Ok(()) };
        let name = name_of(first.number);
        self.files.remove(&name).map_err(file_error("remove", &name))
    }
}

impl Segments<Folder> {
    /// Opens a log that is only read. Nothing on the disk changes as long as nothing is written.
    pub(super) fn open_to_read(folder: &Folder) -> Result<Self, FileError> {
        let names = folder.list().map_err(file_error("list the files of", "the folder"))?;
        let sizes = Sizes { first: 0, most: 0 };
        let (log, ..) = Self::replay_all(folder.clone(), &names, sizes, Folder::open_to_read)?;
        Ok(log)
    }
}

/// Reads a whole segment into `replay`. Returns how many of its bytes are in use, without an unfinished write at the
/// end.
pub(super) fn replay_segment<F: Files>(
    files: &F,
    file: &F::File,
    number: u64,
    replay: &mut Replay,
) -> io::Result<u64> {
    replay.begin(number);
    let mut used = 0;
    let mut frames = Frames::new(0, files.len(file)?, SCAN_BYTES);
    while let Some((at_byte, stuffed)) = frames.next(files, file)? {
        if replay.read_frame(at_byte, stuffed) {
            // The delimiter behind a frame belongs to it.
            used = at_byte + stuffed.len() as u64 + 1;
        }
    }
    Ok(used)
}

/// The numbers of all segments, ascending.
pub(super) fn numbers(names: &[String]) -> Vec<u64> {
    let number = |name: &String| {
        let digits = name.strip_suffix(SUFFIX)?;
        digits.parse().ok().filter(|&number| name_of(number) == *name)
    };
    let mut numbers: Vec<u64> = names.iter().filter_map(number).collect();
    numbers.sort_unstable();
    numbers
}

/// The file name of a segment.
pub(super) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

fn file_error(doing: &'static str, name: &str) -> impl FnOnce(io::Error) -> FileError + use<> {
    let name = name.to_owned();
    move |source| FileError { doing, name, source }
}

const SUFFIX: &str = ".segment";
/// The version of the state while none has been written.
pub(super) const NO_STATE: u64 = 1;
/// The name of a segment that is not complete yet.
const UNFINISHED: &str = "unfinished";
/// How many bytes are buffered before they are written.
const BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How far ahead a segment is filled with zeros.
const AHEAD_BYTES: u64 = 1024 * 1024;
/// How much is read at a time when a whole segment is read.
const SCAN_BYTES: usize = 1024 * 1024;
const READ_BYTES: usize = 64 * 1024;
/// The overhead of an entry that counts towards the size of an answer. It limits the number of empty records.
const ENTRY_BYTES: usize = 16;
/// By how many bytes an item may grow in the next segment, where its sequence number is greater.
const NUMBERS_GROW_BYTES: usize = 8;
