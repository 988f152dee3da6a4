//! The command-line options shared by the experiments of all scenarios.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text;
use ovid_overlay::sim::OverlayScenario;
use ovid_server::cli::overlay::OverlayOptions;
use ovid_sim::Scenario;

use super::SimArgs;
use super::overlay::Measure;
use super::units::ALL;

#[derive(Debug, Args)]
#[command(next_help_heading = "Experiments of the scenarios overlay, gossip-daemon and dht")]
pub struct ExperimentArgs {
    /// Instead of the scenario, run one of its large-scale experiments, or `all` of them. The overlay's
    /// experiments reproduce published results
    #[arg(long, value_name = "NAME")]
    pub(super) experiment: Option<String>,
    /// The number of members in a gossip cluster [default: 1000]
    #[arg(long, value_name = "COUNT", requires = "experiment", value_parser = clap::value_parser!(u32).range(3..=100_000))]
    pub members: Option<u32>,
    /// The number of nodes in an overlay [default: 10000] or in a DHT [default: 1000]
    #[arg(long, value_name = "COUNT", requires = "experiment", value_parser = clap::value_parser!(u32).range(2..))]
    pub nodes: Option<u32>,
    /// The number of seeds per experiment, starting at --seed [default: 5, for dht 1]
    #[arg(long, value_name = "COUNT", requires = "experiment", value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: Option<u64>,
    /// The number of broadcasts after a failure [default: 1000]
    #[arg(long, value_name = "COUNT", requires = "experiment", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) broadcasts: Option<u32>,
    /// The latency of every message and connection setup, in microseconds [default: 100; in a gossip cluster,
    /// 500 on average]
    #[arg(long, value_name = "MICROSECONDS", requires = "experiment", value_parser = clap::value_parser!(u64).range(1..))]
    pub latency_us: Option<u64>,
    /// Write plots to this folder, or to the current folder if no value is given
    #[arg(long, value_name = "FOLDER", num_args = 0..=1, default_missing_value = ".", requires = "experiment")]
    pub(super) svg: Option<PathBuf>,
    /// Run one measurement of the experiment `cost` in this process
    #[arg(long, hide = true, requires = "experiment")]
    pub(super) measure: Option<Measure>,
    #[command(flatten)]
    pub(super) options: OverlayOptions,
}

impl ExperimentArgs {
    /// The value of `--optimise-period-ms`, or `None` if any other overlay option was given.
    pub(super) fn only_optimise_period(&self) -> Option<Duration> {
        self.options.only_optimise_period()
    }

    /// Returns an option that was given but applies only to the overlay's experiments.
    pub fn overlay_only_option(&self, args: &SimArgs) -> Option<&'static str> {
        let given = [
            ("--nodes", self.nodes.is_some() && args.scenario != "dht"),
            ("--broadcasts", self.broadcasts.is_some()),
            ("--svg", self.svg.is_some()),
            ("--measure", self.measure.is_some()),
            ("--failure-model", args.failure_model.is_some()),
            ("an overlay option", self.only_optimise_period() != Some(Duration::ZERO)),
        ];
        given.into_iter().find_map(|(option, given)| given.then_some(option))
    }
}

/// The experiments of one scenario.
#[derive(Debug)]
pub struct Suite {
    pub scenario: &'static str,
    pub names: fn() -> Vec<&'static str>,
    /// Runs the experiment with this name, or all of them.
    pub run: fn(&str, &SimArgs, &mut dyn Write) -> anyhow::Result<()>,
}

/// The values that `--experiment` accepts: the experiments of the first suite, then the others in
/// alphabetical order, then `all`.
pub fn names(suites: &[Suite]) -> Vec<&'static str> {
    let mut lists = suites.iter().map(|suite| (suite.names)());
    let first = lists.next().unwrap_or_default();
    let others: SortedSet<&str> = lists.flatten().filter(|name| !first.contains(name)).collect();
    first.into_iter().chain(others).chain([ALL]).collect()
}

/// Returns the scenarios in `known`. If `--optimise-period-ms` was given, prepends an overlay scenario with
/// that period, which shadows the default overlay scenario.
pub(super) fn known(
    args: &SimArgs,
    mut known: Vec<Box<dyn Scenario>>,
) -> anyhow::Result<Vec<Box<dyn Scenario>>> {
    let optimise_period = args.experiments.only_optimise_period();
    let optimise_period = optimise_period.filter(|period| period.is_zero() || args.scenario == "overlay");
    let optimise_period = optimise_period.context(
        "overlay options need --experiment; only --optimise-period-ms also works with the overlay scenario",
    )?;
    if !optimise_period.is_zero() {
        known.insert(0, Box::new(OverlayScenario { optimise_period }));
    }
    Ok(known)
}

/// Runs the experiment that `args` names. Returns `None` if it names none.
pub(super) fn run_if_asked(suites: &[Suite], args: &SimArgs) -> Option<anyhow::Result<()>> {
    Some(run(suites, args.experiments.experiment.as_ref()?, args, &mut text::stdout()))
}

fn run(suites: &[Suite], name: &str, args: &SimArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let Some(suite) = suites.iter().find(|suite| suite.scenario == args.scenario) else {
        let scenarios: Vec<&str> = suites.iter().map(|suite| suite.scenario).collect();
        bail!("--experiment is for the scenarios {}, not for {}", scenarios.join(", "), args.scenario);
    };
    let known = (suite.names)();
    ensure!(
        name == ALL || known.contains(&name),
        "{} has no experiment {name}; it has {}",
        args.scenario,
        known.join(", ")
    );
    (suite.run)(name, args, out)
}
