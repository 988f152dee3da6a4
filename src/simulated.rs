//! Maelstrom workloads in virtual time: scenarios for `ovid sim` in which ovid's own agents are the nodes.
//!
//! Each scenario reuses the agents, world and faults of another [`sim`](ovid_sim) scenario, but replaces its
//! clients and checkers. A [`Run`](ovid_maelstrom::run::Run) sends the workload's requests, and the
//! workload's checker verifies the replies. One [`Adapter`] per workload translates between Maelstrom's JSON
//! and the agents' commands.

mod broadcast;
mod g_counter;
mod lin_kv;
mod txn_list_append;
mod users;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::rng::Rng;
use ovid_maelstrom::codes::Code;
use ovid_maelstrom::message::Body;
use ovid_maelstrom::workload::Load;
use ovid_sim::{
    Carrier, Checker, Delay, Fault, Outcome, Plan, Scenario, Service, Settings, Severity, World, run_service,
};
use ovid_trace::Event;

use self::users::{HistoryChecker, Users};

/// One scenario for each workload that ovid's agents can serve.
pub(crate) fn scenarios() -> Vec<Box<dyn Scenario>> {
    vec![
        Box::new(Simulated(PhantomData::<broadcast::Broadcast>)),
        Box::new(Simulated(PhantomData::<g_counter::GCounter>)),
        Box::new(Simulated(PhantomData::<lin_kv::Kvs>)),
        Box::new(Simulated(PhantomData::<txn_list_append::ListAppend>)),
    ]
}

/// Connects a workload to the agents that serve it.
trait Adapter: Sync + 'static {
    /// The simulated service, which creates the agents and their world.
    type Service: Service;

    /// The workload's name.
    const WORKLOAD: &'static str;
    /// The scenario's name: `maelstrom-` followed by the workload's name.
    const NAME: &'static str;
    const ABOUT: &'static str;
    /// The scenario that the agents come from. It determines the supported carriers (transports), faults and
    /// cluster sizes.
    const AGENTS: &'static dyn Scenario;
    /// The default number of servers.
    const SERVERS: u32;
    const CLIENTS_PER_NODE: u32 = 1;

    fn service(plan: &Plan) -> Self::Service;

    /// The agents that receive client requests.
    fn nodes(service: &Self::Service, plan: &Plan) -> Vec<Peer>;

    fn load(nodes: u32) -> Box<dyn Load>;

    /// Translates a request into a command, or returns `None` if the agents do not support it.
    fn command(request: &Body) -> Option<String>;

    /// Translates an agent's output line into the reply to `request`, or returns `None` if the line is
    /// unrelated.
    fn reply(request: &Body, line: &str) -> Option<Reply>;
}

/// The fields of a successful reply, excluding `type`, or an error code.
type Reply = Result<Body, Code>;

/// The scenario of a workload.
struct Simulated<A>(PhantomData<A>);

impl<A: Adapter> Scenario for Simulated<A> {
    fn name(&self) -> &'static str {
        A::NAME
    }

    fn about(&self) -> &'static str {
        A::ABOUT
    }

    fn default_plan(&self) -> Plan {
        Plan { servers: A::SERVERS, steps: 200, ..A::AGENTS.default_plan() }
    }

    fn carriers(&self) -> &'static [Carrier] {
        A::AGENTS.carriers()
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        A::AGENTS.faults(carrier)
    }

    fn servers_max(&self) -> u32 {
        A::AGENTS.servers_max()
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run::<A>(A::service(plan), plan, trace)
    }
}

fn run<A: Adapter>(service: A::Service, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
    let users = Users::new(&A::nodes(&service, plan), plan.seed);
    run_service(&mut Served::<A> { service, users: Rc::new(RefCell::new(users)) }, plan, trace)
}

/// A service driven by the clients of a workload.
struct Served<A: Adapter> {
    service: A::Service,
    users: Rc<RefCell<Users<A>>>,
}

impl<A: Adapter> Service for Served<A> {
    type Agent = <A::Service as Service>::Agent;

    fn make(&mut self, peer: Peer, seed: u64) -> Self::Agent {
        self.service.make(peer, seed)
    }

    fn build(&mut self, world: &mut World<Self::Agent>, plan: &Plan) {
        self.service.build(world, plan);
    }

    fn act(&mut self, world: &mut World<Self::Agent>, _: u64, _: &mut Rng) {
        self.users.borrow_mut().act(world);
    }

    fn last_act(&mut self, world: &mut World<Self::Agent>) {
        self.users.borrow_mut().finish(world);
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Self::Agent>>> {
        vec![Box::new(HistoryChecker::new(Rc::clone(&self.users)))]
    }

    fn pace(&self) -> Delay {
        self.service.pace()
    }

    fn severity(&self, plan: &Plan) -> Severity {
        self.service.severity(plan)
    }

    fn spares(&self, world: &World<Self::Agent>, peer: Peer) -> bool {
        self.service.spares(world, peer)
    }

    fn patience(&self) -> Duration {
        self.service.patience()
    }

    fn settings(&self, plan: &Plan) -> Settings {
        self.service.settings(plan)
    }
}

/// The `type` of a request.
fn kind(request: &Body) -> &str {
    request.get("type").and_then(serde_json::Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests;
