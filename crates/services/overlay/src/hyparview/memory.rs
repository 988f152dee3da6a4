//! The *memory*: a reserve of node ids in addition to the passive view. A node falls back on it when it
//! becomes isolated.

use ovid_agent::rng::Rng;

use super::views::PeerSet;

/// Ids evicted from the passive view.
///
/// The set is large and rarely read, but nearly every shuffle adds to it. With thousands of nodes in one
/// process, each insertion would be a cache miss, so new ids are buffered and inserted in batches.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Memory<I> {
    /// Buffered ids, each with the index of the entry that it will replace. The index is drawn when the id is
    /// buffered, so that the result does not depend on when the buffer is flushed.
    buffer: Vec<(u32, I)>,
    peers: PeerSet<I>,
}

impl<I: Copy + PartialEq> Memory<I> {
    pub(super) fn new(size: usize) -> Self {
        Self { peers: PeerSet::new(size), buffer: Vec::new() }
    }

    /// Adds an id. If the memory is full, the id replaces a random entry. A `fresh` id may be tried in the
    /// current round of neighbour requests.
    pub(super) fn insert(&mut self, id: I, fresh: bool, rng: &mut Rng) {
        if !fresh {
            self.peers().insert(id, fresh, rng);
            return;
        }
        let Some(index) = self.peers.draw_index(rng) else {
            self.peers.insert(id, fresh, rng);
            return;
        };
        if self.buffer.capacity() == 0 {
            self.buffer.reserve_exact(BUFFER_MAX);
        }
        self.buffer.push((index, id));
        if self.buffer.len() >= BUFFER_MAX {
            self.flush();
        }
    }

    /// Flushes the buffer and returns the set, which is then up to date.
    pub(super) fn peers(&mut self) -> &mut PeerSet<I> {
        self.flush();
        &mut self.peers
    }

    /// Prefetches the end of the buffer, where the next id will be stored, into the CPU cache.
    #[inline]
    pub(super) fn prefetch(&self) {
        std::hint::black_box(self.buffer.last().copied());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    fn flush(&mut self) {
        for (index, id) in self.buffer.drain(..) {
            self.peers.replace_fresh(index, id);
        }
    }
}

/// The buffer's capacity. With integer ids, a full buffer occupies four cache lines, and flushing it touches
/// about sixteen.
const BUFFER_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use ovid_agent::rng::Rng;
    use proptest::prelude::*;

    use super::{Memory, PeerSet};

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u32, bool),
        Take,
        Refresh,
        Remove(u32),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            20 => (0..100_u32, prop::bool::weighted(0.95)).prop_map(|(id, fresh)| Step::Insert(id, fresh)),
            1 => Just(Step::Take),
            1 => Just(Step::Refresh),
            1 => (0..100_u32).prop_map(Step::Remove),
        ]
    }

    proptest! {
        #[test]
        fn buffered_insertions_have_the_same_result_as_immediate_ones(size in 0..50_usize, steps in prop::collection::vec(step(), 0..400)) {
            let (mut memory, mut peers) = (Memory::new(size), PeerSet::new(size));
            let (mut one, mut other) = (Rng::new(1), Rng::new(1));
            for step in steps {
                match step {
                    Step::Insert(id, fresh) => {
                        memory.insert(id, fresh, &mut one);
                        peers.insert(id, fresh, &mut other);
                    }
                    Step::Take => prop_assert_eq!(memory.peers().take_fresh(&mut one), peers.take_fresh(&mut other)),
                    Step::Refresh => {
                        memory.peers().refresh();
                        peers.refresh();
                    }
                    Step::Remove(id) => prop_assert_eq!(memory.peers().remove(id), peers.remove(id)),
                }
                prop_assert_eq!(memory.is_empty(), peers.is_empty());
            }
            prop_assert_eq!(memory.peers().ids(), peers.ids());
            prop_assert_eq!(one.number(), other.number());
        }
    }
}
