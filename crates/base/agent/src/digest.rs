//! A digest that identifies a run. Identical runs have the same digest on every machine and in every build.

use crate::hash::{GOLDEN_RATIO, scramble};

/// An order-sensitive running hash of words and bytes. The algorithm must not change, because users record
/// digests and compare them across versions.
///
/// Each word is mixed in with a rotation, an XOR and a multiplication by an odd constant, and the result is
/// scrambled. The hash distinguishes runs but is not cryptographic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Digest(u64);

impl Digest {
    /// Adds a number.
    #[inline]
    pub fn word(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(GOLDEN_RATIO);
    }

    /// Adds a byte string, including its length.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.word(u64::from_le_bytes(word));
        }
    }

    /// The digest of everything added so far.
    pub fn value(self) -> u64 {
        scramble(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::Digest;

    fn of(parts: &[&[u8]]) -> u64 {
        let mut digest = Digest::default();
        for part in parts {
            digest.bytes(part);
        }
        digest.value()
    }

    #[test]
    fn order_length_and_contents_all_affect_the_digest() {
        assert_ne!(of(&[b"ab", b"c"]), of(&[b"a", b"bc"]));
        assert_ne!(of(&[b"a", b"b"]), of(&[b"b", b"a"]));
        assert_ne!(of(&[b"\0"]), of(&[b""]));
        assert_ne!(of(&[b"123456789"]), of(&[b"123456780"]));
    }

    #[test]
    fn the_algorithm_does_not_change() {
        // A golden value: digests are compared across versions.
        assert_eq!(of(&[b"ovid", b"a grid of servers"]), GOLDEN);
    }

    const GOLDEN: u64 = 6_107_386_916_702_799_701;
}
