//! Fault injection for the servers and the network of a `ServerWorld`.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_sim::{Carrier, FailureModel, Fault, Plan};

use super::ServerWorld;

/// The probability that a step injects a fault, in percent. Each run picks one of these values.
const PER_STEP_PERCENT: [u32; 3] = [4, 12, 40];
/// The fraction of crashes that are caused by a `crash` command rather than by killing the process. This
/// applies only to `FailureModel::Rst`, in which the machine survives a crash.
const BY_COMMAND: Probability = Probability::percent(30);
/// The maximum duration of a fault, in milliseconds. Each run picks one of these values.
const LONGEST_MS: [u64; 3] = [200, 1000, 3000];

/// The action that ends a fault.
#[derive(Clone, Copy, Debug)]
enum Repair {
    Heal(u64),
    Resume(u16),
    Start(u16),
}

/// The fault injector: the active faults and when they end.
#[derive(Debug)]
pub struct ServerFaults {
    rng: Rng,
    /// All possible kinds of fault, including those that the plan excludes.
    kinds: Vec<Fault>,
    wanted: BTreeSet<Fault>,
    model: FailureModel,
    n: u16,
    per_step: Probability,
    longest: Duration,
    repairs: Vec<(Time, Repair)>,
    /// The servers with a pending `crash` command, and how long each will be down.
    crash_commands: SortedMap<u16, Duration>,
}

impl ServerFaults {
    pub fn new(plan: &Plan, n: u16, mut rng: Rng) -> Self {
        let longest = Duration::from_millis(*rng.pick(&LONGEST_MS).expect("the list is not empty"));
        let per_step = Probability::percent(*rng.pick(&PER_STEP_PERCENT).expect("the list is not empty"));
        let kinds = Carrier::Stream.faults().into_iter().filter(|fault| *fault != Fault::Torn).collect();
        let wanted = plan.faults.clone();
        let (repairs, crash_commands) = (Vec::new(), SortedMap::new());
        Self { rng, kinds, wanted, model: plan.failure_model, n, per_step, longest, repairs, crash_commands }
    }

    /// The time at which the next fault ends.
    pub fn next_repair(&self) -> Option<Time> {
        self.repairs.iter().map(|(at, _)| *at).min()
    }

    /// Ends the faults that are due, and returns whether there were any.
    pub fn repair_due(&mut self, world: &mut ServerWorld) -> bool {
        let now = world.now();
        let due: Vec<Repair> =
            self.repairs.iter().filter(|(at, _)| *at <= now).map(|(_, repair)| *repair).collect();
        self.repairs.retain(|(at, _)| *at > now);
        for repair in &due {
            match *repair {
                Repair::Heal(id) => world.heal(id),
                Repair::Resume(id) if world.runs(id) => world.resume(id),
                Repair::Start(id) if !world.runs(id) => world.start(id),
                Repair::Resume(_) | Repair::Start(_) => {}
            }
        }
        !due.is_empty()
    }

    /// Ends all faults, except that one server may be left down permanently if the plan includes crashes. A
    /// server with a pending `crash` command restarts immediately after it crashes.
    pub fn heal(&mut self, world: &mut ServerWorld) {
        let mut rng = self.rng.fork();
        for (at, _) in &mut self.repairs {
            *at = world.now();
        }
        for down_for in self.crash_commands.values_mut() {
            *down_for = Duration::ZERO;
        }
        if self.wanted.contains(&Fault::Crash) && self.n > 1 && rng.chance(Probability::percent(50)) {
            let gone = u16::try_from(rng.index(self.n.into())).expect("a server id fits in u16");
            self.crash_commands.remove(&gone);
            self.repairs.retain(|(_, repair)| !matches!(repair, Repair::Start(id) if *id == gone));
            if world.runs(gone) {
                self.crash_now(world, gone);
            }
        }
        self.repair_due(world);
    }

    /// Records a crash. If a `crash` command caused it, schedules the restart.
    pub fn crashed(&mut self, id: u16, now: Time) {
        if let Some(down_for) = self.crash_commands.remove(&id) {
            self.repairs.push((now + down_for, Repair::Start(id)));
        }
    }

    /// Injects a fault with the probability `per_step`. Returns the server to which the caller should send a
    /// `crash` command, if any.
    pub fn step(&mut self, world: &mut ServerWorld) -> Option<u16> {
        // Each step has its own random stream, so that the draws of one step do not affect the next.
        let mut rng = self.rng.fork();
        if !rng.chance(self.per_step) {
            return None;
        }
        // Pick from all kinds and filter afterwards, so that excluding one kind leaves the other faults
        // unchanged. Shrinking depends on this.
        let kind = *rng.pick(&self.kinds).filter(|kind| self.wanted.contains(kind))?;
        let lasts = rng.duration(Duration::from_millis(5), self.longest);
        let until = world.now() + lasts;
        let mut ids: Vec<u16> = (0..self.n).collect();
        rng.shuffle(&mut ids);
        let (one, other) = (ids[0], ids[ids.len() - 1]);
        match kind {
            Fault::Break => world.break_between(one, other),
            Fault::Stall => world.stall_between(one, other, lasts),
            Fault::Partition | Fault::OneWay => self.inject_partition(world, &mut rng, &ids, kind, until),
            Fault::Pause if world.runs(one) && !world.is_paused(one) => {
                world.pause(one);
                self.repairs.push((until, Repair::Resume(one)));
            }
            Fault::Crash if world.runs(one) && !self.crash_commands.contains_key(&one) => {
                if self.model == FailureModel::Rst && rng.chance(BY_COMMAND) {
                    self.crash_commands.insert(one, lasts);
                    return Some(one);
                }
                self.crash_now(world, one);
                self.repairs.push((until, Repair::Start(one)));
            }
            _ => {}
        }
        None
    }

    fn crash_now(&mut self, world: &mut ServerWorld, id: u16) {
        match self.model {
            FailureModel::Rst => world.kill(id),
            FailureModel::Send => world.vanish(id),
        }
    }

    /// Partitions the servers into two groups, unless a partition is already active.
    fn inject_partition(
        &mut self,
        world: &mut ServerWorld,
        rng: &mut Rng,
        ids: &[u16],
        kind: Fault,
        until: Time,
    ) {
        let is_cut = self.repairs.iter().any(|(_, repair)| matches!(repair, Repair::Heal(_)));
        let (one, other) = ids.split_at(rng.index(ids.len()));
        if is_cut || one.is_empty() {
            return;
        }
        self.repairs.push((until, Repair::Heal(world.part(one, other))));
        if kind == Fault::Partition {
            self.repairs.push((until, Repair::Heal(world.part(other, one))));
        }
    }
}
