//! The folder of the saved failures, which all system files beside it share. No host sees it.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use ovid_agent::text::printable;

use super::failure::{Failure, Owner};
use super::format;
use crate::args::SystemArgs;
use crate::file::System;
use crate::file::document;

/// Why a command leaves out a file.
pub(super) struct Omission {
    pub(super) why: String,
    /// Whether the file belongs to another system, and so needs no note.
    pub(super) is_expected: bool,
}

impl Omission {
    pub(super) fn describe(&self, path: &Path) -> String {
        printable(&format!("{} does not run: {}", path.display(), self.why), "").into_owned()
    }
}

pub(super) fn of(args: &SystemArgs) -> PathBuf {
    args.file.with_file_name(FOLDER)
}

pub(super) fn list(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries.and_then(Iterator::collect::<Result<Vec<_>, _>>),
    };
    let entries = entries.with_context(|| format!("cannot read {}", folder.display()))?;
    // Editors and macOS leave hidden files with the same extension.
    let visible = entries.iter().filter(|it| !it.file_name().as_encoded_bytes().starts_with(b"."));
    let mut paths: Vec<_> = visible.map(fs::DirEntry::path).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it.eq_ignore_ascii_case("toml")));
    paths.sort();
    Ok(paths)
}

pub(super) fn load(
    args: &SystemArgs,
    system: &System,
    path: &Path,
) -> anyhow::Result<Result<Failure, Omission>> {
    ensure!(path.is_file(), "{} is not a file", path.display());
    let source = document::read(path, "")?;
    let (key, name, is_expected) =
        match format::owner(&source).map_err(|it| it.in_file(path))?.redacted(system) {
            owner if owner == Owner::of(args).redacted(system) => {
                let failure = format::read(system, owner, &source).map_err(|it| it.in_file(path))?;
                return Ok(Ok(Failure { path: path.to_owned(), ..failure }));
            }
            Owner::System(name) => ("system", name.clone(), args.file.with_file_name(name).exists()),
            Owner::Command(line) => ("command", format!("-- {line}"), args.command.is_empty()),
        };
    let why = format!("it belongs to `ovid test {name}`. If that is this test, change its key `{key}`");
    Ok(Err(Omission { why, is_expected }))
}

/// The failures of this test that can be read.
pub(super) fn usable(args: &SystemArgs, system: &System) -> Vec<Failure> {
    list(&of(args)).iter().flatten().filter_map(|path| load(args, system, path).ok()?.ok()).collect()
}

/// Those of the files that ovid has saved unasked, and that the user has not chosen to keep, either by
/// removing their mark or by adding them to Git.
pub(super) fn provisional(paths: &[PathBuf]) -> Vec<PathBuf> {
    let is_marked = |path: &Path| {
        path.is_file() && document::read(path, "").is_ok_and(|source| format::is_provisional(&source))
    };
    let is_in_git = |path: &Path| {
        ovid_engine::allow_children();
        let mut git = Command::new("git");
        git.args(["--literal-pathspecs", "ls-files", "--error-unmatch", "--"]).args(path.file_name());
        git.current_dir(ovid_shell::parent(path)).output().is_ok_and(|it| it.status.success())
    };
    paths.iter().filter(|path| is_marked(path) && !is_in_git(path)).cloned().collect()
}

/// `rank` counts the earlier failures with this symptom. Shards that find one failure choose the same name.
pub(super) fn name(failure: &Failure, rank: usize) -> String {
    let (Owner::System(owner) | Owner::Command(owner)) = &failure.owner;
    let title = failure.test.as_deref().unwrap_or(owner.trim_end_matches(".toml"));
    let words = title.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut title: String = words.flat_map(|word| [word, "-"]).collect();
    title.truncate(TITLE_BYTES_MAX);
    let digest = ovid_engine::hash(&(owner, &failure.symptom, failure.hash.conditions(), rank));
    format!("{title}{:08x}.toml", digest >> 32)
}

/// Another shard sees either the whole file or nothing.
pub(super) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let draft = path.with_extension(ovid_search::unique_number().to_string());
    let result = fs::create_dir_all(ovid_shell::parent(path))
        .and_then(|()| fs::write(&draft, text))
        .and_then(|()| fs::rename(&draft, path));
    let _ = fs::remove_file(draft);
    result.with_context(|| format!("cannot write {}", path.display()))
}

pub(crate) const FOLDER: &str = "ovid-regressions";
const TITLE_BYTES_MAX: usize = 60;
