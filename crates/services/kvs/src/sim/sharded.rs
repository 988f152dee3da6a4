//! The `kvs-sharded` scenario: the keys are divided among shards of three replicas each. Agents called fronts
//! route each client request to the right shard. The scenario checks the same per-key properties as the other
//! store scenarios.
//!
//! The store starts with one shard. At random steps, a front gets routes to more shards, which makes keys
//! migrate while faults are injected. One additional property is checked, *moved*: every migration finishes
//! once all faults have ended.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::{Agent, Attrs, LogKeeper, Peer, Port, Setup};
use ovid_log::front::{Front, route};
use ovid_log::raft::{Message, Raft};
use ovid_log::replicated::{Goal, Identity, LOG_ROUTE, Replicated, ReplicatedMessage};
use ovid_log::shard::{BatchSize, Divisible, Shard, ShardMessage, division};
use ovid_sim::{
    Carrier, Checker, Delay, Fault, Outcome, Plan, Quorum, Scenario, Service, Settings, Severity, World,
    run_service,
};
use ovid_trace::Event;

use super::checkers::{Answered, Linearizable};
use super::http_client::HttpClient;
use super::node::{Node, ServiceMessage, Store};
use super::{KEYS, KvsScenario, REQUESTS, USER, Users, options, sessions_max};
use crate::{Client, Kvs, RetryPolicy};

/// The scenario `kvs-sharded`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardedKvsScenario;

impl Scenario for ShardedKvsScenario {
    fn name(&self) -> &'static str {
        "kvs-sharded"
    }

    fn about(&self) -> &'static str {
        "a key-value store that grows from one shard to four, with three replicas each (servers 0 to 11), \
         two servers that find the shard of a key (12 and 13), and clients"
    }

    fn default_plan(&self) -> Plan {
        let defaults = KvsScenario.default_plan();
        Plan { servers: FIRST_CLIENT + 4, faults: self.faults(defaults.carrier), ..defaults }
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        carrier.faults().into_iter().chain([Fault::Damage, Fault::DiskError]).collect()
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Sharded::new(plan, crate::Store::from), plan, trace)
    }
}

type Msg<A> = ReplicatedMessage<Message, ShardMessage<<A as Agent>::Msg>>;

const SHARDS: u32 = 4;
const REPLICAS: u32 = 3;
const FRONTS: u32 = 2;
const FIRST_FRONT: u32 = SHARDS * REPLICAS;
const FIRST_CLIENT: u32 = FIRST_FRONT + FRONTS;

/// The scenario's agents, numbered in the order stores, fronts, clients.
pub(super) struct Sharded<A> {
    clients: u32,
    seed: u64,
    /// The handshake settings. Only datagram transports need a handshake, because they have no links. See
    /// [`Identity::greets`].
    greets: Option<(Duration, usize)>,
    /// How many shards each front has routes to.
    shards: SortedMap<Peer, u32>,
    /// Lets tests inject bugs into the stores.
    wrap: fn(Kvs) -> A,
    users: Rc<RefCell<Users>>,
}

impl<A: Divisible<Msg: ServiceMessage> + 'static> Sharded<A> {
    pub(super) fn new(plan: &Plan, wrap: fn(Kvs) -> A) -> Self {
        Self {
            clients: plan.servers.saturating_sub(FIRST_CLIENT).max(1),
            seed: plan.seed,
            greets: (plan.carrier == Carrier::Datagram)
                .then_some((Duration::from_millis(100), REPLICAS as usize - 1)),
            shards: SortedMap::new(),
            wrap,
            users: Rc::default(),
        }
    }

    fn clients(&self) -> impl Iterator<Item = Peer> + use<A> {
        (FIRST_CLIENT..FIRST_CLIENT + self.clients).map(Peer)
    }

    fn store(&self, peer: Peer, seed: u64) -> Store<Msg<A>> {
        let name = name_of(peer);
        let names: Vec<String> = shard_of(peer).map(name_of).collect();
        let raft = Raft::new(options(self.seed), &name, &names, seed).with_identity();
        let kvs = Kvs::new(sessions_max::<A::Msg>(self.clients));
        let kvs = if peer.0 < REPLICAS { kvs } else { kvs.of_later_shard() };
        let shard = Shard::new((self.wrap)(kvs), peer.0 / REPLICAS, LogKeeper::Members);
        let shard = shard
            .with_batch_size(BatchSize { keys: 1 + usize::from(self.seed.is_multiple_of(3)), bytes: 1000 });
        let goal = Goal { voters: names, standbys: Vec::new(), leads: peer.0.is_multiple_of(REPLICAS) };
        Box::new(
            Replicated::new(raft, shard, Identity { name, life: seed, greets: self.greets }).with_goal(goal),
        )
    }

    /// Gives a front routes to `more` additional shards, up to `SHARDS` in total.
    fn grow(&mut self, world: &mut World<Node<Msg<A>>>, front: Peer, more: u32) {
        let shards = self.shards.entry(front).or_default();
        let known = (*shards * REPLICAS) as usize;
        *shards = (*shards + more).min(SHARDS);
        for (name, store) in routes(*shards).skip(known) {
            world.route(front, &name, &[(store, REQUESTS)]);
        }
    }

    fn front(&self, peer: Peer, seed: u64) -> Front {
        let routes: Vec<String> =
            routes(self.shards.get(&peer).copied().unwrap_or(1)).map(|(name, _)| name).collect();
        let (name, attrs) = (name_of(peer), Attrs::default());
        Front::configure(&mut Setup::new(&name, &attrs, &routes, seed), division::<crate::Store>())
            .expect("all routes")
    }
}

/// All replicas of the shard that `store` belongs to.
fn shard_of(store: Peer) -> impl Iterator<Item = Peer> + Clone {
    let first = store.0 / REPLICAS * REPLICAS;
    (first..first + REPLICAS).map(Peer)
}

/// A front's route names, each with its target store.
fn routes(shards: u32) -> impl Iterator<Item = (String, Peer)> {
    (0..shards * REPLICAS)
        .map(|store| (route(REQUESTS, (store / REPLICAS) as usize, store % REPLICAS), Peer(store)))
}

fn name_of(peer: Peer) -> String {
    match peer.0 {
        store @ 0..FIRST_FRONT => format!("store-{}.s{}", store % REPLICAS + 1, store / REPLICAS + 1),
        front @ FIRST_FRONT..FIRST_CLIENT => format!("store@{}", front - FIRST_FRONT + 1),
        client => format!("client-{client}"),
    }
}

impl<A: Divisible<Msg: ServiceMessage> + 'static> Service for Sharded<A> {
    type Agent = Node<Msg<A>>;

    fn make(&mut self, peer: Peer, seed: u64) -> Node<Msg<A>> {
        match peer.0 {
            0..FIRST_FRONT => Node::Store(self.store(peer, seed)),
            FIRST_FRONT..FIRST_CLIENT => Node::Front(Box::new(self.front(peer, seed))),
            client if A::Msg::HAS_PORT && client % 4 < 2 => Node::Http(Box::new(HttpClient::new(seed))),
            _ => {
                let retry_policy = RetryPolicy {
                    first: Duration::from_millis(40),
                    longest: Duration::from_millis(300),
                    // The timeout is long because a read may have to wait for elections in two shards, and
                    // for a batch of keys to migrate between them.
                    give_up: Duration::from_secs(5),
                };
                Node::Client(Box::new(Client::new(Rng::new(seed), retry_policy, &["kvs".to_owned()])))
            }
        }
    }

    fn build(&mut self, world: &mut World<Node<Msg<A>>>, _: &Plan) {
        for peer in (0..FIRST_CLIENT + self.clients).map(Peer) {
            let agent = self.make(peer, world.seed_for(peer));
            assert_eq!(world.add(agent), peer, "agents are numbered in the order added");
            world.name(peer, name_of(peer));
        }
        for store in (0..FIRST_FRONT).map(Peer) {
            world.give_store(store);
            let others: Vec<(Peer, Port)> =
                shard_of(store).filter(|other| *other != store).map(|other| (other, Port::LOG)).collect();
            world.route(store, LOG_ROUTE, &others);
            others
                .iter()
                .filter(|(other, _)| *other < store)
                .for_each(|(other, _)| world.link(*other, store));
        }
        for front in (FIRST_FRONT..FIRST_CLIENT).map(Peer) {
            (0..FIRST_FRONT).for_each(|store| world.link(Peer(store), front));
            self.grow(world, front, 1);
        }
        for client in self.clients() {
            let front = Peer(FIRST_FRONT + client.0 % FRONTS);
            world.link(front, client);
            world.route(client, "kvs", &[(front, REQUESTS)]);
        }
    }

    fn act(&mut self, world: &mut World<Node<Msg<A>>>, step: u64, rng: &mut Rng) {
        self.users.borrow_mut().act(world, self.clients(), step, rng);
        let most = self.shards.values().copied().max().unwrap_or_default();
        for (front, shards) in self.shards.clone() {
            // A front that has fewer shards than another front soon catches up.
            if shards < most && rng.chance(Probability::percent(20)) {
                self.grow(world, front, most - shards);
            } else if rng.chance(Probability::percent(1)) {
                self.grow(world, front, 1 + u32::from(rng.below(4) == 0));
            }
        }
    }

    fn last_act(&mut self, world: &mut World<Node<Msg<A>>>) {
        self.users.borrow_mut().closing = true;
        let most = self.shards.values().copied().max().unwrap_or_default();
        for (front, shards) in self.shards.clone() {
            self.grow(world, front, most - shards);
        }
        for client in self.clients() {
            for key in 0..KEYS {
                world.command(client, USER, &format!("get k{key}"));
            }
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node<Msg<A>>>>> {
        vec![
            Box::new(Linearizable::new(Rc::clone(&self.users))),
            Box::new(Answered::new(Rc::clone(&self.users))),
            Box::new(Moved),
        ]
    }

    /// Each client knows only one front, so all fronts are needed.
    fn quorums(&self, _: &World<Node<Msg<A>>>) -> Vec<Quorum> {
        let shards = (0..SHARDS).map(|shard| Quorum::majority(shard_of(Peer(shard * REPLICAS))));
        shards.chain([Quorum::any(FRONTS as usize, (FIRST_FRONT..FIRST_CLIENT).map(Peer))]).collect()
    }

    /// Adds a shard in every third phase, so that keys also move between bare majorities.
    fn begin_phase(&mut self, world: &mut World<Node<Msg<A>>>, phase: u64) {
        let most = self.shards.values().copied().max().unwrap_or_default() + u32::from(phase % 3 == 2);
        for (front, shards) in self.shards.clone() {
            self.grow(world, front, most - shards);
        }
        self.users.borrow_mut().begin_phase(self.clients());
    }

    fn check_phase(&mut self, world: &mut World<Node<Msg<A>>>) -> Result<(), String> {
        self.users.borrow_mut().check_phase(world).and_then(|()| Moved.settled(world))
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 40)
    }

    fn severity(&self, plan: &Plan) -> Severity {
        let defaults = Severity::of(plan);
        let longest = defaults.longest.min(Duration::from_millis(400));
        Severity { per_step: Probability::percent(40), longest, disks: true, ..defaults }
    }

    /// Exempts a store from disk damage while another replica of its shard is unhealthy, so that each shard
    /// has at most one damaged disk at a time.
    fn spares(&self, world: &World<Node<Msg<A>>>, peer: Peer) -> bool {
        peer.0 < FIRST_FRONT
            && !shard_of(peer).filter(|store| *store != peer).all(|store| world.is_sound_member(store))
    }

    fn settings(&self, plan: &Plan) -> Settings {
        let mut settings = Settings::of(plan);
        settings.syncing = Delay::uniform_ms(0, 20);
        // Shorten the tail of the message delay distribution. Without faults no client should time out, even
        // though opening a session and completing a request through a front take eight messages.
        if let Delay::LongTailed { usual_excess, .. } = &mut settings.delay {
            *usual_excess /= 20;
        }
        settings
    }
}

/// Checks that every front eventually learns that the keys are divided among all the shards that it has
/// routes to.
struct Moved;

impl<M: ServiceMessage> Checker<Node<M>> for Moved {
    fn name(&self) -> &'static str {
        "moved"
    }

    fn check(&mut self, _: &World<Node<M>>) -> Result<(), String> {
        Ok(())
    }

    fn settled(&mut self, world: &World<Node<M>>) -> Result<(), String> {
        let difference = (FIRST_FRONT..FIRST_CLIENT).find_map(|front| world.agent(Peer(front))?.about());
        difference.map_or(Ok(()), Err)
    }
}
