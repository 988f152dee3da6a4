//! Clock drift: conversion between the world's time and an agent's local time.

use ovid_agent::time::Time;

use super::{Agent, Peer, World};

impl<A: Agent> World<A> {
    /// Makes an agent's clock run fast by `millionths` parts per million, or slow if the value is negative.
    /// The drift persists across restarts. It must be set before the agent starts, so that its clock never
    /// jumps.
    ///
    /// # Panics
    /// If the agent has started, or the magnitude of the drift is a million or more.
    pub fn drift(&mut self, peer: Peer, millionths: i32) {
        assert!(millionths.abs() < MILLION, "a clock must not stop or run backwards");
        let node = self.node_mut(peer);
        assert!(!node.started, "agent {peer} has started, so its clock cannot change");
        node.drift_ppm = millionths;
    }
}

/// Converts the world's time to the local time of a clock with this drift.
pub(super) fn local(at: Time, drift_ppm: i32) -> Time {
    if drift_ppm == 0 {
        return at;
    }
    let rate = u128::from((MILLION + drift_ppm).unsigned_abs());
    let shown = u128::from(at.as_nanos()) * rate / u128::from(MILLION.unsigned_abs());
    Time::from_nanos(u64::try_from(shown).unwrap_or(u64::MAX))
}

/// The earliest world time at which a clock with this drift reads at least `shown`.
pub(super) fn global(shown: Time, drift_ppm: i32) -> Time {
    if drift_ppm == 0 {
        return shown;
    }
    let rate = u128::from((MILLION + drift_ppm).unsigned_abs());
    let at = (u128::from(shown.as_nanos()) * u128::from(MILLION.unsigned_abs())).div_ceil(rate);
    Time::from_nanos(u64::try_from(at).unwrap_or(u64::MAX))
}

const MILLION: i32 = 1_000_000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn global_is_the_earliest_time_at_which_the_local_time_is_reached(nanoseconds in 1..1u64 << 40, drift in -500_000..500_000) {
            let shown = Time::from_nanos(nanoseconds);
            let at = global(shown, drift);
            prop_assert!(local(at, drift) >= shown);
            prop_assert!(local(Time::from_nanos(at.as_nanos() - 1), drift) < shown);
        }
    }

    #[test]
    fn drift_scales_the_local_time() {
        let second = Time::from_nanos(1_000_000_000);
        assert_eq!(local(second, 24_000), Time::from_nanos(1_024_000_000));
        assert_eq!(local(second, -24_000), Time::from_nanos(976_000_000));
        assert_eq!(local(second, 0), second);
    }
}
