//! What the seeds of a plain suite say about its failed tests: which are [`ConstantFailures`], how the others
//! rank, and which failure is therefore shown.

use ovid_checkers::history::Validity;
use ovid_search::Scope;
use ovid_suites::{HangLimits, Outcome};

use crate::args::SystemArgs;
use crate::explanation::constant_failures::ConstantFailures;
use crate::explanation::ranking::Ranking;
use crate::reports::Summary;
use crate::run::machines;
use crate::run::{Recording, Session};
use crate::search::late_lines::LateLines;

/// A run and its rerun.
pub(crate) type Runs = (Recording, Option<Recording>);

/// Changes the verdicts of the seeds whose failures do not count. `shown` is the first run that has not
/// passed, and becomes the likeliest failure that is left.
pub(crate) fn judge(
    args: &SystemArgs,
    session: &Session<'_>,
    shown: &mut Runs,
    summaries: &mut [Summary],
) -> anyhow::Result<(ConstantFailures, Ranking)> {
    if args.for_grader || !shown.0.is_complete || session.is_stopped() {
        return Ok(Default::default());
    }
    let steady = find_steady(args, session, &mut shown.0, summaries)?;
    let ranking = rank(args, session, summaries, &steady)?;
    for summary in summaries.iter_mut().filter(|it| it.is_excused(&ranking)) {
        summary.valid = Validity::Valid;
    }
    let own = summaries.iter().find(|it| it.seed == shown.0.case.seed);
    // A sanitizer's report or a broken test comes before any flake.
    let comes_first = own.is_some_and(|it| it.has_violation) || steady.explains(&shown.0.evidence);
    if ranking.is_empty() || comes_first || session.is_stopped() {
        return Ok((steady, ranking));
    }
    let first_with = |validity| summaries.iter().find(|it| it.valid == validity);
    match (ranking.likeliest(session)?, first_with(Validity::Invalid).or(first_with(Validity::Unknown))) {
        (Some(likeliest), _) => *shown = likeliest,
        (None, Some(first)) if first.seed == shown.0.case.seed => {}
        (None, Some(first)) => *shown = session.run_twice(&session.case(first.seed))?,
        (None, None) => shown.0.validity = Validity::Valid,
    }
    Ok((steady, ranking))
}

/// Whether a search that has ended at its first failure has found nothing that fails the run.
pub(crate) fn is_last_excused(
    args: &SystemArgs,
    session: &Session<'_>,
    summaries: &[Summary],
) -> anyhow::Result<bool> {
    let ranking = rank(args, session, summaries, &ConstantFailures::default())?;
    Ok(summaries.last().is_some_and(|last| last.is_excused(&ranking)))
}

/// Call this once, when the seeds and the tries are over.
pub(crate) fn limit_hangs(session: &Session<'_>, summaries: &[Summary], lines: &LateLines<'_>) {
    let durations: Vec<_> =
        summaries.iter().map(|it| &it.evidence.durations).chain(lines.durations()).collect();
    let has_passed = |test: &str| {
        let mut results = summaries.iter().flat_map(|it| it.tests.shared());
        results.any(|it| it.name == test && it.outcome == Outcome::Passed)
    };
    // Faults can make a test wait for as long as they last.
    if machines::scope(session.subject) == Scope::Suite {
        session.subject.hang_limits.get_or_init(|| HangLimits::of(&durations, has_passed));
    }
}

/// A single seed is a replay, which shows its run as it is.
fn rank(
    args: &SystemArgs,
    session: &Session<'_>,
    summaries: &[Summary],
    steady: &ConstantFailures,
) -> anyhow::Result<Ranking> {
    if args.seed_count() == 1 || machines::scope(session.subject) != Scope::Suite {
        return Ok(Ranking::default());
    }
    let judged = summaries.iter().filter(|summary| summary.valid != Validity::Unknown);
    let seeds: Vec<_> = judged.map(|summary| (summary.seed, &summary.tests)).collect();
    Ranking::new(args, session, &seeds, |test| steady.contains(test))
}

/// Finds the tests that are not flaky. With `--compare`, those that pass on Linux no longer fail their seeds.
fn find_steady(
    args: &SystemArgs,
    session: &Session<'_>,
    shown: &mut Recording,
    summaries: &mut [Summary],
) -> anyhow::Result<ConstantFailures> {
    let seeds: Vec<_> = summaries.iter().map(|summary| &summary.tests).collect();
    let mut steady = ConstantFailures::find(session, shown, &seeds, args.compare)?;
    if steady.explains(&shown.evidence) {
        shown.threads.forget_holds();
    }
    if args.compare {
        steady.compare(session, &shown.evidence, &session.subject.folders().source)?;
        steady.excuse(&mut shown.validity, &mut shown.evidence);
        for summary in summaries {
            summary.evidence.tests = summary.tests.unpack();
            steady.excuse(&mut summary.valid, &mut summary.evidence);
            summary.evidence.tests = Vec::new();
        }
    }
    Ok(steady)
}
