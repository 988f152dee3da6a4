//! The limits on what each host may use.

mod room;

pub use self::room::Room;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The standard output and standard error of all programs that a host runs during one seed.
    Output,
    Memory,
    Disk,
}

/// The limits that the file sets, in MiB.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub output: Option<u64>,
    pub memory: Option<u64>,
    pub disk: Option<u64>,
    /// It decides the other limits.
    pub room: Room,
}

impl Limit {
    /// The key that sets it in the file.
    pub const fn key(self) -> &'static str {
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

    /// What its default follows, for a user who has no file in which to raise it.
    pub(crate) fn remedy_without_file(self) -> &'static str {
        match self {
            Self::Output | Self::Disk => "It follows the free space of the disk that --store is on.",
            Self::Memory => "It follows the memory of the machine.",
        }
    }
}

impl Limits {
    pub const MIB_MAX: u64 = 1 << 24;

    pub(crate) fn mib(self, limit: Limit) -> u64 {
        // The results hold the output up to three times.
        let (given, least, room_bytes) = match limit {
            Limit::Output => (self.output, 256, self.room.disk / 4),
            Limit::Memory => (self.memory, 4096, self.room.memory / 10 * 9),
            Limit::Disk => (self.disk, 4096, self.room.disk / 10 * 9),
        };
        given.unwrap_or((room_bytes >> 20).clamp(least, Self::MIB_MAX))
    }

    pub fn bytes(self, limit: Limit) -> u64 {
        self.mib(limit) << 20
    }
}
