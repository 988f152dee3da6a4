//! The holds of a *collision*: a step in which several threads get work at once.
//!
//! A place traps only once, so the thread that is ahead meets all traps. It is held at each of them until its
//! rival has passed it and is held in turn. One collision thus tries every trap on the two threads' way,
//! where a single hold would try only the first.

use std::ops::Range;

use super::description::cpu_times_of_rivals;
use super::{Held, Holds, Kind};
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::places::Places;
use crate::linux::races::visits::{Provocation, Visit};

impl Holds {
    /// Whether a collision could be of use now. A thread that is held already waits for the next message.
    pub(crate) fn may_collide(&self) -> bool {
        self.held.is_empty() && !self.is_awaited() && self.places.values().any(Places::exist)
    }

    pub(crate) fn expect_collision(&mut self, is_arranged: bool) {
        self.collision =
            Some(if is_arranged { Provocation::ArrangedCollision } else { Provocation::Collision });
    }

    /// `None` unless the step is a collision.
    pub(super) fn begin_collision(&mut self, now_ns: u64) -> Option<Provocation> {
        let collision = self.collision.take()?;
        self.collision_end_ns = now_ns + COLLISION_NS;
        Some(collision)
    }

    /// Returns whether the running thread is held.
    pub(super) fn leapfrog(&mut self, threads: ThreadTable<'_>, visit: Visit) -> bool {
        let with_gil = self.held.iter().find(|(_, it)| it.gil.is_some()).map(|(&slot, it)| (slot, it.kind));
        match with_gil {
            _ if !visit.is_own => return false,
            // Only one thread can be held with the GIL.
            Some((slot, Kind::Leap)) => self.shorten_hold(threads, slot, 0),
            Some(_) => return false,
            None => {}
        }
        let duration_ns = self.random.spread(LEAP_NS).min(self.left_ns(threads.now_ns(), true));
        self.begin_hold(threads, visit, duration_ns).kind = Kind::Leap;
        true
    }

    /// Call this at the end of a leap. The collision is over if no rival has used it.
    pub(super) fn review_leap(&mut self, threads: ThreadTable<'_>, slot: usize, held: &Held) {
        if cpu_times_of_rivals(threads, slot) == held.others_ns {
            self.collision_end_ns = 0;
        }
    }
}

const COLLISION_NS: u64 = 6_000_000;
/// Enough for a sleeping thread to take over a goroutine.
const LEAP_NS: Range<u64> = 300_000..900_000;
