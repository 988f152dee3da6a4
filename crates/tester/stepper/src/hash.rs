//! A hash function that is the same in every build.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

/// SipHash-1-3 with a key of zeros. Use it for every hash that affects or identifies a run, because Rust may
/// change the algorithm of its default hasher.
#[derive(Clone, Debug, Default)]
pub struct FixedHasher(SipHasher13);

impl Hasher for FixedHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    fn finish(&self) -> u64 {
        self.0.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::hash::Hash as _;

    use super::*;

    /// This also notices if Rust changes the bytes that it hashes for a string or a slice.
    #[test]
    fn the_hash_of_a_value_never_changes() {
        let mut hasher = FixedHasher::default();
        (7_u64, "ovid", &[1_u8, 2][..]).hash(&mut hasher);
        assert_eq!(hasher.finish(), 9_069_297_547_983_798_683);
    }
}
