//! Throttles password attempts with an exponential backoff after wrong passwords.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

/// Counts recent wrong passwords by key. A key is a user name or an IP address.
#[derive(Debug)]
pub(super) struct Throttle<K> {
    free: u32,
    entries: SortedMap<K, Entry>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    failures: u32,
    next: Time,
}

impl<K: Ord + Clone> Throttle<K> {
    /// Creates a throttle in which the first `free` wrong passwords for each key cause no delay.
    pub(super) fn new(free: u32) -> Self {
        Self { free, entries: SortedMap::new() }
    }

    /// Reserves a time slot for the next attempt. Later attempts queue behind it. Returns `None` if the queue
    /// is too long.
    pub(super) fn reserve(&mut self, key: &K, now: Time) -> Option<Time> {
        let Some(entry) = self.entries.get_mut(key) else { return Some(now) };
        let at = entry.next.max(now);
        if at.since(now) > WAIT_MAX {
            return None;
        }
        entry.next = at + delay(entry.failures.saturating_sub(self.free));
        Some(at)
    }

    /// Records a wrong password.
    pub(super) fn failed(&mut self, key: &K, now: Time) {
        if self.entries.len() >= ENTRIES_MAX && !self.entries.contains_key(key) {
            self.evict_oldest();
        }
        let entry = self.entries.entry(key.clone()).or_insert(Entry { failures: 0, next: now });
        if now.since(entry.next) >= FORGET_AFTER {
            entry.failures = 0;
        }
        entry.failures = entry.failures.saturating_add(1);
        entry.next = entry.next.max(now + delay(entry.failures.saturating_sub(self.free)));
    }

    /// Records a correct password, which resets the failure count.
    pub(super) fn succeeded(&mut self, key: &K) {
        self.entries.remove(key);
    }

    /// Evicts the entries whose delays end first. Evicting many at once avoids a scan for every new key.
    fn evict_oldest(&mut self) {
        let mut keys: Vec<_> = self.entries.iter().map(|(key, entry)| (entry.next, key.clone())).collect();
        let (oldest, ..) = keys.select_nth_unstable(ENTRIES_MAX / 10);
        for (_, key) in oldest {
            self.entries.remove(key);
        }
    }
}

/// The delay before the next attempt. `failures` counts only the wrong passwords beyond the first `free`.
fn delay(failures: u32) -> Duration {
    match failures {
        0 => Duration::ZERO,
        _ => DELAY_MAX.min(DELAY_FIRST * 2u32.saturating_pow((failures - 1).min(16))),
    }
}

const DELAY_FIRST: Duration = Duration::from_millis(250);
const DELAY_MAX: Duration = Duration::from_secs(8);
/// An attempt that would have to wait longer than this is rejected.
const WAIT_MAX: Duration = Duration::from_secs(10);
const FORGET_AFTER: Duration = Duration::from_secs(600);
const ENTRIES_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time::since_start(Duration::from_millis(ms))
    }

    #[test]
    fn each_failure_beyond_the_free_ones_doubles_the_delay_up_to_a_limit() {
        let mut throttle = Throttle::new(1);
        let mut waits = Vec::new();
        for round in 0..9 {
            let now = at(1_000_000 + round * 20_000);
            throttle.failed(&"ann", now);
            waits.push(throttle.reserve(&"ann", now).expect("the queue is short").since(now).as_millis());
        }
        assert_eq!(waits, [0, 250, 500, 1_000, 2_000, 4_000, 8_000, 8_000, 8_000]);
        assert_eq!(throttle.reserve(&"bob", at(0)), Some(at(0)), "others do not wait");
        throttle.succeeded(&"ann");
        assert_eq!(throttle.reserve(&"ann", at(0)), Some(at(0)));
    }

    #[test]
    fn concurrent_attempts_queue_up_to_a_longest_wait() {
        let mut throttle = Throttle::new(0);
        for _ in 0..4 {
            throttle.failed(&"ann", at(0));
        }
        let waits: Vec<_> = (0..8).map(|_| throttle.reserve(&"ann", at(0))).collect();
        let expected = [2_000, 4_000, 6_000, 8_000, 10_000].map(|ms| Some(at(ms)));
        assert_eq!((&waits[..5], &waits[5..]), (&expected[..], &[None; 3][..]));
    }

    #[test]
    fn old_failures_expire_and_memory_is_bounded() {
        let mut throttle = Throttle::new(1);
        throttle.failed(&0, at(0));
        throttle.failed(&0, at(700_000));
        assert_eq!(throttle.reserve(&0, at(700_000)), Some(at(700_000)));
        for key in 0..2 * ENTRIES_MAX {
            throttle.failed(&key, at(700_000));
        }
        assert_eq!(throttle.entries.len(), ENTRIES_MAX);
    }

    #[test]
    fn failures_for_many_other_keys_do_not_lift_a_delay() {
        let mut throttle = Throttle::new(1);
        throttle.failed(&0, at(0));
        for key in 0..2 * ENTRIES_MAX {
            throttle.failed(&key, at(0));
        }
        assert_eq!(throttle.reserve(&0, at(0)), Some(at(250)));
    }
}
