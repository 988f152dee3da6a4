//! `ovid sim NAME --explore`: bounded model checking. Instead of sampling random interleavings of events, it
//! explores all of them up to a given depth.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Instant;

use anyhow::Context;
use clap::Args;
use ovid_agent::text::listed;
use ovid_sim::{Exploration, Fault, Plan, Scenario, validate};
use ovid_trace::Writer;
use serde_json::json;

use super::{SimArgs, Verdict, batch, create};

#[derive(Debug, Args)]
#[command(next_help_heading = "Exhaustive exploration (scenarios bayou, commit, paxos and two-phase)")]
pub(super) struct ExploreArgs {
    /// Explore every interleaving of events instead of random ones, and show the shortest counterexample.
    /// Defaults to 3 servers and no faults; only the `crash` and `duplicate` faults are supported.
    #[arg(long, conflicts_with_all = ["runs", "steps", "jobs", "experiment"])]
    pub(super) explore: bool,
    /// The maximum number of events in an interleaving
    #[arg(long, value_name = "EVENTS", default_value_t = 10, requires = "explore")]
    depth: u32,
}

/// The default number of servers. With more, the state space is usually far too large.
const SERVERS: u32 = 3;

pub(super) fn run(
    all: &[Box<dyn Scenario>],
    scenario: &dyn Scenario,
    args: &SimArgs,
    out: &mut impl Write,
) -> anyhow::Result<Verdict> {
    let mut plan = args.plan(scenario)?;
    plan.servers = args.servers.unwrap_or(SERVERS);
    if args.faults.is_none() {
        plan.faults = BTreeSet::new();
    }
    validate(scenario, &plan)?;
    let trace_file = args.trace.as_deref().map(create).transpose()?;
    let (found, seconds) = explore(scenario, &plan, args.explore.depth).with_context(|| {
        let explorable = all.iter().filter(|other| other.explore(&default_plan(other.as_ref()), 0).is_some());
        let names = listed(explorable.map(|other| other.name()));
        format!("{} cannot be explored; --explore supports {names}", scenario.name())
    })?;
    if args.json {
        writeln!(out, "{}", json(scenario, &plan, &found, seconds))?;
    } else {
        print(scenario, &plan, &found, seconds, out)?;
    }
    if let Some(file) = trace_file {
        let mut writer = Writer::new(file, u64::MAX);
        found.violation.iter().flat_map(|path| &path.trace).for_each(|event| writer.write(event));
        writer.end_turn().context("cannot write the trace")?;
    }
    Ok(match found {
        Exploration { violation: Some(_), .. } => Verdict::Violated,
        Exploration { complete, depth, .. } if !complete && depth < args.explore.depth => Verdict::Undecided,
        _ => Verdict::Passed,
    })
}

fn default_plan(scenario: &dyn Scenario) -> Plan {
    Plan { servers: SERVERS, faults: BTreeSet::new(), ..scenario.default_plan() }
}

#[expect(clippy::disallowed_methods, reason = "the report includes the speed of the search")]
fn explore(scenario: &dyn Scenario, plan: &Plan, depth: u32) -> Option<(Exploration, f64)> {
    let started = Instant::now();
    let found = batch::without_panic_messages(|| scenario.explore(plan, depth))?;
    Some((found, started.elapsed().as_secs_f64()))
}

fn print(
    scenario: &dyn Scenario,
    plan: &Plan,
    found: &Exploration,
    seconds: f64,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let Exploration { states, events, depth, complete, violation } = found;
    let (name, servers, carrier) = (scenario.name(), plan.servers, plan.carrier.name());
    writeln!(out, "{name}: {servers} servers, carrier {carrier}, faults {}", Fault::names(&plan.faults))?;
    #[expect(clippy::cast_precision_loss, reason = "a speed needs few digits")]
    let speed = *states as f64 / seconds.max(1e-9);
    writeln!(out, "{states} states, {events} events tried in {seconds:.3} s, {speed:.0} states/s")?;
    if let Some(path) = violation {
        writeln!(out, "\nVIOLATION after {} events, the fewest possible: {}", path.steps.len(), path.what)?;
        for (number, step) in (1..).zip(&path.steps) {
            writeln!(out, "  {number}. {step}")?;
        }
    } else if *complete {
        writeln!(out, "explored all interleavings, no violations")?;
    } else {
        writeln!(out, "explored all interleavings of up to {depth} events, no violations")?;
    }
    Ok(())
}

fn json(scenario: &dyn Scenario, plan: &Plan, found: &Exploration, seconds: f64) -> serde_json::Value {
    json!({
        "scenario": scenario.name(),
        "servers": plan.servers,
        "carrier": plan.carrier.name(),
        "faults": plan.faults.iter().map(|fault| fault.name()).collect::<Vec<_>>(),
        "states": found.states,
        "events": found.events,
        "depth": found.depth,
        "complete": found.complete,
        "seconds": seconds,
        "violation": found.violation.as_ref().map(|path| json!({ "what": path.what, "steps": path.steps })),
    })
}
