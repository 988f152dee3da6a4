//! Tries each fault of the file in each [gap](crate::schedule::watchers::gaps) between two calls.
//!
//! A random fault hits a window in proportion to its length, so a fix that only narrows the window hides its
//! bug. But a program has few distinct gaps. The sweep learns them from a run without faults, from the seeds,
//! and from its own runs, which reveal those of recoveries and retries. It then repeats such a run up to a
//! gap, from a snapshot, and injects one [fault](crate::schedule::gap_faults) there. The [`agenda`] has the
//! order, and the [`tally`] the result.
//!
//! The gaps that occur while another fault is in effect come last, with a budget of their own. They get only
//! crashes, because the seeds already let the faults with longer windows overlap.
//!
//! **Invariant.** Which runs take place depends on counted work, and on neither the machine nor `--jobs`.

mod agenda;
mod tally;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ovid_agent::sorted::SortedMap;
use ovid_checkers::history::Validity;
use ovid_search::{Numbers, Shard, is_past, progress_bar};

use self::agenda::{Agenda, Base, Batch};
pub(crate) use self::tally::Tally;
use crate::run::{Recording, Session};
use crate::schedule::gap_faults::GapFault;
use crate::schedule::watchers::gaps::{GapKind, Gaps};
use crate::schedule::{Case, GAP_FAULT};

pub(crate) struct Sweep<'a> {
    session: &'a Session<'a>,
    rank: Rank<'a>,
    /// Of the gaps without a fault in effect, and of those with one.
    ordinary: Agenda<'a>,
    overlapping: Agenda<'a>,
    /// The work and the number of the runs for the ordinary gaps.
    pub(crate) spent: Duration,
    begun: usize,
    spent_on_overlapping: Duration,
    /// The runs that have given a verdict.
    pub(crate) runs: usize,
}

/// Says how late a gap comes, or that it is left out.
pub(crate) type Rank<'a> = Box<dyn Fn(&GapKind) -> Option<u8> + 'a>;

#[derive(Clone, Copy)]
enum Group {
    Ordinary,
    Overlapping,
}

/// What a run offers to the sweep.
#[derive(Clone)]
pub(crate) struct PassedRun {
    case: Case,
    work: Duration,
    gaps: Arc<Gaps>,
}

/// How far a sweep may go, from its beginning on.
#[derive(Clone, Copy)]
pub(crate) enum Allowance {
    Runs(usize),
    Work {
        any: Duration,
        /// More that it may spend on first tries, of which second tries get a half and third tries a third.
        first_tries: Duration,
    },
}

/// The sweep of a search, which continues after each block of seeds.
pub(crate) struct BetweenSeeds<'a> {
    pub(crate) sweep: Sweep<'a>,
    first_seed: u64,
    shard: Shard,
    /// The value of `--crash-points`.
    runs_max: Option<usize>,
    seeds: u32,
    work_of_seeds: Duration,
}

impl PassedRun {
    pub(crate) fn of(run: &Recording) -> Self {
        Self { case: run.case.clone(), work: run.work + RUN_WORK, gaps: Arc::clone(&run.evidence.gaps) }
    }
}

impl<'a> BetweenSeeds<'a> {
    pub(crate) fn new(
        session: &'a Session<'a>,
        first_seed: u64,
        shard: Shard,
        runs_max: Option<usize>,
    ) -> Self {
        let sweep = Sweep::new(session, GapFault::all(session.subject), Box::new(|_| Some(0)));
        Self { sweep, first_seed, shard, runs_max, seeds: 0, work_of_seeds: Duration::ZERO }
    }

    /// Takes the seeds that have passed since the last call. Returns the first run that does not pass.
    pub(crate) fn resume(
        &mut self,
        seeds: Vec<PassedRun>,
        deadline: Option<Instant>,
    ) -> anyhow::Result<Option<Recording>> {
        if let Some(passed) = seeds.first().filter(|_| !is_past(deadline)) {
            let (seed, shard) =
                if self.seeds == 0 { (self.first_seed, self.shard) } else { (passed.case.seed, Shard::ONLY) };
            if let Some(failure) = self.sweep.survey(&self.sweep.session.case(seed), shard)? {
                return Ok(Some(failure));
            }
        }
        for passed in seeds {
            log::debug!("systems: a seed has passed work={:?}", passed.work);
            (self.seeds, self.work_of_seeds) = (self.seeds + 1, self.work_of_seeds + passed.work);
            self.sweep.add(passed, Shard::ONLY);
        }
        let runs =
            self.runs_max.map(|count| Allowance::Runs(count.saturating_mul(self.seeds.div_ceil(3) as usize)));
        let (any, first_tries) =
            (self.work_of_seeds, (WORK_PER_SEED * self.seeds).saturating_sub(self.work_of_seeds));
        let failure = self.sweep.run(runs.unwrap_or(Allowance::Work { any, first_tries }), deadline)?;
        if failure.is_some() || runs.is_some() || self.seeds < SEEDS_BEFORE_OVERLAPPING / self.shard.count {
            return Ok(failure);
        }
        self.sweep.run_overlapping(deadline)
    }
}

impl<'a> Sweep<'a> {
    pub(crate) fn new(session: &'a Session<'a>, faults: Vec<GapFault>, rank: Rank<'a>) -> Self {
        let crashes = faults.iter().copied().filter(|it| it.is_brief_crash()).collect();
        let [ordinary, overlapping] = [faults, crashes].map(|faults| Agenda::new(session.subject, faults));
        let (spent, spent_on_overlapping) = (Duration::ZERO, Duration::ZERO);
        Self { session, rank, ordinary, overlapping, spent, begun: 0, spent_on_overlapping, runs: 0 }
    }

    /// Learns the gaps of a case without its faults. Returns that run if it fails.
    pub(crate) fn survey(&mut self, case: &Case, shard: Shard) -> anyhow::Result<Option<Recording>> {
        let mut case = case.clone();
        case.selection.faults = Some(Numbers::of(&[GAP_FAULT]));
        let bar = progress_bar("listing the gaps between calls", 1, case.time_limit_s);
        let (_, run) =
            self.session.first_of(1, |_| case.clone(), |_, _| true, &bar)?.expect("any run is wanted");
        self.spent += run.work + RUN_WORK;
        if run.validity == Validity::Valid {
            self.add(PassedRun::of(&run), shard);
        }
        Ok(Some(run).filter(has_failed))
    }

    /// Returns the first run that does not pass.
    pub(crate) fn run(
        &mut self,
        allowance: Allowance,
        deadline: Option<Instant>,
    ) -> anyhow::Result<Option<Recording>> {
        while !is_past(deadline) && !self.session.is_stopped() {
            let (spent, most) = (self.spent, allowance.runs().saturating_sub(self.begun).min(BATCH_MAX));
            let budget = |tries| allowance.work(tries).saturating_sub(spent);
            let Some(batch) = self.ordinary.next_batch(most, budget) else { break };
            if let Some(failure) = self.run_batch(Group::Ordinary, &batch)? {
                return Ok(Some(failure));
            }
        }
        Ok(None)
    }

    /// Tries each crash once in each gap that occurs during a fault, for half the work of the other gaps.
    pub(crate) fn run_overlapping(&mut self, deadline: Option<Instant>) -> anyhow::Result<Option<Recording>> {
        while !is_past(deadline) && !self.session.is_stopped() {
            let left = (self.spent / 2).saturating_sub(self.spent_on_overlapping);
            // The agenda counts the first try in a gap that needs a fault as a second.
            let budget = |tries| if tries <= 1 { left } else { Duration::ZERO };
            let Some(batch) = self.overlapping.next_batch(BATCH_MAX, budget) else { break };
            if let Some(failure) = self.run_batch(Group::Overlapping, &batch)? {
                return Ok(Some(failure));
            }
        }
        Ok(None)
    }

    pub(crate) fn tally(&self) -> Tally {
        Tally { runs: self.runs, gaps: self.ordinary.rows(), overlapping: self.overlapping.rows() }
    }

    fn run_batch(&mut self, group: Group, batch: &Batch) -> anyhow::Result<Option<Recording>> {
        let (tries, results) = (&batch.tries, Mutex::new(SortedMap::new()));
        let is_last = |place, run: &Recording| {
            let has_verdict = run.validity == Validity::Valid && run.evidence.crash_points_tried > 0;
            let result = (run.evidence.work_after_point + RUN_WORK, has_verdict.then(|| PassedRun::of(run)));
            results.lock().unwrap_or_else(PoisonError::into_inner).insert(place, result);
            has_failed(run)
        };
        let bar = progress_bar("trying faults in gaps", tries.len(), self.session.settings.time_limit_s);
        let failure = self.session.first_of(tries.len(), |place| tries[place].case.clone(), is_last, &bar)?;
        let count = failure.as_ref().map_or(tries.len(), |(place, _)| place + 1);
        let results = results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values();
        let mut total = batch.work;
        for (attempt, (work, passed)) in tries.iter().zip(results).take(count) {
            log::debug!("systems: swept a gap work={work:?}");
            match group {
                Group::Ordinary => self.ordinary.note_result(attempt, work, passed.is_some()),
                Group::Overlapping => self.overlapping.note_result(attempt, work, passed.is_some()),
            }
            total += work;
            self.runs += usize::from(passed.is_some());
            if let Some(passed) = passed.filter(|it| it.case.schedule.gaps().count() < GAPS_PER_RUN_MAX) {
                self.add(passed, Shard::ONLY);
            }
        }
        match group {
            Group::Ordinary => (self.spent, self.begun) = (self.spent + total, self.begun + count),
            Group::Overlapping => self.spent_on_overlapping += total,
        }
        let failure = failure.map(|(_, run)| run);
        self.runs += usize::from(failure.as_ref().is_some_and(|run| run.validity == Validity::Invalid));
        Ok(failure)
    }

    fn add(&mut self, PassedRun { case, work, gaps }: PassedRun, shard: Shard) {
        let (base, rank) = (Base { case, work }, &self.rank);
        self.ordinary.add(&base, &gaps, shard, |gap| rank(gap).filter(|_| gap.during.is_none()));
        // Code that runs only because of the fault, such as a fallback after a timeout, comes first.
        let is_known = |gap: &GapKind| Some(u8::from(self.ordinary.has(gap.during?.1)));
        self.overlapping.add(&base, &gaps, shard, |gap| rank(gap).and(is_known(gap)));
    }
}

impl Allowance {
    fn runs(self) -> usize {
        if let Self::Runs(count) = self { count } else { usize::MAX }
    }

    /// The work up to which a gap gets another try after so many.
    fn work(self, tries: usize) -> Duration {
        match (self, u32::try_from(tries)) {
            (Self::Runs(_), _) => Duration::MAX,
            (Self::Work { any, first_tries }, Ok(tries @ ..3)) => any.max(first_tries / (tries + 1)),
            (Self::Work { any, .. }, _) => any,
        }
    }
}

/// A shortened load can fail in ways that prove nothing, such as too few successes.
fn has_failed(run: &Recording) -> bool {
    run.validity != Validity::Valid
        && (run.symptom.is_some() || !run.is_complete || run.is_aborted() || run.evidence.doubt.is_some())
}

/// The sweep gets as much work as the seeds. Those of a small program cost less than trying all its gaps, so
/// both together may always take this much.
const WORK_PER_SEED: Duration = Duration::from_secs(10);
/// For a run's snapshot, its files and its verdict.
const RUN_WORK: Duration = Duration::from_millis(50);
/// The default number of seeds. Until then, all work goes to the likelier failures.
const SEEDS_BEFORE_OVERLAPPING: u32 = 10;
/// A second fault comes during the first, or hits the recovery from it.
const GAPS_PER_RUN_MAX: usize = 2;
const BATCH_MAX: usize = 24;
