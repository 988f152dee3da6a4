//! Collects the results of one seed over the parts and the phases of its suite.

use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_shell::{quotation, symptom_words};

use crate::reading::{Distinct, Failure, Outcome, Reading, TestResult, failed_tests};
use crate::{Suite, covers};

/// What a run has seen of its suite.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct Progress {
    /// Those of the latest phase that counts.
    results: Distinct,
    /// The tests that have passed before the faults.
    passed_before: Vec<String>,
    /// Why some results are missing.
    doubt: Option<String>,
    /// Says that it has reached no server, which may explain why tests were skipped.
    pub isolation: Option<String>,
    /// Whether a runner has reported anything.
    is_reported: bool,
    /// Whether a part has ended, or may have, before it named all its tests.
    pub may_lack_tests: bool,
    /// Whether a runner has said that it shuffles its tests.
    pub is_shuffled: bool,
    /// Whether a test has run that was not chosen.
    pub has_run_others: bool,
    /// The number of announced tests that have not begun.
    pub not_run: usize,
    /// The number of tests that have failed while errors were allowed.
    pub allowed_failures: usize,
    /// They say which results rest on an exit status alone.
    pub notes: SortedSet<String>,
}

impl Progress {
    pub fn has_results(&self) -> bool {
        self.is_reported
    }

    /// The results of the seed, and why they prove nothing even if no test has failed.
    pub fn finish(self, suite: &Suite) -> (Vec<TestResult>, Option<String>) {
        if suite.is_implied && !self.is_reported && suite.chosen.is_empty() {
            return (Vec::new(), None);
        }
        let passed = self.results.tests.iter().filter(|test| test.outcome == Outcome::Passed);
        let passed: SortedSet<_> = passed.map(|test| test.name.as_str()).collect();
        let missing = |names: &[String], has_passed: &dyn Fn(&String) -> bool| {
            let missing: Vec<_> = names.iter().filter(|name| !has_passed(name)).take(NAMES_MAX).collect();
            (!missing.is_empty()).then(|| listed(missing))
        };
        let covers_pass =
            |name: &String| passed.contains(name.as_str()) || passed.iter().any(|it| covers(name, it));
        let gap = if let Some(names) = missing(&suite.chosen, &covers_pass) {
            Some(format!(
                "The suite skipped or did not report {names}. --test takes the names in the report."
            ))
        } else if let Some(names) = missing(&self.passed_before, &|name| passed.contains(name.as_str())) {
            Some(format!("After the faults, the suite skipped or did not report {names}."))
        } else if !passed.is_empty() {
            let are_cases = passed.iter().all(|&name| suite.cases.iter().any(|(case, _)| case == name));
            (are_cases && suite.command.is_some() && suite.chosen.is_empty()).then(|| {
                "Only cases have passed. The command `suite` ran no tests, or skipped them all.".to_owned()
            })
        } else if let Some(TestResult { name, message, .. }) = self.results.tests.first() {
            Some(format!(
                "Every test was skipped, so nothing was tested. The first is {name}{}",
                quotation(message)
            ))
        } else {
            Some("The suite ran no tests.".to_owned())
        };
        let cause = self.isolation.map_or_default(|text| format!("\n{text}"));
        let gap = gap.map(|gap| gap + &cause);
        (self.results.tests, self.doubt.or(gap))
    }

    pub fn tests(&self) -> &[TestResult] {
        &self.results.tests
    }

    /// That of the first test that has failed.
    pub fn failure(&self) -> Option<Failure> {
        let mut failed = failed_tests(&self.results.tests);
        let TestResult { name, message, .. } = failed.next()?;
        let mut lines = vec![format!("The test {name} has failed.{}", quotation(message))];
        let others = failed.count();
        lines.extend((others > 0).then(|| format!("Of the other tests, {others} failed too.")));
        // A shrunk run must not fail the same test in another way, such as by an earlier timeout.
        let ends = message.lines().next().into_iter().chain(message.lines().next_back());
        let symptom = [name.as_str()].into_iter().chain(ends.flat_map(symptom_words)).collect();
        Some(Failure { text: lines.join("\n"), symptom })
    }

    /// Ends the phase before the faults. The tests that have passed must pass again after them.
    pub fn end_first_phase(&mut self) {
        let tests = std::mem::take(&mut self.results).tests;
        let passed = tests.into_iter().filter(|test| test.outcome == Outcome::Passed);
        self.passed_before = passed.map(|test| test.name).collect();
    }

    /// Takes the results of a part whose tests may fail.
    pub fn allow(&mut self, reading: &Reading) {
        self.allowed_failures += reading.tests.iter().filter(|it| it.outcome == Outcome::Failed).count();
    }

    /// Takes the results of a part that counts. `doubt` says why some may be missing.
    pub fn add(&mut self, suite: &Suite, reading: Reading, doubt: Option<String>) {
        self.may_lack_tests |= doubt.is_some() || !reading.is_complete();
        self.is_shuffled |= reading.is_shuffled;
        self.has_run_others |=
            reading.tests.iter().any(|it| it.outcome != Outcome::Skipped && !suite.includes(&it.name));
        self.not_run += reading.not_run;
        self.doubt = self.doubt.take().or(doubt);
        self.is_reported |= reading.has_ended || !reading.tests.is_empty();
        self.notes.extend(reading.note);
        self.results.add(reading.tests.into_iter().filter(|test| suite.includes(&test.name)));
    }
}

const NAMES_MAX: usize = 10;
