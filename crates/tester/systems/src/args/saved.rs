//! The flags that concern saved failures.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Saved failures")]
pub(crate) struct SavedArgs {
    /// What a search does with the folder ovid-regressions beside FILE [default: on, but a failure that is
    /// saved without this flag is provisional]
    #[arg(long = "saved-failures", value_name = "MODE", env = "OVID_SAVED_FAILURES", hide_env_values = true)]
    #[arg(value_enum)]
    pub(crate) mode: Option<Mode>,
    /// Instead of seeds, run only this saved failure, or those in this folder
    #[arg(id = "saved", long, value_name = "PATH", conflicts_with_all = OTHER_RUNS)]
    pub(crate) path: Option<PathBuf>,
    /// The number of runs around a saved failure whose seed no longer fails [default: as in its file]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=ATTEMPTS_MAX))]
    pub(crate) attempts: Option<u64>,
    /// Repeat only this run around the failure of --saved. A search prints this flag
    #[arg(long, value_name = "NUMBER", group = "one_run", requires = "saved", conflicts_with = "attempts")]
    #[arg(conflicts_with_all = OTHER_RUNS, value_parser = clap::value_parser!(u64).range(..=ATTEMPTS_MAX))]
    pub(crate) attempt: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// Run the saved failures first, and save a new one
    On,
    /// Run them, but save none
    ReadOnly,
    /// Neither run nor save any
    Off,
}

impl SavedArgs {
    pub(crate) fn replaces_seeds(&self) -> bool {
        self.path.is_some() && self.attempt.is_none()
    }

    /// Why a single run proves nothing although it has passed.
    pub(crate) fn doubt(&self) -> Option<String> {
        self.attempt.map(|_| format!("One attempt cannot show that a failure is fixed.{ALL_ATTEMPTS}"))
    }
}

/// The flags that cannot go with `--saved`.
const OTHER_RUNS: [&str; 11] = [
    "init",
    "merge",
    "seed",
    "seeds",
    "shard",
    "only_requests",
    "only_faults",
    "crash_point",
    "fault",
    "reseed",
    "for_grader",
];

pub(crate) const ATTEMPTS_MAX: u64 = 100_000;

pub(crate) const ALL_ATTEMPTS: &str =
    " Without --attempt and --hash, the command searches around the saved failure.";
