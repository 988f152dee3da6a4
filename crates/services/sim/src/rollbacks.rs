//! Disk rollback, one of the faults of the kind `damage`: members of a replicated log restart from older
//! copies of their disks. Any member may be rolled back at any time, so a log can lose committed entries.
//! [`Forks`] checks that such a loss is reported.

mod forks;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::{Agent, Peer};

pub(crate) use self::forks::{Forks, NAME};
use crate::{Fault, PartitionId, Plan, World};

/// Injects rollbacks. A loss needs three faults that rarely coincide, so most rollbacks are staged: some
/// members miss the entries that the victim is about to forget, and then form a majority with it.
pub(crate) struct Rollbacks {
    rng: Rng,
    may_partition: bool,
    stage: Stage,
    partitions: Vec<PartitionId>,
}

enum Stage {
    Idle,
    Copied { victim: Peer, lagging: Vec<Peer>, others: Vec<Peer> },
    RolledBack,
}

impl Rollbacks {
    /// Half of the seeds have rollbacks. The others keep all of their checkers until the end.
    pub(crate) fn of(plan: &Plan, rng: Rng) -> Option<Self> {
        let may_partition = plan.faults.contains(&Fault::Partition);
        let rollbacks = Self { rng, may_partition, stage: Stage::Idle, partitions: Vec::new() };
        (plan.faults.contains(&Fault::Damage) && plan.seed % 4 >= 2).then_some(rollbacks)
    }

    /// Runs one step, and returns whether a disk was rolled back. `make` creates a restarting agent.
    pub(crate) fn step<A: Agent>(
        &mut self,
        world: &mut World<A>,
        mut make: impl FnMut(Peer, u64) -> A,
    ) -> bool {
        let mut rng = self.rng.fork();
        if !rng.chance(Probability::percent(if matches!(self.stage, Stage::RolledBack) { 2 } else { 6 })) {
            return false;
        }
        self.heal(world);
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => self.copy(world, &mut rng),
            Stage::Copied { victim, mut lagging, others } => {
                let more = lagging.iter().chain(&others).filter(|_| rng.chance(Probability::percent(10)));
                for peer in more.copied().chain([victim]) {
                    let Some(copy) = world.copy_of_disk(peer).cloned() else { continue };
                    let was_alive = world.is_alive(peer);
                    world.crash(peer);
                    world.roll_back(peer, copy);
                    if was_alive {
                        let agent = make(peer, world.seed_for(peer));
                        world.restart(peer, agent);
                    }
                }
                lagging.push(victim);
                self.separate(world, &lagging, &others, &mut rng);
                self.stage = Stage::RolledBack;
                return true;
            }
            Stage::RolledBack => {}
        }
        false
    }

    pub(crate) fn heal<A: Agent>(&mut self, world: &mut World<A>) {
        self.partitions.drain(..).for_each(|id| world.heal(id));
    }

    fn copy<A: Agent>(&mut self, world: &mut World<A>, rng: &mut Rng) {
        let mut members: Vec<Peer> = world.peers().filter(|peer| log_of(world, *peer).is_some()).collect();
        rng.shuffle(&mut members);
        let Some(victim) = members.pop() else { return };
        members.retain(|peer| log_of(world, *peer) == log_of(world, victim));
        for &peer in members.iter().chain([&victim]) {
            // The others keep an even older copy, if they have one.
            if world.is_sound_member(peer) && rng.chance(Probability::percent(80)) {
                world.copy_disk(peer);
            }
        }
        let others = members.split_off(members.len() / 2);
        self.separate(world, &members, &[&others[..], &[victim]].concat(), rng);
        self.stage = Stage::Copied { victim, lagging: members, others };
    }

    fn separate<A: Agent>(&mut self, world: &mut World<A>, one: &[Peer], other: &[Peer], rng: &mut Rng) {
        if self.may_partition && rng.chance(Probability::percent(85)) {
            self.partitions.extend(world.partition(one, other));
        }
    }
}

/// The ID of the log of which `peer` is a running member.
fn log_of<A: Agent>(world: &World<A>, peer: Peer) -> Option<String> {
    let about = world.durable(peer).and(world.agent(peer))?.about()?;
    about.split(' ').find_map(|word| word.strip_prefix("log=")).map(str::to_owned)
}
