//! Reverse execution. To find the last event before a position, a copy runs from the snapshot before it and
//! notes each event on its way. If there is none, the snapshot before that one is next.

use std::collections::VecDeque;
use std::io;

use ovid_sorted::{SortedMap, SortedSet};

use super::debuggee::Debuggee;
use super::history::{History, Progress, Replay, divergence};
use super::position::{Cursor, Event, Position, Watch};
use super::tap::{Arrivals, Wants};
use super::{machine, stretch_number};

/// Searches the past while the program is halted.
pub(super) struct Search<'a> {
    pub(super) history: &'a mut History,
    pub(super) debuggee: Debuggee,
    /// It survives from one search to the next, because GDB goes back through a line by single instructions.
    pub(super) trail: &'a mut Trail,
    /// If this returns true, the search fails with [`io::ErrorKind::Interrupted`].
    pub(super) is_interrupted: &'a mut dyn FnMut() -> bool,
}

/// Where reverse execution stops.
pub(super) enum Found {
    Instruction(Position),
    /// Before the instruction that accesses the memory.
    Access(Position, Watch),
    Beginning(Position),
}

/// The latest events after a position.
#[derive(Default)]
pub(super) struct Trail {
    start: Position,
    sightings: VecDeque<Sighting>,
    /// If it has all instructions of a thread: the position that follows them, the thread, and the watches.
    leads_to: Option<(Position, i32, SortedSet<Watch>)>,
}

#[derive(Clone, Copy)]
struct Sighting {
    stretch: u64,
    event: Event,
    /// Within the stretch, and after the trail's start.
    count: u64,
    thread: i32,
}

impl Trail {
    fn pop(&mut self) -> Option<(Position, Sighting)> {
        let last = self.sightings.pop_back()?;
        let mut position = self.start.clone();
        position.advance(last.stretch, last.event, last.count);
        Some((position, last))
    }

    fn pop_instruction(&mut self, thread: i32, watches: &SortedSet<Watch>) -> Option<Found> {
        let mut access = None;
        loop {
            let (position, last) = self.pop().filter(|(_, it)| it.thread == thread)?;
            if let Event::Access(watch) = last.event {
                access = Some(watch);
                continue;
            }
            self.leads_to = Some((position.clone(), thread, watches.clone()));
            return Some(match access {
                Some(watch) => Found::Access(position, watch),
                None => Found::Instruction(position),
            });
        }
    }
}

impl Search<'_> {
    /// The last breakpoint or watched access before a position.
    pub(super) fn previous_hit(&mut self, from: &Position, wants: &Wants) -> io::Result<Found> {
        Ok(match self.last_before(from, wants)? {
            (position, Some(Sighting { event: Event::Access(_), thread, .. })) => {
                self.previous_instruction(&position, thread, &wants.watches)?
            }
            (position, Some(_)) => Found::Instruction(position),
            (oldest, None) => Found::Beginning(self.first_instruction(&oldest, from)?),
        })
    }

    pub(super) fn previous_instruction(
        &mut self,
        from: &Position,
        thread: i32,
        watches: &SortedSet<Watch>,
    ) -> io::Result<Found> {
        if self.trail.leads_to.take() == Some((from.clone(), thread, watches.clone()))
            && let Some(found) = self.trail.pop_instruction(thread, watches)
        {
            return Ok(found);
        }
        let start = self.near_predecessor(from)?;
        *self.trail = self.single_steps(start, from, watches)?;
        if let Some(found) = self.trail.pop_instruction(thread, watches) {
            return Ok(found);
        }
        let wants = Wants { arrivals: Arrivals::FirstOfThread(thread), ..Wants::default() };
        let (start, Some(_)) = self.last_before(from, &wants)? else {
            return Ok(Found::Beginning(from.clone()));
        };
        *self.trail = self.single_steps(start, from, watches)?;
        self.trail.pop_instruction(thread, watches).ok_or_else(divergence)
    }

    /// A copy that has halted at `goal`, with one cursor, which leads to the later position `limit`.
    pub(super) fn seek(&mut self, goal: &Position, limit: &Position) -> io::Result<Replay> {
        self.try_seek(goal, limit)?.ok_or_else(|| io::Error::other("no snapshot is old enough"))
    }

    fn try_seek(&mut self, goal: &Position, limit: &Position) -> io::Result<Option<Replay>> {
        let Some(mut replay) = self.replay_towards(goal, limit)? else { return Ok(None) };
        replay.stepper.tap_mut().cursors.push(Cursor::to(goal));
        while !replay.stepper.tap().cursors[1].is_reached() {
            self.next_halt(&mut replay)?;
        }
        let tap = replay.stepper.tap_mut();
        tap.cursors.pop();
        tap.position.clone_from(goal);
        Ok(Some(replay))
    }

    /// Without a sighting, the position is that of the oldest snapshot.
    fn last_before(&mut self, from: &Position, wants: &Wants) -> io::Result<(Position, Option<Sighting>)> {
        let mut end = from.clone();
        while let Some(mut replay) = self.replay_towards(&end.known_predecessor(), &end)? {
            end.advance(stretch_number(&replay.stepper.kernel), Event::TurnEnd, 1);
            replay.stepper.tap_mut().wants = wants.clone();
            let mut trail = Trail::default();
            self.follow(&mut replay, &mut trail, u64::MAX)?;
            if let Some((position, last)) = trail.pop() {
                return Ok((position, Some(last)));
            }
        }
        Ok((end, None))
    }

    /// The debuggee need not exist yet in the oldest snapshot.
    fn first_instruction(&mut self, oldest: &Position, limit: &Position) -> io::Result<Position> {
        let mut replay = self.seek(oldest, limit)?;
        replay.stepper.tap_mut().wants.arrivals = Arrivals::FromStretch(0);
        if !replay.stepper.tap().cursors[0].is_reached() {
            self.next_halt(&mut replay)?;
        }
        Ok(replay.stepper.tap().position.clone())
    }

    /// The instructions and accesses from `start` to the end of its stretch, or to `limit`.
    fn single_steps(
        &mut self,
        start: Position,
        limit: &Position,
        watches: &SortedSet<Watch>,
    ) -> io::Result<Trail> {
        let arrivals = Arrivals::FromStretch(start.stretch);
        self.rest_of_stretch(start, limit, Wants { arrivals, watches: watches.clone(), ..Wants::default() })
    }

    /// An earlier position in the same stretch. Single steps are slow, so it should be near.
    fn near_predecessor(&mut self, of: &Position) -> io::Result<Position> {
        let known = of.known_predecessor();
        let there = self.try_seek(of, of)?.filter(|it| it.stepper.tap().is_in_turn());
        let Some(call) = there.and_then(|it| machine::innermost_call(it.stepper.kernel.task().tracee)) else {
            return Ok(known);
        };
        let wants = Wants { breakpoints: [call].into(), ..Wants::default() };
        Ok(self.rest_of_stretch(known.clone(), of, wants)?.pop().map_or(known, |(position, _)| position))
    }

    fn rest_of_stretch(&mut self, start: Position, limit: &Position, wants: Wants) -> io::Result<Trail> {
        let Some(mut replay) = self.try_seek(&start, limit)? else { return Ok(Trail::default()) };
        let (tap, stretch) = (replay.stepper.tap_mut(), start.stretch);
        tap.wants = wants;
        let first = start.event().map(|event| Sighting { stretch, event, count: 0, thread: tap.thread });
        let mut trail = Trail { start, sightings: first.into_iter().collect(), leads_to: None };
        self.follow(&mut replay, &mut trail, stretch)?;
        trail.sightings.retain(|it| it.stretch == stretch);
        Ok(trail)
    }

    /// Notes the wanted events until the copy reaches its cursor's goal, or has passed the stretch `last`.
    fn follow(&mut self, replay: &mut Replay, trail: &mut Trail, last: u64) -> io::Result<()> {
        let mut counts = SortedMap::new();
        while !replay.stepper.tap().cursors[0].is_reached() && stretch_number(&replay.stepper.kernel) <= last
        {
            let event = self.next_halt(replay)?;
            let tap = replay.stepper.tap();
            // An access has already happened at its halt, and an arrival's instruction has not.
            if !tap.is_selected(event) || tap.cursors[0].is_reached() && matches!(event, Event::Arrival(_)) {
                continue;
            }
            let stretch = tap.position.stretch;
            if trail.sightings.back().is_some_and(|it| it.stretch != stretch) {
                counts.clear();
            }
            let count = *counts.entry(event).and_modify(|it| *it += 1).or_insert(1);
            if trail.sightings.len() == SIGHTINGS_MAX {
                trail.sightings.pop_front();
            }
            trail.sightings.push_back(Sighting { stretch, event, count, thread: tap.thread });
        }
        Ok(())
    }

    fn replay_towards(&mut self, goal: &Position, limit: &Position) -> io::Result<Option<Replay>> {
        let Some(mut replay) = self.history.replay_towards(goal)? else { return Ok(None) };
        let tap = replay.stepper.tap_mut();
        tap.debuggee = self.debuggee.clone();
        tap.cursors.push(Cursor::to(limit));
        Ok(Some(replay))
    }

    fn next_halt(&mut self, replay: &mut Replay) -> io::Result<Event> {
        while !(self.is_interrupted)() {
            if self.history.advance(replay)? == Progress::Halted {
                let tap = replay.stepper.tap();
                let is_lost = tap.cursors.iter().any(|it| it.is_missed(tap.position.stretch));
                return tap.position.event().filter(|_| !is_lost).ok_or_else(divergence);
            }
        }
        Err(io::ErrorKind::Interrupted.into())
    }
}

const SIGHTINGS_MAX: usize = 100_000;
