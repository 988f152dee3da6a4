//! Writes the results folder of the run that is shown, with the page that opens on its failure.

mod comparison;
mod scene;

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use anyhow::Context;
use ovid_agent::text::plural;
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_maelstrom::results::files::{self, Faults};
use ovid_maelstrom::results::report::total;
use ovid_maelstrom::run::{FinalReads, Run};
use ovid_maelstrom::workload::Tally;
use ovid_search::{Cause, Report, Results, repeatability};
use ovid_trace::capture::{self, Story};
use ovid_trace::redaction::Redaction;
use ovid_trace::{Event, History, Trace, page};
use serde::{Deserialize, Serialize};

use self::scene::Scene;
use crate::args::SystemArgs;
use crate::explanation::causes;
use crate::file::System;
use crate::run::replay;
use crate::run::{COMMANDS, Recording, Session, review};

/// The run that is shown: the failure, or the only seed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Shown {
    pub(crate) seed: u64,
    pub(crate) findings: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<Cause>,
    faults: Vec<String>,
    replay: String,
    /// Those of its flags that select a try of a late line. A seed's own are in its summary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    flags: Vec<String>,
    hash: String,
    /// `None` if the second run did not finish.
    repeatable: Option<bool>,
    page: String,
    results: String,
    /// What only the grader needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    run: Option<serde_json::Value>,
    /// All of it, for people. Like the rest, it is redacted when it is published.
    pub(crate) text: String,
}

impl Shown {
    /// Its text with `lines` after its cause, with which a report begins.
    pub(crate) fn around(&self, lines: Vec<String>) -> Vec<String> {
        let parts = self.cause.as_ref().and_then(|_| self.text.split_once("\n\n"));
        let (cause, rest) =
            parts.map_or((None, &*self.text), |(cause, rest)| (Some(format!("{cause}\n")), rest));
        cause.into_iter().chain(lines).chain([rest.to_owned()]).collect()
    }
}

/// `remarks` describe how the run came about, and `gaps` are those of all seeds.
pub(crate) fn write(
    args: &SystemArgs,
    session: &Session<'_>,
    (recording, repeated): (&Recording, Option<&Recording>),
    remarks: impl Iterator<Item = String>,
    gaps: &[String],
) -> anyhow::Result<Shown> {
    let faults = describe_faults(recording);
    let (mut report, run) = review(session.subject, recording);
    reword(&mut report, args, session.subject, recording, gaps);
    let cause = causes::of(args, session.subject, recording);
    let mut lines: Vec<_> = cause.iter().map(|it| format!("{it}\n")).chain([report.verdict()]).collect();
    lines.extend((!faults.is_empty()).then(|| format!("\nFaults:\n  {}", faults.join("\n  "))));
    lines.extend(failed_calls(session, recording)?.map(|calls| format!("\n{calls}")));
    let different_call = session.first_different_call(recording, repeated)?;
    let redaction = redaction_of(session.subject, recording);
    let explanation = lines.join("\n");

    let title = session.subject.workload.as_ref().map_or("test".to_owned(), |it| it.workload.title());
    let mut store = Results::create(&args.store, &title, args.shard.count, redaction.clone())?;
    let (results, command) =
        (store.folder().to_owned(), replay::command(args, session.subject, &recording.case));
    let replay = replay::of(args, session.subject, recording);
    if !args.for_grader {
        store.set_replay_command(&replay);
    }
    let application =
        convert(args, &recording.folder, &redaction).context("cannot convert the record of the run")?;
    let mut events = collect_files(&recording.folder, &results)?;

    store.finish(&report)?;
    files::write(&results, run.as_ref(), &report, &Faults::of(&events))?;
    write_digests(session, &results).context("cannot write images.json")?;
    recording.write_transcript(&results, &replay::header(&command, recording.hash))?;
    let call_log = args.syscall_log.then(|| recording.move_call_log(&results)).transpose()?;
    store.redact(&["trace.jsonl", "log.txt"])?;
    Scene {
        system: session.subject,
        workload: run.as_ref(),
        signs: &recording.evidence.signs,
        events: &mut events,
    }
    .mark(&report, cause.as_ref(), &explanation);
    let name = if report.validity == Validity::Valid { "messages.html" } else { "failure.html" };
    let page = match application {
        Some(it) => {
            write_story(results.join(name), events, it, (&report, cause.as_ref(), &replay), &redaction)?
        }
        None => store.write_page(name, Trace::new(events), &report)?,
    };

    lines.extend(report.remarks.iter().map(|remark| format!("\nNote: {remark}")));
    lines.push(describe_load(session.subject, recording, run.as_ref()));
    let final_reads = run.as_ref().and_then(Run::final_reads);
    lines.extend(final_reads.and_then(|reads| describe_final_reads(reads, report.validity)));
    lines.extend(remarks);
    lines.push(format!("Messages and logs: {}", page.display()));
    let comparison = comparison::write(session.subject, recording, &page, &redaction);
    lines.extend(causes::or_note(session.subject, comparison).into_iter().chain(call_log));
    if recording.is_complete {
        lines.extend(replay::first_different_line(args, &command, recording, &store));
        lines.extend(recording.debugging_advice());
        lines.extend(repeatability(recording, repeated, &replay, &redaction));
        lines.extend(different_call);
    }
    Ok(Shown {
        seed: recording.case.seed,
        findings: report.findings.into_iter().map(|finding| finding.what).collect(),
        cause,
        faults: faults.iter().map(|fault| fault.trim().to_owned()).collect(),
        replay,
        flags: replay::flags_of_try(session.subject, &recording.case),
        hash: format!("{:016x}", recording.hash),
        repeatable: repeated.filter(|it| it.is_complete).map(|it| it.hash == recording.hash),
        page: page.display().to_string(),
        results: results.display().to_string(),
        run: args.for_grader.then(|| recording.for_grader()),
        text: lines.join("\n"),
    })
}

fn redaction_of(system: &System, recording: &Recording) -> Redaction {
    let mut redaction = system.redaction.clone();
    for test in &recording.evidence.tests {
        redaction.except_name(&test.name);
    }
    redaction
}

fn describe_faults(recording: &Recording) -> Vec<String> {
    let describe = |(at, text): (Time, &str)| {
        Some(format!("{:7.3} s  {}", at.since(Time::ZERO).as_secs_f64(), text.strip_prefix("fault ")?))
    };
    recording.tape.observations().filter_map(describe).collect()
}

/// The page of a lab has no story, and its trace follows the rules of the master.
fn convert(args: &SystemArgs, folder: &Path, redaction: &Redaction) -> std::io::Result<Option<Story>> {
    if args.for_grader {
        capture::convert(folder).map(|()| None)
    } else {
        capture::convert_application(folder, redaction)
    }
}

fn write_story(
    path: PathBuf,
    mut events: Vec<Event>,
    mut story: Story,
    (report, cause, replay): (&Report, Option<&Cause>, &str),
    redaction: &Redaction,
) -> anyhow::Result<PathBuf> {
    story.verdict = redaction.text(&report.verdict()).into_owned();
    story.cause = cause.map(|it| redaction.text(&it.to_string()).into_owned());
    for event in &mut events {
        redaction.event(event);
    }
    let [title, replay] = [&report.title, replay].map(|it| redaction.text(it));
    let history = History::of(Trace::new(events));
    File::create(&path)
        .and_then(|file| page::write_story(&history, (&title, &replay), &story, BufWriter::new(file)))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

fn write_digests(session: &Session<'_>, results: &Path) -> std::io::Result<()> {
    let images = session.subject.images.digests();
    if images.is_empty() {
        return Ok(());
    }
    fs::write(results.join("images.json"), format!("{:#}\n", serde_json::json!(images)))
}

/// Puts a report into the terms of the system.
fn reword(report: &mut Report, args: &SystemArgs, system: &System, recording: &Recording, gaps: &[String]) {
    if !recording.is_complete && report.validity != Validity::Invalid && report.trouble.is_none() {
        // They would only say that the run has not reached its end.
        report.findings.clear();
    }
    if !args.for_grader && recording.tape.obstacles().next().is_some() {
        // Another remark has the reason, and the user has interrupted nothing.
        report.remarks.retain(|remark| remark != Report::INTERRUPTED);
    }
    if report.validity == Validity::Valid {
        for gap in gaps {
            report.doubt(gap.clone());
        }
    }
    let count = system.servers.len() - system.containers.spares.len();
    let servers = plural(count, "server");
    let subject = system.workload.as_ref().map_or("the test".to_owned(), |it| it.workload.title());
    let place = if count == 0 { String::new() } else { format!(" on {servers}") };
    report.title = format!("{subject}{place} of {}", args.title());
    // The run names a client after its server.
    for finding in report
        .findings
        .iter_mut()
        .filter(|it| it.what.starts_with('n') && Some(&it.what) == report.trouble.as_ref())
    {
        finding.what.insert_str(0, "The client of ");
    }
    if let Some(first) = report.findings.first_mut().filter(|it| it.what.starts_with("The client of"))
        && !recording.evidence.has_started
    {
        first.what += "\nA client must answer requests. To run a script under faults, name it under [test].";
    }
}

/// The last failed system calls of the program that has kept the system from starting, if one has.
fn failed_calls(session: &Session<'_>, recording: &Recording) -> anyhow::Result<Option<String>> {
    if recording.evidence.has_started || !recording.is_complete {
        return Ok(None);
    }
    if session.settings.logs_calls {
        return Ok(recording.evidence.failed_calls.clone());
    }
    let logged = session.repeat_with_log(&recording.case)?;
    Ok(logged.and_then(|logged| logged.evidence.failed_calls.clone()))
}

fn describe_load(system: &System, recording: &Recording, run: Option<&Run>) -> String {
    let (seconds, commands) = (recording.seconds(), plural(recording.evidence.commands, "command"));
    let counts = [
        run.map(total).map(|Tally { ok, asked, .. }| format!("{ok} of {asked} requests succeeded")),
        system.has_test().then(|| format!("{commands} ran")),
    ];
    let counts: Vec<_> = counts.into_iter().flatten().collect();
    let what = if counts.is_empty() { "The run ended".to_owned() } else { counts.join(" and ") };
    format!("\n{what} in {seconds:.1} virtual seconds.")
}

fn describe_final_reads(reads: FinalReads, validity: Validity) -> Option<String> {
    let FinalReads { rounds, took, is_at_limit, .. } = reads;
    let time = format!("{:.2} s and {}", took.as_secs_f64(), plural(rounds as usize, "round"));
    match validity {
        Validity::Valid => Some(format!("The final reads passed after {time}.")),
        _ => is_at_limit.then(|| {
            format!("The final reads still failed after {time}. To wait longer, raise `progress-timeout`.")
        }),
    }
}

/// Moves the trace, the logs and the servers' files of the run in `folder` to `results`. Returns the trace.
fn collect_files(folder: &Path, results: &Path) -> anyhow::Result<Vec<Event>> {
    for (from, to) in
        [("run.jsonl", "trace.jsonl"), ("log.txt", "log.txt"), ("logs", "node-logs"), ("files", "nodes")]
    {
        fs::rename(folder.join(from), results.join(to)).with_context(|| format!("cannot write {to}"))?;
    }
    if folder.join(COMMANDS).exists() {
        fs::rename(folder.join(COMMANDS), results.join(COMMANDS))?;
    }
    Ok(Trace::read(&[results.join("trace.jsonl")])?.events)
}
