//! `ovid sim` with the built-in scenarios and experiments.

use std::process::ExitCode;

use clap::builder::PossibleValuesParser;
use clap::{Arg, Args};
use ovid_agent::text::print_note;
use ovid_sim::Scenario;
use ovid_testbed::cli::sim::experiments::{Suite, names};
use ovid_testbed::cli::sim::{self, overlay};

use crate::scenarios::scenarios;
use crate::simulated;

#[derive(Debug, Args)]
#[group(id = "built-in")]
#[command(mut_arg("experiment", |arg| arg.value_parser(PossibleValuesParser::new(names(&SUITES)))))]
#[command(mut_args(hide_tuning))]
pub(super) struct SimArgs {
    #[command(flatten)]
    args: sim::SimArgs,
}

/// Runs the scenario that `args` names, which is either built in or one of the extra scenarios in `more`.
pub(super) fn run(args: &SimArgs, more: Vec<Box<dyn Scenario>>) -> anyhow::Result<ExitCode> {
    if args.args.scenario == "gossip" {
        print_note(
            "note: `gossip` is a demo of replicated counters; `ovid sim gossip-daemon` tests the daemon",
        );
    }
    let known = scenarios().into_iter().chain(simulated::scenarios()).chain(more).collect();
    sim::run(&args.args, known, &SUITES)
}

/// Keeps `-h` short by hiding the options of experiments and overlays; `--help` still shows them. These are
/// all the options under a help heading, except those of `--explore` and `--serve`.
fn hide_tuning(arg: Arg) -> Arg {
    let is_mode = ["explore", "depth", "serve"].contains(&arg.get_id().as_str());
    let is_tuning = arg.get_help_heading().is_some() && !is_mode;
    arg.hide_short_help(is_tuning)
}

const SUITES: [Suite; 3] = [overlay::SUITE, ovid_gossip::cli::sim::SUITE, ovid_herd::cli::sim::SUITE];
