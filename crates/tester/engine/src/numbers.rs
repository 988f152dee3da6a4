//! Arithmetic that the scheduler and the network share.

use std::hash::{Hash, Hasher as _};

use ovid_agent::time::Time;
use ovid_stepper::FixedHasher;

/// Seeds and fingerprints derive from this hash, so its algorithm is fixed.
pub fn hash(value: &impl Hash) -> u64 {
    let mut hasher = FixedHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Scripts and traces have microseconds, so the clock takes no other values.
pub fn whole_microseconds(time_ns: u64) -> Time {
    Time::from_nanos(time_ns.next_multiple_of(1000))
}

#[cfg(test)]
mod tests {
    /// With another value, the seeds that users have saved would no longer replay their failures.
    #[test]
    fn the_hash_is_that_of_earlier_releases() {
        assert_eq!(super::hash(&(7_u64, "ovid", &[1_u8, 2][..])), 9_069_297_547_983_798_683);
    }
}
