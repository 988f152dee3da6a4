//! Finds the cause of the failure that is shown, after it has been shrunk.
//!
//! Shrinking explains a race. Any other failure is explained by [`narrowing`] its faults, or else by its
//! [`continuations`] with other seeds. The [`exact_runs`] move a fault through the [`gaps`] between calls,
//! and the [`wording`] of the [`findings`] names the [`places`] of those. The [`machine`] can be a cause too,
//! or a part of one.

mod continuations;
mod exact_runs;
mod findings;
mod gaps;
mod machine;
mod narrowing;
mod places;
mod wording;

use ovid_agent::text::{print_note, printable};
use ovid_search::{Cause, Place};

use self::exact_runs::ExactRuns;
use self::narrowing::Narrowest;
use crate::args::SystemArgs;
use crate::args::secrets;
use crate::file::System;
use crate::run::replay;
use crate::run::{Recording, Session};

/// A failure with narrower faults and with their cause, and its rerun.
pub(crate) struct Narrowed(Recording, Recording);

impl Narrowed {
    pub(crate) fn of(session: &Session<'_>, runs: (&Recording, Option<&Recording>)) -> Option<Self> {
        or_note(session.subject, Self::find(session, runs))
    }

    fn find(
        session: &Session<'_>,
        (failed, repeated): (&Recording, Option<&Recording>),
    ) -> anyhow::Result<Option<Self>> {
        let is_wanted = failed.symptom.is_some() && is_wanted(session, (failed, repeated));
        let Some(repeated) = repeated.filter(|_| is_wanted) else { return Ok(None) };
        log::debug!("systems: narrowing the faults");
        let Some(narrowed) = explain_faults(session, failed, repeated)? else { return Ok(None) };
        let rerun = session.repeat(&narrowed.case)?;
        log::debug!("systems: narrowed the faults");
        if session.blame_snapshot(&narrowed, rerun.as_ref())? {
            return Self::find(session, (failed, Some(repeated)));
        }
        Ok(rerun.filter(|it| it.hash == narrowed.hash).map(|rerun| Self(narrowed, rerun)))
    }

    pub(crate) fn has_holds(&self) -> bool {
        self.0.threads.holds().next().is_some()
    }
}

/// Returns a run with narrower faults and the same failure, and its cause. `repeated` is the rerun of
/// `failed`.
fn explain_faults(
    session: &Session<'_>,
    failed: &Recording,
    repeated: &Recording,
) -> anyhow::Result<Option<Recording>> {
    let (mut runs, mut faults) = (ExactRuns::new(session, failed), repeated.evidence.schedule.clone());
    // Shrinking has not seen the rounds of a saved failure.
    if failed.case.schedule.attempt.is_some() {
        faults = narrowing::fewest(&mut runs, faults)?;
    }
    let mut found = None;
    // Holds move all calls a little, so a fault with a narrow window may only seem to need them.
    if faults.len() == 1 && repeated.threads.holds().next().is_some() {
        runs.set_holds(None);
        found = narrowing::narrow(&mut runs, faults.clone(), Some(&repeated.evidence.calls))?;
        if found.is_none() {
            runs.set_holds(Some(&failed.case));
        }
    }
    if found.is_none() {
        found = narrowing::narrow(&mut runs, faults, None)?;
    }
    let Some(Narrowest { faults, passing, calls, findings }) = found else { return Ok(None) };
    let mut run = runs.take(&faults).expect("the run with the last fault was made");
    let scene = wording::Scene::new(session.subject, &faults, &findings, [&calls, &run.evidence.calls]);
    let stacks = runs.stacks(&faults[..faults.len() - 1], &scene.calls())?;
    let (cause, passing) = (scene.cause(&stacks), runs.take(&passing));
    run.explanation = Some(runs.conclude(cause, passing));
    Ok(Some(run))
}

/// Replaces a failure and its rerun by the `narrowed` ones, unless it is a race. Without those, it gives a
/// failure that has no cause yet the one that remains.
pub(crate) fn conclude(
    session: &Session<'_>,
    runs: (&mut Recording, &mut Option<Recording>),
    narrowed: Option<Narrowed>,
) {
    or_note(session.subject, complete(session, runs, narrowed));
}

/// A failure counts, is shown and is saved, even if its explanation goes wrong.
pub(crate) fn or_note<T: Default>(system: &System, result: anyhow::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        let error = secrets::redact_error(&system.redaction, error);
        print_note(&printable(&format!("The cause of the failure is incomplete: {error:#}"), "\n"));
        T::default()
    })
}

fn complete(
    session: &Session<'_>,
    (recording, repeated): (&mut Recording, &mut Option<Recording>),
    narrowed: Option<Narrowed>,
) -> anyhow::Result<()> {
    let is_open = |run: &Recording| run.explanation.is_none() && run.symptom.is_some();
    if let Some(Narrowed(run, rerun)) = narrowed.filter(|_| is_open(recording)) {
        (*recording, *repeated) = (run, Some(rerun));
    }
    if recording.case.schedule.attempt.is_some() || !is_wanted(session, (recording, repeated.as_ref())) {
        return Ok(());
    }
    let of_machine = machine::explain(session, recording)?;
    if is_open(recording) && !recording.happened.faults.is_empty() {
        recording.explanation = session.explain_by_omission(recording)?;
    } else if is_open(recording) && of_machine.is_none() {
        recording.explanation = continuations::explain(session, recording)?;
    }
    match (&mut recording.explanation, of_machine) {
        (Some(own), Some(other)) => own.cause.conditions.push(format!("Besides, {}.", other.cause.sentence)),
        (own @ None, other) => *own = other,
        (Some(_), None) => {}
    }
    Ok(())
}

/// Only a failure that repeats can be explained.
fn is_wanted(session: &Session<'_>, (recording, repeated): (&Recording, Option<&Recording>)) -> bool {
    repeated.is_some_and(|it| it.hash == recording.hash) && !session.settings.shrink_limit.is_zero()
}

/// The cause of a run, with the command of its nearest run that passes.
pub(crate) fn of(args: &SystemArgs, system: &System, recording: &Recording) -> Option<Cause> {
    let mut cause = recording.explanation.as_ref()?.cause(|passing| replay::of(args, system, passing));
    if args.for_grader && !system.servers.is_empty() {
        // The other hosts run the course's tests, whose files may be hidden.
        let is_server = |place: &Place| system.servers.iter().any(|it| system.name(it.id) == place.host);
        for place in cause.places.iter_mut().filter(|it| !is_server(it)) {
            (place.line, place.stack) = (None, Vec::new());
        }
    }
    Some(cause)
}
