//! The cases of the `JUnit` report: one for each seed, each test and each saved failure.

use ovid_checkers::history::Validity;
use ovid_suites::totals::{self, Verdict};

use super::{Outcome, Summary};
use crate::reports::junit::{self, Status};
use crate::search::saved::Check;

impl Outcome {
    pub(super) fn junit(&self, tests: &[totals::Total<'_>]) -> junit::Report {
        let mut cases: Vec<_> = self.summaries.iter().map(|summary| self.junit_of_seed(summary)).collect();
        // A property that is false is the failure of its seed.
        if self.validity() != Validity::Invalid {
            cases.extend(self.totals().into_iter().filter_map(|total| {
                let message = self.gap_of(&total)?;
                Some(junit::Case { name: total.name, status: Status::Error, message, details: String::new() })
            }));
        }
        let mut suites = vec![junit::Suite { name: self.file.clone(), cases }];
        let tests: Vec<_> = tests.iter().map(junit_of_test).collect();
        let saved = self.saved.iter().map(junit_of_saved).collect();
        for (kind, cases) in [("tests", tests), ("saved failures", saved)] {
            if !cases.is_empty() {
                suites.push(junit::Suite { name: format!("{kind} of {}", self.file), cases });
            }
        }
        junit::Report { class: self.file.clone(), suites }
    }

    fn junit_of_seed(&self, Summary { seed, valid, evidence, replay, .. }: &Summary) -> junit::Case {
        let (message, details) = if let Some(gap) = &evidence.gap {
            (gap.to_string(), String::new())
        } else if let Some(shown) = self.shown.as_ref().filter(|shown| shown.seed == *seed) {
            let finding = shown.findings.first().map_or("the run is inconclusive", String::as_str);
            let cause = shown.cause.as_ref().map(|it| format!("Cause: {}\n", it.sentence));
            (cause.unwrap_or_default() + finding, shown.text.clone())
        } else {
            ("replay the seed for its report".to_owned(), replay.clone().unwrap_or_default())
        };
        junit::Case { name: format!("seed {seed}"), status: (*valid).into(), message, details }
    }
}

fn junit_of_saved(check: &Check) -> junit::Case {
    junit::Case {
        name: check.file.clone(),
        status: check.validity().map_or(Status::Skipped, Into::into),
        message: check.message.clone(),
        details: check.replay.clone().unwrap_or_default(),
    }
}

fn junit_of_test(test: &totals::Total<'_>) -> junit::Case {
    let status = match test.verdict {
        Verdict::Passed => Status::Passed,
        Verdict::Failed => Status::Failure,
        Verdict::Unknown => Status::Error,
        Verdict::Skipped => Status::Skipped,
    };
    let replay = test.rank.and_then(|it| it.least.as_deref()).or(test.replay);
    let details = format!("{}\n{}", test.message, replay.unwrap_or_default()).trim().to_owned();
    let message = test.need().map_or_else(|| test.rate(), |need| format!("{}; {need}", test.rate()));
    junit::Case { name: test.name.clone(), status, message, details }
}
