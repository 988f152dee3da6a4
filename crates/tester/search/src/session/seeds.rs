//! Runs seeds up to the first run that does not pass, and perhaps the other seeds after it. Blocks of seeds
//! take turns with a [`Sweep`].

use std::ops::Range;
use std::str::FromStr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::print_note;
use ovid_checkers::history::Validity;
use serde::{Deserialize, Serialize};

use super::measuring::Reached;
use super::{Recorded, Session};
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
    /// One for each seed that has run. A failure of the sweep stands for its seed.
    pub summaries: Vec<T>,
    /// The first run that has not passed, or else the last.
    pub shown: R,
    pub repeated: Option<R>,
    pub reached: Reached,
}

/// Further runs, which vary those of the seeds. It gets the summaries of all seeds that have passed so far,
/// and the deadline of the search. It returns the first run that has not passed.
pub type Sweep<'a, T, R> = &'a mut dyn FnMut(&mut [T], Option<Instant>) -> anyhow::Result<Option<R>>;

struct Search<'a, S: Subject, F> {
    session: &'a Session<'a, S>,
    seeds: &'a Seeds,
    deadline: Option<Instant>,
    summarise: F,
}

impl Seeds {
    /// All of them, without a budget or a rerun.
    pub fn new(first: u64, count: u32) -> Self {
        Self { first, count, shard: Shard::ONLY, budget: None, repeats_failure: false, repeats_last: false }
    }

    /// How many of them belong to the shard.
    pub fn own_count(&self) -> usize {
        self.count.saturating_sub(self.shard.index).div_ceil(self.shard.count) as usize
    }

    /// Those that follow the shard's first `done`, unless they or the budget are used up.
    pub fn after(&self, done: usize, spent: Duration) -> Option<Self> {
        let skipped = u32::try_from(done).ok()?.checked_mul(self.shard.count)?;
        let budget = match self.budget {
            Some(budget) => Some(budget.checked_sub(spent)?),
            None => None,
        };
        let first = self.first.wrapping_add(skipped.into());
        Some(Self { first, count: self.count.checked_sub(skipped)?, budget, ..*self })
            .filter(|it| it.own_count() > 0)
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
    /// `continues_after` says whether the other seeds follow a failure.
    pub fn search<T: Send>(
        &self,
        seeds: &Seeds,
        summarise: impl Fn(&Recorded<S>) -> T + Sync,
        continues_after: impl Fn(&Recorded<S>) -> bool,
        mut sweep: Option<Sweep<'_, T, Recorded<S>>>,
    ) -> anyhow::Result<Found<T, Recorded<S>>> {
        let (count, deadline) = (seeds.own_count(), seeds.budget.map(|budget| real_now() + budget));
        assert!(count > 0, "a search needs a seed");
        let search = Search { session: self, seeds, deadline, summarise: &summarise };
        let mut summaries = Vec::new();
        self.begin_measuring(seeds.first);
        let (shown, repeated, is_swept) = 'search: loop {
            let end = if sweep.is_some() { count.min(end_of_block(summaries.len())) } else { count };
            let (passed, last) = search.run(summaries.len()..end, true)?;
            summaries.extend(passed);
            let Some((last, repeated)) = search.confirm(last)? else { continue };
            summaries.push(summarise(&last));
            let Some(sweep) = sweep.as_mut().filter(|_| last.validity == Validity::Valid) else {
                break (last, repeated, false);
            };
            while let Some(failed) = sweep(&mut summaries, deadline)? {
                if let Some((failed, repeated)) = search.confirm(failed)? {
                    break 'search (failed, repeated, true);
                }
            }
            if summaries.len() == count || is_past(deadline) {
                break (last, repeated, false);
            }
        };
        if continues_after(&shown) && summaries.len() < count && !is_past(deadline) {
            print_note(&format!(
                "seed {} fails; running the other seeds, which --fail-fast would leave out",
                shown.case.seed
            ));
            let (others, last) = search.run(summaries.len()..count, false)?;
            summaries.extend(others);
            summaries.push(summarise(&last));
        }
        let reached = self.end_measuring(seeds.at(summaries.len() - 1));
        if is_swept {
            // The sweep of every shard also varies the first seed.
            match (0..summaries.len()).find(|&place| seeds.at(place) == shown.case.seed) {
                Some(place) => summaries[place] = summarise(&shown),
                None => summaries.push(summarise(&shown)),
            }
        }
        Ok(Found { summaries, shown, repeated, reached })
    }
}

impl<S: Subject, T: Send, F: Fn(&Recorded<S>) -> T + Sync> Search<'_, S, F> {
    /// Returns the run that has ended the search, after the summaries of those before it.
    fn run(&self, places: Range<usize>, ends_at_failure: bool) -> anyhow::Result<(Vec<T>, Recorded<S>)> {
        let (session, count) = (self.session, places.len());
        let bar = progress_bar("running seeds", count, session.settings.time_limit_s);
        let results = Mutex::new(SortedMap::new());
        let ends_search = |offset, run: &Recorded<S>| {
            let has_passed = run.validity == Validity::Valid;
            let must_end = !run.is_complete || ends_at_failure && !has_passed;
            // The subject may print a note on a failure.
            let summarise = || (self.summarise)(run);
            let summary = if has_passed { summarise() } else { bar.suspend(summarise) };
            let mut results = lock(&results);
            results.insert(offset, summary);
            if session.settings.logs_progress && bar.is_hidden() && !must_end {
                let result = if has_passed { "shows no violation" } else { "does not pass" };
                let (done, all) = (places.start + results.len(), self.seeds.own_count());
                print_note(&format!("seed {} {result} ({done} of {all})", run.case.seed));
            }
            must_end || offset == count - 1 || is_past(self.deadline)
        };
        let case = |offset: usize| session.case(self.seeds.at(places.start + offset));
        let found = session.first_of(count, case, ends_search, &bar)?;
        let (last, recording) = found.expect("the last run ends the search");
        let results = std::mem::take(&mut *lock(&results));
        Ok((results.into_values().take(last).collect(), recording))
    }

    /// Adds the rerun, if the run needs one. Returns `None` if only probes or a snapshot have made it fail.
    fn confirm(&self, run: Recorded<S>) -> anyhow::Result<Option<Confirmed<S>>> {
        let (session, seeds) = (self.session, self.seeds);
        let has_failed = run.validity != Validity::Valid && (run.is_complete || run.is_restored);
        let is_repeated =
            has_failed && (seeds.repeats_failure || run.is_restored) || run.is_complete && seeds.repeats_last;
        let repeated = if is_repeated { session.repeat(&run.case)? } else { None };
        let is_void = session.blame_probes(&run, repeated.as_ref())?
            || session.blame_snapshot(&run, repeated.as_ref())?;
        Ok((!is_void).then_some((run, repeated)))
    }
}

type Confirmed<S> = (Recorded<S>, Option<Recorded<S>>);

/// The number of seeds before the next turn of the sweep. The first comes early, because it finds the most.
/// Later blocks are longer, to keep many threads busy.
fn end_of_block(done: usize) -> usize {
    match done {
        ..3 => 3,
        3..10 => 10,
        _ => (done / 30 + 1) * 30,
    }
}
