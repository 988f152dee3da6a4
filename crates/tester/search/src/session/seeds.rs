//! Runs seeds and their crash points, up to the first run that does not pass, and perhaps the other seeds
//! after it.

use std::ops::Range;
use std::str::FromStr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::print_note;
use ovid_checkers::history::Validity;
use serde::{Deserialize, Serialize};

use super::measuring::Reached;
use super::{Recorded, Session};
use crate::case::Case;
use crate::lock;
use crate::progress::{is_past, progress_bar, real_now};
use crate::subject::Subject;

/// The consecutive seeds of a search, and how much it does with each.
#[derive(Clone, Copy)]
pub struct Seeds {
    pub first: u64,
    /// Over all shards.
    pub count: u32,
    pub shard: Shard,
    /// The first seed that finishes after this much real time is the last.
    pub budget: Option<Duration>,
    /// The most crash points to try in one seed.
    pub crash_points_max: usize,
    /// Whether the run that is shown is run again if it has failed, and whether it is in any case.
    pub repeats_failure: bool,
    pub repeats_last: bool,
}

/// One of several processes that take turns with the seeds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Shard {
    /// From 0.
    pub index: u32,
    pub count: u32,
}

pub struct Found<T, R> {
    /// One for each seed that has run.
    pub summaries: Vec<T>,
    /// The first run that has not passed, or else the last.
    pub shown: R,
    pub repeated: Option<R>,
    pub reached: Reached,
}

struct Search<'a, S: Subject, F> {
    session: &'a Session<'a, S>,
    seeds: &'a Seeds,
    deadline: Option<Instant>,
    summarise: F,
}

/// What the crash points of one seed have shown.
struct Crashes<S: Subject> {
    /// The number of crash points that passed.
    passed: usize,
    /// The first run that did not pass. The remaining crash points were skipped.
    failure: Option<anyhow::Result<Recorded<S>>>,
}

impl Seeds {
    /// All of them, without a budget, crash points or a rerun.
    pub fn new(first: u64, count: u32) -> Self {
        Self {
            first,
            count,
            shard: Shard::ONLY,
            budget: None,
            crash_points_max: 0,
            repeats_failure: false,
            repeats_last: false,
        }
    }

    /// How many of them belong to the shard.
    pub fn own_count(&self) -> usize {
        self.count.saturating_sub(self.shard.index).div_ceil(self.shard.count) as usize
    }

    fn at(&self, place: usize) -> u64 {
        self.first.wrapping_add(u64::from(self.shard.index) + place as u64 * u64::from(self.shard.count))
    }
}

impl Shard {
    pub const ONLY: Self = Self { index: 0, count: 1 };
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once('/').and_then(|(k, n)| Some((k.parse::<u32>().ok()?, n.parse().ok()?)));
        let numbers = numbers.filter(|(k, n)| (1..=*n).contains(k));
        numbers
            .map(|(k, count)| Self { index: k - 1, count })
            .ok_or("expected K/N with K from 1 to N, such as 2/4")
    }
}

impl<S: Subject> Session<'_, S> {
    /// `summarise` gets the run that stands for a seed, and the number of crash points that were tried in it.
    /// `continues_after` says whether the other seeds follow a failure.
    pub fn search<T: Send>(
        &self,
        seeds: &Seeds,
        summarise: impl Fn(&Recorded<S>, usize) -> T + Sync,
        continues_after: impl Fn(&Recorded<S>) -> bool,
    ) -> anyhow::Result<Found<T, Recorded<S>>> {
        let (count, deadline) = (seeds.own_count(), seeds.budget.map(|budget| real_now() + budget));
        assert!(count > 0, "a search needs a seed");
        let search = Search { session: self, seeds, deadline, summarise: &summarise };
        let mut summaries = Vec::new();
        self.begin_measuring(seeds.first);
        let (shown, repeated) = loop {
            let (passed, last) = search.run(summaries.len()..count, true)?;
            summaries.extend(passed);
            let has_failed = last.validity != Validity::Valid && (last.is_complete || last.is_restored);
            let is_repeated = has_failed && (seeds.repeats_failure || last.is_restored)
                || last.is_complete && seeds.repeats_last;
            let repeated = if is_repeated { self.repeat(&last.case)? } else { None };
            if !self.blame_probes(&last, repeated.as_ref())?
                && !self.blame_snapshot(&last, repeated.as_ref())?
            {
                summaries.push(summarise(&last, last.crash_points_tried));
                break (last, repeated);
            }
        };
        if continues_after(&shown) && summaries.len() < count && !is_past(deadline) {
            print_note(&format!(
                "seed {} fails; running the other seeds, which --fail-fast would leave out",
                shown.case.seed
            ));
            let (others, last) = search.run(summaries.len()..count, false)?;
            summaries.extend(others);
            summaries.push(summarise(&last, last.crash_points_tried));
        }
        let reached = self.end_measuring(seeds.at(summaries.len() - 1));
        Ok(Found { summaries, shown, repeated, reached })
    }
}

impl<S: Subject, T: Send, F: Fn(&Recorded<S>, usize) -> T + Sync> Search<'_, S, F> {
    /// Returns the run that has ended the search, after the summaries of those before it.
    fn run(&self, places: Range<usize>, ends_at_failure: bool) -> anyhow::Result<(Vec<T>, Recorded<S>)> {
        let (session, count) = (self.session, places.len());
        let bar = progress_bar("running seeds", count, session.settings.time_limit_s);
        let results = Mutex::new(SortedMap::new());
        let first_failure = AtomicUsize::new(count);
        let ends_search = |offset, run: &Recorded<S>| {
            let mut crashes =
                self.try_crash_points(run, &bar, || first_failure.load(Ordering::Relaxed) < offset);
            let has_passed = run.validity == Validity::Valid && crashes.failure.is_none();
            let is_last = offset == count - 1 || is_past(self.deadline);
            // If the search goes on, only the summary of a crash that has failed is kept.
            let survived = crashes
                .failure
                .take_if(|it| !ends_at_failure && !is_last && it.as_ref().is_ok_and(|it| it.is_complete));
            let must_end = !run.is_complete || crashes.failure.is_some() || ends_at_failure && !has_passed;
            if must_end {
                first_failure.fetch_min(offset, Ordering::Relaxed);
            }
            let shown = survived.as_ref().and_then(|it| it.as_ref().ok()).unwrap_or(run);
            let summary = (self.summarise)(shown, shown.crash_points_tried + crashes.passed);
            let mut results = lock(&results);
            results.insert(offset, (summary, crashes));
            if session.settings.logs_progress && bar.is_hidden() && !must_end {
                let result = if has_passed { "shows no violation" } else { "does not pass" };
                let done = places.start + results.len();
                print_note(&format!("seed {} {result} ({done} of {})", run.case.seed, places.end));
            }
            must_end || is_last
        };
        let case = |offset: usize| session.case(self.seeds.at(places.start + offset));
        let found = session.first_of(count, case, ends_search, &bar)?;
        let (last, recording) = found.expect("the last run ends the search");
        let mut results = std::mem::take(&mut *lock(&results));
        let (_, crashes) = results.remove(&last).expect("each run has left its result");
        let mut recording = crashes.failure.unwrap_or(Ok(recording))?;
        recording.crash_points_tried += crashes.passed;
        Ok((results.into_values().take(last).map(|(summary, _)| summary).collect(), recording))
    }

    /// Repeats a run that has passed with a crash at each of its best points, until one fails.
    fn try_crash_points(
        &self,
        run: &Recorded<S>,
        bar: &ProgressBar,
        is_obsolete: impl Fn() -> bool,
    ) -> Crashes<S> {
        let mut passed = 0;
        // In the order of time, each run continues from the snapshot of the one before.
        let points: SortedSet<_> = run.crash_points.iter().take(self.seeds.crash_points_max).collect();
        for &point in points {
            if run.validity != Validity::Valid || is_obsolete() {
                break;
            }
            match self.session.run_here(&Case { crash_point: Some(point), ..run.case.clone() }, bar) {
                Ok(crashed) if crashed.validity == Validity::Valid => passed += crashed.crash_points_tried,
                // A shortened load can fail in ways that prove nothing, such as too few successes.
                Ok(crashed) if crashed.symptom.is_none() && crashed.is_complete && !crashed.is_aborted() => {}
                failure => return Crashes { passed, failure: Some(failure) },
            }
        }
        Crashes { passed, failure: None }
    }
}
