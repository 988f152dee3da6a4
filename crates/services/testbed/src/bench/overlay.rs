//! Benchmarks grids that broadcast over an overlay. It covers everything from joining through one contact
//! node to recovering from a mass failure.
//!
//! Each run takes one grid through all [`phases`]: startup, idle, single broadcasts, pipelined broadcasts,
//! and the simultaneous loss of many servers. Polling the servers for the arrival of a broadcast would wake
//! them, so the benchmark subscribes to every server instead ([`listener`]), and each server reports its
//! deliveries immediately.

mod graph;
mod listener;
mod phases;

use serde::Serialize;
use serde_json::{Value, json};

use self::phases::Run;
use super::report::{Progress, Report, spread};
use super::stats::percentile;
use super::verify::MESSAGES_MAX;
use super::{Setup, require};

/// The benchmark's options.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Options {
    /// The total number of single broadcasts, which the servers take turns to send.
    pub broadcasts: u64,
    /// The rate of these broadcasts, per second.
    pub rate: f64,
    /// How many broadcasts each server is told to send in the pipelined phase, as fast as it accepts the
    /// commands.
    pub pipelined: u64,
    /// How long the grid stays idle, in seconds.
    pub seconds: f64,
    /// The percentage of servers that are killed at once.
    pub killed_percent: u8,
}

/// One row of the table: its name, its number of decimals, and a function that extracts its value from a run.
struct Figure(&'static str, usize, fn(&Run) -> f64);

const FIGURES: [Figure; 21] = [
    Figure("startup: ms until every server sees all others", 0, |run| run.start.all_seen_ms),
    Figure("neighbours per server, mean", 2, |run| run.start.neighbours_mean),
    Figure("idle: CPU per server, % of one core", 3, |run| run.idle.cpu_percent),
    Figure("idle: wake-ups/s per server", 1, |run| run.idle.wakeups_per_second),
    Figure("idle: resident MiB, median server", 2, |run| run.idle.resident_mib),
    Figure("idle: proportional MiB, median server", 2, |run| run.idle.proportional_mib),
    Figure("idle: proportional MiB, whole grid", 1, |run| run.idle.grid_mib),
    Figure("one by one: ms to the last server, p50", 2, |run| percentile(&run.single.to_last_ms, 50.0)),
    Figure("one by one: ms to the last server, p99", 2, |run| percentile(&run.single.to_last_ms, 99.0)),
    Figure("one by one: ms to the last server, max", 2, |run| percentile(&run.single.to_last_ms, 100.0)),
    Figure("one by one: ms to each server, p50", 2, |run| percentile(&run.single.to_each_ms, 50.0)),
    Figure("one by one: load generator's lag in ms, p99", 2, |run| run.single.late_ms),
    Figure("one by one: CPU us per delivery, all servers", 1, |run| run.single.cpu_ns_per_delivery / 1e3),
    Figure("pipelined: million deliveries/s", 2, |run| run.burst.millions_per_second),
    Figure("pipelined: CPU ns per delivery, all servers", 0, |run| run.burst.cpu_ns_per_delivery),
    Figure("after the kill: survivors", 0, |run| run.failure.survivors),
    Figure("after the kill: connected components of survivors", 0, |run| run.failure.islands),
    Figure("after the kill: ms until broadcasts had reached all connected survivors", 1, |run| {
        run.failure.connected_ms
    }),
    Figure("after the kill: ms until broadcasts had reached all survivors", 1, |run| run.failure.all_ms),
    Figure("after the kill: ms until every `alive` response is correct", 0, |run| run.failure.alive_ms),
    Figure("after the kill: neighbours per survivor, mean", 2, |run| run.failure.neighbours_mean),
];

/// Measures each grid size the requested number of times.
pub(crate) fn run(setup: &Setup, options: &Options) -> (Report, anyhow::Result<()>) {
    let mut report = Report::new("overlay", setup, json!(options), &["servers", "figure", "median"]);
    let outcome = check(setup, options).and_then(|()| measure_all(setup, options, &mut report));
    (report, outcome)
}

fn check(setup: &Setup, options: &Options) -> anyhow::Result<()> {
    require(setup.servers.iter().all(|&n| n >= 2), "--servers must be at least 2")?;
    require((1..=1_000_000).contains(&options.broadcasts), "--broadcasts must be between 1 and 1000000")?;
    require((1.0..=1e6).contains(&options.rate), "--rate must be between 1 and 1000000 per second")?;
    require(options.pipelined <= MESSAGES_MAX / 2, "--pipelined exceeds the range of message numbers")?;
    require((0.01..=86_400.0).contains(&options.seconds), "--seconds must be between 0.01 and 86400")?;
    require(options.killed_percent <= 95, "--kill must be at most 95 per cent: some servers have to survive")
}

fn measure_all(setup: &Setup, options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let progress = Progress::new(setup.servers.len() * setup.repeats);
    for &n in &setup.servers {
        let mut runs = Vec::new();
        for repeat in 0..setup.repeats {
            let say = |phase: &str| progress.say(format!("{n} servers, {phase}"));
            let run = phases::measure(n, repeat, options, setup.ports, &say)?;
            report.samples.push(sample(n, repeat, &run));
            runs.push(run);
            progress.step();
        }
        for Figure(name, decimals, of) in &FIGURES {
            let values: Vec<f64> = runs.iter().map(of).collect();
            // A phase that was skipped has no value.
            let cell = if values.iter().any(|value| value.is_nan()) {
                "-".to_owned()
            } else {
                spread(&values, *decimals)
            };
            report.table.push(vec![n.to_string(), (*name).to_owned(), cell]);
        }
    }
    report.note(format!(
        "median (smallest..largest) of {} runs; all servers start at once and join through server 0; one by \
         one: the servers take turns to send {} broadcasts at {}/s, each timed from when it is due; \
         pipelined: every server sends {} broadcasts; then a random {} % of the servers get SIGKILL and \
         every survivor broadcasts immediately; every message log was checked before and after the kill",
        setup.repeats, options.broadcasts, options.rate, options.pipelined, options.killed_percent
    ));
    Ok(())
}

fn sample(n: usize, repeat: usize, run: &Run) -> Value {
    let percentiles = |times: &[f64]| {
        let [p50, p90, p99, max] = [50.0, 90.0, 99.0, 100.0].map(|percent| percentile(times, percent));
        json!({"p50": p50, "p90": p90, "p99": p99, "max": max})
    };
    json!({
        "servers": n,
        "repeat": repeat,
        "start": run.start,
        "idle": run.idle,
        "single": {
            "broadcasts": run.single.to_last_ms.len(),
            "deliveries": run.single.to_each_ms.len(),
            "to_last_ms": percentiles(&run.single.to_last_ms),
            "to_each_ms": percentiles(&run.single.to_each_ms),
            "generator_late_p99_ms": run.single.late_ms,
            "cpu_ns_per_delivery": run.single.cpu_ns_per_delivery,
        },
        "burst": run.burst,
        "failure": run.failure,
    })
}
