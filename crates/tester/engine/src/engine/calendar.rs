//! The time of day at which a run begins.
//!
//! Programs seed their random numbers with `time(NULL)`, so seeds must differ in it. They differ by whole
//! seconds, which leaves a run unchanged unless its programs use the date itself.

use super::Engine;

impl Engine {
    /// The calendar time of virtual time 0 for a program that asks for `epoch_ns`. Midnight stands for any
    /// time of that day, and every other time is exact. The machine's own time comes before both.
    pub fn epoch_for(&self, epoch_ns: u64) -> u64 {
        let of_seed = if epoch_ns.is_multiple_of(DAY_NS) { self.time_of_day_ns } else { 0 };
        self.variation.epoch_ns.unwrap_or(epoch_ns + of_seed)
    }
}

/// A time before noon. Seed 1 has midnight, and no two of 43,200 consecutive seeds have the same.
pub(super) fn time_of_day_ns(seed: u64) -> u64 {
    seed.wrapping_sub(1) % HALF_DAY_S * STRIDE_S % HALF_DAY_S * SECOND_NS
}

const SECOND_NS: u64 = 1_000_000_000;
const HALF_DAY_S: u64 = 43_200;
const DAY_NS: u64 = 2 * HALF_DAY_S * SECOND_NS;
/// Coprime to [`HALF_DAY_S`], and near its golden section, so that a few seeds are minutes apart.
const STRIDE_S: u64 = 26_699;
