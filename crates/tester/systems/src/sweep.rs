//! Tries each fault of the file in each [gap](crate::watchers::gaps) between two calls.
//!
//! A random fault hits a window in proportion to its length, so a fix that only narrows the window hides its
//! bug. But a program has few distinct gaps. The sweep learns them from a run without faults, from the seeds,
//! and from its own runs, which reveal those of recoveries and retries. It then repeats such a run up to a
//! gap, from a snapshot, and injects one [shot](crate::shot) there. The [`agenda`] has the order, and the
//! [`tally`] the result.
//!
//! **Invariant.** Which runs take place depends on counted work, and on neither the machine nor `--jobs`.

mod agenda;
mod tally;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ovid_agent::sorted::SortedMap;
use ovid_checkers::history::Validity;
use ovid_search::{CHOSEN_CRASH, Case, Numbers, Shard, is_past, progress_bar};

pub(crate) use self::agenda::Rank;
use self::agenda::{Agenda, Base};
pub(crate) use self::tally::Tally;
use crate::run::{Recording, Session};
use crate::shot::Shot;
use crate::watchers::gaps::Gaps;

pub(crate) struct Sweep<'a> {
    session: &'a Session<'a>,
    agenda: Agenda<'a>,
    pub(crate) spent: Duration,
    begun: usize,
    /// The runs that have given a verdict.
    pub(crate) runs: usize,
}

/// What a run offers to the sweep.
#[derive(Clone)]
pub(crate) struct Lead {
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

impl Lead {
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
        let sweep = Sweep::new(session, Shot::all(session.subject), Box::new(|_| Some(0)));
        Self { sweep, first_seed, shard, runs_max, seeds: 0, work_of_seeds: Duration::ZERO }
    }

    /// Takes the seeds that have passed since the last call. Returns the first run that does not pass.
    pub(crate) fn resume(
        &mut self,
        leads: Vec<Lead>,
        deadline: Option<Instant>,
    ) -> anyhow::Result<Option<Recording>> {
        if let Some(lead) = leads.first().filter(|_| !is_past(deadline)) {
            let (seed, shard) =
                if self.seeds == 0 { (self.first_seed, self.shard) } else { (lead.case.seed, Shard::ONLY) };
            if let Some(failure) = self.sweep.survey(&self.sweep.session.case(seed), shard)? {
                return Ok(Some(failure));
            }
        }
        for lead in leads {
            log::debug!("systems: a seed has passed work={:?}", lead.work);
            (self.seeds, self.work_of_seeds) = (self.seeds + 1, self.work_of_seeds + lead.work);
            self.sweep.add(lead, Shard::ONLY);
        }
        let runs =
            self.runs_max.map(|count| Allowance::Runs(count.saturating_mul(self.seeds.div_ceil(3) as usize)));
        let (any, first_tries) =
            (self.work_of_seeds, (WORK_PER_SEED * self.seeds).saturating_sub(self.work_of_seeds));
        self.sweep.run(runs.unwrap_or(Allowance::Work { any, first_tries }), deadline)
    }
}

impl<'a> Sweep<'a> {
    pub(crate) fn new(session: &'a Session<'a>, shots: Vec<Shot>, rank: Rank<'a>) -> Self {
        let agenda = Agenda::new(session.subject, shots, rank);
        Self { session, agenda, spent: Duration::ZERO, begun: 0, runs: 0 }
    }

    /// Learns the gaps of a case without its faults. Returns that run if it fails.
    pub(crate) fn survey(&mut self, case: &Case, shard: Shard) -> anyhow::Result<Option<Recording>> {
        let mut case = case.clone();
        case.selection.faults = Some(Numbers::of(&[CHOSEN_CRASH]));
        let bar = progress_bar("listing the gaps between calls", 1, case.time_limit_s);
        let (_, run) =
            self.session.first_of(1, |_| case.clone(), |_, _| true, &bar)?.expect("any run is wanted");
        self.spent += run.work + RUN_WORK;
        if run.validity == Validity::Valid {
            self.add(Lead::of(&run), shard);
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
            let Some(batch) = self.agenda.next_batch(most, budget) else { break };
            let (trials, results) = (&batch.trials, Mutex::new(SortedMap::new()));
            let is_last = |place, run: &Recording| {
                let has_verdict = run.validity == Validity::Valid && run.evidence.crash_points_tried > 0;
                let result = (run.evidence.work_after_point + RUN_WORK, has_verdict.then(|| Lead::of(run)));
                results.lock().unwrap_or_else(PoisonError::into_inner).insert(place, result);
                has_failed(run)
            };
            let bar = progress_bar("trying faults in gaps", trials.len(), self.session.settings.time_limit_s);
            let failure =
                self.session.first_of(trials.len(), |place| trials[place].case.clone(), is_last, &bar)?;
            let count = failure.as_ref().map_or(trials.len(), |(place, _)| place + 1);
            (self.spent, self.begun) = (self.spent + batch.work, self.begun + count);
            let results = results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values();
            for (trial, (work, lead)) in trials.iter().zip(results).take(count) {
                log::debug!("systems: swept a gap points={:?} work={work:?}", trial.case.crash_points);
                self.agenda.note_result(trial, work, lead.is_some());
                (self.spent, self.runs) = (self.spent + work, self.runs + usize::from(lead.is_some()));
                if let Some(lead) = lead.filter(|it| it.case.crash_points.len() < POINTS_MAX) {
                    self.add(lead, Shard::ONLY);
                }
            }
            if let Some((_, run)) = failure {
                self.runs += usize::from(run.validity == Validity::Invalid);
                return Ok(Some(run));
            }
        }
        Ok(None)
    }

    pub(crate) fn tally(&self) -> Tally {
        self.agenda.tally(self.runs)
    }

    fn add(&mut self, Lead { case, work, gaps }: Lead, shard: Shard) {
        self.agenda.add(Base { case, work }, &gaps, shard);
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
/// A second fault hits the recovery from the first.
pub(crate) const POINTS_MAX: usize = 2;
const BATCH_MAX: usize = 24;
