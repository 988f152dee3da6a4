//! Decides whether a failure is new, and which of its runs the file describes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ovid_checkers::history::Validity;
use ovid_search::Cause;

use super::search::{may_lack_data, refine};
use super::{Check, FOLDER, Failure, Mode, Rate, folder, format, is_search, mode, sequel};
use crate::args::SystemArgs;
use crate::explanation::causes::{self, Narrowed};
use crate::run::{Recording, Session};

/// Shrinks a failure and its rerun, and saves it if the flags ask for that. Returns lines for the report.
pub(crate) fn shrink_and_save(
    args: &SystemArgs,
    session: &Session<'_>,
    (recording, repeated): (&mut Recording, &mut Option<Recording>),
    rate: Rate,
    checks: &[Check],
) -> anyhow::Result<Vec<String>> {
    if mode(args) != Mode::On || !is_search(args) && session.settings.shrink_limit.is_zero() {
        let (lines, narrowed) = shrink_and_narrow(session, (recording, repeated))?;
        causes::conclude(session, (recording, repeated), narrowed);
        return Ok(lines);
    }
    let trail = Arc::clone(&repeated.as_ref().unwrap_or(recording).evidence.trail);
    let describe = |rerun: Option<&Recording>| {
        rerun.filter(|it| it.symptom.is_some()).map(|it| Failure::of(args, session, it, &trail))
    };
    let original = describe(repeated.as_ref());
    let (mut lines, narrowed) = shrink_and_narrow(session, (recording, repeated))?;
    let Some(original) = original else {
        let why = if recording.symptom.is_some() {
            "no second run has shown it"
        } else {
            "it cannot be traced to requests, faults or holds"
        };
        lines.push(format!("The failure is NOT SAVED: {why}."));
        return Ok(lines);
    };
    let mut shrunk = describe(repeated.as_ref()).filter(|it| it.hash != original.hash || it.hold.is_some());
    // The shrunk run of such a test could still fail after the fix.
    if let Some(shrunk) = shrunk.as_mut().filter(|_| may_lack_data(session, recording)) {
        shrunk.case = original.case.clone();
        shrunk.hash = original.hash.clone();
    }
    // The file keeps the wider faults, which are more likely to outlast an edit.
    causes::conclude(session, (recording, repeated), narrowed);
    let cause = recording.explanation.as_ref().map(|it| &it.cause);
    let line = save(args, session, (original, shrunk), cause, rate, checks);
    lines.push(line.unwrap_or_else(|error| format!("The failure is NOT SAVED: {error:#}.")));
    Ok(lines)
}

fn shrink_and_narrow(
    session: &Session<'_>,
    (recording, repeated): (&mut Recording, &mut Option<Recording>),
) -> anyhow::Result<(Vec<String>, Option<Narrowed>)> {
    let mut narrowed = None;
    let summary = session.shrink_unless(recording, repeated, |failed, rerun| {
        narrowed = Narrowed::of(session, (failed, Some(rerun)));
        Ok(narrowed.as_ref().is_some_and(|it| !it.has_holds()))
    })?;
    Ok((Vec::from_iter(summary), narrowed))
}

fn save(
    args: &SystemArgs,
    session: &Session<'_>,
    (original, shrunk): (Failure, Option<Failure>),
    cause: Option<&Cause>,
    rate: Rate,
    checks: &[Check],
) -> anyhow::Result<String> {
    let known = |path: &Path| format!("This failure is already saved as {}.", path.display());
    let path = path_of(args, session, shrunk.as_ref().unwrap_or(&original), checks);
    if path.exists() {
        return Ok(known(&path));
    }
    let refine = |failure| refine(session, failure, rate);
    let mut failure = match shrunk.map(refine).transpose()? {
        Some(shrunk) if shrunk.seeds == 0 => shrunk,
        // Under the whole load, the failure may need the faults that shrinking has dropped.
        Some(shrunk) => {
            Some(refine(original)?).filter(|it| it.seeds == 0 || !shrunk.has_triggers()).unwrap_or(shrunk)
        }
        None => refine(original)?,
    };
    failure.sequel = sequel::find(session, &failure)?;
    // Another shard may have saved it meanwhile.
    let path = path_of(args, session, &failure, checks);
    if path.exists() {
        return Ok(known(&path));
    }
    let text = format::write(session.subject, &failure, cause, args.saved.mode.is_none());
    if let Err(error) = folder::write(&path, &text) {
        let copy = args.store.join(FOLDER).join(path.file_name().unwrap_or_default());
        folder::write(&copy, &text)?;
        anyhow::bail!("{error:#}. Copy {} there", copy.display());
    }
    let line = format!("Saved as {}. Commit it: later searches run it first.", path.display());
    if failure.seeds > 0 {
        let seeds = failure.seeds;
        return Ok(format!(
            "{line}\nNo similar run has failed, so the file checks a fix with {seeds} seeds."
        ));
    }
    Ok(line)
}

/// The file that has this failure, or else a new one.
fn path_of(args: &SystemArgs, session: &Session<'_>, failure: &Failure, checks: &[Check]) -> PathBuf {
    let mut earlier = folder::usable(args, session.subject);
    earlier.retain(|other| other.symptom == failure.symptom);
    // A file that has just passed does not stand for this failure, however similar the two are.
    let is_same = |other: &&Failure| match checks.iter().find(|it| Path::new(&it.file) == other.path) {
        Some(check) => check.valid == Validity::Invalid,
        None => other.resembles(failure),
    };
    let new = || folder::of(args).join(folder::name(failure, earlier.len()));
    earlier.iter().find(is_same).map_or_else(new, |other| other.path.clone())
}
