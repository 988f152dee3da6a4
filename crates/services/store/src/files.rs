//! The file system interface: every system call that a store makes. Tests replace it with an implementation
//! that returns errors, and that can tear or lose writes.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ovid_agent::private;
use rustix::fs::{FlockOperation, flock};

use super::capacity::Capacity;
use super::error::StoreError;
use super::reserve;

/// The files in one folder. File contents are durable after [`Files::sync`], and file names are durable after
/// [`Files::sync_folder`].
pub trait Files: Clone + Debug + Send + Sync + 'static {
    /// An open file.
    type File: Debug + Send + Sync + 'static;

    /// Returns the names of all files, in any order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file, or truncates an existing one.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;
    /// Returns the file's length in bytes.
    fn len(&self, file: &Self::File) -> io::Result<u64>;
    /// Reads at offset `at`. A short read happens only at the end of the file.
    fn read_at(&self, file: &Self::File, into: &mut [u8], at: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at the offset `at`.
    fn write_at(&self, file: &Self::File, bytes: &[u8], at: u64) -> io::Result<()>;
    /// Extends the file with zeros, or truncates it.
    fn set_len(&self, file: &Self::File, len: u64) -> io::Result<()>;
    /// Extends the file with zeros to `len`, and allocates disk space for all of it.
    fn preallocate(&self, file: &Self::File, len: u64) -> io::Result<()>;
    /// Makes the file's contents and length durable.
    fn sync(&self, file: &Self::File) -> io::Result<()>;
    /// Renames a file, replacing any existing file with the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes the folder's directory entries durable.
    fn sync_folder(&self) -> io::Result<()>;
    /// Returns the size and the free space of the file system, if they are known.
    fn capacity(&self) -> Option<Capacity> {
        None
    }
    /// Sets `bytes` aside for the writes that would otherwise fail for lack of space. Returns `false` if the
    /// disk has less than that.
    fn keep_reserve(&self, _bytes: u64) -> bool {
        true
    }
}

/// A folder of the local file system.
#[derive(Clone, Debug)]
pub struct Folder {
    path: PathBuf,
    /// The lock file, held while the folder is in use. `None` if the folder is only being inspected and has
    /// no lock file.
    _lock: Option<Arc<LockedFile>>,
}

/// A file whose `flock` is explicitly released on drop. Closing the file would not be enough: if another
/// thread is spawning a child process, the child holds a copy of the descriptor, and so the lock, until it
/// calls `exec`.
#[derive(Debug)]
pub(super) struct LockedFile(pub(super) File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl Folder {
    /// Opens the folder, creating it and its parents if needed. Only one process at a time can have it open.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        create_folder(path)?;
        let failed = |doing| move |source| StoreError::Io { doing, path: path.join(LOCK), source };
        let lock =
            private::file().create(true).truncate(false).open(path.join(LOCK)).map_err(failed("open"))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: Some(Arc::new(LockedFile(lock))) }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(StoreError::InUse(path.to_owned())),
            Err(error) => Err(failed("lock")(error.into())),
        }
    }

    /// Opens the folder for inspection only, and reports whether another process is using it. If none is, a
    /// shared lock keeps writers out until the result is dropped.
    pub(super) fn open_to_inspect(path: &Path) -> io::Result<(Self, bool)> {
        fs::read_dir(path)?;
        let lock = match File::open(path.join(LOCK)) {
            Ok(lock) => lock,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok((Self { path: path.to_owned(), _lock: None }, false));
            }
            Err(error) => return Err(error),
        };
        let in_use = match flock(&lock, FlockOperation::NonBlockingLockShared) {
            Ok(()) => false,
            Err(rustix::io::Errno::WOULDBLOCK) => true,
            Err(error) => return Err(error.into()),
        };
        Ok((Self { path: path.to_owned(), _lock: Some(Arc::new(LockedFile(lock))) }, in_use))
    }

    /// Whether `name` in this folder still refers to the open `file`. Only a definite answer counts as no.
    pub(super) fn holds(&self, name: &str, file: &File) -> bool {
        match (fs::metadata(self.path.join(name)), file.metadata()) {
            (Ok(named), Ok(open)) => (named.dev(), named.ino()) == (open.dev(), open.ino()),
            (Err(error), _) => error.kind() != ErrorKind::NotFound,
            (Ok(_), Err(_)) => true,
        }
    }

    /// Opens a file for reading only.
    pub(super) fn open_to_read(&self, name: &str) -> io::Result<File> {
        File::open(self.path.join(name))
    }
}

impl Files for Folder {
    type File = File;

    fn list(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.file_name().into_string()));
        // A name that is not UTF-8 cannot be one of the store's files.
        Ok(names.collect::<io::Result<Vec<_>>>()?.into_iter().filter_map(Result::ok).collect())
    }

    fn create(&self, name: &str) -> io::Result<File> {
        let path = self.path.join(name);
        reserve::draw(&self.path, || private::file().read(true).create(true).truncate(true).open(&path))
    }

    fn open(&self, name: &str) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).open(self.path.join(name))
    }

    fn len(&self, file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    fn read_at(&self, file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match file.read_at(&mut into[done..], at + done as u64) {
                Ok(0) => break,
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        reserve::draw(&self.path, || file.write_all_at(bytes, at))
    }

    fn set_len(&self, file: &File, len: u64) -> io::Result<()> {
        reserve::draw(&self.path, || file.set_len(len))
    }

    fn preallocate(&self, file: &File, len: u64) -> io::Result<()> {
        reserve::draw(&self.path, || reserve::allocate(file, len))
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_folder(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    fn capacity(&self) -> Option<Capacity> {
        Capacity::of(&self.path)
    }

    fn keep_reserve(&self, bytes: u64) -> bool {
        reserve::fill(&self.path, bytes)
    }
}

/// Durably creates `folder` and its missing parents, for their owner only.
pub fn create_folder(folder: &Path) -> Result<(), StoreError> {
    if folder.is_dir() {
        return Ok(());
    }
    if let Some(parent) = folder.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        create_folder(parent)?;
    }
    // This also succeeds if another server on this machine has created the folder concurrently.
    private::create_folders(folder).map_err(|source| StoreError::Io {
        doing: "create the folder",
        path: folder.to_owned(),
        source,
    })?;
    sync_parent(folder)
}

/// Makes the creation or removal of `path` durable.
pub(super) fn sync_parent(path: &Path) -> Result<(), StoreError> {
    sync_folder(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Makes the directory entries of `folder` durable.
pub(super) fn sync_folder(folder: &Path) -> Result<(), StoreError> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(|source| StoreError::Io {
        doing: "sync the folder",
        path: folder.to_owned(),
        source,
    })
}

/// The name of the lock file that marks the folder as in use.
const LOCK: &str = "lock";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_a_closed_folder_locked() {
        let path = tempfile::tempdir().expect("a scratch folder");
        let Folder { _lock: lock, .. } = Folder::open(path.path()).expect("opened");
        let lock = lock.expect("a lock");
        let _inherited_by_a_child = lock.0.try_clone().expect("a copy");
        assert!(matches!(Folder::open(path.path()), Err(StoreError::InUse(_))));
        drop(lock);
        Folder::open(path.path()).expect("the lock was released");
    }

    #[test]
    fn an_impossible_path_is_an_error_that_names_it() {
        let folder = tempfile::tempdir().expect("a scratch folder");
        let file = folder.path().join("file");
        fs::write(&file, "").expect("a file");
        let error = Folder::open(&file.join("a.store")).expect_err("a file is not a folder");
        assert!(error.to_string().contains("create the folder"), "{error}");
    }
}
