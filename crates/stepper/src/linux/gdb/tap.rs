//! Halts a step at the events that GDB or a replay wants, and continues it later.
//!
//! The tap sits below [`tracing`](crate::linux::tracing), which sees only the stops that it would see anyway.
//!
//! **Invariant.** The events of a run are the same whichever of them are wanted, and whether a breakpoint or
//! a single step finds them. For that reason, a thread arrives at an instruction only once the stepper has
//! removed its own breakpoint from it.

use std::rc::Rc;
use std::time::{Duration, Instant};

use libc::{c_int, user_regs_struct};
use ovid_sorted::{SortedMap, SortedSet};

use super::answers::Tape;
use super::debuggee::Debuggee;
use super::file_uses::Effect;
use super::machine;
use super::position::{Cursor, Event, Position, Watch};
use super::traps::{self, Inserted, Traps, WATCHES_MAX};
use crate::host::call;
use crate::host::injection::BOUNDARY;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::spinning::Pursuit;
use crate::linux::switching::is_in_guest;
use crate::linux::trace_error::TraceError;
use crate::linux::tracing::Resumption;
use crate::{Error, Step};

#[derive(Default)]
pub(super) struct Tap {
    pub(super) debuggee: Debuggee,
    pub(super) wants: Wants,
    pub(super) cursors: Vec<Cursor>,
    /// Of the latest halt.
    pub(super) position: Position,
    /// The id of the debuggee's thread that runs or ran last.
    pub(super) thread: i32,
    /// The real time for which the program has run.
    pub(super) work: Duration,
    pub(super) tape: Rc<Tape>,
    /// The history has yet to learn of it.
    pub(super) effect: Option<Effect>,
    stretch: Stretch,
    suspended: Option<Suspended>,
    /// By process.
    traps: SortedMap<i32, Traps>,
}

/// Where to halt, apart from signals and from what the cursors need.
#[derive(Clone, Default)]
pub(super) struct Wants {
    pub(super) breakpoints: SortedSet<u64>,
    pub(super) watches: SortedSet<Watch>,
    pub(super) arrivals: Arrivals,
    pub(super) turn_ends: bool,
}

/// Arrivals at any address.
#[derive(Clone, Copy, Default)]
pub(super) enum Arrivals {
    #[default]
    None,
    OfThread(i32),
    /// The first in each stretch of this thread.
    FirstOfThread(i32),
    FromStretch(u64),
}

pub(super) enum Outcome {
    Halted,
    Finished(Box<Result<Step, Error>>),
}

#[derive(Default)]
struct Stretch {
    number: u64,
    /// Otherwise the kernel has yet to finish or skip a call.
    is_between_instructions: bool,
    /// The address at which the thread has halted, until it has executed that instruction.
    arrived_at: Option<u64>,
    accesses: SortedSet<Watch>,
    fault: Fault,
    halts: u64,
    halts_at_probe: u64,
}

/// A fault is handled twice: for the halt, and then for the program.
#[derive(Clone, Copy, Default)]
enum Fault {
    #[default]
    None,
    Found(c_int),
    Shown(c_int),
}

enum Suspended {
    Turn(Pursuit),
    /// The running thread's process dies of this signal next.
    Death(c_int),
}

impl Tap {
    /// Whether the running thread's general registers are in the CPU.
    pub(super) fn is_in_turn(&self) -> bool {
        matches!(self.suspended, Some(Suspended::Turn(_)))
    }

    /// Whether an event of the current stretch is wanted for its own sake, and not only by a cursor.
    pub(super) fn is_selected(&self, event: Event) -> bool {
        match event {
            Event::Arrival(address) => {
                self.wants.breakpoints.contains(&address)
                    || match self.wants.arrivals {
                        Arrivals::None => false,
                        Arrivals::OfThread(thread) => thread == self.thread,
                        Arrivals::FirstOfThread(thread) => thread == self.thread && self.stretch.halts == 0,
                        Arrivals::FromStretch(first) => self.stretch.number >= first,
                    }
            }
            Event::Access(watch) => self.wants.watches.contains(&watch),
            Event::Signal(_) => false,
            Event::TurnEnd => self.wants.turn_ends,
        }
    }

    fn is_wanted(&self, event: Event) -> bool {
        let number = self.stretch.number;
        self.is_selected(event)
            || self.cursors.iter().any(|it| it.next_event(number) == Some(event) || it.is_missed(number))
    }

    fn halt_at(&mut self, event: Event) {
        self.position.advance(self.stretch.number, event, 1);
        for cursor in &mut self.cursors {
            cursor.note(self.stretch.number, event);
        }
    }

    /// The wanted event that is due before the thread goes on. `pc` is `None` at another's breakpoint.
    fn take_event(&mut self, pc: Option<u64>) -> Option<Event> {
        if let Fault::Found(signal) = self.stretch.fault {
            self.stretch.fault = Fault::Shown(signal);
            return Some(Event::Signal(signal));
        }
        while let Some(watch) = self.stretch.accesses.pop_first() {
            if self.is_wanted(Event::Access(watch)) {
                return Some(Event::Access(watch));
            }
        }
        let is_new = self.stretch.is_between_instructions && self.stretch.arrived_at.is_none();
        let pc = pc.filter(|&it| is_new && self.is_wanted(Event::Arrival(it)))?;
        self.stretch.arrived_at = Some(pc);
        Some(Event::Arrival(pc))
    }

    /// Prepares the running process. Returns its breakpoints, or `None` if it must take a single step.
    fn arm(&mut self, process: i32, tracee: Tracee, pc: Option<u64>, how: Resumption) -> Option<Vec<u64>> {
        let number = self.stretch.number;
        let wanted_pc = pc.filter(|&it| self.is_wanted(Event::Arrival(it)));
        let traps = self.traps.entry(process).or_default();
        let of_cursors: SortedSet<_> =
            self.cursors.iter().flat_map(|it| it.watches(number)).copied().collect();
        let watches = self.wants.watches.iter().chain(of_cursors.difference(&self.wants.watches));
        traps.watch(tracee, watches.copied().take(WATCHES_MAX).collect());
        match (how, wanted_pc) {
            (Resumption::Step, _) => None,
            (Resumption::ToBoundary, _) => Some(Vec::new()),
            (_, Some(pc)) if self.stretch.arrived_at.is_some() => {
                machine::unsteppable_bytes(tracee, pc).map(|bytes| vec![pc + bytes])
            }
            (_, Some(pc)) => Some(vec![pc]),
            (_, None) => {
                self.stretch.arrived_at.take_if(|_| pc.is_some());
                let mut addresses = traps.select_code(tracee, &self.wants.breakpoints);
                for cursor in &self.cursors {
                    if let Some(Event::Arrival(address)) = cursor.next_event(number) {
                        addresses.push(address);
                    }
                }
                Some(addresses)
            }
        }
    }
}

impl Stepper {
    pub(in crate::linux) fn is_tapped(&self) -> bool {
        self.debugging.tap.is_some()
    }

    /// Like [`Self::run_to_stop`], but after a halt it keeps the pursuit and returns `None`.
    pub(in crate::linux) fn run_or_halt(
        &mut self,
        tracee: Tracee,
        how: Resumption,
        pursuit: &mut Pursuit,
    ) -> Result<Option<c_int>, TraceError> {
        if !self.runs_debuggee() {
            return self.run_to_stop(tracee, how).map(Some);
        }
        if let Fault::Shown(signal) = self.tap().stretch.fault {
            return Ok(Some(libc::W_STOPCODE(signal)));
        }
        if self.process().is_at_entry {
            self.tap_mut().stretch.is_between_instructions = false;
        }
        loop {
            let pc = tracee.registers().map(|mut it| *call::pc(&mut it));
            let tap = self.tap_mut();
            tap.stretch.arrived_at.take_if(|it| Some(*it) != pc);
            let pc = pc.filter(|&it| !traps::is_breakpoint(tracee, it));
            if let Some(event) = tap.take_event(pc) {
                tap.halt_at(event);
                pursuit.restore(tracee);
                tap.suspended = Some(Suspended::Turn(std::mem::take(pursuit)));
                return Ok(None);
            }
            if let Some(status) = self.run_with_traps(tracee, pc, how)? {
                return Ok(Some(status));
            }
        }
    }

    /// Whether the running thread's fault must wait. Its stop is then reported again after the halt.
    pub(in crate::linux) fn halts_at_fault(&mut self, signal: c_int) -> bool {
        let halts =
            self.runs_debuggee() && matches!(std::mem::take(&mut self.tap_mut().stretch.fault), Fault::None);
        if halts {
            self.tap_mut().stretch.fault = Fault::Found(signal);
        }
        halts
    }

    /// Whether the tap takes over killing the running thread's process, which it does after a halt.
    pub(in crate::linux) fn halts_before_death(
        &mut self,
        signal: c_int,
        registers: &user_regs_struct,
    ) -> bool {
        let halts = self.runs_debuggee();
        if halts {
            self.save_registers(self.current, registers);
            self.tap_mut().halt_at(Event::Signal(signal));
            self.tap_mut().suspended = Some(Suspended::Death(signal));
        }
        halts
    }

    /// Continues a step that has begun.
    pub(super) fn proceed(&mut self) -> Outcome {
        let began = real_now();
        self.watchdog.begin(&self.program.cancel, self.program.stall_limit, self.shared.mapping());
        match self.tap_mut().suspended.take() {
            Some(Suspended::Turn(pursuit)) => self.continue_turn(pursuit),
            Some(Suspended::Death(signal)) => self.kill_process(self.task().process, signal),
            None => {}
        }
        let outcome = loop {
            if self.tap().suspended.is_some() || self.halts_between_turns() {
                self.watchdog.idle();
                break Outcome::Halted;
            }
            if let Some(result) = self.continue_step() {
                break Outcome::Finished(Box::new(result));
            }
        };
        self.tap_mut().work += began.elapsed();
        outcome
    }

    pub(super) fn halts_between_turns(&mut self) -> bool {
        let number = self.enter_stretch();
        let tap = self.tap_mut();
        let has_halted = tap.position.stretch == number && tap.position.event() == Some(Event::TurnEnd);
        let halts = !has_halted && tap.is_wanted(Event::TurnEnd);
        if halts {
            tap.halt_at(Event::TurnEnd);
        }
        halts
    }

    pub(super) fn halt_between_steps(&mut self) {
        self.enter_stretch();
        self.tap_mut().halt_at(Event::TurnEnd);
    }

    pub(super) fn stretch_number(&self) -> u64 {
        self.shared.mapping().calls().wrapping_add(self.shared.turns.get())
    }

    pub(super) fn tap(&self) -> &Tap {
        self.debugging.tap.as_ref().expect("a program that GDB can show has a tap")
    }

    pub(super) fn tap_mut(&mut self) -> &mut Tap {
        self.debugging.tap.as_mut().expect("a program that GDB can show has a tap")
    }

    pub(super) fn add_tap(&mut self, tape: &Rc<Tape>) {
        self.debugging.tap = Some(Box::new(Tap { tape: Rc::clone(tape), ..Tap::default() }));
    }

    pub(super) fn remove_tap(&mut self) {
        for (id, mut traps) in self.debugging.tap.take().into_iter().flat_map(|tap| tap.traps) {
            if let Some(process) = self.processes.get(id) {
                traps.watch(process.tracee, Vec::new());
            }
        }
    }

    fn enter_stretch(&mut self) -> u64 {
        let number = self.stretch_number();
        if self.tap().stretch.number != number {
            self.tap_mut().stretch = Stretch { number, ..Stretch::default() };
        }
        number
    }

    /// Whether the running thread is one of the debuggee's. If so, the tap is brought up to date.
    fn runs_debuggee(&mut self) -> bool {
        if !self.is_tapped() {
            return false;
        }
        self.consider_running_program();
        let is_included = self.tap().debuggee.includes(self.process());
        if is_included {
            self.enter_stretch();
            self.tap_mut().thread = self.task().id;
        }
        is_included
    }

    fn continue_turn(&mut self, mut pursuit: Pursuit) {
        let tracee = self.task().tracee;
        // The cost of a halt must not count as the thread's work. The watchdog then never finds a loop that
        // halts in each round, so the number of halts takes its place.
        self.watchdog.watch(tracee, self.slice_of(self.task().spin));
        let stretch = &mut self.tap_mut().stretch;
        stretch.halts += 1;
        if stretch.halts > 4 * stretch.halts_at_probe + HALTS_BEFORE_PROBE
            && stretch.arrived_at.is_some()
            && matches!(stretch.fault, Fault::None)
            && !tracee.registers().is_some_and(is_in_guest)
        {
            stretch.halts_at_probe = stretch.halts;
            pursuit.suspect_loop();
        }
        if let Err(error) = self.follow(tracee, pursuit, true) {
            log::debug!("stepper: turn cut short after a halt: {error}");
        }
    }

    /// Runs the thread to its next stop. Returns the status, unless only the tap needs that stop.
    fn run_with_traps(
        &mut self,
        tracee: Tracee,
        pc: Option<u64>,
        how: Resumption,
    ) -> Result<Option<c_int>, TraceError> {
        let process = self.task().process;
        let memory = self.shared.slot(self.current).memory.get();
        let addresses = self.tap_mut().arm(process, tracee, pc, how);
        let steps = addresses.is_none();
        let inserted = Inserted::at(tracee, addresses.unwrap_or_default());
        let status = match self.run_to_stop(tracee, if steps { Resumption::Step } else { how }) {
            Ok(status) if status >> 16 != libc::PTRACE_EVENT_EXEC => status,
            result => {
                // After `vfork`, the breakpoints stay behind in the parent's memory.
                if let Some(owner) = self.processes.get(memory).filter(|_| memory != process) {
                    inserted.remove(owner.tracee);
                }
                self.tap_mut().traps.remove(&process);
                return result.map(Some);
            }
        };
        inserted.remove(tracee);
        let Tap { stretch, traps, .. } = self.tap_mut();
        stretch.is_between_instructions = status >> 16 == 0 && status >> 8 != BOUNDARY;
        if status >> 8 != libc::SIGTRAP {
            return Ok(Some(status));
        }
        stretch.accesses = traps[&process].take_hits(tracee);
        stretch.arrived_at.take_if(|_| steps && pc.is_some());
        let is_own =
            how != Resumption::Step && (steps || !stretch.accesses.is_empty() || inserted.rewind(tracee));
        Ok((!is_own).then_some(status))
    }
}

#[expect(clippy::disallowed_methods, reason = "it only decides when to take a snapshot")]
pub(super) fn real_now() -> Instant {
    Instant::now()
}

const HALTS_BEFORE_PROBE: u64 = 500;
