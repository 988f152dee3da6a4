//! Removal of neighbours from the active view. "Algorithm 1" refers to the `HyParView` paper (DSN 2007). The
//! *memory* is a reserve of node ids beyond the passive view.

use ovid_agent::time::Time;

use super::HyParView;
use super::links::{Link, Stage};
use crate::{Control, Effect, Id, Reason};

impl<I: Id> HyParView<I> {
    /// Makes room in the active view by removing a random neighbour (Algorithm 1,
    /// `dropRandomElementFromActiveView`).
    pub(super) fn make_room(&mut self, now: Time) {
        while self.active.len() >= self.options.active_size {
            let index = self.rng.index(self.active.len());
            self.demote(now, index);
        }
    }

    /// Moves a neighbour to the passive view. The link is left open for the peer to close, so that the peer's
    /// in-flight messages still arrive.
    pub(super) fn demote(&mut self, now: Time, index: usize) {
        let (peer, epoch) = self.active.remove(index);
        self.counts.demoted = self.counts.demoted.wrapping_add(1);
        self.send(peer, Control::Disconnect);
        self.make_room_for_a_link();
        self.links.push(Link { peer, epoch, stage: Stage::Draining, deadline: now + self.options.timeout });
        self.add_passive(peer, false);
    }

    /// Handles `DISCONNECT`: the neighbour has dropped this node. The neighbour is alive, so it moves to the
    /// passive view (Algorithm 1, `Disconnect`).
    pub(super) fn on_disconnect(&mut self, now: Time, index: usize) {
        let (peer, epoch) = self.active.remove(index);
        self.counts.demoted = self.counts.demoted.wrapping_add(1);
        self.effects.push_back(Effect::Down(peer, Reason::Demoted));
        self.make_room_for_a_link();
        self.links.push(Link { peer, epoch, stage: Stage::Closing, deadline: now + self.options.timeout });
        self.effects.push_back(Effect::Unlink(peer));
        self.add_passive(peer, false);
        self.on_exchange_neighbour_lost(now, peer);
        self.neighbour_lost(now);
    }

    /// Removes a neighbour that went silent or whose link failed. The node may be dead or merely unreachable,
    /// so it goes into the memory and is not retried until the next round of neighbour requests.
    pub(super) fn lose(&mut self, now: Time, index: usize, reason: Reason) {
        let (peer, epoch) = self.active.remove(index);
        self.counts.lost = self.counts.lost.wrapping_add(1);
        self.effects.push_back(Effect::Down(peer, reason));
        if reason == Reason::Silent {
            self.make_room_for_a_link();
            self.links.push(Link {
                peer,
                epoch,
                stage: Stage::Closing,
                deadline: now + self.options.timeout,
            });
            self.effects.push_back(Effect::Unlink(peer));
        }
        self.remember_lost(peer);
        self.on_exchange_neighbour_lost(now, peer);
        self.neighbour_lost(now);
    }

    /// Adds a node to the passive view (Algorithm 1, `addNodePassiveView`). If the view is full, a random
    /// entry moves to the memory. If `fresh` is true, the node may be tried in the current round of neighbour
    /// requests.
    pub(super) fn add_passive(&mut self, id: I, fresh: bool) {
        if !self.is_known(id) {
            self.put_passive(id, fresh);
        }
    }

    /// Whether `id` is this node or is in either view.
    #[inline]
    pub(super) fn is_known(&self, id: I) -> bool {
        id == self.me || self.neighbour(id).is_some() || self.passive.contains(id)
    }

    /// Adds a node to the passive view. The caller ensures that the node is in neither view.
    pub(super) fn put_passive(&mut self, id: I, fresh: bool) {
        if let Some(evicted) = self.passive.insert(id, fresh, &mut self.rng) {
            self.remember(evicted);
        }
    }

    /// Adds a node to the memory.
    pub(super) fn remember(&mut self, id: I) {
        self.memory.insert(id, true, &mut self.rng);
    }

    /// Adds a dead or unreachable node to the memory. It is not retried until the next round.
    pub(super) fn remember_lost(&mut self, id: I) {
        if !self.memory.peers().contains(id) {
            self.memory.insert(id, false, &mut self.rng);
        }
    }
}
