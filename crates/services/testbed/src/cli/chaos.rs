//! `ovid chaos`: runs a service as real processes, injects faults into them, and checks what the service's
//! clients observed.

mod engine;
mod fault_names;
pub mod figures;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use ovid_agent::text::{print_note, print_result};
use serde_json::{Map, Value, json};

use self::fault_names::FaultName;
use crate::bench::groups::{self, Folder};
use crate::chaos::engine::Engine;
use crate::chaos::faults::FaultKind;
use crate::chaos::{Options, Progress, is_used, network};

/// The exit status of a run that found a violation.
const EXIT_FAILED: u8 = 1;

#[derive(Debug, Args)]
pub struct ChaosArgs {
    /// The number of servers (for chat, per cluster). With one server, the log is not replicated [default: 3,
    /// for gossip 20, for herd 12]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=100))]
    servers: Option<u8>,
    /// Split the service into this many shards. The key-value store starts with one shard and adds the others
    /// while faults are injected and its replicas move between servers. With this option, --servers defaults
    /// to 4
    #[arg(long, value_name = "COUNT", conflicts_with = "engine", value_parser = clap::value_parser!(u32).range(1..=32))]
    shards: Option<u32>,
    /// The number of clients (at least 4 for chat); gossip and herd have one client per daemon or node
    /// [default: 8, for chat 16]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub clients: Option<u8>,
    /// How long faults are injected, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The seed for all random choices: which servers fail and when, and what the clients request
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The faults to inject: kill (SIGKILL, sometimes to all servers), freeze (SIGSTOP), cut (network
    /// partition; needs network namespaces), wipe (kill and delete the data; needs at least 3 servers), move
    /// (change the address; only for gossip) and full (fill disks; for kvs, chat and keys; needs namespaces)
    /// [default: kill,freeze; for gossip and herd, all that are available]
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    faults: Option<Vec<FaultName>>,
    /// The maximum number of operations per second for each client; for chat, gossip and herd, the average
    /// number [default: 100, for chat 10, for keys 20, for gossip and herd 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rate: Option<u32>,
    #[command(flatten)]
    engine: engine::EngineArgs,
    /// The first port to use; control ports are 10,000 higher
    #[arg(long, default_value_t = 4500)]
    pub base_port: u16,
    /// An empty folder for configuration, logs and data [default: a temporary folder, which is removed if the
    /// run finds no violation]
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
#[derive(Debug)]
pub struct Defaults {
    pub servers: u8,
    pub clients: u8,
    pub rate: u32,
}

/// A service that `ovid chaos` can test.
pub trait Target {
    /// Whether the service runs on a replicated log, so that `--shards` and `--engine` apply.
    const HAS_LOG: bool;
    const DEFAULTS: Defaults;

    /// The faults to inject if `--faults` is not given.
    fn default_faults(_args: &ChaosArgs) -> Vec<FaultKind> {
        vec![FaultKind::Kill, FaultKind::Freeze]
    }

    /// Fails if the service cannot be tested with these options.
    fn check(servers: usize, args: &ChaosArgs, kinds: &[FaultKind]) -> anyhow::Result<()>;

    /// Runs the service under fault injection. An error means that the run produced no verdict.
    fn run(
        engine: &mut Engine,
        shards: Option<u32>,
        options: &Options,
        progress: &Progress<'_>,
    ) -> anyhow::Result<Outcome>;
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// Whether no violation was found.
    pub is_clean: bool,
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// Service-specific statistics, as a JSON object.
    pub figures: Value,
    /// The report as text.
    pub lines: Vec<String>,
}

impl Outcome {
    /// `fills` is the number of full-disk faults, or `None` if they are not enabled.
    fn json(&self, options: &Options, fills: Option<u64>) -> Value {
        let mut faults: Map<String, Value> =
            self.faults.iter().map(|(kind, count)| (kind.name().to_owned(), json!(count))).collect();
        faults.extend(fills.map(|count| ("full".to_owned(), json!(count))));
        let mut figures = self.figures.clone();
        figures["servers"] = json!(options.servers);
        figures["clients"] = json!(options.clients);
        figures["seconds"] = json!(options.duration.as_secs());
        figures["seed"] = json!(options.seed);
        figures["strikes"] = json!(faults);
        figures
    }
}

/// Fails if a service on a replicated log cannot be tested with these servers and faults.
pub fn check_replicas(servers: usize, kinds: &[FaultKind]) -> anyhow::Result<()> {
    ensure!(
        servers > 2 || !kinds.contains(&FaultKind::Wipe),
        "--faults wipe: with fewer than 3 servers, data would be lost; use --servers 3 or more"
    );
    ensure!(servers <= 9, "--servers {servers}: at most 9 are allowed, except in gossip and herd");
    ensure!(
        !kinds.contains(&FaultKind::Move),
        "--faults move: only the members of a gossip cluster can move to other addresses"
    );
    Ok(())
}

/// The fault kinds that the current user is permitted to inject.
pub fn possible_faults(args: &ChaosArgs) -> Vec<FaultKind> {
    let mut kinds = vec![FaultKind::Kill, FaultKind::Freeze, FaultKind::Wipe, FaultKind::Move];
    match if args.inside { Ok(()) } else { network::check() } {
        Ok(()) => kinds.push(FaultKind::Cut),
        Err(error) => print_note(&format!("skipping network partitions in this run: {error:#}")),
    }
    kinds
}

/// Returns the kinds of faults to inject, and whether full-disk faults are enabled too.
fn chosen_faults<T: Target>(args: &ChaosArgs) -> anyhow::Result<(Vec<FaultKind>, bool)> {
    let mut kinds = match &args.faults {
        Some(names) => names.iter().filter_map(|name| name.kind()).collect(),
        None => T::default_faults(args),
    };
    kinds.sort_unstable();
    kinds.dedup();
    let fills_disks = args.faults.as_ref().is_some_and(|names| names.contains(&FaultName::Full));
    ensure!(
        fills_disks || !kinds.is_empty(),
        "--faults is empty: expected kill, freeze, cut, wipe or several of them"
    );
    ensure!(
        T::HAS_LOG || !fills_disks,
        "--faults full: only kvs, chat and keys can be tested with full disks"
    );
    Ok((kinds, fills_disks))
}

pub fn run<T: Target>(args: &ChaosArgs) -> anyhow::Result<ExitCode> {
    let defaults = T::DEFAULTS;
    let servers = args.servers.unwrap_or(defaults.servers + u8::from(args.shards.is_some()));
    let (kinds, fills_disks) = chosen_faults::<T>(args)?;
    ensure!(args.shards.is_none() || T::HAS_LOG, "--shards: this service has no shards");
    T::check(usize::from(servers), args, &kinds)?;
    let mut engine = args.engine.engine(T::HAS_LOG)?;
    if fills_disks {
        engine.enable_full_disk_faults();
    }
    if (fills_disks || kinds.contains(&FaultKind::Cut)) && !args.inside {
        let mut arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
        arguments.push("--inside".into());
        return network::enter(&arguments);
    }
    if args.inside {
        ovid_grid::grid::parent::die_with_parent()?;
    }
    groups::end_on_signals()?;
    let run_folder = RunFolder::of(args.dir.as_deref())?;
    let options = Options {
        servers: usize::from(servers),
        clients: usize::from(args.clients.unwrap_or(defaults.clients)),
        duration: Duration::from_secs(args.seconds),
        seed: args.seed,
        kinds,
        rate: args.rate.unwrap_or(defaults.rate),
        folder: run_folder.path().to_owned(),
        base_port: args.base_port,
    };
    let bar = ProgressBar::new(args.seconds);
    bar.set_style(
        ProgressStyle::with_template("{bar:30} {pos}/{len} s {msg}")
            .context("invalid progress bar template")?,
    );
    let progress = |at: Duration, what: &str| {
        bar.set_position(at.as_secs());
        bar.set_message(what.to_owned());
    };
    let outcome = T::run(&mut engine, args.shards, &options, &progress);
    let fills = engine.unmount_disks();
    let engine = engine.finish();
    bar.finish_and_clear();
    let folder = options.folder.display();
    let (outcome, fills) = match outcome.and_then(|outcome| Ok((outcome, fills?))) {
        Ok(outcome) => outcome,
        Err(error) => {
            run_folder.keep();
            return Err(error.context(format!("the run's logs and data are in {folder}")));
        }
    };
    if args.json {
        print_result(&outcome.json(&options, fills).to_string())?;
    } else {
        let fills =
            fills.map(|count| format!("disks were filled {count} times, and every server has recovered"));
        engine.iter().chain(&fills).chain(&outcome.lines).try_for_each(|line| print_result(line))?;
    }
    if outcome.is_clean {
        return Ok(ExitCode::SUCCESS);
    }
    run_folder.keep();
    let kept = format!("the run's logs and data are in {folder}");
    if args.json {
        print_note(&kept);
    } else {
        print_result(&kept)?;
    }
    Ok(ExitCode::from(EXIT_FAILED))
}

/// The folder that holds a run's files.
enum RunFolder {
    /// The folder given with `--dir`.
    Given(PathBuf),
    /// A temporary folder, which is removed unless it is kept.
    Temporary(Folder),
}

impl RunFolder {
    fn of(given: Option<&Path>) -> anyhow::Result<Self> {
        let Some(folder) = given else {
            return Ok(Self::Temporary(Folder::create_in(&std::env::temp_dir(), "ovid-chaos")?));
        };
        ensure!(
            !is_used(folder),
            "{} is not empty: choose another folder, or the servers would start with the old data",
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
