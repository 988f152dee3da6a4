//! `ovid sim`: deterministic simulation testing. Runs a scenario, checks for violations, and shrinks a
//! failing run.

mod batch;
#[cfg_attr(not(feature = "full"), path = "sim/experiments/absent.rs")]
pub mod experiments;
mod explore;
#[cfg(feature = "full")]
pub mod overlay;
mod report;
mod serve;
#[cfg(feature = "full")]
pub mod units;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::available_parallelism;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use ovid_agent::text;
use ovid_grid::progress;
use ovid_sim::{
    Carrier, FailureModel, Fault, Plan, PlanError, Scenario, Violation, parse_faults, run_safely, shrink,
    validate,
};
use ovid_trace::{Event, What, Writer};

use self::batch::Batch;
use self::experiments::{ExperimentArgs, Suite, known};
use self::explore::ExploreArgs;
use self::report::{Failure, Report};
use self::serve::ServeArgs;
pub use self::serve::page_plan;

/// The combined result of a batch of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// No violation was found.
    Passed,
    /// A violation was found.
    Violated,
    /// No violation was found, but not everything could be checked.
    Undecided,
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Passed => Self::SUCCESS,
            Verdict::Violated => Self::from(1),
            // Status 2 is reserved for invalid arguments.
            Verdict::Undecided => Self::from(3),
        }
    }
}

#[derive(Debug, Args)]
pub struct SimArgs {
    /// The scenario to run, or `list` to print all scenarios and their faults.
    pub scenario: String,
    /// The number of servers or agents [default: the scenario's].
    #[arg(long, value_name = "COUNT")]
    servers: Option<u32>,
    /// The seed for all random choices; with --runs, the first seed.
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    pub seed: u64,
    /// The faults to inject: names separated by commas, `none` or `all`, which leaves out `restarts`
    /// [default: all that the scenario tolerates].
    #[arg(long, value_name = "LIST")]
    faults: Option<String>,
    /// The number of steps (commands and faults) per run; afterwards all faults are healed and the service
    /// must make progress [default: the scenario's].
    #[arg(long, value_name = "COUNT")]
    steps: Option<u64>,
    /// The number of runs, with consecutive seeds.
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    runs: u64,
    /// The number of parallel runs [default: one per processor].
    #[arg(long, value_name = "COUNT")]
    jobs: Option<NonZero<usize>>,
    /// How messages are transported [default: the scenario's].
    #[arg(long, value_name = "NAME")]
    carrier: Option<CarrierName>,
    /// When neighbours detect a server's crash: immediately (rst), or at their next send (send) [default: the
    /// scenario's, for experiments rst].
    #[arg(long, value_name = "NAME")]
    failure_model: Option<FailureModelName>,
    /// Encode and decode every message.
    #[arg(long)]
    wire: bool,
    /// Write a trace of the shrunk failing run, or of a single run, to this file.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Print each report as one line of JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    explore: ExploreArgs,
    #[command(flatten)]
    serve: ServeArgs,
    #[command(flatten)]
    pub experiments: ExperimentArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CarrierName {
    Stream,
    Datagram,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum FailureModelName {
    Rst,
    Send,
}

/// Runs one of `scenarios`, or an experiment of one of `suites`.
pub fn run(args: &SimArgs, scenarios: Vec<Box<dyn Scenario>>, suites: &[Suite]) -> anyhow::Result<ExitCode> {
    if let Some(result) = experiments::run_if_asked(suites, args) {
        return result.map(|()| ExitCode::SUCCESS);
    }
    let known = known(args, scenarios)?;
    run_one_of(&program(), &known, args, &mut text::stdout()).map(ExitCode::from)
}

/// The program name to print in the commands that replay a run. It is not always `ovid`, because a program
/// that uses ovid as a library may have scenarios that `ovid` lacks.
fn program() -> String {
    let path = std::env::args_os().next().map_or_default(PathBuf::from);
    let is_ovid = path.file_stem().is_none_or(|name| name == "ovid");
    if is_ovid { "ovid".to_owned() } else { path.to_string_lossy().into_owned() }
}

/// Runs the scenario of `args` and prints the report. Replay commands start with `program`.
fn run_one_of(
    program: &str,
    scenarios: &[Box<dyn Scenario>],
    args: &SimArgs,
    out: &mut impl Write,
) -> anyhow::Result<Verdict> {
    if args.scenario == "list" {
        report::list(scenarios, args.json, out)?;
        return Ok(Verdict::Passed);
    }
    let scenario = find(scenarios, &args.scenario)?;
    if args.explore.explore {
        return explore::run(scenarios, scenario, args, out);
    }
    if let Some(at) = args.serve.serve {
        return serve::run(scenarios, scenario, args, at, out).map(|()| Verdict::Passed);
    }
    let plan = args.plan(scenario)?;
    ensure!(args.runs > 0, "--runs 0: nothing to run");
    // Create the trace file first, so that a failure to create it is reported before the runs start.
    let trace_file = args.trace.as_deref().map(create).transpose()?;
    let jobs = args.jobs.or_else(|| available_parallelism().ok()).map_or(1, NonZero::get);

    let batch = batch::run(scenario, &plan, args.runs, jobs);
    let failure = batch.failure.as_ref().map(|(seed, violation)| {
        let failing = Plan { seed: *seed, ..plan.clone() };
        shrink_failure(scenario, failing, violation)
    });
    let traced = trace_file.map(|file| write_trace(file, scenario, &plan, &batch, failure.as_ref()));
    let traced = traced.transpose().context("cannot write the trace")?;
    let report =
        Report { program, scenario, plan: &plan, runs: args.runs, batch: &batch, failure: failure.as_ref() };
    report.print(out, args.json, args.trace.as_deref().zip(traced))?;
    Ok(match (failure, batch.undecided) {
        (Some(_), _) => Verdict::Violated,
        (None, Some(_)) => Verdict::Undecided,
        (None, None) => Verdict::Passed,
    })
}

/// The scenario with this name or alias.
fn find<'a>(scenarios: &'a [Box<dyn Scenario>], name: &str) -> anyhow::Result<&'a dyn Scenario> {
    let named = |name: &str| scenarios.iter().find(|scenario| scenario.name() == name);
    // The chat's scenarios are named after its agent type, `messenger`. Accept `chat` as an alias.
    let aliased = || named(&format!("messenger{}", name.strip_prefix("chat")?));
    if let Some(scenario) = named(name).or_else(aliased) {
        return Ok(scenario.as_ref());
    }
    let known: Vec<&str> = scenarios.iter().map(|scenario| scenario.name()).collect();
    let distances =
        known.iter().map(|known| (strsim::damerau_levenshtein(&name.to_lowercase(), known), known));
    match distances.min() {
        Some((distance, nearest)) if distance <= nearest.len() / 3 => {
            bail!("unknown scenario {name:?}; did you mean {nearest}? `ovid sim list` lists all scenarios")
        }
        _ => Err(PlanError::UnknownScenario { name: name.to_owned(), known: known.join(", ") }.into()),
    }
}

impl SimArgs {
    /// Returns an option that was given but applies only to scenarios, not to experiments.
    pub fn scenario_only_option(&self) -> Option<&'static str> {
        let given = [
            ("--servers", self.servers.is_some()),
            ("--faults", self.faults.is_some()),
            ("--steps", self.steps.is_some()),
            ("--runs", self.runs != 1),
            ("--carrier", self.carrier.is_some()),
            ("--wire", self.wire),
            ("--trace", self.trace.is_some()),
        ];
        given.into_iter().find_map(|(option, given)| given.then_some(option))
    }

    /// The scenario's default plan, overridden by the given options.
    fn plan(&self, scenario: &dyn Scenario) -> Result<Plan, PlanError> {
        let default = scenario.default_plan();
        let carrier = self.carrier.map_or(default.carrier, |name| match name {
            CarrierName::Stream => Carrier::Stream,
            CarrierName::Datagram => Carrier::Datagram,
        });
        let failure_model = self.failure_model.map_or(default.failure_model, FailureModel::from);
        let possible = scenario.faults(carrier);
        let faults: BTreeSet<Fault> = match &self.faults {
            Some(list) => parse_faults(list, &possible)?,
            None if carrier == default.carrier => default.faults,
            None => possible,
        };
        let plan = Plan {
            servers: self.servers.unwrap_or(default.servers),
            seed: self.seed,
            faults,
            steps: self.steps.unwrap_or(default.steps),
            carrier,
            failure_model,
            wire: self.wire || default.wire,
        };
        validate(scenario, &plan)?;
        Ok(plan)
    }
}

impl From<FailureModelName> for FailureModel {
    fn from(name: FailureModelName) -> Self {
        match name {
            FailureModelName::Rst => Self::Rst,
            FailureModelName::Send => Self::Send,
        }
    }
}

fn create(path: &Path) -> anyhow::Result<File> {
    File::create(path).with_context(|| format!("cannot write the trace to {}", path.display()))
}

fn shrink_failure(scenario: &dyn Scenario, failing: Plan, violation: &Violation) -> Failure {
    let bar = progress::bar("shrinking: {spinner} {pos} runs", None);
    let shrunk = batch::without_panic_messages(|| {
        shrink(
            &failing,
            violation,
            |plan| validate(scenario, plan).is_ok(),
            |plan| {
                bar.inc(1);
                run_safely(scenario, plan, None).violation
            },
        )
    });
    bar.finish_and_clear();
    Failure { plan: failing, violation: violation.clone(), shrunk }
}

/// Writes the trace of the shrunk failing run, or of the only run in a batch of one. Returns the number of
/// events written. A batch of several runs without a failure writes nothing.
fn write_trace(
    file: File,
    scenario: &dyn Scenario,
    plan: &Plan,
    batch: &Batch,
    failure: Option<&Failure>,
) -> io::Result<usize> {
    let plan = match failure {
        Some(failure) => &failure.shrunk.plan,
        None if batch.runs == 1 => plan,
        None => return Ok(0),
    };
    let mut events: Vec<Event> = Vec::new();
    let outcome = batch::without_panic_messages(|| run_safely(scenario, plan, Some(&mut events)));
    // The violation gets its own timeline, next to the servers' timelines.
    if let Some(Violation { checker, at_ns, what, .. }) = outcome.violation {
        let what = What::Note { text: format!("{checker}: {what}") };
        events.push(Event { at_ns, server: "checkers".to_owned(), what });
    }
    let mut writer = Writer::new(file, u64::MAX);
    for event in &events {
        writer.write(event);
    }
    writer.end_turn()?;
    Ok(events.len())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use ovid_sim::{Figures, Outcome, UNDECIDED, replay_command};

    use super::*;

    /// A stub scenario that fails at step 37 for seeds 5 and above, provided that the plan has pause faults
    /// and at least three servers. With seed 3, the result is undecided.
    struct Known;

    impl Scenario for Known {
        fn name(&self) -> &'static str {
            "known"
        }

        fn about(&self) -> &'static str {
            "a stub with known failures"
        }

        fn default_plan(&self) -> Plan {
            Plan {
                servers: 20,
                seed: 1,
                faults: self.faults(Carrier::Stream),
                steps: 1_000,
                carrier: Carrier::Stream,
                failure_model: FailureModel::Send,
                wire: false,
            }
        }

        fn faults(&self, _: Carrier) -> BTreeSet<Fault> {
            [Fault::Pause, Fault::Crash].into()
        }

        fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
            let fails =
                plan.seed >= 5 && plan.steps > 37 && plan.servers >= 3 && plan.faults.contains(&Fault::Pause);
            let mut violation = fails.then(|| Violation {
                checker: "oracle",
                step: 37,
                at_ns: 1_500_000,
                what: "an injected violation".to_owned(),
            });
            if plan.seed == 3 {
                let (step, what) = (plan.steps, "oracle: too hard to check".to_owned());
                violation = Some(Violation { checker: UNDECIDED, step, at_ns: 2_000_000, what });
            }
            if let Some(trace) = trace {
                let what = What::Note { text: format!("{} steps", plan.steps) };
                trace.push(Event { at_ns: 0, server: "a".to_owned(), what });
            }
            Outcome { figures: Figures { events: plan.steps, ..Figures::default() }, violation }
        }
    }

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        sim: SimArgs,
    }

    /// Runs the stub scenario and returns the verdict and the report.
    fn reported(line: &[&str]) -> (Verdict, String) {
        let line = Line::try_parse_from(["sim", "known"].iter().chain(line)).expect("a valid command line");
        let mut out = Vec::new();
        let verdict = run_one_of("ovid", &[Box::new(Known)], &line.sim, &mut out).expect("it runs");
        (verdict, String::from_utf8(out).expect("UTF-8"))
    }

    #[test]
    fn a_violation_is_reported_shrunk_and_can_be_replayed() {
        let trace = tempfile::NamedTempFile::new().expect("a file");
        let path = trace.path().to_str().expect("UTF-8");
        let (verdict, report) = reported(&["--seed", "2", "--runs", "100", "--jobs", "3", "--trace", path]);
        assert_eq!(verdict, Verdict::Violated);
        for line in [
            "run 4 of 100 failed",
            "VIOLATION with seed 5",
            "  step 37, 0.001500 s: oracle: an injected violation",
            "1000 -> 38 steps, 20 -> 3 servers, faults pause,crash -> pause",
        ] {
            assert!(report.contains(line), "{line}: {report}");
        }
        let replay =
            report.lines().find_map(|line| line.strip_prefix("replay: ovid sim known ")).expect("a command");
        assert_eq!(
            replay,
            "--servers 3 --seed 5 --faults pause --steps 38 --carrier stream --failure-model send"
        );
        assert_eq!(reported(&replay.split(' ').collect::<Vec<_>>()).0, Verdict::Violated, "it fails again");
        let traced = std::fs::read_to_string(trace.path()).expect("a trace");
        assert!(traced.contains("38 steps") && report.contains("trace: 2 events in"), "{traced}");
    }

    #[test]
    fn the_smallest_failing_seed_is_found_with_any_number_of_jobs() {
        for jobs in ["1", "2", "8"] {
            let (verdict, report) = reported(&["--runs", "50", "--jobs", jobs, "--json"]);
            let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
            assert_eq!(verdict, Verdict::Violated);
            assert_eq!(report["violation"]["found"]["seed"], 5);
            assert_eq!((&report["runs"], &report["events"]), (&5.into(), &5_000.into()));
        }
    }

    #[test]
    fn an_undecided_run_is_neither_a_violation_nor_a_success() {
        let (verdict, report) = reported(&["--runs", "4"]);
        assert_eq!(verdict, Verdict::Undecided);
        for line in [
            "4 of 4 runs done, no violations found, but 1 could not be fully checked",
            "UNDECIDED with seed 3",
            "  after all 1000 steps, 0.002000 s: oracle: too hard to check",
            "replay: ovid sim known --servers 20 --seed 3 ",
        ] {
            assert!(report.contains(line), "{line}: {report}");
        }
        assert!(!report.contains("VIOLATION") && !report.contains("shrunk in"), "{report}");
        let (_, report) = reported(&["--runs", "4", "--json"]);
        let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
        assert_eq!(
            (&report["violation"], &report["undecided"]["runs"]),
            (&serde_json::Value::Null, &1.into())
        );
        assert_eq!(report["undecided"]["first"]["seed"], 3);
        // A violation takes priority over an undecided run, and the search for violations continues after
        // such a run.
        assert_eq!(reported(&["--runs", "50"]).0, Verdict::Violated);
        assert_eq!(reported(&["--runs", "2"]).0, Verdict::Passed);
    }

    #[test]
    fn scenarios_reject_overlay_options_that_they_do_not_support() {
        let parsed = |scenario: &str, option: &str| {
            Line::try_parse_from(["sim", scenario, option, "500"]).expect("a valid command line").sim
        };
        for (scenario, option) in [("kvs", "--optimise-period-ms"), ("overlay", "--shuffle-period-ms")] {
            assert!(known(&parsed(scenario, option), Vec::new()).is_err(), "{scenario} {option}");
        }
        let args = parsed("overlay", "--optimise-period-ms");
        let known = known(&args, Vec::new()).expect("the option is accepted");
        let overlay = find(&known, "overlay").expect("it is known");
        let plan = args.plan(overlay).expect("a plan");
        let replay = replay_command("ovid", overlay, &plan);
        assert!(replay.ends_with("--failure-model rst --optimise-period-ms 500"), "{replay}");
    }

    #[test]
    fn an_empty_trace_is_explained() {
        let trace = tempfile::NamedTempFile::new().expect("a file");
        let path = trace.path().to_str().expect("UTF-8");
        let (verdict, report) = reported(&["--runs", "2", "--trace", path]);
        assert!(verdict == Verdict::Passed && report.contains("since no run failed"), "{report}");
    }
}
