//! Halts a step at the events that GDB or a replay wants, and continues it later.
//!
//! The tap sits below [`tracing`](crate::linux::scheduler::tracing), which sees only the stops that it would
//! see anyway.
//!
//! **Invariant.** The events of a run are the same whichever of them are wanted, and whether a breakpoint or
//! a single step finds them. For that reason, a thread arrives at an instruction only once the stepper has
//! removed its own breakpoint from it.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use libc::c_int;
use ovid_sorted::{SortedMap, SortedSet};

use super::answers::Tape;
use super::debuggee::Debuggee;
use super::file_uses::Effect;
use super::machine;
use super::position::{Cursor, Event, Position, Watch};
use super::traps::{self, Inserted, Traps, WATCHES_MAX};
use crate::host::call;
use crate::host::injection::BOUNDARY;
use crate::host::tracee::{Resumption, Tracee};
use crate::linux::kernel::processes::Processes;
use crate::linux::scheduler::spinning::Pursuit;
use crate::linux::scheduler::switching::is_in_guest;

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
    pub(super) effect: RefCell<Option<Effect>>,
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

/// The breakpoints with which a thread runs to its next stop.
pub(super) struct Armed {
    pub(super) inserted: Inserted,
    /// Whether it takes a single step instead.
    pub(super) steps: bool,
    process: i32,
    pc: Option<u64>,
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

pub(super) enum Suspended {
    Turn(Pursuit),
    /// The running thread's process dies of this signal next.
    Death(c_int),
}

impl Tap {
    pub(super) fn new(tape: &Rc<Tape>) -> Self {
        Self { tape: Rc::clone(tape), ..Self::default() }
    }

    /// Clears the debug registers of the processes.
    pub(super) fn remove(self, processes: &Processes) {
        for (id, mut traps) in self.traps {
            if let Some(process) = processes.get(id) {
                traps.watch(process.tracee, Vec::new());
            }
        }
    }

    pub(super) fn note_effect(&self, effect: Effect) {
        let mut noted = self.effect.borrow_mut();
        if !noted.as_ref().is_some_and(Effect::is_lasting) {
            *noted = Some(effect);
        }
    }

    pub(super) fn enter_stretch(&mut self, number: u64) {
        if self.stretch.number != number {
            self.stretch = Stretch { number, ..Stretch::default() };
        }
    }

    /// Notes that the running thread is at the entry of a call.
    pub(super) fn enter_call(&mut self) {
        self.stretch.is_between_instructions = false;
    }

    /// The signal of a fault that GDB has seen, and that the program has yet to get.
    pub(super) fn shown_fault(&self) -> Option<c_int> {
        if let Fault::Shown(signal) = self.stretch.fault { Some(signal) } else { None }
    }

    /// Halts if an event is due, and keeps the pursuit. Otherwise returns the address of the next
    /// instruction, unless another's breakpoint is there.
    pub(super) fn halt_if_due(
        &mut self,
        tracee: Tracee,
        pursuit: &mut Pursuit,
    ) -> ControlFlow<(), Option<u64>> {
        let pc = tracee.registers().map(|mut it| *call::pc(&mut it));
        self.stretch.arrived_at.take_if(|it| Some(*it) != pc);
        let pc = pc.filter(|&it| !traps::is_breakpoint(tracee, it));
        let Some(event) = self.take_event(pc) else { return ControlFlow::Continue(pc) };
        self.halt_at(event);
        pursuit.restore(tracee);
        self.suspended = Some(Suspended::Turn(std::mem::take(pursuit)));
        ControlFlow::Break(())
    }

    pub(super) fn halts_at_fault(&mut self, signal: c_int) -> bool {
        let halts = matches!(std::mem::take(&mut self.stretch.fault), Fault::None);
        if halts {
            self.stretch.fault = Fault::Found(signal);
        }
        halts
    }

    pub(super) fn halt_before_death(&mut self, signal: c_int) {
        self.halt_at(Event::Signal(signal));
        self.suspended = Some(Suspended::Death(signal));
    }

    pub(super) fn halts_between_turns(&mut self, stretch: u64) -> bool {
        self.enter_stretch(stretch);
        let has_halted = self.position.stretch == stretch && self.position.event() == Some(Event::TurnEnd);
        let halts = !has_halted && self.is_wanted(Event::TurnEnd);
        if halts {
            self.halt_at(Event::TurnEnd);
        }
        halts
    }

    pub(super) fn halt_between_steps(&mut self, stretch: u64) {
        self.enter_stretch(stretch);
        self.halt_at(Event::TurnEnd);
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.suspended.is_some()
    }

    /// What the latest halt has interrupted, which must now continue.
    pub(super) fn resume(&mut self) -> Option<Suspended> {
        self.suspended.take()
    }

    /// The cost of a halt does not count as the thread's work. The watchdog then never finds a loop that
    /// halts in each round, so the number of halts takes its place.
    pub(super) fn count_halt(&mut self, tracee: Tracee, pursuit: &mut Pursuit) {
        let stretch = &mut self.stretch;
        stretch.halts += 1;
        if stretch.halts > 4 * stretch.halts_at_probe + HALTS_BEFORE_PROBE
            && stretch.arrived_at.is_some()
            && matches!(stretch.fault, Fault::None)
            && !tracee.registers().is_some_and(is_in_guest)
        {
            stretch.halts_at_probe = stretch.halts;
            pursuit.suspect_loop();
        }
    }

    pub(super) fn insert_traps(
        &mut self,
        process: i32,
        tracee: Tracee,
        pc: Option<u64>,
        how: Resumption,
    ) -> Armed {
        let addresses = self.arm(process, tracee, pc, how);
        let steps = addresses.is_none();
        Armed { inserted: Inserted::at(tracee, addresses.unwrap_or_default()), steps, process, pc }
    }

    /// Call this at the next stop. Returns whether only the tap needs it.
    pub(super) fn remove_traps(
        &mut self,
        armed: Armed,
        tracee: Tracee,
        how: Resumption,
        status: c_int,
    ) -> bool {
        let Armed { inserted, steps, process, pc } = armed;
        inserted.remove(tracee);
        let stretch = &mut self.stretch;
        stretch.is_between_instructions = status >> 16 == 0 && status >> 8 != BOUNDARY;
        if status >> 8 != libc::SIGTRAP {
            return false;
        }
        stretch.accesses = self.traps[&process].take_hits(tracee);
        stretch.arrived_at.take_if(|_| steps && pc.is_some());
        how != Resumption::Step && (steps || !stretch.accesses.is_empty() || inserted.rewind(tracee))
    }

    /// Call this instead if the process has died or executed a program.
    pub(super) fn forget_traps(&mut self, process: i32) {
        self.traps.remove(&process);
    }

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

const HALTS_BEFORE_PROBE: u64 = 500;
