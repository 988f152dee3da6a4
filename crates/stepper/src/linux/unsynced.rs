//! The writes that a power failure would lose.
//!
//! The model is a file system that journals only metadata. Creating, renaming, deleting and truncating a file
//! are durable at once, and data is durable once its file is synced. Writes through `mmap` are not seen, so
//! they survive.

use std::collections::BTreeMap;
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

/// An undo log for each file that has unsynced writes, by device and inode.
#[derive(Default)]
pub(super) struct Unsynced(BTreeMap<(u64, u64), UndoLog>);

struct UndoLog {
    file: File,
    durable_length: u64,
    /// Offsets with the bytes that were there before a write, oldest first.
    overwritten: Vec<(u64, Vec<u8>)>,
}

impl Unsynced {
    /// Call this before `length` bytes are written to `file` at `offset`.
    pub(super) fn before_write(
        &mut self,
        file: &File,
        metadata: &Metadata,
        offset: u64,
        length: u64,
    ) -> io::Result<()> {
        let key = (metadata.dev(), metadata.ino());
        if !self.0.contains_key(&key) {
            self.0.retain(|_, log| log.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0));
            // A new, read-only descriptor holds none of the program's locks, and does not keep the program
            // from executing the file.
            let file = File::open(path_of(file))?;
            self.0.insert(key, UndoLog { file, durable_length: u64::MAX, overwritten: Vec::new() });
        }
        let log = self.0.get_mut(&key).expect("it has just been inserted");
        log.durable_length = log.durable_length.min(metadata.len());
        let mut bytes = vec![0; length.min(log.durable_length.saturating_sub(offset)) as usize];
        if !bytes.is_empty() {
            log.file.read_exact_at(&mut bytes, offset)?;
            log.overwritten.push((offset, bytes));
        }
        Ok(())
    }

    /// Makes the writes to one file durable.
    pub(super) fn sync(&mut self, metadata: &Metadata) {
        self.0.remove(&(metadata.dev(), metadata.ino()));
    }

    pub(super) fn sync_all(&mut self) {
        self.0.clear();
    }

    /// Undoes all unsynced writes.
    pub(super) fn discard(self) -> io::Result<()> {
        for log in self.0.into_values() {
            let length = log.durable_length.min(log.file.metadata()?.len());
            let file = OpenOptions::new().write(true).open(path_of(&log.file))?;
            for (offset, bytes) in log.overwritten.iter().rev() {
                file.write_all_at(bytes, *offset)?;
            }
            file.set_len(length)?;
        }
        Ok(())
    }
}

fn path_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}
