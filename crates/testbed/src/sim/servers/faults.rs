//! Fault injection for whole servers and the network between them, as scenarios use it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::Time;
use ovid_sim::{Carrier, FailureModel, Fault, Plan};

use super::ServerWorld;

/// The probability that a step begins a fault, in percent. Each run uses one of these.
const PER_STEP_PERCENT: [u32; 3] = [4, 12, 40];
/// The share of crashes that a master requests by a command, if the machine survives.
const BY_COMMAND: Probability = Probability::percent(30);
/// The longest duration of a fault, in milliseconds. Each run uses one of these.
const LONGEST_MS: [u64; 3] = [200, 1000, 3000];

/// How to end a fault.
#[derive(Clone, Copy, Debug)]
enum Mend {
    Heal(u64),
    Resume(u16),
    Start(u16),
}

/// The current faults, and when they end.
#[derive(Debug)]
pub struct ServerFaults {
    rng: Rng,
    /// All possible kinds, whether the plan has them or not.
    kinds: Vec<Fault>,
    wanted: BTreeSet<Fault>,
    model: FailureModel,
    n: u16,
    per_step: Probability,
    longest: Duration,
    mends: Vec<(Time, Mend)>,
    /// The servers with a pending `crash` command, and how long each will be down.
    crash_commands: BTreeMap<u16, Duration>,
}

impl ServerFaults {
    pub fn new(plan: &Plan, n: u16, mut rng: Rng) -> Self {
        let longest = Duration::from_millis(*rng.pick(&LONGEST_MS).expect("there are some"));
        let per_step = Probability::percent(*rng.pick(&PER_STEP_PERCENT).expect("there are some"));
        let kinds = Carrier::Stream.faults().into_iter().filter(|fault| *fault != Fault::Torn).collect();
        let wanted = plan.faults.clone();
        let (mends, crash_commands) = (Vec::new(), BTreeMap::new());
        Self { rng, kinds, wanted, model: plan.failure_model, n, per_step, longest, mends, crash_commands }
    }

    /// The time at which the next fault ends.
    pub fn next_mend(&self) -> Option<Time> {
        self.mends.iter().map(|(at, _)| *at).min()
    }

    /// Ends the faults that are due; returns whether there were any.
    pub fn mend(&mut self, world: &mut ServerWorld) -> bool {
        let now = world.now();
        let due: Vec<Mend> = self.mends.iter().filter(|(at, _)| *at <= now).map(|(_, mend)| *mend).collect();
        self.mends.retain(|(at, _)| *at > now);
        for mend in &due {
            match *mend {
                Mend::Heal(id) => world.heal(id),
                Mend::Resume(id) if world.runs(id) => world.resume(id),
                Mend::Start(id) if !world.runs(id) => world.start(id),
                Mend::Resume(_) | Mend::Start(_) => {}
            }
        }
        !due.is_empty()
    }

    /// Ends all faults. Servers with a pending `crash` command restart at once. If the plan has crashes, one
    /// server may stay down for good.
    pub fn heal(&mut self, world: &mut ServerWorld) {
        let mut rng = self.rng.fork();
        for (at, _) in &mut self.mends {
            *at = world.now();
        }
        for down_for in self.crash_commands.values_mut() {
            *down_for = Duration::ZERO;
        }
        if self.wanted.contains(&Fault::Crash) && self.n > 1 && rng.chance(Probability::percent(50)) {
            let gone = u16::try_from(rng.index(self.n.into())).expect("one of them");
            self.crash_commands.remove(&gone);
            self.mends.retain(|(_, mend)| !matches!(mend, Mend::Start(id) if *id == gone));
            if world.runs(gone) {
                self.crash_now(world, gone);
            }
        }
        self.mend(world);
    }

    /// A server has crashed. If a command was the reason, schedules its restart.
    pub fn crashed(&mut self, id: u16, now: Time) {
        if let Some(down_for) = self.crash_commands.remove(&id) {
            self.mends.push((now + down_for, Mend::Start(id)));
        }
    }

    /// Begins a fault with a certain probability. Returns the server that should get a `crash` command, if
    /// any.
    pub fn step(&mut self, world: &mut ServerWorld) -> Option<u16> {
        // Each step has its own random stream, so that the draws of one step do not affect the next.
        let mut rng = self.rng.fork();
        if !rng.chance(self.per_step) {
            return None;
        }
        // Excluding a kind leaves the others unchanged, so a failure stays the same with fewer kinds of
        // faults.
        let kind = *rng.pick(&self.kinds).filter(|kind| self.wanted.contains(kind))?;
        let lasts = rng.duration(Duration::from_millis(5), self.longest);
        let until = world.now() + lasts;
        let mut ids: Vec<u16> = (0..self.n).collect();
        rng.shuffle(&mut ids);
        let (one, other) = (ids[0], ids[ids.len() - 1]);
        match kind {
            Fault::Break => world.break_between(one, other),
            Fault::Stall => world.stall_between(one, other, lasts),
            Fault::Partition | Fault::OneWay => self.part(world, &mut rng, &ids, kind, until),
            Fault::Pause if world.runs(one) && !world.is_paused(one) => {
                world.pause(one);
                self.mends.push((until, Mend::Resume(one)));
            }
            Fault::Crash if world.runs(one) && !self.crash_commands.contains_key(&one) => {
                if self.model == FailureModel::Rst && rng.chance(BY_COMMAND) {
                    self.crash_commands.insert(one, lasts);
                    return Some(one);
                }
                self.crash_now(world, one);
                self.mends.push((until, Mend::Start(one)));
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

    /// Partitions the servers into two groups, unless there is a partition already.
    fn part(&mut self, world: &mut ServerWorld, rng: &mut Rng, ids: &[u16], kind: Fault, until: Time) {
        let is_cut = self.mends.iter().any(|(_, mend)| matches!(mend, Mend::Heal(_)));
        let (one, other) = ids.split_at(rng.index(ids.len()));
        if is_cut || one.is_empty() {
            return;
        }
        self.mends.push((until, Mend::Heal(world.part(one, other))));
        if kind == Fault::Partition {
            self.mends.push((until, Mend::Heal(world.part(other, one))));
        }
    }
}
