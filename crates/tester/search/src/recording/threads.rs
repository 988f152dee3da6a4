//! What a report says about the programs' threads: the holds that may explain a failure, and deadlocks.

use std::time::Duration;

use ovid_engine::{Engine, Hold, Preemption};

use super::{Recording, Symptom};
use crate::case::Case;

#[derive(Clone, Default)]
pub struct Threads {
    /// The latest holds, each with the name of its host.
    holds: Vec<(String, Hold)>,
    deadlocks: Vec<String>,
    /// If a test of a suite has failed, the places in `holds` of its latest ones, the last first.
    of_test: Option<Vec<usize>>,
}

impl Threads {
    /// Call this while the programs still run. Only a failure is worth the search for deadlocks.
    pub fn of(engine: &mut Engine, has_failed: bool, name: impl Fn(u32) -> String) -> Self {
        let deadlocks = match has_failed.then(|| engine.deadlocks()) {
            None => Vec::new(),
            Some(Ok(found)) => found.iter().map(|(host, text)| format!("{} {text}", name(*host))).collect(),
            Some(Err(error)) => vec![format!("The run cannot be copied to look for deadlocks: {error}.")],
        };
        let holds = engine.holds().into_iter().map(|(host, hold)| (name(host), hold)).collect();
        Self { holds, deadlocks, of_test: None }
    }

    /// Makes the notes name only the holds of a failed test, and of those the ones in the user's code if
    /// there are any.
    pub fn narrow_to_test(&mut self, is_of_test: impl Fn(&Hold) -> bool) {
        let latest = |must_be_users: bool| {
            let is_wanted = |hold: &Hold| (hold.is_users_code || !must_be_users) && is_of_test(hold);
            let places = (0..self.holds.len()).rev().filter(|&place| is_wanted(&self.holds[place].1));
            places.take(NOTES_MAX).collect::<Vec<_>>()
        };
        self.of_test = Some(Some(latest(true)).filter(|it| !it.is_empty()).unwrap_or_else(|| latest(false)));
    }

    /// For a failure that needs no hold.
    pub fn forget_holds(&mut self) {
        (self.holds, self.of_test) = Default::default();
    }

    /// The latest holds, in order.
    pub fn holds(&self) -> impl DoubleEndedIterator<Item = &Hold> {
        self.holds.iter().map(|(_, hold)| hold)
    }

    pub(crate) fn hold_count(&self) -> u64 {
        self.holds.last().map_or(0, |(_, hold)| hold.number)
    }
}

impl Case {
    /// `None` if the case has no holds.
    pub fn preemption(&self, longest: Duration) -> Option<Preemption> {
        let count_max = self.holds.unwrap_or(u64::MAX);
        (count_max > 0 && !longest.is_zero()).then(|| Preemption::new(self.seed, longest, count_max))
    }
}

impl<E> Recording<E> {
    /// The notes on a run that has failed.
    pub(super) fn notes_on_threads(&self) -> Vec<String> {
        let Threads { holds, deadlocks, of_test } = &self.threads;
        let seconds = |ns| Duration::from_nanos(ns).as_secs_f64();
        let describe = |(host, hold): &(String, Hold)| {
            format!("\n  {:.6} s  {host}: {}.", seconds(hold.during_ns.start), hold.text)
        };
        let mut notes: Vec<_> = deadlocks.iter().take(NOTES_MAX).cloned().collect();
        let Some(last) = holds.last() else { return notes };
        let is_of_test = of_test.as_ref().is_none_or(|places| places.first() == Some(&(holds.len() - 1)));
        if self.case.holds == Some(last.1.number) && is_of_test {
            notes.push(format!("The last hold of a thread, number {}:{}", last.1.number, describe(last)));
            return notes;
        }
        let overlaps = |(_, hold): &&(String, Hold)| match self.symptom {
            Some(Symptom::Trouble(_)) => seconds(hold.during_ns.end + CRASH_NS) >= self.seconds(),
            _ => self.witnesses.iter().any(|begun| {
                (hold.during_ns.start.saturating_sub(MARGIN_NS)..hold.during_ns.end)
                    .contains(&begun.as_nanos())
            }),
        };
        let near: String = match of_test {
            Some(places) => places.iter().map(|&place| describe(&holds[place])).collect(),
            None => holds.iter().rev().filter(overlaps).take(NOTES_MAX).map(describe).collect(),
        };
        let heading = match (of_test, near.is_empty()) {
            (None, true) => "",
            (None, false) => " These holds coincide with the failure:",
            (Some(_), true) => " None of the latest holds began during the failed test.",
            (Some(_), false) => " The last holds during the failed test:",
        };
        let advice = if self.case.steering.is_some() || self.case.holds.is_some() {
            ""
        } else {
            " With --shrink-limit 60, ovid finds out whether the failure needs one of the holds."
        };
        notes.push(format!("Threads were held between system calls.{advice}{heading}{near}"));
        notes
    }
}

/// The longest hold, unless the faults include pauses.
pub const LONGEST_HOLD: Duration = Duration::from_millis(20);
const MARGIN_NS: u64 = 500_000;
/// How long a runtime may take to exit.
const CRASH_NS: u64 = 10_000_000;
const NOTES_MAX: usize = 3;
