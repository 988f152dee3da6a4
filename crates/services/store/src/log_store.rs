//! The storage of an agent that manages its own log: the log segments, the hard state (Raft's term and vote),
//! and the rows (the key-value pairs of the snapshot).
//!
//! **Crash consistency.** Entries are made durable before the rows that result from them are written. When a
//! snapshot from another server is installed, it is made durable first, and then the log is reset to continue
//! after it. The rows and the log each count the installed snapshots, so recovery detects a crash between
//! those two steps and completes the reset. The hard state is made durable in the log before it is copied to
//! the *slots*, which are two backup copies in a separate file.
//!
//! **Background commits.** [`LogStore::submit`] lets the rows lag behind the log, which serves as their
//! write-ahead log. Entries are deleted only once durable rows cover them, and rows are read only once they
//! are durable.
//!
//! **Data loss** is summarized in the last element of `Opened::faults`, together with the remedy: recovery
//! from other servers or from a backup. If the rows are unreadable, no data is lost as long as the log still
//! has all the entries that produced them.

mod backup;
mod loss;
mod space;

use std::ops::DerefMut;
use std::path::{Path, PathBuf};

use ovid_agent::{Applied, Found, Index, Lsn, Read, Recovered, Write};

pub use self::loss::Notice;
use self::space::Space;
use super::error::StoreError;
use super::files::{Files, Folder};
use super::item::STATE_BYTES_MAX;
use super::record::RECORD_BYTES_MAX;
use super::replay::FaultKind;
use super::rows::{self, RowWriter, Rows};
use super::segments::{FileError, NO_STATE, Segments, Sizes};
use super::slots::{Pair, Slots};

/// The storage of one log, open for writing.
#[derive(Debug)]
pub struct LogStore<F: Files = Folder> {
    path: PathBuf,
    files: F,
    log: Segments<F>,
    slots: Option<Slots<F>>,
    rows: RowWriter<F>,
    /// The LSN of the last write.
    last: Lsn,
    /// Whether the hard state in the log is newer than the copy in the slots.
    slots_due: bool,
    /// The first error. After an error, the contents of the disk are unknown.
    failed: Option<String>,
    /// The first entry that a backup still needs, and the maximum number of log bytes to retain for that
    /// backup.
    held: Option<(Index, u64)>,
    space: Space,
    /// The segments that superseded a part of their predecessor when the log was opened.
    superseding: Vec<u64>,
    /// See [`OpenReport::unsynced_from`](crate::segments::OpenReport::unsynced_from).
    unsynced_from: Option<Index>,
}

/// The result of opening a store.
#[derive(Debug)]
pub struct Opened<F: Files = Folder> {
    pub store: LogStore<F>,
    /// The recovered contents.
    pub recovered: Recovered,
    /// The number of bytes of a torn write that were truncated.
    pub torn_bytes: u64,
    /// A human-readable description of each fault.
    pub faults: Vec<String>,
}

impl LogStore {
    /// Opens the store in the folder `path`, creating the folder and its parents if needed. Only one process
    /// at a time can have the store open. Damage is reported but not repaired.
    pub fn open(path: &Path) -> Result<Opened, StoreError> {
        Self::open_in(Folder::open(path)?, path, SIZES)
    }

    /// Makes the log fail if its folder or one of its segments has been deleted or replaced. Writes to a
    /// deleted file succeed, and are lost when the process exits. Call this regularly.
    pub fn check_files(&mut self) -> Result<(), StoreError> {
        self.check_not_failed()?;
        let Some(name) =
            self.log.files().find_map(|(name, file)| (!self.files.holds(&name, file)).then_some(name))
        else {
            return Ok(());
        };
        let source = std::io::ErrorKind::NotFound.into();
        Err(self.fail(StoreError::Io { doing: "write to", path: self.path.join(name), source }))
    }
}

const GONE: &str = "was deleted, moved or replaced while the server was running";

impl<F: Files> LogStore<F> {
    pub(super) fn open_in(files: F, path: &Path, sizes: Sizes) -> Result<Opened<F>, StoreError> {
        Self::try_open(files, path, sizes).map_err(|error| error.at(path))
    }

    fn try_open(files: F, path: &Path, sizes: Sizes) -> Result<Opened<F>, FileError> {
        let (log, report) = Segments::open(files.clone(), sizes)?;
        let mut faults: Vec<String> = report.faults.iter().map(ToString::to_string).collect();
        let slots = Slots::open(files.clone())?;
        let rows = match Rows::open(files.clone())? {
            rows::OpenedRows::Intact(rows) => rows,
            rows::OpenedRows::Damaged(rows, why) => {
                faults.push(format!(
                    "the rows cannot be read ({why}); the file was renamed to {}",
                    rows::DAMAGED
                ));
                rows
            }
        };
        let (last, slots_due, failed) = (Lsn(0), false, None);
        let mut store = Self {
            path: path.to_owned(),
            files,
            log,
            slots,
            rows: RowWriter::new(rows),
            last,
            slots_due,
            failed,
            held: None,
            space: Space::default(),
            superseding: report
                .faults
                .iter()
                .filter(|it| it.what == FaultKind::Superseded)
                .map(|it| it.segment)
                .collect(),
            unsynced_from: report.unsynced_from,
        };
        let state_lost = store.recover_state(report.new, report.torn_bytes > 0, &mut faults)?;
        store.reopen_damaged_rows(&mut faults)?;
        store.align_log_with_rows(!report.faults.is_empty(), &mut faults)?;
        let recovered = store.recovered(state_lost)?;
        faults.extend(store.describe_losses(&recovered, !report.faults.is_empty()));
        Ok(Opened { store, recovered, torn_bytes: report.torn_bytes, faults })
    }

    /// Finds the newest copy of the hard state, and rewrites any copy that is stale or missing. Returns
    /// whether a newer state may have been lost.
    fn recover_state(&mut self, new: bool, torn: bool, faults: &mut Vec<String>) -> Result<bool, FileError> {
        let unreadable: Pair = [None, None];
        let slots = self.slots.as_ref().map_or(&unreadable, Slots::pair);
        let all_intact = slots.iter().all(Option::is_some);
        let newest = slots.iter().flatten().max_by_key(|(version, _)| *version).cloned();
        let (version, state) = self.log.state();
        let (version, state) = (version, state.to_vec());
        let log_is_behind = newest.as_ref().is_some_and(|(slot, _)| *slot > version);
        let missed = self.log.is_unsure();
        // Each state is written to the log before the slots. So if the slots hold a newer state than the log,
        // and the log has no gap (`missed`), the log has lost its tail.
        let end_lost = log_is_behind && !missed || new && newest.is_some();
        if end_lost {
            faults.push("the end of the log is missing: the state file is newer than the log".to_owned());
        }
        let unsure = missed || torn || end_lost;
        let lost = unsure && !all_intact;
        // If the log has a gap but the slots hold nothing newer, the lost item is unknown. It was either a
        // state that had not reached the slots yet, or another kind of item.
        if (end_lost || missed && !log_is_behind) && !self.log.is_suspect() {
            self.log.mark_unreported_loss()?;
            self.log.mark_suspect()?;
        }
        if lost {
            faults
                .push("the log's term and vote may be lost: some of their copies cannot be read".to_owned());
            self.log.mark_state_unsure()?;
            return Ok(true);
        }
        let (version, state) = match newest {
            Some(newest) if newest.0 > version || unsure && newest.0 == version => newest,
            _ => (version, state),
        };
        if missed || log_is_behind {
            self.log.write_state(version, &state)?;
            self.log.sync()?;
        }
        match &mut self.slots {
            None => self.slots = Some(Slots::create(self.files.clone(), version, &state)?),
            // Even a slot that looks current may be only in the page cache.
            Some(slots) => slots.write(version, &state)?,
        }
        Ok(false)
    }

    /// Tries again to open a rows file that was previously set aside as unreadable. This is done only if the
    /// log no longer has all the entries needed to rebuild the rows.
    fn reopen_damaged_rows(&mut self, faults: &mut Vec<String>) -> Result<(), FileError> {
        let (map, installs) = (self.log.map(), self.log.installs());
        let (first, next) = (map.first(), map.next());
        let mut rows = self.rows.flush()?;
        if !rows.are_missing() || first == Index(1) && map.damaged().is_empty() {
            return Ok(());
        }
        let fits = |progress: &rows::Progress| {
            let after = Index(progress.applied.index.0 + 1);
            progress.installs == installs && first <= after && after <= next
        };
        if rows.reopen_damaged(fits)? {
            let reached = rows.progress().applied.index;
            faults.push(format!(
                "the rows in {} are readable again: they extend to entry {reached} and were renamed back to {}",
                rows::DAMAGED,
                rows::NAME
            ));
        }
        Ok(())
    }

    /// Ensures that the log continues where the rows end.
    fn align_log_with_rows(&mut self, log_damaged: bool, faults: &mut Vec<String>) -> Result<(), FileError> {
        let progress = self.rows.flush()?.progress().clone();
        let rows_end = progress.applied.index;
        if progress.installs > self.log.installs() {
            // The process crashed between installing a snapshot and restarting the log, or the log has lost
            // the record of that restart.
            let suspect = log_damaged || self.log.is_suspect();
            self.log.restart(Index(rows_end.0 + 1), progress.installs, suspect)?;
        } else if self.log.map().next() <= rows_end {
            let last = self.log.map().next().0 - 1;
            faults.push(format!("the log ends with entry {last}, but the rows extend to entry {rows_end}"));
            self.unsynced_from = None;
            self.log.mark_unreported_loss()?;
            self.log.restart(Index(rows_end.0 + 1), self.log.installs(), true)?;
        }
        let covered = self.log.map().damaged().iter().take_while(|(first, _)| *first <= rows_end).last();
        if let Some(&(_, last)) = covered {
            // The damaged entries are not needed, because they have already been applied to the rows.
            self.log.forget_before(Index(last.0.min(rows_end.0) + 1));
        }
        let first = self.log.map().first();
        if first.0 > rows_end.0 + 1 {
            faults.push(format!("the log begins with entry {first}, but the rows end at entry {rows_end}"));
            self.log.mark_suspect()?;
        }
        Ok(())
    }

    fn recovered(&mut self, state_lost: bool) -> Result<Recovered, FileError> {
        let map = self.log.map();
        let (version, state) = self.log.state();
        Ok(Recovered {
            state: (version > NO_STATE && !state_lost).then(|| state.to_vec().into()),
            state_lost,
            applied: self.rows.flush()?.progress().applied.clone(),
            first: map.first(),
            last: Index(map.next().0 - 1),
            terms: map.terms(),
            damaged: map.damaged().to_vec(),
            suspect: self.log.is_suspect(),
            loss: None,
        })
    }

    /// Describes the lost data and how to recover it. Returns `None` if nothing is lost.
    fn describe_losses(&self, recovered: &Recovered, log_damaged: bool) -> Option<String> {
        let Recovered { applied, first, damaged, suspect, state_lost, .. } = recovered;
        let range = |first: u64, last: u64| match last - first {
            0 => format!("entry {first}"),
            _ => format!("entries {first} to {last}"),
        };
        // Only a replicated log has a hard state.
        let is_replicated = *state_lost || self.log.state().0 > NO_STATE;
        let rows_lost = applied.index.0 + 1 < first.0;
        let mut lost = Vec::new();
        if rows_lost {
            lost.push(format!("the rows produced by {}", range(applied.index.0 + 1, first.0 - 1)));
        }
        lost.extend(damaged.iter().map(|(first, last)| range(first.0, last.0)));
        // A suspect log is one that may be missing entries. An unreplicated log cannot get them back, so it
        // stays suspect forever. For such a log, report the suspicion only if this recovery found damage.
        if lost.is_empty() && (*state_lost || *suspect && (is_replicated || log_damaged)) {
            lost.push("an unknown amount of data, possibly none".to_owned());
        }
        let remedy = match (is_replicated, rows_lost) {
            (true, _) => {
                "this server fetches the lost data from the other members automatically, and neither votes nor leads until then"
            }
            (false, true) => {
                "no other server has this data, so the agent serves nothing: restore this folder from a backup, or move it away and then accept the loss"
            }
            (false, false) => {
                "no other server has this data: restore this folder from a backup, or accept the loss by deleting its file `lost`, if you have not done so yet"
            }
        };
        (!lost.is_empty()).then(|| format!("lost: {}; {remedy}", lost.join(", ")))
    }

    /// Executes a write. It is durable by the time the next [`LogStore::sync`] returns. After an error, the
    /// store accepts no more writes.
    pub fn write(&mut self, write: &Write) -> Result<(), StoreError> {
        self.admit(write)?;
        let done = self.perform(write);
        self.fail_on_error(done)
    }

    /// Like [`LogStore::write`], but commits the rows of a [`Write::Apply`] on a background thread, and
    /// [`LogStore::sync`] does not wait for them. After a crash, the store may therefore hold an older
    /// version of the rows, together with all the entries that this version does not cover. The caller must
    /// be able to rebuild its rows from those entries.
    ///
    /// If the background commit fails, a later call to `sync` or [`LogStore::check_space`] returns the error.
    #[doc(hidden)]
    pub fn submit(&mut self, write: Write) -> Result<(), StoreError> {
        self.admit(&write)?;
        let done = match write {
            Write::Apply { applied, rows } if self.space.is_roomy => {
                self.log.sync().and_then(|()| self.rows.push(applied, rows))
            }
            write => self.perform(&write),
        };
        self.fail_on_error(done)
    }

    /// Makes all writes durable, and returns the LSN of the last one.
    pub fn sync(&mut self) -> Result<Lsn, StoreError> {
        self.check_not_failed()?;
        let done = self.sync_all().and_then(|()| self.poll_rows());
        self.fail_on_error(done)?;
        Ok(self.last)
    }

    /// Syncs the record of how far the log is durable, which reveals a later loss of the log's end. Call this
    /// about once per second, and before the store is dropped.
    pub fn secure_end(&mut self) -> Result<(), StoreError> {
        self.check_not_failed()?;
        let done = self.log.secure_end();
        self.fail_on_error(done)
    }

    /// Executes a read, which sees all earlier writes. Returns `None` for `Read::EndRows`, which has no
    /// response, and for a request that asks for a snapshot chunk out of order.
    pub fn read(&mut self, read: &Read) -> Result<Option<Found>, StoreError> {
        self.check_not_failed()?;
        let found = read_from(&mut self.log, || self.rows.flush(), read);
        self.fail_on_error(found)
    }

    /// Returns the store's folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn check_not_failed(&self) -> Result<(), StoreError> {
        match &self.failed {
            Some(reason) => Err(StoreError::Failed { path: self.path.clone(), reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// Validates a write and assigns its LSN.
    fn admit(&mut self, write: &Write) -> Result<(), StoreError> {
        self.check_not_failed()?;
        if let Some(what) = self.why_invalid(write) {
            return Err(self.fail(StoreError::InvalidWrite { path: self.path.clone(), what }));
        }
        self.last = self.last.next();
        self.space.count(write);
        Ok(())
    }

    /// Puts the store into the failed state if an operation has failed.
    fn fail_on_error<T>(&mut self, done: Result<T, FileError>) -> Result<T, StoreError> {
        done.map_err(|error| self.fail(error.at(&self.path)))
    }

    /// Stops all writing, and returns the error to report.
    fn fail(&mut self, error: StoreError) -> StoreError {
        // If the background commit has failed too, its error came first and may be the cause. But it must not
        // make a deleted log reopen.
        let is_secondary = error.allows_reopening() || matches!(error, StoreError::InvalidWrite { .. });
        let mut error = match self.rows.abandon() {
            Err(of_rows) if is_secondary => of_rows.at(&self.path),
            _ => error,
        };
        if let StoreError::Io { source, .. } = &mut error
            && source.kind() == std::io::ErrorKind::NotFound
        {
            *source = std::io::Error::new(source.kind(), format!("it or its folder {GONE}"));
        }
        self.failed = Some(error.to_string());
        error
    }

    fn perform(&mut self, write: &Write) -> Result<(), FileError> {
        match write {
            Write::State { state } => {
                // All changes since the slots were last written share one version.
                let version = self.log.state().0 + u64::from(!self.slots_due);
                self.log.write_state(version, state)?;
                self.slots_due = true;
                Ok(())
            }
            Write::Append { entry } => self.log.append(entry),
            Write::Truncate { from } => self.log.truncate(*from),
            Write::Apply { applied, rows } => {
                self.log.sync()?;
                self.rows.flush()?.apply(applied, rows)
            }
            Write::Receive { part, rows } => self.rows.flush()?.receive(*part, rows),
            Write::Install { applied } => {
                self.sync_all()?;
                let mut rows = self.rows.flush()?;
                let installs = rows.progress().installs.max(self.log.installs()) + 1;
                rows.install(applied, installs)?;
                self.log.restart(Index(applied.index.0 + 1), installs, false)
            }
            Write::Compact { upto } => self.compact(*upto),
        }
    }

    fn sync_all(&mut self) -> Result<(), FileError> {
        self.log.sync()?;
        if self.slots_due {
            let (version, state) = self.log.state();
            match &mut self.slots {
                Some(slots) => slots.write(version, state)?,
                None => self.slots = Some(Slots::create(self.files.clone(), version, state)?),
            }
            self.slots_due = false;
        }
        Ok(())
    }

    /// Returns the reason why a write is inconsistent with the store's contents, or `None` if it is valid.
    fn why_invalid(&self, write: &Write) -> Option<String> {
        let next = self.log.map().next();
        let reached = self.rows.written_index();
        let long = |bytes: usize, bytes_max: usize| {
            (bytes > bytes_max).then(|| format!("{bytes} bytes exceed the limit of {bytes_max}"))
        };
        match write {
            Write::State { state } => long(state.len(), STATE_BYTES_MAX),
            Write::Append { entry } if entry.index != next => {
                Some(format!("entry {} was appended, but entry {next} is next", entry.index))
            }
            Write::Append { entry } => long(entry.record.len(), RECORD_BYTES_MAX),
            Write::Truncate { from } => (*from <= reached || *from > next).then(|| {
                format!(
                    "cannot truncate at entry {from}: the rows end at entry {reached} and entry {next} is next"
                )
            }),
            Write::Apply { applied: Applied { index, .. }, .. } => {
                (*index < reached || *index >= next).then(|| {
                    format!("cannot write rows up to entry {index}: the stored rows end at entry {reached} and entry {next} is next")
                })
            }
            Write::Install { applied: Applied { index, .. } } => (*index < reached)
                .then(|| format!("cannot install a snapshot at entry {index}: the rows end at entry {reached}")),
            Write::Compact { upto } => (*upto > reached)
                .then(|| format!("cannot compact up to entry {upto}: the rows end at entry {reached}")),
            Write::Receive { .. } => None,
        }
    }
}

/// Executes a read against a store's log and rows. Calls `rows`, which may block, only if it needs them.
pub(super) fn read_from<F: Files, R: DerefMut<Target = Rows<F>>>(
    log: &mut Segments<F>,
    rows: impl FnOnce() -> Result<R, FileError>,
    read: &Read,
) -> Result<Option<Found>, FileError> {
    match *read {
        Read::Look(ref scan) => rows()?.scan(scan).map(|rows| Some(Found::Looked(rows))),
        Read::Entries { from, upto, bytes_max } => {
            log.read(from, upto, bytes_max).map(|entries| Some(Found::Entries { from, entries }))
        }
        Read::Rows { token, part, bytes_max } => rows()?.read(token, part, bytes_max),
        Read::EndRows { token } => {
            rows()?.close_reader(token);
            Ok(None)
        }
    }
}

impl FileError {
    /// Converts this error into a [`StoreError`] for the store at `path`.
    pub(super) fn at(self, path: &Path) -> StoreError {
        StoreError::Io { doing: self.doing, path: path.join(self.name), source: self.source }
    }
}

/// The initial and maximum segment sizes.
const SIZES: Sizes = Sizes { first: 1024 * 1024, max: 64 * 1024 * 1024 };

#[cfg(test)]
mod tests;
