//! Wall-clock time, corrected by the clocks of other nodes.
//!
//! DHT records carry their publication time. A node with a wrong clock would publish records that others
//! reject, and would reject theirs. The signed response with which a node proves its id therefore includes
//! the sender's time, and the receiver corrects its own clock by the median offset of its peers.
//!
//! A local network may have only two or three machines, and they all have to agree. In that case the node's
//! own clock counts as one of the samples. If there are only two clocks, both nodes use the one that shows
//! the earlier time, unless that time is so far in the past that it cannot be right.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::{Calendar, POSSIBLE_FROM_MS, Time};

use super::ranges::{Scope, may_share_owner, scope};

#[derive(Debug)]
pub(super) struct Clock {
    calendar: Calendar,
    /// How many seconds each peer's clock is ahead of the local clock. Each address range (a /24 or /48
    /// prefix) contributes at most one sample, because one attacker may control the whole range.
    ahead_s: VecDeque<(SocketAddr, i64)>,
}

const SAMPLES_MAX: usize = 15;
/// If any peer is on the Internet, the clock is corrected only once there are this many samples. With fewer,
/// a few malicious nodes could control the clock.
const SAMPLES_MIN: usize = 5;
/// Offsets up to this size are harmless and are not corrected.
const TOLERATED: Duration = Duration::from_secs(60);

impl Clock {
    pub(super) fn new(calendar: Calendar) -> Self {
        Self { calendar, ahead_s: VecDeque::new() }
    }

    /// Records a peer's time. Returns whether the correction changed by more than the tolerance.
    pub(super) fn learn(&mut self, now: Time, by: SocketAddr, unix_s: u64) -> bool {
        let before_s = self.correction_s(now);
        self.ahead_s.retain(|(other, _)| !may_share_owner(*other, by));
        if self.ahead_s.len() >= SAMPLES_MAX {
            self.ahead_s.pop_front();
        }
        let ahead_s = unix_s.wrapping_sub(self.calendar.unix_ms(now) / 1_000).cast_signed();
        self.ahead_s.push_back((by, ahead_s));
        self.correction_s(now).abs_diff(before_s) > TOLERATED.as_secs()
    }

    pub(super) fn has_samples(&self) -> bool {
        !self.ahead_s.is_empty()
    }

    /// The uncorrected local time, which is sent to peers. If nodes sent corrected times, one wrong clock
    /// could spread.
    pub(super) fn own_ms(&self, now: Time) -> u64 {
        self.calendar.unix_ms(now)
    }

    pub(super) fn unix_ms(&self, now: Time) -> u64 {
        let correction_ms = self.correction_s(now).saturating_mul(1_000);
        self.calendar.unix_ms(now).saturating_add_signed(correction_ms)
    }

    /// How many seconds the local clock is behind.
    fn correction_s(&self, now: Time) -> i64 {
        let mut sorted: Vec<i64> = self.ahead_s.iter().map(|(_, ahead_s)| *ahead_s).collect();
        if sorted.len() < SAMPLES_MIN {
            if self.ahead_s.iter().any(|(by, _)| scope(*by) >= Some(Scope::Internet)) {
                return 0;
            }
            let own_s = self.calendar.unix_ms(now) / 1_000;
            sorted.push(0);
            sorted.retain(|ahead_s| own_s.saturating_add_signed(*ahead_s) >= POSSIBLE_FROM_MS / 1_000);
        }
        sorted.sort_unstable();
        let median = sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        if median.unsigned_abs() <= TOLERATED.as_secs() { 0 } else { median }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(range: u8, host: u8) -> SocketAddr {
        ([203, 0, range, host], 7_946).into()
    }

    #[test]
    fn the_median_corrects_a_wrong_clock_and_keeps_a_correct_one() {
        let now = Time::ZERO + Duration::from_secs(9);
        let (right_ms, year_ms) = (1_700_000_000_000, 365 * 24 * 3_600_000);
        for start_ms in [right_ms, right_ms - year_ms, right_ms + year_ms, 0] {
            let mut clock = Clock::new(Calendar::new(start_ms));
            assert_eq!(clock.unix_ms(now), start_ms + 9_000);
            // A third of the peers lie.
            for (range, lie) in (0..).step_by(3).zip([0, u64::MAX, 0, 1, u64::MAX]) {
                clock.learn(now, address(range, 1), lie);
                clock.learn(now, address(range + 1, 1), right_ms / 1_000 + 10);
                clock.learn(now, address(range + 2, 1), right_ms / 1_000 + 9);
            }
            assert!(clock.unix_ms(now).abs_diff(right_ms + 9_000) <= 1_000, "{start_ms}");
        }
    }

    #[test]
    fn a_small_local_network_agrees_on_a_plausible_time() {
        let (now, noon_ms, hour_ms) = (Time::ZERO, 1_800_000_000_000, 3_600_000);
        let at_home = |host| SocketAddr::from(([192, 168, 1, host], 7_946));
        for (clocks, expected_ms) in [
            (vec![noon_ms, noon_ms + hour_ms], noon_ms),
            (vec![5_000, noon_ms], noon_ms),
            (vec![5_000, noon_ms, noon_ms], noon_ms),
            (vec![noon_ms - hour_ms, noon_ms, noon_ms + hour_ms], noon_ms),
        ] {
            for own in &clocks {
                let mut clock = Clock::new(Calendar::new(*own));
                let mut others = clocks.clone();
                others.remove(others.iter().position(|other| other == own).expect("it is one of them"));
                for (host, other) in (1..).zip(others) {
                    clock.learn(now, at_home(host), other / 1_000);
                }
                assert_eq!(clock.unix_ms(now), expected_ms, "{own} among {clocks:?}");
            }
        }
    }

    #[test]
    fn one_owner_of_many_addresses_does_not_set_the_clock() {
        let (now, right_ms) = (Time::ZERO, 1_700_000_000_000);
        let mut clock = Clock::new(Calendar::new(right_ms));
        for range in 2..7 {
            clock.learn(now, address(range, 1), right_ms / 1_000);
        }
        for host in 0..100 {
            clock.learn(now, address(1, host), 0);
        }
        assert_eq!(clock.unix_ms(now), right_ms);
    }
}
