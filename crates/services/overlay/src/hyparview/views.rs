//! Sets of node ids, used for the passive view and for the *memory* (the ids evicted from that view).

use ovid_agent::rng::Rng;

/// A bounded set of ids. *Fresh* ids, which have not been tried in the current round of neighbour requests,
/// are kept at the front. The order is otherwise arbitrary.
#[derive(Debug)]
pub(super) struct PeerSet<I> {
    ids: Vec<I>,
    /// The number of fresh ids.
    fresh: u32,
    size: u32,
}

impl<I: Copy + PartialEq> PeerSet<I> {
    pub(super) fn new(size: usize) -> Self {
        Self { ids: Vec::new(), fresh: 0, size: u32::try_from(size).unwrap_or(u32::MAX) }
    }

    pub(super) fn ids(&self) -> &[I] {
        &self.ids
    }

    #[inline]
    pub(super) fn contains(&self, id: I) -> bool {
        self.find(id).is_some()
    }

    /// Returns the index of an id. Compares eight ids at a time so that the compiler can vectorise the
    /// search.
    #[inline]
    fn find(&self, id: I) -> Option<usize> {
        let (eights, rest) = self.ids.as_chunks::<8>();
        #[expect(clippy::needless_bitwise_bool, reason = "no branch: all eight are compared at once")]
        let is_in = |ids: &[I; 8]| ids.iter().fold(false, |found, other| found | (*other == id));
        if let Some(index) = eights.iter().position(is_in) {
            let within = eights[index].iter().position(|other| *other == id)?;
            return Some(8 * index + within);
        }
        rest.iter().position(|other| *other == id).map(|index| 8 * eights.len() + index)
    }

    /// Prefetches the set into the CPU cache. Reading the first, middle and last id lets the cache misses
    /// overlap.
    #[inline]
    pub(super) fn prefetch(&self) {
        std::hint::black_box((
            self.ids.first().copied(),
            self.ids.get(self.ids.len() / 2).copied(),
            self.ids.last().copied(),
        ));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.ids.len() >= self.size as usize
    }

    /// Adds an id. If the set is full, evicts and returns a random id.
    ///
    /// This does not check for duplicates. Callers must check before they add to the passive view. They need
    /// not check for the memory, where an occasional duplicate is cheaper than a search.
    pub(super) fn insert(&mut self, id: I, fresh: bool, rng: &mut Rng) -> Option<I> {
        if self.size == 0 {
            return Some(id);
        }
        let evicted = self.is_full().then(|| self.remove_at(rng.index(self.ids.len())));
        self.ids.push(id);
        if fresh {
            let last = self.ids.len() - 1;
            self.ids.swap(self.fresh as usize, last);
            self.fresh += 1;
        }
        evicted
    }

    /// Draws the index of the entry that a new fresh id will replace. Returns `None` unless the set is full
    /// and all its ids are fresh.
    pub(super) fn draw_index(&self, rng: &mut Rng) -> Option<u32> {
        let all_fresh = self.size > 0 && self.is_full() && self.fresh as usize == self.ids.len();
        all_fresh
            .then(|| u32::try_from(rng.index(self.ids.len())).expect("the options limit the size of the set"))
    }

    /// Replaces the id at `index`, as returned by `draw_index`, with a fresh id. The resulting order is the
    /// same as after [`PeerSet::insert`].
    pub(super) fn replace_fresh(&mut self, index: u32, id: I) {
        let last = self.ids.len() - 1;
        self.ids[index as usize] = self.ids[last];
        self.ids[last] = id;
    }

    /// Removes an id. Returns whether it was in the set.
    pub(super) fn remove(&mut self, id: I) -> bool {
        let Some(index) = self.find(id) else { return false };
        self.remove_at(index);
        true
    }

    fn remove_at(&mut self, mut index: usize) -> I {
        if index < self.fresh as usize {
            self.fresh -= 1;
            self.ids.swap(index, self.fresh as usize);
            index = self.fresh as usize;
        }
        self.ids.swap_remove(index)
    }

    /// Returns a random id that has not been tried in this round, and marks it as tried. The id stays in the
    /// set.
    pub(super) fn take_fresh(&mut self, rng: &mut Rng) -> Option<I> {
        if self.fresh == 0 {
            return None;
        }
        let index = rng.index(self.fresh as usize);
        self.fresh -= 1;
        self.ids.swap(index, self.fresh as usize);
        Some(self.ids[self.fresh as usize])
    }

    /// Starts a new round by marking all ids as fresh.
    pub(super) fn refresh(&mut self) {
        self.fresh = u32::try_from(self.ids.len()).expect("the options limit the size of the set");
    }
}

/// Appends `count` distinct random entries of `ids` to `chosen`, or all entries if there are fewer. `chosen`
/// must not already contain any of them.
///
/// Uses Floyd's sampling algorithm (Bentley and Floyd, "A sample of brilliance", 1987), which needs one
/// random number per chosen entry.
pub(super) fn sample<I: Copy + PartialEq>(rng: &mut Rng, ids: &[I], count: usize, chosen: &mut Vec<I>) {
    let count = count.min(ids.len());
    for last in ids.len() - count..ids.len() {
        let id = ids[rng.index(last + 1)];
        chosen.push(if chosen.contains(&id) { ids[last] } else { id });
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::rng::Rng;
    use proptest::prelude::*;

    use super::{PeerSet, sample};

    proptest! {
        #[test]
        fn a_sample_has_no_duplicates(seed: u64, len in 0_u32..40, count in 0_usize..50) {
            let ids: Vec<u32> = (0..len).collect();
            let mut chosen = Vec::new();
            sample(&mut Rng::new(seed), &ids, count, &mut chosen);
            prop_assert_eq!(chosen.len(), count.min(ids.len()));
            chosen.sort_unstable();
            chosen.dedup();
            prop_assert_eq!(chosen.len(), count.min(ids.len()));
        }
    }

    #[test]
    fn each_id_is_returned_once_in_a_round() {
        let (mut rng, mut passive) = (Rng::new(1), PeerSet::new(9));
        for id in 0..8 {
            assert_eq!(passive.insert(id, id < 6, &mut rng), None);
        }
        passive.remove(3);
        passive.remove(7);
        let mut asked: Vec<u32> = std::iter::from_fn(|| passive.take_fresh(&mut rng)).collect();
        asked.sort_unstable();
        assert_eq!(asked, [0, 1, 2, 4, 5]);
        passive.refresh();
        assert_eq!(std::iter::from_fn(|| passive.take_fresh(&mut rng)).count(), 6);
        assert_eq!(passive.ids().len(), 6);
    }
}
