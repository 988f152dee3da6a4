//! Wall-clock time, corrected by the neighbours' clocks if the local clock is wrong.
//!
//! Messages carry timestamps, and nodes drop old messages, so the messages of a node with a wrong clock could
//! be dropped. A node therefore uses the median of its own clock and its neighbours' clocks. With two clocks,
//! both nodes pick the earlier time. Machines without a battery-backed clock start in 1970, so clocks that
//! show a time from before this program existed are ignored.

use std::net::SocketAddr;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::{Calendar, POSSIBLE_FROM_MS, Time};

/// An instant in both monotonic and wall-clock time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub now: Time,
    /// The corrected Unix time in milliseconds.
    pub unix_ms: u64,
    /// The uncorrected local Unix time in milliseconds. This is the time that is sent to other nodes.
    pub own_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Clock {
    calendar: Calendar,
    /// The origin of each neighbour's clock: the Unix time that it showed at this node's `Time::ZERO`.
    others: SortedMap<SocketAddr, i64>,
    /// The origin of the median clock, while the node uses that clock instead of its own.
    corrected: Option<i64>,
    /// The origin of the local clock at the last comparison.
    own: i64,
}

/// The maximum number of neighbour clocks that are tracked.
const OTHERS_MAX: usize = 31;
/// Differences up to this size are harmless and are not corrected.
const TOLERANCE_MS: u64 = 30_000;

impl Clock {
    pub(crate) fn new(calendar: Calendar) -> Self {
        Self { calendar, others: SortedMap::new(), corrected: None, own: 0 }
    }

    pub(crate) fn at(&self, now: Time) -> Moment {
        let own_ms = self.calendar.unix_ms(now);
        let corrected =
            self.corrected.map(|began| u64::try_from(began.saturating_add(ms_of(now))).unwrap_or(0));
        Moment { now, unix_ms: corrected.unwrap_or(own_ms), own_ms }
    }

    /// The uncorrected local clock.
    pub(crate) fn calendar(&self) -> Calendar {
        self.calendar.clone()
    }

    /// Records another node's time. Returns the new correction in milliseconds if it has changed.
    pub(crate) fn compare(&mut self, now: Time, with: SocketAddr, unix_ms: u64) -> Option<i64> {
        if self.was_set() {
            self.others.clear();
            self.own = self.local_start_ms();
        }
        if self.others.len() >= OTHERS_MAX && !self.others.contains_key(&with) {
            self.others.pop_first();
        }
        let began = i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_sub(ms_of(now));
        self.others.insert(with, began);
        let own = self.local_start_ms();
        let mut clocks: Vec<i64> = self.others.values().copied().chain([own]).collect();
        clocks.retain(|began| {
            u64::try_from(began.saturating_add(ms_of(now))).is_ok_and(|shown| shown >= POSSIBLE_FROM_MS)
        });
        clocks.sort_unstable();
        let median = clocks.get(clocks.len().saturating_sub(1) / 2).copied().unwrap_or(own);
        let corrected = (median.abs_diff(own) > TOLERANCE_MS).then_some(median);
        // Ignore small changes, since network delay causes them all the time.
        let has_changed = match (self.corrected, corrected) {
            (Some(before), Some(after)) => before.abs_diff(after) > TOLERANCE_MS,
            (before, after) => before.is_some() != after.is_some(),
        };
        has_changed.then(|| {
            self.corrected = corrected;
            self.correction_ms()
        })
    }

    /// The correction applied to the local clock, in milliseconds.
    pub(crate) fn correction_ms(&self) -> i64 {
        self.corrected
            .filter(|_| !self.was_set())
            .map_or(0, |began| began.saturating_sub(self.local_start_ms()))
    }

    fn local_start_ms(&self) -> i64 {
        i64::try_from(self.calendar.unix_ms(Time::ZERO)).unwrap_or(i64::MAX)
    }

    /// Whether the local clock has been set to a different time since the last comparison.
    fn was_set(&self) -> bool {
        self.own.abs_diff(self.local_start_ms()) > TOLERANCE_MS
    }
}

fn ms_of(now: Time) -> i64 {
    i64::try_from(now.as_nanos() / 1_000_000).expect("a 64-bit number of nanoseconds")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn two_nodes_choose_the_same_time() {
        let clocks = [NOON, NOON + 3_600_000].map(|unix_ms| Clock::new(Calendar::new(unix_ms)));
        let [mut early, mut late] = clocks;
        assert_eq!(early.compare(Time::ZERO, address(2), NOON + 3_600_000), None);
        assert_eq!(late.compare(Time::ZERO, address(1), NOON), Some(-HOUR));
        assert_eq!(early.at(Time::ZERO).unix_ms, late.at(Time::ZERO).unix_ms);
        assert_eq!(late.compare(Time::ZERO, address(1), NOON + 20), None, "a small difference is ignored");
    }

    #[test]
    fn a_machine_whose_clock_starts_in_1970_adopts_its_neighbours_time() {
        let mut clock = Clock::new(Calendar::new(5_000));
        clock.compare(Time::ZERO, address(2), NOON);
        assert_eq!(clock.at(Time::ZERO).unix_ms, NOON);
        let mut other = Clock::new(Calendar::new(NOON));
        assert_eq!(other.compare(Time::ZERO, address(1), 5_000), None);
    }

    #[test]
    fn the_correction_ends_when_the_clock_is_fixed() {
        let calendar = Calendar::new(NOON + 7_200_000);
        let mut clock = Clock::new(calendar.clone());
        for port in [2, 3] {
            clock.compare(Time::ZERO, address(port), NOON);
        }
        assert_eq!((clock.at(Time::ZERO).unix_ms, clock.correction_ms()), (NOON, -2 * HOUR));
        calendar.set(Time::ZERO, NOON);
        assert_eq!(clock.at(Time::ZERO).unix_ms, NOON);
        assert_eq!(clock.compare(Time::ZERO, address(2), NOON), Some(0));
    }

    #[test]
    fn a_minority_of_wrong_clocks_changes_nothing() {
        let mut clock = Clock::new(Calendar::new(NOON));
        for (port, unix_ms) in [(2, NOON + 5), (3, NOON + 9), (1, NOON / 2), (4, u64::MAX)] {
            assert_eq!(clock.compare(Time::ZERO, address(port), unix_ms), None);
        }
        assert_eq!(clock.at(Time::ZERO).unix_ms, NOON);
        for port in 6..100 {
            clock.compare(Time::ZERO, address(port), 0);
        }
        assert_eq!(clock.at(Time::ZERO).unix_ms, NOON, "clocks that show 1970 are ignored");
        assert!(clock.others.len() <= OTHERS_MAX);
    }
}
