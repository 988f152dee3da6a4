//! The command that repeats a run, and the check that it has done so.

use std::path::PathBuf;

use ovid_agent::sorted::SortedSet;
use ovid_search::{Results, RunHash, digest_of_files, earlier_transcript};
use ovid_shell::quoted;

use crate::args::SystemArgs;
use crate::file::System;
use crate::file::date;
use crate::run::Recording;
use crate::run::machines;
use crate::schedule::crash_point::CrashPoint;
use crate::schedule::{Case, GAP_FAULT, exact};

/// The whole command.
pub(crate) fn of(args: &SystemArgs, system: &System, recording: &Recording) -> String {
    let mut words = vec![command(args, system, &recording.case)];
    let is_whole = recording.is_complete && !recording.is_partial;
    words.extend(is_whole.then(|| format!("--hash {}", hash_of(system, recording))));
    words.extend(args.command_line().map(|line| format!("-- {line}")));
    words.join(" ")
}

/// The whole command, for a case of which only an excerpt has run.
pub(crate) fn without_hash(args: &SystemArgs, system: &System, case: &Case) -> String {
    command(args, system, case) + &args.command_line().map_or_default(|line| format!(" -- {line}"))
}

/// The command up to its hash.
pub(crate) fn command(args: &SystemArgs, system: &System, case: &Case) -> String {
    let mut words = vec!["ovid test".to_owned()];
    words.extend(args.command.is_empty().then(|| quoted(&args.file.to_string_lossy())));
    let attempt = &case.schedule.attempt;
    words.push(attempt.as_ref().map_or_else(|| format!("--seed {}", case.seed), |it| it.flags()));
    words.extend((!args.omit.is_empty()).then(|| format!("--omit {}", quoted(&args.omit.join(",")))));
    let kinds: Vec<_> = args.faults.iter().map(|&kind| system.fault_name(kind)).collect();
    words.extend((!kinds.is_empty()).then(|| format!("--faults {}", kinds.join(","))));
    words
        .extend(args.images.iter().filter(|_| !args.for_grader).map(|it| format!("--images {}", quoted(it))));
    let tests = if case.selection.tests.is_empty() { &args.tests } else { &case.selection.tests };
    words.extend(tests.iter().map(|name| format!("--test {}", quoted(name))));
    words.extend(variation(system, case).map(|(flag, value)| format!("{flag} {value}")));
    if args.date.is_some() || system.inherits && !system.has_date {
        words.push(format!("--date {}", date::format(system.layout.epoch_ns)));
    }
    words.extend(
        args.server_folder.iter().map(|it| format!("--server-folder {}", quoted(&it.to_string_lossy()))),
    );
    words.join(" ")
}

/// The flags that select the run of a case among those of its seed, each as one word.
pub(crate) fn flags(system: &System, case: &Case) -> Vec<String> {
    variation(system, case).map(|(flag, value)| format!("{flag}={value}")).collect()
}

/// Empty unless the case is a try of a late line.
pub(crate) fn flags_of_try(system: &System, case: &Case) -> Vec<String> {
    if case.late_line.is_some() { flags(system, case) } else { Vec::new() }
}

/// How a case differs from the plain run of its seed, as flags with their values.
fn variation(system: &System, case: &Case) -> impl Iterator<Item = (&'static str, String)> {
    let attempt = &case.schedule.attempt;
    let machine = attempt.as_ref().map_or_else(|| machines::for_replay(system, case), |it| it.base.machine);
    let case = attempt.as_ref().map_or(case, |it| &it.base);
    let time_limit_s = Some(case.time_limit_s).filter(|it| *it != system.time_limit_s);
    let gaps = case.schedule.gaps().filter(|_| case.selection.keeps_fault(GAP_FAULT));
    let points = gaps.map(|it| ("--crash-point", Some(CrashPoint::of(system, it).to_string())));
    let faults = exact::flags(system, &case.schedule.entries).map(|it| ("--fault", Some(word(&it))));
    let points: Vec<_> = points.chain(faults).collect();
    let flags = [
        ("--reseed", case.reseed.map(|it| it.to_string())),
        ("--only-faults", case.selection.faults.as_ref().map(ToString::to_string)),
        ("--late-line", case.late_line.as_ref().map(|it| word(&it.to_string()))),
        ("--holds", case.holds.map(|it| it.to_string())),
        ("--machine", (!machine.is_empty()).then(|| machine.to_string())),
        ("--hold-point", case.hold_point.map(|it| it.to_string())),
        ("--only-requests", case.selection.requests.as_ref().map(ToString::to_string)),
    ];
    let first = [("--time-limit", time_limit_s.map(|it| it.to_string()))];
    first.into_iter().chain(points).chain(flags).filter_map(|(flag, value)| Some((flag, value?)))
}

/// A shell needs no quotes around commas and equals signs.
fn word(text: &str) -> String {
    let bare = text.replace([',', '='], "");
    if quoted(&bare) == bare { text.to_owned() } else { quoted(text) }
}

pub(crate) fn hash_of(system: &System, recording: &Recording) -> RunHash {
    let mut files = system.folders().image.first_files();
    files.extend(system.folders().server_folder.iter().flat_map(|it| it.image.first_files()));
    let words: SortedSet<_> =
        system.texts().flat_map(|text| text.split([' ', '\n', '\'', '"', ';'])).collect();
    let programs: Vec<_> = words.into_iter().filter_map(ovid_shell::in_path).collect();
    let files = digest_of_files(files.iter().map(PathBuf::as_path)) ^ system.digest;
    let hash = RunHash::new(recording.hash, files, &programs, &system.folders().variables());
    let images = system.images.digests();
    let hash = if images.is_empty() { hash } else { hash.with_images(&images) };
    if system.inherits {
        hash.with_surroundings(&system.folders().source, system.layout.epoch_ns)
    } else {
        hash
    }
}

/// Says why a run is not that of `--hash`, unless it is.
pub(crate) fn difference(args: &SystemArgs, system: &System, recording: &Recording) -> Option<String> {
    let expected = args.hash.as_ref().filter(|_| recording.is_complete)?;
    hash_of(system, recording).difference_from(expected)
}

/// The first line of a transcript, by which a replay finds it.
pub(crate) fn header(command: &str, hash: u64) -> String {
    format!("{command} --hash {hash:016x}")
}

/// Shows where a run leaves that of `--hash`, if the latter is stored beside `results`.
pub(crate) fn first_different_line(
    args: &SystemArgs,
    command: &str,
    recording: &Recording,
    results: &Results,
) -> Option<String> {
    let (folder, transcript) = earlier_transcript(
        results.folder(),
        &header(command, args.hash.as_ref()?.run()),
        &results.redaction,
    )?;
    Some(format!(
        "The other run is in {}. {}",
        folder.display(),
        recording.difference_from(&transcript, &results.redaction)?
    ))
}
