//! Limits a log's disk usage according to the policy in the module `capacity`.

use bytes::Bytes;
use ovid_agent::{DiskSpace, Index, Row, Write};

use super::{FileError, Files, LogStore, StoreError, rows};
use crate::capacity::MIB;

#[derive(Debug)]
pub(super) struct Space {
    is_full: bool,
    /// Whether the last check found enough free space to commit rows in the background. That is risky on a
    /// nearly full disk: uncommitted rows need space that no check has accounted for, and they delay
    /// compaction.
    pub(super) is_roomy: bool,
    /// The space that the disk can spare for segments, as of the last check.
    pub(super) log_bytes_max: u64,
    /// The approximate number of bytes written since the last check.
    unchecked_bytes: usize,
    /// The index up to which the agent has allowed compaction. Some of these entries may have to stay,
    /// because a backup needs them or the durable rows do not cover them yet.
    released: Index,
    /// The highest index up to which compaction has been attempted. It lags behind `released` until the
    /// durable rows catch up.
    compacted: Index,
}

impl Default for Space {
    fn default() -> Self {
        Self {
            is_full: false,
            is_roomy: false,
            log_bytes_max: u64::MAX,
            unchecked_bytes: CHECK_BYTES,
            released: Index(0),
            compacted: Index(0),
        }
    }
}

impl Space {
    pub(super) fn count(&mut self, write: &Write) {
        let of_row = |row: &Row| row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        let bytes = match write {
            Write::Append { entry } => entry.record.len(),
            Write::Apply { rows, .. } | Write::Receive { rows, .. } => rows.iter().map(of_row).sum(),
            Write::Install { .. } => CHECK_BYTES,
            Write::State { .. } | Write::Truncate { .. } | Write::Compact { .. } => 0,
        };
        self.unchecked_bytes = self.unchecked_bytes.saturating_add(bytes + WRITE_OVERHEAD_BYTES);
    }
}

impl<F: Files> LogStore<F> {
    /// Whether the log's own use of the disk has changed enough to call [`LogStore::check_space`].
    pub fn is_space_check_due(&self) -> bool {
        self.space.unchecked_bytes >= CHECK_BYTES
    }

    /// Frees as much space as possible without involving the agent, refills the reserve, and reports the
    /// result. Returns `None` if the file system does not report its size. Call this regularly, because other
    /// programs use the disk too.
    pub fn check_space(&mut self) -> Result<Option<DiskSpace>, StoreError> {
        self.check_not_failed()?;
        let space = self.make_room();
        self.space.unchecked_bytes = 0;
        self.fail_on_error(space)
    }

    fn make_room(&mut self) -> Result<Option<DiskSpace>, FileError> {
        let before = self.files.capacity();
        self.space.is_roomy = before.is_none_or(|capacity| capacity.free_bytes >= ROOMY_BYTES);
        if !self.space.is_roomy {
            drop(self.rows.flush()?);
        }
        self.poll_rows()?;
        let Some(before) = before else { return Ok(None) };
        self.space.log_bytes_max = before.log_bytes_max(self.log.bytes());
        if self.space.released > Index(0) {
            self.compact(self.space.released)?;
        }
        // Shrinking the rows file temporarily needs extra space. Do it only if the reserve can supply some,
        // so that it does not make the log fail.
        if before.is_full(self.space.is_full) && self.files.keep_reserve(MIB) {
            self.rows.flush()?.shrink()?;
        }
        // Without rows, nothing can be compacted.
        if self.rows_index() > Index(0) {
            self.log.end_segment_above(self.space.log_bytes_max)?;
        }
        let rows_bytes = rows::file_bytes(&self.files);
        let has_reserve = self.files.keep_reserve(before.reserve_bytes(self.log.bytes() + rows_bytes));
        let after = self.files.capacity().unwrap_or(before);
        self.space.is_full = !has_reserve || after.is_full(self.space.is_full);
        // Old entries only serve members that lag behind. Once the entries are much larger than the rows, it
        // is cheaper to send the rows (Ongaro's thesis, section 5.1.2).
        let bytes_max = self.space.log_bytes_max.min(USEFUL_BYTES_MIN.max(2 * rows_bytes));
        Ok(Some(DiskSpace::new(self.space.is_full, after.free_bytes, self.log.compaction_target(bytes_max))))
    }

    /// Advances the background commits, and runs any compaction that was waiting for them.
    pub(super) fn poll_rows(&mut self) -> Result<(), FileError> {
        self.rows.poll()?;
        if self.space.released.min(self.rows.durable_index()) > self.space.compacted {
            self.compact(self.space.released)?;
        }
        Ok(())
    }

    /// Deletes the segments that hold only entries up to `upto`, unless a backup or the recovery of the rows
    /// still needs them.
    pub(super) fn compact(&mut self, upto: Index) -> Result<(), FileError> {
        self.space.released = self.space.released.max(upto);
        let upto = upto.min(self.rows.durable_index());
        self.space.compacted = self.space.compacted.max(upto);
        let before = self.log.bytes();
        self.log.compact(self.compactable(upto))?;
        if self.log.bytes() < before {
            // Make a space check due, so that the reserve is refilled before another program takes the freed
            // space.
            self.space.unchecked_bytes = CHECK_BYTES;
        }
        Ok(())
    }
}

/// The space is checked after this many bytes have been written.
const CHECK_BYTES: usize = 256 * 1024;
/// With less free space than this, rows are committed synchronously.
const ROOMY_BYTES: u64 = 512 * MIB;
const WRITE_OVERHEAD_BYTES: usize = 32;
/// If the disk has enough space, a log may always grow to this size, however small its rows are.
const USEFUL_BYTES_MIN: u64 = 64 * MIB;
