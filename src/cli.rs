//! The command line, with one file for each subcommand. It parses arguments, starts the module that does the work, and turns errors into one line
//! on standard error and an exit status. It contains no protocol rule.

#[cfg(feature = "full")]
mod backup;
#[cfg(feature = "full")]
mod bench;
#[cfg(feature = "full")]
mod cert;
#[cfg(feature = "full")]
mod chaos;
#[cfg(feature = "full")]
mod chat;
#[cfg(feature = "full")]
mod course;
#[cfg(feature = "full")]
mod daemon;
mod files;
#[cfg(feature = "full")]
mod gossip;
#[cfg(feature = "full")]
mod grid;
#[cfg(feature = "full")]
mod herd;
#[cfg(feature = "full")]
mod log;
mod logger;
#[cfg(feature = "full")]
mod maelstrom;
#[cfg(feature = "full")]
mod manual;
mod names;
#[cfg(feature = "full")]
mod nodes;
mod overlay;
#[cfg(all(test, feature = "full"))]
mod reference;
mod server;
#[cfg(feature = "full")]
mod sim;
mod trace;
#[cfg_attr(not(feature = "full"), path = "cli/whole/absent.rs")]
mod whole;

use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use ::log::info;
use anyhow::{Context, bail};
use clap::{Parser, Subcommand};

#[cfg(feature = "full")]
pub use self::course::File;
use crate::agent::Registry;
use crate::reactor::{End, Reactor};
use crate::server::Server;
use crate::text::printable;
use crate::trace::{Event, What, Writer};

/// The exit status for invalid arguments and for a port that is in use.
pub const EXIT_USAGE: u8 = 2;

/// A grid of servers for teaching, building and running distributed services.
#[derive(Debug, Parser)]
#[command(name = "ovid", version, about, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// The commands. `defer` builds the arguments of a command only when it is called, which saves memory in a server of the lab.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
#[cfg_attr(
    not(feature = "full"),
    expect(clippy::large_enum_variant, reason = "there is one value, while the command line is parsed")
)]
enum Command {
    /// Run one server of a grid.
    Server(server::ServerArgs),
    /// Convert traces of runs into a web page, a log for `ShiViz` or a table.
    #[command(subcommand)]
    Trace(trace::TraceCommand),
    #[command(flatten)]
    Whole(whole::Command),
}

/// Runs the command in the process's arguments. Configurations can use the agent types in `registry`.
pub fn run(registry: Registry) -> ExitCode {
    start(registry, whole::Extras::default())
}

/// Like [`run`], and adds `scenarios` to the built-in ones of `ovid sim`.
#[cfg(feature = "full")]
pub fn run_with(registry: Registry, scenarios: Vec<Box<dyn crate::sim::Scenario>>) -> ExitCode {
    start(registry, whole::Extras { scenarios, ..whole::Extras::default() })
}

/// Like [`run`]. The commands `master`, `grade` and `lab` take their scripts, tests and starter code from `files`.
#[cfg(feature = "full")]
pub fn run_with_files(registry: Registry, files: &'static [File]) -> ExitCode {
    start(registry, whole::Extras { files, ..whole::Extras::default() })
}

#[expect(clippy::needless_pass_by_value, reason = "`main` has no further use for it")]
fn start(registry: Registry, extras: whole::Extras) -> ExitCode {
    let cli = Cli::try_parse().unwrap_or_else(|error| whole::explain(error).exit());
    let outcome = match cli.command {
        Command::Server(args) => server::run(&args, &registry),
        Command::Trace(command) => trace::run(&command),
        Command::Whole(command) => whole::run(command, &registry, extras),
    };
    match outcome {
        Ok(code) => code,
        Err(error) => {
            report(&error);
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Prints an error with all its causes as one line on standard error.
#[expect(clippy::print_stderr, reason = "the one place that prints errors of the command line")]
fn report(error: &anyhow::Error) {
    eprintln!("ovid: {}", printable(&format!("{error:#}"), "\n"));
}

/// Starts logging to standard error. `RUST_LOG` sets the level; if it is unset, the number of `-v` flags does.
fn start_log(verbose: u8) {
    let level = ["warn", "info", "debug", "trace"][usize::from(verbose.min(3))];
    let logger = env_logger::Builder::from_env(env_logger::Env::default().default_filter_or(level)).build();
    logger::start(logger);
}

/// Whether standard input is a terminal and this process is in its foreground. The terminal stops a background process that reads from it.
fn in_foreground() -> bool {
    let stdin = std::io::stdin();
    stdin.is_terminal()
        && rustix::termios::tcgetpgrp(&stdin).is_ok_and(|group| group == rustix::process::getpgrp())
}

/// Runs a server until it ends.
fn run_server(reactor: &mut Reactor, server: &mut Server) -> anyhow::Result<ExitCode> {
    match reactor.run(server)? {
        End::Signal => info!("server: stopped by a signal"),
        End::Stop => info!("server: stopped by a command"),
        End::Crash => {
            // A real crash: no destructors run, peers get no notice, and there is no exit status.
            let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
            bail!("the process outlived its own SIGKILL")
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Makes `reactor` write the trace of `server` to the file `path`. Its first event holds the calendar time at which the server's clock was zero.
fn write_trace(reactor: &mut Reactor, path: &Path, server: &str) -> anyhow::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).with_context(|| format!("trace folder {}", folder.display()))?;
    }
    let file = std::fs::File::create(path).with_context(|| format!("trace {}", path.display()))?;
    let unix_ns = u64::try_from(since_1970().as_nanos()).unwrap_or(u64::MAX);
    let unix_ns = unix_ns.saturating_sub(reactor.now().as_nanos());
    let mut writer = Writer::new(file, TRACE_BYTES_MAX);
    writer.write(&Event { at_ns: 0, server: server.to_owned(), what: What::Origin { unix_ns } });
    reactor.write_trace(writer);
    Ok(())
}

/// The calendar time. It aligns the traces of several processes and distinguishes the incarnations of a server.
#[expect(clippy::disallowed_methods, reason = "no timeout depends on it")]
fn since_1970() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// The maximum size of one server's trace, in bytes.
const TRACE_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::CommandFactory as _;

    use super::*;

    fn abouts(command: &clap::Command, path: &str, found: &mut BTreeMap<String, String>) {
        for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
            let path = format!("{path} {}", sub.get_name());
            let about = sub.get_about().map(ToString::to_string).unwrap_or_default();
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
            assert_eq!(same, None, "{path} says the same");
        }
    }
}
