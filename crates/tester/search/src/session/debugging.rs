//! Chooses the one run that a person [visits](crate::visit), and reports on it.
//!
//! **Invariant.** Only a visited run has a console, and such a run is never reported as valid.

use std::fs;
use std::sync::Arc;

use indicatif::ProgressBar;
use ovid_agent::text::print_result;
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_engine::Debugger;

use super::{Mode, Recorded, Session};
use crate::bisection::Answer;
use crate::case::{Case, Selection};
use crate::lock;
use crate::progress::progress_bar;
use crate::recording::Recording;
use crate::subject::Subject;
use crate::visit::{Agent, DebugArgs, Site, Visit};

impl<S: Subject> Session<'_, S> {
    /// Runs a case as the flags say. There is no verdict; the result is the text for the grader.
    ///
    /// If an agent makes the case's failure vanish, `search` gets the failed run and looks for another one.
    pub fn debug(
        &self,
        (args, site): (&DebugArgs, Site),
        case: &Case<S::Schedule>,
        search: impl FnOnce(&Recorded<S>) -> anyhow::Result<Option<Recorded<S>>>,
    ) -> anyhow::Result<String> {
        let is_for_grader = site.is_for_grader;
        let mut texts = Vec::new();
        match args.visit(site, self.stop).and_then(|visit| self.debug_case(visit, case, search, &mut texts)) {
            // The grader would take a mistake in the flags for a defect of the lab.
            Err(error) if is_for_grader => texts.push(format!("{error:#}")),
            result => result?,
        }
        Ok(texts.join("\n"))
    }

    /// `texts` gets what was seen, also after an error.
    fn debug_case(
        &self,
        mut visit: Visit,
        case: &Case<S::Schedule>,
        search: impl FnOnce(&Recorded<S>) -> anyhow::Result<Option<Recorded<S>>>,
        texts: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        let mut case = case.clone();
        if visit.agent.is_some() {
            let rehearsal = self.rehearse(&mut visit, &case, search)?;
            anyhow::ensure!(!self.is_stopped(), "interrupted");
            if rehearsal.debugging.agent.is_some() || visit.site.hash.is_none() {
                visit.site.hash = Some(rehearsal.hash);
            }
            case = rehearsal.case.clone();
        }
        let visit = Arc::new(visit);
        let recording = self.run_visited(&case, &visit);
        texts.extend(lock(&visit.text).take());
        let recording = recording?;
        let mut lines = Vec::new();
        if visit.agent.is_some() || texts.is_empty() {
            let mut report = self.subject.report(&recording);
            "the debugged run".clone_into(&mut report.title);
            lines.push(match report.validity {
                Validity::Valid => {
                    "The run has ended without a violation. With a debugger, that is no pass.".to_owned()
                }
                _ => report.verdict(),
            });
            lines.extend(report.remarks.into_iter().filter(|_| !recording.is_complete));
        }
        lines.extend(
            visit.site.hash.filter(|_| recording.is_complete).map(|hash| comparison(recording.hash, hash)),
        );
        if self.settings.logs_calls {
            fs::create_dir_all(&visit.site.folder)?;
            lines.push(recording.move_call_log(&visit.site.folder)?);
        }
        if !visit.site.is_for_grader && !lines.is_empty() {
            print_result(&lines.join("\n"))?;
        }
        texts.extend(lines);
        Ok(())
    }

    /// If there is a terminal, repeats a [`Recording::case_with_breakpoint`] with a prompt. Call this after
    /// the verdict is published, which nothing here changes.
    pub fn visit_breakpoints(&self, run: Option<(Case<S::Schedule>, u64)>, is_for_grader: bool) {
        let site = Site { is_for_grader, ..Site::default() };
        let Some((case, hash)) = run.filter(|_| site.has_terminal() && !self.is_stopped()) else { return };
        site.say(&format!("Seed {} calls breakpoint(), so it runs again with a prompt.", case.seed));
        let visit = Arc::new(Visit::with_prompt(site));
        match self.run_visited(&case, &visit) {
            Ok(run) if run.is_complete => visit.site.say(&comparison(run.hash, hash)),
            Ok(_) => {}
            Err(error) => visit.site.say(&format!("The run with the prompt has ended early: {error:#}")),
        }
    }

    pub(super) fn agent(&self) -> Option<Agent> {
        *lock(&self.agent)
    }

    /// Returns the run to visit, with its agent but without a person.
    fn rehearse(
        &self,
        visit: &mut Visit,
        case: &Case<S::Schedule>,
        search: impl FnOnce(&Recorded<S>) -> anyhow::Result<Option<Recorded<S>>>,
    ) -> anyhow::Result<Recorded<S>> {
        *lock(&self.agent) = visit.agent;
        let loaded = self.run_once(case)?;
        if let Some(why) = &loaded.debugging.failure {
            anyhow::bail!("--attach: {why}");
        }
        if let Some(agent) = loaded.debugging.agent {
            visit.site.say(&format!(
                "The agent of {agent} runs inside the program, which changes the run and its times."
            ));
        } else if !matches!(visit.agent, Some((_, Some(Debugger::Pdb)))) {
            return Ok(loaded);
        }
        *lock(&self.agent) = None;
        let plain = self.run_once(case)?;
        *lock(&self.agent) = visit.agent;
        if loaded.debugging.agent.is_none() {
            if loaded.hash == plain.hash {
                return Ok(loaded);
            }
            visit.site.say("pdb runs inside the program, and loading it has changed this run and its times.");
        }
        if plain.validity != Validity::Invalid {
            return Ok(loaded);
        } else if loaded.fails_like(&plain) {
            visit.site.say("The run still fails with it.");
            return Ok(loaded);
        }
        visit.site.say("The failure is gone, so ovid searches for it again with the agent loaded.");
        let Some(found) = search(&plain)?.filter(|it| it.fails_like(&plain)) else {
            visit.site.say("The search has not found it. The debugger gets the run without the failure.");
            return Ok(loaded);
        };
        visit.site.say(&format!("Found it again, in a run of seed {}.", found.case.seed));
        if visit.moment.take().is_some() {
            visit.site.say(
                "The moment of --stop-at belongs to the other run, so the debugger attaches at the start.",
            );
        }
        Ok(found)
    }

    /// Tries the following seeds for a failure like that of `failed`.
    pub fn search_seeds(&self, failed: &Recorded<S>) -> anyhow::Result<Option<Recorded<S>>> {
        let case = |place| Case {
            selection: Selection::default(),
            holds: None,
            hold_point: None,
            ..self.case(failed.case.seed.wrapping_add(place as u64))
        };
        let bar = progress_bar("searching with the agent", SEEDS_MAX, failed.case.time_limit_s);
        let found = self.first_of(SEEDS_MAX, case, |_, run| run.fails_like(failed), &bar)?;
        Ok(found.map(|(_, run)| run))
    }

    fn run_visited(&self, case: &Case<S::Schedule>, visit: &Arc<Visit>) -> anyhow::Result<Recorded<S>> {
        self.workers.install(|| self.record(case, Mode::Visited(visit), &ProgressBar::hidden(), || true))
    }
}

impl<E, F: Clone> Recording<E, F> {
    /// Its case and its hash, if it has passed a `breakpoint()`.
    pub fn case_with_breakpoint(&self) -> Option<(Case<F>, u64)> {
        self.breakpoint().map(|_| (self.case.clone(), self.hash))
    }

    /// For a failure, what to add to the command that repeats it.
    pub fn debugging_advice(&self) -> Option<String> {
        let seconds = |at: &Time| format!("{:.6}", at.since(Time::ZERO).as_secs_f64());
        let of_cause = self.explanation.as_ref().and_then(|it| it.cause.moment.clone());
        let moment = of_cause.unwrap_or_else(|| self.witnesses.first().map_or("end".to_owned(), seconds));
        (self.validity == Validity::Invalid).then(|| {
            format!(
                "To debug it, add to the command below: `--stop-at {moment}` for all stacks, with \
                 `--shell HOST` for a shell, or `--attach HOST` for a debugger."
            )
        })
    }

    fn fails_like(&self, other: &Self) -> bool {
        self.answer(other.symptom.as_ref()) == Answer::SameFailure
    }
}

fn comparison(hash: u64, expected: u64) -> String {
    if hash == expected {
        format!("The whole run has the expected hash, {hash:016x}.")
    } else {
        format!(
            "This is another run: its hash is {hash:016x} instead of {expected:016x}. The programs, their \
             environment or a debugger have changed it."
        )
    }
}

const SEEDS_MAX: usize = 30;
