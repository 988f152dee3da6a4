//! What a ranking asks of the runs of a suite. Its tests answer without running a program.

use std::rc::Rc;

use ovid_search::{Answer, LeastHolds};

use crate::schedule::{Case, Schedule};

pub(super) trait Oracle {
    /// One run answers for all tests, so it is made only once. `None` if the budget is spent.
    fn run(&mut self, case: &Case) -> anyhow::Result<Option<Rc<Observation>>>;

    /// The result of a case that has run.
    fn earlier(&self, case: &Case) -> Option<Rc<Observation>>;

    /// The budget of the runs with only some of the tests.
    fn narrowed_runs_left(&self) -> u32;

    /// `None` if the budget does not suffice.
    fn least_holds(&mut self, case: &Case, test: &str) -> anyhow::Result<Option<LeastHolds<Schedule>>>;
}

/// What is kept of a run.
pub(super) struct Observation {
    pub(super) replay: String,
    pub(super) failed: Vec<FailedTest>,
    /// The tests that have passed or failed, in the order of their ends.
    pub(super) ended: Vec<Rc<str>>,
    /// Whether the runner has shuffled them.
    pub(super) is_shuffled: bool,
    /// Whether the runner could not leave out the tests that the case has left out.
    pub(super) has_others: bool,
}

pub(super) struct FailedTest {
    pub(super) name: String,
    /// Whether a call that virtual time has refused may be the cause.
    pub(super) is_refused: bool,
    /// The listings of folders that it has read.
    pub(super) listings: Vec<String>,
}

impl Observation {
    pub(super) fn failure(&self, test: &str) -> Option<&FailedTest> {
        self.failed.iter().find(|it| it.name == test)
    }

    pub(super) fn first_failure(&self) -> Option<&String> {
        self.failed.first().map(|it| &it.name)
    }

    /// A test that has not run has not passed.
    pub(super) fn answer(&self, test: &str) -> Answer {
        match self.failure(test) {
            _ if self.has_others => Answer::FailsOtherwise,
            Some(failure) if !failure.is_refused => Answer::SameFailure,
            None if self.ended.iter().any(|name| **name == *test) => Answer::Passes,
            _ => Answer::FailsOtherwise,
        }
    }
}
