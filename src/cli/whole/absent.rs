//! Replaces `whole.rs` in a build without the feature `full`. That build has only the commands `server` and
//! `trace`, so this module defines no commands, and tells users how to get the missing ones.

#![expect(clippy::needless_pass_by_value, reason = "called in the same way in both builds")]

use std::process::ExitCode;

use clap::Subcommand;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use ovid_agent::Registry;

/// The additions that a program can make to the command line, such as its own scenarios. This build supports
/// none, so the struct is empty.
#[derive(Default)]
pub(super) struct Extras {}

/// The commands that need the feature `full`. This build has none of them, so the enum is empty.
#[derive(Debug, Subcommand)]
pub(super) enum Command {}

pub(super) fn run(command: Command, _registry: &Registry, _extras: Extras) -> anyhow::Result<ExitCode> {
    match command {}
}

/// If `error` reports an unknown command, adds a tip that explains how to build the full program.
pub(super) fn explain(mut error: Error) -> Error {
    if error.kind() == ErrorKind::InvalidSubcommand {
        let tip = "this is the reduced build for labs; `cargo build --release` builds the full program";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
