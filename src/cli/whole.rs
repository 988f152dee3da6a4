//! The commands that exist only with the feature `full`.

use std::process::ExitCode;

use clap::Subcommand;
use ovid_agent::Registry;
use ovid_grid::{backup, cert, grid, inspect};
use ovid_labs::cli::{CourseCommand, File};
use ovid_sim::Scenario;

pub(super) use super::guide::explain;
use super::{bench, chaos, manual, new, sim};

/// What a program built on this library can add to the command line, besides agent types.
#[derive(Default)]
pub(super) struct Extras {
    /// More scenarios for `ovid sim`.
    pub(super) scenarios: Vec<Box<dyn Scenario>>,
    /// The scripts, tests and starter code of a course.
    pub(super) files: &'static [File],
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum Command {
    #[command(flatten)]
    Course(CourseCommand),
    /// Write a Rust crate with a replicated service and its simulation test.
    New(new::NewArgs),
    /// Start, inspect and reconfigure the servers of a configuration.
    Grid(grid::GridArgs),
    /// Measure throughput, latency, failure detection and memory.
    Bench(bench::BenchArgs),
    /// Inject faults into real servers under load, and check the history.
    Chaos(chaos::ChaosArgs),
    /// Run and administer the replicated chat.
    #[command(subcommand)]
    Chat(ovid_chat::cli::ChatCommand),
    /// Run or query the gossip daemon: discovery, health checks, events.
    #[command(subcommand)]
    Gossip(ovid_gossip::cli::GossipCommand),
    /// Run or use a node of Herd, the peer-to-peer group chat.
    Herd(Box<ovid_herd::cli::HerdArgs>),
    /// Inspect and verify a log on a server's disk.
    #[command(subcommand)]
    Log(inspect::LogCommand),
    /// List, verify and restore backups.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Test a Gossip Glomers (Maelstrom) node, without a JVM.
    #[command(subcommand, alias = "glomers")]
    Maelstrom(ovid_maelstrom::cli::MaelstromCommand),
    /// Test any distributed system in virtual time, with fault injection.
    ///
    /// The exit status is 0 if all seeds are valid, 1 at a failure, and 2 if the test could not decide or
    /// could not run.
    Test(Box<ovid_systems::SystemArgs>),
    /// Create TLS certificates for tests and small clusters.
    Cert(cert::CertArgs),
    /// Run a deterministic simulation with fault injection.
    Sim(sim::SimArgs),
    /// Print the completion script for a shell.
    Completions(manual::CompletionsArgs),
    /// Write a manual page for each command.
    Man(manual::ManArgs),
}

pub(super) fn run(command: Command, registry: &Registry, extras: Extras) -> anyhow::Result<ExitCode> {
    match command {
        Command::Course(command) => command.run(extras.files),
        Command::New(args) => new::run(&args),
        Command::Grid(args) => grid::run(args, registry, Some(&EXAMPLES)),
        Command::Bench(args) => bench::run(args),
        Command::Chaos(args) => chaos::run(&args),
        Command::Chat(command) => ovid_chat::cli::run(&command, registry),
        Command::Gossip(command) => ovid_gossip::cli::run(&command, registry),
        Command::Herd(args) => ovid_herd::cli::run(&args, registry),
        Command::Log(command) => inspect::run(&command),
        Command::Backup(command) => backup::run(&command, registry),
        Command::Maelstrom(command) => ovid_maelstrom::cli::run(&command, ovid_testbed::pages::serve),
        Command::Test(args) => ovid_systems::test(&args, extras.files),
        Command::Cert(args) => cert::run(&args),
        Command::Sim(args) => sim::run(&args, extras.scenarios),
        Command::Completions(args) => manual::print_completions(&args),
        Command::Man(args) => manual::write_pages(&args),
    }
}

const EXAMPLES: grid::Examples = grid::Examples {
    store: include_str!("../../configs/kvs.json"),
    replicated: include_str!("../../configs/kvs-replicated.json"),
    chat: include_str!("../../configs/chat.json"),
};
