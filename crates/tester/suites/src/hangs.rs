//! Ends a hang early in experiments. A hung test may send heartbeats for minutes of virtual time, and the
//! search for its cause repeats it dozens of times.
//!
//! **Invariant.** A test gets a limit only if it has passed in one seed, and has taken far longer than the
//! limit to fail in another. The seeds and the run that is shown have no such limits.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;

use crate::reading::{Outcome, Reading, failed_tests};
use crate::timeline::Stretch;

/// How long the slow tests of one run have taken.
#[derive(Clone, Default)]
pub struct Durations {
    passed: SortedMap<String, Duration>,
    /// With their messages.
    failed: SortedMap<String, (Duration, String)>,
}

/// The time after which a test counts as hung, and the message that it would then get in the end.
#[derive(Debug)]
pub struct HangLimits(SortedMap<String, (Duration, String)>);

impl Durations {
    /// Takes a part that has ended.
    pub fn add<'a>(&mut self, reading: &Reading, stretches: impl Iterator<Item = Stretch<'a>>) {
        for Stretch { test, length, .. } in stretches.filter(|it| FACTOR * it.length > LIMIT_MIN) {
            if let Some(failed) = failed_tests(&reading.tests).find(|it| it.name == test) {
                self.failed.insert(test.to_owned(), (length, failed.message.clone()));
            } else {
                let longest = self.passed.entry(test.to_owned()).or_default();
                *longest = length.max(*longest);
            }
        }
    }
}

impl HangLimits {
    /// `has_passed` says whether a test has passed in any of the seeds, however quickly.
    pub fn of(seeds: &[&Durations], has_passed: impl Fn(&str) -> bool) -> Self {
        let mut limits = SortedMap::new();
        for (test, (length, message)) in seeds.iter().flat_map(|it| &it.failed) {
            let passes = seeds.iter().filter_map(|it| it.passed.get(test));
            let limit = passes.map(|&length| FACTOR * length).fold(LIMIT_MIN, Duration::max);
            if *length >= FACTOR * limit && !limits.contains_key(test) && has_passed(test) {
                limits.insert(test.clone(), (limit, message.clone()));
            }
        }
        Self(limits)
    }

    /// The time after which one of the tests may be overdue at the earliest. It is zero if one is.
    pub fn time_left<'a>(&self, stretches: impl Iterator<Item = Stretch<'a>>) -> Option<Duration> {
        let left = |it: Stretch<'_>| Some(self.0.get(it.test)?.0.saturating_sub(it.length));
        let whole = self.0.values().map(|&(limit, _)| limit);
        stretches.filter(|it| !it.has_ended).filter_map(left).chain(whole).min()
    }

    /// Gives the tests that a limit has ended the messages of their hangs, so that the symptom is the same.
    pub fn complete(&self, reading: &mut Reading) {
        for test in reading.tests.iter_mut().filter(|it| it.outcome == Outcome::Failed) {
            if let Some((_, message)) =
                self.0.get(&test.name).filter(|_| reading.unfinished.contains(&test.name))
            {
                test.message.clone_from(message);
            }
        }
    }
}

/// An experiment's machine may be so many times slower than that of any seed.
const FACTOR: u32 = 4;
const LIMIT_MIN: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::Outcome::{Failed, Passed};

    fn running(test: &str, seconds: u64) -> Stretch<'_> {
        Stretch {
            test,
            from: ovid_agent::time::Time::ZERO,
            length: Duration::from_secs(seconds),
            has_ended: false,
        }
    }

    fn seed(tests: &[(&str, Outcome, u64)]) -> Durations {
        let (mut reading, mut durations) = (Reading::default(), Durations::default());
        for &(test, outcome, _) in tests {
            reading.add(test, outcome, "timed out");
        }
        durations.add(&reading, tests.iter().map(|&(test, _, seconds)| running(test, seconds)));
        durations
    }

    #[test]
    fn only_a_test_that_has_hung_and_passed_gets_a_limit() {
        let seeds = [
            seed(&[("slow", Passed, 40), ("flaky", Passed, 3)]),
            seed(&[("flaky", Failed, 600), ("broken", Failed, 600)]),
            seed(&[("flaky", Passed, 2), ("slow", Failed, 600)]),
        ];
        let limits = HangLimits::of(&seeds.each_ref(), |test| test != "broken");
        let left = |test, seconds| limits.time_left([running(test, seconds)].into_iter());
        assert_eq!(left("flaky", 10), Some(Duration::from_secs(2)));
        assert_eq!(left("flaky", 13), Some(Duration::ZERO));
        // The flaky test may begin at any moment.
        assert_eq!([left("slow", 500), left("broken", 500)], [Some(Duration::from_secs(12)); 2]);
    }

    #[test]
    fn without_a_hang_no_test_is_ever_overdue() {
        let limits = HangLimits::of(&[&seed(&[("slow", Passed, 40), ("wrong", Failed, 19)])], |_| true);
        assert_eq!(limits.time_left([running("wrong", 999)].into_iter()), None);
    }
}
