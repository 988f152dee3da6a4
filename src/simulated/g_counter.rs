//! Runs Maelstrom's `g-counter` workload on the replicated counters of the `gossip` scenario.

use ovid_agent::Peer;
use ovid_maelstrom::codes::Code;
use ovid_maelstrom::message::{Body, body};
use ovid_maelstrom::workload::{Counter, Load, Recorder};
use ovid_overlay::gossip_scenario::{Counters, GossipScenario};
use ovid_sim::{Plan, Scenario};
use serde_json::json;

use super::{Adapter, Reply, kind};

pub(super) struct GCounter;

impl Adapter for GCounter {
    type Service = Counters;

    const WORKLOAD: &'static str = "g-counter";
    const NAME: &'static str = "maelstrom-g-counter";
    const ABOUT: &'static str =
        "Maelstrom's g-counter on the gossip scenario's counters: all converge to the sum of the additions";
    const AGENTS: &'static dyn Scenario = &GossipScenario;
    const SERVERS: u32 = 5;

    fn service(_: &Plan) -> Counters {
        Counters::new(None)
    }

    fn nodes(_: &Counters, plan: &Plan) -> Vec<Peer> {
        (0..plan.servers).map(Peer).collect()
    }

    fn load(_: u32) -> Box<dyn Load> {
        Box::new(Recorder::new(Counter::growing()))
    }

    fn command(request: &Body) -> Option<String> {
        match kind(request) {
            "add" => Some(format!("add {}", request["delta"])),
            "read" => Some("sum".to_owned()),
            _ => None,
        }
    }

    fn reply(_: &Body, line: &str) -> Option<Reply> {
        // Any response other than a number is a disk error. The outcome of the request is then unknown,
        // because its log record may still be recovered after a restart.
        Some(line.parse().map_err(|_| Code::Crash).map(|value: u64| body(json!({ "value": value }))))
    }
}
