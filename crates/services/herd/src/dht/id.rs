//! The 256-bit id space that nodes and keys share.

use std::fmt;
use std::net::SocketAddr;

use ovid_agent::rng::Rng;
use sha2::{Digest, Sha256};

/// A node id or a key.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    high: u128,
    low: u128,
}

/// The XOR distance between two ids (Kademlia, section 2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Distance(u128, u128);

/// The first 128 bits of a node id. They suffice to locate and distinguish nodes, and they save space in
/// responses that list several nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShortId(pub(super) u128);

/// A node as it appears in responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) short_id: ShortId,
    pub(super) address: SocketAddr,
}

impl Id {
    #[cfg(test)]
    pub(crate) const BITS: u32 = 256;
    pub(crate) const ZERO: Self = Self { high: 0, low: 0 };

    pub(crate) fn new(bytes: [u8; 32]) -> Self {
        let (high, low) = bytes.split_at(16);
        let half = |bytes: &[u8]| bytes.iter().fold(0, |half, &byte| half << 8 | u128::from(byte));
        Self { high: half(high), low: half(low) }
    }

    /// Hashes a name to a key. `purpose` is a domain separator, so the same name gives different keys for
    /// different purposes.
    pub(crate) fn of(purpose: &str, name: &[u8]) -> Self {
        let mut hash = Sha256::new();
        hash.update((purpose.len() as u64).to_be_bytes());
        hash.update(purpose.as_bytes());
        hash.update(name);
        Self::new(hash.finalize().into())
    }

    pub(crate) fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&self.high.to_be_bytes());
        bytes[16..].copy_from_slice(&self.low.to_be_bytes());
        bytes
    }

    pub(crate) fn distance(self, other: Self) -> Distance {
        Distance(self.high ^ other.high, self.low ^ other.low)
    }

    /// The length of the common prefix of two ids, in bits.
    pub(crate) fn common_bits(self, other: Self) -> u32 {
        match self.high ^ other.high {
            0 => 128 + (self.low ^ other.low).leading_zeros(),
            high => high.leading_zeros(),
        }
    }

    /// The next id in numeric order, or `None` for the largest id.
    pub(super) fn next(self) -> Option<Self> {
        match self.low.checked_add(1) {
            Some(low) => Some(Self { low, ..self }),
            None => self.high.checked_add(1).map(|high| Self { high, low: 0 }),
        }
    }

    pub(super) fn short_id(self) -> ShortId {
        ShortId(self.high)
    }

    /// A random id that shares a prefix of exactly `common_bits` bits with this id.
    pub(super) fn random_with_prefix(self, common_bits: u32, rng: &mut Rng) -> Self {
        let mut number = || u128::from(rng.number()) << 64 | u128::from(rng.number());
        let (high, low) = (number(), number());
        let keep = |bits: u32| u128::MAX.checked_shl(128 - bits).unwrap_or(0);
        let mix = |own: u128, random: u128, bits: u32| {
            let first_other = 1 << (127 - bits);
            own & keep(bits) | !own & first_other | random & !keep(bits) & !first_other
        };
        if common_bits < 128 {
            Self { high: mix(self.high, high, common_bits), low }
        } else {
            Self { high: self.high, low: mix(self.low, low, (common_bits - 128).min(127)) }
        }
    }
}

impl Distance {
    /// The first 64 bits.
    pub(super) fn leading(self) -> u64 {
        u64::try_from(self.0 >> 64).expect("64 bits")
    }
}

impl ShortId {
    /// Pads the short id with zeros. Two padded ids sort by distance like the full ids unless their first 128
    /// bits are equal, which does not occur in practice.
    pub(super) fn to_id(self) -> Id {
        Id { high: self.0, low: 0 }
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}..", self.high >> 96)
    }
}

/// Formats the id in hexadecimal.
impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}{:032x}", self.high, self.low)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Rng, *};

    fn id(high: u128, low: u128) -> Id {
        Id { high, low }
    }

    proptest! {
        /// Kademlia, section 2.1: XOR is a metric, and it is unidirectional, so lookups for the same key
        /// converge.
        #[test]
        fn xor_is_a_unidirectional_metric(a: [u8; 32], b: [u8; 32], c: [u8; 32]) {
            let (a, b, c) = (Id::new(a), Id::new(b), Id::new(c));
            prop_assert_eq!(a.distance(a), Distance(0, 0));
            prop_assert_eq!(a == b, a.distance(b) == Distance(0, 0));
            prop_assert_eq!(a.distance(b), b.distance(a));
            let sum = a.distance(b).0.checked_add(b.distance(c).0);
            prop_assert!(sum.is_none_or(|sum| sum.saturating_add(1) >= a.distance(c).0));
            prop_assert!(b == c || a.distance(b) != a.distance(c));
            prop_assert_eq!(Id::new(a.to_bytes()), a);
        }

        #[test]
        fn a_random_id_has_exactly_the_requested_common_prefix(id in any::<[u8; 32]>(), bits in 0..Id::BITS, seed in any::<u64>()) {
            let id = Id::new(id);
            prop_assert_eq!(id.common_bits(id.random_with_prefix(bits, &mut Rng::new(seed))), bits);
        }
    }

    #[test]
    fn common_bits_are_counted_over_both_halves() {
        assert_eq!(id(0, 0).common_bits(id(0, 0)), 256);
        assert_eq!(id(0, 0).common_bits(id(0, 1)), 255);
        assert_eq!(id(1, 0).common_bits(id(0, 0)), 127);
    }
}
