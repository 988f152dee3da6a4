//! The snapshot of a log: key-value pairs, called rows, and the index of the last entry applied to them. The
//! snapshot is stored in a single-file `redb` database, which is created on first use.
//!
//! The rows and that index are updated in one transaction. The chunks of a snapshot from another server are
//! staged in a separate table, which replaces the rows once all chunks have arrived. Each value has its own
//! checksum, because `redb` verifies its own checksums only when the file is opened.

mod shrinking;
mod writer;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use log::warn;
use ovid_agent::{Applied, Found, Index, RangeRows, RangeScan, Row, Term};
use redb::{
    BackendError, Builder, Database, Durability, OwnedAccessGuard, OwnedRange, ReadableDatabase,
    ReadableTable, ReadableTableMetadata, StorageBackend, TableDefinition,
};

use self::shrinking::Slack;
pub(super) use self::shrinking::file_bytes;
pub(super) use self::writer::RowWriter;
use super::files::Files;
use super::segments::FileError;

/// The rows of one log.
#[derive(Debug)]
pub(super) struct Rows<F: Files> {
    files: F,
    database: Option<Database>,
    progress: Progress,
    readers: BTreeMap<u64, RowReader>,
    slack: Slack,
}

/// The progress of the rows: the last applied entry, and the number of installed snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) applied: Applied,
    pub(super) installs: u64,
}

/// Iterates over a consistent view of all rows, one chunk at a time.
struct RowReader {
    applied: Applied,
    /// The number of the next chunk.
    part: u64,
    rows: Option<Range>,
    /// The row that did not fit into the previous chunk.
    waiting: Option<Row>,
}

impl std::fmt::Debug for RowReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reading")
            .field("applied", &self.applied)
            .field("part", &self.part)
            .finish_non_exhaustive()
    }
}

/// The result of opening the rows.
#[derive(Debug)]
pub(super) enum OpenedRows<F: Files> {
    /// The database is intact or does not exist yet.
    Intact(Rows<F>),
    /// The file was unreadable and has been renamed, so there are no rows.
    Damaged(Rows<F>, String),
}

impl<F: Files> Rows<F> {
    /// Opens the rows, if there are any. A damaged database is renamed.
    pub(super) fn open(files: F) -> Result<OpenedRows<F>, FileError> {
        let names = files.list().map_err(file_error("list the files of"))?;
        if names.iter().any(|name| name == UNFINISHED) {
            files.remove(UNFINISHED).map_err(file_error("remove"))?;
        }
        let mut rows = Self {
            files,
            database: None,
            progress: Progress::default(),
            readers: BTreeMap::new(),
            slack: Slack::UNKNOWN,
        };
        if !names.iter().any(|name| name == NAME) {
            return Ok(OpenedRows::Intact(rows));
        }
        let file = rows.files.open(NAME).map_err(file_error("open"))?;
        match open_database(Backend { files: rows.files.clone(), file }) {
            Ok((database, Summary { progress, .. })) => {
                (rows.database, rows.progress) = (Some(database), progress);
                Ok(OpenedRows::Intact(rows))
            }
            Err(error) if is_damage(&error) => {
                rows.files.rename(NAME, DAMAGED).map_err(file_error("set aside"))?;
                rows.files.sync_folder().map_err(file_error("sync the folder of"))?;
                Ok(OpenedRows::Damaged(rows, error.to_string()))
            }
            Err(error) => Err(file_error("open")(error)),
        }
    }

    /// Opens the rows in `backend` for reading. Without a backend, there are no rows.
    pub(super) fn open_to_read(files: F, backend: Option<impl StorageBackend>) -> Result<Self, FileError> {
        let opened = backend.map(open_database).transpose().map_err(file_error("read"))?;
        let (database, summary) = opened.unzip();
        Ok(Self {
            files,
            database,
            progress: summary.unwrap_or_default().progress,
            readers: BTreeMap::new(),
            slack: Slack::UNKNOWN,
        })
    }

    /// Whether there is no database, because none was created yet or it was damaged.
    pub(super) fn are_missing(&self) -> bool {
        self.database.is_none()
    }

    /// Reopens a database that was renamed as damaged, if it turns out to be readable and `fits` accepts its
    /// progress. The earlier failure may have been a bug in another version of the database library. All rows
    /// are verified first. Returns whether the database was reopened.
    pub(super) fn reopen_damaged(&mut self, fits: impl FnOnce(&Progress) -> bool) -> Result<bool, FileError> {
        let names = self.files.list().map_err(file_error("list the files of"))?;
        if self.database.is_some() || !names.iter().any(|name| name == DAMAGED) {
            return Ok(false);
        }
        let file = self.files.open(DAMAGED).map_err(file_error("open"))?;
        if let Ok((database, Summary { progress, .. })) =
            open_database(Backend { files: self.files.clone(), file })
            && fits(&progress)
        {
            self.files.rename(DAMAGED, NAME).map_err(file_error("restore"))?;
            self.files.sync_folder().map_err(file_error("sync the folder of"))?;
            (self.database, self.progress) = (Some(database), progress);
        }
        Ok(self.database.is_some())
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Durably updates the rows and their progress.
    pub(super) fn apply(&mut self, applied: &Applied, rows: &[Row]) -> Result<(), FileError> {
        let progress = Progress { applied: applied.clone(), installs: self.progress.installs };
        let mut freed_bytes = 0;
        let done = self.database()?.change(|change| {
            {
                let mut table = change.open_table(ROWS).map_err(from_redb)?;
                freed_bytes = put(&mut table, rows)?;
            }
            write_progress(change, &progress)
        });
        done.map_err(file_error("write to"))?;
        self.progress = progress;
        self.slack.freed_bytes = self.slack.freed_bytes.saturating_add(freed_bytes);
        Ok(())
    }

    /// Stages a chunk of a snapshot.
    pub(super) fn receive(&mut self, part: u64, rows: &[Row]) -> Result<(), FileError> {
        self.slack.is_receiving = true;
        let done = self.database()?.change(|change| {
            if part == 0 {
                change.delete_table(RECEIVED).map_err(from_redb)?;
            }
            put(&mut change.open_table(RECEIVED).map_err(from_redb)?, rows).map(drop)
        });
        done.map_err(file_error("write to"))
    }

    /// Durably replaces all rows with the staged ones, and sets the install count to `installs`.
    pub(super) fn install(&mut self, applied: &Applied, installs: u64) -> Result<(), FileError> {
        let progress = Progress { applied: applied.clone(), installs };
        let done = self.database()?.change(|change| {
            change.delete_table(ROWS).map_err(from_redb)?;
            // Opening creates the table, which does not exist if all chunks were empty.
            drop(change.open_table(RECEIVED).map_err(from_redb)?);
            change.rename_table(RECEIVED, ROWS).map_err(from_redb)?;
            write_progress(change, &progress)
        });
        done.map_err(file_error("write to"))?;
        (self.progress, self.slack) = (progress, Slack::UNKNOWN);
        Ok(())
    }

    /// Scans a range of rows.
    pub(super) fn scan(&self, scan: &RangeScan) -> Result<RangeRows, FileError> {
        catch_panics(|| {
            let Some(range) =
                self.database.as_ref().map(|database| database.rows_in_range(scan)).transpose()?.flatten()
            else {
                return scan.gather(std::iter::empty());
            };
            if scan.backwards {
                scan.gather(range.rev().map(unsealed))
            } else {
                scan.gather(range.map(unsealed))
            }
        })
        .map_err(file_error("read"))
    }

    /// Returns chunk number `part` of the rows. All chunks show the rows as they were when chunk 0 was read.
    /// Returns `None` if `part` is not the next chunk.
    pub(super) fn read(
        &mut self,
        token: u64,
        part: u64,
        bytes_max: usize,
    ) -> Result<Option<Found>, FileError> {
        if part == 0 {
            let reader = catch_panics(|| self.open_reader()).map_err(file_error("read"))?;
            self.readers.insert(token, reader);
        }
        let Some(reader) = self.readers.get_mut(&token).filter(|reader| reader.part == part) else {
            return Ok(None);
        };
        let rows = catch_panics(|| reader.next(bytes_max)).map_err(file_error("read"))?;
        let last = reader.waiting.is_none();
        let applied = reader.applied.clone();
        if last {
            self.readers.remove(&token);
        }
        Ok(Some(Found::Rows { token, part, applied, rows, last }))
    }

    /// Abandons an iteration over all rows.
    pub(super) fn close_reader(&mut self, token: u64) {
        self.readers.remove(&token);
    }

    fn open_reader(&self) -> io::Result<RowReader> {
        let applied = self.progress.applied.clone();
        let Some(database) = &self.database else {
            return Ok(RowReader { applied, part: 0, rows: None, waiting: None });
        };
        let mut reader = RowReader { applied, part: 0, rows: database.all_rows()?, waiting: None };
        reader.waiting = reader.pull()?;
        Ok(reader)
    }

    /// Returns the database, creating it if needed. A new file gets its final name only when it is complete.
    fn database(&mut self) -> Result<&Database, FileError> {
        if self.database.is_none() {
            let made = self.make().inspect_err(|_| {
                // The disk may be full, so free the space of the incomplete file.
                let _ = self.files.remove(UNFINISHED);
            })?;
            self.database = Some(made);
        }
        Ok(self.database.as_ref().expect("it was just created"))
    }

    fn make(&self) -> Result<Database, FileError> {
        let file = self.files.create(UNFINISHED).map_err(file_error("create"))?;
        let backend = Backend { files: self.files.clone(), file };
        let database = create_database(backend, &self.progress).map_err(file_error("create"))?;
        self.files.rename(UNFINISHED, NAME).map_err(file_error("create"))?;
        self.files.sync_folder().map_err(file_error("sync the folder of"))?;
        Ok(database)
    }
}

impl RowReader {
    /// Returns the next rows, up to `bytes_max` bytes. Returns at least one row if any are left.
    fn next(&mut self, bytes_max: usize) -> io::Result<Vec<Row>> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        while let Some(row) = &self.waiting {
            bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD_BYTES;
            if bytes > bytes_max && !rows.is_empty() {
                break;
            }
            rows.extend(self.waiting.take());
            self.waiting = self.pull()?;
        }
        self.part += 1;
        Ok(rows)
    }

    fn pull(&mut self) -> io::Result<Option<Row>> {
        let Some(row) = self.rows.as_mut().and_then(Iterator::next) else { return Ok(None) };
        unsealed(row).map(Some)
    }
}

/// A summary of the rows, for inspection.
#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    pub(super) progress: Progress,
    pub(super) rows: u64,
    pub(super) bytes: u64,
}

/// Reads all rows of a database and verifies all checksums. An error means that the database is damaged.
pub(super) fn summarize(backend: impl StorageBackend) -> io::Result<Summary> {
    open_database(backend).map(|(_, summary)| summary)
}

/// The operations on a database that this module needs.
trait DatabaseExt {
    fn change(&self, changes: impl FnOnce(&redb::WriteTransaction) -> io::Result<()>) -> io::Result<()>;
    fn all_rows(&self) -> io::Result<Option<Range>>;
    fn rows_in_range(&self, scan: &RangeScan) -> io::Result<Option<Range>>;
}

impl DatabaseExt for Database {
    fn change(&self, changes: impl FnOnce(&redb::WriteTransaction) -> io::Result<()>) -> io::Result<()> {
        catch_panics(|| {
            let mut change = self.begin_write().map_err(from_redb)?;
            change.set_durability(Durability::Immediate).map_err(from_redb)?;
            // This implies a two-phase commit, so a damaged commit cannot pass for an interrupted one.
            change.set_quick_repair(true);
            changes(&change)?;
            change.commit().map_err(from_redb)
        })
    }

    fn all_rows(&self) -> io::Result<Option<Range>> {
        match self.begin_read().map_err(from_redb)?.open_table(ROWS) {
            Ok(table) if table.is_empty().map_err(from_redb)? => Ok(None),
            Ok(table) => Ok(Some(table.range_owned(..).map_err(from_redb)?)),
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            Err(error) => Err(from_redb(error)),
        }
    }

    fn rows_in_range(&self, scan: &RangeScan) -> io::Result<Option<Range>> {
        let (from, until) = (&scan.from[..], &scan.until[..]);
        match self.begin_read().map_err(from_redb)?.open_table(ROWS) {
            // `redb` rejects a range that ends before it starts.
            Ok(_) if from >= until => Ok(None),
            Ok(table) => Ok(Some(table.range_owned(from..until).map_err(from_redb)?)),
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            Err(error) => Err(from_redb(error)),
        }
    }
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

fn create_database(backend: impl StorageBackend, progress: &Progress) -> io::Result<Database> {
    let database = catch_panics(|| builder().create_with_backend(backend).map_err(from_redb))?;
    database.change(|change| write_progress(change, progress))?;
    Ok(database)
}

/// Opens a database, and verifies the checksums of all pages and all rows. Only the former cover the tree's
/// pointers. Only the latter reveal damage in a page that `redb` has rewritten since.
fn open_database(backend: impl StorageBackend) -> io::Result<(Database, Summary)> {
    catch_panics(|| {
        let len = backend.len()?;
        if len == 0 {
            return Err(io::Error::new(ErrorKind::InvalidData, "the file is empty"));
        }
        if !len.is_multiple_of(PAGE_BYTES) {
            // A crash left a partial write past the old end of the file, and `redb` accepts only whole pages.
            backend.set_len(len.next_multiple_of(PAGE_BYTES))?;
        }
        if len >= LARGE_FILE_BYTES {
            warn!("store: checking all rows bytes={len}");
        }
        let database =
            builder().set_check_integrity_on_open(true).create_with_backend(backend).map_err(from_redb)?;
        let progress = {
            let reader = database.begin_read().map_err(from_redb)?;
            let table = reader.open_table(ABOUT).map_err(from_redb)?;
            let value = table.get(PROGRESS).map_err(from_redb)?.ok_or_else(damaged)?;
            Progress::decode(unseal(PROGRESS, value.value())?).ok_or_else(damaged)?
        };
        let mut summary = Summary { progress, ..Summary::default() };
        for row in database.all_rows()?.into_iter().flatten() {
            let (key, value) = row.map_err(from_redb)?;
            let value = unseal(key.value(), value.value())?;
            summary.rows += 1;
            summary.bytes += (key.value().len() + value.len()) as u64;
        }
        Ok((database, summary))
    })
}

type Range = OwnedRange<&'static [u8], &'static [u8]>;
type Pair = (OwnedAccessGuard<&'static [u8]>, OwnedAccessGuard<&'static [u8]>);

/// Verifies a stored row's checksum and returns the row.
fn unsealed(row: Result<Pair, redb::StorageError>) -> io::Result<Row> {
    let (key, value) = row.map_err(from_redb)?;
    let key = Bytes::copy_from_slice(key.value());
    let value = unseal(&key, value.value())?;
    Ok(Row { value: Some(Bytes::copy_from_slice(value)), key })
}

type Table<'txn> = redb::Table<'txn, &'static [u8], &'static [u8]>;

/// Writes rows, and returns the number of bytes freed by deleting or shortening rows.
fn put(table: &mut Table<'_>, rows: &[Row]) -> io::Result<u64> {
    let mut freed_bytes = 0;
    for row in rows {
        let key = &row.key[..];
        let sealed = row.value.as_ref().map(|value| seal(key, value));
        let old = match &sealed {
            Some(sealed) => table.insert(key, &sealed[..]),
            None => table.remove(key),
        };
        let old_bytes = old.map_err(from_redb)?.map_or(0, |old| key.len() + old.value().len());
        freed_bytes += old_bytes.saturating_sub(sealed.map_or(0, |sealed| key.len() + sealed.len())) as u64;
    }
    Ok(freed_bytes)
}

fn write_progress(change: &redb::WriteTransaction, progress: &Progress) -> io::Result<()> {
    let mut table = change.open_table(ABOUT).map_err(from_redb)?;
    table.insert(PROGRESS, &seal(PROGRESS, &progress.encode())[..]).map(drop).map_err(from_redb)
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        let Applied { index, term, meta } = &self.applied;
        [&index.0.to_le_bytes()[..], &term.0.to_le_bytes(), &self.installs.to_le_bytes(), meta].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (index, rest) = bytes.split_first_chunk()?;
        let (term, rest) = rest.split_first_chunk()?;
        let (installs, meta) = rest.split_first_chunk()?;
        let applied = Applied {
            index: Index(u64::from_le_bytes(*index)),
            term: Term(u64::from_le_bytes(*term)),
            meta: Bytes::copy_from_slice(meta),
        };
        Some(Self { applied, installs: u64::from_le_bytes(*installs) })
    }
}

/// Prefixes a value with a checksum over the key and the value.
fn seal(key: &[u8], value: &[u8]) -> Vec<u8> {
    [&checksum(key, value).to_le_bytes(), value].concat()
}

fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> io::Result<&'a [u8]> {
    let (sum, value) = sealed.split_first_chunk().ok_or_else(damaged)?;
    if u32::from_le_bytes(*sum) == checksum(key, value) { Ok(value) } else { Err(damaged()) }
}

fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(key);
    checksum.update(value);
    checksum.finalize()
}

/// Converts a panic into an error. Corrupted data can make `redb` panic, and damage to one log must not crash
/// the process.
fn catch_panics<T>(run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(damaged()))
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the rows are damaged")
}

/// Whether an error indicates corruption rather than a failed read.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

fn from_redb(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        error @ (redb::Error::Corrupted(_)
        | redb::Error::TableDoesNotExist(_)
        | redb::Error::TableTypeMismatch { .. }
        | redb::Error::UpgradeRequired(_)) => io::Error::new(ErrorKind::InvalidData, error.to_string()),
        error => io::Error::other(error.to_string()),
    }
}

/// A `redb` storage backend on one of the store's files.
#[derive(Debug)]
struct Backend<F: Files> {
    files: F,
    file: F::File,
}

impl<F: Files> StorageBackend for Backend<F> {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.files.len(&self.file)?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if self.files.read_at(&self.file, out, offset)? < out.len() {
            return Err(io::Error::from(ErrorKind::UnexpectedEof).into());
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.files.set_len(&self.file, len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("its sync has failed: {error}"));
        Ok(self.files.sync(&self.file).map_err(named)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.files.write_at(&self.file, data, offset)?)
    }
}

fn file_error(doing: &'static str) -> impl Fn(io::Error) -> FileError {
    move |source| FileError { doing, name: NAME.to_owned(), source }
}

/// The name of the file.
pub(super) const NAME: &str = "rows.redb";
const UNFINISHED: &str = "rows.unfinished";
/// The name that an unreadable file is renamed to.
pub(super) const DAMAGED: &str = "rows.damaged";
const ROWS: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("rows");
/// The staged rows of a snapshot.
const RECEIVED: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("received");
const ABOUT: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("about");
const PROGRESS: &[u8] = b"reach";
/// The check of a file at least this large is logged, so that the server does not appear to hang.
const LARGE_FILE_BYTES: u64 = 256 * 1024 * 1024;
/// The `redb` page size. A database file's length is always a multiple of it.
const PAGE_BYTES: u64 = 4096;
/// The size of the database's cache.
const CACHE_BYTES: usize = 8 * 1024 * 1024;
/// The per-row overhead that counts towards the size of a chunk.
const ROW_OVERHEAD_BYTES: usize = 8;

#[cfg(test)]
mod tests;
