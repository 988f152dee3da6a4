//! Fault injection into real servers: the boxes of a replicated key-value store are killed, frozen and disconnected while clients use it, and the
//! results that the clients observed are checked.
//!
//! Processes, disks, sockets, signals and the links between network namespaces are real. A run can therefore not be repeated exactly: the schedule of
//! [`faults`] comes from a seed, but its effects depend on timing. These runs find bugs in the parts that the simulated world replaces, mainly files and
//! sockets.
//!
//! **What is checked.** Each client sends one operation at a time and waits for its result, which can be "unknown". The history of each key has to be
//! linearizable. At the end, when all servers are healthy again, every key is read once more. These reads have to succeed, which shows that no
//! acknowledged write is lost.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub mod chat;
pub mod clients;
pub mod engine;
pub mod faults;
pub mod gossip;
pub mod grid;
mod growth;
pub mod herd;
pub mod members;
pub mod network;
pub mod recorder;
pub mod servers;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;

use self::clients::Clients;
use self::engine::Engine;
use self::faults::{FaultKind, FaultSchedule};
use self::grid::Grid;
use self::growth::Growth;
use self::recorder::{Findings, Recorder};

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of servers, for a chat in each cluster.
    pub servers: usize,
    pub clients: usize,
    /// How long faults are injected.
    pub duration: Duration,
    /// The seed of the faults and of the clients' commands.
    pub seed: u64,
    /// The kinds of faults to inject.
    pub kinds: Vec<FaultKind>,
    /// The maximum number of operations per client and second, for a chat the average.
    pub rate: u32,
    /// The folder for configuration, logs and data.
    pub folder: PathBuf,
    /// The link port of the first server.
    pub base_port: u16,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How long clients were active, with the time after the last fault.
    pub elapsed: Duration,
    /// What is wrong with the results that the clients observed.
    pub findings: Findings,
}

/// A callback for the progress of a run: the time since its start, and what happens.
pub type Progress<'a> = dyn Fn(Duration, &str) + Sync + 'a;

/// Runs a store under faults. An error means that the run has no result.
pub fn run(options: &Options, progress: &Progress<'_>) -> anyhow::Result<Report> {
    run_on(&mut Engine::default(), options, progress)
}

/// As [`run`], with the log on this engine.
pub fn run_on(engine: &mut Engine, options: &Options, progress: &Progress<'_>) -> anyhow::Result<Report> {
    let grid = Grid::new(options)?;
    if let Some(nats) = engine.start(options)? {
        nats.take_logs(&grid.configuration_path(), "kvs")?;
    }
    attack(grid, engine, None, options, progress)
}

/// As [`run`], with a store that grows from one shard to `shards` meanwhile, and whose replicas move between the servers.
pub fn run_sharded(options: &Options, shards: u32, progress: &Progress<'_>) -> anyhow::Result<Report> {
    let grid = Grid::new(options)?;
    let growth = grid.growth(options.clients, shards)?;
    attack(grid, &mut Engine::default(), Some(growth), options, progress)
}

fn attack(
    mut grid: Grid,
    engine: &mut Engine,
    growth: Option<Growth>,
    options: &Options,
    progress: &Progress<'_>,
) -> anyhow::Result<Report> {
    grid.start_all()?;
    let begun = Instant::now();
    let (recorder, events) = Recorder::open()?;
    let clients = Clients::start(&grid, options, &events)?;
    drop(events);
    let mut faults = FaultSchedule::new(options.seed, options.servers, &options.kinds);
    let ending = AtomicBool::new(false);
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
    progress(options.duration, "all servers run again; reading every key once more");
    let clients_result = clients.finish();
    let elapsed = begun.elapsed();
    let findings = recorder.close()?;
    clients_result.map_err(|error| grid.explain(error)).context("a client")?;
    Ok(Report { faults, elapsed, findings })
}
