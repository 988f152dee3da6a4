//! Makes an interpreter trap before chosen bytecodes.
//!
//! Python and the JVM jump to each bytecode's handler through a table. Its entries are redirected to stubs,
//! which count down one of many counters and trap when it runs out. That counter is then *inert* until the
//! stepper sets it again, so a loop without system calls soon stops counting, and can be recognised as idle.

mod classes;

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::{SortedMap, SortedSet};

use self::classes::Classes;
use super::hotspot::{self, HotSpot};
use super::python::{self, Python};
use super::traced::Traced;
use super::watch::Watch;
use super::{Table, read_word, redirect};
use crate::Focus;
use crate::host::tracee::Tracee;
use crate::linux::races::visits::{Provocation, Trap, Visit};
use crate::shared::BASE;
use crate::shared::random::Random;

#[derive(Clone)]
pub(super) enum Interpreter {
    /// A hash of the last few opcodes selects the counter, because no register is known to have the position.
    Python(Rc<Python>),
    /// The bytecode's address selects the counter. All start at 0, so a method traps when it first runs.
    HotSpot(Rc<HotSpot>),
}

/// The code for an interpreter's stubs, and the tables that lead to them.
#[derive(Clone)]
pub(super) struct Stubs {
    interpreter: Interpreter,
    code: Vec<u8>,
    /// The opcode and the handler of each stub.
    handlers: Vec<(u8, u64)>,
    tables: Vec<Table>,
}

#[derive(Clone)]
pub(super) struct Counters {
    interpreter: Interpreter,
    /// The opcode and the handler of each stub.
    stubs: Rc<[(u8, u64)]>,
    /// Determines the first value of each counter.
    seed: u64,
    /// For the counters that have trapped, how many visits they will have counted at their next trap.
    visits: SortedMap<u64, u64>,
    /// The inert counters, with their next values.
    resting: VecDeque<(u64, u16)>,
    /// The latest counters that have run out in the program's own code, without those that were provoked.
    recent: VecDeque<u64>,
    /// The counters of the program's own code that have run out after only a few visits.
    rare: SortedSet<u64>,
    provoked: SortedSet<u64>,
    /// The JVM's methods that have run.
    methods: SortedSet<u64>,
    /// The counters of those that have places.
    with_places: Vec<Range<u64>>,
    are_traced: bool,
    classes: Classes,
    known: hotspot::Known,
    sources: python::Sources,
    focus: Option<Focus>,
    /// The counters that have trapped in the focus, and those of them that are inert, with their next values.
    focused: SortedSet<u64>,
    spent: SortedMap<u64, u16>,
}

impl Interpreter {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Python(_) => python::NAME,
            Self::HotSpot(_) => hotspot::NAME,
        }
    }

    /// Empty until they are complete.
    pub(super) fn tables(&self, tracee: Tracee) -> Vec<Table> {
        match self {
            Self::Python(python) => vec![python.table],
            Self::HotSpot(jvm) => jvm.tables(tracee).unwrap_or_default(),
        }
    }

    /// The stub for an opcode, if it needs one. No handler expects flags, or data below the stack pointer.
    fn stub(&self, opcode: u8, handler: u64) -> Option<Vec<u8>> {
        let number = |value: u64| (value as u32).to_le_bytes();
        #[rustfmt::skip]
        let select = match self {
            Self::Python(_) => [
                &[0x6b, 0x04, 0x25][..], &number(HISTORY), &[8],         // imul eax, [HISTORY], 8
                &[0x05], &number(Random::new(opcode.into()).number()),   // add eax, ...
                &[0x25], &number(PYTHON_COUNTERS - 1),                   // and eax, ...
                &[0x89, 0x04, 0x25], &number(HISTORY),                   // mov [HISTORY], eax
            ].concat(),
            Self::HotSpot(_) if hotspot::may_share_data(opcode) => [
                &[0x44, 0x89, 0xe8][..],                                 // mov eax, r13d
                &[0x25], &number(JAVA_COUNTERS - 1),                     // and eax, ...
            ].concat(),
            Self::HotSpot(_) => return None,
        };
        // The `nop` tells a trap from a single step that has jumped over it.
        #[rustfmt::skip]
        let code = [
            &[0x50][..], &select,                                        // push rax
            &[0x66, 0x83, 0xbc, 0x00], &number(COUNTERS), &[0xff],       // cmp word [2 * rax + COUNTERS], -1
            &[0x74, 13],                                                 // je done
            &[0x66, 0x83, 0xac, 0x00], &number(COUNTERS), &[1],          // sub word [2 * rax + COUNTERS], 1
            &[0x73, 2, 0xcc, 0x90],                                      // jnc done; int3; nop
            &[0x58, 0xff, 0x25, 0, 0, 0, 0], &handler.to_le_bytes(),     // done: pop rax; jmp handler
        ].concat();
        Some(code)
    }
}

impl Stubs {
    /// `None` if there are too many.
    pub(super) fn new(interpreter: Interpreter, mut tables: Vec<Table>) -> Option<Self> {
        let (mut code, mut handlers) = (Vec::new(), Vec::new());
        for (opcode, entry) in tables.iter_mut().flat_map(|(_, entries)| (0..=u8::MAX).zip(entries)) {
            let Some(stub) = interpreter.stub(opcode, *entry) else { continue };
            handlers.push((opcode, *entry));
            // All stubs end at a multiple of their size, so their traps are at the same offset.
            code.resize(handlers.len() * STUB_BYTES as usize - stub.len(), 0);
            *entry = STUBS + code.len() as u64;
            code.extend(stub);
        }
        (code.len() as u64 <= HISTORY - STUBS).then_some(Self { interpreter, code, handlers, tables })
    }

    pub(super) fn name(&self) -> &'static str {
        self.interpreter.name()
    }

    /// The addresses of the stubs and their counters.
    pub(super) fn memory(&self) -> Range<u64> {
        let is_python = matches!(self.interpreter, Interpreter::Python(_));
        STUBS..COUNTERS + 2 * if is_python { PYTHON_COUNTERS } else { JAVA_COUNTERS }
    }

    /// Call this when the process has the memory.
    pub(super) fn install(self, tracee: Tracee, seed: u64, focus: Option<Focus>) -> Option<Counters> {
        let Self { interpreter, code, handlers, tables } = self;
        let is_python = matches!(interpreter, Interpreter::Python(_));
        let counters = Counters {
            interpreter,
            stubs: handlers.into(),
            seed,
            visits: SortedMap::new(),
            resting: VecDeque::new(),
            recent: VecDeque::new(),
            rare: SortedSet::new(),
            provoked: SortedSet::new(),
            methods: SortedSet::new(),
            with_places: Vec::new(),
            are_traced: false,
            classes: Classes::default(),
            known: hotspot::Known::default(),
            sources: python::Sources::default(),
            focus,
            focused: SortedSet::new(),
            spent: SortedMap::new(),
        };
        tracee.write(STUBS, &code).ok()?;
        if is_python {
            let values = (0..PYTHON_COUNTERS).flat_map(|index| counters.first_value(index).to_le_bytes());
            tracee.write(COUNTERS, &values.collect::<Vec<_>>()).ok()?;
        }
        for (address, entries) in tables {
            let is_written = redirect(tracee, (address, entries)).is_some();
            log::debug!("stepper: dispatch table redirected address={address:#x} written={is_written}");
        }
        Some(counters)
    }
}

impl Counters {
    /// Returns how many counters were set.
    pub(super) fn arm(&mut self, tracee: Tracee, count_max: u64) -> u64 {
        let count = self.resting.len().min(count_max as usize);
        for (index, value) in self.resting.drain(..count) {
            let _ = tracee.write(COUNTERS + 2 * index, &value.to_le_bytes());
        }
        count as u64
    }

    pub(super) fn arm_focus(&mut self, tracee: Tracee) {
        for (index, value) in std::mem::take(&mut self.spent) {
            let _ = tracee.write(COUNTERS + 2 * index, &value.to_le_bytes());
        }
    }

    pub(super) fn set_traced(&mut self, tracee: Tracee, are_traced: bool) {
        self.are_traced = are_traced;
        let all = matches!(self.interpreter, Interpreter::Python(_)).then_some(0..PYTHON_COUNTERS);
        for indexes in all.iter().chain(&self.with_places) {
            let value = if are_traced { 0 } else { INERT };
            let bytes = value.to_le_bytes().repeat((indexes.end - indexes.start) as usize);
            let _ = tracee.write(COUNTERS + 2 * indexes.start, &bytes);
        }
    }

    /// Makes some counters trap at one of their next visits.
    pub(super) fn provoke(&mut self, tracee: Tracee, provocation: Provocation, random: &Random) {
        // Several lines of Python share a counter, and the first on a request's path must not get all traps.
        let skips = matches!(self.interpreter, Interpreter::Python(_)) && provocation != Provocation::Ambush;
        for _ in 0..(self.recent.len() as u64).div_ceil(4).min(provocation.share_of(PROVOKED_COUNTERS)) {
            let index = self.recent[random.below(self.recent.len() as u64) as usize];
            self.hasten(tracee, index, if skips { random.below(SHARING_LINES) as u16 } else { 0 });
        }
        if matches!(provocation, Provocation::Collision | Provocation::ArrangedCollision) {
            // The handler of a rare message has hardly any recent counter.
            let waiting: Vec<_> =
                self.rare.iter().copied().filter(|it| !self.provoked.contains(it)).collect();
            for &index in &waiting {
                if random.below(waiting.len() as u64) < RARE_COUNTERS {
                    self.hasten(tracee, index, 0);
                }
            }
        }
    }

    /// Makes a counter skip at most so many visits, unless it is inert.
    fn hasten(&mut self, tracee: Tracee, index: u64, skipped: u16) {
        let address = COUNTERS + 2 * index;
        let left = tracee.read_u32(address).map_or(INERT, |both| both as u16);
        let value = left.min(skipped);
        if left != INERT && tracee.write(address, &value.to_le_bytes()).is_ok() {
            let saved = u64::from(left - value);
            self.visits.entry(index).and_modify(|visits| *visits = visits.saturating_sub(saved));
            self.provoked.insert(index);
        }
    }

    pub(super) fn visit(
        &mut self,
        tracee: Tracee,
        watch: &mut Watch,
        trail: Option<&mut Traced>,
        registers: &mut user_regs_struct,
        random: &Random,
    ) -> Trap {
        let offset = registers.rip.wrapping_sub(STUBS);
        let stub =
            self.stubs.get((offset / STUB_BYTES) as usize).filter(|_| offset % STUB_BYTES == AFTER_TRAP);
        let Some((&(opcode, handler), saved)) =
            stub.and_then(|it| Some((it, read_word(tracee, registers.rsp, 0)?)))
        else {
            return Trap::Other;
        };
        let index = registers.rax % JAVA_COUNTERS;
        watch.note_visitor(registers.fs_base);
        registers.rax = saved;
        registers.rsp += 8;
        registers.rip = handler;
        let visit = match self.interpreter.clone() {
            Interpreter::Python(python) => python.locate(tracee, &mut self.sources, registers, opcode),
            Interpreter::HotSpot(jvm) => match self.locate_in_java(&jvm, tracee, watch, registers) {
                Some((place, is_own)) => {
                    let is_new_lock = opcode == hotspot::MONITOR_ENTER && self.visits.get(&index) == Some(&0);
                    let is_incidental = watch.contains(registers.r13) && !is_new_lock;
                    Visit { place, address: registers.r13, is_own, is_incidental, ..Visit::default() }
                }
                None => return Trap::Passed,
            },
        };
        if let Some(trail) = trail {
            let is_by_address =
                !trail.keeps_counter(index, &visit.place) && visit.is_own && visit.address > 0;
            if trail.repeats(if is_by_address { visit.address } else { index }, visit.is_own) {
                let _ = tracee.write(COUNTERS + 2 * index, &[0, 0]);
            }
            return Trap::Place(visit);
        }
        if matches!(self.interpreter, Interpreter::HotSpot(_))
            && let Some(watched) = watch.count_visit(registers.r13)
        {
            self.visits.entry(index).and_modify(|visits| *visits += 1);
            let _ = tracee.write(COUNTERS + 2 * index, &[0, 0]);
            return Trap::Place(Visit { watched: Some(watched), ..visit });
        }
        let visits = self.visits.get(&index).copied().unwrap_or_else(|| self.first_value(index).into());
        let value = countdown(visits, self.stride() * if visit.is_own { 1 } else { LIBRARY_FACTOR }, random);
        if self.focused.len() < ENTRIES_MAX && self.focus.is_some_and(|it| it.covers(&visit.place)) {
            self.focused.insert(index);
        }
        if self.focused.contains(&index) {
            // Other lines may share the counter, so it must not always trap at its first visit.
            self.spent.insert(index, random.below(2) as u16);
        } else if self.visits.len().max(self.resting.len()) < ENTRIES_MAX {
            self.visits.insert(index, visits + u64::from(value) + 1);
            self.resting.push_back((index, value));
        }
        if visit.is_own && visits < RARE_VISITS && self.rare.len() < ENTRIES_MAX {
            self.rare.insert(index);
        } else {
            self.rare.remove(&index);
        }
        if !self.provoked.remove(&index) && visit.is_own {
            self.recent.push_front(index);
            self.recent.truncate(RECENT_COUNTERS);
        }
        Trap::Place(Visit { familiarity: visits.isqrt() / 2, ..visit })
    }

    /// Sets the counters of a method that runs for the first time.
    fn locate_in_java(
        &mut self,
        jvm: &HotSpot,
        tracee: Tracee,
        watch: &mut Watch,
        registers: &user_regs_struct,
    ) -> Option<(String, bool)> {
        let method = jvm.running_method(tracee, &mut self.known, registers)?;
        let has_places = method.has_places();
        if self.methods.len() < ENTRIES_MAX && self.methods.insert(method.code.start) {
            if method.is_own() {
                self.classes.guard(jvm, tracee, &method);
            } else if !has_places && self.classes.silence(jvm, tracee, &method) {
                return None;
            }
            let first = method.code.start % JAVA_COUNTERS;
            let indexes = first..JAVA_COUNTERS.min(first + (method.code.end - method.code.start));
            self.with_places.extend(has_places.then(|| indexes.clone()));
            if method.is_own() {
                watch.note_discovery();
            }
            let bytecodes =
                method.is_own().then(|| tracee.read(method.code.start, indexes.clone().count()).ok());
            let bytecodes = bytecodes.flatten().unwrap_or_default();
            let values = indexes.enumerate().map(|(at, index)| {
                // An operand that looks like such a bytecode is offered in vain.
                let is_place = bytecodes.get(at).is_some_and(|&it| hotspot::may_share_data(it));
                let is_watched = is_place && watch.offer(method.code.start + at as u64, JAVA_WEIGHT);
                // Many races end in taking a lock again, so a lock traps even if it is reached only once.
                if bytecodes.get(at) == Some(&hotspot::MONITOR_ENTER) {
                    self.visits.insert(index, 0);
                    0
                } else if is_watched {
                    0
                } else if has_places {
                    self.first_value(index)
                } else {
                    INERT
                }
            });
            let _ =
                tracee.write(COUNTERS + 2 * first, &values.flat_map(u16::to_le_bytes).collect::<Vec<_>>());
            return None;
        }
        has_places.then(|| jvm.locate(tracee, &mut self.known, registers, &method))
    }

    fn first_value(&self, index: u64) -> u16 {
        let random = Random::new(self.seed ^ index);
        if self.focus.is_some() || self.are_traced {
            // Only a trap shows which line a counter belongs to.
            0
        } else if random.one_in(self.stride() / 2 + 1) {
            // Much of the code for rare events runs only a few times.
            random.below(3) as u16
        } else {
            countdown(0, self.stride(), &random)
        }
    }

    fn stride(&self) -> u64 {
        match self.interpreter {
            Interpreter::Python(_) => PYTHON_STRIDE,
            // A large application gets about as many traps as a small one.
            Interpreter::HotSpot(_) => JAVA_STRIDE * (1 + (self.with_places.len() as u64 / 300).pow(2)),
        }
    }
}

/// How many visits to skip. The square root of their total advances by up to `stride`, so the chance of a
/// trap falls with that root.
fn countdown(visits: u64, stride: u64, random: &Random) -> u16 {
    // In 256ths.
    let root = ((visits + 4) << 16).isqrt() + random.below(stride << 8);
    (root.saturating_mul(root) >> 16).saturating_sub(visits + 4).min(u64::from(INERT - 1)) as u16
}

const STUBS: u64 = HISTORY - (1 << 18);
const HISTORY: u64 = COUNTERS - 4096;
const COUNTERS: u64 = BASE - 2 * JAVA_COUNTERS;
const STUB_BYTES: u64 = 80;
const AFTER_TRAP: u64 = STUB_BYTES - 16;
const INERT: u16 = u16::MAX;
const PYTHON_COUNTERS: u64 = 1 << 14;
/// So many that methods rarely share any. Only their pages take memory.
const JAVA_COUNTERS: u64 = 1 << 24;
const PYTHON_STRIDE: u64 = 16;
const JAVA_STRIDE: u64 = 4;
const JAVA_WEIGHT: u8 = 3;
const LIBRARY_FACTOR: u64 = 8;
const ENTRIES_MAX: usize = 1 << 18;
const RECENT_COUNTERS: usize = 256;
const PROVOKED_COUNTERS: u64 = 16;
/// A collision provokes about so many of the counters with fewer visits.
const RARE_COUNTERS: u64 = 48;
const RARE_VISITS: u64 = 48;
const SHARING_LINES: u64 = 3;
