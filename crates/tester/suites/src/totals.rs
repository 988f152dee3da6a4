//! Each test over all seeds: its verdict, its failure rate and a seed to replay.

use std::sync::Arc;

use ovid_agent::sorted::SortedMap;
use ovid_checkers::history::Validity;
use serde::{Deserialize, Serialize};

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
    #[serde(flatten)]
    pub rank: Option<&'a Rank>,
}

/// What a machine must do for a flaky test to fail.
#[derive(Serialize, Deserialize)]
pub struct Rank {
    pub likelihood: Likelihood,
    /// Of two tests with the same likelihood, the one with the higher degree needs more.
    pub degree: u64,
    /// What follows "needs".
    pub needs: String,
    /// The command of a failing run with no other deviation.
    pub least: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<OrderDependence>,
}

/// How a test's result depends on the tests before it.
#[derive(Serialize, Deserialize)]
pub struct OrderDependence {
    /// Such as "A fails after B, and passes alone".
    pub sentence: String,
    /// The command of the nearest run that passes.
    pub passing: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Likelihood {
    /// Machines do that every day.
    Common,
    Rare,
    /// The plain command never runs the tests in that order.
    OtherOrder,
    /// It is more than an ordinary machine ever does.
    Unlikely,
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

/// The likeliest failures come first. A test that is excused by its rank has passed.
pub fn totals<'a>(
    samples: impl Iterator<Item = Sample<'a>>,
    chosen: &'a [String],
    rank_of: impl Fn(&str) -> Option<&'a Rank>,
) -> Vec<Total<'a>> {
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
    for total in totals.iter_mut().filter(|total| total.failures > 0) {
        total.rank = rank_of(&total.name);
        if total.is_excused() {
            total.verdict = Verdict::Passed;
        }
    }
    totals.sort_by_key(|total| (total.verdict, total.rank.map(Rank::key)));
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
    let is_named =
        |it: &&Total<'_>| (totals.len() <= ROWS_MAX || it.verdict < Verdict::Passed) && !it.is_excused();
    lines.extend(totals.iter().filter(is_named).flat_map(Total::rows));
    for (likelihood, heading) in [(Likelihood::OtherOrder, OTHER_ORDER), (Likelihood::Unlikely, UNLIKELY)] {
        let own: Vec<_> =
            totals.iter().filter(|it| it.rank.is_some_and(|it| it.likelihood == likelihood)).collect();
        lines.extend((!own.is_empty()).then(|| heading.to_owned()));
        lines.extend(own.iter().take(ROWS_MAX).flat_map(|total| total.rows()));
        lines.extend((own.len() > ROWS_MAX).then(|| format!("  and {} more", own.len() - ROWS_MAX)));
    }
    lines
}

impl Rank {
    /// The likeliest has the least.
    pub fn key(&self) -> (Likelihood, u64) {
        (self.likelihood, self.degree)
    }
}

impl Likelihood {
    pub fn fails_run(self) -> bool {
        self <= Self::Rare
    }
}

impl<'a> Total<'a> {
    pub fn rate(&self) -> String {
        let Self { runs, failures, skips, .. } = self;
        match self.verdict {
            _ if self.is_excused() => format!("failed in {failures} of {runs}"),
            Verdict::Failed => format!("FAILED in {failures} of {runs}"),
            Verdict::Unknown if runs + skips == 0 => "not reported".to_owned(),
            Verdict::Unknown => "inconclusive".to_owned(),
            Verdict::Passed => format!("passed in {runs} of {}", runs + skips),
            Verdict::Skipped => "skipped".to_owned(),
        }
    }

    /// Such as "rare: needs a machine 8 times slower".
    pub fn need(&self) -> Option<String> {
        let Rank { likelihood, needs, .. } = self.rank?;
        Some(format!("{}needs {needs}", if *likelihood == Likelihood::Rare { "rare: " } else { "" }))
    }

    fn is_excused(&self) -> bool {
        self.rank.is_some_and(|rank| !rank.likelihood.fails_run())
    }

    fn rows(&self) -> Vec<String> {
        let replay = self.rank.and_then(|it| it.least.as_deref()).or(self.replay).map(str::to_owned);
        let details = match self.rank.and_then(|it| it.order.as_ref()) {
            Some(OrderDependence { sentence, passing }) => [
                Some(sentence.clone()),
                replay.map(|it| format!("fails:  {it}")),
                passing.as_ref().map(|it| format!("passes: {it}")),
            ],
            None => [self.need(), replay, None],
        };
        let details = details.into_iter().flatten().map(|it| format!("      {}", it.replace('\n', " ")));
        [format!("  {:20}  {}", self.rate(), self.name.replace('\n', " "))]
            .into_iter()
            .chain(details)
            .collect()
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
const OTHER_ORDER: &str =
    "These fail only in another order of the tests, which the command itself never has:";
const UNLIKELY: &str = "These count as passed, since they need more than an ordinary machine does:";
