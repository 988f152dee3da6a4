//! The overlay in the simulated world: servers that open and close their links themselves, maintain their
//! views and broadcast over them, under all faults.
//!
//! These safety rules hold at any time. The views are bounded and have no duplicates. Every neighbour has a
//! link that is up. The layer on top is notified of a neighbour before it receives messages from it, and
//! receives none after the neighbour is lost. A broadcast is delivered once, in the order of its source.
//!
//! These liveness rules hold after all faults have ended. Neighbours are neighbours of each other, and there
//! are no other links. All servers are connected. Two servers that both have room for a neighbour are
//! neighbours. Repeated broadcasts of some servers reach all others.

mod checkers;
pub mod experiments;
mod flaw;
mod member;
mod service;
#[cfg(test)]
mod tests;
mod watched;

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_sim::{Carrier, FailureModel, Fault, Outcome, Plan, Scenario, run_service};
use ovid_trace::Event;

use self::service::Overlay;

/// The scenario `overlay`.
#[derive(Clone, Copy, Debug, Default)]
pub struct OverlayScenario {
    /// The interval at which servers try to replace a slow link by a faster one; zero for never. If it is not
    /// zero, the distances between servers differ.
    pub optimise_period: Duration,
}

impl Scenario for OverlayScenario {
    fn name(&self) -> &'static str {
        "overlay"
    }

    fn about(&self) -> &'static str {
        "servers with a few links each, which they open and close themselves: views, symmetry, one connected graph, broadcasts"
    }

    fn default_plan(&self) -> Plan {
        Plan {
            servers: 30,
            seed: 1,
            faults: self.faults(Carrier::Stream),
            steps: 200,
            carrier: Carrier::Stream,
            failure_model: FailureModel::Rst,
            wire: false,
        }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        // The servers have no disks.
        carrier.faults().into_iter().filter(|fault| *fault != Fault::Torn).collect()
    }

    fn servers_max(&self) -> u32 {
        u32::from(u16::MAX)
    }

    fn options(&self) -> String {
        let period_ms = self.optimise_period.as_millis();
        if period_ms == 0 { String::new() } else { format!(" --optimise-period-ms {period_ms}") }
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Overlay::new(plan, self.optimise_period, None), plan, trace)
    }
}
