//! Reads the output of Rust's test binaries.
//!
//! A test's own output can come between its name and its result. The final list of failures therefore decides
//! which tests have failed, and the totals must agree with the lines. With several threads, a test is named
//! only when it has ended, so the output of `--list` says which ones have not.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::listed;

use crate::reading::{Outcome, Reading};

/// `list` is the output of `--list` for the only binary, or empty.
pub(crate) fn read(output: &str, list: &str, is_serial: bool) -> Reading {
    let planned: Vec<_> = list.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    let mut all = Reading::default();
    let mut lines = output.lines();
    while let Some(count) = lines.find_map(announced_count) {
        let mut body = Vec::new();
        let totals = lines.find(|line| {
            body.push(*line);
            line.starts_with("test result: ")
        });
        let planned = if planned.len() == count { &planned[..] } else { &[] };
        all.append("", Binary { count, lines: &body, totals, planned, is_serial }.read());
    }
    all
}

/// `all` is the output of `--list`, and `ignored` that with `--ignored` too.
pub(crate) fn read_list(all: &str, ignored: &str) -> Reading {
    let ignored: SortedSet<_> = ignored.lines().collect();
    let mut reading = Reading { has_ended: true, ..Reading::default() };
    for line in all.lines() {
        match line.strip_suffix(": test") {
            Some(name) if ignored.contains(line) => reading.add(name, Outcome::Skipped, "ignored"),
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

/// The output of one binary.
struct Binary<'a> {
    count: usize,
    lines: &'a [&'a str],
    totals: Option<&'a str>,
    planned: &'a [&'a str],
    is_serial: bool,
}

impl Binary<'_> {
    fn read(&self) -> Reading {
        let Self { count, lines, totals, .. } = *self;
        let mut reading = Reading { has_ended: totals.is_some(), ..Reading::default() };
        let is_heading = |line: &&str| ["failures:", "successes:"].contains(line);
        let (progress, details) = lines.split_at(lines.iter().position(is_heading).unwrap_or(lines.len()));
        let list = details.rsplit(|line| *line == "failures:").next().filter(|it| it.len() < details.len());
        let failures: SortedSet<_> =
            list.into_iter().flatten().filter_map(|it| it.strip_prefix("    ")).collect();
        let outputs = captured(details);
        let output = |name: &str| outputs.get(name).map_or("", String::as_str);
        let start = |line| Some(str::strip_prefix(line, "test ")?.split_once(" ... ")?.0);
        for own in progress.chunk_by(|_, next| !next.starts_with("test ") || !next.contains(" ... ")) {
            let Some(name) = start(own[0]) else { continue };
            let name = name.trim_end_matches(" - should panic");
            let ends_with = |word| own.iter().any(|line| line.ends_with(word));
            if failures.contains(name) || totals.is_none() && ends_with("FAILED") {
                reading.add(name, Outcome::Failed, output(name));
            } else if let Some((_, reason)) = own[0].split_once(" ... ignored") {
                reading.add(name, Outcome::Skipped, reason.trim_start_matches(", "));
            } else if ends_with("ok") {
                reading.add(name, Outcome::Passed, "");
            } else {
                reading.unfinished.insert(name.to_owned());
            }
        }
        let has_lines = !reading.tests.is_empty();
        // With `--quiet`, only these are named.
        for name in unreported(failures.iter().copied(), &reading) {
            reading.add(name, Outcome::Failed, output(name));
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
        } else if has_lines && reading.tests.len() != count {
            reading.error =
                Some(format!("The runner announced {count} tests, but reported {}.", reading.tests.len()));
        }
        // Tests that have passed without a name are not the same as no tests.
        reading.has_ended = !reading.tests.is_empty() || self.total_passed().unwrap_or(0) == 0;
        reading
    }

    fn total_passed(&self) -> Option<usize> {
        self.totals?.split_once(" passed;")?.0.rsplit(' ').next()?.parse().ok()
    }

    /// Blames a test only if it must be the cause. `missing` are the planned tests without a result.
    fn explain_early_end(&self, reading: &mut Reading, missing: &[&str]) {
        reading.is_cut_short = true;
        if self.is_serial {
            reading.cut_short();
            return;
        }
        let slow =
            |line| Some(str::strip_prefix(line, "test ")?.split_once(" has been running for over ")?.0);
        let suspects = if missing.len() == 1 {
            missing.to_vec()
        } else {
            unreported(self.lines.iter().copied().filter_map(slow), reading)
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

fn announced_count(line: &str) -> Option<usize> {
    line.strip_prefix("running ")?.trim_end_matches('s').strip_suffix(" test")?.parse().ok()
}

/// The output of each failed test.
fn captured<'a>(details: &[&'a str]) -> SortedMap<&'a str, String> {
    let mut outputs = SortedMap::new();
    for section in details.chunk_by(|_, next| !next.starts_with("---- ") && *next != "failures:") {
        if let Some(name) = section[0].strip_prefix("---- ").and_then(|it| it.strip_suffix(" stdout ----")) {
            outputs.entry(name).or_insert_with(|| section[1..].join("\n"));
        }
    }
    outputs
}

/// The file to which a part writes the output of `--list`.
pub(crate) const LIST: &str = "list";
const NAMES_MAX: usize = 4;
