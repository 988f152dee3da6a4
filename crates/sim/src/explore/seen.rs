//! A set of fingerprints. They are hashes already, so their lowest bits tell where to look.

/// An open hash table with linear probing. An ordered set of a million numbers takes several times as long.
pub(super) struct Seen {
    /// 0 stands for a free place. The length is a power of two.
    places: Vec<u64>,
    len: usize,
}

impl Seen {
    pub(super) fn new() -> Self {
        Self { places: vec![0; PLACES_MIN], len: 0 }
    }

    /// Whether the fingerprint is new.
    pub(super) fn insert(&mut self, fingerprint: u64) -> bool {
        if self.len * 2 >= self.places.len() {
            let places = vec![0; self.places.len() * 2];
            for known in std::mem::replace(&mut self.places, places).into_iter().filter(|known| *known != 0) {
                self.put(known);
            }
        }
        let is_new = self.put(fingerprint.max(1));
        self.len += usize::from(is_new);
        is_new
    }

    fn put(&mut self, fingerprint: u64) -> bool {
        let last = self.places.len() - 1;
        // The lowest bits are enough, so it does not matter what a shorter word cuts off.
        let mut place = usize::try_from(fingerprint & last as u64).expect("a place in the table");
        while self.places[place] != 0 {
            if self.places[place] == fingerprint {
                return false;
            }
            place = (place + 1) & last;
        }
        self.places[place] = fingerprint;
        true
    }
}

const PLACES_MIN: usize = 1 << 10;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ovid_agent::rng::Rng;

    use super::*;

    #[test]
    fn it_is_a_set_while_it_grows() {
        let (mut seen, mut model, mut rng) = (Seen::new(), BTreeSet::new(), Rng::new(1));
        for _ in 0..20_000 {
            // Small numbers repeat, and multiples of a power of two meet at the same place.
            let number = 1 + (rng.below(5_000) << (8 * rng.below(4)));
            assert_eq!(seen.insert(number), model.insert(number), "{number}");
        }
        assert_eq!(seen.len, model.len());
    }
}
