//! The `kvs` and `kvs-replicated` scenarios, in which clients put, get and delete keys. Half of the clients
//! use the HTTP client port, and also send compare-and-swap requests. `kvs` has one store with its log on a
//! simulated disk. `kvs-replicated` has three stores with a replicated log. Both use the same store agent. A
//! third scenario, `kvs-sharded`, reuses their checkers.
//!
//! Checked properties: the history that clients observe is linearizable, and a crash loses no committed
//! record. After all faults have ended, every command of a running client gets a response, and every client
//! can read every key. In each phase of the fault `restarts`, every client can read or write every key.

pub mod boxes;
mod checkers;
mod http_client;
mod node;
mod sharded;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Agent, Peer, Port, Session};
use ovid_log::raft::{Message, Options, Raft};
use ovid_log::replicated::{Identity, LOG_ROUTE, Replicated, ReplicatedMessage};
use ovid_sim::address_swaps::{AddressSwaps, exchange};
use ovid_sim::histories::{Asked, Histories};
use ovid_sim::{
    Carrier, Checker, Delay, Fault, Outcome, Plan, Quorum, Scenario, Service, Settings, Severity, World,
    run_service,
};
use ovid_trace::Event;

use self::checkers::{Answered, Durable, Linearizable};
use self::http_client::HttpClient;
use self::node::{Node, ServiceMessage, Store};
pub use self::sharded::ShardedKvsScenario;
use crate::{Client, Kvs, KvsMessage, RetryPolicy};

/// The scenario `kvs`.
#[derive(Clone, Copy, Debug, Default)]
pub struct KvsScenario;

impl Scenario for KvsScenario {
    fn name(&self) -> &'static str {
        "kvs"
    }

    fn about(&self) -> &'static str {
        "a key-value store with a log (server 0) and its clients: linearizable, durable, and every command \
         is answered"
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Cluster::new(plan, |clients| Box::new(store(clients))), plan, trace)
    }
}

/// The scenario `kvs-replicated`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicatedKvsScenario;

impl Scenario for ReplicatedKvsScenario {
    fn name(&self) -> &'static str {
        "kvs-replicated"
    }

    fn about(&self) -> &'static str {
        "three key-value stores with a replicated log (servers 0 to 2), and clients that use all of them as \
         one store"
    }

    fn default_plan(&self) -> Plan {
        let defaults = KvsScenario.default_plan();
        Plan { servers: 7, faults: self.faults(defaults.carrier), ..defaults }
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        carrier.faults().into_iter().chain([Fault::Damage, Fault::DiskError, Fault::Drift]).collect()
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        ovid_sim::run_service_with_rollbacks(&mut Cluster::replicated_of(plan, store), plan, trace)
    }
}

fn store(clients: u32) -> crate::Store {
    Kvs::new(clients).into()
}

/// A low session limit, so that client restarts cause evictions. Users of the client port have no sessions.
fn sessions_max<M: ServiceMessage>(clients: u32) -> u32 {
    if M::HAS_PORT { clients.div_ceil(2) + 1 } else { clients + 2 }
}

/// Creates a store, given its session limit, the address at which it first started, and a seed.
type MakeStore<M> = Box<dyn Fn(u32, Peer, u64) -> Store<M>>;

/// The stores and their clients.
pub struct Cluster<M = KvsMessage> {
    stores: u32,
    clients: u32,
    make_store: MakeStore<M>,
    /// Each store's clock drift, in parts per million.
    drifts: Vec<i32>,
    /// See [`Settings::forgetful_disks`].
    forgetful_disks: bool,
    moves: AddressSwaps,
    users: Rc<RefCell<Users>>,
}

/// The simulated users, who send commands to the clients.
#[derive(Default)]
struct Users {
    /// The clients whose user is waiting for a response. Each user has at most one command in flight, because
    /// more concurrency would make the linearizability check too expensive.
    waiting: SortedSet<Peer>,
    /// Whether all faults have ended and the final commands have been sent.
    closing: bool,
    /// For each client, how many keys it has yet to use in this phase of the fault `restarts`.
    unused: SortedMap<Peer, u64>,
    /// The clients whose pending command is an attempt to use the next of those keys.
    probing: SortedSet<Peer>,
    /// The number of attempts so far, which makes their values unique.
    probes: u64,
}

impl Users {
    fn begin_phase(&mut self, clients: impl Iterator<Item = Peer>) {
        self.unused = clients.map(|client| (client, KEYS)).collect();
    }

    /// Makes each idle user use the next key, until all have used every key. Users of the client port write.
    /// The others read, because the low session limit lets their sessions evict each other indefinitely.
    fn check_phase<M: ServiceMessage>(&mut self, world: &mut World<Node<M>>) -> Result<(), String> {
        self.unused.retain(|_, keys| *keys > 0);
        for (&client, keys) in &self.unused {
            if self.waiting.insert(client) {
                self.probing.insert(client);
                self.probes += 1;
                let line = match world.agent(client) {
                    Some(Node::Http(_)) => format!("put k{} probe{}", keys - 1, self.probes),
                    _ => format!("get k{}", keys - 1),
                };
                world.command(client, USER, &line);
            }
        }
        let late = self.unused.first_key_value();
        late.map_or(Ok(()), |(client, keys)| Err(format!("client {client} cannot use k{}", keys - 1)))
    }

    /// Each idle user sends a command with a probability of 50%.
    fn act<M: ServiceMessage>(
        &mut self,
        world: &mut World<Node<M>>,
        clients: impl Iterator<Item = Peer>,
        step: u64,
        rng: &mut Rng,
    ) {
        for client in clients {
            let free = world.is_alive(client) && !self.waiting.contains(&client);
            if !rng.chance(Probability::percent(50)) || !free {
                continue;
            }
            self.waiting.insert(client);
            let key = rng.below(KEYS);
            if let Some(Node::Http(http)) = world.agent(client) {
                let line = http.user.command(&format!("k{key}"), &format!("v{step}-{client}"), rng);
                world.command(client, USER, &line);
                continue;
            }
            let line = match rng.below(20) {
                0..9 => format!("put k{key} v{step}-{client}"),
                9..17 => format!("get k{key}"),
                _ => format!("delete k{key}"),
            };
            world.command(client, USER, &line);
        }
    }
}

/// The peer id of the first or only store. The next ids belong to the other stores, and then to the clients.
const STORE: Peer = Peer(0);
/// The number of stores if the log is replicated.
const STORES: u32 = 3;
/// The port at which a store receives requests.
const REQUESTS: Port = Port(1);
/// The number of keys. It is small so that clients contend for them.
const KEYS: u64 = 4;
/// The control session in which each user sends commands to their client.
const USER: Session = Session(1);
/// The maximum clock drift of a store, in parts per million.
const DRIFT_PPM_MAX: i32 = 24_000;

impl<M: ServiceMessage + 'static> Cluster<M> {
    /// One store with a local log.
    fn new(plan: &Plan, make_store: fn(u32) -> Store<M>) -> Self {
        Self::with(plan, 1, Box::new(move |clients, _, _| make_store(clients)))
    }
}

impl Cluster<ReplicatedMessage<Message, KvsMessage>> {
    /// Three stores with a replicated log.
    pub fn replicated(plan: &Plan) -> Self {
        Self::replicated_of(plan, Kvs::new)
    }
}

impl<M: ServiceMessage + 'static> Cluster<ReplicatedMessage<Message, M>> {
    /// Three stores with a replicated log, with stores created by `make_kvs`.
    pub fn replicated_of<A: Agent<Msg = M> + 'static>(plan: &Plan, make_kvs: fn(u32) -> A) -> Self {
        let options = options(plan.seed);
        let greets = (plan.carrier == Carrier::Datagram).then_some((Duration::from_millis(100), 2));
        let make_store = move |clients: u32, peer: Peer, seed: u64| {
            let names: Vec<String> = (0..STORES).map(store_name).collect();
            let name = store_name(peer.0);
            let raft = Raft::new(options.clone(), &name, &names, seed).with_identity();
            let identity = Identity { name, life: seed, greets };
            Box::new(Replicated::new(raft, make_kvs(clients), identity)) as Store<_>
        };
        let mut cluster = Self::with(plan, STORES, Box::new(make_store));
        if plan.faults.contains(&Fault::Drift) {
            let mut rng = Rng::new(plan.seed ^ DRIFTS);
            let (fastest, span) = (DRIFT_PPM_MAX, 2 * DRIFT_PPM_MAX.unsigned_abs() + 1);
            let drift = |_| i32::try_from(rng.below(u64::from(span))).expect("a small number") - fastest;
            cluster.drifts = (0..STORES).map(drift).collect();
        }
        cluster
    }
}

/// Picks the Raft options. In two thirds of the runs, logs are compacted so early that a store which was down
/// for a while must install another store's snapshot.
fn options(seed: u64) -> Options {
    let mut rng = Rng::new(seed ^ OPTIONS);
    Options {
        cache_bytes_max: [200, 2_000, 1_000_000][rng.index(3)],
        compact_bytes: [400, 2_000, 1_000_000][rng.index(3)],
        keep_after: Duration::from_millis([20, 200][rng.index(2)]),
        part_bytes_max: [60, 1_000][rng.index(2)],
        ..Options::default()
    }
}

fn store_name(number: u32) -> String {
    format!("store-{}", number + 1)
}

/// An arbitrary constant that gives clock drifts their own random stream.
const DRIFTS: u64 = 0x6472_6966_7473_0000;
/// An arbitrary constant that gives the Raft options their own random stream.
const OPTIONS: u64 = 0x6f70_7469_6f6e_7300;

impl<M: ServiceMessage> Cluster<M> {
    /// Omits the clients, for workloads that talk to the stores directly.
    #[must_use]
    pub fn without_clients(mut self) -> Self {
        self.clients = 0;
        self
    }

    fn with(plan: &Plan, stores: u32, make_store: MakeStore<M>) -> Self {
        let clients = plan.servers.saturating_sub(stores).max(1);
        let drifts = Vec::new();
        Self {
            stores,
            clients,
            make_store,
            drifts,
            forgetful_disks: false,
            moves: AddressSwaps::of(plan, stores),
            users: Rc::default(),
        }
    }

    pub fn stores(&self) -> impl Iterator<Item = Peer> + Clone + use<M> {
        (0..self.stores).map(Peer)
    }

    pub fn clients(&self) -> impl Iterator<Item = Peer> + use<M> {
        (self.stores..self.stores + self.clients).map(Peer)
    }

    fn add(&mut self, world: &mut World<Node<M>>, peer: Peer, name: String) {
        let agent = self.make(peer, world.seed_for(peer));
        assert_eq!(world.add(agent), peer, "agents are numbered in the order added");
        world.name(peer, name);
    }

    /// Gives a store the disk, routes and links that its log needs.
    fn connect_store(&self, world: &mut World<Node<M>>, store: Peer) {
        if self.stores == 1 {
            return world.give_log(store);
        }
        world.give_store(store);
        if let Some(&drift) = self.drifts.get(store.index()) {
            world.drift(store, drift);
        }
        let others = self.stores().filter(|other| *other != store);
        let others: Vec<(Peer, Port)> = others.map(|other| (other, Port::LOG)).collect();
        world.route(store, LOG_ROUTE, &others);
        for other in (0..store.0).map(Peer) {
            world.link(other, store);
        }
    }
}

impl<M: ServiceMessage> Service for Cluster<M> {
    type Agent = Node<M>;

    fn make(&mut self, peer: Peer, seed: u64) -> Node<M> {
        if peer.0 < self.stores {
            return Node::Store((self.make_store)(
                sessions_max::<M>(self.clients),
                self.moves.addresses.server_at(peer),
                seed,
            ));
        }
        if M::HAS_PORT && peer.0.is_multiple_of(2) {
            return Node::Http(Box::new(HttpClient::new(seed)));
        }
        // Use a short timeout, so that clients give up occasionally and the checkers also see calls without a
        // response.
        let retry_policy = RetryPolicy {
            first: Duration::from_millis(40),
            longest: Duration::from_millis(300),
            give_up: Duration::from_millis(1500),
        };
        Node::Client(Box::new(Client::new(Rng::new(seed), retry_policy, &["kvs".to_owned()])))
    }

    fn build(&mut self, world: &mut World<Node<M>>, _: &Plan) {
        let (stores, clients) = (self.stores(), self.clients());
        for store in stores.clone() {
            self.add(world, store, if self.stores == 1 { "store".to_owned() } else { store_name(store.0) });
            self.connect_store(world, store);
        }
        for client in clients {
            self.add(world, client, format!("client-{client}"));
            let targets: Vec<(Peer, Port)> = stores.clone().map(|store| (store, REQUESTS)).collect();
            for &(store, _) in &targets {
                world.link(store, client);
            }
            world.route(client, "kvs", &targets);
        }
    }

    fn act(&mut self, world: &mut World<Node<M>>, step: u64, rng: &mut Rng) {
        self.users.borrow_mut().act(world, self.clients(), step, rng);
        let stores: Vec<Peer> = self.stores().collect();
        if let Some(pair) = self.moves.draw(&stores) {
            exchange(self, world, &self.moves.addresses.clone(), pair);
        }
    }

    fn last_act(&mut self, world: &mut World<Node<M>>) {
        self.users.borrow_mut().closing = true;
        for client in self.clients() {
            for key in 0..KEYS {
                world.command(client, USER, &format!("get k{key}"));
            }
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node<M>>>> {
        let mut checkers: Vec<Box<dyn Checker<Node<M>>>> = vec![
            Box::new(Linearizable::new(Rc::clone(&self.users))),
            Box::new(Answered::new(Rc::clone(&self.users))),
        ];
        if self.stores == 1 {
            checkers.insert(1, Box::new(Durable::default()));
        }
        checkers
    }

    fn quorums(&self, _: &World<Node<M>>) -> Vec<Quorum> {
        vec![Quorum::majority(self.stores())]
    }

    fn begin_phase(&mut self, _: &mut World<Node<M>>, _: u64) {
        self.users.borrow_mut().begin_phase(self.clients());
    }

    fn check_phase(&mut self, world: &mut World<Node<M>>) -> Result<(), String> {
        self.users.borrow_mut().check_phase(world)
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 40)
    }

    fn severity(&self, plan: &Plan) -> Severity {
        let defaults = Severity::of(plan);
        Severity {
            // Most faults hit clients, which outnumber the stores, but only faults that hit a store are
            // interesting. To get enough of those, make faults frequent and short.
            per_step: Probability::percent(40),
            longest: defaults.longest.min(Duration::from_millis(400)),
            disks: self.stores > 1,
            ..defaults
        }
    }

    fn spares(&self, world: &World<Node<M>>, peer: Peer) -> bool {
        !self.stores().filter(|store| *store != peer).all(|store| world.is_sound_member(store))
    }

    fn settings(&self, plan: &Plan) -> Settings {
        let mut settings = Settings::of(plan);
        settings.forgetful_disks = self.forgetful_disks;
        // Use a slow disk, so that crashes often happen between a request and its commit.
        settings.syncing = Delay::uniform_ms(0, 20);
        // Shorten the tail of the message delay distribution, so that no client times out in a run without
        // faults. A client's first command is the slowest, since it takes four messages: two to open a
        // session and two for the request.
        if let Delay::LongTailed { usual_excess, .. } = &mut settings.delay {
            *usual_excess /= 10;
        }
        settings
    }
}

#[cfg(test)]
mod tests;
