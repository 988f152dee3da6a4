//! The command line of the program for students. It must not refer to the registry, to a scenario or to
//! `ovid new`, or the linker would keep ovid's own solutions in the program.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser, Subcommand};
use ovid_course::File;

use super::summary::shorten;
use super::{exit_code, host, print_usage, tester, trace};

/// Runs and tests your solution of a lab. This is ovid for students, which has no solutions.
#[derive(Debug, Parser)]
#[command(name = "ovid", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Tester(tester::Command),
    /// Draw the trace of a run as a web page, or convert it.
    #[command(subcommand)]
    Trace(trace::TraceCommand),
    #[command(hide = true)]
    Host(host::HostArgs),
    /// Run servers in virtual time, for the master
    #[command(hide = true)]
    Engine(host::EngineArgs),
    #[command(external_subcommand)]
    Other(Vec<OsString>),
}

/// Runs the command in the process's arguments, with the scripts, tests and starter code in `files`.
pub fn run(files: &'static [File]) -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            return print_usage(&shorten(Cli::command()).try_get_matches().err().unwrap_or(error));
        }
        Err(error) => return print_usage(&error),
    };
    exit_code(match cli.command {
        Command::Tester(command) => tester::run(command, files),
        Command::Trace(command) => trace::run(&command),
        Command::Host(args) => host::run(args),
        Command::Engine(args) => host::run_engine(&args),
        Command::Other(words) => Err(anyhow!(
            "ovid for students has no command `{}`; `ovid --help` lists its commands, and the package \
             ovid-toolkit has all others",
            words[0].display()
        )),
    })
}
