//! Runs the independent parts (*units*) of an experiment in parallel. The result does not depend on the
//! number of threads.

use std::io::Write;
use std::num::NonZero;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, available_parallelism};
use std::time::{Duration, Instant};

use ovid_agent::sorted::SortedMap;
use ovid_grid::progress;
use ovid_overlay::sim::experiments::{Experiment, Report, Sample, Samples, Setup, Unit};
use serde_json::{Value, json};

use super::SimArgs;

/// The name that selects all experiments of a scenario.
pub const ALL: &str = "all";

/// The result of an experiment, and its duration.
pub struct Done {
    pub samples: Samples,
    pub report: Report,
    pub elapsed: Duration,
}

impl Done {
    /// Prints the result of the experiment `name`. With `--json`, prints the object `fields` (the
    /// experiment's parameters) with the result added. Otherwise prints `model` (the parameters in words),
    /// the report and `footer`.
    pub fn print(
        &self,
        name: &str,
        args: &SimArgs,
        mut fields: Value,
        model: &str,
        footer: &str,
        out: &mut dyn Write,
    ) -> anyhow::Result<()> {
        let Self { samples, report, elapsed } = self;
        if args.json {
            fields["experiment"] = json!(name);
            fields["seed"] = json!(args.seed);
            fields["elapsed_ms"] = json!(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
            fields["report"] = json!(report);
            fields["values"] = json!(samples.values());
            writeln!(out, "{fields}")?;
        } else {
            let seconds = elapsed.as_secs_f64();
            writeln!(out, "## {name}\n\n{model}\n{report}\n{footer}{name} in {seconds:.1} s\n")?;
        }
        Ok(())
    }
}

pub fn measure_experiment(experiment: &dyn Experiment, setup: &Setup, jobs: usize) -> Done {
    let all = experiment.units(setup);
    let (samples, elapsed) = run(experiment.name(), &all, jobs, |unit| experiment.run(setup, unit));
    Done { report: experiment.report(setup, &samples), samples, elapsed }
}

/// Runs all units, `jobs` at a time. Returns their samples in unit order, and the elapsed time.
#[expect(clippy::disallowed_methods, reason = "the report includes the duration of an experiment")]
pub fn run(
    experiment: &str,
    units: &[Unit],
    jobs: usize,
    run: impl Fn(Unit) -> Vec<Sample> + Sync,
) -> (Samples, Duration) {
    let started = Instant::now();
    let template = format!("{experiment}: {{bar:40}} {{pos}}/{{len}} runs in {{elapsed}}, {{eta}} to go");
    let bar = progress::bar(&template, Some(units.len() as u64));
    let (next, results) = (AtomicUsize::new(0), Mutex::new(SortedMap::new()));
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(&unit) = units.get(number) else { return };
            let samples = run(unit);
            results.lock().expect("no unit panics while it holds the lock").insert(number, samples);
            bar.inc(1);
        }
    };
    thread::scope(|scope| {
        for _ in 1..jobs.min(units.len()) {
            scope.spawn(work);
        }
        work();
    });
    bar.finish_and_clear();
    let mut samples = Samples::default();
    for unit in results.into_inner().expect("no unit panics while it holds the lock").into_values() {
        samples.add(unit);
    }
    (samples, started.elapsed())
}

/// The number of parallel runs.
pub fn jobs(args: &SimArgs) -> usize {
    args.jobs.or_else(|| available_parallelism().ok()).map_or(1, NonZero::get)
}

pub fn seeds(first: u64, count: u64) -> String {
    let last = first.wrapping_add(count - 1);
    if count == 1 { format!("seed {first}") } else { format!("seeds {first} to {last}") }
}
