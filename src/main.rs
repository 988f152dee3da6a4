//! The `ovid` command; its implementation is in [`ovid::cli`].

use std::process::ExitCode;

use ovid::agent::Registry;

/// The files that `ovid master`, `ovid grade` and `ovid lab` need, embedded by `build.rs`.
#[cfg(feature = "tester")]
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/course.rs"));

#[cfg(feature = "tester")]
fn main() -> ExitCode {
    ovid::cli::run_with_files(Registry::builtin(), FILES)
}

#[cfg(not(feature = "tester"))]
fn main() -> ExitCode {
    ovid::cli::run(Registry::builtin())
}
