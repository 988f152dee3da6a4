//! The results of tests, as data.

use std::ops::RangeInclusive;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_shell::{Ending, excerpt};
use serde::{Deserialize, Serialize};

use crate::{go_crash, headline};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct TestResult {
    pub name: String,
    pub outcome: Outcome,
    pub message: String,
    /// A call that virtual time lacks and that may have made it fail, as a sentence. It is then inconclusive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    #[serde(default, skip_serializing_if = "Grading::is_empty")]
    pub grading: Grading,
    /// For a failed test: when it has run, and whether it may have timed a long computation.
    #[serde(skip)]
    pub(crate) times: Vec<RangeInclusive<Time>>,
    #[serde(skip)]
    pub computes: bool,
    /// Whether its program has panicked, or has suddenly ended.
    #[serde(skip)]
    pub has_crashed: bool,
    /// The folders that it has listed, each with the order of its names.
    #[serde(skip)]
    pub listings: Vec<String>,
}

/// What only the grader needs to know of a test. The numbers and words are those of Gradescope.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grading {
    /// Whether its runner has named it without running it, and so can also run it alone. It counts as
    /// skipped.
    pub(crate) is_listed: bool,
    pub(crate) weight: Option<f64>,
    /// The points that the test has given itself.
    pub(crate) score: Option<f64>,
    pub(crate) visibility: Option<String>,
    /// Whether a script has given the score. Unlike a runner, it may name other tests or weights in each run.
    pub(crate) is_mark: bool,
    /// The name that the script has used for an earlier test too.
    pub(crate) repeats: Option<String>,
    /// Whether one of our reporters has given the result, so that the code under test has not printed it.
    pub(crate) has_reporter: bool,
}

/// Of several reports about one test, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Skipped,
    Passed,
    Failed,
}

/// What runners have reported.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "several runners add to them independently")]
pub struct Reading {
    pub(crate) tests: Vec<TestResult>,
    /// The tests that have begun, but have no result.
    pub(crate) unfinished: SortedSet<String>,
    /// The number of tests that a runner has announced, but has neither begun nor reported.
    pub(crate) not_run: usize,
    /// A failure outside the tests.
    pub(crate) error: Option<String>,
    /// Whether a runner has reported its end.
    pub(crate) has_ended: bool,
    /// Whether a runner has started without reporting its end.
    pub(crate) is_cut_short: bool,
    /// Whether a runner has started without reporting anything.
    pub(crate) has_silent_runner: bool,
    /// Whether a script has failed, and so may have left out its later tests.
    pub(crate) may_lack_tests: bool,
    /// Whether a runner has said that it shuffles its tests.
    pub(crate) is_shuffled: bool,
    /// What keeps each process of Node.js from ending, by its id.
    pub(crate) waits: SortedMap<u32, Vec<String>>,
    /// Says that a result rests on less than a runner's report.
    pub(crate) note: Option<String>,
    pub(crate) spans: Vec<Span>,
    /// For a runner that shows no starts: the line of standard output with each failed test, in order.
    pub(crate) failure_lines: Vec<(String, usize)>,
    /// The moments at which a subtest has started or ended. They only show progress.
    pub(crate) subtest_steps: Vec<Option<Mark>>,
    /// The places of the spans that have not ended, by test.
    pub(crate) open_spans: SortedMap<String, usize>,
}

/// A moment in a runner's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub enum Mark {
    /// When this line of standard output was complete. They count from 0.
    Line(usize),
    /// A reading of the monotonic clock, in nanoseconds.
    Clock(u64),
}

/// A stretch in which a test has run. `None` is the start or the end of the part.
pub(crate) struct Span {
    pub(crate) test: String,
    pub(crate) from: Option<Mark>,
    pub(crate) to: Option<Mark>,
}

/// When the first test of a part has failed, as far as its runner shows that.
pub struct FirstFailure {
    /// The runner's reading of the monotonic clock.
    pub clock_ns: Option<u64>,
    /// Whether the part has ended with it, because the test did not finish or was the only one.
    pub has_ended_part: bool,
}

/// Why a suite or a command has not passed.
pub struct Failure {
    pub text: String,
    /// What a shrunk run must have in common with it.
    pub symptom: String,
}

impl TestResult {
    pub(crate) fn new(name: String, outcome: Outcome, message: String) -> Self {
        Self {
            name,
            outcome,
            message,
            refusal: None,
            grading: Grading::default(),
            times: Vec::new(),
            computes: false,
            has_crashed: false,
            listings: Vec::new(),
        }
    }

    /// The one line of its message that says the most.
    pub fn headline(&self) -> &str {
        headline::of(&self.message)
    }
}

impl Grading {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The tests that have failed. Those that no refused call may excuse come first.
pub fn failed_tests(tests: &[TestResult]) -> impl Iterator<Item = &TestResult> {
    let failed = || tests.iter().filter(|test| test.outcome == Outcome::Failed);
    failed().filter(|it| it.refusal.is_none()).chain(failed().filter(|it| it.refusal.is_some()))
}

impl Reading {
    pub fn first_failure(&self) -> Option<FirstFailure> {
        let failed = failed_tests(&self.tests).next()?;
        let has_ended_part = self.unfinished.contains(&failed.name) || self.tests.len() == 1;
        let clock_ns = self.spans.iter().find_map(|span| match span.to {
            Some(Mark::Clock(ns)) if span.test == failed.name => Some(ns),
            _ => None,
        });
        Some(FirstFailure { clock_ns, has_ended_part })
    }

    pub(crate) fn add(&mut self, name: &str, outcome: Outcome, message: &str) {
        self.unfinished.remove(name);
        let message = if outcome == Outcome::Passed { String::new() } else { excerpt(message) };
        self.tests.push(TestResult::new(name.to_owned(), outcome, message));
    }

    /// Adds a test that a runner has named without running it.
    pub(crate) fn list(&mut self, name: &str) {
        let mut test = TestResult::new(name.to_owned(), Outcome::Skipped, String::new());
        test.grading.is_listed = true;
        self.tests.push(test);
    }

    /// Adds what a script says about all its tests together. It is no test, and so counts as skipped.
    pub(crate) fn add_overall(&mut self, grading: Grading, message: String) {
        let grading = Grading { is_mark: true, ..grading };
        self.tests
            .push(TestResult { grading, ..TestResult::new(OVERALL.to_owned(), Outcome::Skipped, message) });
    }

    /// Keeps the tests of one name apart, as `name`, `name[2]` and so on.
    pub(crate) fn number_repeats(&mut self) {
        let mut taken: SortedSet<_> = self.tests.iter().map(|test| test.name.clone()).collect();
        let mut numbers = SortedMap::<String, usize>::new();
        numbers.insert(OVERALL.to_owned(), 1);
        for test in &mut self.tests {
            let number = numbers.entry(test.name.clone()).or_insert(0);
            *number += 1;
            if *number > 1 {
                while !taken.insert(format!("{}[{number}]", test.name)) {
                    *number += 1;
                }
                let numbered = format!("{}[{number}]", test.name);
                test.grading.repeats = Some(std::mem::replace(&mut test.name, numbered));
            }
        }
    }

    /// Puts the tests in the order of `names`, and any others last.
    pub(crate) fn sort_like(&mut self, names: &[String]) {
        let places: SortedMap<_, _> = names.iter().zip(0..).collect();
        self.tests.sort_by_key(|test| places.get(&test.name).copied().unwrap_or(usize::MAX));
    }

    pub(crate) fn begin_span(&mut self, test: &str, from: Option<Mark>) {
        self.open_spans.insert(test.to_owned(), self.spans.len());
        self.spans.push(Span { test: test.to_owned(), from, to: None });
    }

    pub(crate) fn end_span(&mut self, test: &str, to: Option<Mark>) {
        if let Some(place) = self.open_spans.remove(test) {
            self.spans[place].to = to;
        }
    }

    /// Whether nothing shows that a runner has started.
    pub(crate) fn is_empty(&self) -> bool {
        let has_results = !self.tests.is_empty() || !self.unfinished.is_empty() || self.error.is_some();
        !(has_results || self.has_ended || self.is_cut_short)
    }

    /// Whether it certainly names all tests of its part.
    pub(crate) fn is_complete(&self) -> bool {
        let has_gaps = self.is_cut_short || self.has_silent_runner || self.may_lack_tests;
        !has_gaps && self.error.is_none() && self.unfinished.is_empty()
    }

    pub fn has_failure(&self) -> bool {
        self.tests.iter().any(|test| test.outcome == Outcome::Failed)
    }

    /// Notes that a runner has not reported its end. Unless a test explains that, the last one may have
    /// printed its own result.
    pub(crate) fn cut_short(&mut self) {
        if self.unfinished.is_empty() && !self.has_failure() {
            self.unfinished.extend(self.tests.last().map(|test| test.name.clone()));
            self.error.get_or_insert_with(|| "The runner did not report its end.".to_owned());
        }
    }

    /// A `crash` says more than the last lines of output.
    pub(crate) fn fail_unfinished(&mut self, ending: &Ending, crash: Option<&str>) {
        let (how, waits) = (&ending.how, self.describe_waits(ending));
        let output = crash.map_or_else(|| ending.unquoted_output(), |text| format!("\n{text}"));
        // Go has the status of a crash also after its own timeout.
        let has_ended = ending.code.map_or(how.starts_with("killed by SIG"), |code| code != go_crash::STATUS);
        let has_crashed = has_ended || crash.is_some();
        for name in self.unfinished.iter().cloned() {
            // What came before the start of a test of Go belongs to the others.
            let output = output
                .rsplit_once(&format!("=== RUN   {name}\n"))
                .map_or_else(|| output.clone(), |it| format!("\n{}", it.1));
            let message = format!("The suite gave {how}, so the test did not finish.{waits}{output}");
            self.tests.push(TestResult { has_crashed, ..TestResult::new(name, Outcome::Failed, message) });
        }
    }

    /// Lines to append to a message, if the part has not ended.
    pub(crate) fn describe_waits(&self, ending: &Ending) -> String {
        let waits = self.waits.values().flatten().filter(|_| ending.code.is_none());
        waits.take(WAITS_MAX).flat_map(|wait| ["\nNode.js waits for ", wait]).collect()
    }

    /// Keeps only the results of a part that was stopped through no fault of a test.
    #[must_use]
    pub fn interrupted(self) -> Self {
        let Self { tests, not_run, spans, failure_lines, .. } = self;
        Self { tests, not_run, spans, failure_lines, is_cut_short: true, ..Self::default() }
    }

    pub(crate) fn append(&mut self, prefix: &str, other: Self) {
        let named = |name: &String| format!("{prefix}{name}");
        self.tests.extend(other.tests.into_iter().map(|test| TestResult { name: named(&test.name), ..test }));
        self.unfinished.extend(other.unfinished.iter().map(named));
        self.error = self.error.take().or(other.error);
        self.spans.extend(other.spans.into_iter().map(|span| Span { test: named(&span.test), ..span }));
        self.failure_lines.extend(other.failure_lines.into_iter().map(|(test, line)| (named(&test), line)));
        self.subtest_steps.extend(other.subtest_steps);
        self.waits.extend(other.waits);
        self.is_shuffled |= other.is_shuffled;
        self.not_run += other.not_run;
        self.has_ended |= other.has_ended;
        self.is_cut_short |= other.is_cut_short;
        self.has_silent_runner |= other.has_silent_runner;
        self.may_lack_tests |= other.may_lack_tests;
    }
}

/// One result per name, in the order of their first reports.
#[derive(Default)]
pub(crate) struct Distinct {
    pub(crate) tests: Vec<TestResult>,
    places: SortedMap<String, usize>,
}

impl Distinct {
    pub(crate) fn add(&mut self, tests: impl IntoIterator<Item = TestResult>) {
        for test in tests {
            let place = *self.places.entry(test.name.clone()).or_insert(self.tests.len());
            if place == self.tests.len() {
                self.tests.push(test);
            } else if test.outcome > self.tests[place].outcome {
                self.tests[place] = test;
            }
        }
    }
}

const WAITS_MAX: usize = 8;
/// The grader knows this name.
pub(crate) const OVERALL: &str = "(overall)";
