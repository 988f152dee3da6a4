//! The breakpoints in one compiled file, which learn where the program runs.
//!
//! At first every place has one. The first trap in a function *discovers* it: its breakpoints disappear,
//! except for those of the [`Watch`], and its code joins the [`Zones`]. Code that never runs thus gets no
//! share of the holds, and a function that was already running is found like any other.
//!
//! A discovery costs a stop. So after the first ones, it takes in more and more of the neighbouring code.
//! That begins much later in the functions of the program's author than in libraries.

use std::ops::Range;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::{SortedMap, SortedSet};

use super::executable::Mapped;
use super::instructions::{Callee, Place};
use super::late_sites::LateSites;
use super::text::{Change, Site};
use super::traced::Traced;
use super::watch::Watch;
use super::zones::{Moment, Zones};
use crate::Focus;
use crate::host::tracee::Tracee;
use crate::linux::kernel::arch;
use crate::linux::races::visits::{Provocation, Tracing, Trap, Visit};
use crate::shared::random::Random;

#[derive(Clone)]
pub(super) struct Breakpoints {
    pub(super) code: Mapped,
    /// The functions that have had breakpoints from the start.
    learned: Range<usize>,
    /// For each function, whether it has yet to be discovered.
    unseen: Vec<bool>,
    authored_discoveries: u64,
    other_discoveries: u64,
    zones: Zones,
    /// The places of a [`Focus`] by their addresses, and those of them that need a breakpoint. They have one
    /// beside that of their zone.
    focused: Rc<[Place]>,
    spent: SortedSet<usize>,
    /// Set while a line is late.
    late: Option<Rc<LateSites>>,
}

impl Breakpoints {
    /// Of a very large file, each run learns about another part. A few zones stand for the rest.
    pub(super) fn new(moment: Moment<'_>, focus: Option<Focus>) -> Self {
        let (code, file) = (moment.code.clone(), &moment.code.file);
        let bytes = if file.is_inspected() { 0 } else { file.bytes().min(LEARNED_BYTES_MAX) };
        let start = moment.random.below(file.bytes() + bytes).saturating_sub(bytes).min(file.bytes() - bytes);
        let learned = file.functions_within(start..start + bytes);
        let mut zones = Zones::default();
        for others in [0..learned.start, learned.end..file.function_count()] {
            zones.add(moment, file.offsets_of(others), OTHER_ZONES);
        }
        let sites: Vec<_> = file.places_of(learned.clone()).map(|it| code.site(it)).collect();
        Change::Arm.make_all(moment.tracee, &sites);
        let unseen = (0..file.function_count()).map(|it| learned.contains(&it)).collect();
        let focused = focus.map_or_default(|it| file.places_in(it));
        let spent = (0..focused.len()).collect();
        let (authored_discoveries, other_discoveries) = (0, 0);
        Self {
            code,
            learned,
            unseen,
            authored_discoveries,
            other_discoveries,
            zones,
            focused,
            spent,
            late: None,
        }
    }

    pub(super) fn arm_focus(&mut self, tracee: Tracee, random: &Random) {
        let count = self.spent.len() as u64;
        self.spent.retain(|&index| {
            let site = self.code.site(self.focused[index]);
            random.below(count) >= FOCUSED_PER_TICK || !Change::Arm.make(tracee, site)
        });
    }

    /// Returns how many breakpoints have moved.
    pub(super) fn arm(&mut self, stop: Stop<'_>, watch: &Watch, count_max: u64) -> u64 {
        self.zones.arm(stop.moment(&self.code, watch), count_max)
    }

    pub(super) fn provoke(&mut self, stop: Stop<'_>, watch: &Watch, provocation: Provocation) {
        self.zones.provoke(stop.moment(&self.code, watch), provocation);
    }

    pub(super) fn set_traced(&mut self, tracee: Tracee, visits: Option<&mut Traced>) {
        let code = &self.code;
        let learned =
            || code.file.places_of(self.learned.clone()).map(|it| code.site(it)).collect::<Vec<_>>();
        let sites =
            |places: &SortedMap<u64, Place>| places.values().map(|&it| code.site(it)).collect::<Vec<_>>();
        let earlier = self.late.take();
        if let Some(late) = &earlier {
            Change::Disarm.make_all(tracee, &sites(&late.with_locks));
        }
        match visits.map(|it| (it.tracing, &mut it.kept)) {
            None => Change::Disarm.make_all(tracee, &learned()),
            Some((Tracing::All { .. }, _)) => Change::Arm.make_all(tracee, &learned()),
            Some((Tracing::Line { focus, has_locks }, kept)) => {
                let late = self.late.insert(earlier.unwrap_or_else(|| {
                    Change::Disarm.make_all(tracee, &learned());
                    Rc::new(LateSites::new(&code.file, focus))
                }));
                kept.extend(sites(&late.of_line).iter().map(|it| it.0));
                Change::Arm
                    .make_all(tracee, &sites(if has_locks { &late.with_locks } else { &late.of_line }));
            }
        }
    }

    pub(super) fn visit_traced(
        &self,
        tracee: Tracee,
        visits: &mut Traced,
        registers: &mut user_regs_struct,
    ) -> Trap {
        let Some((place, _)) = self.take_trap(tracee, registers) else { return Trap::Other };
        visits.lift(tracee, self.code.site(place));
        if self.late.as_ref().is_some_and(|it| !place.acquires() && !it.heads.contains_key(&place.address)) {
            return Trap::Passed;
        }
        let Some(text) = self.describe(tracee, place.address, registers.rbp) else { return Trap::Passed };
        let file = &self.code.file;
        Trap::Place(Visit {
            place: text,
            address: registers.rip,
            is_own: true,
            is_in_package: !file.is_users(place.address),
            synchronisation: place.synchronisation,
            update: place.is_divisible.then(|| load_operand(tracee, registers)).flatten(),
            goroutine: file.go().map(|_| registers.r14),
            lock: place.acquires().then(|| self.target(tracee, place, registers)).flatten(),
            ..Visit::default()
        })
    }

    /// The memory that the instruction of a trap uses, or the first argument of its call.
    fn target(&self, tracee: Tracee, place: Place, registers: &user_regs_struct) -> Option<u64> {
        match place.callee {
            Some(_) if self.code.file.go().is_some() => Some(registers.rax),
            Some(_) => Some(registers.rdi),
            None => Some(arch::operand(&tracee.read(registers.rip, 16).ok()?, registers)?.address),
        }
    }

    pub(super) fn visit(
        &mut self,
        stop: Stop<'_>,
        watch: &mut Watch,
        registers: &mut user_regs_struct,
    ) -> Trap {
        let Stop { tracee, random, .. } = stop;
        let Some((place, offset)) = self.take_trap(tracee, registers) else { return Trap::Other };
        let address = registers.rip;
        watch.renew(tracee);
        watch.note_visitor(registers.fs_base);
        let function = self.code.file.function_with(offset);
        let is_new = self.unseen[function];
        if is_new {
            self.discover(stop, watch, function, place);
        }
        let is_incidental = watch.contains(address);
        let mut visit = Visit { watched: watch.count_visit(address), is_incidental, ..Visit::default() };
        if visit.watched.is_some() {
            watch.note_lifted(self.code.site(place));
            visit.target = self.target(tracee, place, registers);
        } else if is_new {
            // The place traps again if its zone has chosen it.
            return Trap::Passed;
        } else {
            self.spent.extend(self.focused.binary_search_by_key(&place.address, |it| it.address));
            visit.familiarity = self.zones.note_hit(stop.moment(&self.code, watch), place, offset);
        }
        let Some(text) = self.describe(tracee, place.address, registers.rbp) else { return Trap::Passed };
        let update = place.is_divisible.then(|| load_operand(tracee, registers)).flatten();
        // A container's many instructions stand for one line of the program.
        let is_own = !self.code.file.is_container(place.address) || random.one_in(3);
        Trap::Place(Visit { place: text, address, is_own, update, ..visit })
    }

    /// If the thread has trapped at a place, removes its breakpoint, and returns it with its offset.
    fn take_trap(&self, tracee: Tracee, registers: &mut user_regs_struct) -> Option<(Place, u64)> {
        let address = registers.rip.wrapping_sub(1);
        // Only the memory is asked, because another process that shares it may have set the breakpoint.
        let found =
            self.code.place_at(address).filter(|&(it, _)| Change::Disarm.make(tracee, self.code.site(it)))?;
        registers.rip = address;
        Some(found)
    }

    /// `reached` is the place of the trap, which has no breakpoint now.
    fn discover(&mut self, stop: Stop<'_>, watch: &mut Watch, function: usize, reached: Place) {
        let file = &self.code.file;
        let is_authored = file.is_authored(function);
        if is_authored {
            watch.note_discovery();
        }
        let (count, exact) = if is_authored {
            (&mut self.authored_discoveries, EXACT_AUTHORED_DISCOVERIES)
        } else {
            (&mut self.other_discoveries, EXACT_OTHER_DISCOVERIES)
        };
        *count += 1;
        let radius = count.saturating_sub(exact) * RADIUS_STEP_BYTES;
        let functions = self.unseen_around(function, radius);
        self.unseen[functions.clone()].fill(false);
        let mut unwatched: Vec<Site> = Vec::new();
        for place in file.places_of(functions.clone()) {
            let site = self.code.site(place);
            // A call of a library counts as one step.
            let is_offered = is_authored && (place.callee != Some(Callee::Own) || watch.is_by_place());
            if !(is_offered && watch.offer(site.0, place.weight)) && place.address != reached.address {
                unwatched.push(site);
            }
            self.spent.extend(self.focused.binary_search_by_key(&place.address, |it| it.address));
        }
        Change::Disarm.make_all(stop.tracee, &unwatched);
        let count_max =
            if functions.len() == 1 && is_authored { ZONES_PER_FUNCTION } else { ZONES_PER_NEIGHBOURHOOD };
        self.zones.add(stop.moment(&self.code, watch), file.offsets_of(functions), count_max);
        // The run must meet the focus even if it gets there only once.
        self.arm_focus(stop.tracee, stop.random);
    }

    /// The unseen functions in a row within so many bytes of one. They are the author's only if it is.
    fn unseen_around(&self, function: usize, radius: u64) -> Range<usize> {
        let own = self.code.file.offsets_of(function..function + 1);
        let near = self.code.file.functions_within(own.start.saturating_sub(radius)..own.end + radius);
        let is_authored = |index| self.code.file.is_authored(index);
        let joins = |&index: &usize| self.unseen[index] && is_authored(index) == is_authored(function);
        let before = (near.start..function).rev().take_while(joins).count();
        let after = (function..near.end).take_while(joins).count();
        function - before..function + after
    }

    /// `None` in a container that a library has called.
    fn describe(&self, tracee: Tracee, address: u64, mut frame: u64) -> Option<String> {
        let Mapped { file, bias } = &self.code;
        if !file.is_container(address) {
            return Some(file.describe(address));
        }
        for _ in 0..CALLERS_MAX {
            let [outer, after_call] = tracee.read_words(frame).ok()?;
            let call = after_call.wrapping_sub(*bias).wrapping_sub(1);
            if file.contains(call) && !file.is_container(call) {
                return Some(format!("{}, inside {}", file.describe(call), file.describe(address)));
            }
            frame = outer;
        }
        None
    }
}

/// A process none of whose threads is running.
#[derive(Clone, Copy)]
pub(super) struct Stop<'a> {
    pub(super) tracee: Tracee,
    /// How often its places have been armed.
    pub(super) tick: u64,
    pub(super) random: &'a Random,
}

impl<'a> Stop<'a> {
    pub(super) fn moment(self, code: &'a Mapped, watch: &'a Watch) -> Moment<'a> {
        Moment { tracee: self.tracee, code, watch, tick: self.tick, random: self.random }
    }
}

/// The address and the value of the next instruction's operand.
fn load_operand(tracee: Tracee, registers: &user_regs_struct) -> Option<(u64, Vec<u8>)> {
    let operand = arch::operand(&tracee.read(registers.rip, 16).ok()?, registers)?;
    Some((operand.address, tracee.read(operand.address, operand.bytes).ok()?))
}

/// Each start of the program copies so much code.
const LEARNED_BYTES_MAX: u64 = 4 << 20;
const OTHER_ZONES: u64 = 64;
const EXACT_AUTHORED_DISCOVERIES: u64 = 200;
const EXACT_OTHER_DISCOVERIES: u64 = 8;
const RADIUS_STEP_BYTES: u64 = 256;
const ZONES_PER_FUNCTION: u64 = 16;
const ZONES_PER_NEIGHBOURHOOD: u64 = 2;
const CALLERS_MAX: usize = 2;
const FOCUSED_PER_TICK: u64 = 16;
