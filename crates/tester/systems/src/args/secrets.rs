//! Tells the [`Redaction`] what a test knows: its variables, its Compose project and its command.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use ovid_engine::MountSource;
use ovid_shell::{parent, quoted};
use ovid_trace::redaction::{HIDDEN, Redaction};

use crate::args::SystemArgs;
use crate::file::System;

/// Replaces the placeholders in a printed command by their secrets.
pub(crate) fn restore_command(args: &mut SystemArgs) -> anyhow::Result<()> {
    ensure!(
        args.hash.is_none() || args.command.iter().all(|word| !word.contains(HIDDEN)),
        "a report has replaced a credential in this command by {HIDDEN}; put it back to repeat the run"
    );
    args.command = restored(&redaction(args, None), &args.command)?;
    Ok(())
}

/// Gives a system its redaction, and replaces the placeholders in the names of its chosen tests.
pub(crate) fn attach(args: &SystemArgs, system: &mut System) -> anyhow::Result<()> {
    system.redaction = redaction(args, Some(system));
    if let Some(suite) = &mut system.test.suite {
        suite.chosen = restored(&system.redaction, &suite.chosen)?;
        for name in &suite.chosen {
            system.redaction.except_name(name);
        }
    }
    Ok(())
}

/// The redaction for all files. Without a `system`, it knows only the shell and the command.
///
/// A graded run has none of the user's secrets, and the grader parses its reports.
pub(crate) fn redaction(args: &SystemArgs, system: Option<&System>) -> Redaction {
    if args.for_grader {
        return Redaction::default();
    }
    let mut variables = read_variables(&parent(&args.file).join(".env"));
    let mut texts = vec![args.command.join(" ")];
    // These names must stay readable, even if a password is the same word.
    variables.push(("NAME".to_owned(), args.file.to_string_lossy().into_owned()));
    if let Some(system) = system {
        variables.extend(system.servers.iter().map(|it| ("HOST".to_owned(), system.name(it.id))));
        variables.extend(system.commands().flat_map(|it| it.env.clone()));
        texts.extend(system.texts().map(str::to_owned));
        add_project(system, &mut variables, &mut texts);
    }
    let words = texts.iter().flat_map(|text| text.split([' ', '\n', ';']));
    let assignments = args.command.iter().map(String::as_str).chain(words).filter_map(assignment);
    variables.extend(assignments);
    let variables = variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let mut redaction = Redaction::new(variables, texts.iter().map(String::as_str));
    if let Some(line) = args.command_line() {
        let shown = redaction.text(&with_placeholders(&redaction, args)).into_owned();
        redaction.except(&line, &shown);
    }
    redaction
}

/// On the terminal, the command that repeats a run keeps the credentials that the user has typed into it.
/// There is no variable from which ovid could take them again.
pub(crate) fn for_terminal(mut redaction: Redaction, args: &SystemArgs) -> Redaction {
    if let Some(line) = args.command_line() {
        let shown = with_placeholders(&redaction, args);
        redaction.except(&format!("-- {line}"), &format!("-- {shown}"));
    }
    redaction
}

/// The same error if it has no credential, so that callers can still tell its type.
pub(crate) fn redact_error(redaction: &Redaction, error: anyhow::Error) -> anyhow::Error {
    let text = format!("{error:#}");
    let shown = redaction.text(&text);
    if shown == text { error } else { anyhow::anyhow!(shown.into_owned()) }
}

pub(crate) fn restored(redaction: &Redaction, words: &[String]) -> anyhow::Result<Vec<String>> {
    Ok(words.iter().map(|word| redaction.restore(word)).collect::<Result<_, _>>()?)
}

fn with_placeholders(redaction: &Redaction, args: &SystemArgs) -> String {
    args.command.iter().map(|word| quoted(&redaction.word(word))).collect::<Vec<_>>().join(" ")
}

fn add_project(system: &System, variables: &mut Vec<(String, String)>, texts: &mut Vec<String>) {
    let project = system.compose.as_ref();
    variables.extend(project.iter().flat_map(|it| &it.env_files).flat_map(|it| read_variables(it)));
    for container in system.servers.iter().flat_map(|it| &it.container) {
        variables.extend(container.env.clone());
        texts.push(container.arguments.join(" "));
        let files = container.binds.iter().filter(|it| it.target.starts_with(SECRETS_FOLDER));
        let mut secrets: Vec<_> =
            files.filter_map(|it| read_small(&project?.folder.join(&it.source))).collect();
        for mount in container.root.mounts.iter().filter(|it| it.path.starts_with(SECRETS_FOLDER)) {
            if let MountSource::Text { bytes, .. } = &mount.source {
                secrets.push(String::from_utf8_lossy(bytes).into_owned());
            }
        }
        variables.extend(secrets.into_iter().map(|value| ("COMPOSE_SECRET".to_owned(), value)));
    }
}

/// A variable that a command sets itself, as in `env API_KEY=value`.
///
/// Its name gets the prefix of the secrets from texts. A placeholder could not be restored in that command.
fn assignment(word: &str) -> Option<(String, String)> {
    let (name, value) = word.split_once('=')?;
    let is_name = name.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == b'_');
    let value = value.trim_matches(['"', '\'']);
    (is_name && !value.starts_with(['$', '`', '@'])).then(|| (format!("0_{name}"), value.to_owned()))
}

/// The lines `NAME=value` of a file such as `.env`, which Compose and many suites read by themselves.
fn read_variables(path: &Path) -> Vec<(String, String)> {
    let variable = |line: &str| {
        let (name, value) = line.trim().trim_start_matches("export ").split_once('=')?;
        let value = value.trim();
        let value = match value.chars().next().filter(|it| "\"'".contains(*it)) {
            Some(quote) => value.split(quote).nth(1)?,
            None => value.split(" #").next()?.trim_end(),
        };
        (!name.starts_with('#')).then(|| (name.trim().to_owned(), value.to_owned()))
    };
    read_small(path).unwrap_or_default().lines().filter_map(variable).collect()
}

fn read_small(path: &Path) -> Option<String> {
    path.metadata().ok().filter(|it| it.is_file() && it.len() <= FILE_BYTES_MAX)?;
    fs::read_to_string(path).ok()
}

const SECRETS_FOLDER: &str = "/run/secrets";
const FILE_BYTES_MAX: u64 = 64 << 10;
