//! A suite, whose tests are reported one by one. docs/build/suites.md is its manual.
//!
//! Before the first seed, its command becomes a list of [`Part`]s: a known [`runner`] is told to report every
//! test, and [`compilation`] happens once. The [`execution`] of a part gives a [`Reading`], from the output
//! of [`go`] or [`libtest`], from a reporter inside [`python`], or from [`junit`] XML. [`totals`] judges each
//! test over all seeds.
//!
//! **Invariant.** A seed is valid only if a test has passed, none has failed, and every runner has reported
//! its own end. A failure outranks any other report about the same test.

mod compilation;
pub(crate) mod execution;
mod go;
mod junit;
mod libtest;
mod python;
pub(crate) mod runner;
pub(crate) mod totals;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use ovid_agent::sorted::SortedMap;
use serde::{Deserialize, Serialize};

pub(crate) use self::compilation::BuildFailure;
use self::runner::Runner;
use crate::file::{Command, Test};

/// One command of a suite.
#[derive(Debug)]
pub(crate) struct Part {
    command: Command,
    /// What messages call it.
    title: String,
    source: Source,
    /// Goes in front of the names of its tests.
    prefix: String,
    /// The test binary that it needs in [`FOLDER`].
    binary: Option<PathBuf>,
    /// The XML files that earlier runs have left in the user's folder.
    old_reports: Vec<PathBuf>,
}

/// Where the results of a part come from.
#[derive(Debug)]
enum Source {
    Runners(Vec<Runner>),
    /// A file or folder in the test's folder.
    Junit(PathBuf),
    /// The part is one test with this name.
    Case(String),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TestResult {
    pub(crate) name: String,
    pub(crate) outcome: Outcome,
    pub(crate) message: String,
}

/// Of several reports about one test, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    Skipped,
    Passed,
    Failed,
}

/// What runners have reported.
#[derive(Default)]
struct Reading {
    tests: Vec<TestResult>,
    /// The tests that have begun, but have no result.
    unfinished: Vec<String>,
    /// A failure outside the tests.
    error: Option<String>,
    /// Whether a runner has reported its end.
    has_ended: bool,
    /// When a test first failed, if the runner says so.
    first_failure_unix_ns: Option<u64>,
}

/// Runs the file's own script `build`, if it has one.
pub(crate) fn build(script: Option<&Command>, base: &Path) -> anyhow::Result<()> {
    if let Some(build) = script {
        compilation::run(build, &build.text, base)?;
    }
    Ok(())
}

/// Builds what the test needs, and gives its suite its parts. `base` is the folder of the file.
pub(crate) fn prepare(test: &Test, base: &Path, scratch: &Path) -> anyhow::Result<()> {
    build(test.build.as_ref(), base)?;
    let Some(suite) = &test.suite else { return Ok(()) };
    let mut parts = Vec::new();
    if let Some(command) = &suite.command {
        if let Some(path) = &suite.results {
            let old_reports = junit::existing(base, path);
            parts.push(Part { old_reports, ..Part::new(command, Source::Junit(path.clone())) });
        } else if let Some(compiled) = compilation::parts(suite, command, base, scratch)? {
            ensure!(
                !compiled.is_empty() || !suite.chosen.is_empty(),
                "`{}` has no tests to run",
                command.text
            );
            parts = compiled;
        } else {
            parts.push(runner::part(command, &suite.chosen, base));
        }
    }
    let cases = suite.cases.iter().filter(|(name, _)| suite.includes(name));
    parts.extend(cases.map(|(name, command)| Part::new(command, Source::Case(name.clone()))));
    suite.parts.set(parts).expect("a suite is prepared once");
    Ok(())
}

impl Part {
    fn new(command: &Command, source: Source) -> Self {
        Self {
            command: command.clone(),
            title: command.text.clone(),
            source,
            prefix: String::new(),
            binary: None,
            old_reports: Vec::new(),
        }
    }
}

impl Reading {
    fn add(&mut self, name: &str, outcome: Outcome, message: &str) {
        self.unfinished.retain(|other| other != name);
        let message = if outcome == Outcome::Passed { String::new() } else { excerpt(message) };
        self.tests.push(TestResult { name: name.to_owned(), outcome, message });
    }

    fn has_failure(&self) -> bool {
        self.tests.iter().any(|test| test.outcome == Outcome::Failed)
    }

    /// Notes that a runner has not reported its end. Unless a test explains that, the last one may have
    /// printed its own result.
    fn cut_short(&mut self) {
        if self.unfinished.is_empty() && !self.has_failure() {
            self.unfinished.extend(self.tests.last().map(|test| test.name.clone()));
            self.error.get_or_insert_with(|| "The runner did not report its end.".to_owned());
        }
    }

    fn append(&mut self, prefix: &str, other: Self) {
        let named = |name: &String| format!("{prefix}{name}");
        self.tests.extend(other.tests.into_iter().map(|test| TestResult { name: named(&test.name), ..test }));
        self.unfinished.extend(other.unfinished.iter().map(named));
        self.error = self.error.take().or(other.error);
        self.first_failure_unix_ns = self.first_failure_unix_ns.or(other.first_failure_unix_ns);
        self.has_ended |= other.has_ended;
    }
}

/// One result per name, in the order of their first reports.
fn distinct(tests: Vec<TestResult>) -> Vec<TestResult> {
    let mut places = SortedMap::new();
    let mut kept: Vec<TestResult> = Vec::new();
    for test in tests {
        let place = *places.entry(test.name.clone()).or_insert(kept.len());
        if place == kept.len() {
            kept.push(test);
        } else if test.outcome > kept[place].outcome {
            kept[place] = test;
        }
    }
    kept
}

/// The last lines of a text.
pub(crate) fn excerpt(text: &str) -> String {
    let lines = text.lines().rev().filter(|line| !line.trim().is_empty()).take(MESSAGE_LINES_MAX);
    let mut lines: Vec<String> = lines.map(|line| line.chars().take(LINE_CHARS_MAX).collect()).collect();
    lines.reverse();
    lines.join("\n")
}

/// A text as quoted lines, to append to a message.
pub(crate) fn quotation(text: &str) -> String {
    text.lines().flat_map(|line| ["\n    | ", line]).collect()
}

/// The name of a folder in the test's /tmp.
pub(crate) const FOLDER: &str = ".ovid-suite";
const MESSAGE_LINES_MAX: usize = 25;
const LINE_CHARS_MAX: usize = 400;
