//! Non-cryptographic hashes that are stable across machines and versions.

/// Computes the 64-bit FNV-1a hash (Fowler, Noll, Vo).
pub fn fnv(text: &str) -> u64 {
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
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
