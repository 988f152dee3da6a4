//! Holds threads between two system calls, as a kernel does when it gives their CPU to something else.
//!
//! Each process with several threads has [`Places`] at which its threads trap. The others run while one is
//! held there, and see whatever it has left half done. A run begins with one of the [`strategies`], which
//! decides about every visit to its places. Other places trap now and then, for [`delays`]. How often they do
//! follows the [`pace`] of the host's traffic.
//!
//! A rare event, such as a new connection, would hardly ever meet a hold in that way. So its thread may
//! become an [`ambush`]: it waits until a rival traps, and then runs while that rival is held. In turn, the
//! caller can [await](awaited) a hold, and time its next request or fault by it. When several threads
//! get work in one step, they [`leapfrog`].
//!
//! Plain [`suites`] have further rules. The caller can ask for [`lateness`] at one line instead of all these
//! holds. After the last hold of either kind, it can place one of its own on a [`trail`].
//!
//! **Invariants.**
//! - A hold only delays a thread, so its outcome is possible on Linux. In particular, a Python thread is held
//!   with the interpreter's lock (the GIL), and gives that up only where the interpreter chooses to.
//! - Places change only at moments that do not depend on the guest or on the real clock.
//! - Holds take at most one part in [`TIME_SHARE`] of a host's time, plus twice the longest hold. Only
//!   suites and a late line get more.

mod ambush;
mod arming;
mod awaited;
mod calls;
mod delays;
mod description;
mod focus;
mod gil;
mod lateness;
mod leapfrog;
mod pace;
mod priorities;
mod strategies;
mod suites;
mod tally;
mod trail;
mod unlock;

use std::ops::Range;

use libc::user_regs_struct;
use ovid_sorted::SortedMap;

pub(crate) use self::arming::must_keep_places;
use self::awaited::Awaited;
use self::calls::Calls;
use self::delays::Situation;
use self::description::OTHERS_MAX;
use self::gil::{Handover, gil_waiter};
use self::pace::Pace;
use self::priorities::Priorities;
use self::suites::Suite;
use self::tally::Tally;
use self::trail::Trail;
use self::unlock::Contended;
use super::places::Places;
use super::visits::{Provocation, Trap, Visit};
use crate::host::call::Call;
use crate::host::tracee::Tracee;
use crate::linux::kernel::arch;
use crate::linux::kernel::delays::Delay;
use crate::linux::kernel::descriptors::Descriptors;
use crate::linux::kernel::threads::ThreadTable;
use crate::shared::random::Random;
use crate::{Hold, Preemption, Step};

#[derive(Clone)]
pub(crate) struct Holds {
    settings: Option<Preemption>,
    /// Whether a debugger inside the program rules new holds out.
    are_suspended: bool,
    /// The number of the latest hold.
    count: u64,
    random: Random,
    /// By process, from when its threads are first preempted.
    places: SortedMap<i32, Places>,
    /// A process that has just got its second thread.
    newly_threaded: Option<i32>,
    pace: Pace,
    tally: Tally,
    priorities: Priorities,
    suite: Suite,
    calls: Calls,
    trail: Trail,
    /// When the threads at the barriers continue.
    barriers_end_ns: u64,
    /// When the host will have earned back the time of its holds.
    repaid_ns: u64,
    /// How often a connection has opened or closed.
    connection_events: u64,
    /// Whether a request has arrived since the last step, and until when others are likely to follow it.
    has_request: bool,
    busy_until_ns: u64,
    /// The collision in the next step, and until when the latest one lasts.
    collision: Option<Provocation>,
    collision_end_ns: u64,
    /// Set while the caller waits for the next hold.
    awaited: Option<Awaited>,
    /// By thread id.
    contended: SortedMap<i32, Contended>,
    /// By slot.
    held: SortedMap<usize, Held>,
    ended: Vec<Hold>,
}

/// What becomes of the running thread at a trap.
pub(crate) enum Verdict {
    Continues,
    Held,
    /// It depends on when the rivals can run. Update the waits, and call [`Holds::weigh_rivals`].
    Open(Visit),
}

impl Verdict {
    fn of(is_held: bool) -> Self {
        if is_held { Self::Held } else { Self::Continues }
    }
}

#[derive(Clone)]
struct Held {
    number: u64,
    during_ns: Range<u64>,
    /// `None` while the thread runs on in order to give up the GIL.
    delay: Option<Delay>,
    visit: Visit,
    kind: Kind,
    gil: Option<Handover>,
    /// The CPU times of the process's other threads at the start, by their ids.
    others_ns: SortedMap<i32, u64>,
    /// Where those threads were last seen meanwhile.
    sightings: SortedMap<i32, String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Timed,
    Ambush,
    Leap,
    /// The thread is ready, and waits only for those that outrank it.
    Switch,
}

impl Holds {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            settings: None,
            are_suspended: false,
            count: 0,
            random: Random::new(seed),
            places: SortedMap::new(),
            newly_threaded: None,
            pace: Pace::default(),
            tally: Tally::default(),
            priorities: Priorities::new(seed),
            suite: Suite::default(),
            calls: Calls::default(),
            trail: Trail::default(),
            barriers_end_ns: 0,
            repaid_ns: 0,
            connection_events: 0,
            has_request: false,
            busy_until_ns: 0,
            collision: None,
            collision_end_ns: 0,
            awaited: None,
            contended: SortedMap::new(),
            held: SortedMap::new(),
            ended: Vec::new(),
        }
    }

    pub(crate) fn is_held(&self, slot: usize) -> bool {
        self.held.contains_key(&slot)
    }

    /// Whether the stepper must choose every turn.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.held.values().any(|held| held.gil.is_some())
    }

    /// Adds what has happened since the last call.
    pub(crate) fn end_step(&mut self, step: Step) -> Step {
        Step {
            holds: std::mem::take(&mut self.ended),
            hold_count: self.count,
            sightings: std::mem::take(&mut self.trail.sightings),
            shown_threads: std::mem::take(&mut self.trail.shown),
            ..step
        }
    }

    pub(crate) fn unreported(&self, threads: ThreadTable<'_>) -> Vec<Hold> {
        let unfinished = self.held.iter().map(|(&slot, held)| held.describe(threads, slot));
        self.ended.iter().cloned().chain(unfinished).collect()
    }

    pub(crate) fn configure(&mut self, settings: Option<Preemption>) {
        self.settings = settings;
        if let Some(settings) = settings {
            self.random = Random::new(self.random.number() ^ settings.seed);
            self.priorities = Priorities::new(self.random.number());
        }
    }

    pub(crate) fn amend(&mut self, settings: Option<Preemption>) {
        self.settings = settings;
    }

    pub(crate) fn reseed(&mut self, seed: u64) {
        self.random = Random::new(seed);
        self.priorities = Priorities::new(!seed);
    }

    pub(crate) fn set_count(&mut self, count: u64) {
        self.count = count;
    }

    pub(crate) fn set_suspended(&mut self, are_suspended: bool) {
        self.are_suspended = are_suspended;
    }

    pub(crate) fn expect_requests(&mut self) {
        self.has_request = true;
    }

    pub(crate) fn expect_message(&mut self, requests: u64) {
        self.pace.note_message(requests);
    }

    /// Call this before the turn of a thread that is new or has been held, and continues at `next`. Returns
    /// whether the places of its process must be armed.
    pub(crate) fn release(
        &mut self,
        threads: ThreadTable<'_>,
        slot: usize,
        next: u64,
        is_signalled: bool,
    ) -> bool {
        let update = self.held.get(&slot).and_then(|held| held.visit.update.clone());
        if let Some(held) = self.held.get_mut(&slot).filter(|held| held.gil == Some(Handover::Requested)) {
            held.delay = None;
            return false;
        }
        let (tracee, was_held) = (threads[slot].tracee, self.is_held(slot));
        let is_at_call = self.held.get(&slot).is_some_and(|held| held.visit.call.is_some());
        self.calls.released = is_at_call.then_some(slot);
        self.end_hold(threads, slot);
        match self.places.get_mut(&threads[slot].process) {
            Some(places) if was_held => places.release(tracee, next),
            Some(places) => places.keep(tracee),
            None => {}
        }
        let Some((address, loaded)) = update.filter(|_| !is_signalled) else {
            return self.longest_ns().is_some()
                && threads.rivals_of(slot).next().is_some()
                && (!was_held || self.pace.note_silence() || self.focus().is_some());
        };
        // The instruction runs next, unless it has a new breakpoint. It stores what it would have, had it
        // loaded before the hold.
        if tracee.read(next, arch::BREAKPOINT.0.len()).is_ok_and(|code| code != arch::BREAKPOINT.0) {
            let _ = tracee.write(address, &loaded);
        }
        false
    }

    /// Looks at a stop for SIGTRAP. If it is at a place, returns the registers with which the thread
    /// continues.
    pub(crate) fn reach_place(
        &mut self,
        threads: ThreadTable<'_>,
        tracee: Tracee,
    ) -> Option<(user_regs_struct, Verdict)> {
        let places = self.places.get_mut(&threads.running().process)?;
        let mut registers = tracee.registers()?;
        let verdict = match places.visit(tracee, &mut registers, &self.random) {
            Trap::Other => return None,
            Trap::Passed => Verdict::Continues,
            Trap::Place(visit) if self.is_tracing() => Verdict::of(self.follow_trail(threads, visit)),
            Trap::Place(visit) => self.consider_hold(threads, visit),
        };
        Some((registers, verdict))
    }

    /// Decides a [`Verdict::Open`]. Returns whether the running thread is held.
    pub(crate) fn weigh_rivals(&mut self, threads: ThreadTable<'_>, visit: Visit) -> bool {
        if let Some((strategy, place)) = visit.watched {
            return self.follow_strategy(threads, visit, strategy, place);
        }
        let (slot, now_ns) = (threads.current, threads.now_ns());
        let Some(timer_ns) = threads.rivals_of(slot).map(|it| threads.shared.slot(it).due_ns.get()).min()
        else {
            return false;
        };
        if self.stalls(threads, &visit) {
            return true;
        }
        let (is_busy, has_waiter) =
            (now_ns < self.busy_until_ns, gil_waiter(threads, slot, &visit).is_some());
        if let Some(duration_ns) = self.ambush_ns(now_ns)
            && visit.is_own
            && self.is_useful(threads, duration_ns)
            // A request rarely meets the work of a timer.
            && (visit.familiarity == 0 || is_busy && timer_ns < now_ns + duration_ns)
            && self.repaid_ns < now_ns + WAIT_NS_MAX
            && self.random.one_in(3)
        {
            self.begin_ambush(threads, visit, duration_ns);
            return true;
        }
        let timer_ns = if has_waiter { 0 } else { timer_ns };
        let situation = Situation {
            visit: &visit,
            left_ns: self.left_ns(now_ns, visit.is_rare()),
            until_rival_ns: timer_ns.saturating_sub(now_ns),
            is_busy,
            is_any_held: !self.held.is_empty(),
        };
        let duration_ns = situation.choose_delay(&self.random);
        let duration_ns = duration_ns.filter(|&it| has_waiter || self.is_useful(threads, it));
        duration_ns.map(|it| self.begin_hold(threads, visit, it)).is_some()
    }

    /// Decides whether the running thread is held before its call returns. The guest answers none of the
    /// calls that qualify.
    pub(crate) fn holds_after(
        &mut self,
        threads: ThreadTable<'_>,
        descriptors: &Descriptors,
        call: &Call,
        result: i64,
    ) -> bool {
        let is_held = self.longest_ns().is_some()
            && (self.holds_at_unlock(threads, call, result)
                || self.ambushes_after(threads, descriptors, call, result));
        if is_held {
            Delay::follow_call(threads, result);
        }
        is_held
    }

    /// Reports a thread's hold, if it has one.
    pub(crate) fn end_hold(&mut self, threads: ThreadTable<'_>, slot: usize) {
        let Some(held) = self.held.remove(&slot) else { return };
        let report = held.describe(threads, slot);
        log::debug!("stepper: {} at_ns={}", report.text, report.during_ns.start);
        self.ended.push(report);
        self.note_release_in_trail(threads, slot, &held.visit);
        if held.kind == Kind::Leap {
            self.review_leap(threads, slot, &held);
        }
        if held.kind == Kind::Switch {
            self.note_access(threads, &held.visit);
        } else {
            self.await_unlock(threads, slot, held);
        }
    }

    /// `None` while the seed may choose no new hold.
    fn longest_ns(&self) -> Option<u64> {
        let settings =
            self.settings.filter(|it| self.count < it.count_max && self.ended.len() < HOLDS_PER_STEP_MAX)?;
        let may_hold = !self.are_suspended && settings.lateness.is_none();
        may_hold.then_some(settings.longest.as_nanos().min(LONGEST_NS_MAX) as u64)
    }

    /// The time that a hold may take now. Half of the budget is reserved for rare places and events, of which
    /// several often follow each other.
    fn left_ns(&self, now_ns: u64, is_rare: bool) -> u64 {
        let longest_ns = self.longest_ns().unwrap_or(0);
        let left_ns = (2 * longest_ns).saturating_sub(self.repaid_ns.saturating_sub(now_ns) / TIME_SHARE);
        let left_ns = if is_rare { left_ns / 2 } else { left_ns.saturating_sub(longest_ns) };
        left_ns.max(self.granted_ns(is_rare).min(longest_ns))
    }

    fn may_meet_request(&self, now_ns: u64) -> bool {
        self.is_awaited() || now_ns < self.busy_until_ns
    }

    /// Decides whether the running thread is held at a place.
    fn consider_hold(&mut self, threads: ThreadTable<'_>, visit: Visit) -> Verdict {
        let (slot, id, process) = (threads.current, threads.running().id, threads.running().process);
        let now_ns = threads.now_ns();
        let mut ambush = None;
        for (&other, held) in &mut self.held {
            if other != slot && threads[other].process == process {
                let has_room = held.sightings.len() < OTHERS_MAX || held.sightings.contains_key(&id);
                held.sightings.extend((visit.is_own && has_room).then(|| (id, visit.place.clone())));
                ambush =
                    ambush.or((held.kind == Kind::Ambush && now_ns < held.during_ns.end).then_some(other));
            }
        }
        if visit.watched.is_some() {
            let is_held =
                self.focus().is_none() && !self.is_held(slot) && self.consider_awaited_hold(threads, &visit);
            return if is_held { Verdict::Held } else { Verdict::Open(visit) };
        } else if self.left_ns(now_ns, true) < BRIEF_NS.start || self.is_held(slot) {
            return Verdict::Continues;
        }
        let is_held = match (ambush, self.focus()) {
            (Some(ambush), _) => self.consider_strike(threads, ambush, visit),
            (_, None) if now_ns < self.collision_end_ns && !self.is_awaited() => {
                self.leapfrog(threads, visit)
            }
            _ if self.is_handing_over() => false,
            (_, Some(focus)) if focus.covers(&visit.place) => {
                self.consider_focused_hold(threads, visit, focus)
            }
            (_, Some(focus)) if focus.is_exclusive => false,
            _ if visit.is_own
                && self.may_meet_request(now_ns)
                && !self.tally.admits(&visit.place, &self.random) =>
            {
                false
            }
            _ if self.is_awaited() => self.consider_awaited_hold(threads, &visit),
            _ if self.is_strategy_busy(threads) => false,
            _ => return Verdict::Open(visit),
        };
        Verdict::of(is_held)
    }

    /// Ends the running thread's turn.
    fn begin_hold(&mut self, threads: ThreadTable<'_>, visit: Visit, duration_ns: u64) -> &mut Held {
        let (slot, now_ns) = (threads.current, threads.now_ns());
        assert!(!self.is_held(slot), "a thread has one hold at a time");
        let delay = Delay::begin(threads, now_ns + duration_ns);
        self.contended.remove(&threads[slot].id);
        if let Some(places) = self.places.get_mut(&threads[slot].process) {
            places.keep(threads[slot].tracee);
        }
        self.count += 1;
        if self.may_meet_request(now_ns) && duration_ns >= LONG_NS.start {
            self.tally.add(&visit.place);
        }
        self.repaid_ns = self.repaid_ns.max(now_ns) + duration_ns * TIME_SHARE;
        self.settle_grant(now_ns);
        self.note_hold_in_trail(threads);
        // A wait that began before the latest switch leads to no request.
        let timeouts = 1 + u8::from(gil_waiter(threads, slot, &visit).is_some());
        let held = Held {
            number: self.count,
            during_ns: now_ns..now_ns + duration_ns,
            delay: Some(delay),
            kind: Kind::Timed,
            gil: (!visit.gil.is_empty()).then_some(Handover::Awaited(timeouts)),
            visit,
            others_ns: description::cpu_times_of_rivals(threads, slot),
            sightings: SortedMap::new(),
        };
        self.held.entry(slot).or_insert(held)
    }

    /// Lets the thread continue after a delay, and gives back the time that it has not used.
    fn shorten_hold(&mut self, threads: ThreadTable<'_>, slot: usize, delay_ns: u64) {
        let Held { during_ns, delay, .. } = self.held.get_mut(&slot).expect("the thread is held");
        let old_end_ns = during_ns.end;
        during_ns.end = old_end_ns.min(threads.now_ns() + delay_ns);
        self.repaid_ns = self.repaid_ns.saturating_sub((old_end_ns - during_ns.end) * TIME_SHARE);
        if let Some(delay) = delay {
            delay.shorten(threads, during_ns.end);
        }
        if delay_ns == 0 {
            self.end_hold(threads, slot);
        }
    }
}

/// Enough for the threads that can already run to finish their work.
const BRIEF_NS: Range<u64> = 100_000..400_000;
const LONG_NS: Range<u64> = 500_000..4_000_000;
/// How long a hold may wait for a rival.
const WAIT_NS_MAX: u64 = 20_000_000;
const LONGEST_NS_MAX: u128 = 3_600_000_000_000;
const TIME_SHARE: u64 = 4;
const HOLDS_PER_STEP_MAX: usize = 1000;
