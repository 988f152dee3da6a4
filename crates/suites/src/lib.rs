//! A suite, whose tests are reported one by one. docs/build/suites.md is its manual.
//!
//! Before the first seed, its command becomes a list of [`Part`]s by [`preparation`]: a known [`runner`] is
//! told to report every test, and compiling happens once. A part that has ended gives a [`Reading`], from the
//! output of [`go`] or [`libtest`], from a reporter inside [`python`], or from [`junit`] XML. [`Progress`]
//! judges the readings of one seed, and [`totals`] each test over all seeds.
//!
//! This crate knows no cluster. Whoever runs a part provides its [`Outputs`].
//!
//! **Invariant.** A seed is valid only if a test has passed, none has failed, and every runner has reported
//! its own end. A failure outranks any other report about the same test.

mod go;
mod junit;
mod libtest;
mod part;
mod preparation;
mod progress;
mod python;
mod reading;
mod runner;
pub mod totals;

use std::path::PathBuf;

use ovid_shell::Command;
use regex_lite::Regex;

pub use self::part::{Installation, Outputs, Part, is_report};
pub use self::preparation::{BuildFailure, build};
pub use self::progress::Progress;
pub use self::reading::{Failure, FirstFailure, Outcome, Reading, TestResult};
pub use self::runner::ends_with_runner;

#[derive(Debug, Default)]
pub struct Suite {
    pub command: Option<Command>,
    /// Where the command writes `JUnit` XML.
    pub results: Option<PathBuf>,
    /// The commands that are one test each, with their names.
    pub cases: Vec<(String, Command)>,
    /// What the output of a case must match.
    pub pass: Option<Regex>,
    /// Without phases, it runs once under the faults and must pass.
    pub phases: Vec<Phase>,
    /// Whether it is a `once` command, which need not report tests and never runs outside virtual time.
    pub is_implied: bool,
    /// The names after `--test`.
    pub chosen: Vec<String>,
    /// Set when it has been built.
    pub parts: Option<Vec<Part>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Before,
    During,
    After,
}

impl Suite {
    pub(crate) fn includes(&self, test: &str) -> bool {
        self.chosen.is_empty() || self.chosen.iter().any(|name| name == test)
    }

    pub fn parts(&self) -> &[Part] {
        self.parts.as_ref().expect("a suite is built before it runs")
    }
}

/// The name of a folder in the test's /tmp.
pub const FOLDER: &str = ".ovid-suite";

#[cfg(test)]
mod tests;
