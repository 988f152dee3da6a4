//! Runs a simulation with many seeds in parallel. The result does not depend on the number of threads.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};
use std::{panic, thread};

use ovid_agent::sorted::SortedMap;
use ovid_grid::progress::bar;
use ovid_sim::{Digest, Outcome, Plan, Scenario, Violation, run_safely};

/// The combined result of many runs.
pub(super) struct Batch {
    /// The number of runs, up to and including the first failing seed.
    pub(super) runs: u64,
    pub(super) events: u64,
    pub(super) messages: u64,
    pub(super) simulated_ns: u64,
    /// The digest of a single run, or the combined digest of all runs in seed order.
    pub(super) digest: u64,
    pub(super) elapsed: Duration,
    /// The smallest seed that failed, with its violation.
    pub(super) failure: Option<(u64, Violation)>,
    /// The number of runs that found no violation but could not be fully checked.
    pub(super) undecided_runs: u64,
    /// The smallest undecided seed, with a description of what could not be checked.
    pub(super) undecided: Option<(u64, Violation)>,
}

/// Runs `plan` once for each of `runs` consecutive seeds, on `jobs` threads. Stops early if a run fails.
#[expect(clippy::disallowed_methods, reason = "the report includes the speed of the simulation")]
pub(super) fn run(scenario: &dyn Scenario, plan: &Plan, runs: u64, jobs: usize) -> Batch {
    let started = Instant::now();
    let bar = bar("{bar:40} {pos}/{len} runs, {per_sec}, {eta} to go", Some(runs));
    let (next, failed_below) = (AtomicU64::new(0), AtomicU64::new(u64::MAX));
    let outcomes = Mutex::new(SortedMap::new());
    let work = || {
        without_panic_messages(|| {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                // Runs start in ascending order of seed, so stopping here never skips a seed below the
                // smallest failing one.
                if number >= runs || number > failed_below.load(Ordering::Relaxed) {
                    return;
                }
                let plan = Plan { seed: plan.seed.wrapping_add(number), ..plan.clone() };
                let outcome = run_safely(scenario, &plan, None);
                if outcome.violation.as_ref().is_some_and(|violation| !violation.is_undecided()) {
                    failed_below.fetch_min(number, Ordering::Relaxed);
                }
                outcomes.lock().expect("no run panics").insert(number, outcome);
                bar.inc(1);
            }
        });
    };
    let jobs = usize::try_from(runs).unwrap_or(usize::MAX).min(jobs);
    thread::scope(|scope| {
        for _ in 1..jobs {
            scope.spawn(work);
        }
        work();
    });
    bar.finish_and_clear();
    let outcomes = outcomes.into_inner().expect("no run panics");
    combine(plan.seed, outcomes, started.elapsed())
}

fn combine(seed: u64, outcomes: SortedMap<u64, Outcome>, elapsed: Duration) -> Batch {
    let mut batch = Batch {
        runs: 0,
        events: 0,
        messages: 0,
        simulated_ns: 0,
        digest: 0,
        elapsed,
        failure: None,
        undecided_runs: 0,
        undecided: None,
    };
    let mut digest = Digest::default();
    for (number, outcome) in outcomes {
        let figures = outcome.figures;
        batch.runs += 1;
        batch.events += figures.events;
        batch.messages += figures.messages;
        batch.simulated_ns = batch.simulated_ns.saturating_add(figures.simulated_ns);
        digest.word(figures.digest);
        batch.digest = if batch.runs == 1 { figures.digest } else { digest.value() };
        let seed = seed.wrapping_add(number);
        match outcome.violation {
            None => {}
            Some(violation) if violation.is_undecided() => {
                batch.undecided_runs += 1;
                batch.undecided.get_or_insert((seed, violation));
            }
            Some(violation) => {
                batch.failure = Some((seed, violation));
                // Ignore the runs of later seeds, since timing decides which of them completed.
                break;
            }
        }
    }
    batch
}

/// Runs `work` with panic messages suppressed on this thread, because `work` catches its panics and reports
/// them as violations. Panics on other threads are printed as usual.
pub(super) fn without_panic_messages<T>(work: impl FnOnce() -> T) -> T {
    QUIET_HOOK.call_once(|| {
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !QUIET.get() {
                default_hook(panic);
            }
        }));
    });
    let before = QUIET.replace(true);
    let done = work();
    QUIET.set(before);
    done
}

static QUIET_HOOK: Once = Once::new();

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
}
