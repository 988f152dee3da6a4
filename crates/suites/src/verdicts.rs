//! Reads the lines in which a script prints a verdict for each of its tests.
//!
//! Without a pattern of the user's, a line has the form `NAME: PASS` or `PASS: NAME`, with the usual
//! decorations. A script has no plan and no end mark, so after a failure it may have left out its later
//! tests.

use std::ops::Range;
use std::sync::LazyLock;

use regex_lite::{Captures, Regex};

use crate::reading::{Outcome, Reading};

/// `pattern` has the groups `name` and `passed`, and may span lines. A match in which the second takes no
/// part is a failure.
pub(crate) fn read(output: &str, pattern: Option<&Regex>) -> Reading {
    let text: String =
        COLOUR.replace_all(output, "").lines().flat_map(|line| [line.trim_end(), "\n"]).collect();
    let mut verdicts: Vec<_> = match pattern {
        Some(pattern) => pattern.captures_iter(&text).filter_map(|found| Verdict::of(&found, 0)).collect(),
        None => usual(&text),
    };
    verdicts.retain(|verdict| !verdict.name.is_empty());
    let mut reading = Reading::default();
    for (place, Verdict { name, outcome, span }) in verdicts.iter().enumerate() {
        // What a test prints comes before its verdict, or else between its name and the next test.
        let details = if text[span.clone()].contains('\n') {
            span.start..verdicts.get(place + 1).map_or(text.len(), |next| next.span.start)
        } else {
            place.checked_sub(1).map_or(0, |earlier| verdicts[earlier].span.end)..span.end
        };
        reading.add(name, *outcome, &text[details]);
    }
    reading.may_lack_tests = reading.has_failure();
    reading
}

struct Verdict {
    name: String,
    outcome: Outcome,
    span: Range<usize>,
}

impl Verdict {
    /// The text that was searched begins at `offset` in the output.
    fn of(found: &Captures<'_>, offset: usize) -> Option<Self> {
        let outcome = if found.name("passed").is_some() { Outcome::Passed } else { Outcome::Failed };
        let (name, whole) = (found.name("name")?.as_str().trim().to_owned(), found.get(0)?);
        Some(Self { name, outcome, span: offset + whole.start()..offset + whole.end() })
    }
}

fn usual(text: &str) -> Vec<Verdict> {
    let (mut verdicts, mut offset) = (Vec::new(), 0);
    for line in text.lines() {
        let found = USUAL.iter().find_map(|pattern| Verdict::of(&pattern.captures(line)?, offset));
        if let Some(mut verdict) = found.filter(|it| !TOTAL.is_match(&it.name)) {
            let reason = REASON.find(&verdict.name).filter(|_| verdict.outcome == Outcome::Failed);
            let end = reason.map_or(verdict.name.len(), |it| it.start());
            verdict.name = DURATION.replace(&verdict.name[..end], "").into_owned();
            verdicts.push(verdict);
        }
        offset += line.len() + 1;
    }
    verdicts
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
