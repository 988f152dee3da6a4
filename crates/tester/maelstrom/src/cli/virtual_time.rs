//! `ovid maelstrom test --virtual-time`: runs the [`nodes`] in the engine, so that a seed decides the whole
//! run.

mod command;
mod confinement;
mod nodes;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context as _;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::{plural, print_result, printable};
use ovid_checkers::history::Validity;
use ovid_checkers::sanitizers::Reports;
use ovid_engine::NamedHost;
use ovid_search::{
    Found, RunHash, STOP_FOLDER, Scratch, Seeds, Site, digest_of_files, earlier_transcript, leak_notes,
    repeatability,
};

use self::nodes::Nodes;
use super::args::TestArgs;
use crate::nemesis::Fault;
use crate::results::report;
use crate::results::store::Store;

type Session<'a> = ovid_search::Session<'a, Nodes<'a>>;
type Recording = ovid_search::Recording<Reports>;

pub(super) fn test(args: &TestArgs, stop: &Arc<AtomicBool>) -> anyhow::Result<Validity> {
    env_logger::try_init().ok();
    let (path, options) = (super::process::find(&args.bin)?, args.options()?);
    let scratch = Scratch::new(&args.store)?;
    let mounts = args.for_grader.as_ref().map(|_| confinement::mounts(scratch.path())).transpose();
    let mounts = mounts.context("cannot give the nodes their own files")?.unwrap_or_default();
    let session = Session::new(args.search(), Nodes { path, args, options, mounts }, scratch, stop)?;
    if args.debugging.flag().is_some() {
        return debug_seed(&session).map(|()| Validity::Unknown);
    }
    let (mut recording, mut repeated, mut lines) = search(&session)?;
    let with_breakpoint = recording.case_with_breakpoint();
    let expected = args.stepping.hash.as_ref().filter(|_| recording.is_complete);
    let difference = expected.and_then(|expected| hash_of(&session, &recording).difference_from(expected));
    lines.extend(session.shrink(&mut recording, &mut repeated)?);
    let is_repeatable = repeated.as_ref().is_some_and(|it| it.hash == recording.hash);
    if is_repeatable && recording.symptom.is_some() && recording.explanation.is_none() {
        recording.explanation = session.explain_by_omission(&recording)?;
    }
    let validity = present(&session, &recording, repeated.as_ref(), difference, lines)?;
    session.visit_breakpoints(with_breakpoint, args.for_grader.is_some());
    Ok(validity)
}

/// Runs the seeds. Returns the first run that is not valid (or the last run, if all are valid), a rerun of
/// it, and a summary.
fn search(session: &Session<'_>) -> anyhow::Result<(Recording, Option<Recording>, Vec<String>)> {
    let args = session.subject.args;
    let (first, count) = (args.seeds().next().unwrap_or_default(), args.test_count);
    // The grader repeats a failure itself, unless it asks for shrinking, which needs the rerun.
    let repeats_last = args.for_grader.is_none() || args.stepping.shrink_limit.is_some_and(|it| it > 0);
    if count == 1 && repeats_last {
        let (recording, repeated) = session.run_twice(&session.case(first))?;
        return Ok((recording, repeated, Vec::new()));
    }
    let seeds = Seeds { repeats_last, ..Seeds::new(first, count) };
    let leaks = |run: &Recording| (run.case.seed, run.leaks().map(str::to_owned).collect::<Vec<_>>());
    let Found { mut summaries, shown, repeated, .. } = session.search(&seeds, leaks, |_| false, None)?;
    // The run that is shown has its own notes.
    summaries.pop();
    let summary = match (shown.validity, summaries.len()) {
        (Validity::Valid, _) => format!("All {count} seeds from {first} on are valid. The last is shown."),
        (_, 0) => "The search stopped at its first seed.".to_owned(),
        (_, passed) => format!("Before this seed, {} passed.", plural(passed, "seed")),
    };
    let earlier = summaries.iter().flat_map(|(seed, leaks)| leaks.iter().map(|leak| (*seed, leak.as_str())));
    Ok((shown, repeated, [vec![summary], leak_notes(earlier)].concat()))
}

fn debug_seed(session: &Session<'_>) -> anyhow::Result<()> {
    let args = session.subject.args;
    let named = |&number| NamedHost { number, name: format!("n{number}"), is_server: true };
    let for_grader = args.trace_file.as_ref().and_then(|file| file.parent());
    let case = session.case(args.seed.expect("the flags have been checked"));
    // Only a run shows which nodes join.
    let mut nodes: SortedSet<u32> = session.subject.options.run.nodes.iter().copied().collect();
    if session.subject.options.run.faults.contains(&Fault::Membership) {
        nodes.extend(session.run_once(&case)?.tape.writers());
    }
    let site = Site {
        hosts: nodes.iter().map(named).collect(),
        folder: for_grader.map_or_else(|| args.store.join(STOP_FOLDER), Path::to_owned),
        sources: None,
        hash: args.stepping.hash.as_ref().map(RunHash::run),
        is_for_grader: args.for_grader.is_some(),
    };
    let text = session.debug((&args.debugging, site), &case, |failed| session.search_seeds(failed))?;
    if args.for_grader.is_some() {
        print_result(&serde_json::json!({"stopped": text}).to_string())?;
    }
    Ok(())
}

fn hash_of(session: &Session<'_>, recording: &Recording) -> RunHash {
    let files = session.subject.args.arguments.iter().map(Path::new).chain([session.subject.path.as_path()]);
    // Nodes get their own values of these two.
    let given = std::env::vars_os().filter(|(name, _)| name != "PWD" && name != "TMPDIR");
    let variables: Vec<_> = ovid_engine::without_session(given).into_iter().collect();
    RunHash::new(recording.hash, digest_of_files(files), &[], &variables)
}

/// Writes the results folder, and prints the verdict and whether the run is repeatable. `difference`
/// says why it is not the run of `--hash`.
fn present(
    session: &Session<'_>,
    recording: &Recording,
    repeated: Option<&Recording>,
    difference: Option<String>,
    mut lines: Vec<String>,
) -> anyhow::Result<Validity> {
    let different_call = session.first_different_call(recording, repeated)?;
    let mut run = session.subject.options.new_run(&recording.case, true);
    let mut store = Store::create(&session.subject.options)?;
    if session.subject.args.stepping.syscall_log {
        // The grader keeps only the folder of the trace.
        let for_grader = session.subject.args.trace_file.as_ref().and_then(|file| file.parent());
        lines.push(recording.move_call_log(for_grader.unwrap_or(store.folder()))?);
    }
    let trace = store.play(recording, &mut run, &session.subject.options)?;
    let mut report = session.subject.report_on(&run, recording);
    match difference {
        Some(difference) if report.validity == Validity::Valid => report.doubt(difference),
        difference => lines.extend(difference),
    }
    if session.subject.args.for_grader.is_some() {
        store.end_trace()?;
        report::print_for_grader(&report, &run, Some(&recording.for_grader()))?;
        return Ok(report.validity);
    }
    let command = command::repeating(std::env::args_os(), session.subject.args, &recording.case, None)?;
    let hash = hash_of(session, recording);
    let replay = command::repeating(std::env::args_os(), session.subject.args, &recording.case, Some(&hash))?;
    store.results.set_replay_command(&replay);
    store.write(&run, &report)?;
    let redaction = &store.results.redaction;
    let earlier = earlier_transcript(store.folder(), &command, redaction);
    recording.write_transcript(store.folder(), &command)?;
    store.results.redact(&[])?;
    if let Some(explanation) = &recording.explanation {
        let passing = |run: &Recording| {
            command::repeating(std::env::args_os(), session.subject.args, &run.case, None).unwrap_or_default()
        };
        print_result(&printable(&redaction.text(&format!("{}\n", explanation.cause(passing))), "\n"))?;
    }
    report::print(&report, &run, &store.results)?;
    if recording.is_complete {
        lines.extend(recording.debugging_advice());
        lines.extend(repeatability(recording, repeated, &replay, redaction));
        lines.extend(different_call);
        lines.extend(earlier.map(|(path, text)| match recording.difference_from(&text, redaction) {
            None => format!("The earlier run in {} gave the same transcript.", path.display()),
            Some(difference) => format!(
                "This run differs from the earlier one in {}, as expected if you changed the program. \
                 {difference}",
                path.display()
            ),
        }));
    }
    if report.validity != Validity::Valid && !session.subject.args.no_trace {
        let page = store.results.write_page("failure.html", trace, &report)?;
        lines.push(format!("Messages and standard error: {}", page.display()));
    }
    // The user has typed these words, and needs them all to repeat the run.
    let mut redaction = redaction.clone();
    redaction.except(&replay, &replay);
    print_result(&printable(&redaction.text(&lines.join("\n")), "\n"))?;
    Ok(report.validity)
}
