//! The set of visited states. Fingerprints are already hashes, so their low bits index the table directly.

/// An open-addressing hash table with linear probing. At a million entries, it is several times faster than a
/// `BTreeSet`.
pub(super) struct Seen {
    /// Zero marks an empty slot. The length is a power of two.
    slots: Vec<u64>,
    len: usize,
}

impl Seen {
    pub(super) fn new() -> Self {
        Self { slots: vec![0; SLOTS_MIN], len: 0 }
    }

    /// Inserts a fingerprint and returns whether it is new.
    pub(super) fn insert(&mut self, fingerprint: u64) -> bool {
        if self.len * 2 >= self.slots.len() {
            let slots = vec![0; self.slots.len() * 2];
            for known in std::mem::replace(&mut self.slots, slots).into_iter().filter(|known| *known != 0) {
                self.put(known);
            }
        }
        let is_new = self.put(fingerprint.max(1));
        self.len += usize::from(is_new);
        is_new
    }

    fn put(&mut self, fingerprint: u64) -> bool {
        let last = self.slots.len() - 1;
        // Mask before converting, so that the result fits even in a 32-bit `usize`.
        let mut slot = usize::try_from(fingerprint & last as u64).expect("the masked value is a table index");
        while self.slots[slot] != 0 {
            if self.slots[slot] == fingerprint {
                return false;
            }
            slot = (slot + 1) & last;
        }
        self.slots[slot] = fingerprint;
        true
    }
}

const SLOTS_MIN: usize = 1 << 10;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ovid_agent::rng::Rng;

    use super::*;

    #[test]
    fn the_table_behaves_like_a_set_across_resizes() {
        let (mut seen, mut model, mut rng) = (Seen::new(), BTreeSet::new(), Rng::new(1));
        for _ in 0..20_000 {
            // Small numbers cause duplicates, and multiples of a power of two cause collisions.
            let number = 1 + (rng.below(5_000) << (8 * rng.below(4)));
            assert_eq!(seen.insert(number), model.insert(number), "{number}");
        }
        assert_eq!(seen.len, model.len());
    }
}
