//! The values of `--faults`.

use clap::ValueEnum;
use clap::builder::PossibleValue;

use crate::chaos::faults::FaultKind;

/// A fault named on the command line. `Full` is not a [`FaultKind`], because full-disk faults have their own
/// schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultName {
    Kind(FaultKind),
    Full,
}

impl FaultName {
    pub(super) fn kind(self) -> Option<FaultKind> {
        match self {
            Self::Kind(kind) => Some(kind),
            Self::Full => None,
        }
    }
}

impl ValueEnum for FaultName {
    fn value_variants<'a>() -> &'a [Self] {
        use FaultKind::{Cut, Freeze, Kill, Move, Wipe};
        &[
            Self::Kind(Kill),
            Self::Kind(Freeze),
            Self::Kind(Cut),
            Self::Kind(Wipe),
            Self::Kind(Move),
            Self::Full,
        ]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Self::Kind(kind) => kind.to_possible_value(),
            Self::Full => Some(PossibleValue::new("full").help(
                "Another writer fills the disks of one, several or all servers, during the other faults too",
            )),
        }
    }
}
