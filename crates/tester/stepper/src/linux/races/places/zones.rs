//! Breakpoints that wander through the code that has run.
//!
//! That code is divided into *zones*, each with at most one breakpoint. One that is reached disappears, and
//! its zone rests. One that is not reached moves on, ever more rarely. So a trap costs one stop, and a path
//! that runs for the first time finds breakpoints waiting. Such a path may share its zone with a busy one, so
//! a zone that rests still guards one of the places that have never trapped.

use std::ops::Range;

use ovid_sorted::{SortedMap, SortedSet};

use super::executable::Mapped;
use super::instructions::Place;
use super::text::Change;
use super::watch::Watch;
use crate::host::tracee::Tracee;
use crate::linux::races::visits::Provocation;
use crate::shared::random::Random;

#[derive(Clone, Default)]
pub(super) struct Zones {
    /// By their first offsets.
    zones: SortedMap<u64, Zone>,
    /// The tick at which each zone gets a new breakpoint, and its first offset.
    agenda: SortedSet<(u64, u64)>,
}

/// What moving a breakpoint needs.
#[derive(Clone, Copy)]
pub(super) struct Moment<'a> {
    pub(super) tracee: Tracee,
    pub(super) code: &'a Mapped,
    pub(super) watch: &'a Watch,
    pub(super) tick: u64,
    pub(super) random: &'a Random,
}

#[derive(Clone, Default)]
struct Zone {
    offsets: Range<u64>,
    armed: Option<Place>,
    /// These three are ticks.
    armed_at: u64,
    rests_until: u64,
    due: u64,
    /// The addresses of the places that have trapped.
    reached: SortedSet<u64>,
    hits: u64,
    /// How many breakpoints in a row were not reached.
    misses: u64,
    /// The offset of the latest hit. Much of a zone may never run, but the code near this does.
    live: u64,
}

impl Zones {
    /// Divides code into at most so many zones, and gives each a breakpoint.
    pub(super) fn add(&mut self, moment: Moment<'_>, offsets: Range<u64>, count_max: u64) {
        let bytes = ZONE_BYTES_MIN.max((offsets.end - offsets.start).div_ceil(count_max));
        for start in offsets.clone().step_by(bytes as usize) {
            let zone = Zone { offsets: start..offsets.end.min(start + bytes), ..Zone::default() };
            assert!(self.zones.insert(start, zone).is_none(), "code joins the zones once");
            self.agenda.insert((0, start));
            self.move_on(moment, start);
        }
    }

    /// Returns how many breakpoints have moved.
    pub(super) fn arm(&mut self, moment: Moment<'_>, count_max: u64) -> u64 {
        for count in 0..count_max {
            let Some(&(_, start)) = self.agenda.first().filter(|(due, _)| *due <= moment.tick) else {
                return count;
            };
            self.move_on(moment, start);
        }
        count_max
    }

    /// Moves the breakpoints of some zones that have been hit, even if they rest.
    pub(super) fn provoke(&mut self, moment: Moment<'_>, provocation: Provocation) {
        let live: Vec<_> = self.zones.values().filter(|it| it.hits > 0).map(|it| it.offsets.start).collect();
        for &start in &live {
            if moment.random.below(live.len() as u64) < provocation.share_of(PROVOKED_ZONES) {
                let zone = self.zone(start);
                (zone.misses, zone.rests_until) = (zone.misses / 2, 0);
                self.move_on(Moment { tick: moment.tick + LIVE_LIFETIME_TICKS, ..moment }, start);
            }
        }
    }

    /// Notes that a thread has removed a breakpoint, and returns the place's familiarity.
    pub(super) fn note_hit(&mut self, moment: Moment<'_>, place: Place, offset: u64) -> u64 {
        // A process that shares the memory may have set the breakpoint.
        let Some((&start, _)) = self.zones.range(..=offset).next_back() else { return 0 };
        let (zone, tick) = (self.zone(start), moment.tick);
        let was_armed = zone.armed.take_if(|it| it.address == place.address).is_some();
        let is_first = zone.reached.insert(place.address);
        let is_rare = was_armed && is_first && tick >= zone.armed_at + RARE_TICKS;
        if tick >= zone.rests_until {
            zone.hits += 1;
            zone.misses = 0;
            zone.live = offset.min(zone.offsets.end - 1);
            zone.rests_until = tick + 1 + moment.random.below(zone.hits);
        }
        let familiarity = if is_rare { 0 } else { zone.hits / 4 };
        let due = if zone.offsets.end - start <= FINE_BYTES_MAX { tick + 1 } else { zone.rests_until };
        self.plan(start, due);
        familiarity
    }

    fn move_on(&mut self, moment: Moment<'_>, start: u64) {
        let Moment { tracee, code, watch, tick, random } = moment;
        let zone = self.zone(start);
        if let Some(old) = zone.armed.take() {
            Change::Disarm.make(tracee, code.site(old));
        }
        let is_resting = tick < zone.rests_until;
        let new = zone.choose(code, is_resting, random).filter(|&it| !watch.contains(code.site(it).0));
        zone.armed = new.filter(|&it| Change::Arm.make(tracee, code.site(it)));
        zone.armed_at = tick;
        let due = if is_resting {
            zone.rests_until
        } else {
            zone.misses += 1;
            let lifetime_ticks =
                zone.misses * if zone.hits > 0 { LIVE_LIFETIME_TICKS } else { LIFETIME_TICKS };
            tick + 1 + random.below(2 * lifetime_ticks)
        };
        self.plan(start, due);
    }

    fn plan(&mut self, start: u64, due: u64) {
        let old = std::mem::replace(&mut self.zone(start).due, due);
        assert!(self.agenda.remove(&(old, start)), "every zone is on the agenda");
        self.agenda.insert((due, start));
    }

    fn zone(&mut self, start: u64) -> &mut Zone {
        self.zones.get_mut(&start).expect("a zone is never removed")
    }
}

impl Zone {
    fn choose(&self, code: &Mapped, is_resting: bool, random: &Random) -> Option<Place> {
        let mut offsets = self.offsets.clone();
        let half = (offsets.end - offsets.start) / 2;
        if !is_resting && self.hits > 0 && half > NEAR_BYTES.start && random.one_in(2) {
            let distance = random.spread(NEAR_BYTES.start..NEAR_BYTES.end.min(half));
            offsets.start = offsets.start.max(self.live.saturating_sub(distance));
            offsets.end = offsets.end.min(self.live + distance);
        }
        let at = offsets.start + random.below(offsets.end - offsets.start);
        let places = code
            .file
            .places_near(at, &offsets)
            .filter(|it| !is_resting || !self.reached.contains(&it.address));
        let mut shares = places.flat_map(|&place| std::iter::repeat_n(place, place.weight.into()));
        shares.nth(random.below(shares.clone().count().max(1) as u64) as usize)
    }
}

const ZONE_BYTES_MIN: u64 = 256;
/// A larger zone has too many places to try them all.
const FINE_BYTES_MAX: u64 = 512;
/// A place whose breakpoint has waited for so long is not on a busy path.
const RARE_TICKS: u64 = 4;
const NEAR_BYTES: Range<u64> = 32..4096;
/// The mean lifetime of a breakpoint grows by this much with each miss. A live zone is one that has been hit.
const LIFETIME_TICKS: u64 = 6;
const LIVE_LIFETIME_TICKS: u64 = 2;
const PROVOKED_ZONES: u64 = 24;
