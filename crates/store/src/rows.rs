//! The rows of a log, and how far they reach, in a database (`redb`) of one file. The file is created when it is
//! first needed.
//!
//! Rows and their progress change in one transaction. The parts of a snapshot from another server are staged in a
//! separate table. Once all have arrived, that table replaces the rows. Each value carries its own checksum, since
//! the database verifies its checksums only after a crash.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use log::warn;
use ovid_agent::{Applied, Found, Index, RangeRows, RangeScan, Row, Term};
use redb::{
    BackendError, Builder, Database, Durability, OwnedAccessGuard, OwnedRange, ReadableDatabase,
    ReadableTable, ReadableTableMetadata, RepairSession, StorageBackend, TableDefinition,
};

use super::files::Files;
use super::segments::FileError;

/// The rows of one log.
#[derive(Debug)]
pub(super) struct Rows<F: Files> {
    files: F,
    database: Option<Database>,
    progress: Progress,
    readers: BTreeMap<u64, RowReader>,
}

/// The progress of the rows: the last applied entry, and the number of installed snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) applied: Applied,
    pub(super) installs: u64,
}

/// An iteration over a consistent view of all rows, part by part.
struct RowReader {
    applied: Applied,
    /// The number of the next part.
    part: u64,
    rows: Option<Range>,
    /// The row that did not fit into the last part.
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
    /// The rows, or none.
    Sound(Rows<F>),
    /// The file cannot be read and was renamed. There are no rows.
    Damaged(Rows<F>, String),
}

impl<F: Files> Rows<F> {
    /// Opens the rows, if there are any. A damaged database is renamed.
    pub(super) fn open(files: F) -> Result<OpenedRows<F>, FileError> {
        let names = files.list().map_err(file_error("list the files of"))?;
        if names.iter().any(|name| name == UNFINISHED) {
            files.remove(UNFINISHED).map_err(file_error("remove"))?;
        }
        let mut rows =
            Self { files, database: None, progress: Progress::default(), readers: BTreeMap::new() };
        if !names.iter().any(|name| name == NAME) {
            return Ok(OpenedRows::Sound(rows));
        }
        let file = rows.files.open(NAME).map_err(file_error("open"))?;
        match open_database(Backend { files: rows.files.clone(), file }) {
            Ok((database, progress)) => {
                (rows.database, rows.progress) = (Some(database), progress);
                Ok(OpenedRows::Sound(rows))
            }
            Err(error) if is_damage(&error) => {
                rows.files.rename(NAME, DAMAGED).map_err(file_error("put aside"))?;
                rows.files.sync_folder().map_err(file_error("sync the folder of"))?;
                Ok(OpenedRows::Damaged(rows, error.to_string()))
            }
            Err(error) => Err(file_error("open")(error)),
        }
    }

    /// Rows that are only read: those in `backend`, or none.
    pub(super) fn open_to_read(files: F, backend: Option<impl StorageBackend>) -> Result<Self, FileError> {
        let opened = backend.map(open_database).transpose().map_err(file_error("read"))?;
        let (database, progress) = opened.unzip();
        Ok(Self { files, database, progress: progress.unwrap_or_default(), readers: BTreeMap::new() })
    }

    /// Whether there is no database: none was created yet, or it was damaged.
    pub(super) fn are_missing(&self) -> bool {
        self.database.is_none()
    }

    /// Reopens a database that was renamed as damaged, if it can be read after all and `fits` accepts its progress.
    /// Another version of the database library may have been at fault. All rows are read first. Returns whether there
    /// is a database now.
    pub(super) fn reopen_damaged(&mut self, fits: impl FnOnce(&Progress) -> bool) -> Result<bool, FileError> {
        let names = self.files.list().map_err(file_error("list the files of"))?;
        if self.database.is_some() || !names.iter().any(|name| name == DAMAGED) {
            return Ok(false);
        }
        let backend = || -> Result<_, FileError> {
            let file = self.files.open(DAMAGED).map_err(file_error("open"))?;
            Ok(Backend { files: self.files.clone(), file })
        };
        if summarize(backend()?).is_ok_and(|summary| fits(&summary.progress))
            && let Ok((database, progress)) = open_database(backend()?)
        {
            self.files.rename(DAMAGED, NAME).map_err(file_error("take back"))?;
            self.files.sync_folder().map_err(file_error("sync the folder of"))?;
            (self.database, self.progress) = (Some(database), progress);
        }
        Ok(self.database.is_some())
    }

    /// The progress of the rows.
    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Changes rows and their progress; durable when this returns.
    pub(super) fn apply(&mut self, applied: &Applied, rows: &[Row]) -> Result<(), FileError> {
        let progress = Progress { applied: applied.clone(), installs: self.progress.installs };
        let done = self.database()?.change(|change| {
            {
                let mut table = change.open_table(ROWS).map_err(from_redb)?;
                put(&mut table, rows)?;
            }
            write_progress(change, &progress)
        });
        done.map_err(file_error("write to"))?;
        self.progress = progress;
        Ok(())
    }

    /// Stages a part of a snapshot.
    pub(super) fn receive(&mut self, part: u64, rows: &[Row]) -> Result<(), FileError> {
        let done = self.database()?.change(|change| {
            if part == 0 {
                change.delete_table(RECEIVED).map_err(from_redb)?;
            }
            put(&mut change.open_table(RECEIVED).map_err(from_redb)?, rows)
        });
        done.map_err(file_error("write to"))
    }

    /// Replaces all rows by the staged ones, as the `installs`-th snapshot; durable when this returns.
    pub(super) fn install(&mut self, applied: &Applied, installs: u64) -> Result<(), FileError> {
        let progress = Progress { applied: applied.clone(), installs };
        let done = self.database()?.change(|change| {
            change.delete_table(ROWS).map_err(from_redb)?;
            // There is none if all parts were empty.
            drop(change.open_table(RECEIVED).map_err(from_redb)?);
            change.rename_table(RECEIVED, ROWS).map_err(from_redb)?;
            write_progress(change, &progress)
        });
        done.map_err(file_error("write to"))?;
        self.progress = progress;
        Ok(())
    }

    /// Scans a range of rows.
    pub(super) fn scan(&self, scan: &RangeScan) -> Result<RangeRows, FileError> {
        catch_panics(|| {
            let Some(range) =
                self.database.as_ref().map(|database| database.some_rows(scan)).transpose()?.flatten()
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

    /// The next part of all rows, as they were at part 0. Returns nothing if another part is next.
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

    /// The database, created if there is none. The file gets its final name once it is complete.
    fn database(&mut self) -> Result<&Database, FileError> {
        if self.database.is_none() {
            let made = self.make().inspect_err(|_| {
                // The disk may be full, so the space of the incomplete file is freed.
                let _ = self.files.remove(UNFINISHED);
            })?;
            self.database = Some(made);
        }
        Ok(self.database.as_ref().expect("it has just been made"))
    }

    fn make(&self) -> Result<Database, FileError> {
        let file = self.files.create(UNFINISHED).map_err(file_error("create"))?;
        let backend = Backend { files: self.files.clone(), file };
        let database = make_database(backend, &self.progress).map_err(file_error("create"))?;
        self.files.rename(UNFINISHED, NAME).map_err(file_error("create"))?;
        self.files.sync_folder().map_err(file_error("sync the folder of"))?;
        Ok(database)
    }
}

impl RowReader {
    /// Rows of at most this many bytes in all, but at least one row if any is left.
    fn next(&mut self, bytes_max: usize) -> io::Result<Vec<Row>> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        while let Some(row) = &self.waiting {
            bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len) + ROW_BYTES;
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

/// A summary for inspections.
#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    pub(super) progress: Progress,
    pub(super) rows: u64,
    pub(super) bytes: u64,
}

/// Reads all rows of a database and verifies all of its checksums. An error means damage.
pub(super) fn summarize(backend: impl StorageBackend) -> io::Result<Summary> {
    catch_panics(|| {
        let (database, progress) = open_with(builder().set_check_integrity_on_open(true), backend)?;
        let mut summary = Summary { progress, ..Summary::default() };
        for row in database.all_rows()?.into_iter().flatten() {
            let (key, value) = row.map_err(from_redb)?;
            let value = unseal(key.value(), value.value())?;
            summary.rows += 1;
            summary.bytes += (key.value().len() + value.len()) as u64;
        }
        Ok(summary)
    })
}

/// The operations on a database that this module needs.
trait DatabaseExt {
    fn change(&self, changes: impl FnOnce(&redb::WriteTransaction) -> io::Result<()>) -> io::Result<()>;
    fn all_rows(&self) -> io::Result<Option<Range>>;
    fn some_rows(&self, scan: &RangeScan) -> io::Result<Option<Range>>;
}

impl DatabaseExt for Database {
    fn change(&self, changes: impl FnOnce(&redb::WriteTransaction) -> io::Result<()>) -> io::Result<()> {
        catch_panics(|| {
            let mut change = self.begin_write().map_err(from_redb)?;
            change.set_durability(Durability::Immediate).map_err(from_redb)?;
            // Avoids a scan of the whole database at the first start after a crash.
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

    fn some_rows(&self, scan: &RangeScan) -> io::Result<Option<Range>> {
        let (from, until) = (&scan.from[..], &scan.until[..]);
        match self.begin_read().map_err(from_redb)?.open_table(ROWS) {
            // The database does not take a range that ends before it begins.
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

fn make_database(backend: impl StorageBackend, progress: &Progress) -> io::Result<Database> {
    let database = catch_panics(|| builder().create_with_backend(backend).map_err(from_redb))?;
    database.change(|change| write_progress(change, progress))?;
    Ok(database)
}

fn open_database(backend: impl StorageBackend) -> io::Result<(Database, Progress)> {
    let bytes = backend.len()?;
    // Called now and then during a scan of the whole database. That happens after a crash of an older database
    // version, and after a crash of this one before its first write.
    let report_progress = move |repair: &mut RepairSession| {
        if bytes >= LONG_BYTES {
            let done = repair.progress() * 100.0;
            warn!("store: checking all rows before the start bytes={bytes} done={done:.0}%");
        }
    };
    open_with(builder().set_repair_callback(report_progress), backend)
}

fn open_with(builder: &Builder, backend: impl StorageBackend) -> io::Result<(Database, Progress)> {
    catch_panics(|| {
        let len = backend.len()?;
        if len == 0 {
            return Err(io::Error::new(ErrorKind::InvalidData, "the file is empty"));
        }
        if !len.is_multiple_of(PAGE_BYTES) {
            // A crash has left part of a write behind the former end of the file. The database accepts whole pages
            // only.
            backend.set_len(len.next_multiple_of(PAGE_BYTES))?;
        }
        let database = builder.create_with_backend(backend).map_err(from_redb)?;
        let progress = {
            let reader = database.begin_read().map_err(from_redb)?;
            let table = reader.open_table(ABOUT).map_err(from_redb)?;
            let value = table.get(PROGRESS).map_err(from_redb)?.ok_or_else(damaged)?;
            Progress::decode(unseal(PROGRESS, value.value())?).ok_or_else(damaged)?
        };
        Ok((database, progress))
    })
}

type Range = OwnedRange<&'static [u8], &'static [u8]>;
type Pair = (OwnedAccessGuard<&'static [u8]>, OwnedAccessGuard<&'static [u8]>);

/// Verifies the checksum of a stored row.
fn unsealed(row: Result<Pair, redb::StorageError>) -> io::Result<Row> {
    let (key, value) = row.map_err(from_redb)?;
    let key = Bytes::copy_from_slice(key.value());
    let value = unseal(&key, value.value())?;
    Ok(Row { value: Some(Bytes::copy_from_slice(value)), key })
}

type Table<'txn> = redb::Table<'txn, &'static [u8], &'static [u8]>;

fn put(table: &mut Table<'_>, rows: &[Row]) -> io::Result<()> {
    for row in rows {
        let key = &row.key[..];
        match &row.value {
            Some(value) => drop(table.insert(key, &seal(key, value)[..]).map_err(from_redb)?),
            None => drop(table.remove(key).map_err(from_redb)?),
        }
    }
    Ok(())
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

/// A value with its checksum in front, which also covers the key.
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

/// Turns a panic into an error. Damaged bytes can make the database panic; that concerns one log only, and must not
/// end the process.
fn catch_panics<T>(run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(damaged()))
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the rows are damaged")
}

/// Whether an error means damaged bytes, and not a failed read.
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

/// A file as the storage of a database.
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
        Ok(self.files.sync(&self.file)?)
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
/// The new name of a file that cannot be read.
pub(super) const DAMAGED: &str = "rows.damaged";
const ROWS: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("rows");
/// The staged rows of a snapshot.
const RECEIVED: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("received");
const ABOUT: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("about");
const PROGRESS: &[u8] = b"reach";
/// From this size on, the progress of a scan is logged, so that the server does not seem to hang.
const LONG_BYTES: u64 = 256 * 1024 * 1024;
/// The length of a database file is a multiple of this.
const PAGE_BYTES: u64 = 4096;
/// The size of the database's cache.
const CACHE_BYTES: usize = 8 * 1024 * 1024;
/// The overhead of a row that counts towards the size of an answer.
const ROW_BYTES: usize = 8;

#[cfg(test)]
mod tests;
