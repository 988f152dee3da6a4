//! Returns the space of deleted rows to the file system. The database normally keeps that space for later
//! rows. Shrinking the database requires reading its whole file, so this is done only when the disk is full.

use redb::{CompactionError, CompactionMode};

use super::{DatabaseExt, FileError, Files, NAME, RECEIVED, Rows, catch_panics, file_error, from_redb};

/// What is known about the unused space in the database file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slack {
    /// The size of the rows that were deleted since the file was last shrunk.
    pub(super) freed_bytes: u64,
    /// Whether the staged rows belong to a snapshot that may still be installed.
    pub(super) is_receiving: bool,
}

impl Slack {
    /// The unused space is unknown at startup, and after an installed snapshot has replaced the rows.
    pub(super) const UNKNOWN: Self = Self { freed_bytes: u64::MAX, is_receiving: false };
}

/// Returns the length of the database file.
pub(crate) fn file_bytes(files: &impl Files) -> u64 {
    files.open(NAME).and_then(|file| files.len(&file)).unwrap_or(0)
}

impl<F: Files> Rows<F> {
    /// Shrinks the file, if enough rows were deleted to justify the work.
    pub(crate) fn shrink(&mut self) -> Result<(), FileError> {
        let is_worthwhile = self.slack.freed_bytes >= FREED_BYTES_MIN.max(file_bytes(&self.files) / 256);
        // Pages cannot move while a snapshot is being read.
        let database = self.database.as_mut().filter(|_| is_worthwhile && self.readers.is_empty());
        let Some(database) = database else { return Ok(()) };
        if !self.slack.is_receiving {
            let deleted =
                database.change(|change| change.delete_table(RECEIVED).map(drop).map_err(from_redb));
            deleted.map_err(file_error("write to"))?;
        }
        let is_shrunk = catch_panics(|| match database.compact(CompactionMode::Balanced) {
            Ok(_) => Ok(true),
            Err(CompactionError::TransactionInProgress) => Ok(false),
            Err(error) => Err(from_redb(error)),
        });
        if is_shrunk.map_err(file_error("shrink"))? {
            self.slack.freed_bytes = 0;
        }
        Ok(())
    }
}

const FREED_BYTES_MIN: u64 = 256 * 1024;
