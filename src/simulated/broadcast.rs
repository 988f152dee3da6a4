//! Runs Maelstrom's `broadcast` workload on the chat servers of the Paxos lab. Each value is sent as a chat
//! message, which must appear in every server's chat log.

use ovid_agent::Peer;
use ovid_labs::paxos::sim::{ChatServers, PaxosScenario};
use ovid_maelstrom::message::{Body, body};
use ovid_maelstrom::workload::{Load, Recorder, Sets, Topology};
use ovid_sim::{Plan, Scenario};
use serde_json::{Value, json};

use super::{Adapter, Reply, kind};

pub(super) struct Broadcast;

impl Adapter for Broadcast {
    type Service = ChatServers;

    const WORKLOAD: &'static str = "broadcast";
    const NAME: &'static str = "maelstrom-broadcast";
    const ABOUT: &'static str = "Maelstrom's broadcast on the Paxos lab's chat servers: every acknowledged \
                                 value eventually reaches all servers";
    const AGENTS: &'static dyn Scenario = &PaxosScenario;
    const SERVERS: u32 = 5;

    fn service(plan: &Plan) -> ChatServers {
        ChatServers::new(plan, None)
    }

    fn nodes(_: &ChatServers, plan: &Plan) -> Vec<Peer> {
        (0..plan.servers).map(Peer).collect()
    }

    fn load(_: u32) -> Box<dyn Load> {
        Box::new(Recorder::new(Sets::broadcast(Topology::Total)))
    }

    fn command(request: &Body) -> Option<String> {
        match kind(request) {
            "broadcast" => Some(format!("msg {0} {0}", request["message"])),
            "read" => Some("get chatLog".to_owned()),
            _ => None,
        }
    }

    fn reply(request: &Body, line: &str) -> Option<Reply> {
        let Some(message) = request.get("message") else {
            let texts = line.strip_prefix("chatLog ")?.split(',').filter(|text| !text.is_empty());
            let values: Vec<Value> = texts.filter_map(|text| text.parse().ok()).collect();
            return Some(Ok(body(json!({ "messages": values }))));
        };
        // Servers acknowledge a message with its ID and its position in the log.
        let id: u64 = line.strip_prefix("ack ")?.split_once(' ')?.0.parse().ok()?;
        (message.as_u64() == Some(id)).then(|| Ok(Body::new()))
    }
}
