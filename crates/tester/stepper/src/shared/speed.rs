//! The time that work takes on a slow machine, and the edges of time that fall into a test. The plain machine
//! has neither; see [`Variation`](crate::Variation).
//!
//! Instructions cannot be counted on every machine, so computing is estimated from what a thread does. Each
//! call and each reading of a clock has a price that includes the program's usual share. A thread owes these
//! prices, and pays by standing still before its next observable call, while the other threads run.
//!
//! A thread that reads one clock twice without a call may be timing a computation of any length. The seed
//! therefore makes a few of these *laps* long, most of them at the start of a test.

use core::cell::Cell;

use super::clock::{FOREVER_NS, READS_MAX, is_calendar};
use super::random::Random;
use super::{Flag, Phase, Shared};

#[repr(C)]
pub(crate) struct Speed {
    /// See `Variation::slowness`.
    pub(crate) slowness: Cell<u64>,
    /// Whether milliseconds end early.
    pub(crate) has_edges: Flag,
    /// Separate from the schedule, so that readings which only serve a log line do not change that.
    pub(crate) random: Random,
    /// A bit for each kind of clock that has been read since the last call.
    clocks_read: Cell<u64>,
    /// What the current test can still have: laps that are likely to be long, and laps that are.
    fresh_laps: Cell<u64>,
    long_laps: Cell<u64>,
    /// Its readings of the calendar before which a millisecond is likely to end. Runtimes hardly read that.
    fresh_readings: Cell<u64>,
    /// For each kind of clock: before this time, no other reading waits for the end of a millisecond.
    next_edges_ns: [Cell<u64>; 2],
}

impl Speed {
    /// Call this when a test or a program begins.
    pub(crate) fn begin_test(&self) {
        self.fresh_laps.set(FRESH_LAPS);
        self.long_laps.set(LONG_LAPS_MAX);
        self.fresh_readings.set(FRESH_READINGS);
    }

    /// How late a timer may be instead of `usual_ns`. Linux prefers a thread that has slept, so most timers
    /// suffer far less than the slowness says. A few wait for the turns of all other programs.
    pub(super) fn lateness_ns_max(&self, usual_ns: u64) -> u64 {
        if self.factor() > 1 && self.random.one_in(LATE_TIMER_ODDS) {
            return self.factor() * TURN_NS;
        }
        usual_ns * (1 + self.factor() / 8)
    }

    fn factor(&self) -> u64 {
        self.slowness.get().min(SLOWNESS_MAX)
    }

    fn is_lap_long(&self) -> bool {
        if !take_one(&self.fresh_laps) {
            return self.random.one_in(STALE_LAP_ODDS);
        }
        self.random.one_in(2) && take_one(&self.long_laps)
    }
}

impl Shared {
    /// Adds work to the running thread's debt. The price is that on an ordinary machine.
    pub(crate) fn owe(&self, price_ns: u64) {
        if self.speed.factor() > 0 && !self.clock.is_steady.get() {
            let debt_ns = &self.thread().debt_ns;
            debt_ns.set(debt_ns.get().min(FOREVER_NS) + price_ns * self.speed.factor());
        }
    }

    pub(super) fn owe_for_call(&self) {
        self.owe(if self.thread().is_interpreted.get() { INTERPRETED_CALL_NS } else { CALL_NS });
    }

    /// Ends the running thread's turn at the entry of its call, if it owes enough for that to matter.
    pub(super) fn stalls_for_debt(&self) -> bool {
        let thread = self.thread();
        let is_due = thread.debt_ns.get() >= DEBT_NS_MAX;
        if is_due {
            thread.has_stalled.set(true);
            self.end_turn(Phase::ENTERING, 0, self.clock.now() + thread.debt_ns.take().min(FOREVER_NS));
        }
        is_due
    }

    /// Reads a clock without a call, unless the budget of such readings is used up.
    pub(crate) fn read_clock(&self, clock: i32, may_be_printing: bool) -> Option<u64> {
        self.prepare_reading(clock);
        self.clock.read_freely(clock, may_be_printing)
    }

    /// Lets the time pass that the reading must show. No other thread can run then, so the whole host waits,
    /// as if it had only one CPU.
    fn prepare_reading(&self, clock: i32) {
        let speed = &self.speed;
        let (is_varied, budget) = (speed.factor() > 0 || speed.has_edges.get(), self.clock.budget.get());
        if !is_varied || self.clock.is_steady.get() || self.clock.are_readings_free.get() {
            return;
        }
        let kind = 1 << u64::from(is_calendar(clock));
        let earlier = if budget == READS_MAX { 0 } else { speed.clocks_read.get() };
        speed.clocks_read.set(earlier | kind);
        let is_long = speed.factor() > 0 && earlier & kind != 0 && speed.is_lap_long();
        self.owe(if is_long { LONG_LAP_NS } else { READING_NS });
        self.clock.spend(self.thread().debt_ns.take().min(FOREVER_NS));
        if speed.has_edges.get() {
            self.reach_edge(clock);
        }
    }

    /// Sometimes waits until the clock's millisecond ends. Apart from the start of a test, that takes at most
    /// a quarter of the time.
    ///
    /// An event loop rounds the monotonic clock down, so its timer is early if a millisecond ends right after
    /// it is set. A wait there would make up for that. So for this clock it stops just short of the end,
    /// which then comes at one of the next readings. Some waits end anywhere, or all seeds would keep the
    /// same phase.
    fn reach_edge(&self, clock: i32) {
        let (speed, now_ns, is_calendar) = (&self.speed, self.clock.now(), is_calendar(clock));
        let left_ns = MILLISECOND_NS - (self.clock.origin(clock).unwrap_or(0) + now_ns) % MILLISECOND_NS;
        let next_ns = &speed.next_edges_ns[usize::from(is_calendar)];
        if left_ns <= NEAR_NS || is_calendar && take_one(&speed.fresh_readings) {
            self.clock.spend(if speed.random.one_in(EDGE_ODDS) { left_ns } else { 0 });
        } else if now_ns >= next_ns.get() {
            // A runtime reads its clock so often that every wake-up would be late if each reading had a
            // chance.
            self.clock.spend(match speed.random.below(4) {
                0 | 1 => 0,
                2 => speed.random.below(MILLISECOND_NS),
                _ => left_ns - if is_calendar { 0 } else { NEAR_NS },
            });
            next_ns.set(self.clock.now() + EDGE_INTERVAL_NS);
        }
    }
}

/// Counts down, and says whether anything was left.
fn take_one(left: &Cell<u64>) -> bool {
    left.replace(left.get().saturating_sub(1)) > 0
}

pub(crate) const MILLISECOND_NS: u64 = 1_000_000;
/// What an interpreter computes to initialise itself.
pub(crate) const INTERPRETER_START_NS: u64 = 8 * MILLISECOND_NS;
const SLOWNESS_MAX: u64 = 1000;
const CALL_NS: u64 = 4_000;
const INTERPRETED_CALL_NS: u64 = 10_000;
const READING_NS: u64 = 1_000;
/// Each stall ends a step, so a smaller debt waits for more.
const DEBT_NS_MAX: u64 = 300_000;
const LONG_LAP_NS: u64 = 4 * MILLISECOND_NS;
const LATE_TIMER_ODDS: u64 = 8;
const TURN_NS: u64 = 2 * MILLISECOND_NS;
const FRESH_LAPS: u64 = 12;
const LONG_LAPS_MAX: u64 = 2;
/// With these odds, a lap costs about as much as a call on average.
const STALE_LAP_ODDS: u64 = 512;
const FRESH_READINGS: u64 = 24;
const EDGE_ODDS: u64 = 4;
const EDGE_INTERVAL_NS: u64 = 2 * MILLISECOND_NS;
const NEAR_NS: u64 = 30_000;
