//! Runs the attempts around a failure: to check a program, and to improve the failure before it is saved.

use std::cmp::Reverse;
use std::sync::{Mutex, PoisonError};

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::Validity;
use ovid_search::{Budget, Seeds, Symptom, progress_bar};
use ovid_suites::Outcome;

use super::attempt::{self, is_near_replay};
use super::failure::{ATTEMPTS, Failure, numbered, symptom_of};
use super::rate::Rate;
use super::sweep::{self, Swept};
use crate::args::saved::ATTEMPTS_MAX;
use crate::run::{Recording, Session};
use crate::schedule::Case;
use crate::search::sweep::{BetweenSeeds, PassedRun};

pub(crate) struct Found {
    /// The first run that has failed, perhaps in another way.
    pub(crate) failed: Option<Recording>,
    /// From the saved seed on, without those of the sweep.
    pub(super) runs: Vec<Verdict>,
    pub(super) sweep: Swept,
    /// The further seeds that have passed.
    pub(super) seeds: usize,
}

impl Found {
    fn finished_runs(&self) -> u64 {
        self.runs.iter().filter(|it| **it != Verdict::Unfinished).count() as u64
    }
}

#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    /// With the numbers of the faults that have followed their triggers.
    Passed {
        fired: SortedSet<u64>,
        has_held: bool,
    },
    Recurred,
    FailedOtherwise,
    /// It shows nothing, for example because too few requests have succeeded.
    Void,
    /// It has not reached its end, for a reason that may hide the failure.
    Unfinished,
}

/// Runs the saved seed and one attempt of each style, and sweeps the failure's work. The other attempts
/// follow: so many in all, or as many as the failure asks for. Its seeds come last.
pub(crate) fn search_around(
    session: &Session<'_>,
    failure: &Failure,
    attempts: Option<u64>,
) -> anyhow::Result<Found> {
    let numbers: Vec<_> = (0..=attempts.unwrap_or(failure.attempts)).collect();
    let (first, others) = numbers.split_at(numbers.len().min(FIRST_RUNS));
    let mut found = run(session, failure, first, &mut Budget::unlimited(), CHECKING)?;
    let has_ended = |found: &Found| found.failed.is_some() || found.runs.contains(&Verdict::Unfinished);
    if !has_ended(&found) {
        (found.failed, found.sweep) = sweep::around(session, failure)?;
    }
    if !has_ended(&found) {
        let Found { failed, runs, .. } = run(session, failure, others, &mut Budget::unlimited(), CHECKING)?;
        found.failed = failed;
        found.runs.extend(runs);
    }
    if !has_ended(&found) {
        (found.seeds, found.failed) = sample_seeds(session, failure)?;
    }
    Ok(found)
}

/// Searches the seeds after the saved one, with the sweep if the failure is from that. Returns how many have
/// passed, and the first run that has not.
fn sample_seeds(session: &Session<'_>, failure: &Failure) -> anyhow::Result<(usize, Option<Recording>)> {
    if failure.seeds == 0 {
        return Ok((0, None));
    }
    let seeds = Seeds::new(failure.case.seed.wrapping_add(1), failure.seeds.try_into()?);
    let mut between = BetweenSeeds::new(session, seeds.first, seeds.shard, None);
    let mut resume = |passed: &mut [Option<PassedRun>], deadline| {
        between.resume(passed.iter_mut().filter_map(Option::take).collect(), deadline)
    };
    let is_swept = session.subject.is_swept && failure.case.schedule.has_gaps();
    let sweep = is_swept.then_some(&mut resume as _);
    let found = session.search(&seeds, |run| is_swept.then(|| PassedRun::of(run)), |_| false, sweep)?;
    Ok((found.summaries.len(), Some(found.shown).filter(|it| it.validity != Validity::Valid)))
}

/// Drops the triggers that the failure does not need, and fits its attempts to how often they fail.
///
/// Shrinking cannot drop a fault that has only shifted the timing, but a trigger finds its moment without it.
/// `rate` is that of the search's seeds.
pub(super) fn refine(session: &Session<'_>, mut failure: Failure, rate: Rate) -> anyhow::Result<Failure> {
    let numbers: Vec<_> = (1..).filter(|&it| !is_near_replay(&failure, it)).take(SAMPLES_MAX).collect();
    let mut budget = Budget::new(session.settings.shrink_limit);
    for smaller in reductions(&failure) {
        let (failures, _) = sample(session, &smaller, &numbers[..SAMPLES_MIN], 2, &mut budget)?;
        if failures == 2 {
            failure = smaller;
            break;
        }
    }
    let budget = &mut session.budget_for_explaining();
    let (mut failures, mut runs) = sample(session, &failure, &numbers, 1, budget)?;
    // A second failure lowers the number of attempts, unless the first try has already reached the least.
    if failures == 1 && (runs > 1 || !failure.has_triggers()) {
        let (more_failures, more_runs) =
            sample(session, &failure, &numbers[usize::try_from(runs)?..], 1, budget)?;
        (failures, runs) = (failures + more_failures, runs + more_runs);
    }
    // A later pass means something only if an attempt fails now, so these have no budget.
    if failures == 0 && runs < SAMPLES_MIN as u64 && !session.is_stopped() {
        let found = run(
            session,
            &failure,
            &numbers[usize::try_from(runs)?..SAMPLES_MIN],
            &mut Budget::unlimited(),
            SAVING,
        )?;
        failures = u64::from(found.failed.is_some());
        runs += found.finished_runs();
    }
    let is_certain = !failure.has_triggers() && runs == failures && failures > 1;
    let least = if is_certain { CERTAIN_ATTEMPTS } else { ATTEMPTS };
    failure.attempts =
        Rate { failures: failures.max(1), runs: runs.max(1) }.runs_to_confirm(5 * ATTEMPTS).max(least);
    if failures == 0 && failure.case.late_line.is_some() {
        // No seed has found it, and `rate` is that of the line's tries.
        failure.attempts = Rate { runs: rate.runs + runs, ..rate }.runs_to_confirm(ATTEMPTS_MAX).max(least);
    } else if failures == 0 && !is_swept_again(session, &failure)? {
        failure.seeds = rate.runs_to_confirm(ATTEMPTS_MAX);
    }
    Ok(failure)
}

/// Whether the sweep finds a failure in another seed too, and so is likely to find it after an edit.
fn is_swept_again(session: &Session<'_>, failure: &Failure) -> anyhow::Result<bool> {
    let case = Case { seed: failure.case.seed.wrapping_add(1), ..failure.case.clone() };
    let (failed, _) = sweep::around(session, &Failure { case, ..failure.clone() })?;
    Ok(failed.is_some_and(|run| judge(session, failure, &run) == Verdict::Recurred))
}

/// Whether one of the user's commands may have failed only because a part of the load is missing.
pub(super) fn may_lack_data(session: &Session<'_>, run: &Recording) -> bool {
    let is_short = run.case.time_limit_s < session.settings.time_limit_s;
    matches!(run.symptom, Some(Symptom::Trouble(_)))
        && session.subject.has_test()
        && (run.case.selection.requests.is_some() || is_short && session.subject.test.has_checks())
}

/// Failures with fewer triggers, the most promising first.
fn reductions(failure: &Failure) -> Vec<Failure> {
    let count = failure.faults.len();
    let mut suspects: Vec<_> = (0..count).rev().collect();
    let rarity = |place: usize| failure.faults[place].trigger.as_ref().map(|it| it.key().1);
    suspects.sort_by_key(|&place| (place + 1 < count, Reverse(rarity(place))));
    suspects.truncate(SUSPECTS_MAX);
    let with_width =
        |width| suspects.iter().filter_map(move |&it| Some((it + 1).checked_sub(width)?..it + 1));
    let mut parts: Vec<_> = with_width(1).chain(with_width(2)).chain(with_width(4).take(1)).collect();
    parts.retain(|part| part.len() < count);
    let mut all: Vec<_> = parts.into_iter().map(|part| (part, None)).collect();
    if failure.hold.is_some() && count > 0 {
        all.insert(0, (0..0, failure.hold.clone()));
        all.push((0..count, None));
    }
    let reduced = all.into_iter().map(|(part, hold)| (numbered(failure.faults[part].to_vec()), hold));
    reduced.map(|(faults, hold)| Failure { faults, hold, ..failure.clone() }).collect()
}

/// Runs attempts until `enough` have failed. Returns the numbers of failures and of finished runs.
fn sample(
    session: &Session<'_>,
    failure: &Failure,
    mut numbers: &[u64],
    enough: u64,
    budget: &mut Budget,
) -> anyhow::Result<(u64, u64)> {
    let (mut failures, mut runs) = (0, 0);
    while failures < enough && !numbers.is_empty() && !budget.is_spent() && !session.is_stopped() {
        let found = run(session, failure, numbers, budget, SAVING)?;
        failures += u64::from(found.failed.is_some());
        runs += found.finished_runs();
        numbers = &numbers[found.runs.len()..];
    }
    Ok((failures, runs))
}

/// Runs attempts up to the first that fails. While the failure is saved, only its own symptom counts.
fn run(
    session: &Session<'_>,
    failure: &Failure,
    numbers: &[u64],
    budget: &mut Budget,
    task: &'static str,
) -> anyhow::Result<Found> {
    let bar = progress_bar(task, numbers.len(), session.settings.time_limit_s);
    let verdicts = Mutex::new(SortedMap::new());
    let is_failure =
        |it: &Verdict| *it == Verdict::Recurred || task == CHECKING && *it == Verdict::FailedOtherwise;
    let ends_search = |place: usize, run: &Recording| {
        let verdict = judge(session, failure, run);
        let has_recurred = is_failure(&verdict);
        log::debug!("systems: ran an attempt number={} has_recurred={has_recurred}", numbers[place]);
        verdicts.lock().unwrap_or_else(PoisonError::into_inner).insert(place, verdict);
        has_recurred || !run.is_complete || !run.evidence.has_started
    };
    let case = |place: usize| attempt::case(session, failure, numbers[place]);
    let (count, last) = session.first_within(budget, numbers.len(), case, ends_search, &bar)?;
    let verdicts = verdicts.into_inner().unwrap_or_else(PoisonError::into_inner).into_values();
    let runs: Vec<_> = verdicts.take(count).collect();
    let failed = last.filter(|_| runs.last().is_some_and(is_failure));
    Ok(Found { failed, runs, sweep: Swept::default(), seeds: 0 })
}

fn judge(session: &Session<'_>, failure: &Failure, run: &Recording) -> Verdict {
    let evidence = &run.evidence;
    let has_passed = |name: &String| {
        evidence
            .tests
            .iter()
            .any(|it| it.outcome == Outcome::Passed && session.subject.redaction.name(&it.name) == *name)
    };
    match run.symptom {
        Some(_) if symptom_of(session.subject, run).as_ref() == Some(&failure.symptom) => Verdict::Recurred,
        Some(_) if may_lack_data(session, run) => Verdict::Void,
        // Long holds make sound tests late.
        Some(_) if run.case.late_line.as_ref().is_some_and(|it| !it.is_brief()) => Verdict::Void,
        Some(_) => Verdict::FailedOtherwise,
        None if !run.is_complete || !evidence.has_started || run.is_aborted() => Verdict::Unfinished,
        None if run.validity != Validity::Valid || evidence.gap.is_some() => Verdict::Void,
        None if !failure.test.as_ref().is_none_or(has_passed) => Verdict::Void,
        None => {
            let saved = failure.hold.as_ref();
            let has_held =
                saved.is_some_and(|saved| run.threads.holds().any(|it| saved.is_reached_by(&it.place)));
            Verdict::Passed { fired: evidence.trail.fired.clone(), has_held }
        }
    }
}

const CHECKING: &str = "running a saved failure";
const SAVING: &str = "saving the failure";
/// Each style twice.
const CERTAIN_ATTEMPTS: u64 = 8;
/// The saved seed, and one attempt of each style.
const FIRST_RUNS: usize = 5;
const SAMPLES_MIN: usize = 6;
const SAMPLES_MAX: usize = 24;
const SUSPECTS_MAX: usize = 3;
