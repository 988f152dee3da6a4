//! `ovid bench`: the list of benchmarks.

mod log;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use ovid_chat::cli::bench::ChatArgs;
use ovid_chat::cli::bench_archive::ArchiveArgs;
use ovid_gossip::cli::bench::GossipArgs;
use ovid_herd::cli::bench::HerdArgs;
use ovid_kvs::cli::bench::{KeysArgs, ShardsArgs};
use ovid_testbed::bench::groups;
use ovid_testbed::cli::bench::{
    BroadcastArgs, DetectArgs, IdleArgs, LatencyArgs, NodeArgs, OverlayArgs, StartupArgs,
};

#[derive(Debug, Args)]
pub(super) struct BenchArgs {
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Debug, Subcommand)]
enum Bench {
    /// Measure throughput: a client of each server pipelines broadcasts until every server has every message.
    Broadcast(BroadcastArgs),
    /// Measure latency: p50, p90 and p99 of single broadcasts at a steady rate, as seen by another member.
    Latency(LatencyArgs),
    /// Measure start-up: the time from the last exec until every server sees all others.
    Startup(StartupArgs),
    /// Measure failure detection: how fast killed, frozen and resumed servers are detected.
    Detect(DetectArgs),
    /// Measure the CPU time, memory and wake-ups of an idle grid.
    Idle(IdleArgs),
    /// Measure a grid on an overlay: all servers join through one contact and broadcast, then half of them
    /// are killed at once.
    Overlay(OverlayArgs),
    /// Measure replicated logs, optionally against etcd and nats-server: latency, throughput, failover and
    /// restart.
    Log(log::LogArgs),
    /// Measure the key-value store on one box, with replicas and with shards, and how fast a shard moves.
    Shards(ShardsArgs),
    /// Measure Consul's key API on Consul, the gossip daemon and the key-value store: puts, linearizable
    /// reads and memory.
    Keys(KeysArgs),
    /// Measure the gossip daemon, optionally against Serf: joining, failure detection, events and traffic per
    /// member.
    Gossip(GossipArgs),
    /// Measure Herd, optionally against an IRC server: message delivery, fetching the history on a new node,
    /// and many groups.
    Herd(HerdArgs),
    /// Measure the chat against the bare replicated log: messages between clients, between clusters and among
    /// many clients.
    Chat(ChatArgs),
    /// Measure the chat's archive in Postgres: its lag, how fast it catches up, and searches.
    Archive(ArchiveArgs),
    /// Run a baseline server, which the benchmarks use for comparison.
    #[command(hide = true)]
    Node(NodeArgs),
}

pub(super) fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    // Stop child processes when a signal arrives. A baseline server has none, so it needs no handler.
    if !matches!(args.bench, Bench::Node(_)) {
        groups::end_on_signals()?;
    }
    match args.bench {
        Bench::Broadcast(args) => args.run(),
        Bench::Latency(args) => args.run(),
        Bench::Startup(args) => args.run(),
        Bench::Detect(args) => args.run(),
        Bench::Idle(args) => args.run(),
        Bench::Overlay(args) => args.run(),
        Bench::Log(args) => args.run(),
        Bench::Shards(args) => args.run(),
        Bench::Keys(args) => args.run(),
        Bench::Gossip(args) => args.run(),
        Bench::Herd(args) => args.run(),
        Bench::Archive(args) => args.run(),
        Bench::Chat(args) => args.run(),
        Bench::Node(args) => args.run(),
    }
}
