//! Leaves the trail of a [`HoldPoint`], and holds a thread at that point.
//!
//! The seed's holds are over by then, so no later choice depends on which places trap, and all of them may.
//!
//! **Invariant.** A limit on the rivals' visits changes the order of the threads, but not the hold's length.

use super::lateness::Late;
use super::{BRIEF_NS, Holds, Kind};
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::{Tracing, Visit};
use crate::{HoldPoint, Sighting};

#[derive(Clone, Default)]
pub(super) struct Trail {
    stage: Stage,
    /// Set while a line is late. That ends when the trail begins.
    pub(super) late: Option<Late>,
    /// When the latest new thread begins, if a late line reverses their order.
    pub(super) start_ns: u64,
    /// The latest time that the current step can reach.
    pub(super) step_end_ns: u64,
    /// How many sightings the stage has had.
    count: u32,
    /// What no step has reported yet.
    pub(super) sightings: Vec<Sighting>,
    pub(super) shown: Vec<i32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Early,
    Seeking,
    Holding {
        slot: usize,
        end_ns: u64,
    },
    /// A rival in Python has yet to run on to its next switch.
    Ending,
    Over,
}

impl Holds {
    pub(super) fn is_tracing(&self) -> bool {
        self.tracing().is_some()
    }

    /// The places that trap in this stage.
    pub(super) fn tracing(&self) -> Option<Tracing> {
        match self.trail.stage {
            Stage::Early => self.trail.late.as_ref().map(Late::tracing),
            Stage::Seeking | Stage::Ending => Some(Tracing::All { visits: Tracing::VISITS }),
            Stage::Holding { .. } => Some(Tracing::All { visits: Sighting::VISITS_MAX }),
            Stage::Over => None,
        }
    }

    pub(super) fn is_before_trail(&self) -> bool {
        self.trail.stage == Stage::Early
    }

    /// Whether the thread at the point is held now.
    pub(crate) fn is_at_point(&self) -> bool {
        matches!(self.trail.stage, Stage::Holding { .. })
    }

    /// Whether the step must end, so that the caller can take the stacks of the held threads.
    pub(crate) fn shows_threads(&self) -> bool {
        !self.trail.shown.is_empty()
    }

    pub(super) fn begin_step_of_trail(&mut self, threads: ThreadTable<'_>, end_ns: u64) {
        self.trail.step_end_ns = end_ns;
        self.begin_trail_if_due(threads);
        self.review_lateness(threads);
        let is_past = |it: HoldPoint| threads.now_ns() > it.from_ns.saturating_add(length_ns(it));
        if self.trail.stage == Stage::Seeking && self.point().is_some_and(|it| it.visit == 0 && is_past(it)) {
            self.enter(threads, Stage::Over);
        }
    }

    /// Call this when a hold has begun.
    pub(super) fn note_hold_in_trail(&mut self, threads: ThreadTable<'_>) {
        self.begin_trail_if_due(threads);
        if self.settings.is_some_and(|it| it.takes_stacks && it.point.is_none() && it.count_max == self.count)
        {
            self.trail.shown = vec![threads.running().id];
        }
    }

    /// Call this when a hold has ended.
    pub(super) fn note_release_in_trail(&mut self, threads: ThreadTable<'_>, released: usize, visit: &Visit) {
        if let Some(late) = &mut self.trail.late {
            late.note_release(visit.actor(threads[released].id), threads.now_ns());
            self.review_lateness(threads);
        }
        if self.trail.stage == Stage::Ending
            || matches!(self.trail.stage, Stage::Holding { slot, .. } if slot == released)
        {
            self.enter(threads, if self.is_handing_over() { Stage::Ending } else { Stage::Over });
        }
    }

    /// Returns whether the running thread is held.
    pub(super) fn follow_trail(&mut self, threads: ThreadTable<'_>, visit: Visit) -> bool {
        if self.is_before_trail() {
            return self.follow_late_line(threads, visit);
        }
        let Some(point) = self.point() else { return false };
        if let Some(held) = self.held.get_mut(&threads.current) {
            // It runs on until Python switches threads.
            if visit.is_own {
                held.visit.place = visit.place;
            }
            return false;
        }
        if let Stage::Holding { slot, .. } = self.trail.stage {
            self.continue_hold(threads, slot, &visit);
        }
        let takes_stacks = self.settings.is_some_and(|it| it.takes_stacks);
        // Python's last switch before a line may be in a library, so a rival has to wait there too.
        if let Stage::Holding { slot, end_ns } = self.trail.stage
            && point.rival_visits.is_some_and(|it| it <= self.trail.count)
            && (visit.is_own || !visit.gil.is_empty())
        {
            // A stale store would be a race of its own.
            let visit = Visit { update: None, ..visit };
            let number = self
                .begin_hold(threads, visit, end_ns.saturating_sub(threads.now_ns()) + HEAD_START_NS)
                .number;
            if takes_stacks && self.held.get(&slot).is_some_and(|it| it.number + 1 == number) {
                self.trail.shown = vec![threads[slot].id, threads.running().id];
            }
            return true;
        }
        if !visit.is_own || self.trail.stage == Stage::Ending {
            return false;
        }
        self.note_sighting(threads, &visit);
        let is_seeking = self.trail.stage == Stage::Seeking;
        let is_held = is_seeking && self.trail.count == point.visit;
        if is_held {
            self.hold_at_point(threads, visit, point);
            if takes_stacks && point.rival_visits.is_none() {
                self.trail.shown = vec![threads.running().id];
            }
        } else if is_seeking && self.trail.count >= SIGHTINGS_MAX {
            self.enter(threads, Stage::Over);
        }
        is_held
    }

    fn note_sighting(&mut self, threads: ThreadTable<'_>, visit: &Visit) {
        self.trail.count += 1;
        if self.trail.count <= SIGHTINGS_MAX {
            let thread_id = threads.running().id;
            self.trail.sightings.push(Sighting {
                number: self.trail.count,
                is_during_hold: self.is_at_point(),
                thread_id,
                actor: visit.actor(thread_id),
                runs_on: !visit.gil.is_empty(),
                is_in_package: visit.is_in_package,
                synchronisation: visit.synchronisation,
                at_ns: threads.now_ns(),
                place: visit.place.clone(),
                site: visit.site(),
            });
        }
    }

    fn point(&self) -> Option<HoldPoint> {
        self.settings.filter(|_| !self.are_suspended)?.point
    }

    fn begin_trail_if_due(&mut self, threads: ThreadTable<'_>) {
        if self.trail.stage == Stage::Early
            && self.point().is_some_and(|it| it.from_ns < self.trail.step_end_ns)
            && self.settings.is_some_and(|it| it.count_max == self.count)
        {
            self.enter(threads, Stage::Seeking);
        }
    }

    /// The point stands for a hold of the seed, so it ends the holds that such a one would.
    fn hold_at_point(&mut self, threads: ThreadTable<'_>, visit: Visit, point: HoldPoint) {
        let waiting = self.held.iter().filter(|(_, it)| it.kind == Kind::Ambush || it.gil.is_some());
        for slot in waiting.map(|(&slot, _)| slot).collect::<Vec<_>>() {
            self.shorten_hold(threads, slot, if visit.gil.is_empty() { BRIEF_NS.end } else { 0 });
        }
        let end_ns = self.begin_hold(threads, visit, length_ns(point)).during_ns.end;
        self.enter(threads, Stage::Holding { slot: threads.current, end_ns });
    }

    fn enter(&mut self, threads: ThreadTable<'_>, stage: Stage) {
        (self.trail.stage, self.trail.count, self.trail.late) = (stage, 0, None);
        self.trace_anew(threads);
    }

    pub(super) fn trace_anew(&mut self, threads: ThreadTable<'_>) {
        let tracing = self.tracing();
        for (&process, places) in &mut self.places {
            if let Some(slot) = threads.slots_of(process).next() {
                places.set_traced(threads[slot].tracee, tracing);
            }
        }
    }
}

fn length_ns(point: HoldPoint) -> u64 {
    point.length.as_nanos() as u64
}

const SIGHTINGS_MAX: u32 = 8000;
/// Enough for the held thread to finish what it has begun.
const HEAD_START_NS: u64 = 1_000_000;
