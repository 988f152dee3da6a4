//! Tells the tests that always fail from the flaky ones.
//!
//! A test that fails in every seed, and also on the plain machine without holds, depends on neither. Either
//! it is broken, or it needs something that virtual time lacks. Only a run on [`linux`] itself can say which.

use std::path::Path;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::{plural, print_note};
use ovid_checkers::history::Validity;
use ovid_suites::{Outcome, PackedTests, TestResult};
use serde::{Deserialize, Serialize};

use crate::explanation::linux;
use crate::run::evidence::Evidence;
use crate::run::machines;
use crate::run::{Recording, Session};
use crate::schedule::Case;

/// The tests of a plain suite that are not flaky.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ConstantFailures(Vec<Failure>);

#[derive(Serialize, Deserialize)]
struct Failure {
    name: String,
    /// Set by `--compare`, where `skipped` also stands for a test that was not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    linux: Option<Outcome>,
    /// Why it may pass only there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    difference: Option<String>,
    /// Whether it may have timed a long computation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    computes: bool,
}

impl ConstantFailures {
    /// `shown` is the first run that has failed, and `seeds` has the results of all. Only `--compare` wants
    /// an answer from fewer than [`SEEDS_MIN`] seeds, since it does not rest on their number.
    pub(crate) fn find(
        session: &Session<'_>,
        shown: &Recording,
        seeds: &[&PackedTests],
        compares: bool,
    ) -> anyhow::Result<Self> {
        if !session.subject.is_plain_suite() || seeds.len() < SEEDS_MIN && !compares {
            return Ok(Self::default());
        }
        let names =
            |evidence: &Evidence| evidence.failed_tests().map(|it| it.name.clone()).collect::<SortedSet<_>>();
        let mut always = names(&shown.evidence);
        for seed in seeds {
            if always.is_empty() {
                break;
            }
            let tests = seed.shared();
            let failed = tests.iter().filter(|it| it.outcome == Outcome::Failed);
            let failed: SortedSet<_> = failed.map(|it| &it.name).collect();
            always.retain(|name| failed.contains(name));
        }
        if !always.is_empty() {
            let machine = machines::base(session.subject, session.settings.machine);
            let plain = session.run_once(&Case { holds: Some(0), machine, ..shown.case.clone() })?;
            let failed = names(&plain.evidence);
            always.retain(|name| failed.contains(name));
        }
        let in_order = shown.evidence.failed_tests().filter(|test| always.contains(&test.name));
        let failure = |test: &TestResult| Failure {
            name: test.name.clone(),
            linux: None,
            difference: None,
            computes: test.computes && test.refusal.is_none(),
        };
        Ok(Self(in_order.map(failure).collect()))
    }

    /// Runs the suite on Linux, unless every failure is flaky. `folder` is its working directory.
    pub(crate) fn compare(
        &mut self,
        session: &Session<'_>,
        shown: &Evidence,
        folder: &Path,
    ) -> anyhow::Result<()> {
        if self.is_empty() {
            print_note("No test fails in every seed, so there is nothing to compare with Linux.");
            return Ok(());
        }
        let results = linux::compare(&session.subject.test, folder, &|| session.is_stopped())?;
        let on_linux: SortedMap<_, _> = results.iter().map(|it| (&it.name, it.outcome)).collect();
        let here: SortedMap<_, _> = shown.failed_tests().map(|it| (&it.name, it)).collect();
        for failure in &mut self.0 {
            let outcome = on_linux.get(&failure.name).copied().unwrap_or(Outcome::Skipped);
            failure.linux = Some(outcome);
            failure.difference =
                (outcome == Outcome::Passed).then(|| likely_difference(here[&failure.name], shown));
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the test by which a run would be saved is one of these.
    pub(crate) fn explains(&self, evidence: &Evidence) -> bool {
        evidence.failed_tests().next().is_some_and(|test| self.contains(&test.name))
    }

    pub(crate) fn contains(&self, test: &str) -> bool {
        self.0.iter().any(|it| it.name == test)
    }

    pub(crate) fn passing_on_linux(&self) -> SortedSet<&str> {
        self.0.iter().filter(|it| it.linux == Some(Outcome::Passed)).map(|it| it.name.as_str()).collect()
    }

    /// Makes a seed inconclusive if all that has failed in it passes on Linux.
    pub(crate) fn excuse(&self, validity: &mut Validity, evidence: &mut Evidence) {
        let passing = self.passing_on_linux();
        let is_excused = self.explains(evidence)
            && evidence.failed_tests().all(|test| passing.contains(test.name.as_str()))
            && !evidence.sanitizers.is_failure()
            && !evidence.has_false_assertion;
        if is_excused && *validity == Validity::Invalid {
            *validity = Validity::Unknown;
            evidence.linux_differs = Some(ONLY_HERE.to_owned());
        }
    }

    /// Keeps the tests that are not flaky in another shard either.
    pub(crate) fn merge(&mut self, other: &Self) {
        let names: SortedSet<_> = other.0.iter().map(|it| &it.name).collect();
        self.0.retain(|own| names.contains(&own.name));
    }

    pub(crate) fn table(&self, seeds: usize) -> Vec<String> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut lines = vec![format!(
            "Not flaky, having failed in {seeds} of {}, and on the plain machine without holds:",
            plural(seeds, "seed")
        )];
        for Failure { name, linux, difference, computes } in self.0.iter().take(ROWS_MAX) {
            let note = (*computes && linux.is_none()).then(|| format!("      Note: {COMPUTATION}"));
            let linux = match linux {
                None => "",
                Some(Outcome::Passed) => "  (PASSES on Linux)",
                Some(Outcome::Failed) => "  (fails on Linux too)",
                Some(Outcome::Skipped) => "  (has not run on Linux)",
            };
            lines.push(format!("  {}{linux}", name.replace('\n', " ")));
            lines.extend(note);
            lines.extend(difference.iter().map(|text| format!("      The likely difference: {text}")));
        }
        lines.extend((self.0.len() > ROWS_MAX).then(|| format!("  and {} more", self.0.len() - ROWS_MAX)));
        if self.0.iter().all(|it| it.linux.is_none()) {
            lines.push("To see whether they fail without ovid too, add --compare.".to_owned());
        }
        lines
    }
}

/// A sign in the test's message, or else what ovid has noted about the whole run.
fn likely_difference(test: &TestResult, evidence: &Evidence) -> String {
    let message = test.message.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| message.contains(word));
    let date = evidence.date_hint.as_ref().filter(|_| has(&["certificate"]));
    let sign = SIGNS.iter().find(|(words, _)| has(words)).map(|&(_, text)| text);
    let computation = test.computes.then_some(COMPUTATION);
    match (
        test.refusal.as_ref().or(date).map(String::as_str).or(sign).or(computation),
        evidence.notes.first(),
    ) {
        (Some(known), _) => known.to_owned(),
        (None, Some(note)) => format!("not known. Somewhere in the run, {note}"),
        (None, None) => UNKNOWN.to_owned(),
    }
}

/// With fewer seeds, a flaky test fails in all of them too often.
const SEEDS_MIN: usize = 5;
const ROWS_MAX: usize = 40;
const ONLY_HERE: &str =
    "The same command passes these tests on Linux itself, so virtual time may be the cause.";
const UNKNOWN: &str = "not known. docs/virtual-time/host.md lists the differences from Linux.";
const COMPUTATION: &str = "it computes for long without a system call, which takes no virtual time. That matters \
                           if it measures the time.";
const SIGNS: [(&[&str], &str); 3] = [
    (
        &["read-only file system", "cross-device link"],
        "a host can write only to its own copy of some folders.",
    ),
    (
        &[
            "name resolution",
            "name or service not known",
            "no such host",
            "network is unreachable",
            "enotfound",
        ],
        "a host has no network beyond its own.",
    ),
    (&["connection refused", "econnrefused"], "a host cannot reach the servers that run on this machine."),
];
