//! The changes that a power failure can lose.
//!
//! The model is a file system that journals only metadata, in order, as ext4 does. A sync makes the changes
//! durable that preceded its start. Of a file's later writes, the seed keeps the first few, and may tear the
//! next one at a sector boundary. Pages that were changed through a [`mapped`] region survive independently.
//! A rename is durable after any sync or any later change to a folder. Creating, deleting and shortening a
//! file are durable at once. The pages of a sync that has [`failed`] are not written by a later one.
//!
//! **Invariant.** A power failure leaves only states that Linux could leave. Where the model is not exact,
//! more survives than Linux promises.

mod failed;
mod mapped;

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use self::failed::Unwritten;
use self::mapped::Durable;
pub(super) use self::mapped::PAGE;
use super::snapshot::Relocation;
use super::snapshot::files::Copier;
use crate::host::sys::{self, path_of};
use crate::shared::random::Random;

/// The changes that a host has not made durable. Like an operating system, it outlives the host's programs.
pub struct PageCache {
    pub(super) unsynced: Unsynced,
    pub(super) random: Random,
    /// Translates a real path.
    pub(super) shown: Rc<dyn Fn(&Path) -> PathBuf>,
}

#[derive(Default)]
pub(super) struct Unsynced {
    /// In the order of their first changes, which unlike inode numbers is the same in every run.
    logs: Vec<UndoLog>,
    rename: Option<Rename>,
    /// The number of syncs that have started. A change records it, and a later sync covers the change.
    syncs: u64,
}

/// A sync in progress.
#[derive(Clone, Copy, Default)]
pub(super) struct Barrier {
    number: u64,
    /// `None` for all files.
    inode: Option<u64>,
}

struct UndoLog {
    /// A new, read-only descriptor holds none of the program's locks, and does not keep the program from
    /// executing the file.
    file: File,
    identity: (u64, u64),
    writes: Vec<Write>,
    /// `None` unless the file has had a writable mapping.
    mapped: Option<Durable>,
    last_sync: u64,
    unwritten: Unwritten,
}

#[derive(Clone)]
struct Write {
    start: u64,
    end: u64,
    /// The bytes from `start` on, and the length of the file, before the write.
    old_bytes: Vec<u8>,
    old_length: u64,
    syncs: u64,
}

struct Rename {
    from: PathBuf,
    to: PathBuf,
    replaced: Option<File>,
    syncs: u64,
}

impl PageCache {
    /// A copy for the files that `relocation` has copied.
    pub fn duplicate(&self, relocation: &Relocation) -> io::Result<Self> {
        let unsynced = self.unsynced.duplicate(&mut Copier::of_files(relocation))?;
        Ok(Self { unsynced, random: self.random.clone(), shown: Rc::clone(&self.shown) })
    }

    /// Makes all changes durable, except those whose sync has failed.
    pub fn sync_all(&mut self) {
        self.unsynced.sync_all();
    }

    /// Undoes some or all of the changes that are not durable, and describes them.
    pub fn lose_power(self) -> io::Result<Vec<String>> {
        self.unsynced.lose_power(&self.random, &*self.shown)
    }
}

impl Unsynced {
    pub(super) fn duplicate(&self, copier: &mut Copier<'_>) -> io::Result<Self> {
        let mut logs = Vec::new();
        for log in &self.logs {
            let (file, writes) = (copier.reopen(&log.file)?, log.writes.clone());
            let identity = file.metadata().map(|it| (it.dev(), it.ino()))?;
            logs.push(UndoLog {
                file,
                identity,
                writes,
                mapped: log.mapped.clone(),
                unwritten: log.unwritten.clone(),
                ..*log
            });
        }
        let rename = self.rename.as_ref().map(|it| {
            let [from, to] =
                [&it.from, &it.to].map(|path| copier.relocation.path(path).unwrap_or(path.clone()));
            let replaced = it.replaced.as_ref().map(|file| copier.reopen(file)).transpose();
            replaced.map(|replaced| Rename { from, to, replaced, ..*it })
        });
        Ok(Self { logs, rename: rename.transpose()?, ..*self })
    }

    /// Call this before the bytes in `range` are written to `file`.
    pub(super) fn before_write(
        &mut self,
        file: &File,
        metadata: &Metadata,
        range: Range<u64>,
    ) -> io::Result<()> {
        let (syncs, old_length) = (self.syncs, metadata.len());
        let log = self.log_of(file, metadata)?;
        let mut old_bytes = vec![0; range.end.min(old_length).saturating_sub(range.start) as usize];
        log.file.read_exact_at(&mut old_bytes, range.start)?;
        log.writes.push(Write { start: range.start, end: range.end, old_bytes, old_length, syncs });
        Ok(())
    }

    /// Call this before a file may get longer without a write, which would hide an earlier truncation.
    pub(super) fn before_resize(&mut self, metadata: &Metadata) {
        let logs = self.logs.iter_mut().filter(|log| log.identity == (metadata.dev(), metadata.ino()));
        logs.for_each(|log| log.note_length(metadata.len()));
    }

    /// Call this before `file` gets a writable mapping.
    pub(super) fn before_mapping(&mut self, file: &File, metadata: &Metadata) -> io::Result<()> {
        let log = self.log_of(file, metadata)?;
        if log.mapped.is_none() {
            let mut durable = Durable::default();
            durable.capture(&log.file, WHOLE)?;
            durable.commit();
            (log.mapped, log.unwritten) = (Some(durable), Unwritten::default());
        }
        Ok(())
    }

    /// Call this before `from` is renamed to `to`.
    pub(super) fn before_rename(&mut self, from: &Path, to: &Path) {
        let is_file = |path: &Path| path.symlink_metadata().map(|metadata| metadata.is_file());
        let replaced = match is_file(to) {
            Ok(true) => File::open(to).map(Some),
            Ok(false) => return,
            Err(_) => Ok(None),
        };
        if let (Ok(true), Ok(replaced)) = (is_file(from), replaced) {
            self.rename =
                Some(Rename { from: from.to_owned(), to: to.to_owned(), replaced, syncs: self.syncs });
        }
    }

    pub(super) fn commit_rename(&mut self) {
        self.rename = None;
    }

    pub(super) fn is_mapped(&self, inode: u64) -> bool {
        self.logs.iter().any(|log| log.identity.1 == inode && log.mapped.is_some())
    }

    /// Whether a sync that `caller`, a process with its descriptor, is about to begin fails. On a disk that
    /// `is_failing`, it does so if it has anything to write.
    pub(super) fn fails_sync(&mut self, inode: u64, caller: (i32, i32), is_failing: bool) -> bool {
        let Some(log) = self.logs.iter_mut().find(|log| log.identity.1 == inode) else { return false };
        log.unwritten.note_sync(caller);
        if !is_failing || log.mapped.is_some() {
            return is_failing;
        }
        log.file.metadata().iter().for_each(|metadata| log.note_length(metadata.len()));
        // The earlier writes belong to a sync that is still in progress.
        let first = log.writes.partition_point(|write| write.syncs < log.last_sync);
        let is_dirty = first < log.writes.len();
        if log.unwritten.add(&log.file, &log.writes[first..]).is_ok() {
            log.writes.truncate(first);
        }
        is_dirty
    }

    pub(super) fn sync_all(&mut self) {
        let barrier = self.begin_sync(None, &WHOLE);
        self.end_sync(barrier);
    }

    /// Starts to sync one file, or all. `range` limits only the changes through mappings.
    pub(super) fn begin_sync(&mut self, inode: Option<u64>, range: &Range<u64>) -> Barrier {
        self.syncs += 1;
        let barrier = Barrier { number: self.syncs, inode };
        for log in self.logs.iter_mut().filter(|log| barrier.covers(log)) {
            log.last_sync = barrier.number;
            if log.capture(range).is_err() {
                // The changes through the mapping survive, as they may on a real disk.
                log.mapped = None;
            }
        }
        barrier
    }

    pub(super) fn end_sync(&mut self, barrier: Barrier) {
        self.rename.take_if(|rename| rename.syncs < barrier.number);
        for log in self.logs.iter_mut().filter(|log| barrier.covers(log)) {
            for write in log.writes.extract_if(.., |write| write.syncs < barrier.number) {
                log.unwritten.note_durable(&write);
            }
            log.mapped.iter_mut().filter(|_| log.last_sync == barrier.number).for_each(Durable::commit);
        }
        self.logs.retain(|log| !log.writes.is_empty() || log.mapped.is_some() || !log.unwritten.is_empty());
    }

    fn lose_power(self, random: &Random, shown: impl Fn(&Path) -> PathBuf) -> io::Result<Vec<String>> {
        let (mut losses, mut of_replaced) = (Vec::new(), 0);
        let describe = |bytes, path: &Path| {
            format!("{bytes} byte{} of {}", if bytes == 1 { "" } else { "s" }, shown(path).display())
        };
        let replaced = self.rename.as_ref().and_then(|rename| rename.replaced.as_ref()?.metadata().ok());
        for mut log in self.logs {
            let bytes = log.roll_back(random)? + log.unwritten.restore(&log.file)?;
            if bytes > 0 && log.is_linked() {
                losses.push(describe(bytes, &fs::read_link(path_of(&log.file))?));
            } else if replaced.as_ref().is_some_and(|it| log.identity == (it.dev(), it.ino())) {
                of_replaced = bytes;
            }
        }
        // If the old name is still there, the rename has failed.
        let is_lost = |rename: &Rename| random.one_in(2) && !rename.from.exists() && rename.to.exists();
        if let Some(Rename { from, to, replaced, .. }) = self.rename.filter(is_lost) {
            losses.push(format!("the rename of {} to {}", shown(&from).display(), shown(&to).display()));
            losses.extend((of_replaced > 0).then(|| describe(of_replaced, &to)));
            fs::rename(&to, from)?;
            replaced.map(|file| fs::copy(path_of(&file), to)).transpose()?;
        }
        Ok(losses)
    }

    fn log_of(&mut self, file: &File, metadata: &Metadata) -> io::Result<&mut UndoLog> {
        let identity = (metadata.dev(), metadata.ino());
        let place = self.logs.iter().position(|log| log.identity == identity);
        if place.is_none() {
            if self.rename.is_none() {
                self.logs.retain(UndoLog::is_linked);
            }
            let file = reopen(file, OpenOptions::new().read(true))?;
            sys::disable_readahead(&file);
            let (writes, unwritten) = Default::default();
            self.logs.push(UndoLog { file, identity, writes, mapped: None, last_sync: 0, unwritten });
        }
        let place = place.unwrap_or(self.logs.len() - 1);
        self.logs[place].note_length(metadata.len());
        Ok(&mut self.logs[place])
    }
}

impl Barrier {
    pub(super) fn duplicate(self, copier: &Copier<'_>) -> Self {
        Self { inode: self.inode.map(|inode| copier.inode(inode)), ..self }
    }

    fn covers(self, log: &UndoLog) -> bool {
        self.inode.is_none_or(|inode| inode == log.identity.1)
    }
}

impl UndoLog {
    fn is_linked(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0)
    }

    /// Accounts for a truncation since the last change.
    fn note_length(&mut self, length: u64) {
        self.mapped.iter_mut().for_each(|durable| durable.note_length(length));
        self.unwritten.note_length(length);
        if self.writes.last().is_some_and(|last| length < last.end.max(last.old_length)) {
            for write in &mut self.writes {
                (write.old_length, write.end) = (write.old_length.min(length), write.end.min(length));
                write.old_bytes.truncate(length.saturating_sub(write.start) as usize);
            }
        }
    }

    /// Copies the changed pages of a mapped file that are in `range` or have been written.
    fn capture(&mut self, range: &Range<u64>) -> io::Result<()> {
        let Some(durable) = &mut self.mapped else { return Ok(()) };
        // Syncs may end in any order, and an earlier one must not replace the pages of a later one.
        durable.commit();
        durable.note_length(self.file.metadata()?.len());
        let written = self.writes.iter().map(|write| write.start..write.end);
        let outside = written.filter(|written| written.start < range.start || written.end > range.end);
        outside.chain([range.clone()]).try_for_each(|range| durable.capture(&self.file, range))
    }

    /// Returns the number of bytes that are lost.
    fn roll_back(&mut self, random: &Random) -> io::Result<u64> {
        self.note_length(self.file.metadata()?.len());
        let loses_all = random.one_in(2);
        let kept = if loses_all { 0 } else { random.below(self.writes.len() as u64 + 1) as usize };
        self.writes[..kept].iter().for_each(|write| self.unwritten.note_durable(write));
        if kept == self.writes.len() && self.mapped.is_none() {
            return Ok(0);
        }
        let file = reopen(&self.file, OpenOptions::new().read(true).write(true))?;
        let is_lost = |page: Range<u64>| {
            let is_written = self.writes.iter().any(|write| write.start < page.end && page.start < write.end);
            !is_written && (loses_all || random.one_in(2))
        };
        let mut lost = self.mapped.as_ref().map_or(Ok(0), |durable| durable.restore(&file, is_lost))?;
        let Some((first, later)) = self.writes[kept..].split_first() else { return Ok(lost) };
        for write in later.iter().rev() {
            file.write_all_at(&write.old_bytes, write.start)?;
            lost += write.end.saturating_sub(write.start);
        }
        let boundaries = first.start / SECTOR_BYTES + 1..first.end.div_ceil(SECTOR_BYTES);
        let tear = (!loses_all && !boundaries.is_empty())
            .then(|| (boundaries.start + random.below(boundaries.end - boundaries.start)) * SECTOR_BYTES);
        let from = tear.unwrap_or(first.start);
        file.write_all_at(first.old_bytes.get((from - first.start) as usize..).unwrap_or_default(), from)?;
        file.set_len(first.old_length.max(tear.unwrap_or(0)))?;
        Ok(lost + first.end.saturating_sub(from))
    }
}

/// Opens a file again, even if the program has taken away the permission since it opened the file.
fn reopen(file: &File, options: &OpenOptions) -> io::Result<File> {
    options.open(path_of(file)).or_else(|_| {
        let permissions = file.metadata()?.permissions();
        file.set_permissions(Permissions::from_mode(permissions.mode() | 0o600))?;
        let opened = options.open(path_of(file));
        file.set_permissions(permissions).and(opened)
    })
}

pub(super) const WHOLE: Range<u64> = 0..u64::MAX;
pub(super) const SECTOR_BYTES: u64 = 512;
