//! One phase of the log benchmark: sends records to a cluster as fast as it accepts them, and measures
//! throughput, latency and CPU cost.

use std::time::Duration;

use super::cluster::Cluster;
use super::load::{self, Client, Flow, Outcome, Until};
use crate::bench::figures::Figures;
use crate::bench::stats::{as_f64, percentile};
use crate::bench::usage::Usage;

/// The initial period of a phase, which is not measured.
pub(in crate::bench) const WARM_UP: Duration = Duration::from_millis(500);

/// The results of a phase.
#[derive(Debug)]
pub struct Phase {
    /// Acknowledged records per second.
    pub records_per_s: f64,
    /// The latency of each record, in milliseconds, ascending.
    pub(in crate::bench) latencies_ms: Vec<f64>,
    /// The CPU time of all servers per record, in microseconds, if known.
    pub(in crate::bench) servers_cpu_us: Option<f64>,
    /// The load generator's CPU use, in percent of one core.
    pub(in crate::bench) load_percent: f64,
}

/// Keeps `in_flight` records of `bytes` bytes in flight for `seconds`, with one connection to each server in
/// `lanes`.
pub fn measure(
    cluster: &Cluster,
    lanes: &[usize],
    (in_flight, bytes): (usize, usize),
    seconds: f64,
) -> anyhow::Result<Phase> {
    let clients = lanes.iter().map(|&id| cluster.client(id)).collect::<anyhow::Result<Vec<Client>>>()?;
    let until = Until::Elapsed(Duration::from_secs_f64(seconds));
    let flow = Flow { in_flight, bytes, warm_up: WARM_UP, until };
    let (mut before, mut after) = (None, None);
    let outcome =
        load::run(clients, &flow, &mut || before = cluster.usage(), &mut || after = cluster.usage())
            .map_err(|error| cluster.explain(error))?;
    let Outcome { acknowledged, elapsed, latencies_ms, generator_cpu } = outcome;
    Ok(Phase {
        records_per_s: as_f64(acknowledged) / elapsed.as_secs_f64(),
        latencies_ms,
        servers_cpu_us: Usage::cpu_between(before, after).map(|ns| as_f64(ns) / 1e3 / as_f64(acknowledged)),
        load_percent: generator_cpu.as_secs_f64() / elapsed.as_secs_f64() * 100.0,
    })
}

impl Phase {
    /// Adds the servers' CPU time per record to `figures`, under a label that starts with `name`.
    pub fn add_cost(&self, figures: &mut Figures, name: &str) {
        if let Some(us) = self.servers_cpu_us {
            figures.add(format!("{name}: servers' CPU us a record"), 1, us);
        }
    }

    /// Adds all results to `figures`, under labels that start with `name`.
    pub(in crate::bench) fn add_all(&self, figures: &mut Figures, name: &str) {
        figures.add(format!("{name}: records/s"), 0, self.records_per_s);
        figures.add(format!("{name}: p50 ms"), 3, percentile(&self.latencies_ms, 50.0));
        figures.add(format!("{name}: p99 ms"), 3, percentile(&self.latencies_ms, 99.0));
        self.add_cost(figures, name);
        figures.add(format!("{name}: load, % of a core"), 0, self.load_percent);
    }
}
