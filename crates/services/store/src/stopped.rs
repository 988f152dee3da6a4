//! Read-only access to the store of a stopped server.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ovid_agent::{Applied, Found, Index, Read};

use super::copy_on_write::CopyOnWriteFile;
use super::error::StoreError;
use super::files::Folder;
use super::log_store::read_from;
use super::rows::{self, Rows};
use super::segments::{NO_STATE, Segments};

/// A store that is open for reading. While it is open, no server can open the same store.
#[derive(Debug)]
pub struct StoppedStore {
    path: PathBuf,
    log: Segments<Folder>,
    rows: Rows<Folder>,
}

impl StoppedStore {
    /// Opens the store in this folder. Fails if there is no store, if a server is using it, or if its
    /// snapshot is unreadable.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let failed = |source| StoreError::Io { doing: "read", path: path.to_owned(), source };
        let (folder, in_use) = Folder::open_to_inspect(path).map_err(failed)?;
        if in_use {
            return Err(StoreError::InUse(path.to_owned()));
        }
        let log = Segments::open_to_read(&folder).map_err(|error| error.at(path))?;
        let backend = match CopyOnWriteFile::open(&folder, rows::NAME) {
            Ok(backend) => Some(backend),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(failed(error)),
        };
        let rows = Rows::open_to_read(folder, backend).map_err(|error| error.at(path))?;
        Ok(Self { path: path.to_owned(), log, rows })
    }

    /// Returns the last entry that the snapshot covers.
    pub fn applied(&self) -> &Applied {
        &self.rows.progress().applied
    }

    /// Returns the index of the last entry in the log or in the snapshot, whichever is later.
    pub fn last(&self) -> Index {
        let covered = self.applied().index;
        // The log is obsolete if the process crashed between installing a snapshot and restarting the log.
        let is_outdated = self.rows.progress().installs > self.log.installs();
        if is_outdated { covered } else { covered.max(Index(self.log.map().next().0 - 1)) }
    }

    /// Returns the hard state (Raft's term and vote), if there is one.
    pub fn state(&self) -> Option<Bytes> {
        let (version, state) = self.log.state();
        (version > NO_STATE).then(|| Bytes::copy_from_slice(state))
    }

    /// Executes a read, like [`LogStore::read`](super::LogStore::read).
    pub fn read(&mut self, read: &Read) -> Result<Option<Found>, StoreError> {
        read_from(&mut self.log, || Ok(&mut self.rows), read).map_err(|error| error.at(&self.path))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use ovid_agent::{Entry, Row, Term, Write};

    use super::*;
    use crate::LogStore;

    fn entry(index: u64) -> Entry {
        Entry { index: Index(index), term: Term(1), record: format!("record {index}").into() }
    }

    /// Returns the contents of all files in a folder.
    fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let files = fs::read_dir(folder).expect("a folder").map(|file| file.expect("a file").path());
        files.map(|file| (file.clone(), fs::read(file).expect("readable"))).collect()
    }

    #[test]
    fn rows_and_later_entries_are_read_and_nothing_changes() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut store = LogStore::open(folder.path()).expect("opened").store;
        for index in 1..=5 {
            store.write(&Write::Append { entry: entry(index) }).expect("written");
        }
        let applied = Applied { index: Index(3), term: Term(1), meta: Bytes::from_static(b"meta") };
        let row = Row { key: Bytes::from_static(b"k"), value: Some(Bytes::from_static(b"v")) };
        store.write(&Write::Apply { applied: applied.clone(), rows: vec![row.clone()] }).expect("written");
        store.write(&Write::State { state: Bytes::from_static(b"state") }).expect("written");
        store.sync().expect("durable");
        assert!(matches!(StoppedStore::open(folder.path()), Err(StoreError::InUse(_))));
        drop(store);

        let before = files(folder.path());
        let mut stopped = StoppedStore::open(folder.path()).expect("opened");
        assert_eq!((stopped.applied(), stopped.last()), (&applied, Index(5)));
        assert_eq!(stopped.state(), Some(Bytes::from_static(b"state")));
        let rows = stopped.read(&Read::Rows { token: 0, part: 0, bytes_max: 100 }).expect("read");
        assert_eq!(rows, Some(Found::Rows { token: 0, part: 0, applied, rows: vec![row], last: true }));
        let read = Read::Entries { from: Index(4), upto: Index(9), bytes_max: 1000 };
        let entries = stopped.read(&read).expect("read");
        assert_eq!(entries, Some(Found::Entries { from: Index(4), entries: vec![entry(4), entry(5)] }));
        assert!(
            matches!(LogStore::open(folder.path()), Err(StoreError::InUse(_))),
            "a reader blocks writers"
        );
        drop(stopped);
        assert!(files(folder.path()) == before, "no file has changed");
    }

    #[test]
    fn a_folder_without_a_store_is_an_error_and_is_not_created() {
        let folder = tempfile::tempdir().expect("a folder");
        let missing = folder.path().join("none");
        let error = StoppedStore::open(&missing).expect_err("there is none").to_string();
        assert!(error.contains("none: ") && !missing.exists(), "{error}");
    }
}
