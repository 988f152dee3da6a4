//! The report of a simulation, as text and as JSON.

use std::io::{self, Write};
use std::path::Path;

use ovid_sim::{Fault, Plan, Scenario, Shrunk, Violation, replay_command};
use serde_json::{Value, json};

use super::batch::Batch;

/// A failing run and its shrunk version.
pub(super) struct Failure {
    pub(super) plan: Plan,
    pub(super) violation: Violation,
    pub(super) shrunk: Shrunk,
}

/// The report of all runs.
pub(super) struct Report<'a> {
    /// The name of this program, as printed in the commands that replay a run.
    pub(super) program: &'a str,
    pub(super) scenario: &'a dyn Scenario,
    pub(super) plan: &'a Plan,
    pub(super) runs: u64,
    pub(super) batch: &'a Batch,
    pub(super) failure: Option<&'a Failure>,
}

/// Prints all scenarios.
pub(super) fn list(scenarios: &[Box<dyn Scenario>], json: bool, out: &mut impl Write) -> io::Result<()> {
    if json {
        let entries =
            scenarios.iter().map(|scenario| json!({"name": scenario.name(), "about": scenario.about()}));
        return writeln!(out, "{}", entries.collect::<Value>());
    }
    for scenario in scenarios {
        let plan = scenario.default_plan();
        writeln!(out, "{}: {}", scenario.name(), scenario.about())?;
        writeln!(out, "    by default {} servers, {} steps", plan.servers, plan.steps)?;
        for &carrier in scenario.carriers() {
            writeln!(out, "    faults on {}: {}", carrier.name(), Fault::names(&scenario.faults(carrier)))?;
        }
        if scenario.supports_restarts() {
            writeln!(out, "    only if named: {}", Fault::Restarts.name())?;
        }
    }
    Ok(())
}

impl Report<'_> {
    /// Prints the report as text or as one line of JSON. `trace` holds the path and event count of the trace
    /// file, if there is one.
    pub(super) fn print(
        &self,
        out: &mut impl Write,
        json: bool,
        trace: Option<(&Path, usize)>,
    ) -> io::Result<()> {
        if json {
            return writeln!(out, "{}", self.json());
        }
        self.head(out)?;
        if let Some(failure) = self.failure {
            self.failure(out, failure)?;
        } else if let Some((seed, undecided)) = &self.batch.undecided {
            let plan = Plan { seed: *seed, ..self.plan.clone() };
            writeln!(out, "\nUNDECIDED with seed {seed}")?;
            print_violation(out, &plan, undecided)?;
            writeln!(out, "replay: {}", replay_command(self.program, self.scenario, &plan))?;
        }
        match trace {
            Some((path, 0)) => {
                writeln!(
                    out,
                    "trace: nothing in {}, since no run failed; run a single seed to trace it",
                    path.display()
                )
            }
            Some((path, events)) => writeln!(out, "trace: {events} events in {}", path.display()),
            None => Ok(()),
        }
    }

    fn head(&self, out: &mut impl Write) -> io::Result<()> {
        let (plan, batch) = (self.plan, self.batch);
        writeln!(
            out,
            "{}: {} servers, carrier {}, failure model {}{}, faults {}, {} steps",
            self.scenario.name(),
            plan.servers,
            plan.carrier.name(),
            plan.failure_model.name(),
            if plan.wire { ", messages encoded and decoded" } else { "" },
            Fault::names(&plan.faults),
            plan.steps,
        )?;
        let seeds = match batch.runs {
            1 => format!("seed {}", plan.seed),
            runs => format!("seeds {} to {}", plan.seed, plan.seed.wrapping_add(runs - 1)),
        };
        writeln!(
            out,
            "{seeds}: {} events, {} messages, {} s simulated in {:.3} s, {} events/s, digest {:016x}",
            batch.events,
            batch.messages,
            seconds(batch.simulated_ns),
            batch.elapsed.as_secs_f64(),
            self.events_per_second(),
            batch.digest,
        )?;
        match (self.failure, batch.undecided_runs) {
            (None, 0) => writeln!(out, "{} of {} runs done, no violations", batch.runs, self.runs),
            (None, undecided) => writeln!(
                out,
                "{} of {} runs done, no violations found, but {undecided} could not be fully checked",
                batch.runs, self.runs
            ),
            (Some(_), _) => writeln!(out, "run {} of {} failed", batch.runs, self.runs),
        }
    }

    fn failure(&self, out: &mut impl Write, failure: &Failure) -> io::Result<()> {
        let Failure { plan, violation, shrunk } = failure;
        writeln!(out, "\nVIOLATION with seed {}", plan.seed)?;
        print_violation(out, plan, violation)?;
        writeln!(
            out,
            "shrunk in {} runs: {} -> {} steps, {} -> {} servers, faults {} -> {}",
            shrunk.runs,
            plan.steps,
            shrunk.plan.steps,
            plan.servers,
            shrunk.plan.servers,
            Fault::names(&plan.faults),
            Fault::names(&shrunk.plan.faults),
        )?;
        print_violation(out, &shrunk.plan, &shrunk.violation)?;
        writeln!(out, "replay: {}", replay_command(self.program, self.scenario, &shrunk.plan))
    }

    /// The speed of the simulation, or zero if the run was too short to measure.
    fn events_per_second(&self) -> u128 {
        let nanoseconds = self.batch.elapsed.as_nanos();
        (u128::from(self.batch.events) * 1_000_000_000).checked_div(nanoseconds).unwrap_or(0)
    }

    fn json(&self) -> Value {
        let (plan, batch) = (self.plan, self.batch);
        json!({
            "scenario": self.scenario.name(),
            "servers": plan.servers,
            "carrier": plan.carrier.name(),
            "failure_model": plan.failure_model.name(),
            "wire": plan.wire,
            "faults": names(plan),
            "steps": plan.steps,
            "seed": plan.seed,
            "runs_wanted": self.runs,
            "runs": batch.runs,
            "events": batch.events,
            "messages": batch.messages,
            "simulated_ns": batch.simulated_ns,
            "elapsed_us": u64::try_from(batch.elapsed.as_micros()).unwrap_or(u64::MAX),
            "events_per_second": u64::try_from(self.events_per_second()).unwrap_or(u64::MAX),
            "digest": format!("{:016x}", batch.digest),
            "violation": self.failure.map(|failure| json!({
                "found": violation_json(&failure.plan, &failure.violation),
                "shrunk": violation_json(&failure.shrunk.plan, &failure.shrunk.violation),
                "shrinking_runs": failure.shrunk.runs,
                "replay": replay_command(self.program, self.scenario, &failure.shrunk.plan),
            })),
            "undecided": batch.undecided.as_ref().map(|(seed, undecided)| json!({
                "runs": batch.undecided_runs,
                "first": violation_json(&Plan { seed: *seed, ..plan.clone() }, undecided),
            })),
        })
    }
}

fn print_violation(out: &mut impl Write, plan: &Plan, violation: &Violation) -> io::Result<()> {
    let Violation { checker, step, at_ns, what } = violation;
    let when = if *step < plan.steps { format!("step {step}") } else { format!("after all {step} steps") };
    let checker = if violation.is_undecided() { String::new() } else { format!("{checker}: ") };
    writeln!(out, "  {when}, {} s: {checker}{what}", seconds(*at_ns))
}

fn violation_json(plan: &Plan, violation: &Violation) -> Value {
    json!({
        "seed": plan.seed,
        "servers": plan.servers,
        "faults": names(plan),
        "steps": plan.steps,
        "checker": violation.checker,
        "step": violation.step,
        "at_ns": violation.at_ns,
        "what": violation.what,
    })
}

fn names(plan: &Plan) -> Vec<&'static str> {
    plan.faults.iter().map(|fault| fault.name()).collect()
}

fn seconds(nanoseconds: u64) -> String {
    format!("{}.{:06}", nanoseconds / 1_000_000_000, nanoseconds / 1_000 % 1_000_000)
}
