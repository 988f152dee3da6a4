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

/// A failure with narrower faults and with their cause, and its rerun.
pub(crate) struct Narrowed(Recording, Recording);

impl Narrowed {
    pub(crate) fn of(
        args: &SystemArgs,
        session: &Session<'_>,
        (failed, repeated): (&Recording, Option<&Recording>),
    ) -> anyhow::Result<Option<Self>> {
        let is_wanted = failed.symptom.is_some() && is_wanted(args, session, (failed, repeated));
        let Some(repeated) = repeated.filter(|_| is_wanted) else { return Ok(None) };
        log::debug!("systems: narrowing the faults");
        let Some(narrowed) = faults::explain(session, failed, repeated)? else { return Ok(None) };
        let rerun = session.repeat(&narrowed.case)?;
        log::debug!("systems: narrowed the faults");
        if session.blame_snapshot(&narrowed, rerun.as_ref())? {
            return Self::of(args, session, (failed, Some(repeated)));
        }
        Ok(rerun.filter(|it| it.hash == narrowed.hash).map(|rerun| Self(narrowed, rerun)))
    }

    pub(crate) fn has_holds(&self) -> bool {
        self.0.threads.holds().next().is_some()
    }
}

/// Replaces a failure and its rerun by the `narrowed` ones, unless it is a race. Without those, it gives a
/// failure that has no cause yet the one that remains.
pub(crate) fn conclude(
    args: &SystemArgs,
    session: &Session<'_>,
    (recording, repeated): (&mut Recording, &mut Option<Recording>),
    narrowed: Option<Narrowed>,
) -> anyhow::Result<()> {
    let is_open = recording.explanation.is_none() && recording.symptom.is_some();
    if let Some(Narrowed(run, rerun)) = narrowed.filter(|_| is_open) {
        (*recording, *repeated) = (run, Some(rerun));
    } else if is_open
        && recording.case.steering.is_none()
        && is_wanted(args, session, (recording, repeated.as_ref()))
    {
        recording.explanation = if recording.happened.faults.is_empty() {
            schedule::explain(session, recording)?
        } else {
            session.explain_by_omission(recording)?
        };
    }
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
