//! The commands that exist only with the feature `full`.

use std::process::ExitCode;

use clap::Subcommand;

use super::course::{self, File};
use super::{backup, bench, cert, chaos, chat, gossip, grid, herd, log, maelstrom, manual, sim};
use crate::agent::Registry;
use crate::sim::Scenario;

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
    Chat(chat::ChatCommand),
    /// Run the gossip daemon of this host, or ask it: members, services with their health, events.
    #[command(subcommand)]
    Gossip(gossip::GossipCommand),
    /// Run a node of groups without a server, for any client of IRC, or talk in these groups.
    Herd(Box<herd::HerdArgs>),
    /// Inspect the logs on the disks of servers.
    #[command(subcommand)]
    Log(log::LogCommand),
    /// List and check the backups of a grid or a chat, and restore lost servers from them.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Test programs that speak Maelstrom's protocol, such as solutions of Gossip Glomers, without a JVM.
    #[command(subcommand)]
    Maelstrom(maelstrom::MaelstromCommand),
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
        Command::Grid(args) => grid::run(args, registry),
        Command::Bench(args) => bench::run(args),
        Command::Chaos(args) => chaos::run(&args),
        Command::Chat(command) => chat::run(&command, registry),
        Command::Gossip(command) => gossip::run(&command, registry),
        Command::Herd(args) => herd::run(&args, registry),
        Command::Log(command) => log::run(&command),
        Command::Backup(command) => backup::run(&command, registry),
        Command::Maelstrom(command) => maelstrom::run(&command),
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
