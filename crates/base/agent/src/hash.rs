//! Non-cryptographic hashes that are stable across machines and versions.

/// Computes the 64-bit FNV-1a hash (Fowler, Noll, Vo).
pub fn fnv(text: &str) -> u64 {
    fnv_of_bytes(text.as_bytes())
}

fn fnv_of_bytes(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Hashes the length and the first and last 256 bytes of a value, so that the work is bounded.
pub fn sample(bytes: &[u8]) -> u64 {
    let (head, rest) = bytes.split_at(bytes.len().min(256));
    let tail = &rest[rest.len().saturating_sub(256)..];
    chain(fnv_of_bytes(head), fnv_of_bytes(tail).wrapping_add(bytes.len() as u64))
}

/// Adds `word` to the hash of a sequence.
pub fn chain(hash: u64, word: u64) -> u64 {
    scramble(hash.wrapping_mul(GOLDEN_RATIO).wrapping_add(word).wrapping_add(1))
}

/// The digest of one part of a replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateDigest {
    /// The hash of the part.
    pub hash: u64,
    /// Where the next part starts, if there is one. It is never empty.
    pub next: Option<Vec<u8>>,
}

impl StateDigest {
    /// Creates a digest.
    pub fn new(hash: u64, next: Option<Vec<u8>>) -> Self {
        Self { hash, next }
    }
}

/// Deterministically mixes the bits of a number.
///
/// This is the finalizer of `SplitMix64` (Steele, Lea and Flood, "Fast Splittable Pseudorandom Number
/// Generators", 2014).
pub fn scramble(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ (word >> 31)
}

/// The fractional part of the golden ratio in 64 bits: an odd number whose bits have no pattern.
pub const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;
