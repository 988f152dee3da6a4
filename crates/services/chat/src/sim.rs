//! The scenario `messenger`: a replicated chat and its users. Users register, message each other and a group,
//! read, disconnect and return. Meanwhile servers and users crash and pause, connections and links break,
//! disk writes are torn, and the network is partitioned.
//!
//! A *native client* is ovid's own client, as opposed to a *class client*, the legacy client from 2017 that
//! never acknowledges messages.
//!
//! The seed decides whether there are one or two clusters. With two, each user registers in one, is a guest
//! in the other and moves between them, and the clusters are sometimes partitioned. At the end one cluster
//! may become permanently unreachable, and all users then move to the other.
//!
//! The checkers see only what users observe on their connections and in responses.

mod checkers;
mod journal;
mod node;
mod phases;
pub mod sharded;
#[cfg(test)]
mod tests;
mod user;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Agent, Attrs, Configure, Peer, Port, Session, Setup};
use ovid_log::raft::{Options, Raft};
use ovid_log::replicated::{Identity, LOG_ROUTE, Replicated};
use ovid_sim::address_swaps::{AddressSwaps, exchange};
use ovid_sim::{
    Carrier, Checker, Delay, FailureModel, Fault, Outcome, PartitionId, Plan, Quorum, Scenario, Service,
    Settings, Severity, World, run_service_with_rollbacks,
};
use ovid_trace::Event;

use self::checkers::{
    Answered, ClassReads, Delivered, History, Marks, NameReuse, Once, Order, Presence, Remembered,
    RuleChecker, Shown, Strangers, Times,
};
use self::journal::{CurrentClients, Journal, Observation};
use self::node::{Node, Server};
use self::user::{Identity as UserIdentity, Kind, User};
use crate::service::{AccountSettings, Messenger};

/// The scenario `messenger`.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessengerScenario;

impl Scenario for MessengerScenario {
    fn name(&self) -> &'static str {
        "messenger"
    }

    fn about(&self) -> &'static str {
        "a chat of one or two clusters of three servers (0 to 5) and its users: \
         acknowledged messages arrive once and in order, and only at their recipients"
    }

    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Stream;
        let (faults, failure_model) = (self.faults(carrier), FailureModel::Rst);
        Plan { servers: 12, seed: 1, faults, steps: 200, carrier, failure_model, wire: false }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        carrier.faults().into_iter().chain([Fault::Damage, Fault::DiskError, Fault::Drift]).collect()
    }

    fn servers_max(&self) -> u32 {
        64
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        let mut chat = Chat::new(plan, Setting::of(plan), |messenger| messenger);
        run_service_with_rollbacks(&mut chat, plan, trace)
    }
}

/// Builds a server that runs the chat agent, or a variant of it with an injected bug.
type MakeServer = Box<dyn Fn(Raft, Messenger, Identity) -> Server>;

struct Chat {
    setting: Setting,
    make_server: MakeServer,
    users: Vec<UserIdentity>,
    journal: Journal,
    current_clients: CurrentClients,
    moves: AddressSwaps,
    /// The current partition between clusters, and the time at which it ends.
    partition: Option<([PartitionId; 2], Time)>,
    /// The fault severity, or `None` to choose it at random.
    severity: Option<Severity>,
    /// The servers' wall clocks.
    calendars: Vec<Calendar>,
    calendar_rng: Rng,
    /// The length of the journal when the current phase of the fault `restarts` began.
    phase_begun: usize,
}

/// The random settings of one run.
#[expect(clippy::struct_excessive_bools, reason = "each is drawn on its own")]
struct Setting {
    options: Options,
    /// The servers' limit `open_bytes_max`.
    open_bytes_max: u64,
    on_the_way_bytes_max: usize,
    drifts: Vec<i32>,
    /// The percentage of steps in which a user sends a message.
    writes: u32,
    clusters: usize,
    /// The percentage of steps in which a user moves to another cluster.
    moves: u32,
    /// The percentage of steps that begin a partition between the clusters, unless one is already in effect.
    parts: u32,
    /// The cluster that is unreachable at the end.
    lost: Option<usize>,
    /// Whether users leave their groups.
    leaves_groups: bool,
    /// Whether one of the users is sometimes deleted.
    deletes: bool,
    /// Whether servers use the protocol variant that class clients need.
    quirks: bool,
    /// Whether IRC and HTTP clients are served.
    gateways: bool,
    calendars: CalendarSetting,
}

/// The settings for wall clock faults.
struct CalendarSetting {
    /// The percentage of steps that set a server's wall clock, either to a wrong time or to the correct one.
    sets: u32,
    /// An injected bug for testing the checkers: servers read the wall clock only once, at startup.
    reads_once: bool,
}

/// The number of servers in each cluster.
const SERVERS: u32 = 3;
/// The names of the clusters.
const TAGS: [&str; 2] = ["east", "west"];
const CLIENTS_PORT: u16 = 4001;
const IRC_PORT: u16 = 6667;
const HTTP_PORT: u16 = 8080;
const GROUP: &str = "g0";
/// The user who is sometimes deleted. This user has a single native client and is in no group.
const DELETED_USER: &str = "u4";
/// The session on which the scenario sends commands to the simulated users.
const COMMANDER: Session = Session(1);
/// The largest clock drift, in parts per million.
const DRIFT_PPM_MAX: u64 = 24_000;
/// The arbitrary wall-clock time at the start of a run.
const UNIX_MS: u64 = 1_700_000_000_000;
/// The offsets of wrong wall clocks: a year ahead, a year behind, a day ahead, or never set.
const WRONG_BY_MS: [i64; 4] = [31_536_000_000, -31_536_000_000, 86_400_000, -1_700_000_000_000];
/// Arbitrary constants that are mixed into the seed to derive independent random streams.
const SETTING: u64 = 0x6D65_7373_656E_6765;
const CALENDARS: u64 = 0x6361_6C65_6E64_6172;

impl Setting {
    fn of(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed ^ SETTING);
        let options = Options {
            cache_bytes_max: [500, 1_000_000][rng.index(2)],
            compact_bytes: [1_000, 20_000, 1_000_000][rng.index(3)],
            keep_after: Duration::from_millis([20, 300, 2_000][rng.index(3)]),
            part_bytes_max: [300, 10_000][rng.index(2)],
            ..Options::default()
        };
        // Draw every value whether or not the plan has the fault, so that removing a fault does not change
        // the other settings.
        let clusters = [1, 2][rng.index(2)];
        let drifts = (0..2 * SERVERS).map(|_| {
            let drift = i32::try_from(rng.below(2 * DRIFT_PPM_MAX + 1)).expect("the drift is small") - 24_000;
            if plan.faults.contains(&Fault::Drift) { drift } else { 0 }
        });
        let drifts = drifts.collect();
        let (moves, parts, lost) =
            ([1, 3][rng.index(2)], [0, 2, 10][rng.index(3)], [0, 1, 2, 2][rng.index(4)]);
        let parting = clusters > 1 && plan.faults.contains(&Fault::Partition);
        Self {
            options,
            drifts,
            open_bytes_max: [300, 1_000_000][rng.index(2)],
            on_the_way_bytes_max: [500, 256 * 1024][rng.index(2)],
            writes: [10, 40][rng.index(2)],
            clusters,
            moves: if clusters > 1 { moves } else { 0 },
            parts: if parting { parts } else { 0 },
            lost: (parting && lost < clusters).then_some(lost),
            leaves_groups: rng.index(2) == 0,
            deletes: rng.index(3) == 0,
            quirks: rng.index(4) == 0,
            gateways: false,
            calendars: CalendarSetting { sets: [0, 3, 10][rng.index(3)], reads_once: false },
        }
    }

    fn add_gateways(&self, server: Peer, attrs: &mut Attrs) {
        for (name, port) in [("irc", IRC_PORT), ("http", HTTP_PORT)].into_iter().filter(|_| self.gateways) {
            attrs.0.insert(name.to_owned(), SocketAddr::new(address(server).ip(), port).to_string().into());
        }
    }

    /// The servers of all clusters.
    fn servers(&self) -> impl Iterator<Item = Peer> + use<> {
        (0..self.clusters).flat_map(servers_of)
    }
}

fn servers_of(cluster: usize) -> impl Iterator<Item = Peer> {
    let first = u32::try_from(cluster).expect("the count is small") * SERVERS;
    (first..first + SERVERS).map(Peer)
}

fn cluster_of(server: Peer) -> usize {
    server.index() / SERVERS as usize
}

/// The client address of a node. Its IP address matches [`World::address`].
fn address(peer: Peer) -> SocketAddr {
    let [_, high, middle, low] = (peer.0 + 1).to_be_bytes();
    SocketAddr::from(([10, high, middle, low], CLIENTS_PORT))
}

/// The users' devices in a run: two for the first user, and one for each other user. Every third device runs
/// a class client. Some of the users are members of `GROUP`.
fn users(plan: &Plan, setting: &Setting) -> Vec<UserIdentity> {
    let clusters = setting.clusters;
    let servers: Vec<Vec<SocketAddr>> =
        (0..clusters).map(|cluster| servers_of(cluster).map(address).collect()).collect();
    let first = u32::try_from(servers.iter().flatten().count()).expect("the count is small");
    let count = plan.servers.saturating_sub(first).max(3);
    let name = |device: u32| format!("u{}", device.max(1));
    let members: Vec<String> = (2..count).filter(|device| device % 4 != 0).map(name).collect();
    let identity = |device: u32| UserIdentity {
        device: Peer(first + device),
        name: name(device),
        kind: if device % 3 == 2 { Kind::Class } else { Kind::Native },
        servers: servers.clone(),
        home: Peer(device.max(1)).index() % clusters,
        makes: (device == 0).then(|| (GROUP.to_owned(), members.clone())),
    };
    (0..count).map(identity).collect()
}

fn server_name(peer: Peer) -> String {
    format!("server-{}", peer.0 + 1)
}

impl Chat {
    /// Creates the service. `make` wraps each server's agent, for example to inject a bug.
    fn new<M>(plan: &Plan, setting: Setting, make: fn(Messenger) -> M) -> Self
    where
        M: Agent<Msg = crate::service::MessengerMessage> + 'static,
    {
        let make_server: MakeServer = Box::new(move |raft, messenger, identity| {
            Box::new(Replicated::new(raft, make(messenger), identity))
        });
        let (journal, current_clients) = (Journal::default(), CurrentClients::default());
        let users = users(plan, &setting);
        let calendars = setting.servers().map(|_| Calendar::new(UNIX_MS)).collect();
        let calendar_rng = Rng::new(plan.seed ^ CALENDARS);
        Self {
            moves: AddressSwaps::of(
                plan,
                u32::try_from(setting.servers().count()).expect("the count is small"),
            ),
            setting,
            make_server,
            users,
            journal,
            current_clients,
            partition: None,
            severity: None,
            calendars,
            calendar_rng,
            phase_begun: 0,
        }
    }

    /// Occasionally sets a server's wall clock, either to a very wrong time or to the correct one.
    fn set_calendars(&mut self) {
        let rng = &mut self.calendar_rng;
        let (sets, server) = (
            rng.chance(Probability::percent(self.setting.calendars.sets)),
            rng.index(self.calendars.len().max(1)),
        );
        let (is_wrong, by_ms) = (rng.index(2) == 0, WRONG_BY_MS[rng.index(WRONG_BY_MS.len())]);
        if let Some(calendar) = self.calendars.get(server).filter(|_| sets) {
            let unix_ms = if is_wrong { UNIX_MS.wrapping_add_signed(by_ms) } else { UNIX_MS };
            calendar.set(Time::ZERO, unix_ms);
        }
    }

    fn server(&self, peer: Peer, seed: u64) -> Server {
        let cluster = cluster_of(peer);
        let names: Vec<String> = servers_of(cluster).map(server_name).collect();
        let name = server_name(self.moves.addresses.server_at(peer));
        let open_bytes_max = self.setting.open_bytes_max;
        let others = (0..self.setting.clusters).filter(|other| *other != cluster);
        let others = others.map(|other| {
            let servers: Vec<String> = servers_of(other).map(|server| address(server).to_string()).collect();
            (TAGS[other], servers)
        });
        let attrs = serde_json::json!({
            "clients": address(peer).to_string(),
            "group_tag": TAGS[cluster],
            "cluster_secret": "open sesame",
            "accounts": AccountSettings::UNRESTRICTED,
            "clusters": others.collect::<SortedMap<_, _>>(),
            "quirks": self.setting.quirks,
            "password": {"memory_kib": 8, "passes": 1},
            "limits": {"open_bytes_max": open_bytes_max},
        });
        let mut attrs: Attrs = serde_json::from_value(attrs).expect("an object");
        self.setting.add_gateways(peer, &mut attrs);
        let calendar = self.calendars[peer.index()].clone();
        let calendar = if self.setting.calendars.reads_once {
            Calendar::new(calendar.unix_ms(Time::ZERO))
        } else {
            calendar
        };
        let mut setup = Setup::new(&name, &attrs, &[], seed).with_calendar(calendar);
        let messenger = Messenger::configure(&mut setup).expect("the attributes are valid");
        let raft = Raft::new(self.setting.options.clone(), &name, &names, seed).with_identity();
        (self.make_server)(raft, messenger, Identity { name, life: seed, greets: None })
    }

    /// The members of each group, by group name.
    fn members(&self) -> SortedMap<String, SortedSet<String>> {
        let makers = self.users.iter().filter_map(|user| Some((user, user.makes.as_ref()?)));
        let members = makers.map(|(user, (group, members))| {
            (group.clone(), members.iter().chain([&user.name]).cloned().collect())
        });
        members.collect()
    }

    /// Picks a random recipient: a user, or the sender's group.
    fn receiver(&self, writer: &UserIdentity, rng: &mut Rng) -> String {
        let is_member = self.members().get(GROUP).is_some_and(|members| members.contains(&writer.name));
        if is_member && rng.chance(Probability::percent(30)) {
            return GROUP.to_owned();
        }
        rng.pick(&self.users).map_or_else(String::new, |user| user.name.clone())
    }

    /// Picks the name of a random conversation whose history the user may request.
    fn conversation(&self, user: &UserIdentity, rng: &mut Rng) -> String {
        let with = self.receiver(user, rng);
        let tag = TAGS[rng.index(TAGS.len())];
        if rng.index(3) == 0 { format!("{with}@{tag}") } else { with }
    }

    /// Whether all users have logged in to every cluster and none was deleted.
    fn are_all_users_known(&self) -> bool {
        let journal = self.journal.borrow();
        let has_been_in = |name: &str, in_cluster: usize| {
            journal.iter().any(|seen| matches!(seen, Observation::LoggedIn { user, cluster, .. } if user == name && *cluster == in_cluster))
        };
        !journal.iter().any(|seen| matches!(seen, Observation::Deleting { .. }))
            && self
                .users
                .iter()
                .all(|user| (0..self.setting.clusters).all(|cluster| has_been_in(&user.name, cluster)))
    }

    /// Begins or ends a partition between the clusters. Some partitions also separate the users from one
    /// cluster.
    fn update_partition(&mut self, world: &mut World<Node>, rng: &mut Rng) {
        if self.partition.is_some_and(|(_, until)| until <= world.now()) {
            self.heal_partition(world);
        }
        let (parts, lasts) = (rng.chance(Probability::percent(self.setting.parts)), rng.between(50..=2_000));
        let (cluster, alone) = (rng.index(self.setting.clusters), rng.index(3) == 0);
        if parts && self.partition.is_none() {
            let others: Vec<Peer> = if alone {
                world.peers().filter(|peer| !servers_of(cluster).any(|server| server == *peer)).collect()
            } else {
                self.setting.servers().filter(|server| cluster_of(*server) != cluster).collect()
            };
            let one: Vec<Peer> = servers_of(cluster).collect();
            let until = world.now() + Duration::from_millis(lasts);
            self.partition = Some((world.partition(&one, &others), until));
        }
    }

    fn heal_partition(&mut self, world: &mut World<Node>) {
        for id in self.partition.take().into_iter().flat_map(|(both, _)| both) {
            world.heal(id);
        }
    }
}

impl Service for Chat {
    type Agent = Node;

    fn make(&mut self, peer: Peer, seed: u64) -> Node {
        match self.users.iter().find(|user| user.device == peer) {
            None => Node::Server(self.server(peer, seed)),
            Some(who) => Node::User(User::new(who.clone(), seed, &self.journal, &self.current_clients)),
        }
    }

    fn build(&mut self, world: &mut World<Node>, _: &Plan) {
        for peer in self.setting.servers() {
            let agent = self.make(peer, world.seed_for(peer));
            assert_eq!(world.add(agent), peer, "agents are numbered in the order in which they are added");
            world.name(peer, server_name(peer));
            world.give_store(peer);
            world.drift(peer, self.setting.drifts[peer.index()]);
            let others = || servers_of(cluster_of(peer)).filter(move |other| *other != peer);
            for other in others().filter(|other| *other < peer) {
                world.link(other, peer);
            }
            let others: Vec<(Peer, Port)> = others().map(|other| (other, Port::LOG)).collect();
            world.route(peer, LOG_ROUTE, &others);
        }
        for user in self.users.clone() {
            let agent = self.make(user.device, world.seed_for(user.device));
            assert_eq!(
                world.add(agent),
                user.device,
                "agents are numbered in the order in which they are added"
            );
            world.name(user.device, format!("{}-{}", user.name, user.device));
        }
    }

    fn act(&mut self, world: &mut World<Node>, _: u64, rng: &mut Rng) {
        self.update_partition(world, rng);
        self.set_calendars();
        for user in &self.users {
            let (writes, leaves) =
                (rng.chance(Probability::percent(self.setting.writes)), rng.below(100) < 2);
            let (to, burst) = (self.receiver(user, rng), [1, 1, 1, 8][rng.index(4)]);
            let bytes = [0, 50, 200, 3_000][rng.index(4)];
            let (moves, cluster) =
                (rng.chance(Probability::percent(self.setting.moves)), rng.index(self.setting.clusters));
            let (parts, looks_back, deletes) = (rng.below(100) == 0, rng.below(100) == 0, rng.below(60) == 0);
            let of = self.conversation(user, rng);
            if looks_back {
                world.command(user.device, COMMANDER, &format!("back {of}"));
            }
            if parts && self.setting.leaves_groups {
                world.command(user.device, COMMANDER, &format!("part {GROUP}"));
            }
            if deletes && self.setting.deletes && user.name == DELETED_USER {
                world.command(user.device, COMMANDER, "delete");
            }
            if moves {
                world.command(user.device, COMMANDER, &format!("move {cluster}"));
            } else if leaves {
                world.command(user.device, COMMANDER, "leave");
            } else if writes {
                for _ in 0..burst {
                    world.command(user.device, COMMANDER, &format!("write {to} {bytes}"));
                }
            }
        }
        for cluster in 0..self.setting.clusters {
            let servers: Vec<Peer> = servers_of(cluster).collect();
            if let Some(pair) = self.moves.draw(&servers) {
                exchange(self, world, &self.moves.addresses.clone(), pair);
            }
        }
    }

    fn last_act(&mut self, world: &mut World<Node>) {
        world.set_delays(Delay::uniform_ms(1, 10), Delay::uniform_ms(0, 5));
        self.heal_partition(world);
        for calendar in &self.calendars {
            calendar.set(Time::ZERO, UNIX_MS);
        }
        let unix_ms = UNIX_MS + world.now().as_nanos() / 1_000_000;
        self.journal.borrow_mut().push(Observation::Calendars { unix_ms });
        // Make a cluster permanently unreachable only if every user has logged in to both, because a guest's
        // first log-in needs the home cluster.
        let lost = self.setting.lost.filter(|_| self.are_all_users_known());
        if let Some(cluster) = lost {
            let is_lost = |peer: &Peer| servers_of(cluster).any(|server| server == *peer);
            let (one, others): (Vec<Peer>, Vec<Peer>) = world.peers().partition(is_lost);
            world.partition(&one, &others);
        }
        for user in &self.users {
            world.command(user.device, COMMANDER, "settle");
            match lost {
                Some(cluster) => {
                    world.command(user.device, COMMANDER, &format!("move {}", 1 - cluster));
                }
                None if self.setting.clusters > 1 => {
                    world.command(user.device, COMMANDER, "round");
                }
                None => {}
            }
        }
        self.journal.borrow_mut().push(Observation::Closing { lost });
        for (place, user) in self.users.iter().enumerate() {
            let other = &self.users[(place + 1) % self.users.len()];
            world.command(user.device, COMMANDER, &format!("write {} 0", other.name));
            world.command(user.device, COMMANDER, &format!("back {}", other.name));
            if user.kind == Kind::Class {
                world.command(user.device, COMMANDER, "visit");
            }
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node>>> {
        let (journal, current_clients, members) = (&self.journal, &self.current_clients, self.members());
        let native = self.users.iter().filter(|user| user.kind == Kind::Native);
        let native: SortedSet<String> = native.map(|user| user.name.clone()).collect();
        vec![
            Box::new(RuleChecker::new(Strangers::new(members.clone()), journal, current_clients)),
            Box::new(RuleChecker::new(Once::default(), journal, current_clients)),
            Box::new(RuleChecker::new(Order::default(), journal, current_clients)),
            Box::new(RuleChecker::new(Shown::default(), journal, current_clients)),
            Box::new(RuleChecker::new(Remembered, journal, current_clients)),
            Box::new(RuleChecker::new(Marks::new(native.clone()), journal, current_clients)),
            Box::new(RuleChecker::new(NameReuse::default(), journal, current_clients)),
            Box::new(RuleChecker::new(History::default(), journal, current_clients)),
            Box::new(RuleChecker::new(ClassReads::default(), journal, current_clients)),
            Box::new(RuleChecker::new(Answered::default(), journal, current_clients)),
            Box::new(RuleChecker::new(Delivered::new(members, native.clone()), journal, current_clients)),
            Box::new(RuleChecker::new(Presence::new(native), journal, current_clients)),
            Box::new(RuleChecker::new(Times::default(), journal, current_clients)),
        ]
    }

    fn quorums(&self, _: &World<Node>) -> Vec<Quorum> {
        (0..self.setting.clusters).map(servers_of).map(Quorum::majority).collect()
    }

    fn begin_phase(&mut self, world: &mut World<Node>, _: u64) {
        world.set_delays(Delay::uniform_ms(1, 10), Delay::uniform_ms(0, 5));
        self.heal_partition(world);
        self.phase_begun = self.journal.borrow().len();
    }

    fn check_phase(&mut self, world: &mut World<Node>) -> Result<(), String> {
        self.exchange_messages(world)
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 40)
    }

    fn severity(&self, plan: &Plan) -> Severity {
        self.severity.clone().unwrap_or_else(|| Severity { disks: true, ..Severity::of(plan) })
    }

    fn spares(&self, world: &World<Node>, peer: Peer) -> bool {
        if self.setting.servers().all(|server| server != peer) {
            return false;
        }
        !servers_of(cluster_of(peer))
            .filter(|server| *server != peer)
            .all(|server| world.is_sound_member(server))
    }

    fn patience(&self) -> Duration {
        // Two clusters get more time, because servers take up to 15 s to retry an unreachable cluster, and
        // users may still have to visit both clusters afterwards.
        Duration::from_secs(if self.setting.clusters > 1 { 100 } else { 60 })
    }

    fn settings(&self, plan: &Plan) -> Settings {
        let mut settings = Settings::of(plan);
        settings.on_the_way_bytes_max = self.setting.on_the_way_bytes_max;
        // Shorten the tail of the delay distribution, so that it stays within the election timeouts.
        if let Delay::LongTailed { usual_excess, .. } = &mut settings.delay {
            *usual_excess /= 4;
        }
        settings
    }
}
