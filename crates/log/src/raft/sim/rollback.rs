//! Disk rollback, one of the faults of the kind `damage`: a server restarts from an older copy of its disk.
//!
//! Raft cannot detect every rollback (see `repair`), so a disk is rolled back only when all other servers
//! have everything that it is about to forget.

use ovid_agent::Peer;
use ovid_agent::rng::{Probability, Rng};
use ovid_sim::{Contents, Service as _, World};

use super::{Cluster, Node};
use crate::replicated::ReplicatedLog as _;

#[derive(Default)]
pub(super) struct Rollbacks {
    copy: Option<(Peer, Contents)>,
    pub(super) count: u32,
}

impl Rollbacks {
    pub(super) fn forget_copy(&mut self) {
        self.copy = None;
    }
}

impl Cluster {
    pub(super) fn copy_or_roll_back(&mut self, world: &mut World<Node>, rng: &mut Rng) {
        let Some(mut rollbacks) = self.rollbacks.take() else { return };
        if rng.chance(Probability::percent(5)) {
            if let Some((peer, copy)) = rollbacks.copy.take_if(|(peer, _)| self.may_roll_back(world, *peer)) {
                world.crash(peer);
                world.roll_back(peer, copy);
                let agent = self.make(peer, world.seed_for(peer));
                world.restart(peer, agent);
                rollbacks.count += 1;
            } else if rollbacks.copy.is_none() {
                let peer = Self::any_running(world, rng).filter(|peer| world.is_sound_member(*peer));
                rollbacks.copy = peer.and_then(|peer| Some((peer, world.durable(peer)?.clone())));
            }
        }
        self.rollbacks = Some(rollbacks);
    }

    fn may_roll_back(&self, world: &World<Node>, peer: Peer) -> bool {
        let (Some(node), Some(own)) = (world.agent(peer), world.written(peer)) else { return false };
        // If all servers have an entry of this term, none is still a candidate in it.
        let is_decided = own.end().0 == node.log().status().term;
        let has_all = |other| {
            world.is_sound_member(other) && world.durable(other).is_some_and(|it| it.end() >= own.end())
        };
        is_decided && !self.spares(world, peer) && world.peers().all(has_all)
    }
}
