//! Counts sent and received messages by type, in total and over gossiperl's time windows.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::time::Time;
use serde_json::{Map, Value, json};

use super::message::KINDS;

/// The name and length in seconds of each window. There is also the unbounded window `total`.
const WINDOWS: [(&str, u64); 8] = [
    ("1d", 86_400),
    ("12h", 43_200),
    ("6h", 21_600),
    ("3h", 10_800),
    ("1h", 3_600),
    ("30m", 1_800),
    ("10m", 600),
    ("1m", 60),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    In,
    Out,
}

#[derive(Debug)]
pub(crate) struct Statistics {
    total: Counts,
    /// Ordered from the finest to the coarsest resolution.
    levels: [Level; 3],
}

/// The most recent time buckets at one resolution.
#[derive(Debug)]
struct Level {
    seconds: u64,
    buckets_max: usize,
    /// Each bucket with its number, which is its start time divided by `seconds`. Empty buckets are omitted.
    buckets: VecDeque<(u64, Counts)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    kinds: [[Count; 2]; KINDS.len() + 1],
    /// The number of packets that could not be decoded.
    failed: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    packets: u64,
    bytes: u64,
}

impl Default for Statistics {
    fn default() -> Self {
        let level = |seconds, buckets_max| Level { seconds, buckets_max, buckets: VecDeque::new() };
        Self { total: Counts::default(), levels: [level(10, 7), level(60, 61), level(600, 145)] }
    }
}

impl Statistics {
    pub(crate) fn record(&mut self, now: Time, kind: &str, way: Way, bytes: usize) {
        // All application message types share one counter.
        let kind = KINDS.iter().position(|known| *known == kind).unwrap_or(KINDS.len());
        self.change(now, |counts| {
            let count = &mut counts.kinds[kind][way as usize];
            count.packets += 1;
            count.bytes += bytes as u64;
        });
    }

    pub(crate) fn record_failed(&mut self, now: Time) {
        self.change(now, |counts| counts.failed += 1);
    }

    /// The counts of a window, by type and direction. `None` if there is no such window.
    pub(crate) fn window(&self, now: Time, name: &str) -> Option<Value> {
        if name == "total" {
            return Some(self.total.shown());
        }
        let (_, seconds) = WINDOWS.into_iter().find(|(known, _)| *known == name)?;
        let covers = |level: &&Level| level.seconds * (level.buckets_max as u64 - 1) >= seconds;
        let level = self.levels.iter().find(covers).expect("the last level covers a day");
        let first = now.since(Time::ZERO + Duration::from_secs(seconds)).as_secs() / level.seconds;
        let mut sum = Counts::default();
        for (_, counts) in level.buckets.iter().filter(|(number, _)| *number >= first) {
            sum.add(counts);
        }
        Some(sum.shown())
    }

    fn change(&mut self, now: Time, change: impl Fn(&mut Counts)) {
        change(&mut self.total);
        let seconds = now.since(Time::ZERO).as_secs();
        for Level { seconds: length, buckets_max, buckets } in &mut self.levels {
            let number = seconds / *length;
            if buckets.back().is_none_or(|(last, _)| *last < number) {
                buckets.push_back((number, Counts::default()));
                if buckets.len() > *buckets_max {
                    buckets.pop_front();
                }
            }
            if let Some((_, counts)) = buckets.back_mut() {
                change(counts);
            }
        }
    }
}

impl Counts {
    fn add(&mut self, other: &Self) {
        for (sum, added) in self.kinds.iter_mut().flatten().zip(other.kinds.iter().flatten()) {
            sum.packets += added.packets;
            sum.bytes += added.bytes;
        }
        self.failed += other.failed;
    }

    fn shown(&self) -> Value {
        let mut shown = Map::new();
        for (kind, ways) in KINDS.iter().chain([&"published"]).zip(&self.kinds) {
            for (count, way) in ways.iter().zip(["in", "out"]).filter(|(count, _)| count.packets > 0) {
                let value = json!({"sum_packets": count.packets, "total_size": count.bytes});
                shown.insert(format!("{kind}-{way}"), value);
            }
        }
        if self.failed > 0 {
            shown.insert("message-failed-in".to_owned(), json!({"sum_packets": self.failed}));
        }
        shown.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_counts_only_its_own_period() {
        let at = |seconds| Time::since_start(Duration::from_secs(seconds));
        let mut statistics = Statistics::default();
        for seconds in (0..100_000).step_by(100) {
            statistics.record(at(seconds), "digest", Way::In, 10);
        }
        statistics.record(at(100_000), "deployed", Way::Out, 7);
        statistics.record_failed(at(100_000));
        let packets = |window| {
            let counts = statistics.window(at(100_000), window).expect("a known window");
            counts["digest-in"]["sum_packets"].as_u64().unwrap_or(0)
        };
        // The oldest bucket of a window is counted in full, so a count may be slightly too high.
        for (window, least, most) in [
            ("total", 1000, 1000),
            ("1d", 864, 870),
            ("3h", 108, 114),
            ("1h", 36, 37),
            ("10m", 6, 7),
            ("1m", 0, 0),
        ] {
            assert!((least..=most).contains(&packets(window)), "{window}: {}", packets(window));
        }
        let last = statistics.window(at(100_000), "1m").unwrap();
        assert_eq!(last["published-out"], json!({"sum_packets": 1, "total_size": 7}));
        assert_eq!(last["message-failed-in"]["sum_packets"], 1);
        assert_eq!(statistics.window(at(0), "2h"), None);
    }
}
