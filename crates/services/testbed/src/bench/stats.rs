//! Medians and percentiles of small samples.

use ovid_agent::hash::{GOLDEN_RATIO, scramble};

/// The median, or `NaN` if there are no samples. For an even count, it is the mean of the two middle samples.
pub fn median(samples: &[f64]) -> f64 {
    let sorted = sorted(samples);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => f64::NAN,
        odd if odd % 2 == 1 => sorted[middle],
        _ => f64::midpoint(sorted[middle - 1], sorted[middle]),
    }
}

/// The nearest-rank percentile of sorted samples, or `NaN` if there are none.
pub fn percentile(sorted: &[f64], percent: f64) -> f64 {
    // Subtract an epsilon so that 99.9 % of 1000, computed as 999.0000000001, is not rounded up to 1000.
    let rank = (percent / 100.0 * as_f64(sorted.len() as u64) - 1e-6).ceil();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rank lies within the sample"
    )]
    let index = (rank as usize).clamp(1, sorted.len().max(1)) - 1;
    sorted.get(index).copied().unwrap_or(f64::NAN)
}

/// The samples in ascending order.
pub fn sorted(samples: &[f64]) -> Vec<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted
}

/// The smallest and the largest sample.
pub(crate) fn range(samples: &[f64]) -> (f64, f64) {
    let sorted = sorted(samples);
    (sorted.first().copied().unwrap_or(f64::NAN), sorted.last().copied().unwrap_or(f64::NAN))
}

/// A count as a floating-point number.
#[expect(clippy::cast_precision_loss, reason = "counts stay far below 2^53")]
pub fn as_f64(count: u64) -> f64 {
    count as f64
}

/// A small seeded random number generator (`SplitMix64`) that makes benchmark runs repeatable.
#[derive(Debug)]
pub(crate) struct Shuffle(u64);

impl Shuffle {
    /// Creates a generator from a seed.
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A random number below `limit`, which must not be zero.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(GOLDEN_RATIO);
        scramble(self.0) % limit
    }

    /// Shuffles the items in place.
    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for index in (1..items.len()).rev() {
            let other = usize::try_from(self.below(index as u64 + 1)).expect("an index fits in usize");
            items.swap(index, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_does_not_depend_on_the_order() {
        assert_eq!(median(&[3.0, 1.0, 2.0]).to_string(), "2");
        assert_eq!(median(&[4.0, 1.0, 3.0, 2.0]).to_string(), "2.5");
        assert_eq!(median(&[7.0]).to_string(), "7");
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn percentiles_take_the_nearest_rank() {
        let samples: Vec<f64> = (1..=1000).map(as_f64).collect();
        let found = [50.0, 90.0, 99.0, 99.9, 100.0].map(|percent| percentile(&samples, percent).to_string());
        assert_eq!(found, ["500", "900", "990", "999", "1000"]);
        assert_eq!(percentile(&[5.0], 99.0).to_string(), "5");
        assert_eq!(percentile(&[1.0, 2.0], 50.0).to_string(), "1");
        assert!(percentile(&[], 50.0).is_nan());
    }

    #[test]
    fn the_range_is_the_minimum_and_the_maximum() {
        assert_eq!(format!("{:?}", range(&[2.0, -1.0, 5.0])), "(-1.0, 5.0)");
    }
}
