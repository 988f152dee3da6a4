//! `ovid sim` with the built-in scenarios and experiments.

use std::process::ExitCode;

use clap::Args;
use clap::builder::PossibleValuesParser;
use ovid_sim::Scenario;
use ovid_testbed::cli::sim::experiments::{Suite, names};
use ovid_testbed::cli::sim::{self, overlay};

use crate::scenarios::scenarios;
use crate::simulated;

#[derive(Debug, Args)]
#[group(id = "built-in")]
#[command(mut_arg("experiment", |arg| arg.value_parser(PossibleValuesParser::new(names(&SUITES)))))]
pub(super) struct SimArgs {
    #[command(flatten)]
    args: sim::SimArgs,
}

/// Runs a built-in scenario or one of `more`.
pub(super) fn run(args: &SimArgs, more: Vec<Box<dyn Scenario>>) -> anyhow::Result<ExitCode> {
    let known = scenarios().into_iter().chain(simulated::scenarios()).chain(more).collect();
    sim::run(&args.args, known, &SUITES)
}

const SUITES: [Suite; 3] = [overlay::SUITE, ovid_gossip::cli::sim::SUITE, ovid_herd::cli::sim::SUITE];
