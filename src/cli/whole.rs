//! The commands that exist only with the feature `full`.

use std::process::ExitCode;

use clap::Subcommand;
use ovid_agent::Registry;
use ovid_grid::{backup, cert, grid, inspect};
use ovid_sim::Scenario;

use super::{bench, chaos, new, sim};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum Command {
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
    /// Create TLS certificates for tests and small clusters.
    Cert(cert::CertArgs),
    /// Run a deterministic simulation with fault injection.
    Sim(sim::SimArgs),
}

/// `scenarios` are added to the built-in ones of `ovid sim`.
pub(super) fn run(
    command: Command,
    registry: &Registry,
    scenarios: Vec<Box<dyn Scenario>>,
) -> anyhow::Result<ExitCode> {
    match command {
        Command::New(args) => new::run(&args),
        Command::Grid(args) => grid::run(args, registry, Some(&EXAMPLES)),
        Command::Bench(args) => bench::run(args),
        Command::Chaos(args) => chaos::run(&args),
        Command::Chat(command) => ovid_chat::cli::run(&command, registry),
        Command::Gossip(command) => ovid_gossip::cli::run(&command, registry),
        Command::Herd(args) => ovid_herd::cli::run(&args, registry),
        Command::Log(command) => inspect::run(&command),
        Command::Backup(command) => backup::run(&command, registry),
        Command::Cert(args) => cert::run(&args),
        Command::Sim(args) => sim::run(&args, scenarios),
    }
}

const EXAMPLES: grid::Examples = grid::Examples {
    store: include_str!("../../configs/kvs.json"),
    replicated: include_str!("../../configs/kvs-replicated.json"),
    chat: include_str!("../../configs/chat.json"),
};
