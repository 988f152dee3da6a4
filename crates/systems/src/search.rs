//! Runs seeds and their [crash points](crate::crash_points), up to the first run that does not pass.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::print_note;
use ovid_maelstrom::history::Validity;
use ovid_maelstrom::session::recording::Case;
use ovid_maelstrom::session::{progress_bar, real_now};

use crate::args::SystemArgs;
use crate::reports::Summary;
use crate::run::{Recording, Session};

/// Returns the summaries of the seeds that have run, the last run, and a rerun of it if it has failed.
pub(crate) fn search(
    session: &Session<'_>,
    args: &SystemArgs,
    count: usize,
    seed: impl Fn(usize) -> u64 + Sync,
) -> anyhow::Result<(Vec<Summary>, Recording, Option<Recording>)> {
    let deadline = args.budget.map(|seconds| real_now() + Duration::from_secs(seconds.into()));
    let mut summaries = Vec::new();
    loop {
        let (passed, last) =
            run_until_failure(session, summaries.len()..count, args.crash_points, deadline, &seed)?;
        summaries.extend(passed);
        let has_failed = last.validity != Validity::Valid && (last.is_complete || last.is_restored);
        // With a log of system calls, even a valid run is shown.
        let is_repeated = has_failed || last.is_complete && session.options.output.logs_calls;
        let repeated = if is_repeated { session.repeat(&last.case)? } else { None };
        if !session.blame_snapshot(&last, repeated.as_ref())? {
            summaries.push(Summary::of(&last));
            return Ok((summaries, last, repeated));
        }
    }
}

/// Returns the run that has ended the search, after the summaries of those before it.
fn run_until_failure(
    session: &Session<'_>,
    places: Range<usize>,
    crash_points: usize,
    deadline: Option<Instant>,
    seed: &(impl Fn(usize) -> u64 + Sync),
) -> anyhow::Result<(Vec<Summary>, Recording)> {
    let count = places.len();
    let bar = progress_bar("running seeds", count, session.options.time_limit_s());
    let summaries = Mutex::new(SortedMap::new());
    // What has ended the search among the crash points of a seed.
    let failures = Mutex::new(SortedMap::new());
    let first_failure = AtomicUsize::new(count);
    let is_late = || deadline.is_some_and(|deadline| deadline <= real_now());
    let ends_search = |offset, run: &Recording| {
        let (mut summary, mut has_passed) = (Summary::of(run), run.validity == Validity::Valid);
        // In the order of time, each run continues from the snapshot of the one before.
        let points: SortedSet<_> = run.evidence.crash_points.iter().take(crash_points).collect();
        for &point in points {
            if !has_passed || is_late() || first_failure.load(Ordering::Relaxed) < offset {
                break;
            }
            match session.run_here(&Case { crash_point: Some(point), ..run.case.clone() }, &bar) {
                Ok(crashed) if crashed.validity == Validity::Valid => {
                    summary.evidence.crash_points_tried += crashed.evidence.crash_points_tried;
                }
                // A shortened load can fail in ways that prove nothing, such as too few successes.
                Ok(crashed) if crashed.symptom.is_none() && crashed.is_complete && !crashed.is_aborted() => {}
                ending => {
                    failures.lock().unwrap_or_else(PoisonError::into_inner).insert(offset, ending);
                    has_passed = false;
                }
            }
        }
        if !has_passed {
            first_failure.fetch_min(offset, Ordering::Relaxed);
        }
        let mut summaries = summaries.lock().unwrap_or_else(PoisonError::into_inner);
        summaries.insert(offset, summary);
        // The log of a CI job has no progress bar.
        if bar.is_hidden() && has_passed {
            let done = places.start + summaries.len();
            print_note(&format!("seed {} shows no violation ({done} of {})", run.case.seed, places.end));
        }
        !has_passed || offset == count - 1 || is_late()
    };
    let case = |offset: usize| session.case(seed(places.start + offset));
    let found = session.first_of(count, case, ends_search, &bar, None)?;
    let (last, recording) = found.expect("the last run ends the search");
    let summaries = summaries.into_inner().unwrap_or_else(PoisonError::into_inner);
    let crashed = failures.into_inner().unwrap_or_else(PoisonError::into_inner).remove(&last);
    let mut recording = crashed.unwrap_or(Ok(recording))?;
    recording.evidence.crash_points_tried += summaries[&last].evidence.crash_points_tried;
    Ok((summaries.into_iter().take(last).map(|(_, summary)| summary).collect(), recording))
}
