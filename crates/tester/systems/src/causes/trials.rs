//! Runs a failing case with [exact faults](ExactFault) in place of its own, and remembers each run.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_cluster::Kind;
use ovid_engine::Frame;
use ovid_search::{Answer, Case, Cause, Exact, Experiment, Experiments, Numbers, Selection};

use crate::attempt::Attempt;
use crate::evidence::Evidence;
use crate::exact::ExactFault;
use crate::faults;
use crate::file::System;
use crate::run::{Recording, Session};
use crate::watchers::calls::{Call, Calls};

pub(super) struct Trials<'a, 's> {
    pub(super) system: &'s System,
    pub(super) experiments: Experiments<'a, &'s System>,
    /// Without any fault but skewed clocks.
    pub(super) base: Case,
    skews: usize,
    /// Whether the seed plans skews that `base` must leave out or keep.
    has_planned_skews: bool,
    /// By the flags of their faults.
    runs: SortedMap<Vec<String>, Experiment<Evidence>>,
}

impl<'a, 's> Trials<'a, 's> {
    pub(super) fn new(session: &'a Session<'s>, failed: &Recording) -> Self {
        let (system, case) = (session.subject, &failed.case);
        let mut skews = faults::plan(system, case.seed, Duration::from_secs(case.time_limit_s));
        skews.retain(|it| it.kind == Kind::ClockSkew);
        let has_planned_skews = !skews.is_empty();
        let is_skewed = Attempt::of(case).is_none_or(|it| !it.skews.is_empty());
        skews.retain(|it| is_skewed && case.selection.keeps_fault(it.number));
        let numbers: Vec<_> = skews.iter().map(|it| it.number).collect();
        let kept = (!system.faults().is_empty()).then(|| Numbers::of(&numbers));
        // A fault can begin just after the time limit.
        let latest_s =
            failed.happened.faults.last().map_or(0, |(_, at)| at.since(failed.began).as_secs() + 1);
        let base = Case {
            time_limit_s: case.time_limit_s.max(latest_s),
            selection: Selection { faults: kept, ..case.selection.clone() },
            crash_points: Vec::new(),
            exact: Exact { probes: Some(Vec::new()), ..Exact::default() },
            steering: None,
            ..case.clone()
        };
        let runs_max = u32::try_from(session.settings.shrink_limit.as_secs() / 2).unwrap_or(u32::MAX);
        let experiments = session.experiments(failed).within(runs_max);
        Self { system, experiments, base, skews: skews.len(), has_planned_skews, runs: SortedMap::new() }
    }

    /// Gives the further runs the holds of a case, or none.
    pub(super) fn set_holds(&mut self, case: Option<&Case>) {
        (self.base.holds, self.base.hold_point) =
            case.map_or((Some(0), None), |it| (it.holds, it.hold_point));
        self.runs.clear();
    }

    /// Returns `None` if the budget has ended.
    pub(super) fn answer(&mut self, faults: &[ExactFault]) -> anyhow::Result<Option<Answer>> {
        let case = self.case(faults);
        if !self.runs.contains_key(&case.exact.faults) {
            let Some(mut experiment) = self.experiments.run(&case)? else { return Ok(None) };
            // A run that has left out a fault says nothing about it.
            let is_whole = experiment.run.happened.faults.len() == self.skews + faults.len();
            if experiment.answer == Answer::Passes && !is_whole {
                experiment.answer = Answer::FailsOtherwise;
            }
            log::debug!("systems: experiment faults={:?} answer={:?}", case.exact.faults, experiment.answer);
            self.runs.insert(case.exact.faults.clone(), experiment);
        }
        Ok(Some(self.runs[&case.exact.faults].answer))
    }

    pub(super) fn fails(&mut self, faults: &[ExactFault]) -> anyhow::Result<bool> {
        Ok(self.answer(faults)? == Some(Answer::SameFailure))
    }

    /// The run with these faults, if it was made.
    pub(super) fn run(&self, faults: &[ExactFault]) -> Option<&Recording> {
        self.runs.get(&self.case(faults).exact.faults).map(|it| &it.run)
    }

    pub(super) fn take(&mut self, faults: &[ExactFault]) -> Option<Recording> {
        self.runs.remove(&self.case(faults).exact.faults).map(|it| it.run)
    }

    pub(super) fn calls(&self, faults: &[ExactFault]) -> Arc<Calls> {
        self.run(faults).map_or_default(|it| Arc::clone(&it.evidence.calls))
    }

    /// The stack at each of these calls of the run with `faults`. This run is made even after the budget has
    /// ended, since the others mean little without it.
    pub(super) fn stacks(
        &mut self,
        faults: &[ExactFault],
        calls: &[&Call],
    ) -> anyhow::Result<Vec<Vec<Frame>>> {
        let mut stacks = Vec::new();
        if !calls.is_empty() {
            let mut case = self.case(faults);
            case.exact.probes = Some(calls.iter().map(|it| it.probe()).collect());
            self.experiments.extend(1);
            stacks.extend(
                self.experiments.run(&case)?.into_iter().flat_map(|it| it.run.evidence.calls.stacks.clone()),
            );
        }
        stacks.resize(calls.len(), Vec::new());
        Ok(stacks)
    }

    pub(super) fn conclude(
        self,
        cause: Cause,
        passing: Option<Recording>,
    ) -> ovid_search::Explanation<Evidence> {
        self.experiments.conclude(cause, passing)
    }

    fn case(&self, faults: &[ExactFault]) -> Case {
        let mut case = self.base.clone();
        case.exact.faults = faults.iter().map(|it| it.flag(self.system)).collect();
        // They replace the planned ones anyway, so the command needs no `--only-faults`.
        case.selection.faults.take_if(|_| !faults.is_empty() && !self.has_planned_skews);
        case
    }
}
