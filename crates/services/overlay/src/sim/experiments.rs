//! Reproduces the experiments of the `HyParView` and Plumtree papers with the same code that real servers
//! run. The reports show the published results next to ours.
//!
//! An [`Experiment`] consists of independent [`Unit`]s, which can run in any order and in parallel. Each unit
//! produces [`Sample`]s, and the samples of all units are combined into a [`Report`]. This module reads no
//! clock and starts no threads. That is left to the command-line tool, which also measures resource usage.

mod churn;
mod graph;
mod healing;
mod network;
mod paper;
mod partition;
mod plumtree;
mod reference_model;
mod reliability;
mod report;
mod samples;
mod shape;

use std::time::Duration;

use ovid_sim::FailureModel;
pub use ovid_trace::plot::{Axis, Plot, Series};

use self::graph::Graph;
use self::network::Network;
pub use self::reference_model::ReferenceModel;
pub use self::report::{Goal, Report, Table};
pub use self::samples::{Sample, Samples, float, shown, thousands};
use crate::{NoLayer, Options};

/// The parameters of an experiment.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of nodes.
    #[doc(hidden)]
    pub nodes: u32,
    /// The first seed.
    #[doc(hidden)]
    pub seed: u64,
    /// The number of seeds.
    #[doc(hidden)]
    pub seeds: u64,
    /// How a neighbour's failure is detected.
    #[doc(hidden)]
    pub failure_model: FailureModel,
    /// The overlay's options.
    #[doc(hidden)]
    pub options: Options,
    /// The number of broadcasts to measure after a failure.
    #[doc(hidden)]
    pub broadcasts: u32,
    /// The latency of every message and connection attempt. It corresponds to one time unit in the papers'
    /// simulator.
    #[doc(hidden)]
    pub latency: Duration,
}

/// One independent run of an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unit {
    /// The seed for all random choices in the run.
    pub seed: u64,
    /// The value of the parameter under study: a failure percentage or the index of a variant.
    pub level: u64,
}

/// An experiment from the `HyParView` or Plumtree paper.
pub trait Experiment: Sync {
    /// The experiment's name on the command line.
    fn name(&self) -> &'static str;

    /// Whether the experiment needs keep-alives.
    fn needs_keep_alive(&self) -> bool {
        false
    }

    /// The parameter values to compare. By default there is only one.
    fn levels(&self) -> Vec<u64> {
        vec![0]
    }

    /// One unit per level and seed, grouped by level.
    fn units(&self, setup: &Setup) -> Vec<Unit> {
        let seeds = |level: u64| {
            (0..setup.seeds).map(move |number| Unit { seed: setup.seed.wrapping_add(number), level })
        };
        self.levels().into_iter().flat_map(seeds).collect()
    }

    /// Runs a unit.
    fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample>;

    /// Summarises the samples of all units.
    fn report(&self, setup: &Setup, samples: &Samples) -> Report;
}

/// All experiments, in the order of the papers.
pub fn all() -> [&'static dyn Experiment; 7] {
    [
        &reliability::Reliability,
        &healing::Healing,
        &shape::Degree,
        &shape::Paths,
        &plumtree::Trees,
        &churn::Churn,
        &partition::Partition,
    ]
}

/// A benchmark workload: builds an overlay without a broadcast layer, and runs it for `cycles` shuffle
/// periods. Returns the number of messages sent while the nodes joined, and the total number of messages.
pub fn built(setup: &Setup, seed: u64, cycles: u32) -> (u64, u64) {
    let mut network = Network::joined(setup, seed, |_, _| NoLayer);
    let joining = network.world.figures().messages;
    network.cycles(cycles);
    (joining, network.world.figures().messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn setup(nodes: u32) -> Setup {
        Setup {
            nodes,
            seed: 1,
            seeds: 2,
            failure_model: FailureModel::Rst,
            options: Options { early_shuffles: 0, keep_alive: Duration::ZERO, ..Options::default() },
            broadcasts: 10,
            latency: Duration::from_micros(100),
        }
    }

    #[test]
    fn each_level_is_run_with_each_seed() {
        let units = reliability::Reliability.units(&setup(10));
        let units: Vec<(u64, u64)> = units.iter().map(|unit| (unit.level, unit.seed)).collect();
        assert_eq!(units[..4], [(10, 1), (10, 2), (20, 1), (20, 2)]);
        assert_eq!(units.len(), 2 * reliability::Reliability.levels().len());
    }

    #[test]
    fn experiment_names_are_unique() {
        let mut names: Vec<&str> = all().iter().map(|experiment| experiment.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all().len());
    }
}
