//! Reads the output of Rust's test binaries.
//!
//! A test's own output can come between its name and its result. The final list of failures therefore decides
//! which tests have failed, and the totals must agree with the lines.

use crate::reading::{Outcome, Reading};

pub(crate) fn read(output: &str) -> Reading {
    let mut all = Reading::default();
    let mut lines = output.lines();
    while let Some(count) = lines.find_map(announced_count) {
        let mut body = Vec::new();
        let totals = lines.find(|line| {
            body.push(*line);
            line.starts_with("test result: ")
        });
        all.append("", read_binary(count, &body, totals));
    }
    all
}

fn announced_count(line: &str) -> Option<usize> {
    line.strip_prefix("running ")?.trim_end_matches('s').strip_suffix(" test")?.parse().ok()
}

fn read_binary(count: usize, lines: &[&str], totals: Option<&str>) -> Reading {
    let mut reading = Reading { has_ended: totals.is_some(), ..Reading::default() };
    let is_heading = |line: &&str| ["failures:", "successes:"].contains(line);
    let (progress, details) = lines.split_at(lines.iter().position(is_heading).unwrap_or(lines.len()));
    let list = details.rsplit(|line| *line == "failures:").next().filter(|it| it.len() < details.len());
    let failures: Vec<_> = list.into_iter().flatten().filter_map(|line| line.strip_prefix("    ")).collect();
    let start = |line| Some(str::strip_prefix(line, "test ")?.split_once(" ... ")?.0);
    for own in progress.chunk_by(|_, next| !next.starts_with("test ") || !next.contains(" ... ")) {
        let Some(name) = start(own[0]) else { continue };
        let name = name.trim_end_matches(" - should panic");
        let ends_with = |word| own.iter().any(|line| line.ends_with(word));
        if failures.contains(&name) || totals.is_none() && ends_with("FAILED") {
            reading.add(name, Outcome::Failed, &captured(name, details));
        } else if let Some((_, reason)) = own[0].split_once(" ... ignored") {
            reading.add(name, Outcome::Skipped, reason.trim_start_matches(", "));
        } else if ends_with("ok") {
            reading.add(name, Outcome::Passed, "");
        } else {
            reading.unfinished.push(name.to_owned());
        }
    }
    let has_lines = !reading.tests.is_empty();
    if has_lines && totals.is_some() && reading.tests.len() != count {
        reading.error =
            Some(format!("The runner announced {count} tests, but reported {}.", reading.tests.len()));
    } else if totals.is_none() {
        reading.cut_short();
    }
    // With `--quiet`, only these are named.
    for name in failures {
        reading.add(name, Outcome::Failed, &captured(name, details));
    }
    reading
}

fn captured(name: &str, details: &[&str]) -> String {
    let heading = format!("---- {name} stdout ----");
    let rest = details.iter().copied().skip_while(|line| *line != heading).skip(1);
    rest.take_while(|line| !line.starts_with("---- ") && *line != "failures:").collect::<Vec<_>>().join("\n")
}
