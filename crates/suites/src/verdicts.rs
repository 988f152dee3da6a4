//! Reads the lines in which a script prints a verdict for each of its tests.
//!
//! Without a pattern of the user's, a line has the form `NAME: PASS` or `PASS: NAME`, with the usual
//! decorations. A script has no plan and no end mark, so after a failure it may have left out its later
//! tests.

use std::sync::LazyLock;

use regex_lite::Regex;

use crate::reading::{Outcome, Reading};

/// `pattern` has the groups `name` and `passed`. A line in which the second takes no part is a failure.
pub(crate) fn read(output: &str, pattern: Option<&Regex>) -> Reading {
    let patterns = pattern.map_or(&USUAL[..], std::slice::from_ref);
    let mut reading = Reading::default();
    // What a test has printed comes before its verdict.
    let mut details = String::new();
    for line in output.lines() {
        let line = COLOUR.replace_all(line, "");
        details.extend([&line, "\n"]);
        let Some(found) = patterns.iter().find_map(|it| it.captures(line.trim_end())) else { continue };
        let Some(name) = found.name("name").map(|it| it.as_str().trim()).filter(|it| !it.is_empty()) else {
            continue;
        };
        let outcome = if found.name("passed").is_some() { Outcome::Passed } else { Outcome::Failed };
        let name = match pattern {
            Some(_) => name.into(),
            None if TOTAL.is_match(name) => continue,
            None if outcome == Outcome::Passed => DURATION.replace(name, ""),
            None => DURATION.replace(REASON.split(name).next().unwrap_or(name), ""),
        };
        reading.add(&name, outcome, &std::mem::take(&mut details));
    }
    reading.may_lack_tests = reading.has_failure();
    reading
}

fn regex(text: &str) -> Regex {
    Regex::new(text).expect("the patterns are valid")
}

static USUAL: LazyLock<[Regex; 2]> = LazyLock::new(|| {
    let word = "(?:(?<passed>PASS(?:ED)?)|FAIL(?:ED)?)";
    [
        regex(&format!(r"^[-=*#> ]*\[? *{word}(?: *\]:?|:) +(?<name>\S.*)$")),
        regex(&format!(
            r"^[-=*#> ]*(?<name>\w.*?)(?::| *\.{{3,}}) *\[?{word}\]?[.!]?(?:(?:: | -+ | \(|, ).*)?$"
        )),
    ]
});
/// The rest of a summary such as `PASSED: 3 of 5`.
static TOTAL: LazyLock<Regex> = LazyLock::new(|| regex(r"^\d+ *(?:$|[/,(|]|of |out |tests?\b)"));
/// A name must be the same in all runs, whether they pass or fail.
static DURATION: LazyLock<Regex> =
    LazyLock::new(|| regex(r" +[(\[]?(?:in )?\d*\.?\d+ ?(?:ms|s|sec|seconds)[)\]]$"));
static REASON: LazyLock<Regex> = LazyLock::new(|| {
    regex(r"(?i)(?:: | -+ | \(|, )[^:(]*\b(?:expected|got|wanted|error|timed out|exit|mismatch|differs?)\b")
});
static COLOUR: LazyLock<Regex> = LazyLock::new(|| regex("\x1b\\[[0-9;]*m"));
