//! The kinds of faults: ovid's own, and those that consist of the user's commands.

use clap::ValueEnum;
use ovid_shell::Command;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    Partition,
    OneWayPartition,
    Delay,
    Reset,
    Drop,
    Duplicate,
    Pause,
    Terminate,
    Kill,
    PowerLoss,
    Wipe,
    Corrupt,
    Truncate,
    DiskFull,
    SyncError,
    ClockSkew,
    ClockJump,
    ClientPause,
    ClientKill,
    Quorum,
    /// By its place in the file.
    #[value(skip)]
    Custom(u32),
}

/// A fault that consists of the user's commands, with the placeholders of one victim.
#[derive(Debug)]
pub struct Custom {
    pub name: String,
    pub begin: Option<Command>,
    /// Runs on the victim's host while its server is stopped.
    pub offline: Option<Command>,
    pub end: Option<Command>,
}

impl Kind {
    pub fn name(self, custom: &[Custom]) -> String {
        match self {
            Self::Custom(place) => custom[place as usize].name.clone(),
            _ => self.to_possible_value().expect("only custom faults are skipped").get_name().to_owned(),
        }
    }

    pub fn is_crash(self) -> bool {
        matches!(self, Self::Kill | Self::PowerLoss) || self.destroys_data()
    }

    /// Whether it can take data that a server has synced.
    pub fn destroys_data(self) -> bool {
        matches!(self, Self::Wipe | Self::Corrupt | Self::Truncate)
    }

    pub fn restarts(self) -> bool {
        self.is_crash() || matches!(self, Self::Terminate | Self::ClientKill)
    }

    /// Whether it has a number of milliseconds for each victim.
    pub fn has_amounts(self) -> bool {
        matches!(self, Self::Delay | Self::ClockSkew | Self::ClockJump)
    }

    pub fn cuts_links(self) -> bool {
        matches!(self, Self::Partition | Self::OneWayPartition)
    }

    pub fn hits_links(self) -> bool {
        matches!(self, Self::Partition | Self::OneWayPartition | Self::Delay | Self::Reset)
            || self.hits_datagrams()
    }

    pub fn hits_datagrams(self) -> bool {
        matches!(self, Self::Drop | Self::Duplicate)
    }

    pub fn hits_clients(self) -> bool {
        matches!(self, Self::ClientPause | Self::ClientKill)
    }
}

impl Custom {
    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        [&self.begin, &self.offline, &self.end].into_iter().flatten()
    }
}
