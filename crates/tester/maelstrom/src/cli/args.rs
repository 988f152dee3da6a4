//! The arguments of `ovid maelstrom test`, named as in Maelstrom.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use clap::{Args, ValueEnum};
use ovid_agent::rng::Probability;
use ovid_agent::sorted::SortedSet;
use ovid_checkers::history::Model;
use ovid_checkers::workloads::SEARCH_LIMIT;
use ovid_search::{Numbers, Selection};

use crate::message::Party;
use crate::nemesis::Fault;
use crate::network::{Conditions, Distribution, Latency};
use crate::options::{self, Options, Output, TopologyName, Workload, WorkloadName};
use crate::run::Settings;

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub struct TestArgs {
    /// The workload to run
    #[arg(short, long, default_value = "lin-kv", value_name = "NAME")]
    pub(super) workload: WorkloadName,
    /// The program that runs a node
    #[arg(long, value_name = "FILE")]
    pub(super) bin: PathBuf,
    /// Arguments for the program; put them after -- if they start with a dash
    #[arg(value_name = "ARGUMENT")]
    pub(super) arguments: Vec<OsString>,
    /// The number of nodes, which are then named n0, n1, ... [default: 5 nodes, named n1 to n5]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) node_count: Option<u32>,
    /// How long clients send requests, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(super) time_limit: u64,
    /// The average number of requests per second, across all clients
    #[arg(long, default_value_t = 5.0)]
    pub(super) rate: f64,
    /// The number of concurrent clients: a total, or a number per node such as 2n [default: 1n, or 2n for
    /// lin-kv]
    #[arg(long, value_name = "COUNT")]
    pub(super) concurrency: Option<String>,
    /// The mean latency of messages between nodes, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub(super) latency: u64,
    /// Faults to inject: partition, kill (nodes restart in the same folder), pause, membership (new nodes
    /// join, others leave permanently)
    #[arg(long, value_name = "FAULTS", value_delimiter = ',')]
    pub(super) nemesis: Vec<FaultName>,
    /// Run the test this many times with consecutive seeds, stopping at the first result that is not valid
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) test_count: u32,
    /// The seed for client requests and faults; with --virtual-time, it also determines the nodes' behaviour
    /// [default: random]
    #[arg(long)]
    pub(super) seed: Option<u64>,
    /// Print the standard error of the nodes
    #[arg(long)]
    pub(super) log_stderr: bool,
    /// The names of the nodes, such as n1,n2,n3
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "node_count")]
    #[arg(help_heading = "Network and faults")]
    pub(super) nodes: Vec<String>,
    /// The distribution of latencies
    #[arg(long, value_name = "NAME", default_value = "constant")]
    #[arg(help_heading = "Network and faults")]
    pub(super) latency_dist: Distribution,
    /// The probability that a message between nodes is lost; does not apply to the final reads
    #[arg(long, value_name = "PROBABILITY", default_value = "0")]
    #[arg(help_heading = "Network and faults")]
    pub(super) loss: Probability,
    /// The probability that a message between nodes is duplicated; does not apply to the final reads
    #[arg(long, value_name = "PROBABILITY", default_value = "0")]
    #[arg(help_heading = "Network and faults")]
    pub(super) duplicate: Probability,
    /// The mean time between the start and the end of a fault, in seconds [default: 10, or a fifth of the
    /// time limit if that is less]
    #[arg(long, value_name = "SECONDS")]
    #[arg(help_heading = "Network and faults")]
    pub(super) nemesis_interval: Option<f64>,
    /// The recovery time between the end of the faults and the final reads, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(help_heading = "Network and faults")]
    pub(super) recovery: u64,
    /// The topology that the broadcast workload suggests to nodes
    #[arg(long, value_name = "NAME", default_value = "grid")]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) topology: TopologyName,
    /// The fraction of requests that must succeed: total, or a number from 0 to 1
    #[arg(long, value_name = "SHARE")]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) availability: Option<String>,
    /// The consistency model that transactions must satisfy
    #[arg(long, alias = "consistency-model", value_name = "MODEL", default_value = "strict-serializable")]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) consistency_models: Model,
    /// The number of keys in use at a time, for transactions and kafka
    #[arg(long, value_name = "COUNT", default_value_t = Workload::new(WorkloadName::LinKv).key_count)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) key_count: u16,
    /// The maximum number of steps per transaction
    #[arg(long, value_name = "COUNT", default_value_t = Workload::new(WorkloadName::LinKv).max_txn_length)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1000))]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) max_txn_length: u64,
    /// The number of writes to a key before a new key replaces it, for transactions and kafka
    #[arg(long, value_name = "COUNT", default_value_t = Workload::new(WorkloadName::LinKv).max_writes_per_key)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) max_writes_per_key: u64,
    /// The number of steps after which the search for a valid order gives up, for lin-kv (per key) and
    /// txn-rw-register
    #[arg(long, value_name = "STEPS", default_value_t = SEARCH_LIMIT)]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) search_limit: u64,
    /// Whether a report of Go's race detector or of a sanitizer fails the run, or is only noted
    #[arg(long, value_name = "EFFECT", default_value = "fail")]
    #[arg(help_heading = "Workloads and checkers")]
    pub(super) sanitizers: ovid_checkers::sanitizers::Policy,
    /// Print messages as they are sent
    #[arg(long, help_heading = "Output")]
    pub(super) log_net_send: bool,
    /// Print messages as they are received
    #[arg(long, help_heading = "Output")]
    pub(super) log_net_recv: bool,
    /// The folder for results
    #[arg(long, value_name = "DIR", default_value = "store")]
    #[arg(help_heading = "Output")]
    pub(super) store: PathBuf,
    /// Do not record messages
    #[arg(long, help_heading = "Output")]
    pub(super) no_trace: bool,
    /// For the grader: write the nodes' logs to this folder, and print the result as JSON instead of writing
    /// result files
    #[arg(long, value_name = "DIR", hide = true)]
    pub(super) for_grader: Option<PathBuf>,
    /// For the grader: write the trace to this file
    #[arg(long, value_name = "FILE", hide = true, requires = "for_grader")]
    pub(super) trace_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) stepping: VirtualTimeArgs,
    #[command(flatten)]
    pub(super) debugging: ovid_search::DebugArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Virtual time")]
pub(super) struct VirtualTimeArgs {
    /// Run the nodes in virtual time: waiting costs nothing, and a seed repeats a run message for message.
    /// Needs Linux
    #[arg(long, help_heading = None)]
    pub(super) virtual_time: bool,
    /// The number of runs at a time [default: the number of CPUs]
    #[arg(long, value_name = "COUNT", requires = "virtual_time")]
    pub(super) jobs: Option<NonZeroUsize>,
    /// At the end, show where the CPU time went
    #[arg(long, requires = "virtual_time")]
    pub(super) costs: bool,
    /// The counted work to spend on shrinking a failure, in seconds of an ordinary core [default: 30, or 0
    /// for one run with --seed]
    #[arg(long, value_name = "SECONDS", requires = "virtual_time")]
    pub(super) shrink_limit: Option<u32>,
    /// Send only the requests with these numbers, such as 3,7-9 or none. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS", requires = "virtual_time")]
    pub(super) only_requests: Option<Numbers>,
    /// Inject only the faults with these numbers. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS", requires = "virtual_time")]
    pub(super) only_faults: Option<Numbers>,
    /// Hold threads between their system calls only this many times, or never with 0. Shrinking prints this
    /// flag
    #[arg(long, value_name = "COUNT", requires = "virtual_time")]
    pub(super) holds: Option<u64>,
    /// After those holds, hold one thread at this point. Shrinking prints this flag
    #[arg(long, value_name = "POINT", requires = "holds", requires = "seed")]
    pub(super) hold_point: Option<ovid_engine::HoldPoint>,
    /// The hash of the run to repeat. A run with another hash says why, and is not valid
    #[arg(long, requires = "virtual_time", requires = "seed", conflicts_with = "test_count")]
    pub(super) hash: Option<ovid_search::RunHash>,
    /// Preempt a thread by the real clock when it has computed for this many seconds without a system call
    #[arg(long, value_name = "SECONDS", default_value_t = 10, requires = "virtual_time")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) spin_limit: u32,
    /// Write every system call of the nodes to syscalls.log in the results folder, up to 64 MiB
    #[arg(long, requires = "virtual_time")]
    pub(super) syscall_log: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum FaultName {
    None,
    Partition,
    Kill,
    Pause,
    Membership,
}

impl TestArgs {
    /// The seed of each run. Without `--seed`, each call starts from a new random seed.
    pub(super) fn seeds(&self) -> impl Iterator<Item = u64> + use<> {
        let first = self.seed.unwrap_or_else(|| RandomState::new().hash_one(()) % RANDOM_SEEDS);
        (0..u64::from(self.test_count)).map(move |run| first.wrapping_add(run))
    }

    pub(super) fn options(&self) -> anyhow::Result<Options> {
        let availability = self
            .availability
            .as_ref()
            .map(|text| options::availability(text).map_err(|why| anyhow!("--availability {text}: {why}")));
        Ok(Options {
            run: self.settings(0)?,
            workload: Workload {
                name: self.workload,
                topology: self.topology,
                model: self.consistency_models,
                key_count: self.key_count,
                max_txn_length: self.max_txn_length,
                max_writes_per_key: self.max_writes_per_key,
                search_limit: self.search_limit,
                availability: availability.transpose()?,
                is_system: false,
            },
            has_several_seeds: self.test_count > 1,
            output: Output {
                store: self.store.clone(),
                logs: self.for_grader.clone(),
                has_trace: !self.no_trace,
                trace_file: self.trace_file.clone(),
                shows_errors: self.log_stderr,
                shows_sends: self.log_net_send,
                shows_receives: self.log_net_recv,
                remarks: self.typographic_dash_warnings().collect(),
            },
        })
    }

    pub(super) fn search(&self) -> ovid_search::Settings {
        let stepping = &self.stepping;
        let is_replay = self.seed.is_some() && self.test_count == 1;
        let shrink_limit_s = stepping.shrink_limit.unwrap_or(if is_replay { 0 } else { 30 });
        ovid_search::Settings {
            store: self.store.clone(),
            jobs: stepping.jobs,
            time_limit_s: self.time_limit,
            selection: Selection {
                requests: stepping.only_requests.clone(),
                faults: stepping.only_faults.clone(),
                tests: Vec::new(),
            },
            holds: stepping.holds,
            hold_point: stepping.hold_point,
            late_line: None,
            machine: ovid_search::Machine::default(),
            shrink_limit: Duration::from_secs(shrink_limit_s.into()),
            logs_calls: stepping.syscall_log,
            logs_progress: false,
            measured: ovid_search::Measured::None,
        }
    }

    pub(super) fn settings(&self, seed: u64) -> anyhow::Result<Settings> {
        ensure!(self.rate >= 0.0 && self.rate <= 1e6, "--rate {}: expected 0 to 1000000", self.rate);
        let nodes = self.nodes()?;
        let latency = Latency { mean: Duration::from_millis(self.latency), distribution: self.latency_dist };
        Ok(Settings {
            concurrency: self.concurrency(nodes.len())?,
            nodes,
            rate: self.rate,
            time_limit: Duration::from_secs(self.time_limit),
            quiet: Duration::from_secs(self.recovery),
            conditions: Conditions { latency, loss: self.loss, duplicate: self.duplicate },
            faults: self.faults(),
            nemesis_interval: self.nemesis_interval()?,
            traces_messages: !self.no_trace || self.log_net_send || self.log_net_recv,
            seed,
        })
    }

    /// The nemesis waits for up to two intervals before each step, so with the default interval the first
    /// fault ends within four fifths of the time limit.
    fn nemesis_interval(&self) -> anyhow::Result<Duration> {
        let Some(seconds) = self.nemesis_interval else {
            return Ok(Duration::from_secs(self.time_limit.clamp(1, 50)) / 5);
        };
        ensure!(seconds > 0.0 && seconds <= 1e6, "--nemesis-interval {seconds}: expected more than 0");
        Ok(Duration::from_secs_f64(seconds))
    }

    fn nodes(&self) -> anyhow::Result<Vec<u32>> {
        if let Some(count) = self.node_count {
            return Ok((0..count).collect());
        }
        if self.nodes.is_empty() {
            return Ok((1..=5).collect());
        }
        let number = |name: &String| match name.parse() {
            Ok(Party::Node(number)) => Ok(number),
            _ => Err(anyhow!("--nodes {name}: expected names such as n1,n2,n3")),
        };
        let nodes: SortedSet<u32> = self.nodes.iter().map(number).collect::<Result<_, _>>()?;
        Ok(nodes.into_iter().collect())
    }

    fn concurrency(&self, nodes: usize) -> anyhow::Result<u32> {
        let is_lin_kv = self.workload == WorkloadName::LinKv;
        let text = self.concurrency.as_deref().unwrap_or(if is_lin_kv { "2n" } else { "1n" });
        self.workload.concurrency(text, nodes).map_err(|why| anyhow!("--concurrency {text}: {why}"))
    }

    fn faults(&self) -> BTreeSet<Fault> {
        let fault = |name: &FaultName| match name {
            FaultName::None => None,
            FaultName::Partition => Some(Fault::Partition),
            FaultName::Kill => Some(Fault::Kill),
            FaultName::Pause => Some(Fault::Pause),
            FaultName::Membership => Some(Fault::Membership),
        };
        self.nemesis.iter().filter_map(fault).collect()
    }

    /// Returns warnings about flags that were pasted with typographic dashes instead of hyphens. As in
    /// Maelstrom, such flags are not recognized and are passed to the nodes as arguments.
    fn typographic_dash_warnings(&self) -> impl Iterator<Item = String> {
        let words = self.arguments.iter().map(|word| word.to_string_lossy());
        let odd = words.filter(|word| word.starts_with(['–', '—']));
        odd.map(|word| {
            format!(
                "{word} starts with a typographic dash instead of a hyphen, so it was passed to the nodes."
            )
        })
    }
}

/// Random seeds stay below this number, so that they are easy to copy.
const RANDOM_SEEDS: u64 = 1_000_000_000;
