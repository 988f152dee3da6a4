//! Support for backing up a log while it is in use.

use std::io::{self, ErrorKind};

use bytes::Bytes;
use ovid_agent::{Found, Index};

use super::{FileError, Files, LogStore, StoreError};

impl<F: Files> LogStore<F> {
    /// Returns the hard state (Raft's term and vote).
    pub fn state(&self) -> Bytes {
        Bytes::copy_from_slice(self.log.state().1)
    }

    /// Returns the index of the last entry that the snapshot durably covers.
    pub fn rows_index(&self) -> Index {
        self.rows.durable_index()
    }

    /// Sets or clears a retention hold. With `Some((from, bytes_max))`, compaction keeps the entries starting
    /// at `from`, as long as that retains at most `bytes_max` extra bytes.
    pub fn hold(&mut self, held: Option<(Index, u64)>) {
        self.held = held;
    }

    /// Returns the last entry that may be deleted when compaction up to `upto` is requested. The retention
    /// hold can make this lower than `upto`, unless the disk needs the space.
    pub(super) fn compactable(&self, upto: Index) -> Index {
        let Some((from, bytes_max)) = self.held else { return upto };
        let spared = upto.min(Index(from.0.saturating_sub(1)));
        let held_bytes = self.log.compactable_bytes(upto) - self.log.compactable_bytes(spared);
        if held_bytes <= bytes_max.min(self.space.log_bytes_max) { spared } else { upto }
    }

    /// Reads one chunk of the snapshot. Unlike other read errors, an error here does not put the store into
    /// the failed state, because the service may never need the damaged row.
    pub fn rows_for_backup(
        &mut self,
        token: u64,
        part: u64,
        bytes_max: usize,
    ) -> Result<Option<Found>, StoreError> {
        self.check_not_failed()?;
        // If a background commit has failed, leave its error for the next sync or space check to return, so
        // that the log's agent is notified.
        let Some(mut rows) = self.rows.try_flush() else {
            let reason = "its rows could not be written".to_owned();
            return Err(StoreError::Failed { path: self.path.clone(), reason });
        };
        let found = rows.read(token, part, bytes_max);
        found.inspect_err(|_| rows.close_reader(token)).map_err(|error| error.at(&self.path))
    }

    /// Returns the ID that distinguishes this log from any other log that the same agent had before or will
    /// have later. If there is no ID yet, stores and returns `fresh`.
    pub fn backup_identity(&self, fresh: u64) -> Result<u64, StoreError> {
        let read_or_write = || -> io::Result<u64> {
            let mut bytes = [0; 8];
            match self.files.open(IDENTITY).and_then(|file| self.files.read_at(&file, &mut bytes, 0)) {
                Ok(8) if bytes != [0; 8] => return Ok(u64::from_le_bytes(bytes)),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let file = self.files.create(IDENTITY)?;
            self.files.write_at(&file, &fresh.to_le_bytes(), 0)?;
            self.files.sync(&file)?;
            self.files.sync_folder()?;
            Ok(fresh)
        };
        read_or_write()
            .map_err(|source| FileError { doing: "use", name: IDENTITY.to_owned(), source }.at(&self.path))
    }
}

const IDENTITY: &str = "backup-identity";
