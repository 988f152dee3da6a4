//! The `dht` scenario: users of DHT nodes publish values, withdraw them, and add groups to the group
//! directory, while the simulator injects faults.
//!
//! Every node repeatedly searches all keys and reads the group directory. The checked properties are:
//! - *authentic*: a search finds only values that their publisher published under that key.
//! - *current*: once a value is replaced or withdrawn, or its publisher crashes, searches stop finding it
//!   within the value's lifetime.
//! - *found*: within 90 s of simulated time after the last fault, every node's searches find exactly the
//!   values that live nodes publish.
//! - *listed*: within the same time, every node finds in the directory all groups that live nodes have added.
//!
//! Checksums replace signatures, since computing one signature takes as long as all other work in a
//! simulation step. `--wire` uses real signatures.

mod checkers;
pub(crate) mod experiments;
mod node;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::{Peer, Session};
use ovid_sim::{
    Carrier, Checker, Delay, FailureModel, Fault, Outcome, Plan, Scenario, Service, Severity, World,
    run_service,
};
use ovid_trace::Event;

use self::checkers::{Authentic, Found, Listed};
use self::node::{Flaw, KEYS, Node};
use super::keys::Scheme;

#[derive(Clone, Copy, Debug, Default)]
pub struct DhtScenario;

impl Scenario for DhtScenario {
    fn name(&self) -> &'static str {
        "dht"
    }

    fn about(&self) -> &'static str {
        "a distributed hash table: publishing, withdrawing and finding values, and the group directory"
    }

    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Datagram;
        let (faults, failure_model) = (self.faults(carrier), FailureModel::Rst);
        Plan { servers: 12, seed: 1, faults, steps: 200, carrier, failure_model, wire: false }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Datagram]
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        // The nodes have no disks.
        carrier.faults().into_iter().filter(|fault| *fault != Fault::Torn).collect()
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Users::new(plan, None), plan, trace)
    }
}

/// The users of the nodes.
#[derive(Debug)]
struct Users {
    nodes: u32,
    scheme: Scheme,
    flaw: Option<Flaw>,
}

impl Users {
    fn new(plan: &Plan, flaw: Option<Flaw>) -> Self {
        let scheme = if plan.wire { Scheme::Ed25519 } else { Scheme::StandIn };
        Self { nodes: plan.servers, scheme, flaw }
    }
}

impl Service for Users {
    type Agent = Node;

    fn make(&mut self, peer: Peer, seed: u64) -> Node {
        Node::new(peer, seed, self.scheme, self.flaw)
    }

    fn build(&mut self, world: &mut World<Node>, plan: &Plan) {
        for peer in (0..plan.servers).map(Peer) {
            let node = self.make(peer, world.seed_for(peer));
            world.add(node);
        }
    }

    fn act(&mut self, world: &mut World<Node>, step: u64, rng: &mut Rng) {
        let peer = Peer(u32::try_from(rng.below(u64::from(self.nodes))).expect("few"));
        let key = rng.below(KEYS);
        let command = match rng.below(10) {
            0..5 => format!("publish {key} value{step}"),
            5..8 => format!("withdraw {key}"),
            _ => format!("list group{}", rng.below(40)),
        };
        world.command(peer, Session(0), &command);
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node>>> {
        vec![
            Box::new(Authentic::new(self.scheme)),
            Box::new(Found::new(self.scheme)),
            Box::new(Listed::default()),
        ]
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 400)
    }

    /// Makes some faults last long enough for nodes to drop contacts.
    fn severity(&self, plan: &Plan) -> Severity {
        let usual = Severity::of(plan);
        Severity { longest: usual.longest * 20, ..usual }
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(90)
    }
}
