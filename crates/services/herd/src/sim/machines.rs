//! What users do to their machines: they go offline, and restore or copy their data folders.

use ovid_agent::Peer;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_sim::World;
use ovid_sim::driver::Service as _;
use ovid_sim::world::PartitionId;

use super::journal::{Entry, add};
use super::{HasHerd, People, RELAYS};

#[derive(Default)]
pub(super) struct Machines {
    /// The partitions that keep each absent user offline.
    offline: SortedMap<Peer, [PartitionId; 2]>,
    backups: SortedMap<Peer, Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum MachineEvent {
    Offline,
    Online,
    Restart,
    BackUp,
    /// Replaces the folder with the last backup.
    Restore,
    /// Empties the folder. The user keeps their key.
    Wipe,
    /// Runs a copy of the last user's folder on a spare machine, while the original keeps running.
    Copy,
    StopCopy,
}

impl<A: HasHerd + 'static> People<A> {
    /// The event that happens to a machine instead of its user's next command, if any.
    pub(super) fn machine_event(&self, peer: Peer, rng: &mut Rng) -> Option<MachineEvent> {
        let is_offline = self.machines.offline.contains_key(&peer);
        Some(match rng.below(100) {
            0 if self.loses_disks => MachineEvent::Wipe,
            1..3 if self.loses_disks && peer.0 >= RELAYS => MachineEvent::Restore,
            3..6 => MachineEvent::BackUp,
            6 if self.loses_disks && peer.index() >= self.users => MachineEvent::StopCopy,
            7..11 if self.loses_disks && peer.0 >= RELAYS && peer.index() + 1 == self.users => {
                MachineEvent::Copy
            }
            11 if peer.0 >= RELAYS => MachineEvent::Restart,
            12..22 if is_offline => MachineEvent::Online,
            12..22 if self.takes_turns && peer.0 >= RELAYS => MachineEvent::Offline,
            _ => return None,
        })
    }

    pub(super) fn handle_machine(&mut self, world: &mut World<A>, peer: Peer, event: MachineEvent) {
        let spare = Peer(u32::try_from(self.users).expect("few"));
        match event {
            MachineEvent::Offline => {
                let others: Vec<Peer> = world.peers().filter(|other| *other != peer).collect();
                self.machines.offline.insert(peer, world.partition(&[peer], &others));
            }
            MachineEvent::Online => {
                self.machines.offline.remove(&peer).into_iter().flatten().for_each(|id| world.heal(id));
            }
            MachineEvent::Restart => self.restart(world, peer, None),
            MachineEvent::BackUp => _ = self.machines.backups.insert(peer, world.log(peer).to_vec()),
            MachineEvent::Restore => self.restart(world, peer, self.machines.backups.get(&peer).cloned()),
            MachineEvent::Wipe => self.restart(world, peer, Some(Vec::new())),
            MachineEvent::Copy => {
                if world.peers().count() == self.users {
                    let agent = self.make(spare, 0);
                    world.add(agent);
                    world.give_log(spare);
                }
                self.restart(world, spare, Some(world.log(peer).to_vec()));
            }
            MachineEvent::StopCopy if world.peers().count() > self.users => world.crash(spare),
            MachineEvent::StopCopy => {}
        }
    }

    /// Brings all users online, and stops the copy.
    pub(super) fn end_machine_events(&mut self, world: &mut World<A>) {
        for peer in world.peers() {
            self.handle_machine(world, peer, MachineEvent::Online);
        }
        self.handle_machine(world, Peer(0), MachineEvent::StopCopy);
    }

    /// Restarts a node, with the folder `other` in place of its own if one is given.
    fn restart(&mut self, world: &mut World<A>, peer: Peer, other: Option<Vec<u8>>) {
        world.crash(peer);
        if let Some(other) = other {
            *world.log_mut(peer) = other;
            add(&self.journal, Entry::DiskLost(peer));
        }
        let agent = self.make(peer, world.seed_for(peer));
        world.restart(peer, agent);
    }
}
