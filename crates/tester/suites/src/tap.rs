//! Reads version 14 of the Test Anything Protocol, which a command may print for an unknown runner.
//!
//! Each test point of the top level is a test. If a description occurs again, as tape's `should be equal`
//! does, a number tells the results apart. Where the specification leaves a choice, a failed subtest fails
//! its parent, a repeated ID is an error, and pragmas are ignored. A script may print several documents in a
//! row, each of which must fulfil its own plan.

use std::sync::LazyLock;

use ovid_agent::sorted::{SortedMap, SortedSet};
use regex_lite::Regex;

use crate::output::{Output, Tail};
use crate::reading::{Outcome, Reading};

/// The reading is empty unless the output is recognisably TAP, since other programs print `ok` too.
pub(crate) fn read(output: &Output) -> Reading {
    let mut reader = Reader::default();
    for (place, line) in output.plain_lines().enumerate() {
        reader.line = place;
        line.split('\r').filter(|it| !it.trim().is_empty()).for_each(|it| reader.take(it.trim_end()));
    }
    reader.finish()
}

#[derive(Default)]
struct Reader {
    reading: Reading,
    is_tap: bool,
    has_lines: bool,
    /// The place of the line that is being read.
    line: usize,
    document: Document,
    /// The number of test points in earlier documents.
    earlier_points: usize,
    /// The first way in which a document does not fulfil its plan.
    flaw: Option<String>,
    /// How often each description has occurred.
    counts: SortedMap<String, usize>,
    /// The latest test, while its diagnostics may follow.
    latest: Option<(String, Outcome)>,
    /// The diagnostics of the latest test, or else the subtests of the next one.
    details: Tail,
    /// The greatest outcome among the subtests of the next test.
    subtests: Option<Outcome>,
    /// How many of them have been announced, and reported.
    subtest_plan: Option<usize>,
    subtest_points: usize,
    /// The indentation at which a YAML block may begin, and that of the open one.
    next_block: Option<usize>,
    open_block: Option<usize>,
}

#[derive(Default)]
struct Document {
    has_version: bool,
    plan: Option<usize>,
    /// Whether the plan has followed the test points, and so has ended the document.
    is_closed: bool,
    points: usize,
    last_id: usize,
    ids: SortedSet<usize>,
    repeated_id: Option<usize>,
}

struct Point {
    id: Option<usize>,
    description: String,
    outcome: Outcome,
    /// That of a `SKIP` or a `TODO`.
    reason: String,
}

impl Reader {
    fn take(&mut self, line: &str) {
        let text = line.trim_start_matches(' ');
        let indentation = line.len() - text.len();
        let is_first = !std::mem::replace(&mut self.has_lines, true);
        if self.is_in_block(text, indentation) {
            self.details.push(line);
        } else if text.starts_with("# Subtest") {
            self.end_test();
        } else if text.starts_with('#') || !indentation.is_multiple_of(SUBTEST_INDENTATION) {
            if self.latest.is_some() || indentation > 0 {
                self.details.push(line);
            }
        } else if let Some(reason) = without_prefix(text, "Bail out!") {
            self.is_tap = true;
            self.reading.error.get_or_insert_with(|| format!("Bail out!{}", unescaped(reason)));
        } else if let Some(point) = Point::parse(text) {
            self.end_test();
            self.next_block = Some(indentation + 2);
            if indentation == 0 {
                let has_dash = point.id.is_some_and(|id| text.starts_with(&format!("ok {id} - ")));
                let has_dash = has_dash || text.trim_start_matches("not ").starts_with("ok - ");
                self.is_tap |= has_dash || point.id.is_some() && text.starts_with("not ");
                self.begin_test(point);
            } else {
                self.subtests =
                    self.subtests.max((indentation == SUBTEST_INDENTATION).then_some(point.outcome));
                self.subtest_points += usize::from(indentation == SUBTEST_INDENTATION);
                if point.outcome == Outcome::Failed {
                    self.details.push(line);
                }
            }
        } else if let Some((count, _)) = plan(text).filter(|_| indentation == SUBTEST_INDENTATION) {
            self.subtest_plan = Some(count);
        } else if indentation > 0 {
            self.details.push(line);
        } else {
            self.end_test();
            if let Some((count, reason)) = plan(text) {
                self.is_tap |= is_first;
                self.take_plan(count, reason);
            } else if text.strip_prefix("TAP version ").and_then(number).is_some() {
                self.end_document();
                (self.is_tap, self.document.has_version) = (true, true);
            }
        }
    }

    /// Whether a line belongs to a YAML block, whose text may look like TAP.
    fn is_in_block(&mut self, text: &str, indentation: usize) -> bool {
        if let Some(open) = self.open_block.take().filter(|&open| indentation >= open) {
            self.open_block = (indentation > open || text != "...").then_some(open);
            return true;
        }
        if !text.starts_with('#') {
            self.open_block = self.next_block.take().filter(|&next| next == indentation && text == "---");
        }
        self.open_block.is_some()
    }

    fn take_plan(&mut self, count: usize, reason: &str) {
        if self.document.plan.is_some() {
            self.end_document();
        }
        self.document.plan = Some(count);
        self.document.is_closed = self.document.points > 0;
        if count == 0 && !reason.is_empty() {
            self.is_tap = true;
            self.reading.add("(all)", Outcome::Skipped, &unescaped(reason));
        }
    }

    fn begin_test(&mut self, Point { id, description, outcome, reason }: Point) {
        let is_full = self.document.plan == Some(self.document.points);
        if self.document.is_closed || is_full && id == Some(1) {
            self.end_document();
        }
        let id = self.document.add(id);
        let name = if description.is_empty() {
            self.earlier_points.saturating_add(id).to_string()
        } else {
            description
        };
        let count = self.counts.entry(name.clone()).and_modify(|count| *count += 1).or_insert(1);
        let name = if *count == 1 { name } else { format!("{name}[{count}]") };
        let mut subtests = self.subtests.take();
        if subtests != Some(Outcome::Failed) {
            self.details = Tail::default();
        }
        let points = std::mem::take(&mut self.subtest_points);
        if let Some(plan) = self.subtest_plan.take().filter(|&plan| plan != points) {
            subtests = Some(Outcome::Failed);
            self.details.push(&format!("It announced {plan} subtests, but reported {points}."));
        }
        self.details.push(&reason);
        let outcome = subtests.filter(|_| outcome == Outcome::Passed).unwrap_or(outcome);
        if outcome == Outcome::Failed {
            self.reading.failure_lines.push((name.clone(), self.line));
        }
        self.latest = Some((name, outcome));
    }

    fn end_test(&mut self) {
        if let Some((name, outcome)) = self.latest.take() {
            self.reading.add(&name, outcome, &std::mem::take(&mut self.details).text());
        }
    }

    fn end_document(&mut self) {
        let document = std::mem::take(&mut self.document);
        self.is_tap |= document.plan.is_some() && document.points > 0;
        self.earlier_points += document.points;
        let missing = document.plan.unwrap_or(0).saturating_sub(document.points);
        self.reading.not_run = self.reading.not_run.saturating_add(missing);
        self.flaw = self.flaw.take().or_else(|| document.flaw());
    }

    fn finish(mut self) -> Reading {
        self.end_test();
        self.end_document();
        if !self.is_tap {
            return Reading::default();
        }
        let mut reading = Reading { has_ended: true, may_lack_tests: self.flaw.is_some(), ..self.reading };
        if !reading.has_failure() {
            reading.error = reading.error.or(self.flaw);
        }
        reading
    }
}

impl Document {
    /// Returns the ID of the test point, which may have been left to the harness.
    fn add(&mut self, id: Option<usize>) -> usize {
        let id = id.unwrap_or(self.last_id.saturating_add(1));
        self.last_id = id;
        self.points += 1;
        if !self.ids.insert(id) {
            self.repeated_id.get_or_insert(id);
        }
        id
    }

    fn flaw(&self) -> Option<String> {
        let Some(plan) = self.plan else {
            let has_begun = self.has_version || self.points > 0;
            return has_begun
                .then(|| "The runner did not report its end: TAP needs a plan, `1..N`.".to_owned());
        };
        if plan != self.points {
            Some(format!("The runner announced {plan} tests, but reported {}.", self.points))
        } else if let Some(id) = self.ids.iter().find(|id| !(1..=plan).contains(*id)) {
            Some(format!("The runner reported test {id}, which is outside its plan `1..{plan}`."))
        } else {
            self.repeated_id
                .map(|id| format!("The runner reported test {id} twice, and left another one out."))
        }
    }
}

impl Point {
    fn parse(line: &str) -> Option<Self> {
        let (rest, is_ok) = line.strip_prefix("not ").map_or((line, true), |rest| (rest, false));
        let rest = rest.strip_prefix("ok").filter(|it| it.is_empty() || it.starts_with([' ', '\t']))?;
        let first = rest.split_whitespace().next().unwrap_or_default();
        let id = number(first);
        let rest = if id.is_some() { &rest.trim_start()[first.len()..] } else { rest };
        let (description, reason) = split_directive(rest, is_ok);
        let description = DURATION.replace(description, "");
        let description = description.trim();
        let description = description
            .strip_prefix('-')
            .filter(|it| it.is_empty() || it.starts_with(' '))
            .unwrap_or(description);
        let outcome = match reason {
            Some(_) => Outcome::Skipped,
            None if is_ok => Outcome::Passed,
            None => Outcome::Failed,
        };
        let reason = unescaped(reason.unwrap_or_default());
        Some(Self { id, description: unescaped(description.trim_start()), outcome, reason })
    }
}

/// The description, and the reason if the directive is `SKIP` or `TODO`. Any other belongs to the
/// description.
fn split_directive(text: &str, is_ok: bool) -> (&str, Option<&str>) {
    for (at, _) in text.match_indices('#') {
        let (before, after) = (&text[..at], &text[at + 1..]);
        let backslashes = before.len() - before.trim_end_matches('\\').len();
        if backslashes % 2 == 1 || backslashes == 0 && !before.ends_with([' ', '\t']) {
            continue;
        }
        let (word, reason) = after.trim_start().split_once([' ', '\t']).unwrap_or((after.trim_start(), ""));
        let rest = ["SKIP", "TODO"].iter().find_map(|name| without_prefix(word, name));
        if after.starts_with([' ', '\t']) {
            return if rest.is_some() { (before, Some(reason)) } else { (text, None) };
        }
        // Without the space it may be a name, as in `List #skip`, which must not hide a failure.
        if matches!(rest, Some("" | ":")) && (is_ok || word == word.to_ascii_uppercase()) {
            return (before, Some(reason));
        }
    }
    (text, None)
}

/// The number of tests, and the comment.
fn plan(line: &str) -> Option<(usize, &str)> {
    let rest = line.strip_prefix("1..")?;
    let (count, reason) = rest.split_once('#').unwrap_or((rest, ""));
    Some((number(count.trim_end())?, reason.trim()))
}

fn number(text: &str) -> Option<usize> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

/// Ignores case.
fn without_prefix<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.split_at_checked(prefix.len()).filter(|(head, _)| head.eq_ignore_ascii_case(prefix)).map(|it| it.1)
}

fn unescaped(text: &str) -> String {
    text.split(r"\\").map(|piece| piece.replace(r"\#", "#")).collect::<Vec<_>>().join(r"\")
}

const SUBTEST_INDENTATION: usize = 4;
/// The directives of node-tap and Bats that differ between runs, while a name must not.
static DURATION: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\s# (?:time=|in |timeout after )[\d.]+ ?m?s\b.*").expect("it is valid"));
