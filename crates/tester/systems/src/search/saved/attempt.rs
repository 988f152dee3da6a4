//! The runs around a saved failure.
//!
//! Nobody knows which of a failure's circumstances matter, or which an edit has changed. So four styles take
//! turns, and the attempt's number decides the details. Attempt 0 is the saved seed itself.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_cluster::{Kind, SECONDS_MAX};
use ovid_engine::{Focus, Lateness, Strategy};
use ovid_search::{LateLine, Reseed, Reseeded, Selection};

use super::failure::{Failure, SavedFault};
use super::rounds::{Rounds, Timing};
use super::source::SavedHold;
use crate::file::System;
use crate::run::Session;
use crate::run::starts;
use crate::schedule::attempt::Attempt;
use crate::schedule::plan;
use crate::schedule::watchers::trigger::Tolerance;
use crate::schedule::{Case, Schedule};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    /// One round, with the saved seed and requests.
    Faithful,
    /// The saved seed with its whole load, and as many rounds as fit.
    Repeated,
    /// The same with another seed.
    Reseeded,
    /// The load ends after a few rounds, before it can repair their damage.
    Brief,
}

impl Style {
    fn of(number: u64) -> Self {
        [Self::Brief, Self::Faithful, Self::Repeated, Self::Reseeded][(number % 4) as usize]
    }
}

/// Whether an attempt is so close to the saved run that its failure says little about an edited program.
pub(super) fn is_near_replay(failure: &Failure, number: u64) -> bool {
    match failure.has_triggers() {
        _ if failure.case.late_line.is_some() => false,
        true => Style::of(number) == Style::Faithful,
        false => number % 8 == 2,
    }
}

pub(super) fn case(session: &Session<'_>, failure: &Failure, number: u64) -> Case {
    let (saved, base) = (&failure.case, session.case(failure.case.seed));
    // In a plain suite, the time limit only postpones a timeout, which the user may since have raised.
    let least_s = if session.subject.is_plain_suite() { base.time_limit_s } else { 0 };
    let saved_s = saved.time_limit_s.max(least_s);
    if number == 0 {
        let holds = saved.holds.into_iter().chain(base.holds).min();
        return Case { holds, time_limit_s: saved_s, ..saved.clone() };
    }
    match &saved.late_line {
        Some(late) => late_case(failure, late, number, &Case { time_limit_s: saved_s, ..base }),
        None => styled_case(session, failure, number, &base, saved_s),
    }
}

/// `saved_s` is the time limit of the saved run.
fn styled_case(session: &Session<'_>, failure: &Failure, number: u64, base: &Case, saved_s: u64) -> Case {
    let saved = &failure.case;
    let (style, turn) = (Style::of(number), (number - 1) / 4);
    let rng = &mut Rng::new(ovid_engine::hash(&(saved.seed, number)));
    let neighbour = |seed, distance| neighbour(session.subject, seed, distance);
    let seed = match style {
        // With the same seed, these runs might all be equal.
        _ if !failure.has_triggers() && !is_near_replay(failure, number) => neighbour(saved.seed, number),
        Style::Reseeded => neighbour(saved.seed, 2 * turn + 1),
        Style::Brief if turn % 2 == 1 => neighbour(saved.seed, 2 * turn),
        _ => saved.seed,
    };
    let is_faithful = style == Style::Faithful && seed == saved.seed;
    let faults = chosen_faults(session.subject, failure, (seed, style, turn), rng);
    let timing = match style {
        Style::Faithful if turn % 3 == 1 => Timing::Ordinal,
        Style::Faithful => {
            Timing::Saved(Duration::from_millis(if turn == 0 { 2 } else { 4 << rng.below(8) }))
        }
        Style::Repeated if turn % 2 == 1 => Timing::Saved(Duration::from_millis(100)),
        _ => Timing::Anywhere,
    };
    let count = faults.iter().filter(|it| it.fault.kind != Kind::ClockSkew).count();
    let waits = (!is_faithful || timing == Timing::Ordinal) && count == 1;
    let second_seed = rng.number();
    let rounds = Rounds {
        system: session.subject,
        count: match style {
            _ if is_faithful || faults.iter().any(|it| it.fault.kind.destroys_data()) => 1,
            Style::Brief => rng.between(1..=3),
            _ => ROUNDS_MAX,
        },
        timing,
        trigger_timeout: Duration::from_millis(if waits {
            1000 * SECONDS_MAX
        } else {
            one_of([20, 500, 2000, 8000], rng)
        }),
        keeps_hosts: rng.below(4) == 0,
        tolerance: tolerance(is_faithful, turn, rng),
    };
    let attempt = Attempt {
        path: failure.path.clone(),
        number,
        base: base.clone(),
        // The user's checks may expect the whole load.
        ends_early: style == Style::Brief && !session.subject.test.has_checks(),
        strategy: if turn % 2 == 1 { Strategy::of_seed(saved.seed) } else { Strategy::Delays },
        focus: failure.hold.as_ref().map(|hold| focus(hold, turn, rng)),
    };
    let entries = rounds.entries(&faults, &mut Rng::new(second_seed));
    let whole_s = base.time_limit_s.max(saved.time_limit_s);
    Case {
        seed,
        time_limit_s: if is_faithful { whole_s.min(saved_s + turn) } else { whole_s },
        selection: Selection {
            requests: saved.selection.requests.clone().filter(|_| is_faithful),
            ..Selection::default()
        },
        holds: saved.holds.filter(|&count| count == 0 && failure.hold.is_none()).or(base.holds),
        machine: base.machine.or(saved.machine),
        late_line: None,
        hold_point: None,
        takes_stacks: false,
        reseed: Some(Reseed { choices: Reseeded::Holds, seed: second_seed }),
        schedule: Schedule { entries, probes: None, attempt: Some(Arc::new(attempt)) },
    }
}

/// Another try of the late line, wherever edits have moved it. Every other brief one has the saved variant.
fn late_case(failure: &Failure, late: &LateLine, number: u64, base: &Case) -> Case {
    let saved = &failure.case;
    let late = LateLine {
        line: failure.hold.as_ref().and_then(SavedHold::line_today).unwrap_or_else(|| late.line.clone()),
        longest: late.longest,
        from: Time::ZERO,
        variant: if late.is_brief() && number % 2 == 1 { late.variant } else { Lateness::RANDOM + number },
    };
    let (path, strategy) = (failure.path.clone(), Strategy::Delays);
    let attempt = Attempt { path, number, base: base.clone(), ends_early: false, strategy, focus: None };
    Case {
        seed: saved.seed.wrapping_add(number),
        selection: saved.selection.clone(),
        late_line: Some(late),
        machine: base.machine.or(saved.machine),
        schedule: Schedule { attempt: Some(Arc::new(attempt)), ..Schedule::default() },
        ..base.clone()
    }
}

fn chosen_faults(
    system: &System,
    failure: &Failure,
    (seed, style, turn): (u64, Style, u64),
    rng: &mut Rng,
) -> Vec<SavedFault> {
    let (skews, mut faults): (Vec<_>, Vec<_>) =
        possible_faults(system, failure, seed).partition(|it| it.fault.kind == Kind::ClockSkew);
    // Most of many faults are irrelevant, and the last ones are the likeliest not to be.
    if faults.len() > 2 && style == Style::Reseeded {
        faults.truncate(faults.len() - if turn % 2 == 0 { 0 } else { rng.index(faults.len()) });
        faults.drain(..faults.len().saturating_sub(1 + rng.index(2)));
    }
    [skews, faults].concat()
}

/// The seed decides which commands of a test run, and so which of them can be victims.
fn possible_faults(system: &System, failure: &Failure, seed: u64) -> impl Iterator<Item = SavedFault> {
    failure.faults.iter().cloned().filter_map(move |mut saved| {
        let targets = plan::targets(system, seed, saved.fault.kind);
        saved.fault.victims.retain(|host| targets.contains(host));
        (saved.fault.kind.cuts_links() || !saved.fault.victims.is_empty()).then_some(saved)
    })
}

/// Another seed. The first ones start their servers in the same way, and so share a snapshot.
fn neighbour(system: &System, seed: u64, distance: u64) -> u64 {
    let seeds = starts::seeds_of_start(system, seed);
    let (place, count) = (seed.wrapping_sub(seeds.start), seeds.end.wrapping_sub(seeds.start));
    seeds.start.wrapping_add(distance - distance % count + (place + distance) % count)
}

fn tolerance(is_faithful: bool, turn: u64, rng: &mut Rng) -> Tolerance {
    if turn == 0 {
        let sufficient = if is_faithful { 0.6 } else { 0.9 };
        return Tolerance {
            sufficient,
            needs_last_step: true,
            is_literal: false,
            relaxation: 0.001,
            omitted: 0,
            weighs_rarity: true,
        };
    }
    Tolerance {
        sufficient: one_of([0.9, 0.7, 0.55, 0.4, 0.25], rng),
        needs_last_step: rng.below(4) > 0,
        is_literal: turn % 2 == 1,
        relaxation: one_of([0.0, 0.001, 0.01], rng),
        omitted: if is_faithful { 0 } else { one_of([0, 0, 0, 0, 1, 1, 2], rng) },
        weighs_rarity: rng.below(5) > 0,
    }
}

fn focus(hold: &SavedHold, turn: u64, rng: &mut Rng) -> Focus {
    let is_wide = turn > 0 && rng.below(if hold.lines.is_empty() { 4 } else { 2 }) > 0;
    let mut focus = if is_wide { hold.surroundings() } else { hold.focus };
    focus.radius += rng.below(2);
    // The first place on a path must not take all holds.
    focus.odds = if is_wide { 4 } else { 2 } << rng.below(3);
    focus.is_exclusive = rng.below(4) > 0;
    focus.is_brief = rng.below(3) == 0;
    focus
}

fn one_of<T: Copy, const N: usize>(choices: [T; N], rng: &mut Rng) -> T {
    choices[rng.index(N)]
}

/// A restart can cost as much as a second of load.
const ROUNDS_MAX: u64 = 16;
