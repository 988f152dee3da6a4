//! The limits on what each host may use.

use super::Room;
use crate::document::{Mistake, Table};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    /// The standard output and standard error of all programs that a host runs during one seed.
    Output,
    Memory,
    Disk,
}

/// The limits that the file sets, in MiB.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    output: Option<u64>,
    memory: Option<u64>,
    disk: Option<u64>,
    /// It decides the other limits.
    pub(crate) room: Room,
}

impl Limit {
    /// The key that sets it in the file.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Output => "output-limit",
            Self::Memory => "memory-limit",
            Self::Disk => "disk-limit",
        }
    }

    /// The resource that it limits, for messages.
    pub(crate) fn resource(self) -> &'static str {
        match self {
            Self::Output => "output",
            Self::Memory => "memory",
            Self::Disk => "files",
        }
    }
}

impl Limits {
    pub(super) fn new(top: &Table<'_>) -> Result<Self, Mistake> {
        let read = |limit: Limit| top.get(limit.key()).map(|item| item.integer(1..=MIB_MAX)).transpose();
        Ok(Self {
            output: read(Limit::Output)?,
            memory: read(Limit::Memory)?,
            disk: read(Limit::Disk)?,
            room: Room::default(),
        })
    }

    pub(crate) fn mib(self, limit: Limit) -> u64 {
        // The results hold the output up to three times.
        let (given, least, room_bytes) = match limit {
            Limit::Output => (self.output, 256, self.room.disk / 4),
            Limit::Memory => (self.memory, 4096, self.room.memory / 10 * 9),
            Limit::Disk => (self.disk, 4096, self.room.disk / 10 * 9),
        };
        given.unwrap_or((room_bytes >> 20).clamp(least, MIB_MAX))
    }

    pub(crate) fn bytes(self, limit: Limit) -> u64 {
        self.mib(limit) << 20
    }
}

const MIB_MAX: u64 = 1 << 24;
