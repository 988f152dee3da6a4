//! What `ovid test` does, from its flags to its exit status.
//!
//! It prepares the [`folders`] and takes the [`container_count`], runs the saved failures and the [`seeds`],
//! and judges a suite's [`flakiness`]. With a flag for [`debugging`], a person visits one run instead.

mod container_count;
mod debugging;
mod flakiness;
mod folders;
mod seeds;

use std::hash::{Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ovid_checkers::history::Validity;
use ovid_engine::FixedHasher;
use ovid_images::image;
use ovid_search::{Found, Reached, Scratch, Shard, Symptom, digest_of_files};
use ovid_shell::parent;
use ovid_suites::Catalog;

use crate::args::{SystemArgs, secrets};
use crate::explanation::{causes, linux};
use crate::file::{self, example, outline};
use crate::reports::coverage::Reach;
use crate::reports::notices::Notices;
use crate::reports::{self, Outcome, Plan, Summary, results};
use crate::run::evidence::Shortfall;
use crate::run::replay;
use crate::run::{Recording, Session};
use crate::schedule::{Case, exact};
use crate::search::late_lines::LateLines;
use crate::search::saved;
use crate::search::sweep::Tally;

/// `files` are the embedded files with their paths in the repository.
pub fn test(args: &SystemArgs, files: &[(&str, &[u8])]) -> anyhow::Result<ExitCode> {
    env_logger::try_init().ok();
    let mut args = args.resolved();
    let result = secrets::restore_command(&mut args).and_then(|()| dispatch(&args, files));
    if args.costs {
        ovid_search::print_costs();
    }
    // Status 1 must mean that the system is wrong.
    Ok(ovid_search::exit_code(result.unwrap_or_else(|error| {
        reports::tell_grader(&args, &error);
        let error = secrets::redact_error(&secrets::redaction(&args, None), error);
        ovid_agent::text::print_note(&ovid_agent::text::printable(&format!("ovid: {error:#}"), "\n\t"));
        Validity::Unknown
    })))
}

fn dispatch(args: &SystemArgs, files: &[(&str, &[u8])]) -> anyhow::Result<Validity> {
    if let Some(flag) = args.debugging.flag() {
        debugging::test(args, flag).map(|()| Validity::Unknown)
    } else if args.init {
        example::init(files, args.example.as_deref(), &args.file).map(|()| Validity::Valid)
    } else if let Some(days) = args.prune_images {
        image::prune(Duration::from_secs(86_400 * u64::from(days))).map(|()| Validity::Valid)
    } else if args.only_unpack {
        image::unpack_all(&args.images).map(|()| Validity::Valid)
    } else if args.only_outline {
        outline::print().map(|()| Validity::Valid)
    } else if args.only_build {
        let build = |system: file::System| {
            ovid_suites::build(system.test.build.as_ref(), &parent(&args.file).canonicalize()?)
        };
        args.system().and_then(build).map(|()| Validity::Valid)
    } else if args.only_compile {
        prepare(args).map(|_| Validity::Valid)
    } else if args.on_linux {
        // The grader judges the results.
        prepare(args).and_then(|it| linux::print(&it.system, &it.base, &it.stop)).map(|()| Validity::Unknown)
    } else {
        reports::clear(args).and_then(|()| {
            let result = if args.merge.is_empty() {
                with_session(args, run_seeds)
            } else {
                let redaction = secrets::redaction(args, None);
                Outcome::merge(&args.merge)
                    .and_then(|mut it| it.publish(args, redaction).map(|()| it.validity()))
            };
            result.inspect_err(|error| reports::write_error(args, error))
        })
    }
}

/// A system that has been read and built.
struct Prepared {
    system: file::System,
    /// The folder of its file.
    base: PathBuf,
    scratch: Scratch,
    stop: Arc<AtomicBool>,
}

fn prepare(args: &SystemArgs) -> anyhow::Result<Prepared> {
    if args.for_grader {
        ovid_search::hide_from_programs()?;
        ovid_search::watch_time_limit()?;
    }
    let (mut system, stop) = (args.system()?, ovid_search::stop_on_signals()?);
    secrets::attach(args, &mut system)?;
    let (scratch, base) = (Scratch::new(&args.store)?, parent(&args.file).canonicalize()?);
    ovid_suites::build(system.test.build.as_ref(), &base)?;
    if let Some(suite) = &mut system.test.suite {
        suite.prepare(&base, scratch.path())?;
    }
    Ok(Prepared { system, base, scratch, stop })
}

fn with_session<T>(
    args: &SystemArgs,
    work: fn(&SystemArgs, &Session<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let Prepared { mut system, scratch, stop, .. } = prepare(args)?;
    folders::attach(args, &mut system, scratch.path())?;
    let mut args = args.clone();
    args.tests = secrets::restored(&system.redaction, &args.tests)?;
    container_count::take(&args, &mut system, &stop)?;
    let session = Session::new(args.settings(&system), &system, scratch, &stop)?;
    work(&args, &session).map_err(|error| secrets::redact_error(&system.redaction, error))
}

/// Also publishes the outcome.
fn run_seeds(args: &SystemArgs, session: &Session<'_>) -> anyhow::Result<Validity> {
    let system = session.subject;
    let (seeds, Shard { index, count }) = (args.search(), args.shard);
    ensure!(seeds.own_count() > 0, "--shard {}/{count} has no seeds; raise --seeds", index + 1);
    let (catalog, notices) = (Catalog::default(), Notices::default());
    // Otherwise the report follows at once.
    let has_later_work = args.seed_count() > 1 || !session.settings.shrink_limit.is_zero();
    let summarise = |run: &Recording| {
        if has_later_work {
            notices.announce(args, system, run);
        }
        Summary::of(args, system, &catalog, run)
    };

    let (checks, recurrence) = saved::check_all(args, session)?;
    let (mut summaries, mut runs, mut remarks) = (Vec::new(), None, Vec::new());
    let (mut reached, mut tally) = (Reached::default(), Tally::default());
    let mut lines = LateLines::new(args, session);
    if !args.saved.replaces_seeds()
        && recurrence.as_ref().is_none_or(|it| seeds::continues_after(session, args, &it.run))
    {
        let found;
        (found, tally) = if args.seed_count() == 1 {
            (single_seed(args, session, &mut lines, summarise, &mut remarks)?, Tally::default())
        } else {
            seeds::search(args, session, &mut lines, summarise)?
        };
        (summaries, reached, runs) = (found.summaries, found.reached, Some((found.shown, found.repeated)));
    }
    let with_breakpoint = recurrence
        .as_ref()
        .map(|it| &it.run)
        .or(runs.as_ref().map(|it| &it.0))
        .and_then(Recording::case_with_breakpoint);
    flakiness::limit_hangs(session, &summaries, &lines);
    let (steady, ranking) = match &mut runs {
        Some(shown) => flakiness::judge(args, session, shown, &mut summaries)?,
        None => Default::default(),
    };
    if args.budget.is_none() && !ranking.is_empty() {
        // A test whose failures the ranking has excused may also have a real bug.
        seeds::finish_lines(args, &mut lines, &mut summaries, None)?;
    }
    let (late_lines, confirmed) = lines.conclude(args, &symptoms_of(&summaries))?;
    let mut rate = None;
    if let Some(confirmed) = confirmed.filter(|_| !runs.as_ref().is_some_and(|(run, _)| has_failed(run))) {
        (runs, rate) = (Some((confirmed.run, confirmed.repeated)), Some(confirmed.rate));
    }
    if let Some((recording, repeated)) = runs.as_mut().filter(|(run, _)| has_failed(run)) {
        if steady.explains(&recording.evidence) {
            remarks.push(NOT_FLAKY.to_owned());
        } else {
            let rate = rate.unwrap_or_else(|| rate_of(recording, &summaries));
            remarks.extend(saved::shrink_and_save(args, session, (recording, repeated), rate, &checks)?);
        }
    } else if let Some(saved::Recurrence { mut run, mut repeated, remark }) = recurrence {
        summaries.push(summarise(&run));
        let narrowed = causes::Narrowed::of(session, (&run, repeated.as_ref()));
        causes::conclude(session, (&mut run, &mut repeated), narrowed);
        remarks.push(remark);
        runs = Some((run, repeated));
    }
    let mut outcome = Outcome::new(args, system, plan(args, session), summaries, checks, tally);
    (outcome.steady, outcome.ranking, outcome.late_lines) = (steady, ranking, late_lines);
    outcome.coverage = Reach::new(&reached, seeds.first, parent(&args.file), args.coverage.is_some());
    if let Some((recording, repeated)) = &runs
        && (args.seed_count() == 1 || args.syscall_log || recording.validity != Validity::Valid)
    {
        let runs = (recording, repeated.as_ref());
        outcome.shown = Some(results::write(args, session, runs, remarks.into_iter(), &outcome.gaps())?);
    }
    outcome.publish(args, system.redaction.clone())?;
    session.visit_breakpoints(with_breakpoint, args.for_grader);
    Ok(outcome.validity())
}

fn has_failed(run: &Recording) -> bool {
    run.validity == Validity::Invalid || run.evidence.linux_differs.is_some()
}

/// Those that fail their seeds.
fn symptoms_of(summaries: &[Summary]) -> Vec<&Symptom> {
    summaries.iter().filter(|it| it.valid == Validity::Invalid).flat_map(|it| &it.symptom).collect()
}

/// A failure of the sweep, or of an experiment, counts as one seed's.
fn rate_of(failed: &Recording, summaries: &[Summary]) -> saved::Rate {
    let failures = summaries.iter().filter(|it| it.symptom.is_some() && it.symptom == failed.symptom).count();
    saved::Rate { failures: failures.max(1) as u64, runs: summaries.len() as u64 }
}

/// The one case that the flags name. For a saved failure without `--attempt`, that takes a search.
fn chosen_case(args: &SystemArgs, session: &Session<'_>) -> anyhow::Result<Case> {
    if let Some(path) = &args.saved.path {
        return saved::chosen_case(args, session, path);
    }
    let (system, mut case) = (session.subject, session.case(args.seed.unwrap_or(1)));
    case.reseed = args.reseed;
    case.schedule.entries = exact::read_all(system, case.seed, &args.fault)?;
    for point in &args.crash_point {
        let entry = point.entry(system).with_context(|| format!("--crash-point {point}: {NOT_ALLOWED}"))?;
        case.schedule.entries.push(entry);
    }
    Ok(case)
}

/// What a search of only one seed finds.
fn single_seed(
    args: &SystemArgs,
    session: &Session<'_>,
    lines: &mut LateLines<'_>,
    summarise: impl Fn(&Recording) -> Summary,
    remarks: &mut Vec<String>,
) -> anyhow::Result<Found<Summary, Recording>> {
    let (shown, repeated) = run_one(args, session, remarks)?;
    let reached = if args.coverage.is_some() { session.measure(&shown.case)? } else { Reached::default() };
    let mut summaries = vec![summarise(&shown)];
    seeds::finish_lines(args, lines, &mut summaries, None)?;
    Ok(Found { summaries, shown, repeated, reached })
}

/// Returns the run that the flags name, and its rerun.
fn run_one(
    args: &SystemArgs,
    session: &Session<'_>,
    remarks: &mut Vec<String>,
) -> anyhow::Result<(Recording, Option<Recording>)> {
    let case = chosen_case(args, session)?;
    // A grader lets a run shrink only when a cause is asked for.
    let is_enough = args.for_grader && session.settings.shrink_limit.is_zero();
    let (mut recording, repeated) =
        if is_enough { (session.run_once(&case)?, None) } else { session.run_twice(&case)? };
    let mut difference = replay::difference(args, session.subject, &recording)
        .map(|why| why + &saved::advice(args, session.subject).unwrap_or_default());
    if recording.evidence.crash_points_tried == 0 && !args.crash_point.is_empty() {
        difference.get_or_insert_with(|| {
            "The run has not reached the point of --crash-point, or the file does not allow its fault."
                .to_owned()
        });
    }
    // A violation counts in any run.
    if recording.validity != Validity::Valid {
        remarks.extend(difference);
    } else if let Some(why) = difference.or_else(|| args.saved.doubt()) {
        recording.evidence.gap = Some(Shortfall::OtherRun(why));
    }
    Ok((recording, repeated))
}

fn plan(args: &SystemArgs, session: &Session<'_>) -> Plan {
    let system = session.subject;
    let (case, kinds) = (session.case(0), system.faults().into_iter());
    let mut hasher = FixedHasher::default();
    (system.digest, case.time_limit_s, format!("{:?}", case.selection)).hash(&mut hasher);
    case.holds.inspect(|count| count.hash(&mut hasher));
    (!case.machine.is_empty()).then(|| case.machine.hash(&mut hasher));
    system.image_ids().iter().for_each(|id| id.hash(&mut hasher));
    if let Some(servers) = &system.folders().server_folder {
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

const NOT_ALLOWED: &str = "the file does not allow its fault";
const NOT_FLAKY: &str = "The test is not flaky, so its failure is not saved. To save that of another test, choose \
                         it with --test.";
