//! What a run knows about the programs' threads: their holds, their trail, and deadlocks.

use std::ops::RangeInclusive;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_engine::{Engine, Frame, Hold, Preemption, Sighting, Strategy};

use super::{Recording, Symptom};
use crate::case::Case;
use crate::late_line::LateLine;
use crate::reseed::Reseeded;

#[derive(Clone, Default)]
pub struct Threads {
    /// The latest holds, each with the number and the name of its host.
    holds: Vec<(u32, String, Hold)>,
    trail: Vec<Sighting>,
    stacks: Vec<Vec<Frame>>,
    deadlocks: Vec<String>,
    /// The first test of a suite that has failed.
    pub failed_test: Option<FailedTest>,
}

/// A test whose holds can be examined apart from the rest of its suite.
#[derive(Clone)]
pub struct FailedTest {
    /// `None` if it has run several times, so that its first result is not its last.
    pub name: Option<String>,
    pub during: RangeInclusive<Time>,
}

impl Threads {
    /// Call this while the programs still run. Only a failure is worth the search for deadlocks.
    pub fn of(engine: &mut Engine, has_failed: bool, name: impl Fn(u32) -> String) -> Self {
        let deadlocks = match has_failed.then(|| engine.deadlocks()) {
            None => Vec::new(),
            Some(Ok(found)) => found.iter().map(|(host, text)| format!("{} {text}", name(*host))).collect(),
            Some(Err(error)) => vec![format!("The run cannot be copied to look for deadlocks: {error}.")],
        };
        let holds = engine.holds().into_iter().map(|(host, hold)| (host, name(host), hold)).collect();
        let (trail, stacks) = (engine.trail().to_vec(), engine.held_stacks().to_vec());
        Self { holds, trail, stacks, deadlocks, failed_test: None }
    }

    /// For a failure that needs no hold.
    pub fn forget_holds(&mut self) {
        self.holds.clear();
    }

    /// The latest holds, in order.
    pub fn holds(&self) -> impl DoubleEndedIterator<Item = &Hold> {
        self.holds.iter().map(|(.., hold)| hold)
    }

    pub(crate) fn hold_count(&self) -> u64 {
        self.holds.last().map_or(0, |(.., hold)| hold.number)
    }

    /// With its host.
    pub fn last_hold(&self) -> Option<(u32, &Hold)> {
        self.holds.last().map(|(host, _, hold)| (*host, hold))
    }

    pub(crate) fn last_named_hold(&self) -> Option<(&str, &Hold)> {
        self.holds.last().map(|(_, name, hold)| (name.as_str(), hold))
    }

    /// See [`Engine::trail`].
    pub fn trail(&self) -> &[Sighting] {
        &self.trail
    }

    /// See [`Engine::held_stacks`].
    pub(crate) fn stacks(&self) -> &[Vec<Frame>] {
        &self.stacks
    }
}

impl<F> Case<F> {
    fn seed_of_holds(&self) -> Option<u64> {
        self.reseed.filter(|it| it.choices == Reseeded::Holds).map(|it| it.seed)
    }

    /// `None` if the case has no holds.
    pub fn preemption(&self, longest: Duration) -> Option<Preemption> {
        let count_max = self.holds.or(self.late_line.as_ref().map(LateLine::holds_max)).unwrap_or(u64::MAX);
        let mut preemption = Preemption::new(self.seed_of_holds().unwrap_or(self.seed), longest, count_max);
        (preemption.point, preemption.takes_stacks) = (self.hold_point, self.takes_stacks);
        preemption.lateness = self.late_line.as_ref().map(LateLine::lateness);
        if count_max == 0 || self.late_line.is_some() {
            // The others would still give the threads priorities.
            preemption.strategy = Strategy::Delays;
        }
        ((count_max > 0 || self.hold_point.is_some()) && !longest.is_zero()).then_some(preemption)
    }

    /// The same case without the last hold that it selects.
    #[must_use]
    pub fn without_last_hold(&self) -> Self
    where
        F: Clone,
    {
        let holds = self.holds.map(|it| it.saturating_sub(u64::from(self.hold_point.is_none())));
        Self { holds, hold_point: None, ..self.clone() }
    }
}

impl<E, F> Recording<E, F> {
    /// The last hold that the case selects, if the run has had it.
    pub fn selected_hold(&self) -> Option<&Hold> {
        let number = self.case.holds?.checked_add(u64::from(self.case.hold_point.is_some()))?;
        self.threads.holds().rfind(|it| it.number == number)
    }

    /// The notes on a run that has failed.
    pub(super) fn notes_on_threads(&self) -> Vec<String> {
        let Threads { holds, deadlocks, failed_test, .. } = &self.threads;
        let seconds = |ns| Duration::from_nanos(ns).as_secs_f64();
        let describe = |(_, host, hold): &(u32, String, Hold)| {
            format!("\n  {:.6} s  {host}: {}.", seconds(hold.during_ns.start), hold.text)
        };
        let mut notes: Vec<_> = deadlocks.iter().take(NOTES_MAX).cloned().collect();
        if holds.is_empty() || self.explanation.is_some() {
            return notes;
        } else if let Some(selected) = self.selected_hold() {
            let text: String =
                holds.iter().filter(|it| it.2.number == selected.number).map(describe).collect();
            notes.push(format!("The last hold that the flags select:{text}"));
            return notes;
        }
        let overlaps = |(.., hold): &&(u32, String, Hold)| match self.symptom {
            _ if failed_test.is_some() => false,
            Some(Symptom::Trouble(_)) => seconds(hold.during_ns.end + CRASH_NS) >= self.seconds(),
            _ => self.witnesses.iter().any(|begun| {
                (hold.during_ns.start.saturating_sub(MARGIN_NS)..hold.during_ns.end)
                    .contains(&begun.as_nanos())
            }),
        };
        let near: String = holds.iter().rev().filter(overlaps).take(NOTES_MAX).map(describe).collect();
        let heading = if near.is_empty() { "" } else { " These holds coincide with the failure:" };
        let advice = if self.case.seed_of_holds().is_some() || self.case.holds.is_some() {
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
