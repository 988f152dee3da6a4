//! Runs Maelstrom's `lin-kv` workload on the replicated key-value store. The nodes are the store's client
//! agents, which normally run next to the application. The store does not support `cas`, so those requests
//! are rejected.

use ovid_agent::Peer;
use ovid_kvs::KvsMessage;
use ovid_kvs::sim::{Cluster, ReplicatedKvsScenario};
use ovid_log::raft::Message;
use ovid_log::replicated::ReplicatedMessage;
use ovid_maelstrom::codes::Code;
use ovid_maelstrom::message::{Body, body};
use ovid_maelstrom::workload::{LinKv, Load, Recorder};
use ovid_sim::{Plan, Scenario};
use serde_json::json;

use super::{Adapter, Reply, kind};

/// The message type of a key-value store that runs on a replicated log.
pub(super) type StoreMessage = ReplicatedMessage<Message, KvsMessage>;

pub(super) struct Kvs;

impl Adapter for Kvs {
    type Service = Cluster<StoreMessage>;

    const WORKLOAD: &'static str = "lin-kv";
    const NAME: &'static str = "maelstrom-lin-kv";
    const ABOUT: &'static str = "Maelstrom's lin-kv, without cas, on the stores and clients of kvs-replicated: the history is linearizable";
    const AGENTS: &'static dyn Scenario = &ReplicatedKvsScenario;
    const SERVERS: u32 = 7;
    /// One reader and one writer.
    const CLIENTS_PER_NODE: u32 = 2;

    fn service(plan: &Plan) -> Self::Service {
        Cluster::replicated(plan)
    }

    fn nodes(service: &Self::Service, _: &Plan) -> Vec<Peer> {
        service.clients().collect()
    }

    fn load(nodes: u32) -> Box<dyn Load> {
        Box::new(Recorder::new(LinKv::new(nodes, std::time::Duration::ZERO)))
    }

    fn command(request: &Body) -> Option<String> {
        match kind(request) {
            "read" => Some(format!("get k{}", request["key"])),
            "write" => Some(format!("put k{} {}", request["key"], request["value"])),
            _ => None,
        }
    }

    fn reply(_: &Body, line: &str) -> Option<Reply> {
        Some(match line.split_once(' ') {
            None if line == "ok" => Ok(Body::new()),
            None if line == "nothing" => Err(Code::KeyDoesNotExist),
            Some(("value", value)) => {
                // Pass a non-numeric value on as a string, so that the workload's checker reports it.
                let value = value.parse::<i64>().map_or_else(|_| json!(value), |value| json!(value));
                Ok(body(json!({ "value": value })))
            }
            Some(("error", _)) => Err(Code::Unavailable),
            _ => Err(Code::Crash),
        })
    }
}
