//! The settings of a test. `ovid maelstrom test` takes them from its flags, and `ovid test` from a file.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use ovid_agent::rng::Rng;
use ovid_checkers::history::{Model, TransactionKind};
use ovid_checkers::workloads::SEARCH_LIMIT;
use ovid_search::Case;

use crate::run::{Run, Settings};
use crate::workload::{
    Counter, Echo, Kafka, Limits, LinKv, Load, Recorder, Sets, Topology, Transactions, UniqueIds,
};

#[derive(Clone, Debug)]
pub struct Options {
    /// Each run replaces the seed.
    pub run: Settings,
    pub workload: Workload,
    pub has_several_seeds: bool,
    pub output: Output,
}

/// Which requests are sent, and how their history is judged.
#[derive(Clone, Debug)]
pub struct Workload {
    pub name: WorkloadName,
    pub topology: TopologyName,
    pub model: Model,
    pub key_count: u16,
    pub max_txn_length: u64,
    pub max_writes_per_key: u64,
    pub search_limit: u64,
    /// The fraction of requests that must succeed.
    pub availability: Option<f64>,
    /// Whether the nodes are only the clients of a system, whose messages the run does not see.
    pub is_system: bool,
}

/// What is written and printed.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent switches")]
pub struct Output {
    /// The parent of the results folders.
    pub store: PathBuf,
    /// Another folder for the nodes' logs.
    pub logs: Option<PathBuf>,
    pub has_trace: bool,
    /// Another place for the trace.
    pub trace_file: Option<PathBuf>,
    pub shows_errors: bool,
    pub shows_sends: bool,
    pub shows_receives: bool,
    /// Notes for every report.
    pub remarks: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum WorkloadName {
    Echo,
    UniqueIds,
    Broadcast,
    GSet,
    GCounter,
    PnCounter,
    Kafka,
    TxnRwRegister,
    TxnListAppend,
    LinKv,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum TopologyName {
    Grid,
    Line,
    Total,
    Tree,
    Tree2,
    Tree3,
    Tree4,
}

impl Options {
    pub fn settings(&self, seed: u64) -> Settings {
        Settings { seed, ..self.run.clone() }
    }

    /// The run of a case, before its first input.
    pub fn new_run<F>(&self, case: &Case<F>, traces_messages: bool) -> Run {
        let mut settings = self.settings(case.seed);
        settings.time_limit = Duration::from_secs(case.time_limit_s);
        settings.traces_messages &= traces_messages;
        let load = self.workload.load(&settings);
        let mut run = Run::new(settings, load);
        run.select(case.selection.clone());
        run
    }
}

impl Workload {
    /// A workload with the default settings.
    pub fn new(name: WorkloadName) -> Self {
        Self {
            name,
            topology: TopologyName::Grid,
            model: Model::StrictSerializable,
            key_count: 10,
            max_txn_length: 4,
            max_writes_per_key: 16,
            search_limit: SEARCH_LIMIT,
            availability: None,
            is_system: false,
        }
    }

    pub fn title(&self) -> String {
        self.name.to_possible_value().expect("no workload is hidden").get_name().to_owned()
    }

    pub fn load(&self, settings: &Settings) -> Box<dyn Load> {
        let (keys, is_thorough) = (usize::from(self.key_count), self.is_system);
        // The run and the faults have the streams of the seed and of its complement.
        let rng = is_thorough.then(|| Rng::new(settings.seed ^ (1 << 63)));
        match self.name {
            WorkloadName::Echo => Box::new(Recorder::new(Echo)),
            WorkloadName::UniqueIds => Box::new(Recorder::new(UniqueIds)),
            WorkloadName::Broadcast => Box::new(Recorder::new(Sets::broadcast(self.topology()))),
            WorkloadName::GSet => Box::new(Recorder::new(Sets::g_set())),
            WorkloadName::GCounter => Box::new(Recorder::new(Counter::growing().thorough(rng))),
            WorkloadName::PnCounter => Box::new(Recorder::new(Counter::any().thorough(rng))),
            WorkloadName::Kafka => {
                Box::new(Recorder::new(Kafka::new(keys, self.max_writes_per_key).thorough(is_thorough)))
            }
            WorkloadName::TxnRwRegister => {
                Box::new(Recorder::new(self.transactions(TransactionKind::Register)))
            }
            WorkloadName::TxnListAppend => {
                Box::new(Recorder::new(self.transactions(TransactionKind::ListAppend)))
            }
            WorkloadName::LinKv => {
                let nodes = u32::try_from(settings.nodes.len()).expect("the node count fits in a u32");
                let workload = LinKv::new(nodes, settings.conditions.latency.mean);
                Box::new(Recorder::new(workload.with_search_limit(self.search_limit).thorough(rng)))
            }
        }
    }

    fn transactions(&self, kind: TransactionKind) -> Transactions {
        let limits = Limits {
            keys: usize::from(self.key_count),
            steps_max: self.max_txn_length,
            writes_per_key: self.max_writes_per_key,
        };
        Transactions::new(kind, self.model, limits)
            .with_search_limit(self.search_limit)
            .thorough(self.is_system)
    }

    fn topology(&self) -> Topology {
        match self.topology {
            TopologyName::Grid => Topology::Grid,
            TopologyName::Line => Topology::Line,
            TopologyName::Total => Topology::Total,
            TopologyName::Tree | TopologyName::Tree2 => Topology::Tree(2),
            TopologyName::Tree3 => Topology::Tree(3),
            TopologyName::Tree4 => Topology::Tree(4),
        }
    }
}

impl WorkloadName {
    /// Reads a number of clients: a total, or a number per node such as `2n`.
    pub fn concurrency(self, text: &str, nodes: usize) -> Result<u32, &'static str> {
        let count = match text.strip_suffix('n') {
            Some(each) => {
                each.parse().ok().and_then(|each: u32| each.checked_mul(u32::try_from(nodes).ok()?))
            }
            None => text.parse().ok(),
        };
        let count = count.filter(|count| (1..=10_000).contains(count));
        let count = count.ok_or("expected a number such as 10, or 2n")?;
        if self == Self::LinKv && (count as usize) < 2 * nodes {
            return Err("lin-kv needs 2n or more, since half of the clients of a key only read");
        }
        Ok(count)
    }
}

/// Reads the fraction of requests that must succeed.
pub fn availability(text: &str) -> Result<f64, &'static str> {
    let share = if text == "total" { Some(1.0) } else { text.parse().ok() };
    share.filter(|share| (0.0..=1.0).contains(share)).ok_or("expected total, or a number from 0 to 1")
}
