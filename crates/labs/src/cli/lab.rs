//! `ovid lab`: lists the labs, sets up folders for them, and checks them.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{Args, Subcommand, ValueEnum};
use ovid_grid::grid::{shell_quote, show, table};

use super::File;
use super::scripts::{self, Readers};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum LabCommand {
    /// List the labs
    List,
    /// Write an assignment and its tests to a folder; the chat room also gets starter code
    Init(InitArgs),
    /// Check a lab: its solution must pass all tests, and each deliberately wrong submission must fail the
    /// tests listed for it
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub struct InitArgs {
    /// The folder to write to; created if needed, and existing files are kept
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// The lab's name, as printed by `ovid lab list` [default: the folder's name if that is a lab, otherwise
    /// chatroom]
    #[arg(long, value_name = "NAME")]
    lab: Option<String>,
    /// For teachers: copy the whole lab, with its solution and wrong submissions, as the basis of a new lab
    #[arg(long)]
    whole: bool,
    /// The language of the chat room's starter code [default: python]
    #[arg(long, short, value_enum)]
    language: Option<Language>,
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The folder of the lab, or the name of a built-in one
    #[arg(value_name = "DIR")]
    lab: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Language {
    Python,
    Go,
    Java,
    Rust,
}

/// The only lab with starter code. Its assignment and tests are not under [`LABS`].
const CHATROOM: &str = "chatroom";
/// The folder that contains all labs except the chat room.
const LABS: &str = "labs/";

pub fn run(command: &LabCommand, files: &[File]) -> anyhow::Result<ExitCode> {
    match command {
        LabCommand::List => list(files),
        LabCommand::Init(args) => init(args, files),
        LabCommand::Check(args) => {
            let arguments = [OsStr::new("--check"), OsStr::new("--lab"), args.lab.as_os_str()];
            super::become_script("grading/grading.py", &arguments, "ovid grade", files)
        }
    }
}

/// The names and titles of the labs. The title is the first heading of the assignment.
fn labs(files: &[File]) -> Vec<Vec<String>> {
    let folder = |path: &'static str| match path.strip_prefix(LABS)?.split_once('/')? {
        (name, "README.md") => Some(name),
        _ => None,
    };
    let assignments = files.iter().filter_map(|(path, bytes)| Some((folder(path)?, *bytes)));
    let others = assignments.map(|(name, bytes)| {
        let text = String::from_utf8_lossy(bytes);
        let head = text.lines().next().unwrap_or_default().trim_start_matches("# ");
        vec![name.to_owned(), head.trim_start_matches("Lab: ").to_owned()]
    });
    let chatroom =
        vec![CHATROOM.to_owned(), "a chat room with FIFO broadcast and failure detection".to_owned()];
    std::iter::once(chatroom).chain(others).collect()
}

fn list(files: &[File]) -> anyhow::Result<ExitCode> {
    show(&table::lines(&labs(files)))?;
    Ok(ExitCode::SUCCESS)
}

fn init(args: &InitArgs, files: &[File]) -> anyhow::Result<ExitCode> {
    let labs = labs(files);
    let is_lab = |name: &str| labs.iter().any(|lab| lab[0] == name);
    let named_by_folder = args.folder.file_name().and_then(OsStr::to_str).filter(|name| is_lab(name));
    let lab = args.lab.as_deref().or(named_by_folder);
    let (is_default, lab) = (lab.is_none(), lab.unwrap_or(CHATROOM));
    if !is_lab(lab) {
        bail!("--lab {lab}: there is no such lab; `ovid lab list` lists them");
    }
    if lab != CHATROOM && args.language.is_some() {
        bail!("--language: only the lab {CHATROOM} has starter code");
    }
    if lab == CHATROOM && args.whole {
        bail!("--whole: choose another lab; {CHATROOM} is spread over several folders and cannot be copied");
    }
    let language =
        args.language.unwrap_or(Language::Python).to_possible_value().context("a language has no name")?;
    let parts = parts(lab, language.get_name(), args.whole);
    let place_of = |path: &str| {
        parts
            .iter()
            .find_map(|(from, to)| Some(args.folder.join(format!("{to}{}", path.strip_prefix(from)?))))
    };
    let places: Vec<_> = files.iter().filter_map(|(path, bytes)| Some((place_of(path)?, bytes))).collect();
    if places.is_empty() {
        bail!("this executable does not contain the lab's files; run `ovid` instead");
    }
    if let Some((path, _)) = places.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
        bail!("{} exists already, and nothing was written: choose another folder", path.display());
    }
    for (path, bytes) in &places {
        scripts::write(path, bytes, Readers::Default)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    if is_default {
        let others: Vec<&str> = labs.iter().skip(1).map(|lab| lab[0].as_str()).collect();
        show(&[format!(
            "Wrote the default lab, {CHATROOM}. --lab selects another one: {}.",
            others.join(", ")
        )])?;
    }
    show(&next_steps(&args.folder, lab, args.whole))?;
    Ok(ExitCode::SUCCESS)
}

/// The embedded folders and files to copy, each with its path in the new folder.
fn parts(lab: &str, language: &str, whole: bool) -> Vec<(String, &'static str)> {
    if whole {
        return vec![(format!("{LABS}{lab}/"), "")];
    }
    if lab != CHATROOM {
        return vec![
            (format!("{LABS}{lab}/README.md"), "ASSIGNMENT.md"),
            (format!("{LABS}{lab}/tests/"), "tests/"),
        ];
    }
    vec![
        ("docs/lab/chatroom.md".to_owned(), "ASSIGNMENT.md"),
        ("tests/chatroom/".to_owned(), "tests/"),
        (format!("examples/starters/{language}/"), ""),
    ]
}

fn next_steps(folder: &Path, lab: &str, whole: bool) -> Vec<String> {
    let quoted = shell_quote(folder);
    let folder = folder.display();
    if whole {
        return vec![
            format!("{folder} is now your own lab; README.md is its assignment. After each change, run:"),
            format!("  ovid lab check {quoted}"),
        ];
    }
    if lab != CHATROOM {
        return vec![
            format!("{folder} contains the {lab} assignment (ASSIGNMENT.md) and its tests. Next:"),
            format!("  cd {quoted}"),
            "  # write your server, then run its tests".to_owned(),
            format!("  ovid grade --lab {lab} --submission ."),
        ];
    }
    [
        format!("{folder} contains the {lab} assignment (ASSIGNMENT.md), its tests and starter code. Next:"),
        format!("  cd {quoted}"),
        "  ovid grade -k alive-single  # builds your server and runs one test; omit -k to run all".to_owned(),
        "  ./build && ovid master      # send commands by hand: try `0 start 1 10000`, then `0 alive`"
            .to_owned(),
    ]
    .into()
}
