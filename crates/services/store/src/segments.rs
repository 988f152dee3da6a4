//! A segmented log: preallocated files in one folder, created in sequence and written sequentially. They
//! contain *items*: entries, truncation markers, hard states (Raft's term and vote) and segment headers.
//!
//! A new segment is started only when all earlier segments are durable, so only the last segment can end in a
//! torn write. A segment's file gets its final name once its header is durable. A torn tail is never
//! overwritten in place. Instead, the file is truncated and then extended with zeros.

pub(super) mod durable;
mod end;
mod failed_sync;
mod sizes;

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use ovid_agent::{Entry, Index};

use self::durable::{Durable, Recorded};
pub(super) use self::end::{End, ZEROS_BETWEEN_ITEMS};
pub(super) use self::sizes::Sizes;
use super::files::{Files, Folder};
use super::frames::Frames;
use super::item::{self, DELIMITER, Decoded, Header, Item, ItemKind};
use super::replay::{Fault, Replay, Tail};
use super::sparse_index::{Location, SparseIndex};

/// A log that is open for writing.
#[derive(Debug)]
pub(super) struct Segments<F: Files> {
    files: F,
    /// The segments, oldest first.
    all: VecDeque<Segment<F::File>>,
    map: SparseIndex,
    seq: u64,
    installs: u64,
    version: u64,
    state: Vec<u8>,
    suspect: bool,
    /// Whether a hard state newer than `state` may have been lost.
    unsure: bool,
    /// Encoded items that have not been written to the last segment yet.
    buffer: Vec<u8>,
    sizes: Sizes,
    durable: Durable<F::File>,
}

#[derive(Debug)]
struct Segment<H> {
    number: u64,
    file: H,
    /// The number of bytes written.
    used: u64,
    /// The number of bytes that are durable.
    synced: u64,
    /// The length of the file.
    len: u64,
    /// The offset up to which the file's blocks have been written, with data or with zeros.
    blocks_written: u64,
}

/// What was found while opening a log.
#[derive(Debug, Default)]
pub(super) struct OpenReport {
    /// Whether the log did not exist before.
    pub(super) new: bool,
    /// The number of bytes of a torn write that were truncated.
    pub(super) torn_bytes: u64,
    /// The damage in the log.
    pub(super) faults: Vec<Fault>,
    /// If there is damage after the recorded durable end, the first entry after that end. A power loss
    /// leaves such damage when it stores the pages of an unsynced write out of order.
    pub(super) unsynced_from: Option<Index>,
}

/// A failed file operation.
#[derive(Debug)]
pub(super) struct FileError {
    pub(super) doing: &'static str,
    pub(super) name: String,
    pub(super) source: io::Error,
}

impl<F: Files> Segments<F> {
    /// Opens the log, creating it if needed. A torn write at the end is durably truncated. Damaged bytes are
    /// left in place.
    pub(super) fn open(files: F, sizes: Sizes) -> Result<(Self, OpenReport), FileError> {
        let names = files.list().map_err(file_error("list the files of", "the folder"))?;
        if names.iter().any(|name| name == UNFINISHED) {
            files.remove(UNFINISHED).map_err(file_error("remove", UNFINISHED))?;
        }
        let (mut log, report, tail) = Self::replay_all(files, &names, sizes, F::open)?;
        if tail == Tail::Damaged {
            log.mark_unreported_loss()?;
        }
        log.repair_end(tail)?;
        log.record_durable_end()?;
        Ok((log, report))
    }

    /// Replays all segments without repairing the end of the log.
    fn replay_all(
        files: F,
        names: &[String],
        sizes: Sizes,
        open: impl Fn(&F, &str) -> io::Result<F::File>,
    ) -> Result<(Self, OpenReport, Tail), FileError> {
        let durable = durable::recorded(&files, &open).map_err(file_error("read", durable::NAME))?;
        let durable_end = if let Recorded::At(end) = durable { Some(end) } else { None };
        let mut replay = Replay::default();
        replay.durable_end = durable_end;
        let mut all = VecDeque::new();
        for number in numbers(names) {
            let name = name_of(number);
            let file = open(&files, &name).map_err(file_error("open", &name))?;
            let len = files.len(&file).map_err(file_error("get the size of", &name))?;
            let used =
                replay_segment(&files, &file, number, &mut replay).map_err(file_error("read", &name))?;
            all.push_back(Segment { number, file, used, synced: used, len, blocks_written: used });
        }
        let (segment, used, len) = all.back().map_or((0, 0, 0), |last| (last.number, last.used, last.len));
        let tail = End { segment, len }.finish(&mut replay, used, End::recorded(names), durable);
        let report = OpenReport {
            new: all.is_empty(),
            torn_bytes: if let Tail::Torn(bytes) = tail { bytes } else { 0 },
            unsynced_from: replay.unsynced_from().filter(|_| names.iter().all(|name| name != UNREPORTED)),
            faults: std::mem::take(&mut replay.faults),
        };
        let Replay { map, seq, installs, version, state, suspect, state_unsure: unsure, .. } = replay;
        let version = version.max(NO_STATE);
        let (buffer, durable) = (Vec::new(), Durable::CLOSED);
        let log =
            Self { files, all, map, seq, installs, version, state, suspect, unsure, buffer, sizes, durable };
        Ok((log, report, tail))
    }

    /// Prepares the end of the log for new items.
    fn repair_end(&mut self, tail: Tail) -> Result<(), FileError> {
        let Some(last) = self.all.back_mut() else { return self.begin_segment(false, 0) };
        let name = name_of(last.number);
        // If the process crashed but the machine did not, the bytes just read may still be only in the page
        // cache. Make them durable before anything relies on them.
        last.sync_again(&self.files)?;
        self.files.sync_folder().map_err(file_error("sync", "the folder"))?;
        match tail {
            Tail::Damaged => return self.begin_segment(false, 0),
            Tail::Torn(_) => {
                End { segment: last.number, len: last.used }.record(&self.files)?;
                self.files
                    .set_len(&last.file, last.used)
                    .map_err(file_error("truncate the torn tail of", &name))?;
                self.files.sync(&last.file).map_err(file_error("sync", &name))?;
                self.files
                    .preallocate(&last.file, last.len)
                    .map_err(file_error("allocate space in", &name))?;
                self.files.sync(&last.file).map_err(file_error("sync", &name))?;
            }
            Tail::Intact => {}
        }
        End { segment: last.number, len: last.len }.record(&self.files)
    }

    /// Durably notes that an unreplicated log may have lost its end. Call this before the repair, after which
    /// the log no longer shows whether the loss is new.
    pub(super) fn mark_unreported_loss(&self) -> Result<(), FileError> {
        if self.version > NO_STATE {
            return Ok(());
        }
        self.files.create(UNREPORTED).map_err(file_error("create", UNREPORTED))?;
        self.files.sync_folder().map_err(file_error("sync", "the folder"))
    }

    /// Returns the sparse index, which maps the log's entries to their locations.
    pub(super) fn map(&self) -> &SparseIndex {
        &self.map
    }

    /// The name and the open file of each segment.
    pub(super) fn files(&self) -> impl Iterator<Item = (String, &F::File)> {
        self.all.iter().map(|segment| (name_of(segment.number), &segment.file))
    }

    /// Returns the number of snapshots installed so far.
    pub(super) fn installs(&self) -> u64 {
        self.installs
    }

    /// Returns the hard state's version and contents.
    pub(super) fn state(&self) -> (u64, &[u8]) {
        (self.version, &self.state)
    }

    /// Whether entries with unknown indexes may have been lost. Such a log is called suspect.
    pub(super) fn is_suspect(&self) -> bool {
        self.suspect
    }

    /// Whether a hard state newer than the current one may have been lost.
    pub(super) fn is_unsure(&self) -> bool {
        self.unsure
    }

    /// Durably marks the log as suspect. The mark stays until the log is truncated or reset by `restart`.
    pub(super) fn mark_suspect(&mut self) -> Result<(), FileError> {
        if std::mem::replace(&mut self.suspect, true) { Ok(()) } else { self.begin_segment(false, 0) }
    }

    /// Durably marks the hard state as possibly stale. The mark stays until a new state is written.
    pub(super) fn mark_state_unsure(&mut self) -> Result<(), FileError> {
        if std::mem::replace(&mut self.unsure, true) { Ok(()) } else { self.begin_segment(false, 0) }
    }

    /// Appends an entry, which must have the next index.
    pub(super) fn append(&mut self, entry: &Entry) -> Result<(), FileError> {
        assert_eq!(entry.index, self.map.next());
        let location = self.put(ItemKind::Entry { term: entry.term, record: &entry.record })?;
        self.map.append(entry.term, location);
        Ok(())
    }

    /// Removes the entry `from` and all later entries.
    pub(super) fn truncate(&mut self, from: Index) -> Result<(), FileError> {
        self.put(ItemKind::Truncate { from })?;
        self.map.truncate(from);
        self.suspect = false;
        Ok(())
    }

    /// Writes a new hard state.
    pub(super) fn write_state(&mut self, version: u64, state: &[u8]) -> Result<(), FileError> {
        self.put(ItemKind::State { version, state })?;
        (self.version, self.unsure) = (version, false);
        self.state = state.to_vec();
        Ok(())
    }

    /// Durably discards the whole log after a snapshot has been installed. The log continues at index `next`,
    /// and its count of installed snapshots becomes `installs`.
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

    /// Removes the segments that contain only entries up to `upto`.
    pub(super) fn compact(&mut self, upto: Index) -> Result<(), FileError> {
        let mut removed = false;
        while let Some(second) = self.all.get(1) {
            let first = self.map.first_from(second.number);
            if first.0 > upto.0 + 1 {
                break;
            }
            // The last segment may hold the truncation that made the first segment's entries obsolete. That
            // truncation must be durable before they are deleted.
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

    /// Returns the number of bytes that [`Self::compact`] would free.
    pub(super) fn compactable_bytes(&self, upto: Index) -> u64 {
        let pairs = self.all.iter().zip(self.all.iter().skip(1));
        let removed = pairs.take_while(|(_, next)| self.map.first_from(next.number).0 <= upto.0 + 1);
        removed.map(|(segment, _)| segment.len).sum()
    }

    /// Treats the entries before `first` as compacted. Used when some of them are unreadable but the snapshot
    /// covers them.
    pub(super) fn forget_before(&mut self, first: Index) {
        self.map.forget_before(first);
    }

    /// Makes all writes durable.
    pub(super) fn sync(&mut self) -> Result<(), FileError> {
        self.write_out()?;
        let Some(last) = self.all.back_mut().filter(|last| last.synced < last.used) else { return Ok(()) };
        last.sync(&self.files)?;
        self.record_durable_end()
    }

    /// Makes the record of the durable end itself survive a power loss.
    pub(super) fn secure_end(&mut self) -> Result<(), FileError> {
        self.durable.sync(&self.files)
    }

    fn record_durable_end(&mut self) -> Result<(), FileError> {
        let end = End { segment: self.last().number, len: self.last().synced };
        self.durable.record(&self.files, end)
    }

    /// Reads consecutive entries in `from..=upto`, up to `bytes_max` bytes. Returns at least one entry if
    /// `from` is readable.
    pub(super) fn read(
        &mut self,
        from: Index,
        upto: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, FileError> {
        // Reads go to the file, so flush the buffer first. No sync is needed.
        self.write_out()?;
        let mut entries = Vec::new();
        let mut room = bytes_max;
        let mut next = from;
        // Stop at the first lost entry. Its bytes may be readable, but they could be stale.
        let upto = self.map.next_damage(from).map_or(upto, |(first, _)| upto.min(Index(first.0 - 1)));
        while next <= upto && next < self.map.next() && next >= self.map.first() {
            let Some((location, end)) = self.map.find(next) else { break };
            let end = end.min(Index(upto.0 + 1));
            let before = entries.len();
            let full = self.read_run(location, next, end, &mut room, &mut entries)?;
            next = Index(next.0 + (entries.len() - before) as u64);
            if full || next < end {
                break;
            }
        }
        Ok(entries)
    }

    /// Reads the entries `next..end`, which are stored consecutively after `location`. Returns whether the
    /// size limit was reached.
    fn read_run(
        &self,
        location: Location,
        mut next: Index,
        end: Index,
        room: &mut usize,
        entries: &mut Vec<Entry>,
    ) -> Result<bool, FileError> {
        let Some(segment) = self.all.iter().find(|segment| segment.number == location.segment) else {
            return Ok(false);
        };
        let name = name_of(segment.number);
        let mut frames = Frames::new(location.at_byte, segment.used, READ_BYTES);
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
            let cost = record.len() + ENTRY_OVERHEAD_BYTES;
            if cost > *room && !entries.is_empty() {
                return Ok(true);
            }
            *room = room.saturating_sub(cost);
            entries.push(Entry { index, term, record: Bytes::copy_from_slice(record) });
            next = Index(next.0 + 1);
        }
        Ok(*room == 0)
    }

    /// Appends an item, and returns its location.
    fn put(&mut self, kind: ItemKind<'_>) -> Result<Location, FileError> {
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
        let location = Location { segment: last.number, at_byte: last.used + mark as u64 };
        if self.buffer.len() > BUFFER_BYTES_MAX {
            self.write_out()?;
        }
        Ok(location)
    }

    fn last(&self) -> &Segment<F::File> {
        self.all.back().expect("an open log has a segment")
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
        let last = self.all.back_mut().expect("an open log has a segment");
        let end = last.used + self.buffer.len() as u64;
        if end > last.blocks_written {
            // The first write to a block also updates file system metadata, which slows the sync. So fill the
            // blocks far ahead with zeros now, which makes the following syncs fast. A large write skips
            // this, because the zeros would only make it larger.
            let short = (self.buffer.len() as u64) < ZERO_AHEAD_BYTES / 8;
            let ahead = if short { ZERO_AHEAD_BYTES.min(last.len / 4) } else { 0 };
            last.blocks_written = (end + ahead).min(last.len);
            let bytes =
                usize::try_from(last.blocks_written - last.used).expect("bounded by the segment size");
            self.buffer.resize(bytes, DELIMITER);
        }
        let failed = file_error("write to", &name_of(last.number));
        self.files.write_at(&last.file, &self.buffer, last.used).map_err(failed)?;
        last.used = end;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        Ok(())
    }

    /// Syncs the log and starts the next segment, with room for at least `bytes`.
    fn begin_segment(&mut self, restart: bool, bytes: u64) -> Result<(), FileError> {
        self.sync()?;
        let number = self.all.back().map_or(1, |last| last.number + 1);
        let mut header = Vec::new();
        let (suspect, installs, version) = (self.suspect, self.installs, self.version);
        let unsure = self.unsure;
        let fields = Header { number, restart, suspect, unsure, installs, version, state: &self.state };
        let (seq, next) = (self.seq + 1, self.map.next());
        item::encode(&Item { seq, next, kind: ItemKind::Segment(fields) }, &mut header);
        let len = self.next_segment_bytes().max(header.len() as u64 + bytes);
        let file = self.create_file(number, &header, len).inspect_err(|_| {
            // On a full disk, the unfinished file may use up the last free space, and an operator would not
            // think to delete it.
            let _ = self.files.remove(UNFINISHED);
        })?;
        self.seq = seq;
        self.map.require_point();
        let used = header.len() as u64;
        self.all.push_back(Segment { number, file, used, synced: used, len, blocks_written: used });
        End { segment: number, len }.record(&self.files)
    }

    /// Durably creates a segment file.
    fn create_file(&self, number: u64, header: &[u8], len: u64) -> Result<F::File, FileError> {
        let name = name_of(number);
        let file = self.files.create(UNFINISHED).map_err(file_error("create", &name))?;
        self.files.preallocate(&file, len).map_err(file_error("allocate space for", &name))?;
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
    /// Opens a log for reading, without changing anything on disk. The caller must not write to it.
    pub(super) fn open_to_read(folder: &Folder) -> Result<Self, FileError> {
        let names = folder.list().map_err(file_error("list the files of", "the folder"))?;
        let sizes = Sizes { first: 0, max: 0 };
        let (log, ..) = Self::replay_all(folder.clone(), &names, sizes, Folder::open_to_read)?;
        Ok(log)
    }
}

/// Feeds a whole segment to `replay`. Returns the number of bytes in use, excluding a torn write at the end.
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
        if replay.read_frame(at_byte, stuffed)? {
            // The closing delimiter belongs to the frame.
            used = at_byte + stuffed.len() as u64 + 1;
        }
    }
    Ok(used)
}

/// Returns the numbers of the segment files among `names`, in ascending order.
pub(super) fn numbers(names: &[String]) -> Vec<u64> {
    let number = |name: &String| {
        let digits = name.strip_suffix(SUFFIX)?;
        digits.parse().ok().filter(|&number| name_of(number) == *name)
    };
    let mut numbers: Vec<u64> = names.iter().filter_map(number).collect();
    numbers.sort_unstable();
    numbers
}

/// Returns the file name of a segment.
pub(super) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

fn file_error(doing: &'static str, name: &str) -> impl FnOnce(io::Error) -> FileError + use<> {
    let name = name.to_owned();
    move |source| FileError { doing, name, source }
}

const SUFFIX: &str = ".segment";
/// The hard state's version while no state has been written yet.
pub(super) const NO_STATE: u64 = 1;
/// An empty file that exists from the discovery of a lost end until the loss has its notice.
pub(super) const UNREPORTED: &str = "unreported";
/// The temporary name of a segment that is being created.
const UNFINISHED: &str = "unfinished";
/// The buffer size above which items are written to the file.
const BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How far ahead of the write position a segment is filled with zeros.
const ZERO_AHEAD_BYTES: u64 = 1024 * 1024;
/// The read size for scanning a whole segment.
const SCAN_BYTES: usize = 1024 * 1024;
const READ_BYTES: usize = 64 * 1024;
/// The per-entry overhead that counts towards the size of a read. It bounds the number of empty records
/// returned.
const ENTRY_OVERHEAD_BYTES: usize = 16;
/// The number of bytes by which an item may grow when it is re-encoded with a higher sequence number in the
/// next segment.
const NUMBERS_GROW_BYTES: usize = 8;
