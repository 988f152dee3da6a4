//! Runs cases on several threads, with a progress bar. The result never depends on the number of threads.
//!
//! A session goes through [`seeds`], and reduces a failing case by [`shrinking`]. If two runs of a case
//! differ, [`divergence`] looks for the cause. For [`debugging`], a person visits one run. [`measuring`]
//! finds the lines that the seeds reach, and [`experiments`] find why a case fails. Those on
//! [`holds`] explain [`races`].

mod debugging;
mod divergence;
pub(crate) mod experiments;
pub(crate) mod holds;
pub(crate) mod measuring;
mod races;
pub(crate) mod seeds;
mod shrinking;

use std::fs;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use indicatif::ProgressBar;
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::print_note;
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_engine::{HoldPoint, RewindError};
use rayon_core::{ThreadPool, ThreadPoolBuilder};

use self::measuring::{Measured, Measurement};
use crate::budget::Budget;
use crate::case::{Case, Selection};
use crate::excerpt::Excerpt;
use crate::late_line::LateLine;
use crate::lock;
use crate::machine::Machine;
use crate::progress::{Pace, ProgressLog, progress_bar};
use crate::recording::Recording;
use crate::scratch::Scratch;
use crate::subject::{Subject, Trial};
use crate::visit::{Agent, Visit};

/// A finished run of the subject `S`.
pub type Recorded<S> = Recording<<S as Subject>::Evidence, <S as Subject>::Schedule>;

/// What the flags of a command say about all its runs.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The parent of the results folders.
    pub store: PathBuf,
    /// By default, the number of CPUs.
    pub jobs: Option<NonZeroUsize>,
    /// With the next five, the default of each [`Case`].
    pub time_limit_s: u64,
    pub selection: Selection,
    pub late_line: Option<LateLine>,
    pub holds: Option<u64>,
    pub hold_point: Option<HoldPoint>,
    pub machine: Machine,
    /// In seconds of work; see [`Budget`].
    pub shrink_limit: Duration,
    pub logs_calls: bool,
    /// Whether progress is shown in lines where there is no terminal for a bar.
    pub logs_progress: bool,
    pub measured: Measured,
}

/// The state shared by all runs of one command.
pub struct Session<'a, S: Subject> {
    pub settings: Settings,
    pub subject: S,
    jobs: usize,
    /// They last as long as the session, because a snapshot belongs to the thread that has made it.
    workers: ThreadPool,
    stop: &'a Arc<AtomicBool>,
    log: ProgressLog,
    has_explained_pace: Arc<AtomicBool>,
    /// Until a snapshot has failed.
    can_rewind: AtomicBool,
    agent: Mutex<Option<Agent>>,
    /// While a search measures its seeds.
    measurement: Mutex<Option<Measurement>>,
    scratch: Scratch,
}

/// How a case is run.
#[derive(Clone, Copy)]
enum Mode<'a> {
    /// As one of many runs, which may share snapshots.
    Shared,
    /// The same, and only a part of it is needed.
    Excerpt(&'a Excerpt),
    FromStart,
    /// From the start, with a log of system calls.
    Logged,
    /// From the start, with a person.
    Visited(&'a Arc<Visit>),
}

impl<'a, S: Subject> Session<'a, S> {
    pub fn new(
        settings: Settings,
        subject: S,
        scratch: Scratch,
        stop: &'a Arc<AtomicBool>,
    ) -> anyhow::Result<Self> {
        let jobs = settings.jobs.or_else(|| std::thread::available_parallelism().ok());
        let jobs = jobs.map_or(1, NonZeroUsize::get);
        let workers =
            ThreadPoolBuilder::new().num_threads(jobs).start_handler(ovid_engine::pin_thread).build()?;
        Ok(Self {
            settings,
            subject,
            scratch,
            jobs,
            workers,
            stop,
            log: ProgressLog::new(),
            has_explained_pace: Arc::default(),
            can_rewind: true.into(),
            agent: Mutex::default(),
            measurement: Mutex::default(),
        })
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn stop_using_snapshots(&self) {
        self.can_rewind.store(false, Ordering::Relaxed);
    }

    fn forget_snapshots(&self) {
        self.workers.broadcast(|_| self.subject.forget());
    }

    /// The case of a seed, with the other parameters from the settings.
    pub fn case(&self, seed: u64) -> Case<S::Schedule> {
        Case {
            seed,
            time_limit_s: self.settings.time_limit_s,
            selection: self.settings.selection.clone(),
            late_line: self.settings.late_line.clone(),
            holds: self.settings.holds,
            hold_point: self.settings.hold_point,
            takes_stacks: false,
            machine: self.settings.machine,
            reseed: None,
            schedule: S::Schedule::default(),
        }
    }

    /// Runs the cases `0..count`, and returns the first one that satisfies `is_wanted`.
    pub fn first_of(
        &self,
        count: usize,
        case: impl Fn(usize) -> Case<S::Schedule> + Sync,
        is_wanted: impl Fn(usize, &Recorded<S>) -> bool + Sync,
        bar: &ProgressBar,
    ) -> anyhow::Result<Option<(usize, Recorded<S>)>> {
        self.first_in(Mode::Shared, count, case, is_wanted, bar)
    }

    /// Like [`Self::first_of`], for cases that differ only from their [`LateLine`] on. They share a snapshot
    /// of that moment.
    pub fn first_try(
        &self,
        count: usize,
        case: impl Fn(usize) -> Case<S::Schedule> + Sync,
        is_wanted: impl Fn(usize, &Recorded<S>) -> bool + Sync,
        bar: &ProgressBar,
    ) -> anyhow::Result<Option<(usize, Recorded<S>)>> {
        self.first_in(Mode::Excerpt(&Excerpt::default()), count, case, is_wanted, bar)
    }

    fn first_in(
        &self,
        mode: Mode<'_>,
        count: usize,
        case: impl Fn(usize) -> Case<S::Schedule> + Sync,
        is_wanted: impl Fn(usize, &Recorded<S>) -> bool + Sync,
        bar: &ProgressBar,
    ) -> anyhow::Result<Option<(usize, Recorded<S>)>> {
        let found = Mutex::new(None);
        let end = AtomicUsize::new(count);
        self.in_parallel(&end, |place| {
            let is_needed = || place < end.load(Ordering::Relaxed);
            if count > 1 {
                bar.set_prefix(format!(", run {} of {count}", place + 1));
            }
            let recording = self.record(&case(place), mode, bar, is_needed)?;
            if is_wanted(place, &recording) && end.fetch_min(place + 1, Ordering::Relaxed) > place {
                let mut found = lock(&found);
                if found.as_ref().is_none_or(|&(other, _)| place < other) {
                    *found = Some((place, recording));
                }
            }
            Ok(())
        })?;
        Ok(found.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    /// Like [`Self::first_of`], but the run that spends the `budget` is the last. Also returns the number of
    /// runs that count: those that a single thread would have made.
    pub fn first_within(
        &self,
        budget: &mut Budget,
        count: usize,
        case: impl Fn(usize) -> Case<S::Schedule> + Sync,
        is_wanted: impl Fn(usize, &Recorded<S>) -> bool + Sync,
        bar: &ProgressBar,
    ) -> anyhow::Result<(usize, Option<Recorded<S>>)> {
        let (runs, initial) = (Mutex::new(SortedMap::new()), *budget);
        let is_last = |place: usize, run: &Recorded<S>| {
            let (is_wanted, mut runs) = (is_wanted(place, run), lock(&runs));
            runs.insert(place, (run.work, is_wanted));
            is_wanted || runs.range(..=place).fold(initial, |left, (_, it)| left.after(it.0)).is_spent()
        };
        let last = self.first_of(if initial.is_spent() { 0 } else { count }, case, is_last, bar)?;
        let mut counted = 0;
        for &(work, is_wanted) in lock(&runs).values() {
            (*budget, counted) = (budget.after(work), counted + 1);
            if is_wanted {
                let (place, run) = last.expect("a wanted run ends the search");
                assert_eq!(place + 1, counted, "the runs before it have not spent the budget");
                return Ok((counted, Some(run)));
            } else if budget.is_spent() {
                break;
            }
        }
        Ok((counted, None))
    }

    /// The budget for finding the hold that explains a failure, and for describing the failure to be saved.
    /// These take few runs, and their result is useless if they end early, so a small limit does not apply.
    pub fn budget_for_explaining(&self) -> Budget {
        let limit = self.settings.shrink_limit;
        Budget::new(if limit.is_zero() { limit } else { limit.max(EXPLAINING_WORK_MIN) })
    }

    /// Runs a case once more from its start, unless the user has interrupted the command.
    pub fn repeat(&self, case: &Case<S::Schedule>) -> anyhow::Result<Option<Recorded<S>>> {
        if self.is_stopped() {
            return Ok(None);
        }
        let bar = progress_bar("checking that the run repeats", 1, case.time_limit_s);
        self.workers.install(|| self.record(case, Mode::FromStart, &bar, || true)).map(Some)
    }

    /// A run that can be shown in place of an experiment's, and its rerun.
    fn with_rerun(&self, run: Recorded<S>) -> anyhow::Result<(Recorded<S>, Option<Recorded<S>>)> {
        if run.is_partial && !self.is_stopped() {
            return self.run_twice(&run.case);
        }
        let rerun = self.repeat(&run.case)?;
        Ok((run, rerun))
    }

    /// Runs a case once more with a log of system calls. Returns `None` if that run does not finish.
    pub fn repeat_with_log(&self, case: &Case<S::Schedule>) -> anyhow::Result<Option<Recorded<S>>> {
        if self.is_stopped() {
            return Ok(None);
        }
        let bar = progress_bar("logging the system calls", 1, case.time_limit_s);
        let recording = self.workers.install(|| self.record(case, Mode::Logged, &bar, || true))?;
        Ok(recording.is_complete.then_some(recording))
    }

    /// Runs a case from its start.
    pub fn run_once(&self, case: &Case<S::Schedule>) -> anyhow::Result<Recorded<S>> {
        let bar = progress_bar("running the seed", 1, case.time_limit_s);
        self.workers.install(|| self.record(case, Mode::FromStart, &bar, || true))
    }

    /// Runs a case twice in parallel. If the verdicts differ, the worse run comes first.
    pub fn run_twice(&self, case: &Case<S::Schedule>) -> anyhow::Result<(Recorded<S>, Option<Recorded<S>>)> {
        let bar = progress_bar("running the seed twice", 2, case.time_limit_s);
        let runs = Mutex::new([None, None]);
        self.in_parallel(&AtomicUsize::new(2), |place| {
            let recording = self.record(case, Mode::FromStart, &bar, || true)?;
            lock(&runs)[place] = Some(recording);
            Ok(())
        })?;
        let mut runs = runs.into_inner().unwrap_or_else(PoisonError::into_inner);
        runs.sort_by_key(|run| {
            run.as_ref().map(|run| (run.validity != Validity::Invalid, run.validity == Validity::Valid))
        });
        let [first, second] = runs;
        Ok((first.expect("both runs have finished"), second))
    }

    /// Calls `work` in parallel with each number below `end`. `end` may be lowered while the calls run. After
    /// an error, no more calls are started.
    fn in_parallel(
        &self,
        end: &AtomicUsize,
        work: impl Fn(usize) -> anyhow::Result<()> + Sync,
    ) -> anyhow::Result<()> {
        let next = &AtomicUsize::new(0);
        let results = self.workers.broadcast(|worker| {
            // The few cases of a round of shrinking go to the threads that have had the earlier ones.
            if worker.index() >= end.load(Ordering::Relaxed) {
                return Ok(());
            }
            let places = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            let result = places.take_while(|&place| place < end.load(Ordering::Relaxed)).try_for_each(&work);
            result.inspect_err(|_| end.store(0, Ordering::Relaxed))
        });
        results.into_iter().collect()
    }

    fn record(
        &self,
        case: &Case<S::Schedule>,
        mode: Mode<'_>,
        bar: &ProgressBar,
        is_needed: impl Fn() -> bool,
    ) -> anyhow::Result<Recorded<S>> {
        static FOLDERS: AtomicU64 = AtomicU64::new(0);
        let folder = self.scratch.path().join(FOLDERS.fetch_add(1, Ordering::Relaxed).to_string());
        let (length_s, mut shown_s) = (case.time_limit_s, 0);
        let (seed, began) = (case.seed, ovid_engine::coarse_now());
        let visit = if let Mode::Visited(visit) = mode { Some(visit) } else { None };
        // `loaded` counts from the start of the load.
        let mut goes_on = |now: Time, loaded: Duration| {
            let seconds = loaded.as_secs().min(length_s);
            if self.settings.logs_progress && bar.is_hidden() && visit.is_none() {
                self.log.write(bar, seed, now, began);
            }
            if seconds > shown_s {
                bar.inc(seconds - std::mem::replace(&mut shown_s, seconds));
            }
            !self.is_stopped() && is_needed()
        };
        // A person's time at a debugger is no slowness.
        let pace = visit.is_none().then(|| Pace::new(bar, seed, &self.has_explained_pace, self.stop));
        let logs_calls = matches!(mode, Mode::Logged) || self.settings.logs_calls;
        let has_successors = matches!(mode, Mode::Shared | Mode::Excerpt(_)) && !logs_calls;
        let excerpt = if let Mode::Excerpt(excerpt) = mode { Some(excerpt) } else { None };
        let mut attempt = |has_successors| {
            let trial = Trial {
                case: case.clone(),
                folder: &folder,
                stop: self.stop,
                has_successors,
                excerpt: excerpt.filter(|_| has_successors),
                logs_calls,
                agent: self.agent(),
                visit,
                pace: pace.clone(),
            };
            let measurement = lock(&self.measurement).clone().filter(|_| matches!(mode, Mode::Shared));
            match measurement {
                Some(measurement) => measurement.during(seed, || self.subject.record(trial, &mut goes_on)),
                None => self.subject.record(trial, &mut goes_on),
            }
        };
        let recording = attempt(has_successors && self.can_rewind.load(Ordering::Relaxed)).or_else(|error| {
            let Some(why) = error.downcast_ref::<RewindError>() else { return Err(error) };
            if self.can_rewind.swap(false, Ordering::Relaxed) && !self.is_stopped() {
                print_note(&format!("A snapshot cannot be restored, so all runs begin at the start: {why}"));
            }
            fs::remove_dir_all(&folder)?;
            attempt(false)
        });
        bar.inc(length_s - shown_s);
        recording
    }
}

impl<S: Subject> Drop for Session<'_, S> {
    fn drop(&mut self) {
        self.forget_snapshots();
    }
}

const EXPLAINING_WORK_MIN: Duration = Duration::from_secs(60);
