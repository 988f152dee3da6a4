//! Ranks the flaky tests of a plain suite by what a real machine must do for each to fail.
//!
//! The share of failing seeds says little, since seeds exaggerate. So experiments take away from a failing
//! seed one thing after another, until only its least deviation from the plain machine is left. That is what
//! the test [`needs`], and its [`demands`] give the rank. The [`seeds`] that are examined are few. The
//! [`stalls`], the [`calendar`] and the search for [`polluters`] have experiments of their own. All of them
//! only ask an [`oracle`], which the [`suite_runs`] answer.
//!
//! **Invariant.** A test stops failing the run only if each of its examined failures needs more than an
//! ordinary machine does, or another order of tests. A test that the budget leaves out fails the run.

mod calendar;
mod demands;
mod needs;
mod oracle;
mod polluters;
mod seeds;
mod stalls;
mod suite_runs;

use jiff::tz::TimeZone;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_search::{Cause, Machine};
use ovid_suites::totals::Rank;
use ovid_suites::{Outcome, PackedTests, Suite};
use serde::{Deserialize, Serialize};

use self::needs::Reduction;
use self::suite_runs::SuiteRuns;
use crate::args::SystemArgs;
use crate::run::machines;
use crate::run::{Recording, Session};
use crate::schedule::Case;

/// By the names of the tests.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Ranking {
    tests: SortedMap<String, Ranked>,
    /// Those that have failed a shard without a rank. No other shard excuses them.
    #[serde(skip)]
    unranked: SortedSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Ranked {
    #[serde(flatten)]
    pub(crate) rank: Rank,
    pub(crate) cause: Cause,
    /// Whether it is the first test to fail in its least run. Only that one is shown and saved.
    #[serde(skip)]
    is_first: bool,
    /// The least deviation that fails, and the nearest that passes. A report from a file has neither.
    #[serde(skip)]
    cases: Option<(Case, Option<Case>)>,
}

/// What all experiments of a ranking have in common.
struct Setting {
    /// With the flags of the command.
    case: Case,
    /// The plain machine, apart from what the user has fixed.
    base: Machine,
    /// The start of the calendar, and its time zone.
    epoch_ns: u64,
    zone: TimeZone,
}

/// The results of the seeds, for one test.
#[derive(Default)]
struct SeedResults {
    failed: Vec<(u64, Machine)>,
    passed: Vec<Machine>,
}

impl Ranking {
    /// Of the tests that have failed in the `seeds`, except those that always fail.
    pub(crate) fn new(
        args: &SystemArgs,
        session: &Session<'_>,
        seeds: &[(u64, &PackedTests)],
        is_constant: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Self> {
        let runs_max = RUNS_MIN.saturating_add(u32::try_from(seeds.len()).unwrap_or(u32::MAX));
        let mut runs = SuiteRuns::new(args, session, runs_max);
        let system = session.subject;
        let setting = Setting {
            case: session.case(0),
            base: machines::base(system, session.settings.machine),
            epoch_ns: system.layout.epoch_ns,
            zone: machines::zone(system),
        };
        let mut ranking = Self::default();
        let can_narrow = session.subject.test.suite.as_ref().is_some_and(Suite::is_plain);
        let is_large =
            can_narrow && seeds.first().is_some_and(|(_, tests)| tests.shared().len() >= LARGE_SUITE_TESTS);
        for (name, results) in
            results_by_test(session, seeds).into_iter().filter(|(name, _)| !is_constant(name))
        {
            if let Some(need) = Reduction::new(&mut runs, &setting, &name, &results).least_need(is_large)? {
                ranking.tests.insert(name, need.ranked(&runs, runs.count()));
            }
        }
        Ok(ranking)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tests.is_empty()
    }

    pub(crate) fn get(&self, test: &str) -> Option<&Ranked> {
        self.tests.get(test)
    }

    /// Whether some tests have failed, and none of them fails the run.
    pub(crate) fn excuses(&self, tests: &PackedTests) -> bool {
        let tests = tests.shared();
        let mut failed = tests.iter().filter(|test| test.outcome == Outcome::Failed).peekable();
        let is_excused = |name| self.get(name).is_some_and(|it| !it.rank.likelihood.fails_run());
        failed.peek().is_some() && failed.all(|test| is_excused(&test.name))
    }

    /// The least failure of the likeliest test, with its rerun.
    pub(crate) fn likeliest(
        &self,
        session: &Session<'_>,
    ) -> anyhow::Result<Option<(Recording, Option<Recording>)>> {
        let blamed = self.tests.iter().filter(|(_, it)| it.rank.likelihood.fails_run());
        let Some((name, Ranked { cause, cases: Some((failing, passing)), .. })) =
            blamed.min_by_key(|(_, it)| (!it.is_first, it.rank.key()))
        else {
            return Ok(None);
        };
        let has_failed =
            |run: &Recording| run.evidence.failed_tests().next().is_some_and(|it| it.name == *name);
        // A saved failure runs the whole suite, and so did the seed.
        let mut whole = failing.clone();
        let was_narrowed = !std::mem::take(&mut whole.selection.tests).is_empty();
        let (mut run, mut repeated) = session.run_twice(&whole)?;
        if was_narrowed && !has_failed(&run) {
            (run, repeated) = session.run_twice(&session.case(failing.seed))?;
        }
        if has_failed(&run) {
            let passing = passing.as_ref().map(|case| session.run_once(case)).transpose()?;
            let explanation =
                ovid_search::Explanation { cause: cause.clone(), passing: passing.map(Box::new) };
            run.explanation = Some(explanation);
        }
        Ok(Some((run, repeated)))
    }

    /// Call this with each failed seed of a shard, before the merge.
    pub(crate) fn note_unranked(&mut self, tests: &PackedTests) {
        let failed = tests.shared().into_iter().filter(|test| test.outcome == Outcome::Failed);
        self.unranked.extend(failed.map(|test| test.name.clone()).filter(|it| !self.tests.contains_key(it)));
    }

    /// Keeps the likelier rank of each test.
    pub(crate) fn merge(&mut self, other: Self) {
        for (name, ranked) in other.tests {
            if self.get(&name).is_none_or(|own| ranked.rank.key() < own.rank.key()) {
                self.tests.insert(name, ranked);
            }
        }
        self.unranked.extend(other.unranked);
        self.tests.retain(|name, it| it.rank.likelihood.fails_run() || !self.unranked.contains(name));
    }
}

/// Only of the tests that have failed without a refused call.
fn results_by_test(session: &Session<'_>, seeds: &[(u64, &PackedTests)]) -> SortedMap<String, SeedResults> {
    let mut results_by_test = SortedMap::<_, SeedResults>::new();
    let machine = |seed| machines::of(session.subject, &session.case(seed));
    for &(seed, tests) in seeds {
        for test in tests.shared().iter().filter(|it| it.outcome == Outcome::Failed && it.refusal.is_none()) {
            results_by_test.entry(test.name.clone()).or_default().failed.push((seed, machine(seed)));
        }
    }
    if results_by_test.is_empty() {
        return results_by_test;
    }
    for &(seed, tests) in seeds {
        for test in tests.shared().iter().filter(|it| it.outcome == Outcome::Passed) {
            if let Some(results) = results_by_test.get_mut(&test.name) {
                results.passed.push(machine(seed));
            }
        }
    }
    results_by_test
}

/// The budget is this many runs, and one more for each seed.
const RUNS_MIN: u32 = 70;
/// A smaller suite costs little more than one of its tests, and each of its runs answers for all of them.
const LARGE_SUITE_TESTS: usize = 20;

#[cfg(test)]
mod tests;
