//! How likely a real machine is to do what a test needs to fail.

use std::time::Duration;

use ovid_search::Source;
use ovid_suites::totals::Likelihood;

/// What a failure demands of a machine.
#[derive(Clone, Copy)]
pub(super) enum Demand {
    Nothing,
    /// One value of a source, none of whose values is more usual than another.
    Accident(Source),
    FractionOfSecond,
    /// A machine that is so many times slower.
    Slowness(u64),
    HoursOfDay,
    /// Holds that last so long in all.
    Holds(Likelihood, Duration),
    /// A moment or a day that seldom comes.
    Coincidence,
    /// What no ordinary machine does.
    Excess,
    OtherOrder,
}

impl Demand {
    /// Of two demands with the same likelihood, the one with the higher number is rarer. Reports have that
    /// number, and shards are merged by it.
    pub(super) fn rank(self) -> (Likelihood, u64) {
        match self {
            Self::Nothing => (Likelihood::Common, 0),
            Self::Accident(source) => (Likelihood::Common, source as u64),
            Self::FractionOfSecond => (Likelihood::Common, STEP - 1),
            Self::Slowness(factor @ ..=LOADED_SLOWNESS_MAX) => (Likelihood::Common, STEP * factor),
            Self::Slowness(factor @ ..=ORDINARY_SLOWNESS_MAX) => (Likelihood::Rare, factor),
            Self::Slowness(factor) => (Likelihood::Unlikely, factor),
            Self::HoursOfDay => (Likelihood::Common, STEP * (LOADED_SLOWNESS_MAX + 1)),
            Self::Holds(likelihood, total) => {
                (likelihood, STEP.saturating_add(total.as_millis().try_into().unwrap_or(u64::MAX)))
            }
            Self::Coincidence => (Likelihood::Rare, 0),
            Self::Excess => (Likelihood::Unlikely, 0),
            Self::OtherOrder => (Likelihood::OtherOrder, 0),
        }
    }
}

/// As when a few other programs share each CPU.
const LOADED_SLOWNESS_MAX: u64 = 4;
/// As on a busy server for CI.
pub(super) const ORDINARY_SLOWNESS_MAX: u64 = 10;
/// It leaves room for all accidents below the first slowness.
const STEP: u64 = 10;
