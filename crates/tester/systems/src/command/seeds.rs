//! Runs the seeds of a search. Between their blocks, a system with faults gets its sweep, and a plain suite
//! gets tries of late lines.

use std::time::Instant;

use ovid_checkers::history::Validity;
use ovid_search::{Found, real_now};
use ovid_suites::Outcome;

use super::flakiness;
use crate::args::SystemArgs;
use crate::reports::Summary;
use crate::run::{Recording, Session};
use crate::search::late_lines::LateLines;
use crate::search::sweep::{BetweenSeeds, Tally};

pub(super) fn search(
    args: &SystemArgs,
    session: &Session<'_>,
    lines: &mut LateLines<'_>,
    summarise: impl Fn(&Recording) -> Summary + Sync,
) -> anyhow::Result<(Found<Summary, Recording>, Tally)> {
    let seeds = args.search();
    let mut between = BetweenSeeds::new(session, seeds.first, seeds.shard, args.crash_points);
    let mut resume = |passed: &mut [Summary], deadline| {
        if session.subject.tries_lines {
            take_offers(lines, passed);
            return lines.resume(deadline).map(|()| None);
        }
        let before = between.sweep.runs;
        let failure =
            between.resume(passed.iter_mut().filter_map(|it| it.passed.take()).collect(), deadline)?;
        if let Some(last) = passed.last_mut() {
            last.evidence.crash_points_tried += between.sweep.runs - before;
        }
        Ok(failure)
    };
    let sweep = (session.subject.is_swept || session.subject.tries_lines).then_some(&mut resume as _);
    let began = real_now();
    let mut found = session.search(&seeds, &summarise, |run| continues_after(session, args, run), sweep)?;
    if args.fail_fast
        && let Some(rest) = seeds.after(found.summaries.len(), real_now().duration_since(began))
        && flakiness::is_last_excused(args, session, &found.summaries)?
    {
        let later = session.search(&rest, &summarise, |_| true, None)?;
        found.summaries.extend(later.summaries);
    }
    if found.shown.is_complete {
        finish_lines(args, lines, &mut found.summaries, seeds.budget.map(|budget| began + budget))?;
    }
    Ok((found, between.sweep.tally()))
}

/// Makes the tries that are left when the seeds are over. Without a deadline, those of failed tests are left
/// out.
pub(super) fn finish_lines(
    args: &SystemArgs,
    lines: &mut LateLines<'_>,
    summaries: &mut [Summary],
    deadline: Option<Instant>,
) -> anyhow::Result<()> {
    take_offers(lines, summaries);
    if args.fail_fast && summaries.iter().any(|it| it.valid != Validity::Valid) {
        return Ok(());
    } else if deadline.is_none() {
        let tests =
            summaries.iter().filter(|it| it.valid != Validity::Valid).flat_map(|it| it.tests.shared());
        lines.leave_out(tests.filter(|it| it.outcome == Outcome::Failed).map(|it| it.name.clone()).collect());
    }
    lines.finish(deadline)
}

fn take_offers(lines: &mut LateLines<'_>, summaries: &mut [Summary]) {
    for offer in summaries.iter_mut().filter_map(|it| it.offer.take()) {
        lines.add(offer);
    }
}

/// Whether more seeds follow a failure. Only they can show how often a test fails, and whether others do.
pub(super) fn continues_after(session: &Session<'_>, args: &SystemArgs, run: &Recording) -> bool {
    let has_tests = !run.evidence.tests.is_empty()
        || session.subject.test.suite.as_ref().is_some_and(|it| !it.is_implied);
    // A refused call leaves a failure inconclusive, but the other tests still get their rates.
    let has_failed = run.validity == Validity::Invalid
        || run.is_complete && run.evidence.failed_tests().any(|test| test.refusal.is_some());
    has_failed && has_tests && !args.fail_fast && !session.is_stopped()
}
