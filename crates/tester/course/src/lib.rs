//! The commands for running a course: `ovid master`, `ovid grade`, `ovid slurm`, `ovid killall` and
//! `ovid lab`. They work without a checkout of the repository.
//!
//! The master (the test driver) and the grader are Python scripts that are embedded in the executable. They
//! are unpacked into the user's cache folder, with the same paths as in the repository, and run from there.

mod lab;
mod scripts;

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use anyhow::Context;
use clap::{Args, Subcommand};

use self::lab::LabCommand;

/// A file that is embedded in the executable: its path in the repository, and its contents.
pub type File = (&'static str, &'static [u8]);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum CourseCommand {
    /// Start and drive a lab's servers, from a script or by hand.
    Master(ScriptArgs),
    /// Build a submission and run a lab's tests on it in a sandbox.
    Grade(ScriptArgs),
    /// Run a class, or the seeds of a test, as a Slurm job array.
    Slurm(ScriptArgs),
    /// Stop what `ovid master` and `ovid grade` have left running.
    Killall(KillallArgs),
    /// List the labs, set up a folder for one, or check your own lab.
    #[command(subcommand)]
    Lab(LabCommand),
}

// The script parses its own arguments. (A doc comment here would replace the description of each command.)
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub struct ScriptArgs {
    /// The arguments, which are passed to the Python script
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENT")]
    arguments: Vec<OsString>,
}

#[derive(Debug, Args)]
pub struct KillallArgs {
    /// Only print what would be stopped
    #[arg(long)]
    dry_run: bool,
}

impl CourseCommand {
    pub fn run(&self, files: &[File]) -> anyhow::Result<ExitCode> {
        match self {
            Self::Master(args) => become_script("master/master.py", &args.arguments, "ovid master", files),
            Self::Grade(args) => become_script("grading/grading.py", &args.arguments, "ovid grade", files),
            Self::Slurm(args) => become_script("grading/slurm.py", &args.arguments, "ovid slurm", files),
            Self::Killall(args) => {
                let arguments: &[&str] = if args.dry_run { &["stop", "--dry-run"] } else { &["stop"] };
                become_script("master/groups.py", arguments, "ovid killall", files)
            }
            Self::Lab(command) => lab::run(command, files),
        }
    }
}

/// Replaces this process with the script. `called` is the command name that the script prints in its
/// messages.
fn become_script(
    path: &str,
    arguments: &[impl AsRef<OsStr>],
    called: &str,
    files: &[File],
) -> anyhow::Result<ExitCode> {
    Err(script(path, files)?.args(arguments).env("OVID_CALLED_AS", called).exec())
        .context("Python cannot be started")
}

/// The command that runs an embedded script, given by its path in the repository.
fn script(path: &str, files: &[File]) -> anyhow::Result<Command> {
    let path = scripts::unpack(files)?.join(path);
    let mut command = Command::new(find_python()?);
    command.arg(path);
    let this = std::env::current_exe().context("cannot find the path of this program")?;
    // `OVID_BIN` makes the scripts use this executable as the server. `OVID_RUN_DIR` is where they record the
    // processes that they start; all versions of ovid share that folder.
    for (name, value) in [("OVID_BIN", this), ("OVID_RUN_DIR", state_folder()?.join("run"))] {
        if std::env::var_os(name).is_none_or(|value| value.is_empty()) {
            command.env(name, value);
        }
    }
    Ok(command)
}

/// Finds a Python interpreter of version 3.9 or later. `python3` may be too old, so versioned names are tried
/// too. The last candidate is the `python3` next to this executable, which exists if ovid was installed from
/// a Python wheel.
fn find_python() -> anyhow::Result<PathBuf> {
    const NAMES: [&str; 7] =
        ["python3", "python3.14", "python3.13", "python3.12", "python3.11", "python3.10", "python3.9"];
    let is_new_enough = |name: &PathBuf| {
        Command::new(name)
            .args(["-Sc", "import sys; sys.exit(sys.version_info < (3, 9))"])
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
    };
    let beside = std::env::current_exe().ok().map(|this| this.with_file_name("python3"));
    let found = NAMES.into_iter().map(PathBuf::from).chain(beside).find(is_new_enough);
    found.context("this command needs Python 3.9 or later on the PATH")
}

/// The folder in which the scripts keep track of the processes that they start.
fn state_folder() -> anyhow::Result<PathBuf> {
    folder_of("XDG_STATE_HOME", ".local/state")
}

/// The subfolder `ovid` of an XDG base directory. The base directory comes from the environment variable
/// `variable`, and defaults to the path `in_home` under the home folder.
fn folder_of(variable: &str, in_home: &str) -> anyhow::Result<PathBuf> {
    let named = std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let folder = named.or_else(|| Some(std::env::home_dir()?.join(in_home)));
    let folder = folder.filter(|path| path.is_absolute());
    Ok(folder.with_context(|| format!("there is no home folder; set {variable}"))?.join("ovid"))
}
