//! `ovid test`: runs a workload against unmodified servers that a TOML [`file`] describes.
//!
//! The user's clients are the nodes of a Maelstrom run, so seeds, shrinking and checkers are those of the
//! crate `maelstrom`. A [`run`] passes lines between them and the [`cluster`], whose hosts are each a
//! [`machine`] in the engine. Its [`tasks`] [`boot`] the servers, and carry out the [`injection`] of the
//! planned [`faults`]. Beside or instead of a workload, they run the user's own [`commands`], and programs
//! state [`properties`]. [`results`] and [`reports`] present the outcome, with its [`evidence`]. The runs
//! of a [`search`] [`reuse`] the snapshots of earlier ones, which makes it cheap to try [`crash_points`].
//! The tests of a [`suite`] are judged one by one. A server may be a [`container`] with an [`image`], and
//! the services of a [`compose`] project are such servers. So are those that a test creates with [`docker`].
//! A failure is [`saved`] as a test that outlasts edits of the program.

mod aim;
mod args;
mod boot;
mod certificates;
mod cluster;
mod commands;
mod compose;
mod container;
mod control;
mod crash_points;
mod damage;
mod debugging;
mod docker;
mod document;
mod evidence;
mod faults;
mod file;
mod folder;
mod hosts;
mod image;
mod injection;
mod junit;
mod machine;
mod outline;
mod properties;
mod recovery;
mod replay;
mod reports;
mod results;
mod reuse;
mod run;
mod saved;
mod search;
mod server_folder;
mod shell;
mod signs;
mod suite;
mod tasks;
mod template;
mod tools;

use std::hash::{Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::ensure;
use ovid_engine::FixedHasher;
use ovid_maelstrom::history::Validity;
use ovid_maelstrom::session::replay::digest_of_files;

use self::args::Shard;
pub use self::args::SystemArgs;
use self::evidence::Gap;
use self::reports::{Outcome, Plan, Summary};
use self::run::{Recording, Session};

/// `files` are the embedded files with their paths in the repository.
pub fn test(args: &SystemArgs, files: &[(&str, &[u8])]) -> anyhow::Result<ExitCode> {
    env_logger::try_init().ok();
    let args = &args.resolved();
    let result = if let Some(flag) = args.debugging.flag() {
        debugging::test(args, flag).map(|()| Validity::Unknown)
    } else if args.init {
        folder::init(files, args.example.as_deref(), &args.file).map(|()| Validity::Valid)
    } else if args.only_unpack {
        image::unpack_all(&args.images).map(|()| Validity::Valid)
    } else if args.only_outline {
        outline::print().map(|()| Validity::Valid)
    } else if args.only_build {
        let build = |system: file::System| {
            suite::build(system.test.build.as_ref(), &folder::parent(&args.file).canonicalize()?)
        };
        args.system().and_then(build).map(|()| Validity::Valid)
    } else {
        reports::clear(args).and_then(|()| {
            if args.merge.is_empty() {
                return with_session(args, run_seeds);
            }
            let outcome = Outcome::merge(&args.merge)?;
            outcome.publish(args).map(|()| outcome.validity())
        })
    };
    // Status 1 must mean that the system is wrong.
    Ok(ovid_maelstrom::results::exit_code(result.unwrap_or_else(|error| {
        reports::tell_grader(args, &error);
        ovid_agent::text::print_note(&ovid_agent::text::printable(&format!("ovid: {error:#}"), "\n\t"));
        Validity::Unknown
    })))
}

/// Reads and builds the system.
fn with_session<T>(
    args: &SystemArgs,
    work: fn(&SystemArgs, &Session<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if args.for_grader {
        ovid_maelstrom::session::hide_from_programs()?;
    }
    let system = args.system()?;
    let (options, stop) = (args.options(&system), ovid_maelstrom::session::stop_on_signals()?);
    let session = Session::new(&options, &system, &stop)?;
    suite::prepare(&system.test, &folder::parent(&args.file).canonicalize()?, &session.scratch)?;
    system.project.set(folder::image(args, &session.scratch)?).expect("a system has one session");
    server_folder::attach(&system, args, &session.scratch)?;
    container::binds::attach(&system, args, &session.scratch)?;
    work(args, &session)
}

/// Also publishes the outcome.
fn run_seeds(args: &SystemArgs, session: &Session<'_>) -> anyhow::Result<Validity> {
    let system = session.subject;
    let Shard { index, count } = args.shard;
    let seed_count = args.seed_count().saturating_sub(index).div_ceil(count) as usize;
    ensure!(seed_count > 0, "--shard {}/{count} has no seeds; raise --seeds", index + 1);
    let seed =
        |place| args.seed.unwrap_or(1).wrapping_add(u64::from(index) + place as u64 * u64::from(count));

    let (checks, recurrence) = saved::check_all(args, session)?;
    let (mut summaries, mut runs, mut remarks) = (Vec::new(), None, Vec::new());
    if !args.saved.replaces_seeds()
        && recurrence.as_ref().is_none_or(|it| search::continues_after(session, args, &it.run))
    {
        let (all, recording, repeated) = if args.seed_count() == 1 {
            let (recording, repeated) = run_one(args, session, &mut remarks)?;
            (vec![Summary::of(args, system, &recording)], recording, repeated)
        } else {
            search::search(session, args, seed_count, seed)?
        };
        summaries = all;
        runs = Some((recording, repeated));
    }
    let with_breakpoint = recurrence
        .as_ref()
        .map(|it| &it.run)
        .or(runs.as_ref().map(|it| &it.0))
        .and_then(Recording::case_with_breakpoint);
    if let Some((recording, repeated)) = runs.as_mut().filter(|(it, _)| it.validity == Validity::Invalid) {
        remarks.extend(saved::shrink_and_save(args, session, (recording, repeated), &checks)?);
    } else if let Some(saved::Recurrence { run, repeated, remark }) = recurrence {
        summaries.push(Summary::of(args, system, &run));
        remarks.push(remark);
        runs = Some((run, repeated));
    }
    let mut outcome = Outcome::new(args, plan(args, session), summaries, checks);
    outcome.images = system.images.digests();
    if let Some((recording, repeated)) = &runs
        && (args.seed_count() == 1 || args.syscall_log || recording.validity != Validity::Valid)
    {
        let runs = (recording, repeated.as_ref());
        outcome.shown = Some(results::write(args, session, runs, remarks.into_iter(), &outcome.gaps())?);
    }
    outcome.publish(args)?;
    session.visit_breakpoints(with_breakpoint, args.for_grader);
    Ok(outcome.validity())
}

/// Returns the run that the flags name, and its rerun.
fn run_one(
    args: &SystemArgs,
    session: &Session<'_>,
    remarks: &mut Vec<String>,
) -> anyhow::Result<(Recording, Option<Recording>)> {
    let case = saved::chosen_case(args, session)?;
    let (mut recording, repeated) =
        if args.for_grader { (session.run_once(&case)?, None) } else { session.run_twice(&case)? };
    let mut difference = replay::difference(args, session.subject, &recording);
    if recording.evidence.crash_points_tried == 0 && args.crash_point.is_some() {
        difference.get_or_insert_with(|| "The run has not reached the point of --crash-point.".to_owned());
    }
    // A violation counts in any run.
    if recording.validity != Validity::Valid {
        remarks.extend(difference);
    } else if let Some(why) = difference.or_else(|| args.saved.doubt()) {
        recording.evidence.gap = Some(Gap::OtherRun(why));
    }
    Ok((recording, repeated))
}

fn plan(args: &SystemArgs, session: &Session<'_>) -> Plan {
    let system = session.subject;
    let (case, kinds) = (session.case(0), system.faults().into_iter());
    let mut hasher = FixedHasher::default();
    (system.digest, case.time_limit_s, format!("{:?}", case.selection)).hash(&mut hasher);
    case.holds.inspect(|count| count.hash(&mut hasher));
    system.image_ids().iter().for_each(|id| id.hash(&mut hasher));
    if let Some(servers) = system.server_folder.get() {
        digest_of_files(servers.image.first_files().iter().map(PathBuf::as_path)).hash(&mut hasher);
    }
    Plan {
        hash: format!("{:016x}", hasher.finish()),
        tests: args.tests.clone(),
        first_seed: args.seed.unwrap_or(1),
        seed_count: args.seed_count(),
        faults: kinds
            .filter(|_| !case.selection.omits_all_faults())
            .map(|kind| system.fault_name(kind))
            .collect(),
    }
}

#[cfg(test)]
mod tests;
