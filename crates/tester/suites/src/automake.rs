//! Reads the output of Automake's `make check`.
//!
//! Many programs print `PASS: name`, so such lines count only if the summary of their folder follows. The
//! parallel harness keeps what a test has printed in `test-suite.log`.

use std::io;
use std::path::Path;
use std::sync::LazyLock;

use ovid_shell::excerpt;
use regex_lite::Regex;

use crate::output::Output;
use crate::reading::{Outcome, Reading, TestResult};

/// `read_log` returns a file that the harness has written, if it can be found.
pub(crate) fn read(
    output: &Output,
    read_log: impl Fn(&Path) -> io::Result<Option<String>>,
) -> io::Result<Reading> {
    let mut reading = Reading::default();
    // The results that wait for their summary, and the place of the first one of the latest summary.
    let (mut pending, mut first, mut is_in_log) = (Vec::new(), 0, false);
    for line in output.plain_lines() {
        if is_in_log {
            // With VERBOSE, the log is printed before the summary.
            is_in_log = !line.starts_with("Testsuite summary");
        } else if let Some(result) = result(&line) {
            pending.push(result);
        } else if let Some(total) = total(&line).filter(|_| !pending.is_empty()) {
            (first, reading.has_ended) = (reading.tests.len(), true);
            // The serial harness leaves the skipped tests out of its total, and mixes its lines with theirs.
            let others = if line.starts_with('#') { pending.len().saturating_sub(total) } else { 0 };
            for (name, outcome) in pending.drain(..).skip(others) {
                reading.add(&name, outcome, "");
            }
        } else if line.starts_with(".. contents::") {
            is_in_log = reading.has_ended;
        } else if let Some(path) = log_path(&line).filter(|_| reading.has_ended) {
            let log = read_log(Path::new(path.trim_start_matches("./")))?.unwrap_or_default();
            let failed = reading.tests[first..].iter_mut().filter(|it| it.outcome == Outcome::Failed);
            failed.for_each(|test| explain(test, &log));
        }
    }
    // A failure stops `make` before the other folders.
    reading.may_lack_tests = reading.has_failure();
    reading.number_repeats();
    Ok(reading)
}

/// Reads lines such as `PASS: a.sh`, and those of the driver for TAP, such as `SKIP: b.tap 3 # SKIP why`.
fn result(line: &str) -> Option<(String, Outcome)> {
    let (word, name) = line.split_once(": ")?;
    let outcome = match word {
        "PASS" => Outcome::Passed,
        "SKIP" | "XFAIL" => Outcome::Skipped,
        "FAIL" | "XPASS" | "ERROR" => Outcome::Failed,
        _ => return None,
    };
    Some((name.split(" # ").next()?.to_owned(), outcome))
}

fn total(line: &str) -> Option<usize> {
    if !line.starts_with("# TOTAL:") && !line.contains(" test") {
        return None;
    }
    TOTAL.captures(line)?.iter().skip(1).flatten().next()?.as_str().parse().ok()
}

fn log_path(line: &str) -> Option<&str> {
    let path = line.strip_prefix("See ")?.split(' ').next()?;
    (Path::new(path).extension()? == "log").then_some(path)
}

/// The section of a test has an underlined heading such as `FAIL: name`, without the program's extension.
fn explain(test: &mut TestResult, log: &str) {
    let program = Path::new(test.name.split(' ').next().unwrap_or_default());
    let lines: Vec<_> = log.lines().collect();
    let heading = |at: usize| {
        let is_underlined = lines.get(at + 1)?.starts_with("====");
        result(lines[at]).filter(|_| is_underlined).map(|(name, _)| name)
    };
    let is_own = |name: String| Path::new(&name) == program || Path::new(&name) == program.with_extension("");
    if let Some(start) = (0..lines.len()).find(|&at| heading(at).is_some_and(is_own)) {
        let end = (start + 2..lines.len()).find(|&at| heading(at).is_some()).unwrap_or(lines.len());
        test.message = excerpt(&lines[start + 2..end].join("\n"));
    }
}

static TOTAL: LazyLock<Regex> = LazyLock::new(|| {
    let serial = r"(?:All )?(\d+) tests? (?:passed|behaved as expected \(.*)|\d+ of (\d+) tests? (?:failed|did not .*)";
    Regex::new(&format!(r"^(?:# TOTAL: +(\d+)|{serial})$")).expect("it is valid")
});
