//! Which lines have had tries, and what those have found, for the reports.

use std::sync::Arc;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::plural;
use ovid_checkers::history::Validity;
use ovid_suites::TestResult;
use ovid_suites::totals::Sample;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// How many tries each known line has had.
    tries: SortedMap<String, u64>,
    findings: Vec<Finding>,
}

/// One symptom.
#[derive(Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) test: TestResult,
    /// Those at which a late thread has produced it.
    pub(super) lines: SortedSet<String>,
    pub(super) replay: String,
    /// Otherwise it only shows that something was late.
    pub(super) counts: bool,
}

impl Tally {
    pub(super) fn new(tries: &SortedMap<String, u64>, findings: Vec<Finding>) -> Self {
        Self { tries: tries.clone(), findings }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tries.is_empty()
    }

    /// Adds that of another shard.
    pub(crate) fn merge(&mut self, other: Self) {
        for (line, count) in other.tries {
            *self.tries.entry(line).or_default() += count;
        }
        self.findings.extend(other.findings);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.findings.iter().any(|it| it.counts)
    }

    pub(crate) fn blames(&self, test: &str) -> bool {
        self.findings.iter().any(|it| it.counts && it.test.name == test)
    }

    /// Each failure that counts is one more run of its test. `seed` is that of the tries.
    pub(crate) fn samples(&self, seed: u64) -> impl Iterator<Item = Sample<'_>> {
        self.findings.iter().filter(|it| it.counts).map(move |it| Sample {
            seed,
            validity: Validity::Invalid,
            replay: Some(&it.replay),
            tests: vec![Arc::new(it.test.clone())],
        })
    }

    /// Such as "9 of 12, in 40 runs".
    pub(crate) fn summary(&self) -> String {
        let tried = self.tries.values().filter(|&&count| count > 0).count();
        let runs = usize::try_from(self.tries.values().sum::<u64>()).unwrap_or(usize::MAX);
        let advice = if tried < self.tries.len() { "; --budget SECONDS tries more" } else { "" };
        format!("{tried} of {}, in {}{advice}", self.tries.len(), plural(runs, "run"))
    }

    pub(crate) fn table(&self) -> Vec<String> {
        let mut rows = Vec::new();
        for (counts, heading) in [(true, BUGS), (false, LATENESS)] {
            let own: Vec<_> = self.findings.iter().filter(|it| it.counts == counts).collect();
            rows.extend((!own.is_empty()).then(|| heading.to_owned()));
            rows.extend(own.into_iter().flat_map(Finding::rows));
        }
        rows
    }
}

impl Finding {
    fn rows(&self) -> Vec<String> {
        let line = self.lines.first().map_or("", String::as_str);
        let others = self.lines.len().saturating_sub(1);
        let others = (others > 0).then(|| format!(" and {}", plural(others, "other line")));
        let test = self.test.name.replace('\n', " ");
        let headline: String = self.test.headline().chars().take(HEADLINE_CHARS_MAX).collect();
        let symptom = format!("  {line}{}  {test}: {headline}", others.unwrap_or_default());
        [symptom].into_iter().chain(self.counts.then(|| format!("      {}", self.replay))).collect()
    }
}

const HEADLINE_CHARS_MAX: usize = 160;
const BUGS: &str = "These fail if a thread is late at one line:";
const LATENESS: &str = "These do not count, since long holds have only made something late:";
