//! Sets of node ids: the passive view and the memory.

use ovid_agent::rng::Rng;

/// A set of ids. The *fresh* ones, which were not asked in this round, are at the front; apart from that the order
/// has no meaning.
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

    /// The index of an id. Eight ids are compared at a time, for which the compiler uses vector instructions.
    #[inline]
    fn find(&self, id: I) -> Option<usize> {
        let (eights, rest) = self.ids.as_chunks::<8>();
        #[expect(clippy::needless_bitwise_bool, reason = "no branch: all eight are compared at once")]
        let is_in = |ids: &[I; 8]| ids.iter().fold(false, |found, other| found | (*other == id));
        if let Some(place) = eights.iter().position(is_in) {
            let within = eights[place].iter().position(|other| *other == id)?;
            return Some(8 * place + within);
        }
        rest.iter().position(|other| *other == id).map(|place| 8 * eights.len() + place)
    }

    /// Reads ids at three places, which brings the set into the cache with overlapping accesses to main memory.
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

    /// Adds an id. If the set is full, a random id is removed and returned. The caller has to make sure that a
    /// passive view does not get an id twice. For the memory, a search would cost more than a duplicate.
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

    /// Draws the index of the id that a new fresh one will replace. `None` if the set is not full, or if not all ids
    /// are fresh.
    pub(super) fn draw_place(&self, rng: &mut Rng) -> Option<u32> {
        let all_fresh = self.size > 0 && self.is_full() && self.fresh as usize == self.ids.len();
        all_fresh.then(|| u32::try_from(rng.index(self.ids.len())).expect("options allow fewer names"))
    }

    /// Replaces the id at `place`, which was drawn before, by a fresh one. The order is the same as after
    /// [`PeerSet::insert`].
    pub(super) fn replace_fresh(&mut self, place: u32, id: I) {
        let last = self.ids.len() - 1;
        self.ids[place as usize] = self.ids[last];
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

    /// Returns a random id that was not asked in this round, and marks it as asked. It stays in the set.
    pub(super) fn take_fresh(&mut self, rng: &mut Rng) -> Option<I> {
        if self.fresh == 0 {
            return None;
        }
        let index = rng.index(self.fresh as usize);
        self.fresh -= 1;
        self.ids.swap(index, self.fresh as usize);
        Some(self.ids[self.fresh as usize])
    }

    /// Begins a new round: all ids are fresh.
    pub(super) fn refresh(&mut self) {
        self.fresh = u32::try_from(self.ids.len()).expect("options allow fewer names");
    }
}

/// Appends `count` random entries of `ids` to `chosen`, each at most once, or all entries if there are fewer.
/// `chosen` must not contain any of them before.
///
/// Floyd's sampling (Bentley and Floyd, "A sample of brilliance", 1987): one draw for each entry that is chosen.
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
        fn a_sample_has_no_entry_twice(seed: u64, len in 0_u32..40, count in 0_usize..50) {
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
