//! The only source of random numbers. It is seeded, uses only integer arithmetic, and gives the same results
//! on every machine.
//!
//! The algorithm must not change, because a recorded seed must replay the same failure later. It is
//! xoshiro256++ (Blackman and Vigna, "Scrambled Linear Pseudorandom Number Generators", 2021), seeded through
//! `SplitMix64`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng as _, SeedableRng};
use thiserror::Error;

/// A seeded stream of random numbers.
#[derive(Clone, Debug)]
pub struct Rng(Xoshiro256PlusPlus);

impl Rng {
    /// Creates a stream from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    /// Derives an independent stream, so that one component's draws do not affect another's.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self::new(self.number())
    }

    /// Returns a random 64-bit number.
    #[inline]
    pub fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns `LEN` random bytes. Each eight of them are one [`number`](Self::number), in big-endian order.
    #[doc(hidden)]
    pub fn bytes<const LEN: usize>(&mut self) -> [u8; LEN] {
        const { assert!(LEN.is_multiple_of(8)) };
        let mut bytes = [0; LEN];
        bytes.as_chunks_mut().0.fill_with(|| self.number().to_be_bytes());
        bytes
    }

    /// Returns a random number below `limit`, or zero if `limit` is zero.
    ///
    /// This uses the multiply-shift method without rejection (Lemire, "Fast Random Integer Generation in an
    /// Interval", 2019), so the bias is at most `limit` in 2^64.
    #[inline]
    pub fn below(&mut self, limit: u64) -> u64 {
        let product = u128::from(self.number()) * u128::from(limit);
        u64::try_from(product >> 64).expect("the upper half fits in 64 bits")
    }

    /// Returns a random index into a collection of length `len`.
    #[inline]
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("below a usize")
    }

    /// Returns a random number in the inclusive `range`.
    pub fn between(&mut self, range: RangeInclusive<u64>) -> u64 {
        let span = range.end().saturating_sub(*range.start());
        // The size of the full `u64` range does not fit into 64 bits.
        if span == u64::MAX { self.number() } else { range.start() + self.below(span + 1) }
    }

    /// Returns a random duration between `shortest` and `longest`, inclusive.
    pub fn duration(&mut self, shortest: Duration, longest: Duration) -> Duration {
        let nanoseconds = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.between(nanoseconds(shortest)..=nanoseconds(longest)))
    }

    /// Returns true with the given probability. Draws nothing from the stream if the probability is 0 or 1.
    #[inline]
    pub fn chance(&mut self, probability: Probability) -> bool {
        match probability.0 {
            0 => false,
            Probability::PARTS.. => true,
            parts => self.below(u64::from(Probability::PARTS)) < u64::from(parts),
        }
    }

    /// Returns a random element of `entries`, or `None` if it is empty.
    pub fn pick<'a, T>(&mut self, entries: &'a [T]) -> Option<&'a T> {
        if entries.is_empty() { None } else { entries.get(self.index(entries.len())) }
    }

    /// Shuffles `entries` with the Fisher-Yates algorithm.
    pub fn shuffle<T>(&mut self, entries: &mut [T]) {
        for last in (1..entries.len()).rev() {
            entries.swap(last, self.index(last + 1));
        }
    }
}

/// A probability in millionths. It is an integer, so there is no rounding that could differ between machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probability(u32);

/// The error for a string that is not a valid probability.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("expected a probability between 0 and 1 with at most 6 decimals, such as 0.01, not {0:?}")]
pub struct ProbabilityError(String);

impl Probability {
    const PARTS: u32 = 1_000_000;
    /// Probability 0.
    pub const NEVER: Self = Self(0);
    /// Probability 1.
    pub const ALWAYS: Self = Self(Self::PARTS);

    /// Creates a probability of `parts` in a million, capped at 1.
    pub const fn millionths(parts: u32) -> Self {
        Self(if parts > Self::PARTS { Self::PARTS } else { parts })
    }

    /// Creates a probability of `percent` in a hundred, capped at 1.
    pub const fn percent(percent: u32) -> Self {
        Self::millionths(percent.saturating_mul(Self::PARTS / 100))
    }
}

impl FromStr for Probability {
    type Err = ProbabilityError;

    /// Parses a decimal number between 0 and 1.
    fn from_str(text: &str) -> Result<Self, ProbabilityError> {
        let error = || ProbabilityError(text.to_owned());
        let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
        let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        if text.is_empty() || !digits(whole) || !digits(decimals) || decimals.len() > 6 {
            return Err(error());
        }
        let whole: u32 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| error())? };
        let parts: u32 = format!("{decimals:0<6}").parse().map_err(|_| error())?;
        match whole.checked_mul(Self::PARTS).and_then(|whole| whole.checked_add(parts)) {
            Some(parts) if parts <= Self::PARTS => Ok(Self(parts)),
            _ => Err(error()),
        }
    }
}

impl fmt::Display for Probability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:06}", self.0 / Self::PARTS, self.0 % Self::PARTS);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Probability, Rng};

    #[test]
    fn a_seed_always_gives_the_same_numbers() {
        // Golden values: changing the algorithm would invalidate every recorded seed.
        let mut rng = Rng::new(42);
        let drawn: Vec<u64> = (0..4).map(|_| rng.below(1_000_000)).collect();
        assert_eq!(drawn, GOLDEN);
    }

    const GOLDEN: [u64; 4] = [814_305, 318_821, 983_894, 701_135];

    #[test]
    fn probabilities_0_and_1_draw_nothing() {
        let (mut one, mut other) = (Rng::new(1), Rng::new(1));
        assert!(!one.chance(Probability::NEVER));
        assert!(one.chance(Probability::ALWAYS));
        assert_eq!(one.number(), other.number());
    }

    #[test]
    fn the_observed_frequency_matches_the_probability() {
        let mut rng = Rng::new(7);
        let happened = (0..100_000).filter(|_| rng.chance(Probability::percent(25))).count();
        assert!((24_000..26_000).contains(&happened), "{happened}");
    }

    #[test]
    fn probabilities_are_read_and_written_as_decimals() {
        for text in ["0", "1", "0.5", "0.000001", "0.01"] {
            let probability: Probability = text.parse().expect("valid");
            assert_eq!(probability.to_string(), text);
        }
        assert_eq!(".25".parse(), Ok(Probability::percent(25)));
        for text in ["", "1.000001", "2", "-0.1", "+1", "1e-3", "0.0000001", "5%"] {
            assert!(text.parse::<Probability>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn numbers_stay_in_their_range(seed: u64, low: u64, high: u64) {
            let (low, high) = (low.min(high), low.max(high));
            let drawn = Rng::new(seed).between(low..=high);
            prop_assert!((low..=high).contains(&drawn));
        }

        #[test]
        fn shuffling_keeps_every_entry(seed: u64, len in 0usize..50) {
            let mut entries: Vec<usize> = (0..len).collect();
            Rng::new(seed).shuffle(&mut entries);
            entries.sort_unstable();
            prop_assert_eq!(entries, (0..len).collect::<Vec<_>>());
        }
    }
}
