//! Shrinks a failing case by delta debugging: first its length, then its faults and requests, and last the
//! [`holds`](super::holds) of its threads. It tries only the [`Choices`] that the subject has.
//!
//! Runs are expensive, so the first attempts keep only the operations that the checker's finding refers to.

use std::ops::ControlFlow;
use std::time::Duration;

use indicatif::ProgressBar;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;

use super::{Recorded, Session};
use crate::bisection::Answer;
use crate::budget::Budget;
use crate::case::{Case, Choices, Numbers};
use crate::progress::progress_bar;
use crate::recording::Recording;
use crate::subject::Subject;

struct Search<'a, S: Subject> {
    session: &'a Session<'a, S>,
    original: &'a Recorded<S>,
    shrunk: Option<Recorded<S>>,
    budget: Budget,
    bar: ProgressBar,
    error: Option<anyhow::Error>,
}

impl<S: Subject> Session<'_, S> {
    /// Replaces a repeatable failure and its rerun by smaller ones, if there are any, and says so.
    pub fn shrink(
        &self,
        recording: &mut Recorded<S>,
        repeated: &mut Option<Recorded<S>>,
    ) -> anyhow::Result<Option<String>> {
        self.shrink_unless(recording, repeated, |_, _| Ok(false))
    }

    /// Like [`Self::shrink`], but leaves the holds alone if the subject finds that the shrunk failure, of
    /// which it also gets the rerun, `needs_no_hold`.
    pub fn shrink_unless(
        &self,
        recording: &mut Recorded<S>,
        repeated: &mut Option<Recorded<S>>,
        needs_no_hold: impl FnOnce(&Recorded<S>, &Recorded<S>) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Option<String>> {
        let summary = self.shrink_choices(recording, repeated)?;
        let Some(rerun) = repeated.as_ref().filter(|it| it.hash == recording.hash) else {
            return Ok(summary);
        };
        if recording.symptom.is_none()
            || self.settings.shrink_limit.is_zero()
            || needs_no_hold(recording, rerun)?
        {
            return Ok(summary);
        }
        let sentences: Vec<_> = summary.into_iter().chain(self.explain_holds(recording, repeated)?).collect();
        Ok((!sentences.is_empty()).then(|| sentences.join(" ")))
    }

    fn shrink_choices(
        &self,
        recording: &mut Recorded<S>,
        repeated: &mut Option<Recorded<S>>,
    ) -> anyhow::Result<Option<String>> {
        let limit = self.settings.shrink_limit;
        if recording.validity == Validity::Invalid
            && !limit.is_zero()
            && repeated.as_ref().is_some_and(|repeated| repeated.hash == recording.hash)
            && recording.symptom.is_some()
        {
            let choices = self.subject.choices();
            if !choices.has_time_limit() && recording.threads.hold_count() == 0 {
                return Ok(None);
            }
            let Some(shrunk) = shrink(self, recording, limit)? else {
                let text = format!("No smaller failure was found with --shrink-limit {}.", limit.as_secs());
                return Ok(choices.has_time_limit().then_some(text));
            };
            let summary = match size(choices, recording).zip(size(choices, &shrunk)) {
                Some((from, to)) => format!("Shrunk from {from} to {to}."),
                None => "It also fails if no thread is held.".to_owned(),
            };
            let (shrunk, rerun) = self.with_rerun(shrunk)?;
            if self.blame_snapshot(&shrunk, rerun.as_ref())? {
                return self.shrink_choices(recording, repeated);
            } else if shrunk.symptom != recording.symptom {
                // A test that has seemed to hang was only slow.
                return Ok(None);
            }
            *repeated = rerun;
            *recording = shrunk;
            return Ok(Some(summary));
        }
        Ok(None)
    }
}

/// Returns the smallest run with the same symptom that was found within `limit`, if any is smaller.
fn shrink<S: Subject>(
    session: &Session<'_, S>,
    original: &Recorded<S>,
    limit: Duration,
) -> anyhow::Result<Option<Recorded<S>>> {
    let (choices, bar) = (session.subject.choices(), progress_bar("shrinking", 0, 0));
    let mut search = Search { session, original, shrunk: None, budget: Budget::new(limit), bar, error: None };
    search.end_after_evidence();
    search.omit_holds();
    search.keep_evidence();
    loop {
        let before = size(choices, search.best());
        if choices.faults {
            search.reduce(|run| &run.happened.faults, |case| &mut case.selection.faults);
        }
        if choices.requests {
            search.reduce(|run| &run.happened.requests, |case| &mut case.selection.requests);
        }
        search.end_after_evidence();
        if size(choices, search.best()) == before {
            // A run without holds is easier to explain than any smaller one, so it has a budget of its own.
            search.budget = session.budget_for_explaining();
            if choices.has_time_limit() {
                search.omit_holds();
            }
            return search.error.map_or(Ok(search.shrunk), Err);
        }
    }
}

/// Describes the size of a run, unless it has only holds to leave out.
fn size<E, F>(choices: Choices, run: &Recording<E, F>) -> Option<String> {
    let counts = choices.describe(run.happened.requests.len(), run.happened.faults.len())?;
    Some(format!("{counts} in {} s", run.case.time_limit_s))
}

impl<S: Subject> Search<'_, S> {
    fn best(&self) -> &Recorded<S> {
        self.shrunk.as_ref().unwrap_or(self.original)
    }

    /// Runs the cases and keeps the first that has the same symptom. Breaks when the search has to end.
    fn try_cases(&mut self, cases: &[Case<S::Schedule>]) -> ControlFlow<(), Option<usize>> {
        if self.budget.is_spent() || self.session.is_stopped() || self.error.is_some() {
            return ControlFlow::Break(());
        }
        if let Some(size) = size(self.session.subject.choices(), self.best()) {
            self.bar.set_message(format!("shrinking: {size}"));
        }
        let symptom = self.original.symptom.as_ref();
        let fails = |_, run: &Recorded<S>| run.answer(symptom) == Answer::SameFailure;
        let case = |place: usize| cases[place].clone();
        match self.session.first_within(&mut self.budget, cases.len(), case, fails, &self.bar) {
            Ok((count, Some(recording))) => {
                self.shrunk = Some(recording);
                return ControlFlow::Continue(Some(count - 1));
            }
            Ok((_, None)) => {}
            Err(error) => self.error = Some(error),
        }
        ControlFlow::Continue(None)
    }

    /// The indexes in `Happened::requests` of the requests in the checker's finding. Final reads are not in
    /// that list.
    fn evidence(&self) -> SortedSet<usize> {
        let Recording { happened, witnesses, .. } = self.best();
        // Match times approximately: the history shifts timestamps by a few nanoseconds to keep them
        // distinct.
        let place = |&begun: &Time| {
            let place = happened.requests.partition_point(|&(_, at)| at <= begun).checked_sub(1)?;
            (begun.since(happened.requests[place].1) < Duration::from_micros(1)).then_some(place)
        };
        witnesses.iter().filter_map(place).collect()
    }

    /// Tries to end the run soon after the last request in the finding, or else after the last request or
    /// fault.
    fn end_after_evidence(&mut self) {
        if !self.session.subject.choices().has_time_limit() {
            return;
        }
        let best = self.best();
        let (requests, faults) = (&best.happened.requests, &best.happened.faults);
        let named = self.evidence().last().map(|&place| requests[place].1);
        let last = requests.last().into_iter().chain(faults.last()).map(|&(_, at)| at).max();
        let times = named.into_iter().chain([last.unwrap_or(best.began)]);
        let limits = times.flat_map(|at| [1, 3].map(|margin| at.since(best.began).as_secs() + margin));
        // A run that hangs under faults has them for minutes, and only the first few have made it hang.
        let last_s = last.map_or(0, |at| at.since(best.began).as_secs());
        let early =
            std::iter::successors(Some(EARLY_END_S), |it| Some(it * 4)).take_while(|it| 2 * it < last_s);
        let limits: SortedSet<u64> =
            limits.chain(early).filter(|&limit| limit < best.case.time_limit_s).collect();
        let cases: Vec<Case<S::Schedule>> =
            limits.into_iter().map(|time_limit_s| Case { time_limit_s, ..best.case.clone() }).collect();
        let _ = self.try_cases(&cases);
    }

    /// Tries to keep only the requests in the finding, and then the whole range from the first of them to the
    /// last.
    fn keep_evidence(&mut self) {
        let (best, named) = (self.best(), self.evidence());
        let (Some(&first), Some(&last)) = (named.first(), named.last()) else { return };
        let guesses: [Vec<usize>; 2] = [named.into_iter().collect(), (first..=last).collect()];
        let cases = guesses.map(|places| {
            let numbers: Vec<u64> = places.iter().map(|&place| best.happened.requests[place].0).collect();
            let mut case = best.case.clone();
            case.selection.requests = Some(Numbers::of(&numbers));
            case
        });
        let _ = self.try_cases(&cases);
    }

    fn omit_holds(&mut self) {
        if self.best().threads.hold_count() > 0 {
            let _ = self.try_cases(&[Case { holds: Some(0), hold_point: None, ..self.best().case.clone() }]);
        }
    }

    /// Removes as many items as possible from one list: either the requests or the faults.
    fn reduce(
        &mut self,
        items: impl Fn(&Recorded<S>) -> &Vec<(u64, Time)>,
        flag: fn(&mut Case<S::Schedule>) -> &mut Option<Numbers>,
    ) {
        let numbers = items(self.best()).iter().map(|&(number, _)| number).collect();
        ovid_checkers::shrink_list(numbers, self.session.jobs, |candidates| {
            let with = |numbers: &Vec<u64>| {
                let mut case = self.best().case.clone();
                *flag(&mut case) = Some(Numbers::of(numbers));
                case
            };
            let cases: Vec<Case<S::Schedule>> = candidates.iter().map(with).collect();
            self.try_cases(&cases)
        });
    }
}

/// The first of the earlier ends that a long run gets.
const EARLY_END_S: u64 = 20;
