//! `ovid bench log`: compares replicated logs.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, ValueEnum};
use ovid_chat::bench::log::Chat;
use ovid_testbed::bench::log::{Engine, Options, run};
use ovid_testbed::cli::bench::OutputArgs;

#[derive(Debug, Args)]
pub(crate) struct LogArgs {
    /// The systems to compare; ratios are relative to the first [default: rows, ovid and the systems in
    /// --peer].
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    systems: Option<Vec<SystemName>>,
    /// Also measure these installed systems.
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    peer: Vec<Peer>,
    /// The executable of a system in --peer, such as `nats=/opt/nats-server`; omit the name if there is only
    /// one peer.
    #[arg(long, value_delimiter = ',', value_name = "[PEER=]PATH", requires = "peer")]
    peer_bin: Vec<String>,
    /// The cluster sizes to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [3], value_name = "LIST")]
    servers: Vec<usize>,
    /// The length of a record, in bytes.
    #[arg(long, default_value_t = 200)]
    bytes: usize,
    /// The numbers of records to keep in flight; the benchmark runs one phase with each number.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 256, 1024], value_name = "LIST")]
    in_flight: Vec<usize>,
    /// The number of records in flight in the phase that sends to all servers instead of only the leader; 0
    /// skips this phase.
    #[arg(long, default_value_t = 1024, value_name = "COUNT")]
    spread: usize,
    /// The number of connections to the leader.
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    connections: usize,
    /// The duration of each phase in seconds, after a warm-up of 0.5 s.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// The total number of times that the leader is killed, across all repeats.
    #[arg(long, default_value_t = 20, value_name = "COUNT")]
    failovers: usize,
    /// The total number of times that the leader is frozen until a new leader accepts a record, across all
    /// repeats.
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    freezes: usize,
    /// The number of records in the log for the restart phase, which kills and restarts the cluster; 0 skips
    /// this phase.
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT")]
    records: u64,
    /// The number of restarts in the restart phase.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    restarts: usize,
    /// The number of times that each measurement is repeated.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    repeats: usize,
    /// The data folder of the servers, on the disk to measure [default: the system's temporary folder].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SystemName {
    Ovid,
    Rows,
    Counter,
    Counters,
    Local,
    Echo,
    Messenger,
    Etcd,
    Nats,
    OnJetstream,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    Etcd,
    Nats,
}

impl Peer {
    /// The name on the command line, and the default program.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Etcd => ("etcd", "etcd"),
            Self::Nats => ("nats", "nats-server"),
        }
    }

    fn engine(self, program: PathBuf) -> Engine {
        match self {
            Self::Etcd => Engine::Etcd(program),
            Self::Nats => Engine::Nats(program),
        }
    }
}

impl LogArgs {
    pub(crate) fn run(self) -> anyhow::Result<ExitCode> {
        let engines = self.engines()?;
        let options = Options {
            servers: self.servers,
            repeats: self.repeats,
            bytes: self.bytes,
            in_flight: self.in_flight,
            spread: self.spread,
            connections: self.connections,
            seconds: self.seconds,
            failovers: self.failovers,
            freezes: self.freezes,
            records: self.records,
            restarts: self.restarts,
            data: self.data.unwrap_or_else(std::env::temp_dir),
        };
        self.output.finish(run(&engines, &options, self.output.ports()))
    }

    fn engines(&self) -> anyhow::Result<Vec<Engine>> {
        let peers = self.peer.iter().map(|&peer| Ok((peer, peer.engine(self.program(peer)?))));
        let peers = peers.collect::<anyhow::Result<Vec<(Peer, Engine)>>>()?;
        let Some(names) = &self.systems else {
            // The first engine is the baseline. It is `Engine::Rows`, which stores its records as etcd and
            // NATS do.
            return Ok([Engine::Rows, Engine::Ours]
                .into_iter()
                .chain(peers.into_iter().map(|(_, engine)| engine))
                .collect());
        };
        let peer = |wanted: Peer| {
            let found = peers.iter().find(|(peer, _)| *peer == wanted);
            let (_, engine) = found.with_context(|| {
                let (name, _) = wanted.names();
                format!("the system `{name}` needs --peer {name}")
            })?;
            Ok(engine.clone())
        };
        let engine = |name: &SystemName| match name {
            SystemName::Ovid => Ok(Engine::Ours),
            SystemName::Rows => Ok(Engine::Rows),
            SystemName::Counter => Ok(Engine::Counter(1)),
            SystemName::Counters => Ok(Engine::Counter(10_000)),
            SystemName::Local => Ok(Engine::Local),
            SystemName::Echo => Ok(Engine::Echo),
            SystemName::Messenger => Ok(Engine::from(Chat::default())),
            SystemName::Etcd => peer(Peer::Etcd),
            SystemName::OnJetstream => self.program(Peer::Nats).map(Engine::OnJetStream),
            SystemName::Nats => peer(Peer::Nats),
        };
        names.iter().map(engine).collect()
    }

    /// The executable of a system that is compared with ovid: from `--peer-bin`, or the default.
    fn program(&self, peer: Peer) -> anyhow::Result<PathBuf> {
        let (name, program) = peer.names();
        for given in &self.peer_bin {
            match given.split_once('=') {
                Some((whose, path)) if whose == name => return Ok(path.into()),
                Some((whose, _)) if self.peer.iter().any(|other| other.names().0 == whose) => {}
                Some((whose, _)) => {
                    anyhow::bail!("--peer-bin names `{whose}`, which is not listed in --peer")
                }
                None if self.peer.len() == 1 => return Ok(given.into()),
                None => {
                    anyhow::bail!("with several peers, --peer-bin must name the peer, as in {name}={given}")
                }
            }
        }
        Ok(program.into())
    }
}
