//! Holds threads between two system calls, as a kernel does when it gives their CPU to something else.
//!
//! Each process with several threads has [`Places`] at which its threads trap now and then. At a trap, the
//! thread is held briefly if another one can run, and sometimes for longer, so that a message or a timer can
//! give another one work. The others run meanwhile, and see whatever it has left half done.
//!
//! A rare event, such as a new connection, would hardly ever meet a hold in that way. So its thread may
//! become an *ambush*: it waits until a rival traps, and then runs while that rival is held. In turn, the
//! caller can *await* a hold, and time its next request or fault by it.
//!
//! **Invariants.**
//! - A hold only delays a thread, so its outcome is possible on Linux. In particular, a Python thread is held
//!   with the interpreter's lock (the GIL), and gives that up only where the interpreter chooses to.
//! - Places change only at moments that do not depend on the guest or on the real clock.
//! - Holds take at most one part in [`TIME_SHARE`] of a host's time, plus twice the longest hold.

mod description;
mod focus;
mod gil;
mod unlock;

use std::ops::Range;

use ovid_sorted::SortedMap;

use self::gil::Handover;
use self::unlock::Contended;
use super::places::Places;
use super::threads::{State, Turn};
use super::trace_error::TraceError;
use super::{Stepper, arch};
use crate::host::call::{self, Call};
use crate::host::tracee::Tracee;
use crate::shared::Phase;
use crate::shared::random::Random;
use crate::{Hold, Preemption};

#[derive(Clone)]
pub(super) struct Holds {
    settings: Option<Preemption>,
    /// Whether a debugger inside the program rules new holds out.
    pub(super) are_suspended: bool,
    /// The number of the latest hold.
    pub(super) count: u64,
    pub(super) random: Random,
    /// When the host will have earned back the time of its holds.
    repaid_ns: u64,
    /// How often a connection has opened or closed.
    connection_events: u64,
    /// Whether a request has arrived since the last step, and until when others are likely to follow it.
    has_request: bool,
    busy_until_ns: u64,
    /// Whether the caller waits for the next hold.
    is_awaited: bool,
    /// By thread id.
    contended: SortedMap<i32, Contended>,
    /// By slot.
    held: SortedMap<usize, Held>,
    ended: Vec<Hold>,
}

/// What a stop for SIGTRAP means.
#[cfg_attr(
    not(all(target_arch = "x86_64", feature = "preemption")),
    expect(dead_code, reason = "there are no places")
)]
pub(super) enum Trap {
    /// It has nothing to do with the places.
    Other,
    /// The thread simply continues.
    Passed,
    Place(Visit),
}

/// A thread at a place where it can be held.
#[derive(Clone, Default)]
pub(super) struct Visit {
    /// The source line, if it is known.
    pub(super) place: String,
    /// Whether it counts as the program's own code. A library's gets fewer holds.
    pub(super) is_own: bool,
    /// 0 for a rare place. It grows with the square root of the earlier visits.
    pub(super) familiarity: u64,
    /// The address and the value of the memory that the next instruction updates without a lock.
    pub(super) update: Option<(u64, Vec<u8>)>,
    /// The memory that contains the GIL, if the thread has one.
    pub(super) gil: Range<u64>,
    /// How often the thread has woken another one since it was at the place.
    pub(super) wakes: u8,
}

#[derive(Clone)]
struct Held {
    number: u64,
    during_ns: Range<u64>,
    visit: Visit,
    is_ambush: bool,
    gil: Option<Handover>,
    /// The CPU times of the process's other threads at the start, by their ids.
    others_ns: SortedMap<i32, u64>,
    /// Where those threads were last seen meanwhile.
    sightings: SortedMap<i32, String>,
}

impl Holds {
    pub(super) fn new(seed: u64) -> Self {
        let random = Random::new(seed);
        Self {
            settings: None,
            are_suspended: false,
            count: 0,
            random,
            repaid_ns: 0,
            connection_events: 0,
            has_request: false,
            busy_until_ns: 0,
            is_awaited: false,
            contended: SortedMap::new(),
            held: SortedMap::new(),
            ended: Vec::new(),
        }
    }

    pub(super) fn is_held(&self, slot: usize) -> bool {
        self.held.contains_key(&slot)
    }

    /// Whether the stepper must choose every turn.
    pub(super) fn is_handing_over(&self) -> bool {
        self.held.values().any(|held| held.gil.is_some())
    }

    pub(super) fn take_ended(&mut self) -> Vec<Hold> {
        std::mem::take(&mut self.ended)
    }

    /// `None` while no new hold may begin.
    fn longest_ns(&self) -> Option<u64> {
        let settings =
            self.settings.filter(|it| self.count < it.count_max && self.ended.len() < HOLDS_PER_STEP_MAX)?;
        (!self.are_suspended).then_some(settings.longest.as_nanos().min(LONGEST_NS_MAX) as u64)
    }

    /// The time that a hold may take now. Half of the budget is reserved for rare places and events, of which
    /// several often follow each other.
    fn left_ns(&self, now_ns: u64, is_rare: bool) -> u64 {
        let longest_ns = self.longest_ns().unwrap_or(0);
        let left_ns = (2 * longest_ns).saturating_sub(self.repaid_ns.saturating_sub(now_ns) / TIME_SHARE);
        if is_rare { left_ns / 2 } else { left_ns.saturating_sub(longest_ns) }
    }

    /// How long an ambush may wait.
    fn ambush_ns(&self, now_ns: u64) -> Option<u64> {
        let duration_ns = self.left_ns(now_ns, true).min(WAIT_NS_MAX);
        (duration_ns >= LONG_NS.start && self.held.is_empty()).then_some(duration_ns)
    }

    /// How long to hold a thread, if at all. `timer_ns` is when the next of its rivals can run.
    fn choose_duration(&self, now_ns: u64, timer_ns: u64, visit: &Visit) -> Option<u64> {
        let is_rare = visit.is_own && visit.familiarity == 0;
        let left_ns = self.left_ns(now_ns, is_rare);
        let is_busy = now_ns < self.busy_until_ns;
        // Without a rival to lose, a hold can only help: a reply or the next request may arrive meanwhile.
        if is_busy
            && visit.is_own
            && timer_ns > now_ns + BRIEF_NS.end
            && self.held.is_empty()
            && left_ns > ROUND_TRIP_NS.end
        {
            return Some(self.random.spread(ROUND_TRIP_NS));
        }
        // The first place on a path must not always be the one, and a rival should mostly finish its work.
        if !self.random.one_in(if is_rare || self.held.is_empty() && visit.is_own { 2 } else { 6 }) {
            return None;
        }
        let until_timer_ns = timer_ns.saturating_sub(now_ns);
        let odds = if is_busy { 2 } else { 4 + 2 * visit.familiarity };
        let is_long = is_rare || left_ns > LONG_NS.end && self.random.one_in(odds);
        let duration_ns = if !is_long {
            (until_timer_ns == 0).then(|| self.random.spread(BRIEF_NS))?
        } else if (LONG_NS.start..left_ns.min(WAIT_NS_MAX)).contains(&until_timer_ns) {
            until_timer_ns + BRIEF_NS.end
        } else if left_ns > LONG_NS.end && self.random.one_in(if is_rare { 4 } else { 16 }) {
            self.random.spread(LONG_NS.end..left_ns)
        } else {
            self.random.spread(LONG_NS)
        };
        Some(duration_ns.min(left_ns)).filter(|&it| it >= BRIEF_NS.start)
    }
}

impl Stepper {
    /// Begins or stops holding threads between their system calls.
    pub fn set_preemption(&mut self, preemption: Option<Preemption>) {
        self.input(move |stepper| {
            stepper.holds.settings = preemption;
            if let Some(preemption) = preemption {
                stepper.holds.random = Random::new(stepper.holds.random.number() ^ preemption.seed);
            }
        });
    }

    /// Makes holds more frequent for a moment. Otherwise most of them would go to a server's heartbeats.
    pub fn expect_requests(&mut self) {
        self.input(|stepper| stepper.holds.has_request = true);
    }

    /// Asks for a hold that is long enough for a request to meet it, or withdraws that. Returns false if none
    /// can be expected.
    pub fn await_hold(&mut self, is_awaited: bool) -> bool {
        self.input(move |stepper| {
            let has_places =
                |id| stepper.processes.get(id).and_then(|it| it.places.as_ref()).is_some_and(|it| it.exist());
            stepper.holds.is_awaited = is_awaited
                && stepper.holds.longest_ns().is_some()
                && stepper.tasks.values().any(|task| has_places(task.process));
            stepper.holds.is_awaited
        })
    }

    /// Whether that hold has yet to begin.
    pub fn is_hold_awaited(&self) -> bool {
        self.holds.is_awaited
    }

    /// Sets the number of the latest hold, so that several programs can share one sequence.
    pub fn set_hold_count(&mut self, count: u64) {
        self.input(move |stepper| stepper.holds.count = count);
    }

    /// The holds that no step has reported yet.
    pub fn unreported_holds(&self) -> Vec<Hold> {
        let unfinished = self.holds.held.iter().map(|(&slot, held)| self.describe_hold(slot, held));
        self.holds.ended.iter().cloned().chain(unfinished).collect()
    }

    /// Moves the places of all processes on, at the start of a step.
    pub(super) fn tend_all_places(&mut self) {
        if self.holds.longest_ns().is_none() {
            return;
        }
        let mut threaded = Vec::new();
        for task in self.tasks.values().filter(|task| task.id != task.process) {
            if !threaded.contains(&task.process) {
                threaded.push(task.process);
            }
        }
        let has_request = std::mem::take(&mut self.holds.has_request);
        if has_request {
            self.holds.busy_until_ns = self.shared.clock.now() + WAIT_NS_MAX;
        }
        for process in threaded {
            self.tend_places(process);
            if has_request || self.holds.is_awaited {
                self.provoke(process);
            }
        }
    }

    /// Call this before the turn of a thread that is new or has been held.
    pub(super) fn release(&mut self, slot: usize, is_signalled: bool) {
        let process = self.tasks[&slot].process;
        let update = self.holds.held.get(&slot).and_then(|held| held.visit.update.clone());
        if self.holds.held.get(&slot).is_some_and(|held| held.gil == Some(Handover::Requested)) {
            return;
        }
        self.end_hold(slot);
        if let Some((address, loaded)) = update.filter(|_| !is_signalled) {
            // The instruction runs next, unless it has a new breakpoint. It stores what it would have, had it
            // loaded before the hold.
            let tracee = self.tasks[&slot].tracee;
            let next = *call::pc(&mut self.saved_registers(slot));
            if tracee.read(next, arch::BREAKPOINT.0.len()).is_ok_and(|code| code != arch::BREAKPOINT.0) {
                let _ = tracee.write(address, &loaded);
            }
        } else if self.holds.longest_ns().is_some() && self.slots_of(process).count() > 1 {
            self.tend_places(process);
        }
    }

    /// Handles a stop for SIGTRAP, if it is at one of the places.
    pub(super) fn reach_place(&mut self, tracee: Tracee) -> Result<Option<Turn>, TraceError> {
        let id = self.task().process;
        let Some(places) = self.processes.get_mut(id).and_then(|process| process.places.as_mut()) else {
            return Ok(None);
        };
        let Some(mut registers) = tracee.registers() else { return Ok(None) };
        let is_held = match places.visit(tracee, &mut registers, &self.holds.random) {
            Trap::Other => return Ok(None),
            Trap::Passed => false,
            Trap::Place(visit) => self.consider_hold(visit),
        };
        if is_held {
            self.save_registers(self.current, &registers);
            return Ok(Some(Turn::Ends));
        }
        self.insist(tracee.set_registers(&registers))?;
        Ok(Some(Turn::Continues))
    }

    /// Decides whether the running thread is held before its call returns. The guest answers none of the
    /// calls that qualify.
    pub(super) fn holds_after(&mut self, call: &Call, result: i64) -> bool {
        let is_held = self.holds.longest_ns().is_some()
            && (self.holds_at_unlock(call, result) || self.ambushes_after(call, result));
        if is_held {
            self.shared.end_turn(Phase::RETURNING, result, self.shared.thread().due_ns.get());
            self.save_registers(self.current, &call.registers);
        }
        is_held
    }

    fn ambushes_after(&mut self, call: &Call, result: i64) -> bool {
        let is_end = result == 0 || result == -i64::from(libc::ECONNRESET);
        let place = match call.number() {
            libc::SYS_accept | libc::SYS_accept4 if result >= 0 => "a new connection",
            libc::SYS_connect | libc::SYS_getpeername if result == 0 => "a new connection",
            libc::SYS_read | libc::SYS_recvfrom | libc::SYS_recvmsg if is_end => "the end of a connection",
            _ => return false,
        };
        if !self.process().places.as_ref().is_some_and(|places| places.exist())
            || self.holds.focus().is_some_and(|it| it.is_exclusive && !it.covers(place))
            || self.descriptors.socket(call.process, call.arguments()[0] as i32).is_none()
        {
            return false;
        }
        self.holds.connection_events += 1;
        let familiarity = self.holds.connection_events / 32;
        let duration_ns = self.holds.ambush_ns(self.shared.clock.now());
        let Some(duration_ns) = duration_ns.filter(|_| self.holds.random.below(4 + 4 * familiarity) < 3)
        else {
            return false;
        };
        self.begin_ambush(
            Visit { place: place.to_owned(), is_own: true, familiarity, ..Visit::default() },
            duration_ns,
        );
        true
    }

    /// Reports the holds in a process that is about to lose its threads.
    pub(super) fn end_holds_of(&mut self, process: i32) {
        for slot in self.slots_of(process).collect::<Vec<_>>() {
            self.end_hold(slot);
        }
    }

    /// Reports a thread's hold, if it has one.
    pub(super) fn end_hold(&mut self, slot: usize) {
        let Some(held) = self.holds.held.remove(&slot) else { return };
        let report = self.describe_hold(slot, &held);
        log::debug!("stepper: {} at_ns={}", report.text, report.during_ns.start);
        self.holds.ended.push(report);
        self.await_unlock(slot, held);
    }

    fn tend_places(&mut self, id: i32) {
        if self.must_keep_places(id) {
            return;
        }
        let Some(process) = self.processes.get_mut(id) else { return };
        let tracee = process.tracee;
        let mut places = process.places.take().unwrap_or_else(|| Box::new(Places::of(self, tracee)));
        places.tend(self, tracee);
        if let Some(process) = self.processes.get_mut(id) {
            process.places = Some(places);
        }
    }

    /// Decides whether the running thread is held at a place.
    fn consider_hold(&mut self, visit: Visit) -> bool {
        let (slot, id, process) = (self.current, self.task().id, self.task().process);
        let now_ns = self.shared.clock.now();
        let mut ambush = None;
        for (&other, held) in &mut self.holds.held {
            if other != slot && self.tasks[&other].process == process {
                held.sightings.extend(visit.is_own.then(|| (id, visit.place.clone())));
                ambush = ambush.or((held.is_ambush && now_ns < held.during_ns.end).then_some(other));
            }
        }
        if self.holds.left_ns(now_ns, true) < BRIEF_NS.start || self.holds.is_held(slot) {
            return false;
        }
        if let Some(ambush) = ambush {
            let is_handing_over =
                self.holds.held.iter().any(|(&other, it)| other != ambush && it.gil.is_some());
            let strikes = visit.is_own && !is_handing_over && self.holds.random.one_in(3);
            if strikes {
                // More rivals may be caught meanwhile, unless this one has the GIL.
                self.shorten_ambush(ambush, if visit.gil.is_empty() { BRIEF_NS.end } else { 0 });
                self.begin_hold(
                    visit,
                    self.holds.random.spread(LONG_NS).min(self.holds.left_ns(now_ns, true)),
                );
            }
            return strikes;
        }
        if self.holds.is_handing_over() {
            return false;
        }
        match self.holds.focus() {
            Some(focus) if focus.covers(&visit.place) => return self.consider_focused_hold(visit, focus),
            Some(focus) if focus.is_exclusive => return false,
            _ => {}
        }
        if self.holds.is_awaited {
            return self.consider_awaited_hold(visit);
        }
        // Whether a rival is known to be ready must not depend on how many stops the guest has saved.
        self.progress.is_kernel_due = false;
        self.update_waits();
        let rivals = self.slots_of(process).filter(|&other| other != slot);
        let Some(timer_ns) = rivals.map(|other| self.shared.slot(other).due_ns.get()).min() else {
            return false;
        };
        if let Some(duration_ns) = self.holds.ambush_ns(now_ns)
            && visit.is_own
            // A request rarely meets the work of a timer.
            && (visit.familiarity == 0 || now_ns < self.holds.busy_until_ns && timer_ns < now_ns + duration_ns)
            && self.holds.repaid_ns < now_ns + WAIT_NS_MAX
            && self.holds.random.one_in(3)
        {
            self.begin_ambush(visit, duration_ns);
            return true;
        }
        let timer_ns = if self.gil_waiter(slot, &visit).is_some() { 0 } else { timer_ns };
        let Some(duration_ns) = self.holds.choose_duration(now_ns, timer_ns, &visit) else { return false };
        self.begin_hold(visit, duration_ns);
        true
    }

    /// No other hold begins meanwhile, so the budget recovers.
    fn consider_awaited_hold(&mut self, visit: Visit) -> bool {
        let duration_ns = self.holds.random.spread(AWAITED_NS).min(self.holds.longest_ns().unwrap_or(0) / 2);
        let is_chosen = visit.is_own
            && self.holds.left_ns(self.shared.clock.now(), true) >= duration_ns
            && self.holds.random.one_in(3 + visit.familiarity.min(20) / 2);
        if is_chosen {
            self.holds.is_awaited = false;
            self.begin_hold(visit, duration_ns);
        }
        is_chosen
    }

    /// Ends the running thread's turn.
    fn begin_hold(&mut self, visit: Visit, duration_ns: u64) -> &mut Held {
        let (slot, now_ns) = (self.current, self.shared.clock.now());
        assert!(!self.holds.is_held(slot), "a thread has one hold at a time");
        self.shared.end_turn(Phase::READY, 0, now_ns + duration_ns);
        self.holds.contended.remove(&self.tasks[&slot].id);
        self.holds.count += 1;
        self.holds.repaid_ns = self.holds.repaid_ns.max(now_ns) + duration_ns * TIME_SHARE;
        // A wait that began before the latest switch leads to no request.
        let timeouts = 1 + u8::from(self.gil_waiter(slot, &visit).is_some());
        let held = Held {
            number: self.holds.count,
            during_ns: now_ns..now_ns + duration_ns,
            is_ambush: false,
            gil: (!visit.gil.is_empty()).then_some(Handover::Awaited(timeouts)),
            visit,
            others_ns: self.cpu_times_of_rivals(slot),
            sightings: SortedMap::new(),
        };
        self.holds.held.entry(slot).or_insert(held)
    }

    fn begin_ambush(&mut self, visit: Visit, duration_ns: u64) {
        self.begin_hold(visit, duration_ns).is_ambush = true;
        self.provoke(self.task().process);
    }

    fn provoke(&mut self, id: i32) {
        if !self.must_keep_places(id)
            && let Some(process) = self.processes.get_mut(id)
            && let Some(places) = &mut process.places
        {
            places.provoke(process.tracee, &self.holds.random);
        }
    }

    /// Lets the thread continue after a delay, and gives back the time that it has not used.
    fn shorten_ambush(&mut self, slot: usize, delay_ns: u64) {
        let during_ns = &mut self.holds.held.get_mut(&slot).expect("an ambush is held").during_ns;
        let old_end_ns = during_ns.end;
        during_ns.end = old_end_ns.min(self.shared.clock.now() + delay_ns);
        self.holds.repaid_ns = self.holds.repaid_ns.saturating_sub((old_end_ns - during_ns.end) * TIME_SHARE);
        let thread = self.shared.slot(slot);
        // A thread that has given up the GIL may wait for something else by now.
        if thread.due_ns.get() == old_end_ns && matches!(thread.phase.get(), Phase::READY | Phase::RETURNING)
        {
            thread.due_ns.set(during_ns.end);
        }
        if delay_ns == 0 {
            self.end_hold(slot);
        }
    }

    /// A trap would make an idle loop look as if it made progress, and the child of a `vfork` may not know
    /// the places.
    fn must_keep_places(&self, process: i32) -> bool {
        let mut own = self.tasks.values().filter(|task| task.process == process);
        own.any(|task| matches!(task.state, State::Parked(_) | State::Vforked(_)))
    }
}

/// Enough for the threads that can already run to finish their work.
const BRIEF_NS: Range<u64> = 100_000..400_000;
const LONG_NS: Range<u64> = 500_000..4_000_000;
const ROUND_TRIP_NS: Range<u64> = 1_500_000..6_000_000;
/// Enough for a request by way of another server, and often for a reply by way of several.
const AWAITED_NS: Range<u64> = 4_000_000..16_000_000;
/// How long a hold may wait for a rival.
const WAIT_NS_MAX: u64 = 20_000_000;
const LONGEST_NS_MAX: u128 = 3_600_000_000_000;
const TIME_SHARE: u64 = 4;
const HOLDS_PER_STEP_MAX: usize = 1000;
