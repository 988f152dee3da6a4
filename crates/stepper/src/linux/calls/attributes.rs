//! `stat` and `statfs`. The times and inode numbers of the host's own files, and the free space, would
//! differ between runs, so the stepper replaces them.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::mem::offset_of;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::{Action, Call};
use crate::EPOCH_NS;
use crate::host::paths;
use crate::host::tracee::Errno;
use crate::linux::arch::libc;
use crate::linux::{Relocation, Stepper};
use crate::shared::clock::Layout;

pub(super) const CALLS: [i64; 7] = [
    libc::SYS_stat,
    libc::SYS_lstat,
    libc::SYS_fstat,
    libc::SYS_newfstatat,
    libc::SYS_statx,
    libc::SYS_statfs,
    libc::SYS_fstatfs,
];

pub(in crate::linux) struct Attributes {
    /// When the host's folders were made. Older files keep their modification times, which caches of compiled
    /// code depend on.
    created: SystemTime,
    /// By inode and time of birth, since a new file may get the inode of a deleted one.
    shown: BTreeMap<(u64, Option<SystemTime>), Shown>,
    count: u64,
}

#[derive(Clone, Copy)]
struct Shown {
    inode: u64,
    /// When the program last wrote to the file, or else first looked at it.
    modified_ns: u64,
}

impl Attributes {
    pub(in crate::linux) fn new<'a>(folders: impl Iterator<Item = &'a Path>) -> Self {
        let births = folders.map(|folder| folder.metadata().and_then(|metadata| metadata.created()).ok());
        let created = births.min().flatten().map_or(SystemTime::UNIX_EPOCH, |birth| birth - GRANULARITY);
        Self { created, shown: BTreeMap::new(), count: 0 }
    }

    pub(in crate::linux) fn duplicate(&self, relocation: &Relocation) -> Self {
        let moved = self.shown.iter().filter_map(|(&(inode, birth), &shown)| {
            let (_, path) = relocation.files.get(&inode).filter(|(it, _)| it.created().ok() == birth)?;
            path.symlink_metadata().ok().map(|copy| ((copy.ino(), copy.created().ok()), shown))
        });
        Self { shown: moved.collect(), ..*self }
    }

    pub(super) fn touch(&mut self, metadata: &Metadata, now_ns: u64) {
        self.of(metadata, now_ns).modified_ns = now_ns;
    }

    fn of(&mut self, metadata: &Metadata, now_ns: u64) -> &mut Shown {
        self.shown.entry((metadata.ino(), metadata.created().ok())).or_insert_with(|| {
            self.count += 1;
            Shown { inode: FIRST_INODE + self.count, modified_ns: now_ns }
        })
    }
}

impl Stepper {
    pub(super) fn stat(&mut self, call: &Call) -> Action {
        self.shared.charge_file_call();
        let (number, arguments) = (call.number(), call.arguments());
        let is_of_disk = matches!(number, libc::SYS_statfs | libc::SYS_fstatfs);
        let own_file = if is_of_disk { None } else { self.own_file(call) };
        if own_file.is_none() && !is_of_disk {
            return Action::Pass;
        }
        if paths::is_handled(number) {
            self.host.enter(call, &self.ids);
        }
        let result = self.complete(call);
        self.host.finish(call.tracee);
        if result == Some(0) {
            // The kernel has just written to the buffer, so this cannot fail.
            let _ = match own_file {
                Some((path, metadata)) => self.describe_file(call, &path, &metadata),
                None => describe_disk(call, arguments[1], self.is_disk_full),
            };
        }
        Action::Resume
    }

    /// The file that a call asks about, if it is in one of the host's own folders.
    fn own_file(&self, call: &Call) -> Option<(PathBuf, Metadata)> {
        let path: PathBuf = if call.number() == libc::SYS_fstat {
            fs::read_link(call.tracee.proc_path(&format!("fd/{}", call.arguments()[0] as i32))).ok()?
        } else {
            self.host.real_paths(call, &self.ids).ok()?.pop()?
        };
        self.own_metadata(&path).map(|metadata| (path, metadata))
    }

    /// The inode that `stat` shows for a real path in one of those folders.
    pub(super) fn own_inode(&mut self, path: &Path) -> Option<u64> {
        let metadata = self.own_metadata(path)?;
        Some(self.attributes.of(&metadata, self.shared.clock.now()).inode)
    }

    fn own_metadata(&self, path: &Path) -> Option<Metadata> {
        let is_own = self.host.own_folders().any(|folder| path.starts_with(folder));
        is_own.then(|| path.symlink_metadata().ok())?
    }

    fn describe_file(&mut self, call: &Call, path: &Path, metadata: &Metadata) -> Result<(), Errno> {
        let shown = *self.attributes.of(metadata, self.shared.clock.now());
        let time = if metadata.modified()? < self.attributes.created {
            [metadata.mtime() as u64, metadata.mtime_nsec() as u64]
        } else {
            Layout::Timespec.encode(EPOCH_NS + shown.modified_ns)
        };
        // In both structs, all the times follow each other.
        let (buffer, inode, times, count) = match (call.number(), call.arguments()) {
            (libc::SYS_statx, [.., buffer, _]) => {
                (buffer, offset_of!(libc::statx, stx_ino), offset_of!(libc::statx, stx_atime), 4)
            }
            (libc::SYS_newfstatat, [_, _, buffer, ..]) | (_, [_, buffer, ..]) => {
                (buffer, offset_of!(libc::stat, st_ino), offset_of!(libc::stat, st_atime), 3)
            }
        };
        // MariaDB does not sync a log that is on the same device as /dev/shm.
        if self.host.shown(path).starts_with("/dev/shm") {
            let (offset, device) = match call.number() {
                libc::SYS_statx => (offset_of!(libc::statx, stx_dev_major), u64::from(MEMORY_MINOR) << 32),
                _ => (offset_of!(libc::stat, st_dev), libc::makedev(0, MEMORY_MINOR)),
            };
            call.tracee.write_words(buffer + offset as u64, &[device])?;
        }
        // The space that a file takes depends on its history, and differs in a copy.
        let length = if metadata.is_dir() { 4096 } else { metadata.len() };
        let sizes = match call.number() {
            libc::SYS_statx => [offset_of!(libc::statx, stx_size), offset_of!(libc::statx, stx_blocks)],
            _ => [offset_of!(libc::stat, st_size), offset_of!(libc::stat, st_blocks)],
        };
        call.tracee.write_words(buffer + sizes[0] as u64, &[length])?;
        call.tracee.write_words(buffer + sizes[1] as u64, &[length.next_multiple_of(4096) / 512])?;
        call.tracee.write_words(buffer + inode as u64, &[shown.inode])?;
        call.tracee.write_words(buffer + times as u64, &time.repeat(count))
    }
}

fn describe_disk(call: &Call, buffer: u64, is_full: bool) -> Result<(), Errno> {
    // The fields of `struct statfs` after the type: the block size; all, free and available blocks; all and
    // free inodes; the id; the longest name; and the fragment size.
    let free = if is_full { 0 } else { DISK_BLOCKS / 2 };
    call.tracee.write_words(buffer + 8, &[4096, DISK_BLOCKS, free, free, DISK_BLOCKS, free, 0, 255, 4096])
}

/// Above the real numbers, which other files keep.
const FIRST_INODE: u64 = 1 << 40;
/// The device of /dev/shm has the last number that the kernel would give to a real one.
pub(super) const MEMORY_MINOR: u32 = 1_048_575;
/// The kernel takes the times of files from a coarse clock.
const GRANULARITY: Duration = Duration::from_millis(20);
const DISK_BLOCKS: u64 = (64 << 30) / 4096;
