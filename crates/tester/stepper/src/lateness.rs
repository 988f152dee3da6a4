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
    /// With 0, each visit gets the longest hold, unless another thread is held. Any other number chooses the
    /// visits and the lengths, together with the seed.
    pub variant: u64,
}

impl Lateness {
    /// It has no effect on the steps that begin before this time.
    pub fn effective_from_ns(&self) -> u64 {
        self.from_ns.saturating_sub(crate::STEP_NS_MAX)
    }
}
