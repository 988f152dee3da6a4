//! Fault injection. The kind, time, target and duration of each fault are drawn from a dedicated random
//! number generator.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::Time;
use ovid_agent::{Agent, Peer};

use crate::{ConnectionId, Fault, PartitionId, Plan, World};

/// The frequency and duration of faults.
#[derive(Clone, Debug)]
pub struct Severity {
    /// The probability that a step injects a fault, assuming that the plan enables every kind of fault. With
    /// fewer kinds, it is proportionally lower.
    pub per_step: Probability,
    /// The maximum duration of a pause, stall, partition or crash.
    pub longest: Duration,
    /// The maximum number of agents that are down at the same time.
    pub crashed_max: usize,
    /// Whether to inject disk faults too. This makes each of the other kinds less frequent.
    pub disks: bool,
}

impl Severity {
    /// Derives a severity from the plan's seed. The seed determines whether a fault starts in 2%, 5% or 20%
    /// of the steps, and whether faults last at most 0.1 s or 1 s. The limit on agents that are down at the
    /// same time is a third of all agents, but at least one.
    ///
    /// Some runs therefore have almost no faults, while others are rarely free of them. Each type of run
    /// finds bugs that the other type misses.
    pub fn of(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed ^ SEED_SALT);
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

/// An arbitrary constant that makes this generator's seed differ from the world's seed.
const SEED_SALT: u64 = 0x7365_7665_7269_7479;

/// Injects faults into a world, and heals each one when its duration ends.
#[derive(Debug)]
pub struct Faults {
    rng: Rng,
    /// The kinds of faults in the plan.
    kinds: BTreeSet<Fault>,
    severity: Severity,
    /// The end time of each active fault, in the order in which the faults started.
    active: Vec<(Time, ActiveFault)>,
}

/// An active fault that has to be healed.
#[derive(Clone, Copy, Debug)]
enum ActiveFault {
    Partition(PartitionId),
    Pause(Peer),
    Crash(Peer),
    Disk(Peer),
    FullDisk(Peer),
}

impl Faults {
    /// An injector for the faults of `plan`. All choices are drawn from `rng`.
    pub fn new(plan: &Plan, severity: Severity, rng: Rng) -> Self {
        Self { rng, kinds: plan.faults.clone(), severity, active: Vec::new() }
    }

    /// When the next fault is due to heal.
    pub fn next_mend(&self) -> Option<Time> {
        self.active.iter().map(|&(at, _)| at).min()
    }

    /// Heals the faults that are due. `make` creates each restarting agent from its peer id and a seed.
    pub fn mend<A: Agent>(&mut self, world: &mut World<A>, mut make: impl FnMut(Peer, u64) -> A) {
        let now = world.now();
        let due: Vec<ActiveFault> =
            self.active.iter().filter(|(at, _)| *at <= now).map(|&(_, fault)| fault).collect();
        self.active.retain(|&(at, _)| at > now);
        for fault in due {
            Self::heal_one(world, fault, &mut make);
        }
    }

    /// Heals all faults immediately, and stops message loss, duplication and reordering.
    pub fn heal<A: Agent>(&mut self, world: &mut World<A>, mut make: impl FnMut(Peer, u64) -> A) {
        world.calm();
        for (_, fault) in std::mem::take(&mut self.active) {
            Self::heal_one(world, fault, &mut make);
        }
    }

    fn heal_one<A: Agent>(world: &mut World<A>, fault: ActiveFault, make: &mut impl FnMut(Peer, u64) -> A) {
        match fault {
            ActiveFault::Partition(id) => world.heal(id),
            ActiveFault::Pause(peer) => world.resume(peer),
            ActiveFault::FullDisk(peer) => drop(world.set_disk_full(peer, false)),
            ActiveFault::Disk(peer) | ActiveFault::Crash(peer) => {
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

    /// Runs one step, which may inject a fault (see [`Severity::per_step`]). Agents for which `spared`
    /// returns true are exempt from disk faults.
    pub fn step<A: Agent>(&mut self, world: &mut World<A>, spared: impl Fn(&World<A>, Peer) -> bool) {
        // Each step has its own random stream, and the kind is drawn from all kinds, enabled or not.
        // Disabling one kind therefore leaves the other faults at the same steps.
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
                    self.active.push((until, ActiveFault::Pause(peer)));
                }
            }
            Fault::Crash => self.crash(world, peer, until),
            Fault::Damage => {
                if !spared(world, peer) {
                    self.crash(world, peer, until);
                    if !world.is_alive(peer)
                        && let Some(damage) = world.random_damage(peer, &mut rng)
                    {
                        world.damage(peer, damage);
                    }
                }
            }
            Fault::DiskError => {
                if !spared(world, peer) && world.fail_store(peer) {
                    self.active.push((until, ActiveFault::Disk(peer)));
                }
                if rng.chance(Probability::percent(50)) {
                    self.fill_disks(world, &peers, &mut rng, until);
                }
            }
            Fault::Loss
            | Fault::Duplicate
            | Fault::Reorder
            | Fault::Torn
            | Fault::Drift
            | Fault::Restarts => {}
        }
    }

    /// Fills most disks at once, because replicas of the same data tend to run out of space together. No
    /// agent is exempt, because a full disk loses no data.
    fn fill_disks<A: Agent>(&mut self, world: &mut World<A>, peers: &[Peer], rng: &mut Rng, until: Time) {
        for &peer in peers {
            if rng.chance(Probability::percent(70)) && world.set_disk_full(peer, true) {
                self.active.push((until, ActiveFault::FullDisk(peer)));
            }
        }
    }

    /// Partitions the agents into two groups, unless a partition is already active.
    fn partition<A: Agent>(&mut self, world: &mut World<A>, kind: Fault, rng: &mut Rng, until: Time) {
        let cut = |fault: &(Time, ActiveFault)| matches!(fault.1, ActiveFault::Partition(_));
        if self.active.iter().any(cut) {
            return;
        }
        let mut one: Vec<Peer> = world.peers().collect();
        rng.shuffle(&mut one);
        let other = one.split_off(rng.index(one.len() + 1));
        if one.is_empty() || other.is_empty() {
            return;
        }
        if kind == Fault::OneWay {
            self.active.push((until, ActiveFault::Partition(world.partition_one_way(&one, &other))));
        } else {
            let both = world.partition(&one, &other);
            self.active.extend(both.map(|id| (until, ActiveFault::Partition(id))));
        }
    }

    fn crash<A: Agent>(&mut self, world: &mut World<A>, peer: Peer, until: Time) {
        let crashed = self.active.iter().filter(|fault| matches!(fault.1, ActiveFault::Crash(_))).count();
        if crashed < self.severity.crashed_max && world.is_alive(peer) {
            world.crash(peer);
            self.active.push((until, ActiveFault::Crash(peer)));
        }
    }
}

/// One of an agent's links to another agent, or one of its connections on the external network.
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
    /// Stalls this channel of `peer` for the duration `stalled`. If `stalled` is `None`, breaks the channel
    /// instead.
    fn disturb<A: Agent>(self, world: &mut World<A>, peer: Peer, stalled: Option<Duration>) {
        match (self, stalled) {
            (Self::Link(other), None) => drop(world.break_link(peer, other)),
            (Self::Link(other), Some(lasts)) => drop(world.stall(peer, other, lasts)),
            (Self::Connection(id), None) => drop(world.break_connection(id)),
            (Self::Connection(id), Some(lasts)) => drop(world.stall_connection(id, lasts)),
        }
    }
}

/// The faults that a step can inject, with disk faults last. Loss, duplication, reordering and clock drift
/// are missing because they are settings of the world. Torn writes are missing because they result from
/// crashes.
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
    pub const ALL: [Self; 14] = [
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
        Self::Restarts,
    ];

    /// The fault's name on the command line.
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
            Self::Restarts => "restarts",
        }
    }

    /// The names of several faults, comma-separated; `none` if the set is empty.
    pub fn names(faults: &BTreeSet<Self>) -> String {
        let names: Vec<&str> = faults.iter().map(|fault| fault.name()).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(",") }
    }
}
