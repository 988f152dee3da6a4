//! `ovid lab`: lists the labs, sets up folders for them, and checks them.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Subcommand};
use ovid_agent::text::{print_result, table};

use super::File;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum LabCommand {
    /// List the labs
    List,
    /// Write a lab's handout to a folder: the assignment, the visible tests and starter code
    Init(InitArgs),
    /// Check a lab: its solution must pass all tests, and each deliberately wrong submission must fail the
    /// tests listed for it
    Check(CheckArgs),
    /// Show what this machine supports for grading, and how to enable what is missing
    Doctor,
}

#[derive(Debug, Args)]
pub struct InitArgs {
    /// The folder to write to; created if needed, and existing files are kept
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// A name from `ovid lab list`, or the folder of your own lab [default: the name of DIR if that is a lab,
    /// otherwise chatroom]
    #[arg(long, value_name = "NAME")]
    lab: Option<OsString>,
    /// For teachers: copy the whole lab, with its solution and wrong submissions, as the basis of a new lab
    #[arg(long)]
    whole: bool,
    /// The language of the starter code: python, go, java, rust, or a folder in your own lab's starters/
    /// [default: python]
    #[arg(long, short)]
    language: Option<String>,
    /// Update the assignment and the tests of the handout in DIR, and keep your code and your own tests
    #[arg(long, conflicts_with_all = ["whole", "language"])]
    refresh: bool,
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The folder of the lab, or the name of a built-in one
    #[arg(value_name = "DIR")]
    lab: PathBuf,
    /// Grade up to N mechanically changed copies of the lab's Python reference instead, and list those that
    /// pass
    #[arg(long, value_name = "N")]
    mutants: Option<u32>,
    /// Run every test in real time, without the search [default: the clock in lab.json, otherwise virtual
    /// time where it works]
    #[arg(long, conflicts_with = "mutants")]
    real_time: bool,
}

/// The first lab. Its assignment and tests are not under [`LABS`].
const CHATROOM: &str = "chatroom";
/// The folder that contains all labs except the chat room.
const LABS: &str = "labs/";

pub(super) fn run(command: &LabCommand, files: &[File]) -> anyhow::Result<ExitCode> {
    match command {
        LabCommand::List => list(files),
        LabCommand::Init(args) => init(args, files),
        LabCommand::Doctor => super::become_script("grading/grading.py", &["--doctor"], "ovid grade", files),
        LabCommand::Check(args) => {
            let mutants = args.mutants.map(|count| OsString::from(format!("--mutants={count}")));
            let mut arguments = vec![OsStr::new("--check"), OsStr::new("--lab"), args.lab.as_os_str()];
            arguments.extend(mutants.as_deref());
            arguments.extend(args.real_time.then_some(OsStr::new("--real-time")));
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
    print_result(&table(&labs(files)).join("\n")).context("cannot write to standard output")?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the Python script that writes the handout, because the grader's code decides which tests students may
/// see.
fn init(args: &InitArgs, files: &[File]) -> anyhow::Result<ExitCode> {
    let option = |name: &str, value: &OsStr| OsString::from_iter([OsStr::new(name), value]);
    let mut arguments = Vec::new();
    arguments.extend(args.lab.as_ref().map(|lab| option("--lab=", lab)));
    arguments.extend(args.language.as_ref().map(|language| option("--language=", language.as_ref())));
    arguments.extend(args.whole.then(|| "--whole".into()));
    arguments.extend(args.refresh.then(|| "--refresh".into()));
    arguments.extend(["--".into(), args.folder.clone().into()]);
    super::become_script("grading/handout.py", &arguments, "ovid lab init", files)
}
