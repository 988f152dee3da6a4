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
        reading.add(name, outcome, &std::mem::take(&mut details));
    }
    reading.may_lack_tests = reading.has_failure();
    reading
}

/// A name must be the same in a pass and in a failure, so a reason after it is left out.
static USUAL: LazyLock<[Regex; 2]> = LazyLock::new(|| {
    let word = "(?:(?<passed>PASS(?:ED)?)|FAIL(?:ED)?)";
    let reason = r"(?:(?:: | -+ | \(|, ).*)?";
    [
        format!(r"^[-=*#> ]*\[? *{word}(?: *\]:?|:) +(?<name>\S.*?){reason}$"),
        format!(r"^[-=*#> ]*(?<name>\w.*?)(?::| *\.{{3,}}) *\[?{word}\]?[.!]?{reason}$"),
    ]
    .map(|text| Regex::new(&text).expect("the patterns are valid"))
});
static COLOUR: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("\x1b\\[[0-9;]*m").expect("the pattern is valid"));
