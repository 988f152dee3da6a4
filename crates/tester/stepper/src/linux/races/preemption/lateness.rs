//! The holds of a [`Lateness`].
//!
//! A hold must be under way when the test changes something, so a variant holds a fixed share of the line's
//! visits throughout. The change may open a window of only a few milliseconds. So half of the variants also
//! end a hold when a rival has taken the lock for which the held thread is heading, at a line that seldom
//! does so.

use std::ops::Range;

use ovid_sorted::{SortedMap, SortedSet};

use super::{BRIEF_NS, Holds};
use crate::Lateness;
use crate::linux::kernel::delays::Delay;
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::{Tracing, Visit};
use crate::shared::random::Random;

/// The choices of one variant, and what it has seen.
#[derive(Clone)]
pub(super) struct Late {
    lateness: Lateness,
    random: Random,
    /// One visit in so many gets a hold.
    odds: u64,
    lengths_ns: Range<u64>,
    /// What is left for further holds. A test without a deadline would otherwise never end.
    left_ns: u64,
    watches_locks: bool,
    is_any_held: bool,
    /// When the latest hold of each actor has ended. A thread traps again at the place where it was held.
    released_ns: SortedMap<u64, u64>,
    /// For each line, the numbers of the holds during which it has taken the held thread's lock.
    rivals: SortedMap<String, SortedSet<u64>>,
}

impl Late {
    fn new(lateness: Lateness, seed: u64) -> Self {
        let random = Random::new(Random::new(seed).number() ^ lateness.variant);
        let most_ns = (lateness.longest.as_nanos() as u64).max(BRIEF_NS.start);
        let (odds, lengths_ns) = if lateness.variant < Lateness::RANDOM {
            (1, most_ns..most_ns + 1)
        } else {
            let longest_ns = random.spread(most_ns / LENGTH_SPREAD..most_ns);
            (random.spread(1..ODDS_MAX), longest_ns / 4..longest_ns)
        };
        let watches_locks = lateness.variant >= Lateness::RANDOM && lateness.variant.is_multiple_of(2);
        let (released_ns, rivals) = Default::default();
        let left_ns = most_ns * LONGEST_HOLDS_MAX;
        Self {
            lateness,
            random,
            odds,
            lengths_ns,
            left_ns,
            watches_locks,
            is_any_held: false,
            released_ns,
            rivals,
        }
    }

    /// The places that must trap.
    pub(super) fn tracing(&self) -> Tracing {
        Tracing::Line { focus: self.lateness.focus, has_locks: self.watches_locks && self.is_any_held }
    }

    pub(super) fn note_release(&mut self, actor: u64, now_ns: u64) {
        self.released_ns.retain(|_, at_ns| now_ns < *at_ns + PASSING_NS);
        self.released_ns.insert(actor, now_ns);
    }

    /// The length of the hold that a visit to the line gets, if any.
    fn choose_hold(&mut self, actor: u64, now_ns: u64, held: usize) -> Option<u64> {
        let held_max = if self.lateness.variant < Lateness::RANDOM { 1 } else { HELD_MAX };
        let is_passing = self.released_ns.get(&actor).is_some_and(|at_ns| now_ns < at_ns + PASSING_NS);
        let is_chosen = held < held_max && !is_passing && self.random.one_in(self.odds);
        let Range { start, end } = self.lengths_ns;
        let length_ns = is_chosen.then(|| start + self.random.below(end - start))?;
        self.left_ns = self.left_ns.checked_sub(length_ns)?;
        Some(length_ns)
    }

    /// Whether a rival that takes the lock at this line ends the hold with this number. Each line has one
    /// chance in a hold, and the more holds it has met, the smaller that is.
    fn ends_hold(&mut self, place: &str, number: u64) -> bool {
        let met = self.rivals.entry(place.to_owned()).or_default();
        met.insert(number) && self.random.one_in(1 + met.len() as u64 / 2)
    }
}

impl Holds {
    /// Call this when a step begins, and when a hold has begun or ended.
    pub(super) fn review_lateness(&mut self, threads: ThreadTable<'_>) {
        let Some(settings) = self.settings.filter(|_| self.is_before_trail()) else { return };
        let Some(lateness) = self.lateness() else { return };
        let (before, is_any_held) = (self.tracing(), !self.held.is_empty());
        if (self.count < settings.count_max || is_any_held) && !self.are_suspended {
            self.trail.late.get_or_insert_with(|| Late::new(lateness, settings.seed)).is_any_held =
                is_any_held;
        } else {
            self.trail.late = None;
        }
        if self.tracing() != before {
            self.trace_anew(threads);
        }
    }

    /// Call this when the thread in `slot` has been created. Its delay is no hold, so an experiment that
    /// leaves out the holds keeps it.
    pub(crate) fn order_start(&mut self, threads: ThreadTable<'_>, slot: usize) {
        if self.lateness().is_some_and(|it| it.variant == Lateness::REVERSED) {
            let (now_ns, earlier_ns) =
                (threads.now_ns(), self.trail.start_ns.saturating_sub(START_NS / crate::CPUS));
            self.trail.start_ns = if earlier_ns > now_ns { earlier_ns } else { now_ns + START_NS };
            Delay::add(threads, slot, self.trail.start_ns);
        }
    }

    /// `None` until a step can reach its time.
    fn lateness(&self) -> Option<Lateness> {
        self.settings?.lateness.filter(|it| it.from_ns < self.trail.step_end_ns)
    }

    /// Returns whether the running thread is held.
    pub(super) fn follow_late_line(&mut self, threads: ThreadTable<'_>, visit: Visit) -> bool {
        if self.is_held(threads.current) {
            // It runs on until Python switches threads.
            return false;
        }
        self.end_holds_at_lock(threads, &visit);
        let may_hold = self.settings.is_some_and(|it| self.count < it.count_max) && !self.is_handing_over();
        let Some(late) =
            self.trail.late.as_mut().filter(|it| may_hold && it.lateness.focus.covers(&visit.place))
        else {
            return false;
        };
        let actor = visit.actor(threads.running().id);
        let Some(length_ns) = late.choose_hold(actor, threads.now_ns(), self.held.len()) else {
            return false;
        };
        // A stale store would be a race of its own.
        self.begin_hold(threads, Visit { update: None, ..visit }, length_ns);
        self.review_lateness(threads);
        true
    }

    fn end_holds_at_lock(&mut self, threads: ThreadTable<'_>, visit: &Visit) {
        let Some(late) = self.trail.late.as_mut().filter(|it| it.watches_locks && visit.lock.is_some())
        else {
            return;
        };
        let waiting = self.held.iter().filter(|(_, held)| held.visit.lock == visit.lock);
        let ended = waiting.filter(|(_, held)| late.ends_hold(&visit.place, held.number));
        for slot in ended.map(|(&slot, _)| slot).collect::<Vec<_>>() {
            self.shorten_hold(threads, slot, BRIEF_NS.end);
        }
    }
}

/// The longest hold of a variant is at least this part of the longest of all.
const LENGTH_SPREAD: u64 = 32;
const ODDS_MAX: u64 = 8;
/// All holds together last at most so many times the longest of all.
const LONGEST_HOLDS_MAX: u64 = 32;
/// A held goroutine keeps one of the host's CPUs from the others.
const HELD_MAX: usize = crate::CPUS as usize / 2;
/// How late the first of some reversed threads begins. A runner starts one for each CPU.
const START_NS: u64 = 2_000_000;
/// How long a thread may take to get past the line after its hold.
const PASSING_NS: u64 = 1_000_000;
