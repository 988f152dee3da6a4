//! Arithmetic that the scheduler and the network share.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use ovid_agent::time::Time;

/// The same in every run of one build.
pub fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Scripts and traces have microseconds, so the clock takes no other values.
pub fn whole_microseconds(time_ns: u64) -> Time {
    Time::from_nanos(time_ns.next_multiple_of(1000))
}
