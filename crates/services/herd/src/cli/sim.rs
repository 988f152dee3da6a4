//! `ovid sim dht --experiment`: measures the distributed hash table with thousands of nodes.

use std::io::Write;
use std::time::Duration;

use anyhow::{bail, ensure};
use ovid_overlay::Options;
use ovid_overlay::sim::experiments::{Experiment, Setup};
use ovid_sim::FailureModel;
use ovid_testbed::cli::sim::SimArgs;
use ovid_testbed::cli::sim::experiments::Suite;
use ovid_testbed::cli::sim::units::{ALL, jobs, measure_experiment, seeds};
use serde_json::json;

use crate::dht::sim::experiments;

pub const SUITE: Suite =
    Suite { scenario: "dht", names: || experiments::all().map(Experiment::name).into(), run };

/// Runs the experiment `name`, or all of them.
fn run(name: &str, args: &SimArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    if let Some(option) = args.scenario_only_option().or_else(|| args.experiments.overlay_only_option(args)) {
        bail!(
            "{option} does not apply; the dht experiments accept --nodes, --seed, --seeds, --jobs and --json"
        );
    }
    let setup = Setup {
        nodes: args.experiments.nodes.unwrap_or(1_000),
        seed: args.seed,
        seeds: args.experiments.seeds.unwrap_or(1),
        failure_model: FailureModel::Send,
        options: Options::default(),
        broadcasts: 0,
        latency: Duration::ZERO,
    };
    ensure!(u16::try_from(setup.nodes).is_ok(), "--nodes: at most {} in this simulation", u16::MAX);
    for experiment in
        experiments::all().into_iter().filter(|experiment| [experiment.name(), ALL].contains(&name))
    {
        let done = measure_experiment(experiment, &setup, jobs(args));
        let fields = json!({"nodes": setup.nodes, "seeds": setup.seeds});
        let model = format!("{} nodes, {}.", setup.nodes, seeds(setup.seed, setup.seeds));
        done.print(experiment.name(), args, fields, &model, "\n", out)?;
    }
    Ok(())
}
