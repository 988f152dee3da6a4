//! `ovid grid`: operates a grid, which is a set of server processes called *boxes*. A configuration file
//! defines the agents that each box hosts and the routes between the agents.
//!
//! `ovid grid run` runs a box in the current process. The other subcommands work with the file and with the
//! boxes' control ports, which accept administrative commands.

mod attach;
mod check;
pub mod control;
mod data;
mod faults;
mod file;
mod init;
pub mod parent;
mod picture;
mod reload;
mod run;
mod status;
pub mod table;
mod up;

use std::borrow::Cow;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Subcommand};
use ovid_agent::{Registry, text};

pub(crate) use self::file::read_with_group_tag;
pub use self::file::{read_as, read_running};
pub use self::init::Examples;
pub use self::run::{RunArgs, random_bytes, random_seed, run_box};

/// The default name of the configuration file.
const FILE: &str = "grid.json";

#[derive(Debug, Args)]
pub struct GridArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// Write an example configuration
    Init(init::InitArgs),
    /// Validate a configuration, and show the grid that it describes
    Check(check::CheckArgs),
    /// Run one box of a configuration (a server process that hosts agents)
    Run(RunArgs),
    /// Run all boxes of a configuration that belong to this machine, and show their state
    Up(up::UpArgs),
    /// Show the status of the running boxes of a configuration
    Status(status::StatusArgs),
    /// Apply a changed configuration to the running boxes, without a restart
    Reload(reload::ReloadArgs),
    /// Send commands to an agent of a running grid
    Attach(attach::AttachArgs),
}

/// Runs a subcommand. `examples` is `None` in a program that lacks the built-in agent types.
pub fn run(args: GridArgs, registry: &Registry, examples: Option<&Examples>) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Init(args) => {
            init::run(&args, examples.context("this program has no example configurations")?)
        }
        Command::Check(args) => check::run(&args, registry),
        Command::Run(args) => run::run(&args, registry),
        Command::Up(args) => up::run(&args, registry),
        Command::Status(args) => status::run(&args, registry),
        Command::Reload(args) => reload::run(&args, registry),
        Command::Attach(args) => attach::run(&args, registry),
    }
}

/// Quotes a path for a shell command that is printed for the user.
pub fn shell_quote(path: &Path) -> String {
    let path = path.to_string_lossy();
    // Quoting fails only on a NUL byte, which a path cannot contain.
    shlex::try_quote(&path).map_or_else(|_| path.to_string(), Cow::into_owned)
}

/// Prints lines to standard output. A closed pipe, as with `| head`, is not an error.
pub fn show(lines: &[String]) -> anyhow::Result<()> {
    text::print_result(&lines.join("\n")).context("cannot write to standard output")
}
