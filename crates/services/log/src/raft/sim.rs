//! The `raft` scenario: servers that replicate a log with Raft, each with its own disk and a service that
//! counts records.
//!
//! The checkers verify the safety properties in figure 3 of the Raft paper, the guarantees that clients rely
//! on, and that a healthy majority makes progress.
//!
//! All kinds of faults are injected, with one limit: only a few servers at a time have a damaged or failed
//! disk, so that a majority of every voter set stays intact. At most one server is affected in runs with
//! membership changes (half of all runs), and a minority of the voters in other runs. Rollbacks of disks have
//! no such limit.

mod counter;
mod logs;
mod replies;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::{Peer, Port, Session};
use ovid_sim::address_swaps::{AddressSwaps, exchange};
use ovid_sim::{
    Carrier, Checker, Delay, Fault, Outcome, Plan, Scenario, Service, Settings, Severity, World,
    run_service_with_rollbacks,
};
use ovid_trace::Event;

use self::counter::{Counter, Feed};
use self::logs::{Completeness, Durable, Matching};
use self::replies::{Acknowledged, CommittedRecords, Progress, SameRecords};
use self::watch::{OneLeader, SharedViews, Views, Watch};
use super::{Options, Raft, Reads, RuleSwitches};
use crate::replicated::{Identity, LOG_ROUTE, MemberId, Replicated};

/// The `raft` scenario.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftScenario;

impl Scenario for RaftScenario {
    fn name(&self) -> &'static str {
        "raft"
    }

    fn about(&self) -> &'static str {
        "a log replicated by 3, 5 or 7 servers: it must stay safe under all faults, and make progress within 2 s after they end"
    }

    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Stream;
        let (faults, failure_model) = (self.faults(carrier), ovid_sim::FailureModel::Rst);
        Plan { servers: 7, seed: 1, faults, steps: 200, carrier, failure_model, wire: false }
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        carrier.faults().into_iter().chain([Fault::Damage, Fault::DiskError, Fault::Drift]).collect()
    }

    fn servers_max(&self) -> u32 {
        64
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service_with_rollbacks(&mut Cluster::new(plan, RuleSwitches::ALL), plan, trace)
    }
}

/// The names of the first `count` servers.
fn names(count: u32) -> Vec<String> {
    (0..count).map(|number| format!("s{number}")).collect()
}

/// A server: a Raft log with a `Counter` as its service.
type Node = Replicated<Raft, Counter>;

/// The servers, and the state that the checkers share.
struct Cluster {
    parameters: Parameters,
    rules: RuleSwitches,
    /// Whether members detect that they have lost their disk.
    checks_identity: bool,
    checks_forks: bool,
    /// See [`Settings::forgetful_disks`].
    forgetful_disks: bool,
    /// The severity of faults, or `None` to choose it at random.
    severity: Option<Severity>,
    members: Rc<[MemberId]>,
    moves: AddressSwaps,
    views: SharedViews,
    feed: Feed,
    records: CommittedRecords,
}

/// The parameters that are chosen at random once per run.
struct Parameters {
    servers: u32,
    /// The number of initial voters, which are the lowest-numbered servers.
    voters: u32,
    /// Whether the set of voters changes.
    changes: bool,
    /// Whether `log remove` commands are sent. They are disabled in runs that damage disks, because too few
    /// intact voters might remain.
    removals: bool,
    options: Options,
    carrier: Carrier,
    /// Each server's clock drift, in parts per million.
    drifts: Vec<i32>,
    /// Whether disks take up to 50 ms to sync, so that crashes often occur before a sync.
    slow_disks: bool,
    /// The percentage of steps that change the membership, if `changes` is set.
    changes_percent: u64,
    /// The percentage of steps that append a record. `counts` is the percentage that read the count.
    appends: u64,
    counts: u64,
}

/// The client session that sends the commands of the simulation's random steps.
const USER: Session = Session(1);
/// The session for the final commands, which are sent after all faults have ended.
const USER_LAST: Session = Session(2);
/// The maximum clock drift, in parts per million. Any two clock rates then differ by less than the 5% that
/// leases allow for.
const DRIFT_PPM_MAX: u64 = 24_000;

impl Parameters {
    fn of(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed ^ SEED_SALT);
        let sizes: Vec<u32> = [3, 5, 7].into_iter().filter(|size| *size <= plan.servers).collect();
        let voters = rng.pick(&sizes).copied().unwrap_or(plan.servers);
        // Use at most two spare servers, because each one costs time and adds little coverage.
        let spares = u32::try_from(rng.below(3)).expect("less than 3");
        let changes = rng.chance(Probability::percent(50)) && voters >= 3;
        let reads = [Reads::Index, Reads::Lease][rng.index(2)];
        let election = Duration::from_millis([100, 150, 250][rng.index(3)]);
        let options = Options {
            election,
            heartbeat: election / 5,
            reads,
            batch_bytes_max: [200, 1_000, 100_000][rng.index(3)],
            inflight_max: [1, 3, 64][rng.index(3)],
            cache_bytes_max: [100, 1_000, 1_000_000][rng.index(3)],
            compact_bytes: [200, 1_000, 1_000_000][rng.index(3)],
            keep_after: Duration::from_millis([20, 300][rng.index(2)]),
            part_bytes_max: [100, 1_000][rng.index(2)],
            sessions_max: [16, 1_024][rng.index(2)],
            ..Options::default()
        };
        let drifts = (0..plan.servers).map(|_| {
            let drift = i32::try_from(rng.below(2 * DRIFT_PPM_MAX + 1)).expect("a small number") - 24_000;
            if plan.faults.contains(&Fault::Drift) { drift } else { 0 }
        });
        let drifts = drifts.collect();
        let removals = !plan.faults.contains(&Fault::Damage) && !plan.faults.contains(&Fault::DiskError);
        Self {
            servers: (voters + if changes { spares } else { 0 }).min(plan.servers),
            voters,
            changes,
            removals,
            options,
            carrier: plan.carrier,
            drifts,
            slow_disks: rng.chance(Probability::percent(25)),
            changes_percent: 5,
            appends: [20, 60][rng.index(2)],
            counts: [5, 25][rng.index(2)],
        }
    }

    /// Returns a random membership command.
    fn change(&self, rng: &mut Rng) -> String {
        let mut names = names(self.servers);
        rng.shuffle(&mut names);
        match rng.below(10) {
            0..=1 => format!("log add {}", names[0]),
            2..=3 => format!("log transfer {}", names[0]),
            4 if self.removals => format!("log remove {}", names[0]),
            _ => {
                let sizes = [3, 4, 5, 7].into_iter().filter(|size| *size <= names.len());
                let sizes: Vec<usize> = sizes.collect();
                names.truncate(rng.pick(&sizes).copied().unwrap_or(names.len()));
                format!("log voters {}", names.join(" "))
            }
        }
    }
}

/// The interval between hello messages on a connectionless transport. A server sends them until it knows all
/// its peers.
const GREETING_INTERVAL: Duration = Duration::from_millis(100);

/// An arbitrary salt that separates the parameters' random stream from other uses of the seed.
const SEED_SALT: u64 = 0x7261_6674_2E73_696D;

impl Cluster {
    fn new(plan: &Plan, rules: RuleSwitches) -> Self {
        let parameters = Parameters::of(plan);
        let members = names(parameters.servers).iter().map(|name| MemberId::of(name)).collect();
        let moves = AddressSwaps::of(plan, parameters.servers);
        Self {
            parameters,
            rules,
            checks_identity: true,
            checks_forks: true,
            forgetful_disks: false,
            severity: None,
            members,
            views: Views::shared(moves.addresses.clone()),
            moves,
            feed: Feed::default(),
            records: CommittedRecords::default(),
        }
    }

    /// Sends one or more commands to one server.
    fn command_one(&self, world: &mut World<Node>, rng: &mut Rng) {
        let Some(peer) = Self::any_running(world, rng) else { return };
        let drawn = rng.below(100);
        let (appends, counts) = (self.parameters.appends, self.parameters.counts);
        if drawn < appends {
            let burst = [1, 1, 1, 5][rng.index(4)];
            for _ in 0..burst {
                world.command(peer, USER, "append");
            }
        } else if drawn < appends + counts {
            world.command(peer, USER, "count");
        } else if drawn < appends + counts + self.parameters.changes_percent && self.parameters.changes {
            world.command(peer, USER, &self.parameters.change(rng));
        }
    }

    /// Picks a random running server, if there is one.
    fn any_running(world: &World<Node>, rng: &mut Rng) -> Option<Peer> {
        let peers: Vec<Peer> = world.peers().filter(|peer| world.is_alive(*peer)).collect();
        rng.pick(&peers).copied()
    }
}

impl Service for Cluster {
    type Agent = Node;

    fn make(&mut self, peer: Peer, seed: u64) -> Node {
        let voters = names(self.parameters.voters);
        let name = format!("s{}", self.moves.addresses.server_at(peer));
        let raft = Raft::new(self.parameters.options.clone(), &name, &voters, seed).with_rules(self.rules);
        let raft = if self.checks_identity { raft.with_identity() } else { raft };
        let raft = if self.checks_forks { raft } else { raft.without_fork_checks() };
        let counter = Counter::new(peer, seed, Rc::clone(&self.feed));
        let greets = (self.parameters.carrier == Carrier::Datagram)
            .then_some((GREETING_INTERVAL, self.members.len() - 1));
        Node::new(raft, counter, Identity { name, life: seed, greets })
    }

    fn build(&mut self, world: &mut World<Node>, _: &Plan) {
        for number in 0..self.parameters.servers {
            let peer = Peer(number);
            let agent = self.make(peer, world.seed_for(peer));
            assert_eq!(world.add(agent), peer, "agents are numbered in the order in which they are added");
            world.name(peer, format!("s{number}"));
            world.give_store(peer);
            world.drift(peer, self.parameters.drifts[peer.index()]);
            for other in 0..number {
                world.link(Peer(other), peer);
            }
            let others = (0..self.parameters.servers).filter(|other| *other != number);
            let others: Vec<(Peer, Port)> = others.map(|other| (Peer(other), Port::LOG)).collect();
            world.route(peer, LOG_ROUTE, &others);
        }
    }

    fn act(&mut self, world: &mut World<Node>, _: u64, rng: &mut Rng) {
        self.command_one(world, rng);
        let peers: Vec<Peer> = world.peers().collect();
        if let Some(pair) = self.moves.draw(&peers)
            && exchange(self, world, &self.moves.addresses.clone(), pair)
        {
            self.views.borrow_mut().exchange(pair);
        }
    }

    fn last_act(&mut self, world: &mut World<Node>) {
        // The liveness timeout assumes bounded network and disk delays.
        world.set_delays(Delay::uniform_ms(1, 10), Delay::uniform_ms(0, 5));
        for peer in world.peers() {
            for line in ["append", "count"] {
                world.command(peer, USER_LAST, line);
            }
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Node>>> {
        let views = || Rc::clone(&self.views);
        let records = || Rc::clone(&self.records);
        vec![
            Box::new(Watch::new(views(), Rc::clone(&self.feed))),
            Box::new(OneLeader::new(views(), Rc::clone(&self.members))),
            Box::new(Matching::new(views())),
            Box::new(Completeness::new(views())),
            Box::new(Durable::new(views())),
            Box::new(SameRecords::new(views(), records())),
            Box::new(Acknowledged::new(views(), records())),
            Box::new(Progress::new(views(), records())),
        ]
    }

    fn severity(&self, plan: &Plan) -> Severity {
        let usual = self.severity.clone().unwrap_or_else(|| Severity::of(plan));
        let servers = usize::try_from(plan.servers).expect("a number of servers");
        Severity { crashed_max: servers, disks: true, ..usual }
    }

    fn spares(&self, world: &World<Node>, peer: Peer) -> bool {
        let views = self.views.borrow();
        let broken = |other: &Peer| {
            let damaged = world.durable(*other).is_some_and(|contents| !contents.is_whole());
            damaged || world.has_failed(*other) || views.broken.contains(other)
        };
        let others = world.peers().filter(|other| *other != peer && broken(other)).count();
        let voters = if self.parameters.changes { 3 } else { self.parameters.voters };
        others >= usize::try_from(voters.saturating_sub(1) / 2).expect("a number of servers")
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn settings(&self, plan: &Plan) -> Settings {
        let mut settings = Settings::of(plan);
        settings.forgetful_disks = self.forgetful_disks;
        if self.parameters.slow_disks {
            settings.syncing = Delay::uniform_ms(0, 50);
        }
        // Keep the tail latency below the election timeout.
        if let Delay::LongTailed { usual_excess, .. } = &mut settings.delay {
            *usual_excess /= 4;
        }
        settings
    }
}
