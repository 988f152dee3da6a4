//! Reads the lines in which a script prints a verdict or a mark for each of its tests.
//!
//! Without a pattern of the user's, a line has the form `NAME: PASS` or `PASS: NAME`, with the usual
//! decorations, or else `NAME: 8/10`. A script has no plan and no end mark, so after a failure it may have
//! left out its later tests.

use std::ops::Range;
use std::sync::LazyLock;

use ovid_shell::excerpt;
use regex_lite::{Captures, Regex};

use crate::output::{MATCH_BYTES_MAX, Output, WINDOW_BYTES, start_of_line};
use crate::reading::{Grading, Outcome, Reading};

/// `pattern` has the group `name`, and `passed` or `score`, and may span lines. A match fails if `passed`
/// takes no part in it, or else if `score` is below `max`.
pub(crate) fn read(outputs: &[Output], pattern: Option<&Regex>) -> Reading {
    let mut verdicts = scan(outputs, |text| pattern.map_or_else(|| usual(text), |it| matches(text, it)));
    if verdicts.is_empty() && pattern.is_none() {
        verdicts = scan(outputs, usual_marks);
        // If they exceed the script's own total, some of them are subtotals or no marks at all.
        if verdicts.split_last().is_some_and(|(last, others)| last.is_total() && !has_room(last, others)) {
            verdicts.clear();
        }
    }
    let total = take_total(&mut verdicts);
    let mut reading = Reading::default();
    for (place, Verdict { name, outcome, details, score, max, .. }) in verdicts.iter().enumerate() {
        reading.add(name, *outcome, details);
        reading.tests[place].grading =
            Grading { score: *score, weight: *max, is_mark: score.is_some(), ..Grading::default() };
    }
    reading.number_repeats();
    reading.may_lack_tests = reading.has_failure() && total.is_none();
    if let Some(Verdict { score, max, .. }) = total {
        reading.add_overall(Grading { score, weight: max, ..Grading::default() }, String::new());
    }
    reading
}

/// Applies `find` to one window of the outputs after the other.
fn scan(outputs: &[Output], find: impl Fn(&str) -> Vec<Verdict>) -> Vec<Verdict> {
    let mut lines = outputs.iter().flat_map(Output::plain_lines).peekable();
    // `taken` is where the last verdict of the earlier windows ends in this one.
    let (mut all, mut text, mut taken) = (Vec::new(), String::new(), 0);
    while lines.peek().is_some() {
        while let Some(line) = lines.next_if(|_| text.len() < WINDOW_BYTES) {
            text.extend([line.trim_end(), "\n"]);
        }
        let end = if lines.peek().is_some() { text.len() - MATCH_BYTES_MAX } else { text.len() };
        let mut found = find(&text);
        found.retain(|verdict| !verdict.name.is_empty() && verdict.span.start >= taken);
        let mut found = found.into_iter().peekable();
        while let Some(mut verdict) = found.next_if(|it| it.span.start < end) {
            // What a test prints comes before its verdict, or else between its name and the next test.
            let details = if text[verdict.span.clone()].contains('\n') {
                verdict.span.start..found.peek().map_or(text.len(), |next| next.span.start)
            } else {
                taken..verdict.span.end
            };
            if verdict.outcome != Outcome::Passed {
                verdict.details = excerpt(&text[details]);
            }
            taken = verdict.span.end;
            all.push(verdict);
        }
        // The next verdict may need the lines before it.
        let dropped = start_of_line(&text, end.saturating_sub(MATCH_BYTES_MAX));
        text.drain(..dropped);
        taken = taken.saturating_sub(dropped);
    }
    all
}

struct Verdict {
    name: String,
    outcome: Outcome,
    /// In its window.
    span: Range<usize>,
    details: String,
    score: Option<f64>,
    max: Option<f64>,
}

impl Verdict {
    /// The text that `pattern` has searched begins at `offset` in the output.
    fn of(pattern: &Regex, found: &Captures<'_>, offset: usize) -> Option<Self> {
        let (score, max) = (number(found, "score"), number(found, "max"));
        let has_passed = if pattern.capture_names().any(|group| group == Some("passed")) {
            found.name("passed").is_some()
        } else {
            score.is_some_and(|score| score >= max.unwrap_or(0.0))
        };
        let outcome = if has_passed { Outcome::Passed } else { Outcome::Failed };
        let (name, whole) = (found.name("name")?.as_str().trim().to_owned(), found.get(0)?);
        let score = score.or(max.map(|max| if has_passed { max } else { 0.0 }));
        let span = offset + whole.start()..offset + whole.end();
        Some(Self { name, outcome, span, details: String::new(), score, max })
    }

    fn is_total(&self) -> bool {
        self.score.is_some() && NAME_OF_TOTAL.is_match(&self.name)
    }
}

fn number(found: &Captures<'_>, group: &str) -> Option<f64> {
    found.name(group)?.as_str().trim().parse().ok().filter(|it: &f64| it.is_finite())
}

/// If `passed` stands for full marks, as in `(?<passed>10/10)`, the fractions of all matches are marks.
fn matches(text: &str, pattern: &Regex) -> Vec<Verdict> {
    let has_fractions = FULL_MARKS.is_match(pattern.as_str());
    let verdict = |found: Captures<'_>| {
        let mut verdict = Verdict::of(pattern, &found, 0)?;
        let rest = &text[found.name("name")?.end()..verdict.span.end];
        if has_fractions
            && verdict.score.is_none()
            && let Some(mark) = FRACTION.captures(rest)
        {
            (verdict.score, verdict.max) = (number(&mark, "score"), number(&mark, "max"));
        }
        Some(verdict)
    };
    pattern.captures_iter(text).filter_map(verdict).collect()
}

fn usual(text: &str) -> Vec<Verdict> {
    let (mut verdicts, mut offset) = (Vec::new(), 0);
    for line in text.lines() {
        // The patterns are too slow for each line of a log.
        let patterns = if line.contains("PASS") || line.contains("FAIL") { &USUAL[..] } else { &[] };
        let found =
            patterns.iter().find_map(|pattern| Verdict::of(pattern, &pattern.captures(line)?, offset));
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

fn usual_marks(text: &str) -> Vec<Verdict> {
    let mut marks = matches(text, &USUAL_MARK);
    // A line such as `running 3/10` shows progress.
    marks.retain(|it| it.is_total() || [":", "..."].iter().any(|sign| text[it.span.clone()].contains(sign)));
    marks
}

/// Removes the last mark if it sums up the others.
fn take_total(verdicts: &mut Vec<Verdict>) -> Option<Verdict> {
    let (last, others) = verdicts.split_last()?;
    let is_total = last.is_total() && has_room(last, others) && !others.is_empty();
    verdicts.pop_if(|_| is_total)
}

fn has_room(total: &Verdict, others: &[Verdict]) -> bool {
    total.max.is_none_or(|max| others.iter().filter_map(|it| it.max).sum::<f64>() <= max + 1e-6)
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
const MARK: &str = r"(?<score>-?\d+(?:\.\d+)?) *(?:/|out of) *(?<max>\d+(?:\.\d+)?)";
static FRACTION: LazyLock<Regex> = LazyLock::new(|| regex(MARK));
static USUAL_MARK: LazyLock<Regex> = LazyLock::new(|| {
    regex(&format!(r"(?m)^[-=*#> ]*(?<name>\w.*?)(?:(?::| *\.{{3,}}) *| +){MARK}(?: (?:points|pts|marks))?$"))
});
static FULL_MARKS: LazyLock<Regex> = LazyLock::new(|| regex(r"<passed>\d+ ?/ ?\d+\)"));
static NAME_OF_TOTAL: LazyLock<Regex> = LazyLock::new(|| {
    regex(r"(?i)^(?:(?:your|grand|total|final|overall|sum|score|grade|points|marks?|result) ?)+$")
});
/// The rest of a summary such as `PASSED: 3 of 5`.
static TOTAL: LazyLock<Regex> = LazyLock::new(|| regex(r"^\d+ *(?:$|[/,(|]|of |out |tests?\b)"));
/// A name must be the same in all runs, whether they pass or fail.
static DURATION: LazyLock<Regex> =
    LazyLock::new(|| regex(r" +[(\[]?(?:in )?\d*\.?\d+ ?(?:ms|s|sec|seconds)[)\]]$"));
static REASON: LazyLock<Regex> = LazyLock::new(|| {
    regex(r"(?i)(?:: | -+ | \(|, )[^:(]*\b(?:expected|got|wanted|error|timed out|exit|mismatch|differs?)\b")
});
