//! The errors of an on-disk log.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use super::reserve::is_no_space;

/// The reason why a log could not be opened or written.
#[derive(Debug, Error)]
pub enum StoreError {
    /// An I/O operation failed. If this happens while opening, nothing has changed except that folders may
    /// have been created. If it happens while appending, the records may or may not be on disk, and the log
    /// accepts no more writes: see [`StoreError::Failed`].
    #[error("cannot {doing} {path}: {source}")]
    Io {
        /// The operation, as a verb.
        doing: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another process has the log open. Nothing has changed. Stop the other process, or give this server a
    /// different data folder.
    #[error("{0} is in use by another process: stop that process, or choose another data folder")]
    InUse(PathBuf),
    /// A log in the legacy single-file format cannot be imported. No record has changed.
    #[error("{path} is a log in the old single-file format and cannot be imported: {what}")]
    OldLog {
        /// The file.
        path: PathBuf,
        /// The problem and its remedy.
        what: String,
    },
    /// An agent that manages its own log requested a write that is inconsistent with the log's contents.
    /// Nothing was written. This is a bug in the agent.
    #[error("invalid write to {path}: {what}")]
    InvalidWrite {
        /// The log.
        path: PathBuf,
        /// A description of the inconsistency.
        what: String,
    },
    /// An earlier write or sync failed. A failed sync is never retried, because the kernel may have dropped
    /// the dirty pages and would then report success. Reopen the log to find out what is on disk.
    #[error("{path} accepts no more records after an earlier error: {reason}")]
    Failed {
        /// The log.
        path: PathBuf,
        /// The earlier error.
        reason: String,
    },
}

impl StoreError {
    /// Whether the only cause is a lack of space, so that the log may be opened again once there is room.
    pub fn is_disk_full(&self) -> bool {
        self.allows_reopening() && matches!(self, Self::Io { source, .. } if is_no_space(source))
    }

    /// Whether this is an I/O error after which the log may be opened again.
    ///
    /// That includes a failed sync, because opening a log writes again whatever the page cache may hold and
    /// the disk may lack. It excludes a deleted log, which would come back empty.
    pub fn allows_reopening(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() != io::ErrorKind::NotFound)
    }
}
