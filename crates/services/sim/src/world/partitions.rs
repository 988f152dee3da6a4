//! Network partitions between agents.

use ovid_agent::Peer;

/// Identifies a partition. Ids are unique within a world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionId(pub u64);

/// The current partitions.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    current: Vec<Partition>,
    next: u64,
}

#[derive(Debug)]
struct Partition {
    id: PartitionId,
    /// For each agent, whether it is on the sending side and whether it is on the receiving side of the
    /// partition.
    sides: Vec<(bool, bool)>,
}

impl Partitions {
    /// Starts a partition that blocks all traffic from the agents in `from` to the agents in `to`.
    pub(super) fn begin(&mut self, from: &[Peer], to: &[Peer]) -> PartitionId {
        let id = PartitionId(self.next);
        self.next += 1;
        let len = from.iter().chain(to).map(|peer| peer.index() + 1).max().unwrap_or(0);
        let mut sides = vec![(false, false); len];
        for peer in from {
            sides[peer.index()].0 = true;
        }
        for peer in to {
            sides[peer.index()].1 = true;
        }
        self.current.push(Partition { id, sides });
        id
    }

    /// Ends a partition. Returns whether it existed.
    pub(super) fn end(&mut self, id: PartitionId) -> bool {
        let before = self.current.len();
        self.current.retain(|partition| partition.id != id);
        self.current.len() < before
    }

    /// Whether a partition blocks messages from `from` to `to`.
    #[inline]
    pub(super) fn between(&self, from: Peer, to: Peer) -> bool {
        self.current.iter().any(|partition| {
            let side = |peer: Peer| partition.sides.get(peer.index()).copied().unwrap_or_default();
            side(from).0 && side(to).1
        })
    }
}
