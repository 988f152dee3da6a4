//! Answers the questions of a ranking by running the suite, within a budget.

use std::rc::Rc;

use ovid_agent::sorted::SortedMap;
use ovid_search::{Experiments, LeastHolds};
use ovid_suites::{Outcome, TestResult};

use super::oracle::{FailedTest, Observation, Oracle};
use crate::args::SystemArgs;
use crate::file::System;
use crate::run::evidence::for_experiments;
use crate::run::replay;
use crate::run::{Recording, Session};
use crate::schedule::{Case, Schedule};

pub(super) struct SuiteRuns<'a> {
    session: &'a Session<'a>,
    args: &'a SystemArgs,
    experiments: Experiments<'a, &'a System>,
    /// Those with only some of the tests, which are far cheaper.
    narrowed: Experiments<'a, &'a System>,
    /// The names of all tests, which the observations share.
    names: SortedMap<String, Rc<str>>,
    /// By the command of the case.
    made: SortedMap<String, Rc<Observation>>,
    /// For the least holds.
    searches_left: u32,
}

impl<'a> SuiteRuns<'a> {
    pub(super) fn new(args: &'a SystemArgs, session: &'a Session<'a>, runs_max: u32) -> Self {
        let [experiments, narrowed] =
            [runs_max, 2 * runs_max].map(|runs| session.experiments_for_verdict(runs));
        let (names, made, searches_left) = (SortedMap::new(), SortedMap::new(), runs_max / 10);
        Self { session, args, experiments, narrowed, names, made, searches_left }
    }

    fn keep(&mut self, case: &Case, run: &Recording) -> Rc<Observation> {
        let evidence = &run.evidence;
        let shared = |test: &TestResult| {
            Rc::clone(self.names.entry(test.name.clone()).or_insert_with(|| Rc::from(&*test.name)))
        };
        let failed = |test: &TestResult| FailedTest {
            name: test.name.clone(),
            is_refused: test.refusal.is_some(),
            listings: test.listings.clone(),
        };
        let observation = Rc::new(Observation {
            ended: evidence.tests.iter().filter(|it| it.outcome != Outcome::Skipped).map(shared).collect(),
            replay: replay::of(self.args, self.session.subject, run),
            failed: evidence.failed_tests().map(failed).collect(),
            is_shuffled: evidence.is_shuffled,
            has_others: evidence.has_run_others && !case.selection.tests.is_empty(),
        });
        self.made.insert(self.key(case), Rc::clone(&observation));
        observation
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.made.len()).expect("the budget is small")
    }

    fn key(&self, case: &Case) -> String {
        replay::command(self.args, self.session.subject, case)
    }
}

impl Oracle for SuiteRuns<'_> {
    fn run(&mut self, case: &Case) -> anyhow::Result<Option<Rc<Observation>>> {
        if let Some(run) = self.earlier(case) {
            return Ok(Some(run));
        }
        let experiments =
            if case.selection.tests.is_empty() { &mut self.experiments } else { &mut self.narrowed };
        Ok(experiments.run(case)?.map(|it| self.keep(case, &it.run)))
    }

    fn narrowed_runs_left(&self) -> u32 {
        self.narrowed.runs_left()
    }

    /// These experiments need whole runs, so they have a budget of their own.
    fn least_holds(&mut self, case: &Case, test: &str) -> anyhow::Result<Option<LeastHolds<Schedule>>> {
        let Some(left) = self.searches_left.checked_sub(1) else { return Ok(None) };
        self.searches_left = left;
        let find =
            |run: &Recording| run.evidence.failed_tests().find(|it| it.name == test).map(for_experiments);
        self.session.least_holds(case, |run| find(run).is_some(), |run| find(run).flatten(), SEARCH_RUNS_MAX)
    }

    fn earlier(&self, case: &Case) -> Option<Rc<Observation>> {
        self.made.get(&self.key(case)).cloned()
    }
}

const SEARCH_RUNS_MAX: u32 = 30;
