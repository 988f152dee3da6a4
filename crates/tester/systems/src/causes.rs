//! Finds the cause of the failure that is shown, after it has been shrunk.
//!
//! Each kind of cause has a function that makes its own [experiments](ovid_search::Experiments), and returns
//! nothing if the failure is not of its kind. The first explanation counts.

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
    let is_repeatable = repeated.is_some_and(|it| it.hash == recording.hash);
    if args.for_grader || session.settings.shrink_limit.is_zero() || !is_repeatable {
        return Ok(());
    }
    for kind in KINDS {
        if recording.explanation.is_none() {
            recording.explanation = kind(session, recording)?;
        }
    }
    Ok(())
}

/// The cause of a run, with the command of its nearest run that passes.
pub(crate) fn of(args: &SystemArgs, system: &System, recording: &Recording) -> Option<Cause> {
    Some(recording.explanation.as_ref()?.cause(|passing| replay::of(args, system, passing)))
}

pub(crate) type Explanation = ovid_search::Explanation<crate::evidence::Evidence>;

type Kind = fn(&Session<'_>, &Recording) -> anyhow::Result<Option<Explanation>>;

/// In the order in which they are tried.
const KINDS: &[Kind] = &[];
