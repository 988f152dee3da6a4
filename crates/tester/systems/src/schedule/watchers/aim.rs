//! Moves faults to rare moments.
//!
//! Bugs gather in rare work, such as an election or a recovery. A run therefore counts what its programs do,
//! and picks every behaviour about equally often, however often it occurs. Nothing is kept between runs, so
//! the seed alone decides a run.

use std::hash::Hash;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_cluster::{Action, Activity, Fault, Step, hosts};

/// How a behaviour shows. Each source has its own counts, so that encrypted traffic, which never repeats,
/// cannot drown the assertions. Log lines are no source, because adding one must not change a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Assertion,
    Step,
}

pub(crate) struct Aim {
    began: Time,
    /// Each source picks its share of moments in this time.
    interval: Duration,
    counts: SortedMap<Source, SortedMap<u64, u32>>,
    /// The faults that wait for a moment, by number: the hosts that each hits, and whether it is a crash.
    armed: SortedMap<u64, (Vec<u32>, bool)>,
    rng: Rng,
}

impl Aim {
    pub(crate) fn new(began: Time, interval: Duration, rng: Rng) -> Self {
        Self { began, interval, counts: SortedMap::new(), armed: SortedMap::new(), rng }
    }

    pub(crate) fn arm(&mut self, fault: &Fault) {
        let cut = fault.cuts.iter().map(|&(from, _)| from);
        let victims = if fault.cuts.is_empty() { fault.victims.clone() } else { cut.collect() };
        self.armed.insert(fault.number, (victims, fault.kind.is_crash()));
    }

    /// A fault is armed until its moment has come.
    pub(crate) fn is_armed(&self, number: u64) -> bool {
        self.armed.contains_key(&number)
    }

    /// Returns whether the fault was still armed.
    pub(crate) fn disarm(&mut self, number: u64) -> bool {
        self.armed.remove(&number).is_some()
    }

    /// Returns whether this is the moment of any fault.
    pub(super) fn observe(&mut self, step: &Step<'_>) -> bool {
        match step.action {
            Action::Activity(Activity { previous_shape, shape, disk_use, .. }) => {
                self.count(step, Source::Step, (previous_shape, shape, disk_use.is_some()))
            }
            Action::Assertion(name) => self.count(step, Source::Assertion, name),
            Action::Replacement | Action::Acknowledgement | Action::Fault(_) => false,
        }
    }

    fn count(&mut self, &Step { now, host, .. }: &Step<'_>, source: Source, behaviour: impl Hash) -> bool {
        let before = self.armed.len();
        if self.picks(now, source, behaviour) {
            self.armed.retain(|_, (victims, is_crash)| match source {
                // That of a client or a test does not say which server matters.
                Source::Assertion => hosts::is_server(host) && !victims.contains(&host),
                // A crash finds more at its own points, between a server's writes.
                Source::Step => *is_crash || !victims.contains(&host),
            });
        }
        self.armed.len() < before
    }

    fn picks(&mut self, now: Time, source: Source, behaviour: impl Hash) -> bool {
        let (counts, key) = (self.counts.entry(source).or_default(), ovid_engine::hash(&behaviour));
        if counts.len() == BEHAVIOURS_MAX && !counts.contains_key(&key) {
            return false;
        }
        let count = *counts.entry(key).and_modify(|it| *it = it.saturating_add(1)).or_insert(1);
        let share = if source == Source::Assertion { ASSERTION_SHARE } else { STEP_SHARE };
        // The chance is the number of intervals, divided by the number of behaviours and by the count.
        let elapsed = (now.since(self.began) + self.interval) * share / count;
        let whole = self.interval * u32::try_from(counts.len()).expect("it is limited");
        // It is at most a half, so that the moments after a rare one get faults too.
        self.rng.duration(Duration::ZERO, whole) < elapsed.min(whole / 2)
    }
}

/// An assertion marks a moment that its author cares about, so it is picked more often than a step.
const ASSERTION_SHARE: u32 = 4;
const STEP_SHARE: u32 = 2;
const BEHAVIOURS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_behaviour_is_picked_about_as_often_as_a_common_one() {
        let (mut aim, mut picked) = (Aim::new(Time::ZERO, Duration::from_secs(4), Rng::new(1)), [0, 0]);
        for tick in 0..100_000 {
            let (now, is_rare) = (Time::ZERO + Duration::from_millis(8 * tick), tick % 50 == 0);
            picked[usize::from(is_rare)] += u32::from(aim.picks(now, Source::Assertion, is_rare));
            // Noise from another source changes nothing.
            aim.picks(now, Source::Step, tick);
        }
        assert!(picked.iter().all(|count| (340..460).contains(count)), "{picked:?}");
    }
}
