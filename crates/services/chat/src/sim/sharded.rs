//! The scenario `messenger-sharded`: the users and checkers of `messenger`, on a sharded chat.
//!
//! The first three agents are fronts, the servers that clients connect to. The users come next, and then
//! three members per shard. The chat starts with one to three shards, and grows to three during the run as
//! its servers load the new configuration one by one. A chat that starts with one shard is unsharded at
//! first, so that shard's members serve the clients directly.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedSet;
use ovid_agent::{Attrs, Configure, Peer, Port, Setup};
use ovid_log::front::route;
use ovid_log::raft::Raft;
use ovid_log::replicated::{Identity, LOG_ROUTE, Replicated};
use ovid_sim::address_swaps::AddressSwaps;
use ovid_sim::{
    Carrier, Checker, Delay, Fault, Outcome, Plan, Quorum, Scenario, Service, Settings, Severity, World,
    run_service,
};
use ovid_trace::Event;
use serde_json::json;

use super::node::{Node, Server};
use super::{Chat, MessengerScenario, SERVERS, Setting, TAGS, address, servers_of};
use crate::service::Messenger;
use crate::service::shards::{Member, ShardFront};

#[derive(Clone, Copy, Debug, Default)]
pub struct ShardedScenario;

impl Scenario for ShardedScenario {
    fn name(&self) -> &'static str {
        "messenger-sharded"
    }

    fn about(&self) -> &'static str {
        "a chat that grows to three shards behind three routing servers (0 to 2), and its users: the guarantees of messenger"
    }

    fn default_plan(&self) -> Plan {
        Plan { servers: 19, steps: 300, ..MessengerScenario.default_plan() }
    }

    fn carriers(&self) -> &'static [Carrier] {
        MessengerScenario.carriers()
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        MessengerScenario.faults(carrier)
    }

    fn servers_max(&self) -> u32 {
        MessengerScenario.servers_max()
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut ShardedChat::new(plan), plan, trace)
    }
}

pub(super) struct ShardedChat {
    pub(super) chat: Chat,
    /// The number of shards at the beginning.
    pub(super) begins_with: u32,
    /// The fronts, and the members of the first shard, that have loaded the configuration with all shards.
    reloaded: SortedSet<Peer>,
    /// The step at which servers start loading that configuration.
    grows_at: u64,
    recent_bytes_max: usize,
}

impl ShardedChat {
    pub(super) fn new(plan: &Plan) -> Self {
        let setting =
            Setting { clusters: 1, moves: 0, parts: 0, lost: None, quirks: false, ..Setting::of(plan) };
        let servers = plan.servers.saturating_sub(SHARDS * SERVERS);
        let mut chat = Chat::new(&Plan { servers, ..plan.clone() }, setting, |messenger| messenger);
        // Disable the fault that moves servers and their disks to other addresses, because fronts have no
        // disks.
        chat.moves = AddressSwaps::of(&Plan { faults: BTreeSet::new(), ..plan.clone() }, SERVERS);
        let mut rng = Rng::new(plan.seed ^ GROWTH);
        Self {
            chat,
            begins_with: [1, 2, SHARDS][rng.index(3)],
            reloaded: SortedSet::new(),
            grows_at: rng.between(20..=120),
            recent_bytes_max: [60_000, 10_000_000][rng.index(2)],
        }
    }

    fn members(&self, shard: u32) -> impl Iterator<Item = Peer> + use<> {
        let first =
            SERVERS + u32::try_from(self.chat.users.len()).expect("the count is small") + shard * SERVERS;
        (first..first + SERVERS).map(Peer)
    }

    fn shard_of(&self, peer: Peer) -> Option<u32> {
        (0..SHARDS).find(|shard| self.members(*shard).any(|member| member == peer))
    }

    /// The number of shards in the configuration of a server.
    fn configured(&self, peer: Peer) -> u32 {
        if self.reloaded.contains(&peer) { SHARDS } else { self.begins_with }
    }

    /// The routes of a front. Each front prefers a different member of each shard.
    fn routes(&self, front: Peer) -> Vec<(String, Peer)> {
        let of_shard = |shard: u32| {
            self.members(shard)
                .map(move |member| (route(PORT, shard as usize, (member.0 + front.0) % SERVERS), member))
        };
        (0..self.configured(front).max(2)).flat_map(of_shard).collect()
    }

    fn set_routes(&self, world: &mut World<Node>, front: Peer) {
        for (name, member) in self.routes(front) {
            world.route(front, &name, &[(member, PORT)]);
            world.link(front, member);
        }
    }

    fn attrs(&self, peer: Peer) -> Attrs {
        let attrs = json!({
            "clients": address(peer).to_string(),
            "group_tag": TAGS[0],
            "accounts": crate::service::AccountSettings::UNRESTRICTED,
            "password": {"memory_kib": 8, "passes": 1},
            "limits": {"open_bytes_max": self.chat.setting.open_bytes_max},
        });
        let mut attrs = serde_json::from_value(attrs).expect("an object");
        self.chat.setting.add_gateways(peer, &mut attrs);
        attrs
    }

    fn member(&self, peer: Peer, shard: u32, setup: Setup<'_>, seed: u64) -> Server {
        let names: Vec<String> = self.members(shard).map(|member| self.name(member)).collect();
        let raft = Raft::new(self.chat.setting.options.clone(), setup.id(), &names, seed).with_identity();
        let identity = Identity { name: self.name(peer), life: seed, greets: None };
        let mut setup = setup.with_shard(shard);
        if shard == 0 && self.configured(peer) == 1 {
            let messenger = Messenger::configure(&mut setup).expect("the attributes are valid");
            return Box::new(Replicated::new(raft, messenger, identity));
        }
        let member = Member::configure(&mut setup).expect("the attributes are valid");
        Box::new(Replicated::new(raft, member.with_recent_bytes_max(self.recent_bytes_max), identity))
    }

    fn name(&self, server: Peer) -> String {
        let number = server.0 % SERVERS + 1;
        self.shard_of(server)
            .map_or_else(|| format!("chat@{number}"), |shard| format!("chat-{number}.s{}", shard + 1))
    }

    /// Makes the servers that `is_due` selects load the configuration with all shards.
    fn reload(&mut self, world: &mut World<Node>, mut is_due: impl FnMut() -> bool) {
        for peer in servers_of(0).chain(self.members(0)) {
            if !is_due() || !world.is_alive(peer) || !self.reloaded.insert(peer) {
                continue;
            }
            if peer.0 < SERVERS {
                self.set_routes(world, peer);
            } else if self.begins_with == 1 {
                world.crash(peer);
                let agent = self.make(peer, world.seed_for(peer));
                world.restart(peer, agent);
            }
        }
    }
}

impl Service for ShardedChat {
    type Agent = Node;

    fn make(&mut self, peer: Peer, seed: u64) -> Node {
        let (name, attrs) = (self.name(peer), self.attrs(peer));
        let routes: Vec<String> = self.routes(peer).into_iter().map(|(name, _)| name).collect();
        let calendar = self.chat.calendars[peer.index() % SERVERS as usize].clone();
        let mut setup = Setup::new(&name, &attrs, &routes, seed).with_calendar(calendar);
        match self.shard_of(peer) {
            Some(shard) => Node::Server(self.member(peer, shard, setup, seed)),
            None if peer.0 < SERVERS => {
                Node::without_log(ShardFront::configure(&mut setup).expect("the attributes are valid"))
            }
            None => self.chat.make(peer, seed),
        }
    }

    fn build(&mut self, world: &mut World<Node>, _: &Plan) {
        let first_servers: Vec<_> = self.members(0).filter(|_| self.begins_with == 1).map(address).collect();
        for user in &mut self.chat.users {
            user.servers[0].extend(&first_servers);
        }
        let users: Vec<_> = self
            .chat
            .users
            .iter()
            .map(|user| (user.device, format!("{}-{}", user.name, user.device)))
            .collect();
        let members: Vec<Peer> = (0..SHARDS).flat_map(|shard| self.members(shard)).collect();
        let named = |server: Peer| (server, self.name(server));
        let all: Vec<_> =
            servers_of(0).map(named).chain(users).chain(members.iter().copied().map(named)).collect();
        for (peer, name) in all {
            let agent = self.make(peer, world.seed_for(peer));
            assert_eq!(world.add(agent), peer, "agents are numbered in the order in which they are added");
            world.name(peer, name);
        }
        for shard in members.chunks(SERVERS as usize) {
            for (&member, drift) in shard.iter().zip(&self.chat.setting.drifts) {
                world.give_store(member);
                world.drift(member, *drift);
                let others: Vec<_> =
                    shard.iter().filter(|other| **other != member).map(|other| (*other, Port::LOG)).collect();
                world.route(member, LOG_ROUTE, &others);
                for (other, _) in others {
                    world.link(member, other);
                }
            }
        }
        for front in servers_of(0) {
            self.set_routes(world, front);
            world.link(front, Peer((front.0 + 1) % SERVERS));
        }
    }

    fn act(&mut self, world: &mut World<Node>, step: u64, rng: &mut Rng) {
        let grows = step >= self.grows_at;
        self.reload(world, || rng.chance(Probability::percent(10)) && grows);
        self.chat.act(world, step, rng);
    }

    fn last_act(&mut self, world: &mut World<Node>) {
        self.reload(world, || true);
        self.chat.last_act(world);
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node>>> {
        self.chat.checkers()
    }

    fn quorums(&self, _: &World<Node>) -> Vec<Quorum> {
        let shards = (0..SHARDS).map(|shard| Quorum::majority(self.members(shard)));
        shards.chain([Quorum::any(1, servers_of(0))]).collect()
    }

    fn begin_phase(&mut self, world: &mut World<Node>, phase: u64) {
        self.reload(world, || true);
        self.chat.begin_phase(world, phase);
    }

    fn check_phase(&mut self, world: &mut World<Node>) -> Result<(), String> {
        self.chat.check_phase(world)
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 100)
    }

    fn severity(&self, plan: &Plan) -> Severity {
        self.chat.severity(plan)
    }

    fn spares(&self, world: &World<Node>, peer: Peer) -> bool {
        let mut members = self.shard_of(peer).into_iter().flat_map(|shard| self.members(shard));
        members.any(|other| other != peer && !world.is_sound_member(other))
    }

    fn patience(&self) -> Duration {
        self.chat.patience()
    }

    fn settings(&self, plan: &Plan) -> Settings {
        self.chat.settings(plan)
    }
}

const SHARDS: u32 = 3;
const PORT: Port = Port(1);
/// An arbitrary constant that is mixed into the seed to derive an independent random stream.
const GROWTH: u64 = 0x7368_6172_6473_2B31;
