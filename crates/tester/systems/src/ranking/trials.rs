//! The experiments of a ranking. One run answers for all tests, so it is made only once.

use std::rc::Rc;

use ovid_agent::sorted::SortedMap;
use ovid_search::{Answer, Case, Experiments, LeastHolds};
use ovid_suites::{Outcome, TestResult};

use crate::args::SystemArgs;
use crate::file::System;
use crate::replay;
use crate::run::{Recording, Session};

pub(super) struct Trials<'a> {
    pub(super) session: &'a Session<'a>,
    args: &'a SystemArgs,
    experiments: Experiments<'a, &'a System>,
    /// Those with only some of the tests, which are far cheaper.
    narrowed: Experiments<'a, &'a System>,
    /// The names of all tests, which the trials share.
    names: SortedMap<String, Rc<str>>,
    /// By the command of the case.
    made: SortedMap<String, Rc<Trial>>,
    /// For the least holds.
    searches_left: u32,
}

/// What is kept of a run.
pub(super) struct Trial {
    pub(super) replay: String,
    failed: Vec<TestResult>,
    /// The tests that have passed or failed, in the order of their ends.
    pub(super) ended: Vec<Rc<str>>,
    /// Whether the runner has shuffled them.
    pub(super) is_shuffled: bool,
    /// Whether the runner could not leave out the tests that the case has left out.
    has_others: bool,
}

impl<'a> Trials<'a> {
    pub(super) fn new(args: &'a SystemArgs, session: &'a Session<'a>, runs_max: u32) -> Self {
        let [experiments, narrowed] =
            [runs_max, 2 * runs_max].map(|runs| session.experiments_for_verdict(runs));
        let (names, made, searches_left) = (SortedMap::new(), SortedMap::new(), runs_max / 10);
        Self { session, args, experiments, narrowed, names, made, searches_left }
    }

    /// `None` if the budget is spent.
    pub(super) fn run(&mut self, case: &Case) -> anyhow::Result<Option<Rc<Trial>>> {
        if let Some(trial) = self.earlier(case) {
            return Ok(Some(trial));
        }
        let experiments =
            if case.selection.tests.is_empty() { &mut self.experiments } else { &mut self.narrowed };
        Ok(experiments.run(case)?.map(|it| self.keep(case, &it.run)))
    }

    pub(super) fn narrowed_runs_left(&self) -> u32 {
        self.narrowed.runs_left()
    }

    fn keep(&mut self, case: &Case, run: &Recording) -> Rc<Trial> {
        let evidence = &run.evidence;
        let shared = |test: &TestResult| {
            Rc::clone(self.names.entry(test.name.clone()).or_insert_with(|| Rc::from(&*test.name)))
        };
        let trial = Rc::new(Trial {
            ended: evidence.tests.iter().filter(|it| it.outcome != Outcome::Skipped).map(shared).collect(),
            replay: replay::of(self.args, self.session.subject, run),
            failed: evidence.failed_tests().cloned().collect(),
            is_shuffled: evidence.is_shuffled,
            has_others: evidence.has_run_others && !case.selection.tests.is_empty(),
        });
        self.made.insert(self.key(case), Rc::clone(&trial));
        trial
    }

    /// These experiments need whole runs, so they have a budget of their own. `None` if that does not
    /// suffice.
    pub(super) fn least_holds(&mut self, case: &Case, test: &str) -> anyhow::Result<Option<LeastHolds>> {
        let Some(left) = self.searches_left.checked_sub(1) else { return Ok(None) };
        self.searches_left = left;
        let span =
            |run: &Recording| run.evidence.failed_tests().find(|it| it.name == test).map(TestResult::span);
        self.session.least_holds(case, |run| span(run).is_some(), |run| span(run).flatten(), SEARCH_RUNS_MAX)
    }

    pub(super) fn earlier(&self, case: &Case) -> Option<Rc<Trial>> {
        self.made.get(&self.key(case)).cloned()
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.made.len()).expect("the budget is small")
    }

    fn key(&self, case: &Case) -> String {
        replay::command(self.args, self.session.subject, case)
    }
}

impl Trial {
    pub(super) fn failure(&self, test: &str) -> Option<&TestResult> {
        self.failed.iter().find(|it| it.name == test)
    }

    pub(super) fn first_failure(&self) -> Option<&String> {
        self.failed.first().map(|it| &it.name)
    }

    /// A test that has not run has not passed.
    pub(super) fn answer(&self, test: &str) -> Answer {
        match self.failure(test) {
            _ if self.has_others => Answer::FailsOtherwise,
            Some(failure) if failure.refusal.is_none() => Answer::SameFailure,
            None if self.ended.iter().any(|name| **name == *test) => Answer::Passes,
            _ => Answer::FailsOtherwise,
        }
    }
}

const SEARCH_RUNS_MAX: u32 = 30;
