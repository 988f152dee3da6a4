//! Reads the verbose output of `go test` and of its binaries. A subtest counts as a part of its parent.

use ovid_agent::sorted::{SortedMap, SortedSet};

use crate::reading::{Outcome, Reading};

/// The output of one binary.
#[derive(Default)]
struct Package<'a> {
    name: Option<&'a str>,
    reading: Reading,
    /// What each test that has begun has printed.
    outputs: SortedMap<&'a str, String>,
    current: &'a str,
    /// The tests that wait for their turn to run in parallel.
    paused: SortedSet<&'a str>,
    /// For each test with subtests, whether all were skipped.
    are_subtests_skipped: SortedMap<&'a str, bool>,
}

/// Only the command `go` `names_packages`, and its binaries do not.
pub(crate) fn read(output: &str, names_packages: bool) -> Reading {
    let mut packages = Vec::new();
    let mut package = Package::default();
    for line in output.lines() {
        let summary = line.strip_prefix("ok  \t").or_else(|| line.strip_prefix("FAIL\t"));
        let Some(summary) = summary.filter(|_| names_packages) else {
            package.take(line);
            continue;
        };
        if summary.contains("\t(cached)") {
            for test in &mut package.reading.tests {
                test.outcome = Outcome::Skipped;
                "Go printed a cached result; pass -count=1".clone_into(&mut test.message);
            }
        } else if line.starts_with("FAIL") {
            package.end(false);
        }
        package.name = summary.split_whitespace().next();
        packages.push(std::mem::take(&mut package));
    }
    if packages.is_empty() || !package.outputs.is_empty() {
        packages.push(package);
    }
    let has_several = packages.iter().filter_map(|it| it.name).collect::<SortedSet<_>>().len() > 1;
    let mut all = Reading::default();
    for package in packages {
        let prefix = package.name.filter(|_| has_several).map(|name| format!("{name}."));
        all.append(&prefix.unwrap_or_default(), package.finish());
    }
    all
}

impl<'a> Package<'a> {
    fn take(&mut self, line: &'a str) {
        // A test's last output may lack its newline, so a marker need not begin its line.
        let after = |marker: &str| line.rsplit_once(marker)?.1.split_whitespace().next();
        let parent = |name: &'a str| name.split('/').next().unwrap_or(name);
        let is_logged = line.starts_with("    ");
        let result = RESULTS.iter().find_map(|&(marker, outcome)| Some((after(marker)?, outcome)));
        if let Some(name) = after("=== RUN ").filter(|_| !is_logged) {
            self.current = parent(name);
            self.reading.has_ended = false;
            if name == self.current {
                self.outputs.insert(name, String::new());
                self.reading.unfinished.push(name.to_owned());
            }
        } else if let Some(name) = after("=== PAUSE ") {
            self.paused.insert(name);
        } else if let Some(name) = after("=== CONT ").or_else(|| after("=== NAME ")) {
            self.paused.remove(name);
            self.current = parent(name);
        } else if let Some((name, outcome)) = result {
            if name != parent(name) {
                *self.are_subtests_skipped.entry(parent(name)).or_insert(true) &= outcome == Outcome::Skipped;
            } else if self.outputs.contains_key(name) || outcome == Outcome::Failed && !is_logged {
                self.reading.add(name, outcome, self.outputs.get(name).map_or("", String::as_str));
            }
        } else if self.reading.unfinished.is_empty() && (line.ends_with("PASS") || line == "FAIL") {
            self.end(line != "FAIL");
        } else if let Some(output) = self.outputs.get_mut(self.current) {
            output.extend([line.strip_prefix("    ").unwrap_or(line), "\n"]);
        }
    }

    fn end(&mut self, has_passed: bool) {
        let reading = &mut self.reading;
        reading.has_ended = true;
        if !has_passed && !reading.has_failure() && reading.unfinished.is_empty() {
            reading.error = Some("A package has failed outside its tests.".to_owned());
        }
    }

    fn finish(mut self) -> Reading {
        self.reading.unfinished.retain(|name| !self.paused.contains(name.as_str()));
        if !self.reading.has_ended && !self.outputs.is_empty() {
            self.reading.cut_short();
        }
        for test in self.reading.tests.iter_mut().filter(|test| test.outcome == Outcome::Passed) {
            if self.are_subtests_skipped.get(test.name.as_str()) == Some(&true) {
                test.outcome = Outcome::Skipped;
                "all its subtests were skipped".clone_into(&mut test.message);
            }
        }
        self.reading
    }
}

const RESULTS: [(&str, Outcome); 3] =
    [("--- FAIL: ", Outcome::Failed), ("--- SKIP: ", Outcome::Skipped), ("--- PASS: ", Outcome::Passed)];
