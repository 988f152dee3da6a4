//! Fault injection: which fault occurs when, where and for how long, drawn from a seed of its own.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::Time;
use ovid_agent::{Agent, Peer};

use crate::{ConnectionId, Fault, PartitionId, Plan, World};

/// How frequent and how long faults are.
#[derive(Clone, Debug)]
pub struct Severity {
    /// The probability that a step begins a fault, if the plan has all kinds. With fewer kinds it is
    /// proportionally lower.
    pub per_step: Probability,
    /// The longest duration of a pause, a stall, a partition or a crash.
    pub longest: Duration,
    /// The largest number of agents that are crashed at the same time.
    pub crashed_max: usize,
    /// Whether faults of disks are drawn, too. Each of the other kinds is then drawn less often.
    pub disks: bool,
}

impl Severity {
    /// The severity that a plan's seed selects. A fault begins in every fiftieth, twentieth or fifth step and
    /// lasts at most 0.1 or 1 s. Up to a third of the agents, but at least one, may be down at a time.
    ///
    /// Some runs are therefore nearly calm, while others have hardly a calm moment. Each kind finds bugs that
    /// the other hides.
    pub fn of(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed ^ SEVERITY);
        let percent = [2, 5, 20][rng.index(3)];
        let longest = Duration::from_millis([100, 1_000][rng.index(2)]);
        let agents = usize::try_from(plan.servers).expect("a number of agents");
        Self {
            per_step: Probability::percent(percent),
            longest,
            crashed_max: (agents / 3).max(1),
            disks: false,
        }
    }
}

/// An arbitrary number that seeds are unlikely to be close to.
const SEVERITY: u64 = 0x7365_7665_7269_7479;

/// Injects faults into a world, and ends them when they are due.
#[derive(Debug)]
pub struct Faults {
    rng: Rng,
    /// The kinds of faults in the plan.
    kinds: BTreeSet<Fault>,
    severity: Severity,
    /// When each current fault ends, in the order in which the faults began.
    mends: Vec<(Time, Mend)>,
}

/// How to end a fault.
#[derive(Clone, Copy, Debug)]
enum Mend {
    Partition(PartitionId),
    Pause(Peer),
    Crash(Peer),
    Disk(Peer),
}

impl Faults {
    /// An injector for the faults of `plan`. All choices are drawn from `rng`.
    pub fn new(plan: &Plan, severity: Severity, rng: Rng) -> Self {
        Self { rng, kinds: plan.faults.clone(), severity, mends: Vec::new() }
    }

    /// The time at which the next fault ends.
    pub fn next_mend(&self) -> Option<Time> {
        self.mends.iter().map(|&(at, _)| at).min()
    }

    /// Ends the faults that are due. `make` makes the agents that restart, from a seed.
    pub fn mend<A: Agent>(&mut self, world: &mut World<A>, mut make: impl FnMut(Peer, u64) -> A) {
        let now = world.now();
        let due: Vec<Mend> = self.mends.iter().filter(|(at, _)| *at <= now).map(|&(_, mend)| mend).collect();
        self.mends.retain(|&(at, _)| at > now);
        for mend in due {
            Self::mend_one(world, mend, &mut make);
        }
    }

    /// Ends all faults at once, and stops losing, duplicating and reordering messages.
    pub fn heal<A: Agent>(&mut self, world: &mut World<A>, mut make: impl FnMut(Peer, u64) -> A) {
        world.calm();
        for (_, mend) in std::mem::take(&mut self.mends) {
            Self::mend_one(world, mend, &mut make);
        }
    }

    fn mend_one<A: Agent>(world: &mut World<A>, mend: Mend, make: &mut impl FnMut(Peer, u64) -> A) {
        match mend {
            Mend::Partition(id) => world.heal(id),
            Mend::Pause(peer) => world.resume(peer),
            Mend::Disk(peer) | Mend::Crash(peer) => {
                if world.is_alive(peer) {
                    if !world.has_failed(peer) {
                        return;
                    }
                    world.crash(peer);
                }
                let agent = make(peer, world.seed_for(peer));
                world.restart(peer, agent);
            }
        }
    }

    /// Begins a fault with the probability of [`Severity::per_step`]. Disks of agents for which `spared`
    /// holds stay intact.
    pub fn step<A: Agent>(&mut self, world: &mut World<A>, spared: impl Fn(&World<A>, Peer) -> bool) {
        // Each step has its own random stream, and the kind is drawn from all kinds. So a plan with fewer
        // kinds has the same faults at the same steps, without those that it excludes.
        let mut rng = self.rng.fork();
        let Some(&kind) = rng.pick(if self.severity.disks {
            &STEP_FAULTS
        } else {
            &STEP_FAULTS[..STEP_FAULTS_WITHOUT_DISKS]
        }) else {
            return;
        };
        if !rng.chance(self.severity.per_step) || !self.kinds.contains(&kind) {
            return;
        }
        let lasts = rng.duration(Duration::ZERO, self.severity.longest);
        let until = world.now() + lasts;
        let peers: Vec<Peer> = world.peers().collect();
        let Some(&peer) = rng.pick(&peers) else { return };
        match kind {
            Fault::Break | Fault::Stall => {
                if let Some(&channel) = rng.pick(&channels(world, peer)) {
                    channel.disturb(world, peer, (kind == Fault::Stall).then_some(lasts));
                }
            }
            Fault::Partition | Fault::OneWay => self.partition(world, kind, &mut rng, until),
            Fault::Pause => {
                if world.is_alive(peer) && !world.is_paused(peer) {
                    world.pause(peer);
                    self.mends.push((until, Mend::Pause(peer)));
                }
            }
            Fault::Crash => self.crash(world, peer, until),
            Fault::Damage => {
                if !spared(world, peer) {
                    self.crash(world, peer, until);
                    if !world.is_alive(peer)
                        && let Some(damage) = world.some_damage(peer, &mut rng)
                    {
                        world.damage(peer, damage);
                    }
                }
            }
            Fault::DiskError => {
                if !spared(world, peer) && world.fail_store(peer) {
                    self.mends.push((until, Mend::Disk(peer)));
                }
            }
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Torn | Fault::Drift => {}
        }
    }

    /// Partitions the agents into two groups, unless there is a partition already.
    fn partition<A: Agent>(&mut self, world: &mut World<A>, kind: Fault, rng: &mut Rng, until: Time) {
        let cut = |mend: &(Time, Mend)| matches!(mend.1, Mend::Partition(_));
        if self.mends.iter().any(cut) {
            return;
        }
        let mut one: Vec<Peer> = world.peers().collect();
        rng.shuffle(&mut one);
        let other = one.split_off(rng.index(one.len() + 1));
        if one.is_empty() || other.is_empty() {
            return;
        }
        if kind == Fault::OneWay {
            self.mends.push((until, Mend::Partition(world.partition_one_way(&one, &other))));
        } else {
            let both = world.partition(&one, &other);
            self.mends.extend(both.map(|id| (until, Mend::Partition(id))));
        }
    }

    fn crash<A: Agent>(&mut self, world: &mut World<A>, peer: Peer, until: Time) {
        let crashed = self.mends.iter().filter(|mend| matches!(mend.1, Mend::Crash(_))).count();
        if crashed < self.severity.crashed_max && world.is_alive(peer) {
            world.crash(peer);
            self.mends.push((until, Mend::Crash(peer)));
        }
    }
}

/// A link or a connection between two agents.
#[derive(Clone, Copy, Debug)]
enum Channel {
    Link(Peer),
    Connection(ConnectionId),
}

/// The open channels of an agent: its links, then its connections.
fn channels<A: Agent>(world: &World<A>, peer: Peer) -> Vec<Channel> {
    let links = world.links_of(peer).filter(|link| link.up).map(|link| Channel::Link(link.peer));
    let connections = world.connections().filter(|(_, ends)| ends.contains(&peer));
    links.chain(connections.map(|(id, _)| Channel::Connection(id))).collect()
}

impl Channel {
    /// Breaks this channel of `peer`, or stalls it for the duration of `stalled`.
    fn disturb<A: Agent>(self, world: &mut World<A>, peer: Peer, stalled: Option<Duration>) {
        match (self, stalled) {
            (Self::Link(other), None) => drop(world.break_link(peer, other)),
            (Self::Link(other), Some(lasts)) => drop(world.stall(peer, other, lasts)),
            (Self::Connection(id), None) => drop(world.break_connection(id)),
            (Self::Connection(id), Some(lasts)) => drop(world.stall_connection(id, lasts)),
        }
    }
}

/// The faults that begin at a step; those of disks come last. Loss, duplication, reordering and clock drift
/// are settings of the world, and torn writes are a consequence of crashes.
const STEP_FAULTS: [Fault; 8] = [
    Fault::Break,
    Fault::Stall,
    Fault::Partition,
    Fault::OneWay,
    Fault::Pause,
    Fault::Crash,
    Fault::Damage,
    Fault::DiskError,
];
const STEP_FAULTS_WITHOUT_DISKS: usize = 6;

impl Fault {
    /// All faults, in the order in which the command line lists them.
    pub const ALL: [Self; 13] = [
        Self::Loss,
        Self::Duplicate,
        Self::Reorder,
        Self::Break,
        Self::Stall,
        Self::Partition,
        Self::OneWay,
        Self::Pause,
        Self::Crash,
        Self::Torn,
        Self::Damage,
        Self::DiskError,
        Self::Drift,
    ];

    /// The name by which the command line calls it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Duplicate => "duplicate",
            Self::Reorder => "reorder",
            Self::Break => "break",
            Self::Stall => "stall",
            Self::Partition => "partition",
            Self::OneWay => "one-way",
            Self::Pause => "pause",
            Self::Crash => "crash",
            Self::Torn => "torn",
            Self::Damage => "damage",
            Self::DiskError => "disk-error",
            Self::Drift => "drift",
        }
    }

    /// The names of several faults, comma-separated; `none` if the set is empty.
    pub fn names(faults: &BTreeSet<Self>) -> String {
        let names: Vec<&str> = faults.iter().map(|fault| fault.name()).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(",") }
    }
}
