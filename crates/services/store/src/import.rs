//! Imports a log in the legacy single-file format into an agent's store folder.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use ovid_agent::{Entry, Found, Index, Read, Term, Write};
use rustix::fs::{FlockOperation, flock};

use super::error::StoreError;
use super::files::{LockedFile, sync_folder};
use super::log_store::{LogStore, Opened};
use super::record::{Scan, scan};

impl LogStore {
    /// Opens the store like [`LogStore::open`], first importing the legacy log at `former` if there is one.
    /// The legacy log's records become the store's first entries, and `.taken` is appended to the legacy
    /// file's name. The import is crash-safe: if it is interrupted, the next call resumes it.
    ///
    /// Fails if the legacy file is damaged. Also fails if the store already holds different records, because
    /// there is no way to tell which version is right.
    pub fn open_importing_old_log(path: &Path, former: &Path) -> Result<Opened, StoreError> {
        let Some(former) = OldLog::open(former)? else { return Self::open(path) };
        let Opened { mut store, recovered, .. } = Self::open(path)?;
        former.check(&mut store, recovered.last)?;
        former.copy_into(&mut store, recovered.last)?;
        // Close and reopen the store, so that the result comes from normal recovery.
        drop(store);
        former.mark_imported()?;
        Self::open(path)
    }
}

/// A legacy log, locked against other processes.
struct OldLog {
    path: PathBuf,
    _lock: LockedFile,
    scan: Scan,
}

impl OldLog {
    /// Reads the file, or returns `None` if it does not exist.
    fn open(path: &Path) -> Result<Option<Self>, StoreError> {
        let failed = |doing| move |source| StoreError::Io { doing, path: path.to_owned(), source };
        let mut file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("open")(error)),
        };
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
            rustix::io::Errno::WOULDBLOCK => StoreError::InUse(path.to_owned()),
            other => failed("lock")(other.into()),
        })?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(failed("read"))?;
        // A torn write at the end can be ignored, because it was never acknowledged.
        Ok(Some(Self { path: path.to_owned(), _lock: LockedFile(file), scan: scan(&bytes) }))
    }

    /// Checks that the store is empty or holds a prefix of this log's records.
    fn check(&self, store: &mut LogStore, last: Index) -> Result<(), StoreError> {
        if let Some(damage) = self.scan.damaged.first() {
            return Err(self.refused(format!(
                "{damage}. Restore it from a copy, or move it away to start the agent without its records"
            )));
        }
        let mut records = self.scan.records.iter();
        let mut next = Index(1);
        while next <= last {
            let read = Read::Entries { from: next, upto: last, bytes_max: READ_BYTES };
            let Some(Found::Entries { entries, .. }) = store.read(&read)? else { break };
            let known = entries.iter().take_while(|entry| {
                records
                    .next()
                    .is_some_and(|(index, record)| (*index, &record[..]) == (entry.index, &entry.record[..]))
            });
            let known = known.count();
            if known == 0 || known < entries.len() {
                let store = store.path().display();
                return Err(self.refused(format!(
                    "{store} holds different records. Move either the store or this file away"
                )));
            }
            next = Index(next.0 + known as u64);
        }
        Ok(())
    }

    /// Durably appends the records after `last`, the store's last entry.
    fn copy_into(&self, store: &mut LogStore, last: Index) -> Result<(), StoreError> {
        for (index, record) in self.scan.records.iter().filter(|(index, _)| *index > last) {
            let entry = Entry { index: *index, term: Term(0), record: record.clone().into() };
            store.write(&Write::Append { entry })?;
        }
        store.sync().map(drop)
    }

    /// Renames the file to mark it as imported.
    fn mark_imported(&self) -> Result<(), StoreError> {
        let mut name = self.path.clone().into_os_string();
        name.push(".taken");
        let taken = PathBuf::from(name);
        if taken.exists() {
            return Err(self.refused(format!("{} already exists. Move it away", taken.display())));
        }
        let failed = |source: io::Error| StoreError::Io { doing: "rename", path: self.path.clone(), source };
        fs::rename(&self.path, &taken).map_err(failed)?;
        sync_folder(taken.parent().unwrap_or(Path::new(".")))
    }

    fn refused(&self, what: String) -> StoreError {
        StoreError::OldLog { path: self.path.clone(), what }
    }
}

/// The number of bytes to read from the store at a time.
const READ_BYTES: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::record::encode;

    /// Creates a folder with a legacy log of these records. Returns the folder, the log's path and the
    /// store's path.
    fn former(records: &[&str]) -> (TempDir, PathBuf, PathBuf) {
        let folder = tempfile::tempdir().expect("a scratch folder");
        let (file, store) = (folder.path().join("a.log"), folder.path().join("a.store"));
        let mut bytes = Vec::new();
        for (index, record) in (1..).zip(records) {
            encode(Index(index), record.as_bytes(), &mut bytes);
        }
        fs::write(&file, bytes).expect("written");
        (folder, file, store)
    }

    fn records(opened: &mut Opened) -> Vec<String> {
        let upto = opened.recovered.last;
        let found =
            opened.store.read(&Read::Entries { from: Index(1), upto, bytes_max: 1000 }).expect("read");
        let Some(Found::Entries { entries, .. }) = found else { panic!("{found:?}") };
        entries.iter().map(|entry| String::from_utf8(entry.record.to_vec()).expect("UTF-8")).collect()
    }

    fn append(store: &mut LogStore, index: u64, record: &str) {
        let entry = Entry { index: Index(index), term: Term(0), record: record.to_owned().into() };
        store.write(&Write::Append { entry }).expect("written");
        store.sync().expect("synced");
    }

    fn error(store: &Path, file: &Path) -> String {
        LogStore::open_importing_old_log(store, file).expect_err("the import fails").to_string()
    }

    #[test]
    fn a_log_of_the_older_format_is_imported_once() {
        let (_folder, file, store) = former(&["one", "two"]);
        let mut bytes = fs::read(&file).expect("there");
        let whole = bytes.len();
        encode(Index(3), b"torn", &mut bytes);
        fs::write(&file, &bytes[..whole + 7]).expect("written");
        let mut opened = LogStore::open_importing_old_log(&store, &file).expect("opened");
        assert_eq!(records(&mut opened), ["one", "two"]);
        assert!(!file.exists() && file.with_extension("log.taken").exists());
        append(&mut opened.store, 3, "three");
        drop(opened);
        let mut opened = LogStore::open_importing_old_log(&store, &file).expect("opened");
        assert_eq!(records(&mut opened), ["one", "two", "three"]);
    }

    #[test]
    fn an_import_that_a_crash_interrupted_continues() {
        let (_folder, file, store) = former(&["one", "two", "three"]);
        let mut begun = LogStore::open(&store).expect("a store").store;
        append(&mut begun, 1, "one");
        append(&mut begun, 2, "two");
        assert!(matches!(LogStore::open_importing_old_log(&store, &file), Err(StoreError::InUse(_))));
        drop(begun);
        let mut opened = LogStore::open_importing_old_log(&store, &file).expect("opened");
        assert_eq!(records(&mut opened), ["one", "two", "three"]);
    }

    #[test]
    fn a_log_and_a_store_with_different_records_stay_unchanged() {
        for other in [&["one", "other"][..], &["one", "two", "three"]] {
            let (_folder, file, store) = former(&["one", "two"]);
            let mut begun = LogStore::open(&store).expect("a store").store;
            for (index, record) in (1..).zip(other) {
                append(&mut begun, index, record);
            }
            drop(begun);
            let before = fs::read(&file).expect("there");
            let message = error(&store, &file);
            assert!(message.contains("a.store holds different records. Move either"), "{message}");
            assert_eq!(fs::read(&file).expect("still there"), before);
            assert_eq!(records(&mut LogStore::open(&store).expect("opened")), other);
        }
    }

    #[test]
    fn a_damaged_log_and_one_that_cannot_be_renamed_are_refused_with_advice() {
        let (_folder, file, store) = former(&["one", "two", "three"]);
        fs::write(file.with_extension("log.taken"), "").expect("written");
        let message = error(&store, &file);
        assert!(message.contains("a.log.taken already exists. Move"), "{message}");
        let mut bytes = fs::read(&file).expect("there");
        let position = bytes.windows(3).position(|window| window == b"two").expect("stored verbatim");
        bytes[position] ^= 1;
        fs::write(&file, bytes).expect("written");
        let message = error(&store, &file);
        assert!(
            message.contains("bytes from byte") && message.contains("Restore it from a copy"),
            "{message}"
        );
    }
}
