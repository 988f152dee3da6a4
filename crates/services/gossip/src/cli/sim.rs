//! `ovid sim gossip-daemon --experiment`: measures failure detection and its cost in clusters of thousands of
//! members.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use ovid_testbed::cli::sim::SimArgs;
use ovid_testbed::cli::sim::experiments::Suite;
use ovid_testbed::cli::sim::units::{self, ALL, Done, jobs, seeds};
use serde_json::json;

use crate::sim::experiments::{self, Experiment, Setup};

pub const SUITE: Suite = Suite {
    scenario: "gossip-daemon",
    names: || experiments::ALL.iter().map(|experiment| experiment.name).collect(),
    run,
};

/// Runs the experiment `name`, or all of them.
fn run(name: &str, args: &SimArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let given = &args.experiments;
    if let Some(option) = args.scenario_only_option().or_else(|| given.overlay_only_option(args)) {
        bail!(
            "{option} does not apply to experiments of {}; they accept --members, --seed, --seeds and \
             --latency-us",
            args.scenario
        );
    }
    let setup = Setup {
        members: usize::try_from(given.members.unwrap_or(1_000)).context("--members")?,
        seed: args.seed,
        seeds: given.seeds.unwrap_or(5),
        latency: Duration::from_micros(given.latency_us.unwrap_or(500)),
    };
    let chosen = experiments::ALL.iter().filter(|experiment| [experiment.name, ALL].contains(&name));
    for experiment in chosen {
        show(experiment, &setup, args, out)?;
    }
    Ok(())
}

fn show(experiment: &Experiment, setup: &Setup, args: &SimArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let all = experiment.units(setup);
    let (samples, elapsed) =
        units::run(experiment.name, &all, jobs(args), |unit| experiment.run(setup, unit));
    let done = Done { report: experiment.report(setup, &samples), samples, elapsed };
    let latency_us = setup.latency.as_micros();
    let fields = json!({"members": setup.members, "seeds": setup.seeds, "latency_us": latency_us});
    let model =
        format!("{} members, {}, latency {latency_us} µs.", setup.members, seeds(setup.seed, setup.seeds));
    done.print(experiment.name, args, fields, &model, "", out)
}
