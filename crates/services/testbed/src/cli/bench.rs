//! `ovid bench`: the benchmarks of lab servers and overlays, and the output options that all benchmarks
//! share.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, ValueEnum};
use ovid_agent::text::print_result;

use crate::bench::fleet::PortInUse;
use crate::bench::namespace::enter_namespace;
use crate::bench::report::Report;
use crate::bench::system::{Ports, ProcessSpec, System};
use crate::bench::{BadOption, Setup, baseline, broadcast, detect, idle, latency, node, overlay, startup};

/// The exit status of a benchmark in which a server died or hung, or a message was lost.
const EXIT_FAILED: u8 = 1;

/// The baselines for the throughput and latency benchmarks. The other benchmarks have no comparable baseline.
const BASELINES: [SystemName; 2] = [SystemName::Bare, SystemName::Naive];

#[derive(Debug, Args)]
pub struct NodeArgs {
    kind: baseline::Kind,
    id: usize,
    // A benchmark passes the number of servers to every program that it measures.
    #[arg(value_name = "N")]
    _n: usize,
    port: u16,
    #[arg(long, default_value_t = 3000)]
    link_base: u16,
}

/// The arguments that most benchmarks share.
#[derive(Debug, Args)]
struct CommonArgs {
    /// Measure the server that this shell-quoted command starts, instead of ovid. The three placeholders
    /// shown and `{link_base}` are replaced. If the command has no `{id}`, then `<id> <n> <port>` are
    /// appended. Repeat the option to compare builds; the later commands are named `process2` and so on.
    #[arg(long, value_name = "CMD {id} {n} {port}")]
    process: Vec<String>,
    /// Declare that the servers started by --process answer `status` with one line of JSON that contains
    /// `"messages":<count>`.
    #[arg(long, requires = "process")]
    process_status: bool,
    /// The systems to compare; each ratio compares the first system to another [default: ovid (or the
    /// --process servers), followed by the baselines].
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    systems: Option<Vec<SystemName>>,
    /// The grid sizes to measure, in servers.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 5, 16], value_name = "LIST")]
    servers: Vec<usize>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The options for the servers' ports and for the output.
#[derive(Debug, Args)]
pub struct OutputArgs {
    /// The port on which server 0 accepts commands from the test driver (the master); server i uses this
    /// port + i.
    #[arg(long, default_value_t = 10000, value_name = "PORT")]
    master_base: u16,
    /// The port on which server 0 listens for other servers; server i uses this port + i. Keep the default
    /// for implementations that hard-code these ports.
    #[arg(long, default_value_t = 3000, value_name = "PORT")]
    link_base: u16,
    /// Write all samples, the machine's description and the command line as JSON; `-` prints the JSON instead
    /// of the table.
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
pub struct BroadcastArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The message sizes, in bytes.
    #[arg(long, value_delimiter = ',', default_values_t = [32, 200], value_name = "LIST")]
    bytes: Vec<usize>,
    /// The number of messages that each master sends [default: enough for a run of about one second].
    #[arg(long, value_name = "COUNT")]
    messages: Option<u64>,
    /// Send messages through only one server; --messages then defaults to 200,000.
    #[arg(long)]
    one_sender: bool,
    /// The maximum total size of all servers' message logs, in MiB.
    #[arg(long, default_value_t = 400, value_name = "MIB")]
    log_mib_max: u64,
    /// How many times each measurement is repeated.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    repeats: usize,
    /// Also measure a message broker with the same fan-out.
    #[arg(long)]
    peer: Option<Peer>,
    /// The broker's executable.
    #[arg(long, default_value = "nats-server", value_name = "PATH")]
    peer_bin: PathBuf,
}

#[derive(Debug, Args)]
pub struct LatencyArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The number of broadcasts per second.
    #[arg(long, default_value_t = 1000.0, value_name = "NUMBER")]
    rate: f64,
    /// The duration of each run in seconds, after a warm-up of 0.3 s.
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    seconds: f64,
    /// How many times each measurement is repeated.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    repeats: usize,
}

#[derive(Debug, Args)]
pub struct StartupArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// How many times each measurement is repeated.
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    repeats: usize,
}

#[derive(Debug, Args)]
pub struct DetectArgs {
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
pub struct OverlayArgs {
    /// The grid sizes to measure, in servers.
    #[arg(long, value_delimiter = ',', default_values_t = [64], value_name = "LIST")]
    servers: Vec<usize>,
    /// The total number of single broadcasts, which the servers take turns to send.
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
    /// How many times each measurement is repeated.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    repeats: usize,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub struct IdleArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// How long each grid is measured, in seconds, after one second to settle.
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    seconds: f64,
    /// How many times each measurement is repeated.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    repeats: usize,
}

impl LatencyArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let setup = self.common.setup(&BASELINES, None, self.repeats)?;
        let options = latency::Options { rate: self.rate, seconds: self.seconds };
        self.common.output.finish(latency::run(&setup, &options))
    }
}

impl StartupArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        self.common.output.finish(startup::run(&self.common.setup(&[], None, self.repeats)?))
    }
}

impl DetectArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let options = detect::Options { kills: self.kills, stops: self.stops };
        self.common.output.finish(detect::run(&self.common.setup(&[], None, 1)?, &options))
    }
}

impl IdleArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        self.common.output.finish(idle::run(&self.common.setup(&[], None, self.repeats)?, self.seconds))
    }
}

impl NodeArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let node = node::Node { id: self.id, port: self.port, link_base: self.link_base };
        baseline::run(self.kind, &node).map(|()| ExitCode::SUCCESS)
    }
}

impl BroadcastArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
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

impl OverlayArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(self.repeats > 0, "nothing to measure: --repeats is 0");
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
    /// Selects the systems to measure. The default is ovid or the `--process` servers, followed by the
    /// benchmark's baselines.
    fn setup(
        &self,
        baselines: &[SystemName],
        peer: Option<&PathBuf>,
        repeats: usize,
    ) -> anyhow::Result<Setup> {
        let parse = |(index, line): (usize, &String)| {
            ProcessSpec::parse(line, index, self.process_status).map(System::Process)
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
        anyhow::ensure!(
            !systems.is_empty() && repeats > 0,
            "nothing to measure: --systems is empty or --repeats is 0"
        );
        Ok(Setup { systems, servers: self.servers.clone(), repeats, ports: self.output.ports() })
    }
}

/// Runs a benchmark in a private network namespace and prints its report. Each cluster size in `sizes` is
/// measured once.
pub fn run_in_namespace(
    sizes: &[usize],
    json: Option<PathBuf>,
    run: impl FnOnce(&Setup) -> (Report, anyhow::Result<()>),
) -> anyhow::Result<ExitCode> {
    enter_namespace()?;
    let output = OutputArgs { master_base: 10_000, link_base: 3000, json };
    let setup = Setup { systems: Vec::new(), servers: sizes.to_vec(), repeats: 1, ports: output.ports() };
    output.finish(run(&setup))
}

impl OutputArgs {
    pub fn ports(&self) -> Ports {
        Ports { master_base: self.master_base, link_base: self.link_base }
    }

    /// Prints the table and writes the JSON, including the partial results of a failed run. If the servers
    /// failed, the exit status is [`EXIT_FAILED`], which differs from the status for invalid arguments.
    pub fn finish(&self, (mut report, outcome): (Report, anyhow::Result<()>)) -> anyhow::Result<ExitCode> {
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
                ovid_server::cli::report(&error);
                Ok(ExitCode::from(EXIT_FAILED))
            }
        }
    }

    fn show(&self, report: &Report) -> anyhow::Result<()> {
        let json = || serde_json::to_string_pretty(&report.json());
        match &self.json {
            Some(path) if path.as_os_str() == "-" => print_result(&json()?)?,
            Some(path) => {
                print_result(report.to_string().trim_end())?;
                fs::write(path, json()? + "\n")
                    .with_context(|| format!("cannot write {}", path.display()))?;
            }
            None => print_result(report.to_string().trim_end())?,
        }
        Ok(())
    }
}
