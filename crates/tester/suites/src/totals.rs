//! Each test over all seeds: its verdict, its failure rate and a seed to replay.

use std::sync::Arc;

use ovid_agent::sorted::SortedMap;
use ovid_checkers::history::Validity;
use serde::Serialize;

use crate::reading::{Outcome, TestResult};

/// The results of one seed.
pub struct Sample<'a> {
    pub seed: u64,
    pub validity: Validity,
    pub replay: Option<&'a str>,
    pub tests: Vec<Arc<TestResult>>,
}

#[derive(Default, Serialize)]
pub struct Total<'a> {
    pub name: String,
    pub verdict: Verdict,
    /// The numbers of seeds in which it has passed or failed, has failed, and was skipped.
    runs: usize,
    failures: usize,
    skips: usize,
    /// These describe its first failure.
    seed: Option<u64>,
    pub replay: Option<&'a str>,
    pub message: String,
}

/// In the order of the table.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Failed,
    /// It was chosen but not reported, or it has failed only in inconclusive seeds or after a refused call.
    Unknown,
    Passed,
    #[default]
    Skipped,
}

pub fn totals<'a>(samples: impl Iterator<Item = Sample<'a>>, chosen: &'a [String]) -> Vec<Total<'a>> {
    let mut totals = SortedMap::new();
    let new = |name: &String| Total { name: name.clone(), ..Total::default() };
    for sample in samples {
        for test in &sample.tests {
            totals.entry(test.name.clone()).or_insert_with(|| new(&test.name)).add(test, &sample);
        }
        for name in
            chosen.iter().filter(|&name| sample.tests.iter().all(|test| !crate::covers(name, &test.name)))
        {
            let total = totals.entry(name.clone()).or_insert_with(|| new(name));
            total.verdict = total.verdict.min(Verdict::Unknown);
        }
    }
    let mut totals: Vec<_> = totals.into_values().collect();
    totals.sort_by_key(|total| total.verdict);
    totals
}

/// The lines for the terminal. Of a large suite, they name only the tests that need attention.
pub fn table(totals: &[Total<'_>]) -> Vec<String> {
    if totals.is_empty() {
        return Vec::new();
    }
    let words = [
        (Verdict::Failed, "failed"),
        (Verdict::Unknown, "unknown"),
        (Verdict::Passed, "passed"),
        (Verdict::Skipped, "skipped"),
    ];
    let count = |(verdict, word)| {
        let count = totals.iter().filter(|total| total.verdict == verdict).count();
        (count > 0).then(|| format!("{count} {word}"))
    };
    let mut lines =
        vec![format!("Tests: {}", words.into_iter().filter_map(count).collect::<Vec<_>>().join(", "))];
    for total in totals.iter().filter(|it| totals.len() <= ROWS_MAX || it.verdict < Verdict::Passed) {
        lines.push(format!("  {:20}  {}", total.rate(), total.name.replace('\n', " ")));
        lines.extend(total.replay.map(|replay| format!("      {replay}")));
    }
    lines
}

impl<'a> Total<'a> {
    pub fn rate(&self) -> String {
        let Self { runs, failures, skips, .. } = self;
        match self.verdict {
            Verdict::Failed => format!("FAILED in {failures} of {runs}"),
            Verdict::Unknown if runs + skips == 0 => "not reported".to_owned(),
            Verdict::Unknown => "inconclusive".to_owned(),
            Verdict::Passed => format!("passed in {runs} of {}", runs + skips),
            Verdict::Skipped => "skipped".to_owned(),
        }
    }

    fn add(&mut self, test: &TestResult, sample: &Sample<'a>) {
        let verdict = match test.outcome {
            Outcome::Skipped => Verdict::Skipped,
            Outcome::Passed => Verdict::Passed,
            Outcome::Failed if sample.validity == Validity::Invalid && test.refusal.is_none() => {
                Verdict::Failed
            }
            Outcome::Failed => Verdict::Unknown,
        };
        if verdict < self.verdict || self.verdict == Verdict::Skipped {
            self.verdict = verdict;
            self.message.clone_from(&test.message);
            if test.outcome == Outcome::Failed {
                self.seed = Some(sample.seed);
                self.replay = sample.replay;
            }
        }
        self.runs += usize::from(test.outcome != Outcome::Skipped);
        self.skips += usize::from(test.outcome == Outcome::Skipped);
        self.failures += usize::from(test.outcome == Outcome::Failed);
    }
}

const ROWS_MAX: usize = 40;
