//! The active view: a node's current neighbours.

use ovid_agent::Epoch;
use ovid_agent::time::Time;
use smallvec::SmallVec;

/// The neighbours, in no particular order. Ids are stored separately from the per-neighbour state, because
/// lookup by id is the most frequent operation.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Active<I> {
    /// The neighbours' ids. Up to five are stored inline, because the `HyParView` paper uses an active view
    /// of that size.
    peers: SmallVec<I, 5>,
    states: Vec<NeighbourState>,
}

/// Per-neighbour state.
#[derive(Clone, Copy, Debug)]
pub(super) struct NeighbourState {
    pub(super) epoch: Epoch,
    /// The time of the last message to the neighbour. Updated only if keep-alives are enabled.
    pub(super) last_sent: Time,
    /// The time of the last message from the neighbour. Updated only if keep-alives are enabled.
    pub(super) last_received: Time,
    /// The round-trip time, or zero if it has not been measured.
    pub(super) rtt_us: u32,
    /// Whether the neighbour has ever sent a `KEEPALIVE`.
    pub(super) sends_keep_alives: bool,
    /// Whether the neighbour has been sent the current name of this node's island (its connected component).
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

    /// Adds a neighbour. `size` is the view's maximum size, used to preallocate.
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
