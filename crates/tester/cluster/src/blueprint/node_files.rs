//! Which of the hosts' files the results of a run get.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NodeFiles {
    /// All if the unchanged ones are at most 2,000 files and 64 MiB, and the host is no container
    Auto,
    /// Also the project's files that the host has not changed
    All,
    /// Only those that the host has created or changed
    Changed,
}
