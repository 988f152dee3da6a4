//! Reads the output of Rust's test binaries.
//!
//! A test's own output can come between its name and its result. The final list of failures therefore decides
//! which tests have failed, and the totals must agree with the lines. With several threads, a test is named
//! only when it has ended, so the output of `--list` says which ones have not.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::listed;

use crate::output::{Output, Tail};
use crate::reading::{Outcome, Reading};

/// `list` is the output of `--list` for the only binary, or empty.
pub(crate) fn read(output: &Output, list: &str, is_serial: bool) -> Reading {
    let planned: Vec<_> = list.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    let mut all = Reading::default();
    let mut lines = output.plain_lines();
    while let Some((count, is_shuffled)) = lines.find_map(|line| announcement(&line)) {
        all.is_shuffled |= is_shuffled;
        let planned = if planned.len() == count { &planned[..] } else { &[] };
        let mut binary = Binary { count, planned, is_serial, ..Binary::default() };
        while binary.totals.is_none()
            && let Some(line) = lines.next()
        {
            binary.take(&line);
        }
        all.append("", binary.finish());
    }
    all
}

/// `all` is the output of `--list`, and `ignored` that with `--ignored` too.
pub(crate) fn read_list(all: &Output, ignored: &str) -> Reading {
    let ignored: SortedSet<_> = ignored.lines().collect();
    let mut reading = Reading { has_ended: true, ..Reading::default() };
    for line in all.lines() {
        match line.strip_suffix(": test") {
            Some(name) if ignored.contains(line.as_str()) => reading.add(name, Outcome::Skipped, "ignored"),
            Some(name) => reading.list(name),
            None => {}
        }
    }
    reading
}

/// Whether a binary has Rust's own runner, which a target with `harness = false` lacks.
pub(crate) fn is_in(binary: &[u8]) -> bool {
    memchr::memmem::find(binary, b"RUST_TEST_NOCAPTURE").is_some()
}

/// Splits the line with which a test begins into its name and the rest.
pub(crate) fn start(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.strip_prefix("test ")?.split_once(" ... ")?;
    // Another test's child may have printed the word, without a line break. Only a doctest's name has spaces.
    let name = name.rsplit_once("test ").filter(|_| !name.contains(" - ")).map_or(name, |(_, name)| name);
    Some((MODES.iter().find_map(|mode| name.strip_suffix(mode)).unwrap_or(name), rest))
}

/// The output of one binary.
#[derive(Default)]
struct Binary<'a> {
    count: usize,
    planned: &'a [&'a str],
    is_serial: bool,
    started: Vec<Started>,
    /// The tests that the runner has called slow.
    slow: Vec<String>,
    section: Section,
    /// The names in the latest list of failures.
    failures: SortedSet<String>,
    /// The output of each failed test.
    outputs: SortedMap<String, Tail>,
    totals: Option<String>,
}

/// What has followed the name of a test.
struct Started {
    name: String,
    why_ignored: Option<String>,
    has_ok: bool,
    has_failed: bool,
}

#[derive(Default, PartialEq, Eq)]
enum Section {
    #[default]
    Progress,
    Successes,
    Failures,
    /// The captured output of this test.
    Output(String),
}

impl Binary<'_> {
    fn take(&mut self, line: &str) {
        let heading = line.strip_prefix("---- ").and_then(|it| it.strip_suffix(" stdout ----"));
        if line.starts_with("test result: ") {
            self.totals = Some(line.to_owned());
        } else if line == "failures:" {
            self.section = Section::Failures;
            self.failures.clear();
        } else if self.section == Section::Progress {
            self.take_progress(line);
        } else if let Some(name) = heading.filter(|_| self.section != Section::Successes) {
            self.section = Section::Output(name.to_owned());
        } else if let Section::Output(name) = &self.section {
            self.outputs.entry(name.clone()).or_default().push(line);
        } else if self.section == Section::Failures {
            self.failures.extend(line.strip_prefix("    ").map(str::to_owned));
        }
    }

    fn take_progress(&mut self, line: &str) {
        let slow = || Some(line.strip_prefix("test ")?.split_once(" has been running for over ")?.0);
        if line == "successes:" {
            self.section = Section::Successes;
        } else if let Some((name, rest)) = start(line) {
            let why_ignored = rest.strip_prefix("ignored").map(|it| it.trim_start_matches(", ").to_owned());
            self.started.push(Started {
                name: name.to_owned(),
                why_ignored,
                has_ok: false,
                has_failed: false,
            });
        } else {
            self.slow.extend(slow().map(str::to_owned));
        }
        if let Some(test) = self.started.last_mut() {
            test.has_ok |= line.ends_with("ok");
            test.has_failed |= line.ends_with("FAILED");
        }
    }

    fn finish(self) -> Reading {
        let mut reading = self.results();
        let named: SortedSet<_> =
            reading.tests.iter().map(|it| &it.name).chain(&reading.unfinished).collect();
        let not_run = if self.totals.is_none() { self.count.saturating_sub(named.len()) } else { 0 };
        reading.not_run = not_run;
        reading
    }

    fn results(&self) -> Reading {
        let Self { count, totals, failures, .. } = self;
        let mut reading = Reading { has_ended: totals.is_some(), ..Reading::default() };
        let output = |name: &str| self.outputs.get(name).map_or_default(Tail::text);
        for Started { name, why_ignored, has_ok, has_failed } in &self.started {
            if failures.contains(name) || totals.is_none() && *has_failed {
                reading.add(name, Outcome::Failed, &output(name));
            } else if let Some(reason) = why_ignored {
                reading.add(name, Outcome::Skipped, reason);
            } else if *has_ok {
                reading.add(name, Outcome::Passed, "");
            } else {
                reading.unfinished.insert(name.clone());
            }
        }
        let has_lines = !reading.tests.is_empty();
        // With `--quiet`, only these are named.
        for name in unreported(failures.iter().map(String::as_str), &reading) {
            reading.add(name, Outcome::Failed, &output(name));
        }
        let missing = unreported(self.planned.iter().copied(), &reading);
        if totals.is_none() {
            self.explain_early_end(&mut reading, &missing);
            return reading;
        }
        // The output of another thread can spoil the line of a test.
        let passed = reading.tests.iter().filter(|test| test.outcome == Outcome::Passed).count();
        if self.total_passed() == Some(passed + missing.len()) {
            for name in missing {
                reading.add(name, Outcome::Passed, "");
            }
        }
        if !self.is_serial && self.planned.is_empty() {
            reading.unfinished.clear();
        } else if has_lines && reading.tests.len() != *count {
            reading.error =
                Some(format!("The runner announced {count} tests, but reported {}.", reading.tests.len()));
        }
        // Tests that have passed without a name are not the same as no tests.
        reading.has_ended = !reading.tests.is_empty() || self.total_passed().unwrap_or(0) == 0;
        reading
    }

    fn total_passed(&self) -> Option<usize> {
        self.totals.as_ref()?.split_once(" passed;")?.0.rsplit(' ').next()?.parse().ok()
    }

    /// Blames a test only if it must be the cause. `missing` are the planned tests without a result.
    fn explain_early_end(&self, reading: &mut Reading, missing: &[&str]) {
        reading.is_cut_short = true;
        if self.is_serial {
            reading.cut_short();
            return;
        }
        let suspects = if missing.len() == 1 {
            missing.to_vec()
        } else {
            unreported(self.slow.iter().map(String::as_str), reading)
        };
        reading.unfinished.extend(suspects.into_iter().map(str::to_owned));
        if reading.unfinished.is_empty() {
            let mut error = "The runner did not report its end.".to_owned();
            if !missing.is_empty() {
                let names = listed(missing.iter().take(NAMES_MAX));
                error = format!("{error} The first tests without a result are {names}.");
            }
            reading.error = Some(error + " With RUST_TEST_THREADS=1, it names the test that was running.");
        }
    }
}

fn unreported<'a>(names: impl Iterator<Item = &'a str>, reading: &Reading) -> Vec<&'a str> {
    let reported: SortedSet<_> = reading.tests.iter().map(|test| test.name.as_str()).collect();
    names.filter(|name| !reported.contains(*name)).collect()
}

/// The number of tests, and whether they are shuffled.
fn announcement(line: &str) -> Option<(usize, bool)> {
    let (line, is_shuffled) = line.split_once(" (shuffle seed: ").map_or((line, false), |it| (it.0, true));
    let count = line.strip_prefix("running ")?.trim_end_matches('s').strip_suffix(" test")?;
    Some((count.parse().ok()?, is_shuffled))
}

/// The file to which a part writes the output of `--list`.
pub(crate) const LIST: &str = "list";
/// The runner appends these to a name only in the line with which the test begins.
const MODES: [&str; 3] = [" - should panic", " - compile fail", " - compile"];
const NAMES_MAX: usize = 4;

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_survives_the_output_of_another_test_before_it() {
        assert_eq!(super::start("test datatest io::reads ... ok"), Some(("io::reads", "ok")));
        let doctest = "src/a test b.rs - f (line 3)";
        assert_eq!(super::start(&format!("test {doctest} ... ok")), Some((doctest, "ok")));
    }
}
