//! A database file that is read and never changed.

use std::fs::File;
use std::io;
use std::sync::Mutex;

use redb::{BackendError, StorageBackend};

use super::files::{Files, Folder};

/// A read-only file as the storage of a database. What the database writes while it recovers from a crash is kept in
/// memory.
#[derive(Debug)]
pub(super) struct Overlay {
    folder: Folder,
    file: File,
    /// The length of the file.
    len: u64,
    changed: Mutex<Changed>,
}

#[derive(Debug)]
struct Changed {
    len: u64,
    /// In the order in which they were made.
    writes: Vec<(u64, Vec<u8>)>,
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changed().len)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), BackendError> {
        let len = bytes.len();
        let from_file = self.len.saturating_sub(offset).min(len as u64);
        let from_file = usize::try_from(from_file).expect("at most what was asked for");
        let (from_file, behind) = bytes.split_at_mut(from_file);
        behind.fill(0);
        self.folder.read_at(&self.file, from_file, offset)?;
        for (at, written) in &self.changed().writes {
            let begin = (*at).max(offset);
            let end = (at + written.len() as u64).min(offset + len as u64);
            if begin < end {
                let range = |base: u64| place(begin - base)..place(end - base);
                bytes[range(offset)].copy_from_slice(&written[range(*at)]);
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.changed().len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.changed().writes.push((offset, data.to_vec()));
        Ok(())
    }
}

impl Overlay {
    pub(super) fn open(folder: &Folder, name: &str) -> io::Result<Self> {
        let file = folder.open_to_read(name)?;
        let len = folder.len(&file)?;
        let changed = Mutex::new(Changed { len, writes: Vec::new() });
        Ok(Self { folder: folder.clone(), file, len, changed })
    }

    fn changed(&self) -> std::sync::MutexGuard<'_, Changed> {
        self.changed.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

fn place(bytes: u64) -> usize {
    usize::try_from(bytes).expect("within one read")
}
