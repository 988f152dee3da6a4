//! Commits changed rows on a background thread, so that the log's syncs do not wait for them.
//!
//! At most one transaction runs at a time. Changes that arrive meanwhile are queued, and the next transaction
//! commits them together. Each transaction starts its own thread, so an idle log has no thread.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use log::error;
use ovid_agent::{Applied, Index, Row};

use super::{FileError, Files, Rows, file_error};

/// The rows of a log that is open for writing, with the changes that are not committed yet.
#[derive(Debug)]
pub(crate) struct RowWriter<F: Files> {
    rows: Arc<Mutex<Rows<F>>>,
    running: Option<Transaction>,
    queued: Option<Changes>,
    /// The error of a failed transaction, kept until a call returns it. Nothing is committed after the
    /// failure.
    failure: Option<FileError>,
}

#[derive(Debug)]
struct Transaction {
    /// The last entry that the rows cover before and after the transaction.
    before: Index,
    after: Index,
    thread: JoinHandle<Result<(), FileError>>,
}

#[derive(Debug, Default)]
struct Changes {
    applied: Applied,
    /// The changed rows in write order, so that the last change to a key wins.
    rows: Vec<Row>,
    footprint_bytes: usize,
}

impl<F: Files> RowWriter<F> {
    pub(crate) fn new(rows: Rows<F>) -> Self {
        Self { rows: Arc::new(Mutex::new(rows)), running: None, queued: None, failure: None }
    }

    /// Returns the last entry that the rows cover once all changes are committed.
    pub(crate) fn written_index(&self) -> Index {
        let queued = self.queued.as_ref().map(|changes| changes.applied.index);
        let running = self.running.as_ref().map(|transaction| transaction.after);
        queued.or(running).unwrap_or_else(|| self.durable_index())
    }

    /// Returns the last entry that the rows are known to cover durably. Never blocks.
    pub(crate) fn durable_index(&self) -> Index {
        match &self.running {
            Some(transaction) => transaction.before,
            None => lock(&self.rows).progress().applied.index,
        }
    }

    /// Queues changes. If the queue is then full, waits for the running transaction (back-pressure).
    pub(crate) fn push(&mut self, applied: Applied, mut rows: Vec<Row>) -> Result<(), FileError> {
        let footprint =
            |row: &Row| size_of::<Row>() + row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        let queued = self.queued.get_or_insert_default();
        queued.applied = applied;
        queued.footprint_bytes += rows.iter().map(footprint).sum::<usize>();
        queued.rows.append(&mut rows);
        if queued.footprint_bytes > QUEUED_BYTES_MAX {
            self.join();
        }
        self.poll()
    }

    /// Collects the result of a finished transaction, and starts the next one.
    pub(crate) fn poll(&mut self) -> Result<(), FileError> {
        if self.running.as_ref().is_some_and(|transaction| transaction.thread.is_finished()) {
            self.join();
        }
        if self.running.is_none() {
            self.start();
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Commits all changes, and returns the rows.
    pub(crate) fn flush(&mut self) -> Result<MutexGuard<'_, Rows<F>>, FileError> {
        self.commit_all();
        self.failure.take().map_or_else(|| Ok(lock(&self.rows)), Err)
    }

    /// Like [`Self::flush`], but on failure returns `None` and keeps the error for a later call to report.
    pub(crate) fn try_flush(&mut self) -> Option<MutexGuard<'_, Rows<F>>> {
        self.commit_all();
        self.failure.is_none().then(|| lock(&self.rows))
    }

    /// Discards the queued changes, and returns the result of the running transaction.
    pub(crate) fn abandon(&mut self) -> Result<(), FileError> {
        self.queued = None;
        self.flush().map(drop)
    }

    fn start(&mut self) {
        let Some(changes) = self.take_queued() else { return };
        let (before, after) = (self.durable_index(), changes.applied.index);
        let (rows, changes) = (Arc::clone(&self.rows), Arc::new(changes));
        let commit = move || lock(&rows).apply(&changes.applied, &changes.rows);
        match thread::Builder::new().name("rows".into()).spawn(commit.clone()) {
            Ok(thread) => self.running = Some(Transaction { before, after, thread }),
            // No thread could be started, so commit on this thread.
            Err(_) => self.failure = commit().err(),
        }
    }

    fn commit_all(&mut self) {
        self.join();
        if let Some(changes) = self.take_queued() {
            self.failure = lock(&self.rows).apply(&changes.applied, &changes.rows).err();
        }
    }

    fn take_queued(&mut self) -> Option<Changes> {
        self.queued.take().filter(|_| self.failure.is_none())
    }

    fn join(&mut self) {
        if let Some(Transaction { thread, .. }) = self.running.take() {
            let panicked = |_| Err(file_error("write to")(io::Error::other("the thread has panicked")));
            self.failure = thread.join().unwrap_or_else(panicked).err();
        }
    }
}

impl<F: Files> Drop for RowWriter<F> {
    /// Waits for the thread, which holds the lock on the folder.
    fn drop(&mut self) {
        if let Err(FileError { doing, name, source }) = self.flush() {
            error!("store: cannot {doing} {name} while closing the log why=\"{source}\"");
        }
    }
}

fn lock<F: Files>(rows: &Mutex<Rows<F>>) -> MutexGuard<'_, Rows<F>> {
    rows.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The memory that queued changes may use. Logs write their rows after every 4 MiB of records.
const QUEUED_BYTES_MAX: usize = 16 * 1024 * 1024;
