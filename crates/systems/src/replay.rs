//! The command that repeats a run, and the check that it has done so.

use std::path::{Path, PathBuf};

use ovid_agent::sorted::SortedSet;
use ovid_maelstrom::session::recording::{Case, earlier_transcript};
use ovid_maelstrom::session::replay::{RunHash, digest_of_files, quoted};

use crate::args::SystemArgs;
use crate::file::System;
use crate::machine::inherited_variables;
use crate::run::Recording;
use crate::saved::{self, Attempt};

/// The whole command.
pub(crate) fn of(args: &SystemArgs, system: &System, recording: &Recording) -> String {
    let mut words = vec![command(args, system, &recording.case)];
    words.extend(recording.is_complete.then(|| format!("--hash {}", hash_of(system, recording))));
    words.extend(args.command_line().map(|line| format!("-- {line}")));
    words.join(" ")
}

/// The command up to its hash.
pub(crate) fn command(args: &SystemArgs, system: &System, case: &Case) -> String {
    let mut words = vec!["ovid test".to_owned()];
    words.extend(args.command.is_empty().then(|| quoted(&args.file.to_string_lossy())));
    let attempt = Attempt::of(case);
    words.push(attempt.as_ref().map_or_else(|| format!("--seed {}", case.seed), |it| it.flags()));
    let case = attempt.as_ref().map_or(case, |it| &it.base);
    words.extend(args.tests.iter().map(|name| format!("--test {}", quoted(name))));
    let in_file = system.options.time_limit_s();
    words.extend((case.time_limit_s != in_file).then(|| format!("--time-limit {}", case.time_limit_s)));
    let point = case.crash_point.filter(|_| case.selection.keeps_fault(crate::faults::CHOSEN_CRASH));
    words.extend(point.map(|point| format!("--crash-point {point}")));
    words.extend(case.selection.faults.iter().map(|numbers| format!("--only-faults {numbers}")));
    words.extend(case.holds.map(|count| format!("--holds {count}")));
    words.extend(case.selection.requests.iter().map(|numbers| format!("--only-requests {numbers}")));
    words.extend(
        args.server_folder.iter().map(|it| format!("--server-folder {}", quoted(&it.to_string_lossy()))),
    );
    words.join(" ")
}

pub(crate) fn hash_of(system: &System, recording: &Recording) -> RunHash {
    let mut files = system.project.get().expect("the session has begun").1.first_files();
    files.extend(system.server_folder.get().into_iter().flat_map(|it| it.image.first_files()));
    let words: SortedSet<_> =
        system.texts().flat_map(|text| text.split([' ', '\n', '\'', '"', ';'])).collect();
    let programs: Vec<_> = words.into_iter().filter_map(crate::shell::in_path).collect();
    let files = digest_of_files(files.iter().map(PathBuf::as_path)) ^ system.digest;
    let (hash, images) =
        (RunHash::new(recording.hash, files, &programs, &inherited_variables()), system.images.digests());
    if images.is_empty() { hash } else { hash.with_images(&images) }
}

/// Says why a run is not that of `--hash`, unless it is.
pub(crate) fn difference(args: &SystemArgs, system: &System, recording: &Recording) -> Option<String> {
    let expected = args.hash.as_ref().filter(|_| recording.is_complete)?;
    let difference = hash_of(system, recording).difference_from(expected)?;
    Some(difference + &saved::advice(args, system).unwrap_or_default())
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
    results: &Path,
) -> Option<String> {
    let (folder, transcript) = earlier_transcript(results, &header(command, args.hash.as_ref()?.run()))?;
    Some(format!("The other run is in {}. {}", folder.display(), recording.difference_from(&transcript)?))
}
