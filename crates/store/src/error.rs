//! Errors of a log on disk.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

/// Why a log could not be opened or written.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The system refused an operation. If this happens while opening, nothing has changed except that folders may
    /// have been created. If it happens while appending, the records may or may not be on the disk, and the log
    /// accepts no more: see [`StoreError::Failed`].
    #[error("cannot {doing} {path}: {source}")]
    Io {
        /// The operation, as a verb.
        doing: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// Another process has the log open. Nothing has changed; stop the other process, or give this box another data
    /// folder.
    #[error("{0} is in use by another process: stop that one, or choose another folder for the data")]
    InUse(PathBuf),
    /// A log in the older one-file format cannot be imported. No record has changed.
    #[error("{path} is a log of one file, from before logs had folders, and cannot be taken over: {what}")]
    OldLog {
        /// The file.
        path: PathBuf,
        /// The obstacle, and what to do about it.
        what: String,
    },
    /// An agent that is a log itself requested a write that contradicts the contents of the log. Nothing was written;
    /// the agent is at fault.
    #[error("{path} cannot do what was asked for: {what}")]
    InvalidWrite {
        /// The log.
        path: PathBuf,
        /// The contradiction.
        what: String,
    },
    /// An earlier write or sync failed. A failed sync is not tried again: the system may have dropped what it could
    /// not write, and report success the next time. Opening the log again shows what is on the disk.
    #[error("{path} takes no more records since {reason}")]
    Failed {
        /// The log.
        path: PathBuf,
        /// The earlier error.
        reason: String,
    },
}
