//! `ovid chaos`: injects faults into a service of real processes and checks what its clients observed.

mod engine;
mod figures;
mod gossip;
mod herd;
mod outcome;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};

use self::outcome::Outcome;
use crate::bench::groups::{self, Folder};
use crate::chaos::engine::Engine;
use crate::chaos::faults::FaultKind;
use crate::chaos::{self, Options, Progress, chat, grid, network};

/// The exit status of a run that found a violation.
const EXIT_FAILED: u8 = 1;

/// The service under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Service {
    /// The key-value store
    Kvs,
    /// Two clusters of chat servers
    Chat,
    /// An overlay of gossip daemons
    Gossip,
    /// Nodes of groups without a server
    Herd,
}

#[derive(Debug, Args)]
pub(super) struct ChaosArgs {
    /// The service to test
    #[arg(long, default_value = "kvs")]
    service: Service,
    /// The number of servers, for a chat in each cluster; a single server uses a local log [default: 3, for gossip 20, for herd 12]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=100))]
    servers: Option<u8>,
    /// Divide the service among so many shards. A store begins with one and grows during the faults, while its replicas move between 4 servers, or --servers
    #[arg(long, value_name = "COUNT", conflicts_with = "engine", value_parser = clap::value_parser!(u32).range(1..=32))]
    shards: Option<u32>,
    /// The number of clients, at least 4 for a chat; each gossip daemon and each node of herd has one [default: 8, for a chat 16]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=64))]
    clients: Option<u8>,
    /// How long faults are injected, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The seed of all random choices: which servers fail and when, and what clients request
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The faults to inject: kill (SIGKILL, sometimes to all servers), freeze (SIGSTOP), cut (disconnect; needs network namespaces), wipe (kill
    /// and delete the data; needs at least 3 servers) and move (change the address; only for gossip) [default: kill,freeze, for gossip and herd all that are
    /// possible]
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    faults: Option<Vec<FaultKind>>,
    /// The maximum number of operations per client and second, for a chat, gossip and herd the average number [default: 100, for a chat 10, for gossip and herd 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate: Option<u32>,
    #[command(flatten)]
    engine: engine::EngineArgs,
    /// The first port to use; control ports are 10,000 higher
    #[arg(long, default_value_t = 4500)]
    base_port: u16,
    /// An empty folder for configuration, logs and data [default: a temporary folder, which is removed if the run finds no violation]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print the result as one line of JSON
    #[arg(long)]
    json: bool,
    /// This process already runs in its own namespaces
    #[arg(long, hide = true)]
    inside: bool,
}

/// The defaults that depend on the service.
struct Defaults {
    servers: u8,
    clients: u8,
    rate: u32,
}

impl Service {
    fn defaults(self) -> Defaults {
        match self {
            Self::Kvs => Defaults { servers: 3, clients: 8, rate: 100 },
            Self::Chat => Defaults { servers: 3, clients: 16, rate: 10 },
            Self::Gossip => Defaults { servers: 20, clients: 20, rate: 1 },
            Self::Herd => Defaults { servers: 12, clients: 12, rate: 1 },
        }
    }

    /// Fails if the service cannot be tested in this way.
    fn check(self, servers: u8, args: &ChaosArgs, kinds: &[FaultKind]) -> anyhow::Result<()> {
        let count = usize::from(servers);
        ensure!(!kinds.is_empty(), "--faults is empty: expected kill, freeze, cut, wipe or several of them");
        ensure!(
            args.shards.is_none() || matches!(self, Self::Kvs | Self::Chat),
            "--shards: this service has none"
        );
        if self == Self::Gossip {
            return gossip::check(count, args);
        }
        if self == Self::Herd {
            return herd::check(count, args, kinds);
        }
        ensure!(
            servers > 2 || !kinds.contains(&FaultKind::Wipe),
            "--faults wipe: with fewer than 3 servers everything would be lost; take --servers 3 or more"
        );
        ensure!(servers <= 9, "--servers {servers}: expected at most 9, except for gossip and herd");
        ensure!(
            !kinds.contains(&FaultKind::Move),
            "--faults move: only the members of a gossip overlay can move to other addresses"
        );
        if self == Self::Kvs {
            return grid::check_ports(count, args.base_port);
        }
        let clients = args.clients.unwrap_or(self.defaults().clients);
        ensure!(
            clients >= 4,
            "--clients {clients}: expected 4 or more, so that both clusters have users of their own and common ones"
        );
        chat::clusters::check_ports(count, args.base_port)
    }
}

#[expect(clippy::print_stdout, reason = "the result of this command goes to standard output")]
pub(super) fn run(args: &ChaosArgs) -> anyhow::Result<ExitCode> {
    let defaults = args.service.defaults();
    let servers = args.servers.unwrap_or(defaults.servers + u8::from(args.shards.is_some()));
    let mut kinds = match (&args.faults, args.service) {
        (Some(kinds), _) => kinds.clone(),
        (None, Service::Gossip) => gossip::possible_faults(args.inside),
        (None, Service::Herd) => {
            let mut kinds = gossip::possible_faults(args.inside);
            kinds.retain(|kind| *kind != FaultKind::Move);
            kinds
        }
        (None, _) => vec![FaultKind::Kill, FaultKind::Freeze],
    };
    kinds.sort_unstable();
    kinds.dedup();
    args.service.check(servers, args, &kinds)?;
    let mut engine = args.engine.engine(args.service)?;
    if kinds.contains(&FaultKind::Cut) && !args.inside {
        let mut arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
        arguments.push("--inside".into());
        return network::enter(&arguments);
    }
    if args.inside {
        super::grid::parent::die_with_parent()?;
    }
    groups::end_on_signals()?;
    let place = Place::of(args.dir.as_deref())?;
    let options = Options {
        servers: usize::from(servers),
        clients: usize::from(args.clients.unwrap_or(defaults.clients)),
        duration: Duration::from_secs(args.seconds),
        seed: args.seed,
        kinds,
        rate: args.rate.unwrap_or(defaults.rate),
        folder: place.path().to_owned(),
        base_port: args.base_port,
    };
    let bar = ProgressBar::new(args.seconds);
    bar.set_style(ProgressStyle::with_template("{bar:30} {pos}/{len} s {msg}").context("a progress bar")?);
    let progress = |at: Duration, what: &str| {
        bar.set_position(at.as_secs());
        bar.set_message(what.to_owned());
    };
    let outcome = match args.shards {
        Some(shards) if args.service == Service::Chat => {
            chat::run_sharded(&options, shards, &progress).map(Outcome::Chat)
        }
        Some(shards) => chaos::run_sharded(&options, shards, &progress).map(Outcome::Kvs),
        None => attack(args.service, &mut engine, &options, &progress),
    };
    let engine = engine.finish();
    bar.finish_and_clear();
    let folder = options.folder.display();
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(error) => {
            place.keep();
            return Err(error.context(format!("what was written is in {folder}")));
        }
    };
    if args.json {
        println!("{}", outcome.json(&options));
    } else {
        engine.iter().chain(&outcome.lines(&options)).for_each(|line| println!("{line}"));
    }
    if outcome.is_clean() {
        return Ok(ExitCode::SUCCESS);
    }
    place.keep();
    println!("what was written is in {folder}");
    Ok(ExitCode::from(EXIT_FAILED))
}

fn attack(
    service: Service,
    engine: &mut Engine,
    options: &Options,
    progress: &Progress<'_>,
) -> anyhow::Result<Outcome> {
    Ok(match service {
        Service::Kvs => Outcome::Kvs(chaos::run_on(engine, options, progress)?),
        Service::Chat => Outcome::Chat(chat::run_on(engine, options, progress)?),
        Service::Gossip => Outcome::Gossip(chaos::gossip::run(options, progress)?),
        Service::Herd => Outcome::Herd(chaos::herd::run(options, progress)?),
    })
}

/// The folder of a run's files.
enum Place {
    /// The folder of `--dir`.
    Given(PathBuf),
    /// A temporary folder, which is removed unless it is kept.
    Temporary(Folder),
}

impl Place {
    fn of(given: Option<&Path>) -> anyhow::Result<Self> {
        let Some(folder) = given else {
            return Ok(Self::Temporary(Folder::create_in(&std::env::temp_dir(), "ovid-chaos")?));
        };
        ensure!(
            !grid::is_used(folder),
            "{} is not empty: choose another folder, the servers would go on with what is there",
            folder.display()
        );
        Ok(Self::Given(folder.to_owned()))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Given(path) => path,
            Self::Temporary(folder) => folder.path(),
        }
    }

    fn keep(self) {
        match self {
            Self::Given(_) => {}
            Self::Temporary(folder) => folder.keep(),
        }
    }
}
