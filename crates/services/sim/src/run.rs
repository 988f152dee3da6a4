//! Helpers for running scenarios: plan validation, panic handling, and the command line that replays a run.

use std::any::Any;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ovid_trace::Event;
use thiserror::Error;

use crate::{Carrier, Fault, Figures, Outcome, Plan, Scenario, Violation};

/// Why a plan is invalid. Nothing was run.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PlanError {
    /// There is no scenario of this name.
    #[error("unknown scenario {name:?}; expected one of {known}")]
    UnknownScenario {
        /// The name that was given.
        name: String,
        /// The valid scenario names.
        known: String,
    },
    /// There is no fault of this name.
    #[error("unknown fault {name:?}; expected one of {known}, or none or all")]
    UnknownFault {
        /// The name that was given.
        name: String,
        /// The valid fault names.
        known: String,
    },
    /// The scenario does not run on this carrier (kind of network).
    #[error("{scenario} does not run on the {} carrier; it runs on {known}", carrier.name())]
    UnfittingCarrier {
        /// The name of the scenario.
        scenario: &'static str,
        /// The carrier that was given.
        carrier: Carrier,
        /// The carriers that the scenario supports.
        known: String,
    },
    /// The scenario does not support this fault on this carrier.
    #[error("{scenario} on {} does not support the fault {:?}; it supports {known}", carrier.name(), fault.name())]
    UnfittingFault {
        /// The name of the scenario.
        scenario: &'static str,
        /// The carrier that was given.
        carrier: Carrier,
        /// The fault that was given.
        fault: Fault,
        /// The faults that the scenario supports on this carrier.
        known: String,
    },
    /// The plan has torn writes but no crashes, and only a crash can tear a write.
    #[error("torn writes need crashes: add crash to the faults")]
    TornWithoutCrash,
    /// The plan has no servers.
    #[error("{0} needs at least one server")]
    NoServers(&'static str),
    /// The plan has more servers than the scenario supports.
    #[error("{scenario} can have at most {max} servers")]
    TooManyServers {
        /// The name of the scenario.
        scenario: &'static str,
        /// The maximum number of servers that the scenario supports.
        max: u32,
    },
}

/// Parses a comma-separated list of faults. `all` means every fault in `possible`, and `none` means no
/// faults.
pub fn parse_faults(list: &str, possible: &BTreeSet<Fault>) -> Result<BTreeSet<Fault>, PlanError> {
    let mut faults = BTreeSet::new();
    for name in list.split(',').map(str::trim) {
        match name {
            "all" => faults.extend(possible),
            "none" | "" => {}
            _ => {
                let fault = Fault::ALL.into_iter().find(|fault| fault.name() == name);
                faults.insert(fault.ok_or_else(|| PlanError::UnknownFault {
                    name: name.to_owned(),
                    known: Fault::names(&Fault::ALL.into()),
                })?);
            }
        }
    }
    Ok(faults)
}

/// Checks that `scenario` can run `plan`.
pub fn validate(scenario: &dyn Scenario, plan: &Plan) -> Result<(), PlanError> {
    let carriers = scenario.carriers();
    if plan.servers == 0 {
        return Err(PlanError::NoServers(scenario.name()));
    }
    if plan.servers > scenario.servers_max() {
        let (scenario, max) = (scenario.name(), scenario.servers_max());
        return Err(PlanError::TooManyServers { scenario, max });
    }
    if !carriers.contains(&plan.carrier) {
        let known: Vec<&str> = carriers.iter().map(|carrier| carrier.name()).collect();
        let (scenario, known) = (scenario.name(), known.join(", "));
        return Err(PlanError::UnfittingCarrier { scenario, carrier: plan.carrier, known });
    }
    let mut possible = scenario.faults(plan.carrier);
    possible.extend(scenario.supports_restarts().then_some(Fault::Restarts));
    if let Some(&fault) = plan.faults.difference(&possible).next() {
        let (scenario, carrier, known) = (scenario.name(), plan.carrier, Fault::names(&possible));
        return Err(PlanError::UnfittingFault { scenario, carrier, fault, known });
    }
    if plan.faults.contains(&Fault::Torn) && !plan.faults.contains(&Fault::Crash) {
        return Err(PlanError::TornWithoutCrash);
    }
    Ok(())
}

/// Runs a plan. A panic is reported as a violation, with `panic` as the name of the checker.
pub fn run_safely(scenario: &dyn Scenario, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
    let outcome = catch_unwind(AssertUnwindSafe(|| scenario.run(plan, trace)));
    outcome.unwrap_or_else(|panic| {
        let violation = Violation { checker: "panic", step: plan.steps, at_ns: 0, what: panic_text(&*panic) };
        Outcome { figures: Figures::default(), violation: Some(violation) }
    })
}

/// The message of a panic.
pub fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("the panic has no message").to_owned()
}

/// The command line that replays exactly this plan. `program` is the executable's name, such as `ovid`.
pub fn replay_command(program: &str, scenario: &dyn Scenario, plan: &Plan) -> String {
    let Plan { servers, seed, faults, steps, carrier, failure_model, wire } = plan;
    format!(
        "{program} sim {} --servers {servers} --seed {seed} --faults {} --steps {steps} --carrier {} \
         --failure-model {}{}{}",
        scenario.name(),
        Fault::names(faults),
        carrier.name(),
        failure_model.name(),
        if *wire { " --wire" } else { "" },
        scenario.options(),
    )
}
