//! Finds the [`Cause`] of a failure: change one thing in its case, and see whether the failure stays.
//!
//! An experiment continues from the last snapshot that it has in common with the previous one. They all run
//! on one thread, which owns those snapshots, so their number does not depend on the machine.

use indicatif::ProgressBar;
use ovid_agent::time::Time;

use super::{Mode, Recorded, Session};
use crate::bisection::{Answer, Edge, bisect};
use crate::case::{Case, Numbers};
use crate::cause::Cause;
use crate::excerpt::Excerpt;
use crate::progress::progress_bar;
use crate::recording::{Explanation, Recording};
use crate::seconds::exact_seconds;
use crate::subject::Subject;

/// The experiments on one failure, within a budget of runs.
pub struct Experiments<'a, S: Subject> {
    session: &'a Session<'a, S>,
    judge: Judge<'a, S>,
    /// Set if the next runs need not be whole.
    pub(super) excerpt: Option<Excerpt>,
    runs: u32,
    runs_max: u32,
    is_cut_short: bool,
    bar: ProgressBar,
}

/// A run with one change.
pub struct Experiment<E, F> {
    pub answer: Answer,
    pub run: Recording<E, F>,
}

/// An [`Edge`] with the runs of its two values, unless they are those from which the search has started.
pub(super) struct RunsAtEdge<E, F> {
    pub(super) edge: Edge,
    pub(super) failing: Option<Recording<E, F>>,
    pub(super) other: Option<Experiment<E, F>>,
}

type Judge<'a, S> = Box<dyn Fn(&Recorded<S>) -> Answer + 'a>;

impl<S: Subject> Session<'_, S> {
    /// A command that does not shrink, such as a replay or a grader's run, has no budget for experiments.
    pub fn experiments(&self, failed: &Recorded<S>) -> Experiments<'_, S> {
        let symptom = failed.symptom.clone();
        let judge = move |run: &Recorded<S>| run.answer(symptom.as_ref());
        Experiments::new(self, judge, if self.settings.shrink_limit.is_zero() { 0 } else { RUNS_MAX })
    }

    /// Explains a failure only by leaving out its last fault, for a subject that cannot move it.
    pub fn explain_by_omission(
        &self,
        failed: &Recorded<S>,
    ) -> anyhow::Result<Option<Explanation<S::Evidence, S::Schedule>>> {
        let Some((&(number, at), earlier)) = failed.happened.faults.split_last() else { return Ok(None) };
        let (mut without, mut experiments) = (failed.case.clone(), self.experiments(failed));
        without.selection.faults = Some(Numbers::of(&earlier.iter().map(|it| it.0).collect::<Vec<_>>()));
        let passing = experiments.run(&without)?.filter(|it| it.answer == Answer::Passes);
        let at = exact_seconds(at.since(Time::ZERO));
        let cause = Cause {
            conditions: vec!["The run passes without it.".to_owned()],
            moment: Some(at.clone()),
            ..Cause::new(format!("the failure needs fault {number}, which began at {at} s"))
        };
        Ok(passing.map(|it| experiments.conclude(cause, Some(it.run))))
    }

    /// Experiments on which a verdict rests, so that no flag takes their budget away. The caller judges them.
    pub fn experiments_for_verdict(&self, runs_max: u32) -> Experiments<'_, S> {
        let bar = progress_bar("ranking the failures", 0, 0);
        Experiments { bar, ..Experiments::new(self, |_| Answer::FailsOtherwise, runs_max) }
    }
}

impl<E, F> Experiment<E, F> {
    pub(super) fn fails(&self) -> bool {
        self.answer == Answer::SameFailure
    }
}

impl<'a, S: Subject> Experiments<'a, S> {
    pub(super) fn new(
        session: &'a Session<'a, S>,
        judge: impl Fn(&Recorded<S>) -> Answer + 'a,
        runs_max: u32,
    ) -> Self {
        let bar = progress_bar("looking for the cause", 0, 0);
        Self { session, judge: Box::new(judge), excerpt: None, runs: 0, runs_max, is_cut_short: false, bar }
    }

    /// Replaces the usual budget, unless there is none.
    #[must_use]
    pub fn within(self, runs_max: u32) -> Self {
        Self { runs_max: if self.runs_max == 0 { 0 } else { runs_max }, ..self }
    }

    /// Allows so many further runs, however many are left.
    pub fn extend(&mut self, runs: u32) {
        self.runs_max = self.runs_max.saturating_add(runs);
    }

    pub fn runs_left(&self) -> u32 {
        self.runs_max.saturating_sub(self.runs)
    }

    /// Returns `None` if the budget is spent, or if the user has interrupted the command.
    pub fn run(
        &mut self,
        case: &Case<S::Schedule>,
    ) -> anyhow::Result<Option<Experiment<S::Evidence, S::Schedule>>> {
        let found = if self.runs_left() == 0 || self.session.is_stopped() {
            None
        } else {
            self.runs += 1;
            let mode = self.excerpt.as_ref().map_or(Mode::Shared, Mode::Excerpt);
            self.session.first_in(mode, 1, |_| case.clone(), |_, _| true, &self.bar)?
        };
        let run = found.map(|(_, run)| run).filter(|_| !self.session.is_stopped());
        self.is_cut_short |= run.is_none();
        log::debug!(
            "search: experiment holds={:?} point={:?} is_partial={} {:?}",
            case.holds,
            case.hold_point,
            run.as_ref().is_some_and(|it| it.is_partial),
            run.as_ref().map(&self.judge)
        );
        Ok(run.map(|run| Experiment { answer: (self.judge)(&run), run }))
    }

    /// [Bisects](bisect) over the cases of one parameter, and keeps the runs at the edge.
    pub(super) fn bisect(
        &mut self,
        edge: Edge,
        guess: Option<u64>,
        case: impl Fn(u64) -> Case<S::Schedule>,
    ) -> anyhow::Result<RunsAtEdge<S::Evidence, S::Schedule>> {
        let (mut failing, mut other) = (None, None);
        let edge = bisect(edge, guess, |value| {
            let Some(experiment) = self.run(&case(value))? else { return Ok(None) };
            let answer = experiment.answer;
            if experiment.fails() {
                failing = Some(experiment.run);
            } else {
                other = Some(experiment);
            }
            anyhow::Ok(Some(answer))
        })?;
        Ok(RunsAtEdge { edge, failing, other })
    }

    /// Adds to a cause what the experiments have cost. `passing` is the nearest run that has passed.
    pub fn conclude(
        self,
        cause: Cause,
        passing: Option<Recorded<S>>,
    ) -> Explanation<S::Evidence, S::Schedule> {
        let cause = Cause { runs: self.runs, is_cut_short: self.is_cut_short, ..cause };
        Explanation { cause, passing: passing.map(Box::new) }
    }
}

const RUNS_MAX: u32 = 30;
