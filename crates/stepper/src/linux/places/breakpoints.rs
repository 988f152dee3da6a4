//! Breakpoints that wander through a compiled program.
//!
//! The code is divided into *zones*, each with at most one breakpoint. One that is reached disappears, and
//! its zone rests. One that is not reached moves on, ever more rarely. So nothing has to be learned in
//! advance, a trap costs one stop, and a path that runs for the first time finds breakpoints waiting.

use std::ops::Range;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::SortedSet;

use super::executable::Executable;
use super::instructions::Place;
use crate::Focus;
use crate::host::tracee::Tracee;
use crate::linux::arch;
use crate::linux::visits::{Trap, Visit};
use crate::shared::random::Random;

#[derive(Clone)]
pub(super) struct Breakpoints {
    code: Rc<Executable>,
    bias: u64,
    zone_bytes: u64,
    zones: Vec<Zone>,
    /// The tick at which each zone gets a new breakpoint, and its index.
    agenda: SortedSet<(u64, usize)>,
    /// The places of a [`Focus`] by their addresses, and those of them that need a breakpoint. They have one
    /// beside that of their zone.
    focused: Rc<[Place]>,
    spent: SortedSet<usize>,
}

#[derive(Clone, Default)]
struct Zone {
    armed: Option<Place>,
    due: u64,
    hits: u64,
    /// How many breakpoints in a row were not reached.
    misses: u64,
    /// The offset of the latest hit. Much of a zone may never run, but the code near this does.
    live: u64,
}

impl Breakpoints {
    pub(super) fn new(code: Rc<Executable>, bias: u64) -> Option<Self> {
        let zone_bytes = ZONE_BYTES_MIN.max(code.bytes().div_ceil(ZONES_MAX));
        let count = code.bytes().div_ceil(zone_bytes) as usize;
        let agenda = (0..count).map(|index| (0, index)).collect();
        let (zones, focused, spent) = (vec![Zone::default(); count], Rc::default(), SortedSet::new());
        (count > 0).then_some(Self { code, bias, zone_bytes, zones, agenda, focused, spent })
    }

    pub(super) fn set_focus(&mut self, focus: Focus) {
        self.focused = self.code.places_in(focus);
        self.spent = (0..self.focused.len()).collect();
    }

    pub(super) fn arm_focus(&mut self, tracee: Tracee, random: &Random) {
        let mut spent = std::mem::take(&mut self.spent);
        let count = spent.len() as u64;
        spent.retain(|&index| {
            let place = self.focused[index];
            random.below(count) >= FOCUSED_PER_TICK || !self.replace(tracee, place, place.first_byte, INT3)
        });
        self.spent = spent;
    }

    /// Returns how many breakpoints have moved.
    pub(super) fn arm(&mut self, tracee: Tracee, tick: u64, count_max: u64, random: &Random) -> u64 {
        for count in 0..count_max {
            let Some(&(_, index)) = self.agenda.first().filter(|(due, _)| *due <= tick) else { return count };
            self.move_on(tracee, index, tick, random);
        }
        count_max
    }

    /// Moves the breakpoints of some zones that have been hit, even if they rest.
    pub(super) fn provoke(&mut self, tracee: Tracee, tick: u64, random: &Random) {
        let live: Vec<_> = (0..self.zones.len()).filter(|&index| self.zones[index].hits > 0).collect();
        for &index in &live {
            if random.below(live.len() as u64) < PROVOKED_ZONES {
                self.zones[index].misses /= 2;
                self.move_on(tracee, index, tick + LIVE_LIFETIME_TICKS, random);
            }
        }
    }

    pub(super) fn visit(
        &mut self,
        tracee: Tracee,
        registers: &mut user_regs_struct,
        tick: u64,
        random: &Random,
    ) -> Trap {
        // The zone is not asked, because another process that shares the memory may have set the breakpoint.
        let found = self.code.place_at(registers.rip.wrapping_sub(1).wrapping_sub(self.bias));
        let Some((place, offset)) = found.filter(|&(it, _)| self.replace(tracee, it, INT3, it.first_byte))
        else {
            return Trap::Other;
        };
        registers.rip -= 1;
        self.spent.extend(self.focused.binary_search_by_key(&place.address, |it| it.address));
        let index = (offset / self.zone_bytes) as usize;
        let zone = &mut self.zones[index];
        zone.armed.take_if(|it| it.address == place.address);
        zone.hits += 1;
        zone.misses = 0;
        zone.live = offset;
        let hits = zone.hits;
        self.plan(index, tick + 1 + random.below(hits));
        let Some(text) = self.describe(tracee, place.address, registers.rbp) else { return Trap::Passed };
        let update = place.is_divisible.then(|| load_operand(tracee, registers)).flatten();
        // A container's many instructions stand for one line of the program.
        let is_own = !self.code.is_container(place.address) || random.one_in(3);
        Trap::Place(Visit { place: text, is_own, familiarity: hits / 4, update, ..Visit::default() })
    }

    #[cfg(feature = "gdb")]
    pub(super) fn replaced_code(&self) -> Vec<(u64, u8)> {
        let armed = self.zones.iter().filter_map(|zone| zone.armed).chain(self.focused.iter().copied());
        armed.map(|place| (place.address.wrapping_add(self.bias), place.first_byte)).collect()
    }

    fn move_on(&mut self, tracee: Tracee, index: usize, tick: u64, random: &Random) {
        if let Some(old) = self.zones[index].armed.take() {
            self.replace(tracee, old, INT3, old.first_byte);
        }
        let new = self.choose(index, random).filter(|&it| self.replace(tracee, it, it.first_byte, INT3));
        let zone = &mut self.zones[index];
        zone.armed = new;
        zone.misses += 1;
        let lifetime_ticks = zone.misses * if zone.hits > 0 { LIVE_LIFETIME_TICKS } else { LIFETIME_TICKS };
        self.plan(index, tick + 1 + random.below(2 * lifetime_ticks));
    }

    /// `None` in a container that a library has called.
    fn describe(&self, tracee: Tracee, address: u64, mut frame: u64) -> Option<String> {
        if !self.code.is_container(address) {
            return Some(self.code.describe(address));
        }
        for _ in 0..CALLERS_MAX {
            let [outer, after_call] = tracee.read_words(frame).ok()?;
            let call = after_call.wrapping_sub(self.bias).wrapping_sub(1);
            if self.code.contains(call) && !self.code.is_container(call) {
                return Some(format!("{}, inside {}", self.code.describe(call), self.code.describe(address)));
            }
            frame = outer;
        }
        None
    }

    fn choose(&self, index: usize, random: &Random) -> Option<Place> {
        let zone = &self.zones[index];
        let start = index as u64 * self.zone_bytes;
        let mut offsets: Range<u64> = start..self.code.bytes().min(start + self.zone_bytes);
        if zone.hits > 0 && random.one_in(2) {
            let distance = random.spread(NEAR_BYTES.start..NEAR_BYTES.end.min(self.zone_bytes / 2));
            offsets.start = offsets.start.max(zone.live.saturating_sub(distance));
            offsets.end = offsets.end.min(zone.live + distance);
        }
        let at = offsets.start + random.below(offsets.end - offsets.start);
        let places = self.code.places_near(at, &offsets);
        let mut shares = places.flat_map(|&place| std::iter::repeat_n(place, place.weight.into()));
        shares.nth(random.below(shares.clone().count().max(1) as u64) as usize)
    }

    /// Changes a place's first byte, unless the program has changed its code.
    fn replace(&self, tracee: Tracee, place: Place, old: u8, new: u8) -> bool {
        tracee.swap_byte(place.address.wrapping_add(self.bias), old, new)
    }

    fn plan(&mut self, index: usize, due: u64) {
        let was_planned = self.agenda.remove(&(self.zones[index].due, index));
        assert!(was_planned, "every zone is on the agenda");
        self.zones[index].due = due;
        self.agenda.insert((due, index));
    }
}

/// The address and the value of the next instruction's operand.
fn load_operand(tracee: Tracee, registers: &user_regs_struct) -> Option<(u64, Vec<u8>)> {
    let operand = arch::operand(&tracee.read(registers.rip, 16).ok()?, registers)?;
    Some((operand.address, tracee.read(operand.address, operand.bytes).ok()?))
}

const INT3: u8 = arch::BREAKPOINT.0[0];
const ZONE_BYTES_MIN: u64 = 256;
const ZONES_MAX: u64 = 128;
const NEAR_BYTES: Range<u64> = 32..4096;
/// The mean lifetime of a breakpoint grows by this much with each miss. A live zone is one that has been hit.
const LIFETIME_TICKS: u64 = 6;
const LIVE_LIFETIME_TICKS: u64 = 2;
const CALLERS_MAX: usize = 2;
const FOCUSED_PER_TICK: u64 = 16;
const PROVOKED_ZONES: u64 = 24;
