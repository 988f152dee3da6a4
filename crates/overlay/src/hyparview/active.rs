//! The active view.

use ovid_agent::Epoch;
use ovid_agent::time::Time;
use smallvec::SmallVec;

/// The neighbours, in no particular order. Ids are stored apart from the other data, because the most frequent
/// operation is to look for an id.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Active<I> {
    /// The ids are stored inline if there are as few as in the paper.
    peers: SmallVec<[I; 5]>,
    states: Vec<NeighbourState>,
}

/// The data about one neighbour.
#[derive(Clone, Copy, Debug)]
pub(super) struct NeighbourState {
    pub(super) epoch: Epoch,
    /// The time of the last message to it. Recorded only if keep-alives are on.
    pub(super) last_sent: Time,
    /// The time of the last message from it. Recorded only if keep-alives are on.
    pub(super) last_received: Time,
    /// The round trip; zero if it was not measured.
    pub(super) rtt_us: u32,
    /// Whether it has sent a `KEEPALIVE`.
    pub(super) sends_keep_alives: bool,
    /// Whether it was sent the current name of the island.
    pub(super) knows_island: bool,
}

impl<I: Copy + PartialEq> Active<I> {
    pub(super) fn new() -> Self {
        Self { peers: SmallVec::new(), states: Vec::new() }
    }

    pub(super) fn peers(&self) -> &[I] {
        &self.peers
    }

    pub(super) fn states(&self) -> &[NeighbourState] {
        &self.states
    }

    pub(super) fn states_mut(&mut self) -> &mut [NeighbourState] {
        &mut self.states
    }

    pub(super) fn len(&self) -> usize {
        self.peers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    #[inline]
    pub(super) fn find(&self, peer: I) -> Option<usize> {
        self.peers.iter().position(|other| *other == peer)
    }

    /// Adds a neighbour. The view will have up to `size` of them.
    pub(super) fn push(&mut self, size: usize, peer: I, now: Time, epoch: Epoch) {
        if self.states.capacity() == 0 {
            self.peers.reserve_exact(size);
            self.states.reserve_exact(size);
        }
        self.peers.push(peer);
        self.states.push(NeighbourState {
            epoch,
            last_sent: now,
            last_received: now,
            rtt_us: 0,
            sends_keep_alives: false,
            knows_island: false,
        });
    }

    pub(super) fn remove(&mut self, index: usize) -> (I, Epoch) {
        (self.peers.swap_remove(index), self.states.swap_remove(index).epoch)
    }
}
