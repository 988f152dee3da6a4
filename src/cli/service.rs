//! The command line of a service that a user has built with ovid.

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use ovid_grid::{backup, grid, inspect};
use ovid_service::{Simulation, StateMachine};
use ovid_sim::Scenario as _;
use ovid_testbed::cli::sim;

use super::trace;

/// A replicated service, built with ovid.
#[derive(Debug, Parser)]
enum Command {
    /// Start, inspect and reconfigure the servers of a configuration.
    Grid(grid::GridArgs),
    /// Run a deterministic simulation with fault injection.
    Sim(Box<sim::SimArgs>),
    /// Draw the trace of a run as a web page, or convert it.
    #[command(subcommand)]
    Trace(trace::TraceCommand),
    /// List, verify and restore backups.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Inspect and verify a log on a server's disk.
    #[command(subcommand)]
    Log(inspect::LogCommand),
}

/// Runs the command in the process's arguments (`grid`, `sim`, `trace`, `backup` or `log`) for the service
/// that `simulation` tests.
pub fn run<S: StateMachine>(simulation: Simulation<S>) -> ExitCode {
    let (name, registry) = (simulation.name(), simulation.registry());
    let line = Command::command().name(name).mut_subcommand("sim", |sim| {
        sim.mut_arg("scenario", |scenario| scenario.required(false).default_value(name).hide(true))
    });
    let command = match line.try_get_matches().and_then(|matches| Command::from_arg_matches(&matches)) {
        Ok(command) => command,
        Err(usage) => return super::print_usage(&usage),
    };
    super::exit_code(match command {
        Command::Grid(args) => grid::run(args, &registry, None),
        Command::Sim(args) => sim::run(&args, vec![Box::new(simulation)], &[]),
        Command::Trace(command) => trace::run(&command),
        Command::Backup(command) => backup::run(&command, &registry),
        Command::Log(command) => inspect::run(&command),
    })
}

/// Defines the `main` function and the simulation test of a service, given its
/// [`Simulation`](crate::service::Simulation).
///
/// `main` calls [`service::run`](crate::service::run), and the test calls
/// [`Simulation::test`](crate::service::Simulation::test) with 20 runs.
#[macro_export]
macro_rules! service_main {
    ($simulation:expr $(,)?) => {
        fn main() -> ::std::process::ExitCode {
            $crate::service::run($simulation)
        }

        #[test]
        fn simulation() {
            $simulation.test(20);
        }
    };
}
