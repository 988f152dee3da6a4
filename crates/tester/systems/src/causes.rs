//! Finds the cause of the failure that is shown, after it has been shrunk.
//!
//! Each kind of cause has a function that makes its own [experiments](ovid_search::Experiments), and returns
//! nothing if the failure is not of its kind. The first explanation counts.
//!
//! What remains is explained by its [`faults`], or else by its [`schedule`]. Their [`trials`] move a fault
//! through the [`gaps`] between calls, and the [`wording`] of the [`findings`] names the [`places`] of those.

mod faults;
mod findings;
mod gaps;
mod places;
mod schedule;
mod trials;
mod wording;

use ovid_search::Cause;

use crate::args::SystemArgs;
use crate::file::System;
use crate::replay;
use crate::run::{Recording, Session};

/// Sets [`Recording::explanation`], unless shrinking has. Only a failure that repeats can be explained.
pub(crate) fn explain(
    args: &SystemArgs,
    session: &Session<'_>,
    (recording, repeated): (&mut Recording, Option<&Recording>),
) -> anyhow::Result<()> {
    if !is_wanted(args, session, (recording, repeated)) {
        return Ok(());
    }
    for kind in KINDS {
        if recording.explanation.is_none() {
            recording.explanation = kind(session, recording)?;
        }
    }
    Ok(())
}

/// Explains a failure that has faults, or no cause yet. It may replace the failure and its rerun by ones with narrower
/// faults. A saved failure keeps the wider ones, which are more likely to outlast an edit.
pub(crate) fn explain_faults(
    args: &SystemArgs,
    session: &Session<'_>,
    (recording, repeated): (&mut Recording, &mut Option<Recording>),
) -> anyhow::Result<()> {
    let has_faults = !recording.happened.faults.is_empty();
    let is_open = recording.symptom.is_some() && (has_faults || recording.explanation.is_none());
    let Some(rerun) =
        repeated.as_ref().filter(|&it| is_open && is_wanted(args, session, (recording, Some(it))))
    else {
        return Ok(());
    };
    log::debug!("systems: explaining a failure");
    let narrowed = faults::explain(session, recording, rerun)?;
    // A failure that needs its holds even with an exact fault is a race.
    let is_race = |it: &Recording| recording.explanation.is_some() && it.threads.holds().next().is_some();
    if let Some(narrowed) = narrowed.filter(|it| !is_race(it)) {
        let rerun = session.repeat(&narrowed.case)?;
        if session.blame_snapshot(&narrowed, rerun.as_ref())? {
            return explain_faults(args, session, (recording, repeated));
        } else if rerun.as_ref().is_some_and(|it| it.hash == narrowed.hash) {
            (*recording, *repeated) = (narrowed, rerun);
        }
    } else if !has_faults {
        recording.explanation = schedule::explain(session, recording)?;
    } else if recording.explanation.is_none() && recording.case.steering.is_none() {
        recording.explanation = session.explain_by_omission(recording)?;
    }
    log::debug!("systems: explained a failure");
    Ok(())
}

fn is_wanted(
    args: &SystemArgs,
    session: &Session<'_>,
    (recording, repeated): (&Recording, Option<&Recording>),
) -> bool {
    let is_repeatable = repeated.is_some_and(|it| it.hash == recording.hash);
    is_repeatable && !args.for_grader && !session.settings.shrink_limit.is_zero()
}

/// The cause of a run, with the command of its nearest run that passes.
pub(crate) fn of(args: &SystemArgs, system: &System, recording: &Recording) -> Option<Cause> {
    Some(recording.explanation.as_ref()?.cause(|passing| replay::of(args, system, passing)))
}

pub(crate) type Explanation = ovid_search::Explanation<crate::evidence::Evidence>;

type Kind = fn(&Session<'_>, &Recording) -> anyhow::Result<Option<Explanation>>;

/// In the order in which they are tried.
const KINDS: &[Kind] = &[];
