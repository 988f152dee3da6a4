//! Time, measured in nanoseconds since an agent's host (its server or simulator) started. This module never
//! reads a clock, because the host passes the time in.

use std::ops::{Add, Sub};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A point in monotonic time, in nanoseconds since an origin that the host chose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(u64);

impl Time {
    /// The host's origin.
    pub const ZERO: Self = Self(0);

    /// Returns the time `elapsed` after the origin. Saturates at about 584 years.
    pub fn since_start(elapsed: Duration) -> Self {
        Self(nanoseconds(elapsed))
    }

    /// Returns the time `nanoseconds` after the origin.
    pub const fn from_nanos(nanoseconds: u64) -> Self {
        Self(nanoseconds)
    }

    /// Returns the nanoseconds since the origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the duration since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, later_by: Duration) -> Self {
        Self(self.0.saturating_add(nanoseconds(later_by)))
    }
}

impl Sub<Duration> for Time {
    type Output = Self;

    fn sub(self, earlier_by: Duration) -> Self {
        Self(self.0.saturating_sub(nanoseconds(earlier_by)))
    }
}

/// Wall-clock time for code that must not read a clock. The system clock can be corrected while the host
/// runs, so the host calls [`Calendar::set`] before it delivers an input. All clones see the change.
#[derive(Clone, Debug, Default)]
pub struct Calendar {
    /// The Unix time at [`Time::ZERO`], in milliseconds. It uses wrapping arithmetic, so a negative value is
    /// stored modulo 2^64.
    unix_ms_at_start: Arc<AtomicU64>,
}

impl Calendar {
    /// Creates a calendar in which [`Time::ZERO`] corresponds to the Unix time `unix_ms_at_start`, in
    /// milliseconds, until `set` corrects it.
    pub fn new(unix_ms_at_start: u64) -> Self {
        Self { unix_ms_at_start: Arc::new(AtomicU64::new(unix_ms_at_start)) }
    }

    /// Sets the calendar so that `now` corresponds to the Unix time `unix_ms`, in milliseconds (UTC).
    pub fn set(&self, now: Time, unix_ms: u64) {
        self.unix_ms_at_start.store(unix_ms.wrapping_sub(now.0 / NANOSECONDS_PER_MS), Ordering::Relaxed);
    }

    /// Returns the Unix time at `now`, in milliseconds (UTC).
    pub fn unix_ms(&self, now: Time) -> u64 {
        self.unix_ms_at_start.load(Ordering::Relaxed).wrapping_add(now.0 / NANOSECONDS_PER_MS)
    }
}

/// The Unix time of 1 December 2026, in milliseconds. A clock that shows an earlier time is wrong, for
/// example because a machine without a clock battery has booted in 1970.
pub const POSSIBLE_FROM_MS: u64 = 1_796_083_200_000;

const NANOSECONDS_PER_MS: u64 = 1_000_000;

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_never_go_below_zero() {
        let early = Time::since_start(Duration::from_millis(5));
        let late = early + Duration::from_millis(7);
        assert_eq!(late.since(early), Duration::from_millis(7));
        assert_eq!(early.since(late), Duration::ZERO);
        assert_eq!(early - Duration::from_secs(1), Time::ZERO);
    }

    #[test]
    fn all_clones_of_a_calendar_see_that_it_is_set() {
        let calendar = Calendar::new(5);
        let (seen, later) = (calendar.clone(), Time::since_start(Duration::from_secs(7)));
        assert_eq!(seen.unix_ms(later), 7_005);
        for unix_ms in [1_000, 1_700_000_000_000] {
            calendar.set(later, unix_ms);
            assert_eq!(seen.unix_ms(later + Duration::from_millis(3)), unix_ms + 3);
        }
    }
}
