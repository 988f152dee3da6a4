//! Stands in for `whole.rs` in a build without the feature `full`: explains that the other commands are
//! missing.

#![expect(clippy::needless_pass_by_value, reason = "called in the same way in both builds")]

use std::process::ExitCode;

use clap::Subcommand;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use ovid_agent::Registry;

/// Empty: a program cannot add anything in this build.
#[derive(Default)]
pub(super) struct Extras {}

/// Empty: this build has no further commands.
#[derive(Debug, Subcommand)]
pub(super) enum Command {}

pub(super) fn run(command: Command, _registry: &Registry, _extras: Extras) -> anyhow::Result<ExitCode> {
    match command {}
}

/// Adds to an error about an unknown command how to get the full program.
pub(super) fn explain(mut error: Error) -> Error {
    if error.kind() == ErrorKind::InvalidSubcommand {
        let tip = "this is the reduced build for labs; `cargo build --release` builds the full program";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
