//! Black-box benchmarks of running grids: the load generator, the baselines and the result tables.
//!
//! The benchmarks rely only on the interface that the chat room lab specifies, in which a test driver, the
//! *master*, sends commands to each server's master port. Our servers, the two baselines (the [`bare`] and
//! the [`naive`] grid) and any other implementation are therefore measured in the same way. The runs of
//! different systems are interleaved, because on a shared machine only the ratio between two systems' results
//! is meaningful. Each server is started in its own process group, and every group is killed on every exit
//! path.
//!
//! This module never uses the server's internals: it measures what users see.

#![expect(clippy::disallowed_methods, reason = "measurements need a clock and sleeps")]

mod bare;
pub(crate) mod baseline;
pub mod boxes;
pub(crate) mod broadcast;
pub(crate) mod detect;
mod feed;
pub mod figures;
pub(crate) mod fleet;
pub mod groups;
pub(crate) mod idle;
pub(crate) mod latency;
pub mod log;
mod machine;
pub mod master;
mod naive;
pub mod namespace;
mod nats;
pub(crate) mod node;
mod observer;
pub(crate) mod overlay;
pub mod report;
mod sample;
pub(crate) mod startup;
pub mod stats;
pub mod system;
pub mod usage;
pub mod verify;

use std::time::{Duration, Instant};

use system::{Ports, System};

/// The options are invalid. Nothing has been started.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BadOption(String);

/// Fails with a [`BadOption`] unless `is_met` is true.
pub fn require(is_met: bool, message: impl Into<String>) -> anyhow::Result<()> {
    if is_met { Ok(()) } else { Err(BadOption(message.into()).into()) }
}

/// Polls `holds` every `interval` until it is true. Fails after `timeout` with an error that names `what`.
pub fn wait_for(
    what: &str,
    timeout: Duration,
    interval: Duration,
    mut holds: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !holds()? {
        anyhow::ensure!(begun.elapsed() <= timeout, "timed out after {timeout:?} waiting for {what}");
        std::thread::sleep(interval);
    }
    Ok(())
}

/// The options that all benchmarks share.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The systems to measure side by side. Each ratio compares the first system to another.
    pub systems: Vec<System>,
    /// The grid sizes to measure.
    pub servers: Vec<usize>,
    /// How many times everything is measured. The systems are interleaved within each repeat.
    pub repeats: usize,
    /// The ports of the servers.
    pub ports: Ports,
}

impl Setup {
    /// The systems, in the order in which they run in the given repeat. The order rotates, so that no system
    /// always runs first.
    fn turn(&self, repeat: usize) -> impl Iterator<Item = (usize, &System)> {
        let count = self.systems.len();
        (0..count).map(move |place| (place + repeat) % count).map(|index| (index, &self.systems[index]))
    }

    /// Formats a table cell with the ratios of the first system's samples to those of system `index`. Samples
    /// are paired by repeat: the two samples of a pair were taken seconds apart, so other load on the machine
    /// affected them alike.
    fn ratio_cell(&self, index: usize, samples: &[Vec<f64>]) -> String {
        if index == 0 {
            return if self.systems.len() == 1 { "-".to_owned() } else { "1".to_owned() };
        }
        let pairs = samples[0].iter().zip(&samples[index]);
        let ratios: Vec<f64> = pairs.map(|(first, other)| first / other).collect();
        report::spread(&ratios, if stats::median(&ratios) < 0.1 { 4 } else { 2 })
    }
}
