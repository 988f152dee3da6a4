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
}

impl Threads {
    /// Call this while the programs still run. Only a failure is worth the search for deadlocks.
    pub fn of(engine: &mut Engine, has_failed: bool, name: impl Fn(u32) -> String) -> Self {
        let deadlocks = match has_failed.then(|| engine.deadlocks()) {
            None => Vec::new(),
            Some(Ok(found)) => found.iter().map(|(host, text)| format!("{} {text}", name(*host))).collect(),
            Some(Err(error)) => vec![format!("The run cannot be copied to look for deadlocks: {error}.")],
        };
        Self { holds: engine.holds().into_iter().map(|(host, hold)| (name(host), hold)).collect(), deadlocks }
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
        let Threads { holds, deadlocks } = &self.threads;
        let seconds = |ns| Duration::from_nanos(ns).as_secs_f64();
        let describe = |(host, hold): &(String, Hold)| {
            format!("\n  {:.6} s  {host}: {}.", seconds(hold.during_ns.start), hold.text)
        };
        let mut notes: Vec<_> = deadlocks.iter().take(NOTES_MAX).cloned().collect();
        let Some(last) = holds.last() else { return notes };
        if self.case.holds == Some(last.1.number) {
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
        let near: String = holds.iter().rev().filter(overlaps).take(NOTES_MAX).map(describe).collect();
        let heading = if near.is_empty() { "" } else { " These holds coincide with the failure:" };
        let advice = if self.case.steering.is_some() {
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
