//! Makes the threads late at one line, and holds them nowhere else.

use std::time::Duration;

use crate::Focus;

/// It replaces the holds that the seed chooses. Its own holds count like those, so a
/// [limit](crate::Preemption::count_max) and a [`HoldPoint`](crate::HoldPoint) work as usual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lateness {
    /// The line.
    pub focus: Focus,
    /// It has no effect on the steps that cannot reach this time.
    pub from_ns: u64,
    /// The longest hold.
    pub longest: Duration,
    /// One of the constants, or a higher number, which chooses the visits and the lengths with the seed.
    pub variant: u64,
}

impl Lateness {
    /// Each visit gets the longest hold, unless another thread is held.
    pub const EACH_VISIT: u64 = 0;
    /// The same, and threads that are started together begin in the reverse order. Otherwise a short test may
    /// be over before the one beside it has reached the line.
    pub const REVERSED: u64 = 1;
    /// The first of the others.
    pub const RANDOM: u64 = 2;

    /// It has no effect on the steps that begin before this time.
    pub fn effective_from_ns(&self) -> u64 {
        self.from_ns.saturating_sub(crate::STEP_NS_MAX)
    }
}
