//! How many runs must pass before a fix is believable.

use crate::schedule::watchers::trigger::real;

/// How often some seeds or attempts have had a failure.
#[derive(Clone, Copy)]
pub(crate) struct Rate {
    pub(crate) failures: u64,
    pub(crate) runs: u64,
}

impl Rate {
    /// The fewest runs that a bug with this rate passes with a chance of at most 5 %, but at most `most`.
    ///
    /// A rate from few failures is uncertain. With a prior that is uniform in its logarithm, one more run
    /// passes with a chance of (passes + 1) / (runs + 1), and counts as a pass for the next.
    pub(super) fn runs_to_confirm(self, most: u64) -> u64 {
        let Self { failures, runs } = self;
        assert!((1..=runs).contains(&failures), "some of the runs have failed");
        let mut chance = 1.0;
        let suffices = |count: &u64| {
            chance *= real(runs - failures + count) / real(runs + count);
            chance < CHANCE_MAX
        };
        (1..most).find(suffices).unwrap_or(most)
    }
}

/// It is a little above 5 %, so that rounding does not decide where the chance is exactly that.
const CHANCE_MAX: f64 = 0.050_001;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_failure_needs_few_runs_and_a_single_one_needs_many() {
        for (failures, runs, needed) in [(13, 30, 7), (30, 30, 1), (2, 10, 33), (1, 1, 19), (1, 29, 551)] {
            assert_eq!(Rate { failures, runs }.runs_to_confirm(1000), needed, "{failures} of {runs}");
        }
        assert_eq!(Rate { failures: 1, runs: 9000 }.runs_to_confirm(1000), 1000);
    }
}
