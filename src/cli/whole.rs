//! The commands that exist only with the feature `full`.

use std::process::ExitCode;

use clap::Subcommand;
use ovid_agent::Registry;
use ovid_grid::{backup, cert, grid, inspect};
use ovid_labs::cli::{self as course, File};
use ovid_sim::Scenario;

use super::{bench, chaos, manual, sim};

/// What a program adds to the command line besides its agents.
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
    /// Run a script of a lab, or control a grid of servers by typing commands.
    Master(course::ScriptArgs),
    /// Grade a submission of a lab: build it, run every test in a sandbox and report the mistakes.
    Grade(course::ScriptArgs),
    /// Stop every server, master and grader that `ovid master` and `ovid grade` have started, and nothing else.
    Killall(course::KillallArgs),
    /// Set up a folder for a lab.
    #[command(subcommand)]
    Lab(course::LabCommand),
    /// Check, start, watch and change a grid of servers that a configuration file describes, and talk to its agents.
    Grid(grid::GridArgs),
    /// Measure grids of servers: throughput, latency, start-up, failure detection and idle cost.
    Bench(bench::BenchArgs),
    /// Kill and freeze the servers of a replicated service while clients use it, and check the results.
    Chaos(chaos::ChaosArgs),
    /// Run and manage the servers of a chat, or start a demonstration.
    #[command(subcommand)]
    Chat(ovid_chat::cli::ChatCommand),
    /// Run the gossip daemon of this host, or ask it: members, services with their health, events.
    #[command(subcommand)]
    Gossip(ovid_gossip::cli::GossipCommand),
    /// Run a node of groups without a server, for any client of IRC, or talk in these groups.
    Herd(Box<ovid_herd::cli::HerdArgs>),
    /// Inspect the logs on the disks of servers.
    #[command(subcommand)]
    Log(inspect::LogCommand),
    /// List and check the backups of a grid or a chat, and restore lost servers from them.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Test programs that speak Maelstrom's protocol, such as solutions of Gossip Glomers, without a JVM.
    #[command(subcommand)]
    Maelstrom(ovid_maelstrom::cli::MaelstromCommand),
    /// Create TLS certificates for tests and small grids.
    Cert(cert::CertArgs),
    /// Run a service in a simulation, where every failure can be replayed.
    Sim(sim::SimArgs),
    /// Print the completion script for a shell.
    Completions(manual::CompletionsArgs),
    /// Write a manual page for each command.
    Man(manual::ManArgs),
}

pub(super) fn run(command: Command, registry: &Registry, extras: Extras) -> anyhow::Result<ExitCode> {
    match command {
        Command::Master(args) => course::run_master(&args, extras.files),
        Command::Grade(args) => course::run_grader(&args, extras.files),
        Command::Killall(args) => course::run_killall(&args, extras.files),
        Command::Lab(command) => course::run_lab(&command, extras.files),
        Command::Grid(args) => grid::run(args, registry, &EXAMPLES),
        Command::Bench(args) => bench::run(args),
        Command::Chaos(args) => chaos::run(&args),
        Command::Chat(command) => ovid_chat::cli::run(&command, registry),
        Command::Gossip(command) => ovid_gossip::cli::run(&command, registry),
        Command::Herd(args) => ovid_herd::cli::run(&args, registry),
        Command::Log(command) => inspect::run(&command),
        Command::Backup(command) => backup::run(&command, registry),
        Command::Maelstrom(command) => ovid_maelstrom::cli::run(&command),
        Command::Cert(args) => cert::run(&args),
        Command::Sim(args) => sim::run(&args, extras.scenarios),
        Command::Completions(args) => manual::print_completions(&args),
        Command::Man(args) => manual::write_pages(&args),
    }
}

/// Returns the error unchanged: in this build every command exists.
pub(super) fn explain(error: clap::Error) -> clap::Error {
    error
}

const EXAMPLES: grid::Examples = grid::Examples {
    store: include_str!("../../configs/kvs.json"),
    replicated: include_str!("../../configs/kvs-replicated.json"),
    chat: include_str!("../../configs/chat.json"),
};
