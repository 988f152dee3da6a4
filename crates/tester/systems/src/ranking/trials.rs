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
    /// By the command of the case.
    made: SortedMap<String, Rc<Trial>>,
    /// For the least holds.
    searches_left: u32,
}

/// What is kept of a run.
pub(super) struct Trial {
    pub(super) replay: String,
    failed: Vec<TestResult>,
    /// The hashes of their names, in order.
    passed: Vec<u64>,
}

impl<'a> Trials<'a> {
    pub(super) fn new(args: &'a SystemArgs, session: &'a Session<'a>, runs_max: u32) -> Self {
        let (experiments, searches_left) = (session.experiments_for_verdict(runs_max), runs_max / 10);
        Self { session, args, experiments, made: SortedMap::new(), searches_left }
    }

    /// `None` if the budget is spent.
    pub(super) fn run(&mut self, case: &Case) -> anyhow::Result<Option<Rc<Trial>>> {
        if let Some(trial) = self.earlier(case) {
            return Ok(Some(trial));
        }
        let Some(run) = self.experiments.run(case)?.map(|it| it.run) else { return Ok(None) };
        let passed = run.evidence.tests.iter().filter(|it| it.outcome == Outcome::Passed);
        let mut passed: Vec<_> = passed.map(|it| ovid_engine::hash(&it.name)).collect();
        passed.sort_unstable();
        let replay = replay::of(self.args, self.session.subject, &run);
        let trial = Rc::new(Trial { replay, failed: run.evidence.failed_tests().cloned().collect(), passed });
        self.made.insert(self.key(case), Rc::clone(&trial));
        Ok(Some(trial))
    }

    /// These experiments need whole runs, so they have a budget of their own. `None` if that does not suffice.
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

    /// A test that has not run has not passed.
    pub(super) fn answer(&self, test: &str) -> Answer {
        match self.failure(test) {
            Some(failure) if failure.refusal.is_none() => Answer::SameFailure,
            None if self.passed.binary_search(&ovid_engine::hash(&test.to_owned())).is_ok() => Answer::Passes,
            _ => Answer::FailsOtherwise,
        }
    }
}

const SEARCH_RUNS_MAX: u32 = 30;
