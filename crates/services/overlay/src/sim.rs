//! The overlay simulation scenario. Servers manage their own links, maintain their views, and send
//! broadcasts, all under fault injection. A server's *active view* lists its neighbours, and its *passive
//! view* lists possible replacements.
//!
//! **Safety**, checked after every event:
//! - The views are bounded and have no duplicates.
//! - Every neighbour has a link that is up.
//! - The broadcast layer receives messages from a peer only between that peer's `LinkUp` and `LinkDown`.
//! - Each broadcast is delivered at most once, in FIFO order per source.
//!
//! **Liveness**, checked after all faults have healed:
//! - The active views are symmetric, and there are no links other than those between neighbours.
//! - The overlay is connected.
//! - Any two servers that both have a free slot in their active view are neighbours.
//! - Some servers broadcast periodically, and these broadcasts reach all other servers.

mod checkers;
pub mod experiments;
mod flaw;
mod member;
mod monitor;
mod service;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_sim::{Carrier, FailureModel, Fault, Outcome, Plan, Scenario, run_service};
use ovid_trace::Event;

use self::service::Overlay;

/// The `overlay` scenario.
#[derive(Clone, Copy, Debug, Default)]
pub struct OverlayScenario {
    /// The interval between attempts to replace a slow link with a faster one (X-BOT), or zero to disable the
    /// attempts. If the interval is nonzero, the scenario also gives the links different latencies.
    pub optimise_period: Duration,
}

impl Scenario for OverlayScenario {
    fn name(&self) -> &'static str {
        "overlay"
    }

    fn about(&self) -> &'static str {
        "HyParView and Plumtree: checks the views, link symmetry, connectivity and broadcast delivery"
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
        // The servers have no disks, so there are no torn writes.
        carrier.faults().into_iter().filter(|fault| *fault != Fault::Torn).collect()
    }

    fn servers_max(&self) -> u32 {
        u32::from(u16::MAX)
    }

    fn options(&self) -> String {
        let period_ms = self.optimise_period.as_millis();
        if period_ms == 0 { String::new() } else { format!(" --optimise-period-ms {period_ms}") }
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Overlay::new(plan, self.optimise_period, None), plan, trace)
    }
}
