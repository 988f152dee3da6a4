//! Keeps a failure as a test. docs/build/regressions.md is the manual.
//!
//! A seed names a run of one program only. So a run leaves a [trail](crate::schedule::watchers::trail) of its
//! hosts' steps, and a [`failure`] describes each of its faults by a
//! [trigger](crate::schedule::watchers::trigger): the steps that the fault has followed. A hold is described
//! by its line in the [`source`], and by its [`sequel`]. [`saving`] writes it in a [`format`](mod@format) for
//! people, into a [`folder`] of the user's. Later commands [`search`] around it: each [`attempt`] has
//! [`rounds`] of the faults after similar steps, and a [`sweep`] tries the gaps around those steps. The
//! result is a [`check`]. The failure's [`rate`] says how many runs must pass.
//!
//! **Invariants.**
//! - An attempt depends only on the files and on its number, so one command repeats it.
//! - An attempt injects only faults that the system's file allows today.
//! - A saved failure passes only if each of its triggers has fired in a run that has passed.
//! - A file that the user has neither asked for nor kept changes a verdict only by failing.

mod attempt;
mod check;
mod failure;
mod folder;
mod format;
mod rate;
mod rounds;
mod saving;
mod search;
mod sequel;
mod source;
mod sweep;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use ovid_agent::text::print_note;
use ovid_checkers::history::Validity;
use ovid_shell::quoted;

pub(crate) use self::check::Check;
pub(crate) use self::failure::Failure;
pub(crate) use self::folder::FOLDER;
pub(crate) use self::rate::Rate;
pub(crate) use self::saving::shrink_and_save;
pub(crate) use self::search::search_around;
use crate::args::SystemArgs;
use crate::args::saved::{ALL_ATTEMPTS, Mode};
use crate::file::System;
use crate::run::replay;
use crate::run::{Recording, Session};
use crate::schedule::Case;

/// A run in which a saved failure has failed again.
pub(crate) struct Recurrence {
    pub(crate) run: Recording,
    pub(crate) repeated: Option<Recording>,
    pub(crate) remark: String,
}

/// Runs the saved failures that the flags ask for. Also returns the first that has failed.
pub(crate) fn check_all(
    args: &SystemArgs,
    session: &Session<'_>,
) -> anyhow::Result<(Vec<Check>, Option<Recurrence>)> {
    let (mut checks, mut first) = (Vec::new(), None);
    let paths = chosen_files(args)?;
    let is_asked = args.saved.mode.is_some() || args.saved.path.is_some();
    let provisional = if is_asked { Vec::new() } else { folder::provisional(&paths) };
    for path in paths {
        let is_provisional = provisional.contains(&path);
        match folder::load(args, session.subject, &path)
            .map(|it| it.and_then(|it| admit(args, session.subject, it)))
        {
            Ok(Ok(failure)) => {
                let (check, recurrence) = check_one(args, session, &failure)?;
                checks.push(check.weighed(is_provisional));
                first = first.or(recurrence);
            }
            Ok(Err(omission)) if omission.is_expected && args.saved.path.is_none() => {}
            Ok(Err(omission)) => print_note(&omission.describe(&path)),
            Err(error) => checks.push(Check::unusable(&path, &error).weighed(is_provisional)),
        }
    }
    if let Some(path) = args.saved.path.as_ref().filter(|_| args.saved.replaces_seeds()) {
        ensure!(!checks.is_empty(), "{} has no saved failure to run for {}", path.display(), args.title());
    }
    Ok((checks, first))
}

/// The attempt of `--attempt` around the failure in a file, or else the first that fails.
pub(crate) fn chosen_case(args: &SystemArgs, session: &Session<'_>, path: &Path) -> anyhow::Result<Case> {
    let failure = load(args, session.subject, path)?;
    if let Some(number) = args.saved.attempt {
        return Ok(attempt::case(session, &failure, number));
    }
    let run = search_around(session, &failure, args.saved.attempts)?.failed.with_context(|| {
        format!("no run around {} fails; choose one with --attempt, such as 1", path.display())
    })?;
    Ok(run.case.clone())
}

pub(crate) fn load(args: &SystemArgs, system: &System, path: &Path) -> anyhow::Result<Failure> {
    folder::load(args, system, path)?.map_err(|it| anyhow::anyhow!(it.describe(path)))
}

/// A sentence to append when the run of `--hash` can no longer be repeated.
pub(crate) fn advice(args: &SystemArgs, system: &System) -> Option<String> {
    if args.saved.path.is_some() {
        return Some(ALL_ATTEMPTS.to_owned());
    }
    let failures = (mode(args) != Mode::Off).then(|| folder::usable(args, system))?;
    let path = quoted(&failures.iter().find(|it| Some(it.case.seed) == args.seed)?.path.to_string_lossy());
    Some(format!(
        " A failure of this seed is saved: `--saved {path}` in place of these flags searches around it."
    ))
}

/// A graded program's folder must neither add runs nor get files.
fn mode(args: &SystemArgs) -> Mode {
    if args.for_grader || args.server_folder.is_some() {
        Mode::Off
    } else {
        args.saved.mode.unwrap_or(Mode::On)
    }
}

fn is_search(args: &SystemArgs) -> bool {
    args.saved.path.is_none() && (args.seed.is_none() || args.seed_count() > 1)
}

fn chosen_files(args: &SystemArgs) -> anyhow::Result<Vec<PathBuf>> {
    match &args.saved.path {
        Some(_) if args.saved.attempt.is_some() => Ok(Vec::new()),
        Some(path) if path.is_dir() => folder::list(path),
        Some(path) => {
            path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
            Ok(vec![path.clone()])
        }
        None if mode(args) == Mode::Off || !is_search(args) => Ok(Vec::new()),
        None => {
            // A file's shard does not depend on the other files, which a shard may add meanwhile.
            let shard_of =
                |path: &PathBuf| ovid_engine::hash(&path.file_name()) % u64::from(args.shard.count);
            let paths = folder::list(&folder::of(args))?.into_iter();
            Ok(paths.filter(|path| shard_of(path) == u64::from(args.shard.index)).collect())
        }
    }
}

/// A flag that limits the runs also leaves out the failures that need more.
fn admit(args: &SystemArgs, system: &System, failure: Failure) -> Result<Failure, folder::Omission> {
    let is_chosen = |name: &String| args.tests.iter().any(|it| system.redaction.name(it) == *name);
    let lacks_test = failure.test.as_ref().is_some_and(|it| !args.tests.is_empty() && !is_chosen(it));
    let flags = [
        ("--test", lacks_test),
        ("--only-faults", args.only_faults.is_some() && !failure.faults.is_empty()),
        ("--only-requests", args.only_requests.is_some()),
        ("--holds", args.holds.is_some() && failure.hold.is_some()),
    ];
    match flags.iter().find(|(_, excludes)| *excludes) {
        Some((flag, _)) => Err(folder::Omission { why: format!("{flag} excludes it"), is_expected: false }),
        None => Ok(failure),
    }
}

fn check_one(
    args: &SystemArgs,
    session: &Session<'_>,
    failure: &Failure,
) -> anyhow::Result<(Check, Option<Recurrence>)> {
    loop {
        let found = search_around(session, failure, args.saved.attempts)?;
        let mut check = Check::of(session, failure, &found);
        if check.valid == Validity::Valid {
            let attempts = args.saved.attempts.unwrap_or(failure.attempts);
            sequel::first_missed(session, failure, attempts)?.inspect(|line| check.note_missed(line));
        }
        let Some(run) = found.failed else { return Ok((check, None)) };
        let repeated = session.repeat(&run.case)?;
        if !session.blame_snapshot(&run, repeated.as_ref())? {
            check.replay = Some(replay::of(args, session.subject, &run));
            let remark = format!("This run comes from the saved failure {}.", check.file);
            return Ok((check, Some(Recurrence { run, repeated, remark })));
        }
    }
}
