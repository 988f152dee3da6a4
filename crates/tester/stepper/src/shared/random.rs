//! A seeded random number generator.

use core::cell::Cell;
use core::ops::Range;

/// `SplitMix64` (Steele, Lea and Flood, OOPSLA 2014). Changing it would change the run of every seed.
#[repr(transparent)]
#[derive(Clone)]
pub(crate) struct Random(pub(crate) Cell<u64>);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Cell::new(seed))
    }

    pub(crate) fn number(&self) -> u64 {
        let state = self.0.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.0.set(state);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&self, limit: u64) -> u64 {
        self.number() % limit
    }

    pub(crate) fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// A number from a range of positive numbers, in which all orders of magnitude are about equally likely.
    pub(crate) fn spread(&self, range: Range<u64>) -> u64 {
        let low = range.start << self.below(u64::from((range.end / range.start).ilog2()) + 1);
        low + self.below((2 * low).min(range.end + 1) - low)
    }

    pub(crate) fn bytes(&self, count: usize) -> impl Iterator<Item = u8> {
        core::iter::repeat_with(|| self.number().to_le_bytes()).flatten().take(count)
    }
}
