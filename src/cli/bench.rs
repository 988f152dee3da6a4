//! `ovid bench`: benchmarks of grids of servers.

mod archive;
mod chat;
mod log;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};

use crate::bench::fleet::PortInUse;
use crate::bench::report::Report;
use crate::bench::system::{Ports, ProcessSpec, System};
use crate::bench::{
    BadOption, Setup, baseline, broadcast, detect, gossip, groups, herd, idle, latency, node, overlay,
    startup,
};

/// The exit status of a benchmark whose grid failed: a server died or hung, or a message was lost.
const EXIT_FAILED: u8 = 1;

/// The baselines of throughput and latency. No baseline does the same work as the other benchmarks.
const BASELINES: [SystemName; 2] = [SystemName::Bare, SystemName::Naive];

#[derive(Debug, Args)]
pub(super) struct BenchArgs {
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Debug, Subcommand)]
enum Bench {
    /// Measure throughput: all masters pipeline broadcasts until every server has every message.
    Broadcast(BroadcastArgs),
    /// Measure latency: p50, p90 and p99 of single broadcasts at a steady rate, as seen by another member.
    Latency(LatencyArgs),
    /// Measure start-up: the time from the last exec until every server sees all others.
    Startup(StartupArgs),
    /// Measure failure detection: how fast killed, frozen and resumed servers are detected.
    Detect(DetectArgs),
    /// Measure processor time, memory and wake-ups of an idle grid.
    Idle(IdleArgs),
    /// Measure a grid on an overlay: all servers join through one contact and broadcast, then half of them are killed at once.
    Overlay(OverlayArgs),
    /// Measure replicated logs, optionally beside etcd and nats-server: latency, throughput, failover and restart.
    Log(log::LogArgs),
    /// Measure the gossip daemon, optionally beside Serf: joining, failure detection, events and the bytes of each member.
    Gossip(GossipArgs),
    /// Measure groups without a server, optionally beside an IRC server: messages, a new node that fetches the history, and many groups.
    Herd(HerdArgs),
    /// Measure the chat beside the bare log: messages between clients, to other clusters and between many clients.
    Chat(chat::ChatArgs),
    /// Measure the chat's archive in Postgres: its lag, how fast it catches up, and searches.
    Archive(archive::ArchiveArgs),
    /// Run a server of a baseline.
    #[command(hide = true)]
    Node(NodeArgs),
}

#[derive(Debug, Args)]
struct NodeArgs {
    kind: baseline::Kind,
    id: usize,
    n: usize,
    port: u16,
    #[arg(long, default_value_t = 3000)]
    link_base: u16,
}

/// The arguments that most benchmarks share.
#[derive(Debug, Args)]
struct CommonArgs {
    /// Measure the server that this shell-quoted command starts, not ovid; `{link_base}` is a placeholder too, and without any `<id> <n> <port>` are
    /// appended. Repeated, the next command is called `process2` and so on, to compare two builds.
    #[arg(long, value_name = "CMD {id} {n} {port}")]
    process: Vec<String>,
    /// The servers of --process answer `status` with one line of JSON that contains `"messages":<count>`.
    #[arg(long, requires = "process")]
    process_status: bool,
    /// The systems to compare; ratios are those of the first system to each other one [default: ovid or --process, and the baselines].
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    systems: Option<Vec<SystemName>>,
    /// The numbers of servers to measure with.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 5, 16], value_name = "LIST")]
    servers: Vec<usize>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The ports of the servers and the output of the results.
#[derive(Debug, Args)]
struct OutputArgs {
    /// The port that masters connect to on server 0; server i uses this port + i.
    #[arg(long, default_value_t = 10000, value_name = "PORT")]
    master_base: u16,
    /// The port that server 0 listens on for other servers; server i uses this port + i. Implementations with fixed ports need 3000.
    #[arg(long, default_value_t = 3000, value_name = "PORT")]
    link_base: u16,
    /// Write every sample, the machine and the command as JSON; `-` writes to standard output instead of the table.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SystemName {
    Ovid,
    Overlay,
    Bare,
    Naive,
    Process,
    Nats,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    Nats,
}

#[derive(Debug, Args)]
struct GossipArgs {
    /// The numbers of members to measure with.
    #[arg(long, value_delimiter = ',', default_values_t = [10, 30, 100], value_name = "LIST")]
    members: Vec<usize>,
    /// How many members are killed, one after the other.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    kills: usize,
    /// How many events are published.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    events: usize,
    /// How long the members are watched while nothing happens.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    seconds: u64,
    /// Also measure Serf.
    #[arg(long)]
    peer: Option<GossipPeer>,
    /// The program of Serf.
    #[arg(long, default_value = "serf", value_name = "PATH")]
    peer_bin: PathBuf,
    /// Write every sample, the machine and the command as JSON; `-` writes to standard output instead of the table.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct HerdArgs {
    /// The numbers of nodes to measure with, each with one person.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 10, 30], value_name = "LIST")]
    nodes: Vec<usize>,
    /// How many messages one person writes to the others.
    #[arg(long, default_value_t = 300, value_name = "COUNT")]
    messages: usize,
    /// How many messages that person writes a second.
    #[arg(long, default_value_t = 20, value_name = "COUNT")]
    rate: u32,
    /// How many messages a new node fetches.
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    history: usize,
    /// How many groups one node follows.
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    groups: usize,
    /// How long idle nodes are watched.
    #[arg(long, default_value_t = 20, value_name = "SECONDS")]
    seconds: u64,
    /// Also measure an IRC server.
    #[arg(long)]
    peer: Option<HerdPeer>,
    /// The program of ngIRCd.
    #[arg(long, default_value = "ngircd", value_name = "PATH")]
    peer_bin: PathBuf,
    /// Write every sample, the machine and the command as JSON; `-` writes to standard output instead of the table.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum HerdPeer {
    Ngircd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum GossipPeer {
    Serf,
}

#[derive(Debug, Args)]
struct BroadcastArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The lengths of the messages, in bytes.
    #[arg(long, value_delimiter = ',', default_values_t = [32, 200], value_name = "LIST")]
    bytes: Vec<usize>,
    /// The number of messages that each master sends [default: as many as take about a second].
    #[arg(long, value_name = "COUNT")]
    messages: Option<u64>,
    /// Let only one master send, by default 200,000 messages.
    #[arg(long)]
    one_sender: bool,
    /// The maximum size of the logs of all servers together, in MiB.
    #[arg(long, default_value_t = 400, value_name = "MIB")]
    log_mib_max: u64,
    /// How often each measurement is repeated.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    repeats: usize,
    /// Also measure a message broker with the same fan-out.
    #[arg(long)]
    peer: Option<Peer>,
    /// The program of the broker.
    #[arg(long, default_value = "nats-server", value_name = "PATH")]
    peer_bin: PathBuf,
}

#[derive(Debug, Args)]
struct LatencyArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The number of broadcasts per second.
    #[arg(long, default_value_t = 1000.0, value_name = "NUMBER")]
    rate: f64,
    /// The duration of each run in seconds, after a warm-up of 0.3 s.
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    seconds: f64,
    /// How often each measurement is repeated.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    repeats: usize,
}

#[derive(Debug, Args)]
struct StartupArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// How often each measurement is repeated.
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    repeats: usize,
}

#[derive(Debug, Args)]
struct DetectArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The number of servers that are killed in each grid, one after the other.
    #[arg(long, default_value_t = 20, value_name = "COUNT")]
    kills: usize,
    /// The number of servers that are frozen and resumed in each grid, one after the other.
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    stops: usize,
}

#[derive(Debug, Args)]
struct OverlayArgs {
    /// The numbers of servers to measure with.
    #[arg(long, value_delimiter = ',', default_values_t = [64], value_name = "LIST")]
    servers: Vec<usize>,
    /// The number of broadcasts that all servers send in turn, one by one.
    #[arg(long, default_value_t = 1000, value_name = "COUNT")]
    broadcasts: u64,
    /// The rate of these broadcasts, per second.
    #[arg(long, default_value_t = 100.0, value_name = "NUMBER")]
    rate: f64,
    /// The number of broadcasts that each master then sends as fast as its server accepts them.
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    pipelined: u64,
    /// The percentage of servers that are killed at once.
    #[arg(long, default_value_t = 50, value_name = "PERCENT")]
    kill: u8,
    /// How long each grid is measured while idle, in seconds, after one second to settle.
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    seconds: f64,
    /// How often each measurement is repeated.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    repeats: usize,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
struct IdleArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// How long each grid is measured, in seconds, after one second to settle.
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    seconds: f64,
    /// How often each measurement is repeated.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    repeats: usize,
}

pub(super) fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    // A server of a baseline has no child processes to stop.
    if !matches!(args.bench, Bench::Node(_)) {
        groups::end_on_signals()?;
    }
    match args.bench {
        Bench::Broadcast(args) => args.run(),
        Bench::Latency(args) => {
            let setup = args.common.setup(&BASELINES, None, args.repeats)?;
            let options = latency::Options { rate: args.rate, seconds: args.seconds };
            args.common.output.finish(latency::run(&setup, &options))
        }
        Bench::Startup(args) => {
            let setup = args.common.setup(&[], None, args.repeats)?;
            args.common.output.finish(startup::run(&setup))
        }
        Bench::Detect(args) => {
            let setup = args.common.setup(&[], None, 1)?;
            args.common
                .output
                .finish(detect::run(&setup, &detect::Options { kills: args.kills, stops: args.stops }))
        }
        Bench::Idle(args) => {
            let setup = args.common.setup(&[], None, args.repeats)?;
            args.common.output.finish(idle::run(&setup, args.seconds))
        }
        Bench::Overlay(args) => args.run(),
        Bench::Log(args) => args.run(),
        Bench::Gossip(args) => args.run(),
        Bench::Herd(args) => args.run(),
        Bench::Archive(args) => args.run(),
        Bench::Chat(args) => args.run(),
        Bench::Node(args) => {
            let node = node::Node { id: args.id, n: args.n, port: args.port, link_base: args.link_base };
            baseline::run(args.kind, &node).map(|()| ExitCode::SUCCESS)
        }
    }
}

impl BroadcastArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        let peer = self.peer.map(|Peer::Nats| &self.peer_bin);
        let setup = self.common.setup(&BASELINES, peer, self.repeats)?;
        let options = broadcast::Options {
            bytes: self.bytes,
            messages: self.messages.or(self.one_sender.then_some(200_000)),
            one_sender: self.one_sender,
            log_bytes_max: self.log_mib_max * 1024 * 1024,
        };
        self.common.output.finish(broadcast::run(&setup, &options))
    }
}

impl GossipArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        gossip::enter_namespace()?;
        let output = OutputArgs { master_base: 10_000, link_base: 3000, json: self.json };
        let setup =
            Setup { systems: Vec::new(), servers: self.members.clone(), repeats: 1, ports: output.ports() };
        let options = gossip::Options {
            members: self.members,
            kills: self.kills,
            events: self.events,
            idle: Duration::from_secs(self.seconds),
            serf: self.peer.map(|GossipPeer::Serf| self.peer_bin),
        };
        output.finish(gossip::run(&options, &setup))
    }
}

impl HerdArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        gossip::enter_namespace()?;
        let output = OutputArgs { master_base: 10_000, link_base: 3000, json: self.json };
        let setup =
            Setup { systems: Vec::new(), servers: self.nodes.clone(), repeats: 1, ports: output.ports() };
        let options = herd::Options {
            nodes: self.nodes,
            messages: self.messages,
            rate: self.rate,
            history: self.history,
            groups: self.groups,
            idle: Duration::from_secs(self.seconds),
            ngircd: self.peer.map(|HerdPeer::Ngircd| self.peer_bin),
        };
        output.finish(herd::run(&options, &setup))
    }
}

impl OverlayArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(self.repeats > 0, "nothing to measure: no repeat");
        let setup = Setup {
            systems: vec![System::Overlay],
            servers: self.servers,
            repeats: self.repeats,
            ports: self.output.ports(),
        };
        let options = overlay::Options {
            broadcasts: self.broadcasts,
            rate: self.rate,
            pipelined: self.pipelined,
            seconds: self.seconds,
            killed_percent: self.kill,
        };
        self.output.finish(overlay::run(&setup, &options))
    }
}

impl CommonArgs {
    /// The systems to measure. Without `--systems`: ovid or the servers of `--process`, then the benchmark's baselines.
    fn setup(
        &self,
        baselines: &[SystemName],
        peer: Option<&PathBuf>,
        repeats: usize,
    ) -> anyhow::Result<Setup> {
        let parse = |(place, line): (usize, &String)| {
            ProcessSpec::parse(line, place, self.process_status).map(System::Process)
        };
        let processes = self.process.iter().enumerate().map(parse).collect::<anyhow::Result<Vec<_>>>()?;
        let names = self.systems.clone().unwrap_or_else(|| {
            let first = if processes.is_empty() { SystemName::Ovid } else { SystemName::Process };
            let last = peer.is_some().then_some(SystemName::Nats);
            [first].into_iter().chain(baselines.iter().copied()).chain(last).collect()
        });
        let mut systems = Vec::new();
        for name in names {
            match name {
                SystemName::Ovid => systems.push(System::Ours),
                SystemName::Overlay => systems.push(System::Overlay),
                SystemName::Bare => systems.push(System::Bare),
                SystemName::Naive => systems.push(System::Naive),
                SystemName::Process if processes.is_empty() => {
                    anyhow::bail!("the system `process` needs --process")
                }
                SystemName::Process => systems.extend(processes.iter().cloned()),
                SystemName::Nats => {
                    systems.push(System::Nats(peer.context("the system `nats` needs --peer nats")?.clone()));
                }
            }
        }
        anyhow::ensure!(!systems.is_empty() && repeats > 0, "nothing to measure: no system or no repeat");
        Ok(Setup { systems, servers: self.servers.clone(), repeats, ports: self.output.ports() })
    }
}

impl OutputArgs {
    fn ports(&self) -> Ports {
        Ports { master_base: self.master_base, link_base: self.link_base }
    }

    /// Prints the table and writes the JSON. Results of a run that failed half-way are kept. A failed grid exits with [`EXIT_FAILED`], not with the
    /// status of invalid arguments.
    fn finish(&self, (mut report, outcome): (Report, anyhow::Result<()>)) -> anyhow::Result<ExitCode> {
        if outcome.is_err() {
            report.note("INCOMPLETE: the run failed, see the error".to_owned());
        }
        if outcome.is_ok() || !report.samples.is_empty() {
            self.show(&report)?;
        }
        match outcome {
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(error) if error.is::<PortInUse>() || error.is::<BadOption>() => Err(error),
            Err(error) => {
                super::report(&error);
                Ok(ExitCode::from(EXIT_FAILED))
            }
        }
    }

    fn show(&self, report: &Report) -> anyhow::Result<()> {
        let json = || serde_json::to_string_pretty(&report.json());
        match &self.json {
            Some(path) if path.as_os_str() == "-" => println!("{}", json()?),
            Some(path) => {
                print!("{report}");
                fs::write(path, json()? + "\n")
                    .with_context(|| format!("cannot write {}", path.display()))?;
            }
            None => print!("{report}"),
        }
        Ok(())
    }
}
