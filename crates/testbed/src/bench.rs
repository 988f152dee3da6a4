//! Measures grids from outside: the load generator, the baselines and the tables.
//!
//! Every bench uses the lab's contract alone: it starts processes in process groups of their own, speaks to their
//! master ports, and ends every group on every exit path. So our servers, the two baselines (the [`bare`] and the
//! [`naive`] grid) and any other implementation are measured in the same way, in turns within one run. On a shared
//! machine only the ratio of two such figures is meaningful.
//!
//! This module knows nothing of the server's internals and never uses its modules: it measures what users see.

#![expect(clippy::disallowed_methods, reason = "measurements need a clock and sleeps")]

pub mod bare;
pub mod baseline;
pub mod boxes;
pub mod broadcast;
pub mod detect;
pub mod feed;
pub mod figures;
pub mod fleet;
pub mod groups;
pub mod idle;
pub mod latency;
pub mod log;
pub mod machine;
pub mod master;
pub mod naive;
pub mod namespace;
pub mod nats;
pub mod node;
pub mod observer;
pub mod overlay;
pub mod report;
pub mod sample;
pub mod startup;
pub mod stats;
pub mod system;
pub mod usage;
pub mod verify;

use std::time::{Duration, Instant};

use system::{Ports, System};

/// The options do not allow a measurement. Nothing has been started.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadOption(String);

/// Returns an error about the options unless the condition holds.
pub fn require(is_met: bool, message: impl Into<String>) -> anyhow::Result<()> {
    if is_met { Ok(()) } else { Err(BadOption(message.into()).into()) }
}

/// Polls `holds` with a `pause` in between. Fails if it is still false after `limit`; the error names `what`.
pub fn wait_for(
    what: &str,
    limit: Duration,
    pause: Duration,
    mut holds: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !holds()? {
        anyhow::ensure!(begun.elapsed() <= limit, "waited for {what} for {limit:?}");
        std::thread::sleep(pause);
    }
    Ok(())
}

/// The options that all benches share.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The systems to measure side by side; ratios are the first one's to each other one's.
    pub systems: Vec<System>,
    /// How many servers each measured grid has.
    pub servers: Vec<usize>,
    /// How often everything is measured; the systems take turns within one repeat.
    pub repeats: usize,
    /// The ports of the servers.
    pub ports: Ports,
}

impl Setup {
    /// The systems in the order of one repeat. Each repeat begins with another one, so that none is always first.
    fn turn(&self, repeat: usize) -> impl Iterator<Item = (usize, &System)> {
        let count = self.systems.len();
        (0..count).map(move |place| (place + repeat) % count).map(|index| (index, &self.systems[index]))
    }

    /// A table's cell: the ratios of the first system's samples to another's, pair by pair within one repeat. Both
    /// samples of a pair were taken within seconds, so other load on the machine affected both.
    fn ratio_cell(&self, index: usize, samples: &[Vec<f64>]) -> String {
        if index == 0 {
            return if self.systems.len() == 1 { "-".to_owned() } else { "1".to_owned() };
        }
        let pairs = samples[0].iter().zip(&samples[index]);
        let ratios: Vec<f64> = pairs.map(|(first, other)| first / other).collect();
        report::spread(&ratios, if stats::median(&ratios) < 0.1 { 4 } else { 2 })
    }
}
