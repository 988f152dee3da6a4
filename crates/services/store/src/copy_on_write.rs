//! A copy-on-write view of a database file, which leaves the file unchanged.

use std::fs::File;
use std::io;
use std::sync::Mutex;

use redb::{BackendError, StorageBackend};

use super::files::{Files, Folder};

/// A database backend on a read-only file. Any writes that the database makes during crash recovery are kept
/// in memory.
#[derive(Debug)]
pub(super) struct CopyOnWriteFile {
    folder: Folder,
    file: File,
    /// The length of the file.
    len: u64,
    changed: Mutex<Changed>,
}

#[derive(Debug)]
struct Changed {
    len: u64,
    /// The offset and data of each write, in order.
    writes: Vec<(u64, Vec<u8>)>,
}

impl StorageBackend for CopyOnWriteFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changed().len)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), BackendError> {
        let len = bytes.len();
        let from_file = self.len.saturating_sub(offset).min(len as u64);
        let from_file = usize::try_from(from_file).expect("bounded by the buffer's length");
        let (from_file, after) = bytes.split_at_mut(from_file);
        after.fill(0);
        self.folder.read_at(&self.file, from_file, offset)?;
        for (at, written) in &self.changed().writes {
            let begin = (*at).max(offset);
            let end = (at + written.len() as u64).min(offset + len as u64);
            if begin < end {
                let range = |base: u64| to_usize(begin - base)..to_usize(end - base);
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

impl CopyOnWriteFile {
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

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).expect("within one read")
}
