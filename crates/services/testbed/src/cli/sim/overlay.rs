//! `ovid sim overlay --experiment`: runs the experiments of the `HyParView` and Plumtree papers in parallel,
//! and writes their tables and plots.

mod cost;

use std::fmt::Write as _;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ovid_overlay::sim::experiments::{self, Experiment, Setup};
use ovid_sim::FailureModel;
use serde_json::json;

pub(super) use self::cost::Measure;
use super::SimArgs;
use super::experiments::Suite;
use super::units::{ALL, Done, jobs, measure_experiment, seeds};

/// The name of the experiment that measures the simulator's own run time and memory.
const COST: &str = "cost";

pub const SUITE: Suite = Suite {
    scenario: "overlay",
    names: || experiments::all().map(Experiment::name).into_iter().chain([COST]).collect(),
    run,
};

/// Runs the experiment `name`, or all of them.
fn run(name: &str, args: &SimArgs, mut out: &mut dyn Write) -> anyhow::Result<()> {
    ensure!(args.experiments.members.is_none(), "--members is for gossip-daemon; for overlay, use --nodes");
    if let Some(option) = args.scenario_only_option() {
        bail!("{option} is for scenarios; for an experiment, use --nodes, --seeds and --broadcasts");
    }
    let setup = setup(args)?;
    let jobs = jobs(args);
    if let Some(measure) = args.experiments.measure {
        return measure.run(&without_keep_alive(args, &setup), &mut out);
    }
    if let Some(folder) = &args.experiments.svg {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("cannot create the folder for plots {}", folder.display()))?;
    }
    for experiment in experiments::all() {
        if [experiment.name(), ALL].contains(&name) {
            let setup = for_experiment(experiment, args, &setup);
            show(experiment.name(), args, &setup, &measure_experiment(experiment, &setup, jobs), out)?;
        }
    }
    if [COST, ALL].contains(&name) {
        let setup = without_keep_alive(args, &setup);
        show(COST, args, &setup, &cost::measure_all(&setup)?, out)?;
    }
    Ok(())
}

fn setup(args: &SimArgs) -> anyhow::Result<Setup> {
    let given = &args.experiments;
    let mut options = given.options.options()?;
    // Early shuffles (extra shuffles just after a node starts) are not in the papers, so they are off by
    // default in experiments.
    if !given.options.has_early_shuffles() {
        options.early_shuffles = 0;
    }
    Ok(Setup {
        nodes: given.nodes.unwrap_or(10_000),
        seed: args.seed,
        seeds: given.seeds.unwrap_or(5),
        failure_model: args.failure_model.map_or(FailureModel::Rst, FailureModel::from),
        options,
        broadcasts: given.broadcasts.unwrap_or(1_000),
        latency: Duration::from_micros(given.latency_us.unwrap_or(100)),
    })
}

/// Returns `setup` with keep-alives disabled, unless an option or the experiment needs them. In the
/// simulation, neighbours learn of every crash through a connection reset, so keep-alives would only cost
/// time.
fn for_experiment(experiment: &dyn Experiment, args: &SimArgs, setup: &Setup) -> Setup {
    if experiment.needs_keep_alive() { setup.clone() } else { without_keep_alive(args, setup) }
}

fn without_keep_alive(args: &SimArgs, setup: &Setup) -> Setup {
    let mut setup = setup.clone();
    if !args.experiments.options.has_keep_alive() {
        setup.options.keep_alive = Duration::ZERO;
    }
    setup
}

/// Prints the result of an experiment and writes its plots.
fn show(name: &str, args: &SimArgs, setup: &Setup, done: &Done, out: &mut dyn Write) -> anyhow::Result<()> {
    let (mut plots, mut footer) = (Vec::new(), "\n".to_owned());
    if let Some(folder) = &args.experiments.svg {
        for plot in &done.report.plots {
            let path = folder.join(format!("{}.svg", plot.name));
            std::fs::write(&path, plot.svg())
                .with_context(|| format!("cannot write the plot {}", path.display()))?;
            writeln!(footer, "plot: {}\n", path.display())?;
            plots.push(path);
        }
    }
    let model = model(setup);
    let fields = json!({
        "nodes": setup.nodes, "seeds": setup.seeds, "failure_model": setup.failure_model.name(),
        "model": model, "plots": plots,
    });
    done.print(name, args, fields, &model, &footer, out)
}

/// Describes all parameters on which the results depend.
fn model(setup: &Setup) -> String {
    let Setup { options, .. } = setup;
    let failures = match setup.failure_model {
        FailureModel::Rst => "rst (every live neighbour learns of a crash immediately, as with a TCP reset)",
        FailureModel::Send => "send (a neighbour learns of a crash when it next sends to the dead node)",
    };
    let seeds = seeds(setup.seed, setup.seeds);
    let keep_alive = match options.keep_alive {
        Duration::ZERO => "off".to_owned(),
        period => format!("{} ms", period.as_millis()),
    };
    let early = match options.early_shuffles {
        0 => String::new(),
        count => format!("{count} early shuffles, "),
    };
    format!(
        "{} nodes, {seeds}; failure model {failures}; link latency {} µs; active view {}, passive view {}, \
         ARWL {}, PRWL {}, ka {}, kp {}, one shuffle cycle per {} ms, {early}keep-alive {keep_alive}, {} \
         fallback addresses per node.",
        setup.nodes,
        setup.latency.as_micros(),
        options.active_size,
        options.passive_size,
        options.arwl,
        options.prwl,
        options.k_active,
        options.k_passive,
        options.shuffle_period.as_millis(),
        options.memory_size,
    )
}
