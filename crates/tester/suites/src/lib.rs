//! A suite, whose tests are reported one by one. docs/build/suites.md is its manual.
//!
//! Before the first seed, its command becomes a list of [`Part`]s by [`preparation`]: a known [`runner`] is
//! told to report every test, and compiling happens once. A part that has ended gives a [`Reading`], from the
//! output of [`go`], [`libtest`] or [`automake`], from [`reporters`] inside interpreters, from [`junit`] XML,
//! from [`tap`], from an autograder for [`gradescope`] or from a script's [`verdicts`]. Its [`timeline`] says
//! what may have made a test fail. [`Progress`] judges the readings of one seed, and [`totals`] each test
//! over all seeds.
//!
//! A run may have another [`order`] of the tests, which fills the [`slots`] of its commands. The [`output`]
//! of a part is read as a stream. A [`watchdog`] ends a part that makes no progress, and experiments end its
//! [`hangs`] sooner. A [`catalog`] keeps the results of many seeds in the space of one.
//!
//! This crate does not depend on a cluster. The caller runs each part and provides its [`Outputs`].
//!
//! **Invariant.** A seed is valid only if a test has passed, none has failed, and every runner has reported
//! its own end. A failure outranks any other report about the same test. An exit status alone passes a
//! test only if no known runner has started.

mod automake;
mod catalog;
mod ctest;
mod go;
mod go_crash;
mod go_json;
mod go_plan;
mod gradescope;
mod hangs;
mod headline;
mod java;
mod junit;
mod libtest;
mod nextest;
mod order;
mod output;
mod part;
mod preparation;
mod progress;
mod reading;
mod reporters;
mod runner;
mod slots;
mod tap;
mod timeline;
pub mod totals;
mod verdicts;
mod watchdog;

use std::path::PathBuf;

use ovid_shell::Command;
use regex_lite::Regex;

pub use self::catalog::{Catalog, Detail, PackedTests};
pub use self::hangs::{Durations, HangLimits};
pub use self::output::{Output, read_report};
pub use self::part::{Installation, Outputs, Part, is_report, is_runner_report};
pub use self::preparation::{BuildFailure, build};
pub use self::progress::Progress;
pub use self::reading::{Failure, FirstFailure, Grading, Mark, Outcome, Reading, TestResult, failed_tests};
pub use self::reporters::{files_for_imports, watch_imports_in};
pub use self::runner::{ends_with_known_runner, ends_with_runner};
pub use self::timeline::{Difference, DifferenceKind, Stretch};
pub use self::watchdog::{Expiry, Timeouts, Watchdog};

#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they follow from flags")]
pub struct Suite {
    pub command: Option<Command>,
    /// Where the command writes `JUnit` XML, or Gradescope's JSON.
    pub results: Option<PathBuf>,
    /// The commands that are one test each, with their names.
    pub cases: Vec<(String, Command)>,
    /// What the output of a case must match.
    pub pass: Option<Regex>,
    /// Finds the results in the lines that the command prints; see [`verdicts`].
    pub verdicts: Option<Regex>,
    /// Without phases, it runs once under the faults and must pass.
    pub phases: Vec<Phase>,
    /// Whether it is a `once` command, which need not report tests and never runs outside virtual time.
    pub is_implied: bool,
    /// Whether it is the command after `ovid test --`, which runs as in the user's shell and is at least one
    /// test.
    pub is_bare: bool,
    /// Whether it earns points, so that a silent test binary may be an early exit of a wrong upload.
    pub is_graded: bool,
    /// Set if it may import an upload's Python modules. These files are the lab's own.
    pub lab_files: Option<Vec<String>>,
    /// Whether the runners that can name their tests without running them only do that. Cases are left out.
    pub only_lists: bool,
    /// The names after `--test`.
    pub chosen: Vec<String>,
    /// Seeds the order of its tests; see [`Suite::arranged`].
    pub shuffle: Option<u64>,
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
        self.chosen.is_empty() || self.chosen.iter().any(|name| covers(name, test))
    }

    /// Whether its command starts a whole autograder for Gradescope.
    pub fn is_autograder(&self) -> bool {
        let mut words = self.command.iter().flat_map(|command| ovid_shell::commands(&command.text)).flatten();
        words.any(|word| word.name() == gradescope::PROGRAM)
    }

    pub fn parts(&self) -> &[Part] {
        self.parts.as_ref().expect("a suite is built before it runs")
    }
}

/// Whether a name after `--test` stands for a test. It stands for all its sets of parameters, as in
/// `name[1]`.
pub(crate) fn covers(name: &str, test: &str) -> bool {
    test.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('['))
}

/// The name of a folder in the test's /tmp.
pub const FOLDER: &str = ".ovid-suite";

#[cfg(test)]
mod tests;
