//! The command line of `ovid test`.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use ovid_maelstrom::cli::args::{TestArgs, VirtualTimeArgs};
use ovid_maelstrom::cli::virtual_time::replay::RunHash;
use ovid_maelstrom::run::Numbers;
use serde::{Deserialize, Serialize};

use crate::file::{self, System};

#[derive(Debug, Args)]
pub struct SystemArgs {
    /// The description of the system
    #[arg(default_value = "system.toml")]
    pub(crate) file: PathBuf,
    /// Write a working example to FILE, with its programs beside it, instead of testing
    #[arg(long)]
    pub(crate) init: bool,
    /// The example to write, such as register, etcd, redis, nats, bank, queue or beanstalkd
    #[arg(long, value_name = "NAME", default_value = "register", requires = "init")]
    pub(crate) example: String,
    /// The number of consecutive seeds to run [default: 10, or 1 with --seed]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) seeds: Option<u32>,
    /// End with the first seed that finishes after this much real time, in seconds
    #[arg(long, value_name = "SECONDS")]
    pub(crate) budget: Option<u32>,
    /// The first seed [default: 1]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Run only one share of the seeds, such as 2/4 on the second of four machines
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    pub(crate) shard: Shard,
    /// Instead of testing, combine the JSON reports of all shards, and judge the properties over all seeds
    #[arg(long, value_name = "REPORT", num_args = 1.., conflicts_with_all = ["init", "seed", "seeds", "shard"])]
    pub(crate) merge: Vec<PathBuf>,
    /// The number of runs at a time [default: the number of CPUs]
    #[arg(long, value_name = "COUNT")]
    pub(crate) jobs: Option<NonZeroUsize>,
    /// Write a JUnit XML report, with one test case per seed
    #[expect(clippy::doc_markdown, reason = "this is help text")]
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
    /// Write a JSON report
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Start the servers in a copy of this folder, and hide the folder of FILE and the results from them
    #[arg(long, value_name = "DIR", conflicts_with_all = ["init", "merge"])]
    pub(crate) server_folder: Option<PathBuf>,
    /// The folder for results
    #[arg(long, value_name = "DIR", default_value = "store")]
    pub(crate) store: PathBuf,
    /// The real time to spend on shrinking a failure, in seconds [default: 60, or 0 for one seed]
    #[arg(long, value_name = "SECONDS")]
    pub(crate) shrink_limit: Option<u32>,
    /// How long faults are injected, in virtual seconds [default: as in the file]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=file::SECONDS_MAX))]
    pub(crate) time_limit: Option<u64>,
    /// Until the faults end, send only the requests with these numbers. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS")]
    pub(crate) only_requests: Option<Numbers>,
    /// Inject only the faults with these numbers, such as 3,7-9 or none. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS")]
    pub(crate) only_faults: Option<Numbers>,
    /// Hold threads between their system calls only this many times, or never with 0. Shrinking prints this
    /// flag
    #[arg(long, value_name = "COUNT")]
    pub(crate) holds: Option<u64>,
    /// The most crash points to try one by one in every third seed of a search
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    pub(crate) crash_points: usize,
    /// Crash the servers at this point of the seed, as fault 0. A search prints this flag
    #[arg(long, value_name = "POINT", requires = "seed", conflicts_with = "seeds")]
    pub(crate) crash_point: Option<u64>,
    /// The hash of the run to repeat. A run with another hash says why, and is not valid
    #[arg(long, requires = "seed", conflicts_with = "seeds")]
    pub(crate) hash: Option<RunHash>,
    /// Write every system call of the failing or last seed to syscalls.log in its results folder, up to 256
    /// MiB
    #[arg(long, conflicts_with_all = ["init", "merge"])]
    pub(crate) syscall_log: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// From 0.
    pub(crate) index: u32,
    pub(crate) count: u32,
}

impl SystemArgs {
    pub(crate) fn seed_count(&self) -> u32 {
        self.seeds.unwrap_or(if self.seed.is_some() { 1 } else { 10 })
    }

    /// The arguments of the Maelstrom test whose nodes are the system's clients.
    pub(crate) fn for_workload(&self, system: &System) -> anyhow::Result<TestArgs> {
        let mut args = file::workload_args(system.flags.iter().map(OsString::from))?;
        (args.is_system, args.is_idle, args.no_trace) = (true, !system.has_workload(), true);
        args.store.clone_from(&self.store);
        args.time_limit = self.time_limit.unwrap_or(args.time_limit);
        args.stepping = VirtualTimeArgs {
            jobs: self.jobs,
            shrink_limit: self.shrink_limit.or(Some(if self.seed_count() == 1 { 0 } else { 60 })),
            only_requests: self.only_requests.clone(),
            only_faults: self.only_faults.clone(),
            holds: self.holds,
            syscall_log: self.syscall_log,
            ..args.stepping
        };
        Ok(args)
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once('/').and_then(|(k, n)| Some((k.parse::<u32>().ok()?, n.parse().ok()?)));
        let numbers = numbers.filter(|(k, n)| (1..=*n).contains(k));
        numbers
            .map(|(k, count)| Self { index: k - 1, count })
            .ok_or("expected K/N with K from 1 to N, such as 2/4")
    }
}
