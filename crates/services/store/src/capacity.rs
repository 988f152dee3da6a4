//! The disk space policy of a log. All limits derive from the size of the file system and from its free
//! space, so they need no configuration and adapt to the other users of the disk.
//!
//! The log tries to leave some space free, called the *margin*. As the disk fills up:
//! 1. The log is compacted earlier and earlier, because its entries may use only a quarter of the space that
//!    is available beyond the margin.
//! 2. Once the free space falls below the margin, the disk counts as full, and services refuse new data. The
//!    margin absorbs the writes that are already in flight.
//! 3. If another program uses up the margin, the log draws on its *reserve*, a preallocated file.
//! 4. If the reserve is used up too, the log fails. It can be reopened once [`has_room_to_open`] returns
//!    `true`.

use std::path::Path;

/// The size and the free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
}

impl Capacity {
    /// Measures the file system of `path`. Returns `None` if it does not report its size.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(path).ok().filter(|stat| stat.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Some(Self { total_bytes: bytes(stat.f_blocks), free_bytes: bytes(stat.f_bavail) })
    }

    /// Whether the disk counts as full. It stays full until somewhat more than the margin is free, because
    /// the free space varies by a few segments even if no data is added.
    pub(super) fn is_full(self, was_full: bool) -> bool {
        self.free_bytes < self.margin_bytes() + if was_full { LOG_BYTES_MIN } else { 0 }
    }

    /// The space that a log's segments may use, given that they now use `log_bytes`.
    pub(super) fn log_bytes_max(self, log_bytes: u64) -> u64 {
        (self.free_bytes.saturating_add(log_bytes).saturating_sub(self.margin_bytes()) / 4).max(LOG_BYTES_MIN)
    }

    /// The size limit of a segment on this disk. Compaction deletes only whole segments, so several of them
    /// must fit into the log's space.
    pub(super) fn segment_bytes_max(self) -> u64 {
        self.log_bytes_max(0) / 4
    }

    /// The size of the reserve for a log whose files use `used_bytes`. It grows with the log, so that a
    /// server with many small logs does not set much aside.
    pub(super) fn reserve_bytes(self, used_bytes: u64) -> u64 {
        (used_bytes.min(self.total_bytes / 16) / MIB).clamp(2, 32) * MIB
    }

    fn margin_bytes(self) -> u64 {
        (self.total_bytes / 10).clamp(4 * MIB, 64 * MIB).min(self.total_bytes / 4)
    }
}

/// Whether a log at `path` that has run out of space can now be opened and make progress.
pub fn has_room_to_open(path: &Path) -> bool {
    // The folder itself may not have been created.
    path.ancestors().find_map(Capacity::of).is_none_or(|capacity| capacity.free_bytes >= 2 * MIB)
}

pub(super) const MIB: u64 = 1024 * 1024;
/// Even on a full disk, a log may keep this many bytes of entries, so that a slightly lagging member can
/// catch up without a snapshot.
const LOG_BYTES_MIN: u64 = MIB;
