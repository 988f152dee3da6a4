//! One simulated run: the service's agents in a world, with clients, resharding and clock jumps. Each agent
//! is a separate server, so the agents of a box can also fail independently.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::{Calendar, POSSIBLE_FROM_MS, Time};
use ovid_agent::{Attrs, Configure, LogKeeper, Peer, Port, Setup};
use ovid_log::front::{Front, parse_route};
use ovid_log::raft::{Options, Raft};
use ovid_log::replicated::{Goal, Identity, Replicated};
use ovid_log::shard::{BatchSize, Shard};
use ovid_server::config::{AgentId, Entry, LogChoice};
use ovid_sim::{Checker, Delay, HttpReply, Plan, Quorum, Service, Settings, Severity, World};
use serde_json::json;

use super::clients::PORT;
use super::layout::Layout;
use super::model::{Failure, Model};
use super::node::{Node, TypedFront};
use super::observer::Observer;
use super::upgrade::Previous;
use super::{Simulation, counterexample};
use crate::replica::Journal;
use crate::{Replica, StateMachine};

pub(super) struct Cluster<S: StateMachine> {
    layout: Layout,
    seed: u64,
    /// The number of shards to which each front has routes.
    fronts: BTreeMap<Peer, usize>,
    /// Each agent's wall clock. They are up to [`SKEW_MS_MAX`] apart.
    calendars: Vec<Calendar>,
    retries: Rng,
    observer: Rc<RefCell<Observer<S>>>,
    previous: Option<Previous>,
    /// The replicas that still run the previous version.
    outdated: BTreeSet<Peer>,
}

/// What is needed to start a replica of any version.
pub(super) struct Member {
    name: String,
    shard: u32,
    journal: Journal,
    calendar: Calendar,
    options: Options,
    goal: Goal,
    seed: u64,
}

pub(super) fn replica<S: StateMachine>(member: Member) -> Node {
    let (Member { name, shard, journal, calendar, options, goal, seed }, attrs) = (member, Attrs::default());
    let setup = Setup::new(&name, &attrs, &[], seed).with_calendar(calendar);
    let replica = Replica::<S>::configure(&mut setup.with_shard(shard)).expect("the configuration is valid");
    let shard = Shard::new(replica.with_journal(journal), shard, LogKeeper::Members)
        .with_batch_size(BatchSize { keys: 2, bytes: 10_000 });
    let raft = Raft::new(options, &name, &goal.voters, seed).with_identity();
    Node(Box::new(Replicated::new(raft, shard, Identity { name, life: seed, greets: None }).with_goal(goal)))
}

impl<S: StateMachine> Cluster<S> {
    pub(super) fn new(simulation: &Simulation<S>, layout: Layout, plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed ^ SEED_SALT);
        let (mut fronts, mut replicas) = (BTreeMap::new(), BTreeMap::new());
        for (peer, (id, entry)) in (0..).map(Peer).zip(&layout.agents) {
            match entry.part().and_then(|part| part.shard) {
                Some(shard) => drop(replicas.insert(peer, (id.to_string(), shard - 1, Journal::default()))),
                None => drop(fronts.insert(peer, layout.shards.0)),
            }
        }
        let previous = simulation.previous_in(plan);
        let outdated = replicas.keys().copied().filter(|_| previous.is_some()).collect();
        let mut observer =
            Observer::new(simulation.workload.clone(), fronts.keys().copied().collect(), replicas);
        observer.clients.is_upgrade = previous.is_some();
        let retries = rng.fork();
        let calendars =
            layout.agents.iter().map(|_| Calendar::new(POSSIBLE_FROM_MS + rng.below(SKEW_MS_MAX)));
        let (calendars, observer) = (calendars.collect(), Rc::new(RefCell::new(observer)));
        Self { layout, seed: plan.seed, fronts, calendars, retries, observer, previous, outdated }
    }

    /// If `checker` is an invariant, describes the few commands that violate it.
    pub(super) fn counterexample(&self, checker: &str) -> Option<String> {
        let Observer { workload, model, .. } = &*self.observer.borrow();
        let (_, invariant) = workload.invariants.iter().find(|(name, _)| *name == checker)?;
        counterexample::describe(&model.history, invariant)
    }

    /// Restarts a replica with the new version. One that is down gets it when it restarts.
    pub(super) fn upgrade(&mut self, world: &mut World<Node>, peer: Peer) {
        if self.outdated.remove(&peer) && world.is_alive(peer) {
            world.crash(peer);
            let agent = self.make(peer, world.seed_for(peer));
            world.restart(peer, agent);
        }
    }

    pub(super) fn has_history(&self) -> bool {
        !self.observer.borrow().model.history.is_empty()
    }

    /// Applies the run's commands to a new model.
    pub(super) fn apply_again(&self) -> Result<(), Failure> {
        let (observer, mut model) = (self.observer.borrow(), Model::default());
        observer
            .model
            .history
            .iter()
            .try_for_each(|first| model.apply(&observer.workload, "the first execution", first))
    }

    fn entry(&self, peer: Peer) -> &Entry {
        &self.layout.agents[peer.index()].1
    }

    /// An agent's routes, without those to shards that a front does not know yet.
    fn routes(&self, peer: Peer) -> Vec<(String, Vec<(Peer, Port)>)> {
        let is_known = |name: &str| {
            self.fronts
                .get(&peer)
                .zip(parse_route(name))
                .is_none_or(|(shards, (_, shard, _))| shard < *shards)
        };
        let peer_of =
            |id: &AgentId| (0..).map(Peer).zip(&self.layout.agents).find(|(_, agent)| agent.0 == *id);
        let routes = self.entry(peer).routes.iter().filter(|(name, _)| is_known(name));
        let targets = |(id, port): (&AgentId, &Port)| Some((peer_of(id)?.0, *port));
        routes.map(|(name, route)| (name.clone(), route.0.iter().filter_map(targets).collect())).collect()
    }

    fn connect(&self, world: &mut World<Node>, peer: Peer) {
        for (name, targets) in self.routes(peer) {
            for (target, _) in &targets {
                world.link(peer, *target);
            }
            world.route(peer, &name, &targets);
        }
    }

    fn grow(&mut self, world: &mut World<Node>, front: Peer) {
        if self.fronts.insert(front, self.layout.shards.1) != Some(self.layout.shards.1) {
            self.connect(world, front);
        }
    }

    fn front(&self, peer: Peer, seed: u64) -> Front {
        let mut attrs = self.entry(peer).attrs.clone();
        attrs.0.retain(|name, _| name == "timeout_ms");
        attrs.0.insert("http".to_owned(), json!(format!("127.0.0.1:{PORT}")));
        // Clock jumps must not expire the idempotency key of a call that is still in flight.
        attrs.0.insert("idempotency_ms".to_owned(), json!(u64::MAX));
        let routes: Vec<String> = self.routes(peer).into_iter().map(|(name, _)| name).collect();
        let (division, gateway) = (Replica::<S>::division(), Replica::<S>::gateway());
        let mut setup = Setup::new("front", &attrs, &routes, seed);
        Front::configure(&mut setup, division.expect("a replica has one"))
            .and_then(|front| front.with_gateway(&mut setup, gateway))
            .expect("the configuration is valid")
    }

    fn replica(&self, peer: Peer, seed: u64) -> Node {
        let (name, shard, journal) = self.observer.borrow().replicas[&peer].clone();
        // A log without replicas is simulated as a Raft group of one.
        let alone = || Goal { voters: vec![name.clone()], standbys: Vec::new(), leads: true };
        let goal = self.entry(peer).goal().unwrap_or_else(alone);
        let options = match &self.entry(peer).log {
            LogChoice::Replicated(log) => log.options.clone(),
            _ => Options::default(),
        };
        // Runs are short, so most of them take snapshots and compact their logs much earlier than usual.
        let mut rng = Rng::new(self.seed ^ SEED_SALT);
        let options = Options {
            cache_bytes_max: [400, 1_000_000][rng.index(2)],
            compact_bytes: [400, 2_000, 1_000_000][rng.index(3)],
            keep_after: Duration::from_millis([20, 200][rng.index(2)]),
            part_bytes_max: 1_000,
            ..options
        };
        let calendar = self.calendars[peer.index()].clone();
        let start = self.previous.filter(|_| self.outdated.contains(&peer)).unwrap_or(replica::<S>);
        start(Member { name, shard, journal, calendar, options, goal, seed })
    }

    /// Moves all wall clocks forward, so that long leases also expire during a run.
    fn jump(&self, now: Time, rng: &mut Rng) {
        let now_ms = self.calendars[0].unix_ms(now);
        let next =
            self.observer.borrow().model.next_scheduled().map(|(due_ms, _)| due_ms.saturating_sub(now_ms));
        let random = 100 * 10_u64.pow(u32::try_from(rng.below(7)).expect("it is small"));
        let jump_ms =
            next.filter(|_| rng.chance(Probability::percent(70))).unwrap_or(random).min(JUMP_MS_MAX);
        for calendar in &self.calendars {
            calendar.set(now, calendar.unix_ms(now) + jump_ms);
        }
    }
}

impl<S: StateMachine> Service for Cluster<S> {
    type Agent = Node;

    fn make(&mut self, peer: Peer, seed: u64) -> Node {
        if self.fronts.contains_key(&peer) {
            Node(Box::new(TypedFront(self.front(peer, seed))))
        } else {
            self.replica(peer, seed)
        }
    }

    fn build(&mut self, world: &mut World<Node>, _: &Plan) {
        for peer in (0..).map(Peer).take(self.layout.agents.len()) {
            let agent = self.make(peer, world.seed_for(peer));
            world.add(agent);
            world.name(peer, self.layout.agents[peer.index()].0.as_str());
            if !self.fronts.contains_key(&peer) {
                world.give_store(peer);
            }
        }
        for peer in world.peers() {
            self.connect(world, peer);
        }
    }

    fn act(&mut self, world: &mut World<Node>, _: u64, rng: &mut Rng) {
        {
            let Observer { workload, model, clients, .. } = &mut *self.observer.borrow_mut();
            clients.act(workload, model, world, &mut rng.fork());
        }
        if rng.chance(Probability::percent(4)) {
            self.jump(world.now(), &mut rng.fork());
        }
        if let Some(&peer) = self.outdated.first()
            && rng.fork().chance(Probability::percent(3))
        {
            self.upgrade(world, peer);
        }
        // The boxes reload the configuration at different times.
        let has_begun = self.fronts.values().any(|shards| *shards > self.layout.shards.0);
        for front in self.fronts.clone().into_keys() {
            if rng.chance(Probability::millionths(if has_begun { 200_000 } else { 4_000 })) {
                self.grow(world, front);
            }
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node>>> {
        Observer::checkers(&self.observer)
    }

    fn replied(&mut self, world: &mut World<Node>, reply: &HttpReply) {
        self.observer.borrow_mut().clients.retry(reply, world, &mut self.retries);
    }

    fn last_act(&mut self, world: &mut World<Node>) {
        for peer in self.outdated.clone() {
            self.upgrade(world, peer);
        }
        for front in self.fronts.clone().into_keys() {
            self.grow(world, front);
        }
        let mut observer = self.observer.borrow_mut();
        // This time is later than the last request, so some scheduled commands can be triggered only by the
        // leaders' ticks.
        observer.end_ms = self.calendars[0].unix_ms(world.now()) + 2000;
        observer.clients.probe(world, &mut self.retries);
    }

    fn quorums(&self, _: &World<Node>) -> Vec<Quorum> {
        let mut shards: BTreeMap<u32, Vec<Peer>> = BTreeMap::new();
        let mut standbys = Vec::new();
        for (&peer, (name, shard, _)) in &self.observer.borrow().replicas {
            let is_voter = self.entry(peer).goal().is_none_or(|goal| goal.voters.contains(name));
            if is_voter { shards.entry(*shard).or_default() } else { &mut standbys }.push(peer);
        }
        let others = [Quorum::any(1, self.fronts.keys().copied()), Quorum::any(0, standbys)];
        shards.into_values().map(Quorum::majority).chain(others).collect()
    }

    fn begin_phase(&mut self, world: &mut World<Node>, _: u64) {
        // A front cannot reach the keys that have moved to shards which its configuration lacks.
        for front in self.fronts.clone().into_keys() {
            self.grow(world, front);
        }
        self.observer.borrow_mut().clients.probe(world, &mut self.retries);
    }

    fn check_phase(&mut self, _: &mut World<Node>) -> Result<(), String> {
        self.observer.borrow().clients.unanswered().map_or(Ok(()), Err)
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 40)
    }

    fn severity(&self, plan: &Plan) -> Severity {
        let per_step = Probability::percent([5, 15, 40][Rng::new(plan.seed ^ SEED_SALT).fork().index(3)]);
        Severity { per_step, crashed_max: self.layout.agents.len(), disks: true, ..Severity::of(plan) }
    }

    /// A shard survives the loss of one disk, provided that it has three voters and all others are intact.
    fn spares(&self, world: &World<Node>, peer: Peer) -> bool {
        let replicas = &self.observer.borrow().replicas;
        let Some((_, shard, _)) = replicas.get(&peer) else { return false };
        let mut others = replicas.iter().filter(|(other, replica)| **other != peer && replica.1 == *shard);
        self.entry(peer).goal().is_none_or(|goal| goal.voters.len() < 3)
            || !others.all(|(other, _)| world.is_sound_member(*other))
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(60)
    }

    fn settings(&self, plan: &Plan) -> Settings {
        // Slow disks make crashes between a request and its commit common.
        Settings { syncing: Delay::uniform_ms(0, 20), ..Settings::of(plan) }
    }
}

const SKEW_MS_MAX: u64 = 20;
/// About a year.
const JUMP_MS_MAX: u64 = 1 << 35;
/// An arbitrary constant that makes these generators' seeds differ from the world's.
const SEED_SALT: u64 = 0x0063_6C75_7374_6572;
