//! Runs a failing case with [exact faults](ExactFault) in place of its own, and remembers each run.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_engine::Frame;
use ovid_search::{Answer, Cause, Experiment, Experiments, Numbers, Selection};

use super::narrowing::{Observation, Oracle};
use crate::file::System;
use crate::run::evidence::Evidence;
use crate::run::{Explanation, Recording, Session};
use crate::schedule::exact::{self, ExactFault};
use crate::schedule::watchers::calls::Call;
use crate::schedule::{self, Case, Schedule, plan};

pub(super) struct ExactRuns<'a, 's> {
    pub(super) system: &'s System,
    pub(super) experiments: Experiments<'a, &'s System>,
    /// Without any fault but skewed clocks.
    pub(super) base: Case,
    /// Whether the seed plans skews that `base` must leave out or keep.
    has_planned_skews: bool,
    /// By the flags of their faults.
    runs: SortedMap<Vec<String>, Experiment<Evidence, Schedule>>,
}

impl<'a, 's> ExactRuns<'a, 's> {
    pub(super) fn new(session: &'a Session<'s>, failed: &Recording) -> Self {
        let (system, case) = (session.subject, &failed.case);
        let planned = plan::skews(system, case.seed);
        let is_skewed = !schedule::skews_in(&schedule::entries_of(system, case)).is_empty();
        let numbers: Vec<_> = planned.iter().filter(|_| is_skewed).map(|it| it.fault.number).collect();
        let kept = (!system.faults().is_empty()).then(|| Numbers::of(&numbers));
        // A fault can begin just after the time limit.
        let latest_s =
            failed.happened.faults.last().map_or(0, |(_, at)| at.since(failed.began).as_secs() + 1);
        let base = Case {
            time_limit_s: case.time_limit_s.max(latest_s),
            selection: Selection { faults: kept, ..case.selection.clone() },
            reseed: None,
            schedule: Schedule { probes: Some(Vec::new()), ..Schedule::default() },
            ..case.clone()
        };
        let runs_max = u32::try_from(session.settings.shrink_limit.as_secs() / 2).unwrap_or(u32::MAX);
        let experiments = session.experiments(failed).within(runs_max);
        Self { system, experiments, base, has_planned_skews: !planned.is_empty(), runs: SortedMap::new() }
    }

    /// Gives the further runs the holds of a case, or none.
    pub(super) fn set_holds(&mut self, case: Option<&Case>) {
        (self.base.holds, self.base.hold_point) =
            case.map_or((Some(0), None), |it| (it.holds, it.hold_point));
        self.runs.clear();
    }

    /// The run with these faults, if it was made.
    pub(super) fn take(&mut self, faults: &[ExactFault]) -> Option<Recording> {
        self.runs.remove(&self.key(faults)).map(|it| it.run)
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
            case.schedule.probes = Some(calls.iter().map(|it| it.probe()).collect());
            self.experiments.extend(1);
            stacks.extend(
                self.experiments.run(&case)?.into_iter().flat_map(|it| it.run.evidence.calls.stacks.clone()),
            );
        }
        stacks.resize(calls.len(), Vec::new());
        Ok(stacks)
    }

    pub(super) fn conclude(self, cause: Cause, passing: Option<Recording>) -> Explanation {
        self.experiments.conclude(cause, passing)
    }

    fn case(&self, faults: &[ExactFault]) -> Case {
        let mut case = self.base.clone();
        case.schedule.entries = exact::entries(self.system, faults);
        // They replace the planned ones anyway, so the command needs no `--only-faults`.
        case.selection.faults.take_if(|_| !faults.is_empty() && !self.has_planned_skews);
        case
    }

    fn key(&self, faults: &[ExactFault]) -> Vec<String> {
        faults.iter().map(|it| it.flag(self.system)).collect()
    }
}

impl Oracle for ExactRuns<'_, '_> {
    fn observe(&mut self, faults: &[ExactFault]) -> anyhow::Result<Option<Observation>> {
        let key = self.key(faults);
        if !self.runs.contains_key(&key) {
            let Some(mut experiment) = self.experiments.run(&self.case(faults))? else { return Ok(None) };
            // A run that has left out a fault says nothing about it.
            if experiment.answer == Answer::Passes && experiment.run.evidence.schedule.len() < faults.len() {
                experiment.answer = Answer::FailsOtherwise;
            }
            log::debug!("systems: experiment faults={key:?} answer={:?}", experiment.answer);
            self.runs.insert(key.clone(), experiment);
        }
        let Experiment { answer, run } = &self.runs[&key];
        Ok(Some(Observation {
            answer: *answer,
            calls: Arc::clone(&run.evidence.calls),
            period: run.began..run.began + Duration::from_secs(self.base.time_limit_s),
            unsynced: run.evidence.unsynced.clone(),
        }))
    }
}
