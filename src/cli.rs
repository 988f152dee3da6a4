//! The command line, with one file for each subcommand. It parses arguments, starts the module that does the
//! work, and turns errors into one line on standard error and an exit status. It contains no protocol logic.

#[cfg(feature = "full")]
mod bench;
#[cfg(feature = "full")]
mod chaos;
#[cfg(feature = "tester")]
mod guide;
mod host;
#[cfg(feature = "tester")]
mod manual;
#[cfg(feature = "full")]
mod new;
#[cfg(all(test, feature = "full"))]
mod reference;
#[cfg(feature = "service")]
pub(crate) mod service;
#[cfg(feature = "full")]
mod sim;
#[cfg(feature = "tester")]
mod student;
#[cfg(feature = "tester")]
mod summary;
#[cfg(feature = "tester")]
mod tester;
mod trace;
#[cfg(feature = "full")]
mod whole;

use std::io::ErrorKind;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use ovid_agent::text;
#[cfg(feature = "tester")]
pub use ovid_course::File;
use ovid_server::cli::report;
use ovid_server::cli::server::{self, Lab};

#[cfg(feature = "tester")]
use self::guide::explain;
#[cfg(feature = "tester")]
#[doc(hidden)]
pub use self::student::run as run_for_students;
use crate::registry::Registry;

/// The exit status of a command that cannot run, for example because of invalid arguments or a port that is
/// in use.
pub const EXIT_USAGE: u8 = 2;
/// The exit status after the reader of standard output has closed the pipe. It matches the status of a
/// process killed by SIGPIPE. It is not 0, because the command did not finish.
const EXIT_CLOSED_OUTPUT: u8 = 141;

/// A toolkit for teaching, testing and running distributed systems.
#[derive(Debug, Parser)]
#[command(name = "ovid", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// The commands. With `defer`, clap builds a command's argument definitions only when that command is run,
/// which saves memory in a lab's server.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
#[cfg_attr(
    not(feature = "full"),
    allow(clippy::large_enum_variant, reason = "there is one value, while the command line is parsed")
)]
enum Command {
    /// Run one server of ovid's own solution to a lab.
    Server(server::ServerArgs),
    /// Draw the trace of a run as a web page, or convert it.
    #[command(subcommand)]
    Trace(trace::TraceCommand),
    /// Run one program on a host of its own, for the master and the grader.
    #[command(hide = true)]
    Host(host::HostArgs),
    /// Run servers in virtual time, for the master
    #[command(hide = true)]
    Engine(host::EngineArgs),
    #[cfg(feature = "tester")]
    #[command(flatten)]
    Tester(tester::Command),
    #[cfg(feature = "full")]
    #[command(flatten)]
    Whole(whole::Command),
    /// Print the completion script for a shell.
    #[cfg(feature = "tester")]
    Completions(manual::CompletionsArgs),
    /// Write a manual page for each command.
    #[cfg(feature = "tester")]
    Man(manual::ManArgs),
}

/// What a program built on this library can add to the command line, besides agent types.
#[derive(Default)]
struct Extras {
    /// More scenarios for `ovid sim`.
    #[cfg(feature = "full")]
    scenarios: Vec<Box<dyn ovid_sim::Scenario>>,
    /// The scripts, tests and starter code of a course.
    #[cfg(feature = "tester")]
    files: &'static [File],
}

/// Runs the command in the process's arguments. Configurations can use the agent types in `registry`.
pub fn run(registry: Registry) -> ExitCode {
    start(registry, Extras::default())
}

/// Like [`run`], and adds `scenarios` to the built-in ones of `ovid sim`.
#[cfg(feature = "full")]
pub fn run_with(registry: Registry, scenarios: Vec<Box<dyn ovid_sim::Scenario>>) -> ExitCode {
    start(registry, Extras { scenarios, ..Extras::default() })
}

/// Like [`run`], but the commands `master`, `grade` and `lab` take their scripts, tests and starter code from
/// `files`.
#[cfg(feature = "tester")]
pub fn run_with_files(registry: Registry, files: &'static [File]) -> ExitCode {
    let extras = Extras {
        files,
        #[cfg(feature = "full")]
        scenarios: Vec::new(),
    };
    start(registry, extras)
}

#[expect(clippy::needless_pass_by_value, reason = "`main` has no further use for it")]
#[cfg_attr(not(feature = "tester"), expect(unused_variables, reason = "this build has no extras"))]
fn start(registry: Registry, extras: Extras) -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return print_usage(&explain(error)),
    };
    exit_code(match cli.command {
        Command::Server(args) => server::run(&args, &LABS, &registry),
        Command::Trace(command) => trace::run(&command),
        Command::Host(args) => host::run(args),
        Command::Engine(args) => host::run_engine(&args),
        #[cfg(feature = "tester")]
        Command::Tester(command) => tester::run(command, extras.files),
        #[cfg(feature = "full")]
        Command::Whole(command) => whole::run(command, &registry, extras.scenarios),
        #[cfg(feature = "tester")]
        Command::Completions(args) => manual::print_completions(&args),
        #[cfg(feature = "tester")]
        Command::Man(args) => manual::write_pages(&args),
    })
}

/// If `error` reports an unknown command, adds a tip that explains how to build the full program.
#[cfg(not(feature = "tester"))]
fn explain(mut error: clap::Error) -> clap::Error {
    use clap::error::{ContextKind, ContextValue, ErrorKind};
    if error.kind() == ErrorKind::InvalidSubcommand {
        let tip = "this is the reduced build for labs; `cargo build --release` builds the full program";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Prints the help, the version or a usage error. Unlike [`clap::Error::exit`], it reports a failed write.
fn print_usage(usage: &clap::Error) -> ExitCode {
    match usage.print() {
        _ if usage.use_stderr() => ExitCode::from(EXIT_USAGE),
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            exit_code(Err(anyhow::Error::new(error).context("cannot write to standard output")))
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Reports the error of a command, if it has failed.
fn exit_code(outcome: anyhow::Result<ExitCode>) -> ExitCode {
    match outcome {
        Ok(code) => code,
        Err(error) if error.chain().any(text::is_closed_output) => ExitCode::from(EXIT_CLOSED_OUTPUT),
        Err(error) => {
            report(&error);
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// The labs of `ovid server --lab`, besides the chatroom.
static LABS: [Lab; 4] = [
    Lab { servers: "bayou", clients: Some("bayou-client") },
    Lab { servers: "chain", clients: None },
    Lab { servers: "commit", clients: None },
    Lab { servers: "paxos", clients: None },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::CommandFactory as _;

    use super::*;

    fn abouts(command: &clap::Command, path: &str, found: &mut BTreeMap<String, String>) {
        for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
            let path = format!("{path} {}", sub.get_name());
            let about = sub.get_about().map_or_default(ToString::to_string);
            found.insert(path.clone(), about);
            abouts(sub, &path, found);
        }
    }

    #[test]
    fn a_command_has_the_same_description_in_the_list_and_in_its_own_help() {
        let mut command = Cli::command();
        let (mut listed, mut built) = (BTreeMap::new(), BTreeMap::new());
        abouts(&command, "ovid", &mut listed);
        command.build();
        abouts(&command, "ovid", &mut built);
        for (path, about) in &listed {
            assert_eq!(built.get(path), Some(about), "{path}");
        }
        for (path, about) in &built {
            assert!(!about.is_empty(), "{path}");
            let same = built.iter().find(|(other, said)| *other != path && *said == about);
            assert_eq!(same, None, "{path} has the same description");
        }
    }
}
