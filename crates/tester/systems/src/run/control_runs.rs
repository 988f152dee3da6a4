//! Repeats a run that has passed with one thing changed, if the run alone does not show that it was right to.
//!
//! - Commands that pass whatever they get may have got only a refusal since the faults. If the same seed gets
//!   that [answer](super::answers) without faults too, it is how the system works.
//! - A check that has failed and then passed may have repaired what it had found. If it also passes after
//!   waiting instead of trying, the system has caught up by itself.
//!
//! Otherwise the verdict is unknown, since neither difference proves a bug.

use std::fs;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_search::Numbers;

use super::{Control, Recording, Trial, stages};
use crate::file::System;
use crate::run::evidence::{Answers, FailedTries};
use crate::schedule::{Case, Schedule};

struct Controls<'a> {
    system: &'a System,
    original: &'a Trial<'a>,
    goes_on: &'a mut dyn FnMut(Time, Duration) -> bool,
    work: Duration,
}

/// Records a run, and the control runs that its verdict needs.
pub(super) fn record(
    system: &System,
    trial: &Trial<'_>,
    goes_on: &mut dyn FnMut(Time, Duration) -> bool,
) -> anyhow::Result<Recording> {
    let mut recording = stages::record(system, trial, None, goes_on)?;
    let answers = std::mem::take(&mut recording.evidence.answers);
    if recording.validity != Validity::Valid {
        return Ok(recording);
    }
    let mut controls = Controls { system, original: trial, goes_on, work: Duration::ZERO };
    recording.evidence.doubt = match controls.compare_answers(&answers)? {
        None => controls.confirm_checks(&recording.evidence.failed_tries)?,
        doubt => doubt,
    };
    if recording.evidence.doubt.is_some() {
        recording.validity = Validity::Unknown;
    }
    recording.work += controls.work;
    Ok(recording)
}

impl Controls<'_> {
    fn compare_answers(&mut self, answers: &Answers) -> anyhow::Result<Option<String>> {
        let Some((_, description)) = answers.lasting.first() else { return Ok(None) };
        let mut case = self.original.case.clone();
        case.selection.faults = Some(Numbers::of(&[]));
        (case.schedule, case.reseed) = (Schedule::default(), None);
        let control = self.run(case, &Control::WithoutFaults)?;
        let is_usual =
            answers.lasting.iter().any(|(digest, _)| control.evidence.answers.usual.contains(digest));
        Ok((!is_usual).then(|| description.clone()))
    }

    fn confirm_checks(&mut self, all: &[FailedTries]) -> anyhow::Result<Option<String>> {
        let doubtful: Vec<_> = all.iter().filter_map(|it| Some((it, it.passed_after?))).collect();
        let Some(&(mut failed, _)) = doubtful.first() else { return Ok(None) };
        // The shorter wait usually suffices, and an idle cluster also costs work.
        let limit = self.system.progress_timeout;
        for least in [Duration::ZERO, limit] {
            let waits =
                doubtful.iter().map(|(it, took)| (it.command.clone(), (*took * 2).clamp(least, limit)));
            let control = self.run(self.original.case.clone(), &Control::Waiting(waits.collect()))?;
            let fails_again = |tries: &FailedTries| {
                let mut again = control.evidence.failed_tries.iter();
                again.any(|it| it.command == tries.command && it.passed_after.is_some())
            };
            match doubtful.iter().find(|(tries, _)| fails_again(tries)) {
                Some((tries, _)) => failed = tries,
                None if control.validity == Validity::Valid => return Ok(None),
                None => {}
            }
        }
        Ok(Some(format!(
            "`{}` failed and then passed, but did not pass when it waited instead of trying. So its own try may \
             have repaired what it had found. If one failure is a bug, use `check-once`. If a try was only not \
             served, let it exit with 75, and set `unavailable = 75`. It first gave {}",
            failed.command, failed.first
        )))
    }

    fn run(&mut self, case: Case, control: &Control) -> anyhow::Result<Recording> {
        let mut folder = self.original.folder.as_os_str().to_owned();
        folder.push("-control");
        let pace = self.original.pace.clone();
        let trial =
            Trial { case, folder: folder.as_ref(), logs_calls: false, visit: None, pace, ..*self.original };
        // Only a recording deletes its folder, and the session may repeat the original after an error.
        let recording = stages::record(self.system, &trial, Some(control), self.goes_on)
            .inspect_err(|_| drop(fs::remove_dir_all(trial.folder)))?;
        self.work += recording.work;
        Ok(recording)
    }
}
