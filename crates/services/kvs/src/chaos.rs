//! Injects faults into the boxes (server processes) of a replicated key-value store while clients use it.
//!
//! **Checks.** Each client sends one operation at a time and waits for its result, which may be "unknown".
//! The history of every key must be linearizable. Once all servers are healthy again, every key is read one
//! last time. These reads are required to succeed, because they reveal whether an acknowledged write was
//! lost.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

mod clients;
pub(crate) mod grid;
mod growth;
mod recorder;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use ovid_testbed::chaos::engine::Engine;
use ovid_testbed::chaos::faults::{FaultKind, FaultSchedule};
use ovid_testbed::chaos::status_watch::StatusWatch;
use ovid_testbed::chaos::{Options, Progress};

use crate::chaos::clients::Clients;
use crate::chaos::grid::Grid;
use crate::chaos::growth::Growth;
use crate::chaos::recorder::{Findings, Recorder};

/// The result of a run.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How long the clients ran, including the time after the last fault.
    pub elapsed: Duration,
    /// The result of checking the history that the clients observed.
    pub findings: Findings,
}

/// Runs a store under fault injection. The replicated log comes from `engine` (Raft or NATS JetStream). An
/// error means that the run was inconclusive.
pub(crate) fn run_on(
    engine: &mut Engine,
    options: &Options,
    progress: &Progress<'_>,
) -> anyhow::Result<Report> {
    let grid = Grid::new(options)?;
    if let Some(nats) = engine.start(options)? {
        nats.host_logs(&grid.configuration_path(), "kvs")?;
    }
    run_with_faults(grid, engine, None, options, progress)
}

/// Like [`run_on`], but the store grows from one shard to `shards` during the run, and its replicas move
/// between servers.
pub(crate) fn run_sharded_on(
    engine: &mut Engine,
    options: &Options,
    shards: u32,
    progress: &Progress<'_>,
) -> anyhow::Result<Report> {
    let grid = Grid::new(options)?;
    let growth = grid.growth(options.clients, shards)?;
    run_with_faults(grid, engine, Some(growth), options, progress)
}

fn run_with_faults(
    mut grid: Grid,
    engine: &mut Engine,
    growth: Option<Growth>,
    options: &Options,
    progress: &Progress<'_>,
) -> anyhow::Result<Report> {
    let padding_bytes = if engine.mount_disks(grid.servers(), options)? { PADDING_BYTES } else { 0 };
    grid.start_all()?;
    let begun = Instant::now();
    let (recorder, events) = Recorder::open()?;
    let refusals = Arc::default();
    let clients = Clients::start(&grid, options, events, &grid.ports(), padding_bytes, &refusals)?;
    let mut faults = FaultSchedule::new(options.seed, options.servers, &options.kinds);
    let (ending, watch) = (AtomicBool::new(false), StatusWatch::start(grid.servers()));
    let faults = std::thread::scope(|scope| {
        let operator = growth.map(|growth| scope.spawn(|| growth.run(options, &ending)));
        let faults = engine.inject_faults_during(options, progress, || {
            grid.servers().inject_faults(&mut faults, options.duration, &ending, progress)
        })?;
        ending.store(true, Ordering::Relaxed);
        operator
            .map_or(Ok(()), |operator| operator.join().expect("reloading does not panic"))
            .map(|()| faults)
    })?;
    let false_reports = watch.finish();
    progress(options.duration, "all servers are running again; reading every key once more");
    let clients_result = clients.finish();
    let elapsed = begun.elapsed();
    let mut findings = recorder.close()?;
    findings.violations.append(&mut refusals.lock().unwrap_or_else(PoisonError::into_inner).violations);
    findings.violations.extend(false_reports);
    clients_result.map_err(|error| grid.explain(error)).context("a client failed")?;
    Ok(Report { faults, elapsed, findings })
}

/// In a run with full-disk faults, each value is padded by this many bytes, so that the logs constantly need
/// new disk space.
const PADDING_BYTES: usize = 7000;
