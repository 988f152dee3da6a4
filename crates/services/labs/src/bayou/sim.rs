//! The scenario `bayou`: servers connect, disconnect and retire at random, while two clients send each
//! request to a random server.
//!
//! Each checker in [`checkers`] verifies one property from the Bayou papers, which [`crate::bayou`] cites.

mod checkers;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Outbox, Peer, Port, Session};
use ovid_sim::explore::{Exploration, Model, explore};
use ovid_sim::{Checker, Delay, Outcome, Plan, Scenario, Service, World, run_service};
use ovid_trace::Event;

use self::checkers::{Agreement, Answered, CommittedOrder, Sessions};
use super::client::Client;
use super::message::Message;
use super::{Flaw, Server};

/// The scenario `bayou`.
#[derive(Clone, Copy, Debug, Default)]
pub struct BayouScenario;

impl Scenario for BayouScenario {
    fn name(&self) -> &'static str {
        "bayou"
    }

    fn about(&self) -> &'static str {
        "the Bayou lab with intermittent connections: eventual consistency and session guarantees"
    }

    fn servers_max(&self) -> u32 {
        100
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Lab::default(), plan, trace)
    }

    fn explore(&self, plan: &Plan, depth: u32) -> Option<Exploration> {
        Some(explore(&Lab { servers: plan.servers, ..Lab::default() }, plan, depth))
    }
}

/// A Bayou server or client.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    Server(Server),
    Client(Client),
}

impl Agent for Node {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        match self {
            Self::Server(server) => server.handle(now, input, out),
            Self::Client(client) => client.handle(now, input, out),
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self {
            Self::Server(server) => server.deadline(),
            Self::Client(client) => client.deadline(),
        }
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Server(server) => server.visible_state(),
            Self::Client(client) => client.visible_state(),
        }
    }
}

/// The running servers, each with its id.
fn servers(world: &World<Node>) -> impl Iterator<Item = (Peer, &Server)> {
    world.peers().filter_map(|peer| Some((peer, server(world, peer)?)))
}

/// Returns the server `peer` if it is running.
fn server(world: &World<Node>, peer: Peer) -> Option<&Server> {
    match world.agent(peer)? {
        Node::Server(server) if !server.has_stopped() => Some(server),
        _ => None,
    }
}

const CLIENTS: u32 = 2;
const SONGS: [&str; 3] = ["a", "b", "c"];

/// The workload. The servers have the lowest peer ids, followed by the clients.
#[derive(Debug, Default)]
struct Lab {
    servers: u32,
    /// The servers that were told to retire.
    retired: SortedSet<Peer>,
    flaw: Option<Flaw>,
}

impl Lab {
    fn node(&self, peer: Peer, seed: u64) -> Node {
        if peer.0 < self.servers {
            Node::Server(Server::new(peer.0, self.flaw))
        } else {
            Node::Client(Client::new(seed))
        }
    }

    /// The servers that were not told to retire.
    fn staying(&self) -> Vec<Peer> {
        (0..self.servers).map(Peer).filter(|peer| !self.retired.contains(peer)).collect()
    }
}

impl Service for Lab {
    type Agent = Node;

    fn make(&mut self, peer: Peer, seed: u64) -> Node {
        self.node(peer, seed)
    }

    fn build(&mut self, world: &mut World<Node>, plan: &Plan) {
        self.servers = plan.servers;
        for peer in (0..plan.servers + CLIENTS).map(Peer) {
            let agent = self.node(peer, world.seed_for(peer));
            world.add(agent);
            if peer.0 < plan.servers {
                world.give_log(peer);
            }
        }
        for peer in world.peers() {
            for server in (0..plan.servers).map(Peer).filter(|&server| server != peer) {
                world.link(peer, server);
                world.route(peer, &format!("server-{server}"), &[(server, Port(1))]);
            }
        }
    }

    fn act(&mut self, world: &mut World<Node>, step: u64, rng: &mut Rng) {
        let servers = self.staying();
        let (Some(&server), Some(&other)) = (rng.pick(&servers), rng.pick(&servers)) else { return };
        let client = Peer(self.servers + u32::from(rng.below(u64::from(CLIENTS)) > 0));
        let song = rng.pick(&SONGS).expect("there are songs");
        let (to, line) = match rng.below(100) {
            0..30 => (client, format!("add {song} url-{step} {server}")),
            30..35 => (client, format!("delete {song} {server}")),
            35..70 => (client, format!("get {song} {server}")),
            70..88 => (server, format!("createConn {other}")),
            88..99 => (server, format!("breakConn {other}")),
            _ if servers.len() > 1 => {
                self.retired.insert(server);
                (server, "retire".to_owned())
            }
            _ => return,
        };
        world.command(to, Session(0), &line);
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 100)
    }

    /// Connects the servers that are not retiring in a chain, and connects each retiring server to the first
    /// server of the chain.
    fn last_act(&mut self, world: &mut World<Node>) {
        let staying = self.staying();
        for pair in staying.windows(2) {
            world.command(pair[0], Session(0), &format!("createConn {}", pair[1]));
        }
        for &peer in &self.retired {
            world.command(peer, Session(0), &format!("createConn {}", staying[0]));
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node>>> {
        vec![
            Box::new(CommittedOrder::default()),
            Box::new(Sessions::default()),
            Box::new(Answered::default()),
            Box::new(Agreement::default()),
        ]
    }
}

/// The model for [`explore`]: the servers are connected in a chain, and one client writes to the first two
/// servers. The primary then retires.
impl Model for Lab {
    type Agent = Node;

    fn agents(&self) -> u32 {
        self.servers + 1
    }

    fn make(&self, peer: Peer) -> Node {
        self.node(peer, u64::from(peer.0))
    }

    fn route(&self, _: Peer, name: &str) -> Vec<(Peer, Port)> {
        let server = name.strip_prefix("server-").and_then(|number| number.parse().ok());
        server.map(|server| (server, Port(1))).into_iter().collect()
    }

    fn commands(&self) -> Vec<(Peer, String)> {
        let connect = (1..self.servers).map(|server| (Peer(server - 1), format!("createConn {server}")));
        let client = |line: &str| (Peer(self.servers), line.to_owned());
        let retire = (Peer(0), "retire".to_owned());
        connect.chain([client("add a url-0 0"), client("add a url-1 1"), retire]).collect()
    }

    fn check(&self, agents: &[Option<&Node>]) -> Result<(), String> {
        let servers = agents.iter().flatten().filter_map(|node| match node {
            Node::Server(server) => Some(server.writes().committed()),
            Node::Client(_) => None,
        });
        let longest = servers.clone().max_by_key(|committed| committed.len()).unwrap_or_default();
        match servers.into_iter().find(|committed| !longest.starts_with(committed)) {
            Some(other) => Err(format!("one server committed {longest:?}, but another committed {other:?}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_sim::tiers;

    use std::collections::BTreeSet;

    use ovid_sim::{Carrier, Settings};

    use super::*;

    /// The checkers that report a violation with any of the first `runs` seeds.
    fn found(flaw: Option<Flaw>, runs: u64) -> impl Iterator<Item = &'static str> {
        let plans = (0..runs).flat_map(|seed| {
            BayouScenario.carriers().iter().map(move |&carrier| {
                let (faults, wire) = (carrier.faults(), seed % 2 == 0);
                Plan { seed, faults, carrier, wire, ..BayouScenario.default_plan() }
            })
        });
        let violations = plans
            .filter_map(move |plan| run_service(&mut Lab { flaw, ..Lab::default() }, &plan, None).violation);
        violations.map(|violation| violation.checker)
    }

    #[test]
    fn correct_servers_pass_and_each_injected_bug_is_detected() {
        assert_eq!(found(None, tiers::size(2, 10)).next(), None);
        assert!(found(Some(Flaw::CommitsAlone), 2).any(|it| it == "committed-order"));
        for flaw in [Flaw::IgnoresSessions, Flaw::NoRedo] {
            assert!(found(Some(flaw), 5).any(|it| it == "sessions"), "{flaw:?}");
        }
        for flaw in [Flaw::PassesOnOwn, Flaw::LeavesEarly] {
            assert!(found(Some(flaw), 5).any(|it| it == "agreement"), "{flaw:?}");
        }
    }

    #[test]
    fn exploration_finds_servers_that_commit_without_the_primary() {
        let plan = Plan { servers: 3, faults: BTreeSet::new(), ..BayouScenario.default_plan() };
        let right = explore(&Lab { servers: 3, ..Lab::default() }, &plan, 4);
        assert!(right.violation.is_none() && right.depth == 4, "{right:?}");
        let wrong = explore(&Lab { servers: 3, flaw: Some(Flaw::CommitsAlone), ..Lab::default() }, &plan, 4);
        assert_eq!(wrong.violation.expect("two servers commit their own creation").steps.len(), 2);
    }

    /// Sends each script line to the process that it names, as the lab's test driver does. Returns the
    /// replies, with log entries sorted. Processes 0 to 3 are servers; 4 and 5 are clients.
    fn play(script: &str) -> Vec<String> {
        let mut world = World::new(Settings::new(1, Carrier::Stream));
        let plan = Plan { servers: 4, ..BayouScenario.default_plan() };
        Lab::default().build(&mut world, &plan);
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            world.run_until(world.now() + std::time::Duration::from_secs(2));
            let (id, line) = line.split_once(' ').expect("a process and its line");
            world.command(Peer(id.parse().expect("a number")), Session(0), line);
        }
        world.run_until(world.now() + std::time::Duration::from_secs(2));
        let sorted = |line: String| match line.strip_prefix("log ") {
            Some(log) => {
                let mut entries: Vec<&str> = log.split_inclusive("E,").collect();
                entries.sort_unstable();
                entries.iter().map(|entry| entry.trim_end_matches(',')).collect::<Vec<_>>().join(" ")
            }
            None => line,
        };
        let answers = world.take_happened().answers.into_iter();
        answers.filter(|answer| answer.to.session == Session(0)).map(|answer| sorted(answer.line)).collect()
    }

    #[test]
    fn a_client_learns_when_a_server_lacks_its_writes() {
        let answers = play(
            "0 createConn 1
            4 get a 0
            4 add a first 1
            4 get a 0
            0 breakConn 1
            4 add a second 1
            4 get a 0
            5 get a 0
            1 createConn 0
            4 get a 0
            5 delete a 0
            4 get a 1",
        );
        let urls = ["ERR_KEY", "first", "ERR_DEP", "first", "second", "ERR_KEY"];
        assert_eq!(answers, urls.map(|url| format!("getResp a:{url}")));
    }

    #[test]
    fn writes_are_tentative_until_the_primary_has_them() {
        let answers = play(
            "0 createConn 1 2 3
            0 breakConn 1 2 3
            2 createConn 1
            4 add a url 2
            0 printLog
            1 printLog
            1 createConn 0
            2 printLog",
        );
        let created = "CREATE:(1):TRUE CREATE:(2):TRUE CREATE:(3):TRUE";
        let expected = ["", " PUT:(a,url):FALSE", " PUT:(a,url):TRUE"];
        assert_eq!(answers, expected.map(|put| format!("{created}{put}")));
    }

    #[test]
    fn writes_survive_retirement_and_the_successor_becomes_primary() {
        let answers = play(
            "0 createConn 1 2 3
            0 breakConn 2 3
            4 add a url 0
            0 retire
            1 createConn 2 3
            4 add b url 2
            1 printLog",
        );
        let log = "CREATE:(1):TRUE CREATE:(2):TRUE CREATE:(3):TRUE PUT:(a,url):TRUE PUT:(b,url):TRUE \
            RETIRE:(0):TRUE";
        assert_eq!(answers, [log]);
    }
}
