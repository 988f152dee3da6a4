//! One run of a workload against a set of nodes, as a sans-io state machine.
//!
//! A run has no processes, sockets or clock. The code that drives it, its *host*, passes in the time and the
//! nodes' output lines, and carries out the [`Output`]s. The nodes can therefore be real processes or agents
//! in simulated time.

mod clients;
mod delivery;
mod faults;
mod nodes;
mod outages;
mod replay;
mod selection;
mod thorough;

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_trace::{Event, What};

use self::clients::Clients;
use self::nodes::Nodes;
use self::outages::Outages;
use self::selection::Numbering;
pub use self::thorough::FinalReads;
use self::thorough::Thorough;
use super::message::{Body, Message, Party};
use super::nemesis::{Fault, Nemesis};
use super::network::{Conditions, Counts, Network};
use super::services::Services;
use super::workload::{Asking, Load};

#[derive(Clone, Debug)]
pub struct Settings {
    /// The node numbers: 3 stands for `n3`.
    pub nodes: Vec<u32>,
    /// The number of concurrent clients.
    pub concurrency: u32,
    /// Requests per second across all clients; 0 for none.
    pub rate: f64,
    pub time_limit: Duration,
    /// The recovery time between the end of the faults and the final reads.
    pub quiet: Duration,
    pub conditions: Conditions,
    pub faults: BTreeSet<Fault>,
    pub nemesis_interval: Duration,
    /// Whether to report each message as an event.
    pub traces_messages: bool,
    pub seed: u64,
}

/// An input from the host.
#[derive(Debug)]
pub enum Input<'a> {
    /// A line of output from a node, without the newline.
    Line { node: u32, line: &'a [u8] },
    /// A node exited unexpectedly. `how` is a description for the user, such as "exit status 1".
    Ended { node: u32, how: String },
    /// The run's deadline has passed.
    Timeout,
}

/// An action for the host. Outputs must be carried out in order.
#[derive(Debug, PartialEq)]
pub enum Output {
    /// Start or restart a node.
    Start(u32),
    /// Write a line to a node. `line` does not include the newline.
    Write {
        node: u32,
        line: Vec<u8>,
    },
    /// Kill a node without warning.
    Kill(u32),
    Pause(u32),
    Resume(u32),
    /// Record an event in the trace.
    Event(Event),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The nodes are being started and initialized.
    Starting,
    /// Clients send requests while the nemesis injects faults.
    Loading {
        until: Time,
    },
    /// The faults have ended, and clients are waiting for outstanding replies.
    Draining,
    /// The nodes are given time to recover from the faults.
    Quiet {
        until: Time,
    },
    /// Clients perform the final reads.
    Last {
        until: Time,
    },
    Over,
}

pub struct Run {
    settings: Settings,
    rng: Rng,
    network: Network,
    services: Services,
    load: Box<dyn Load>,
    nodes: Nodes,
    clients: Clients,
    outages: Outages,
    nemesis: Nemesis,
    numbering: Option<Numbering>,
    thorough: Option<Thorough>,
    phase: Phase,
    messages: u64,
    /// The active partitions and paused nodes, which must be healed and resumed later.
    partitions: Vec<u64>,
    paused: SortedSet<u32>,
    /// Messages held back for nodes that have not yet answered `init`.
    early: SortedMap<u32, Vec<Message>>,
    /// The highest node number so far. A new node gets the next number, because node names are never reused.
    newest: u32,
    outputs: Vec<Output>,
    is_interrupted: bool,
    /// The reason why the run was aborted.
    trouble: Option<String>,
    /// Notes for the user, without duplicates.
    remarks: BTreeSet<String>,
}

impl Run {
    /// Creates a run. The nodes are started when the first input arrives.
    pub fn new(settings: Settings, load: Box<dyn Load>) -> Self {
        let mut rng = Rng::new(settings.seed);
        let network = Network::new(settings.conditions, rng.fork());
        let services = Services::new(rng.fork());
        let nemesis = Nemesis::new(settings.nemesis_interval, rng.fork(), Time::ZERO, &BTreeSet::new());
        let clients = Clients::new(&settings);
        Self {
            rng,
            network,
            services,
            load,
            nodes: Nodes::default(),
            clients,
            outages: Outages::default(),
            nemesis,
            numbering: None,
            thorough: None,
            phase: Phase::Starting,
            messages: 0,
            partitions: Vec::new(),
            paused: SortedSet::new(),
            early: SortedMap::new(),
            newest: settings.nodes.iter().copied().max().unwrap_or(0),
            outputs: Vec::new(),
            is_interrupted: false,
            trouble: None,
            remarks: BTreeSet::new(),
            settings,
        }
    }

    /// Handles an input and returns the actions for the host.
    pub fn handle(&mut self, now: Time, input: Input<'_>) -> Vec<Output> {
        if self.phase == Phase::Over {
            return Vec::new();
        }
        if self.nodes.is_empty() {
            self.start_all(now);
        }
        match input {
            Input::Line { node, line } => self.read_line(now, node, line),
            Input::Ended { node, how } => self.node_ended(now, node, &how),
            Input::Timeout => {}
        }
        self.advance(now);
        std::mem::take(&mut self.outputs)
    }

    /// Ends the `Loading` phase early, and then acts like [`Run::handle`] with `Input::Timeout`. A host that
    /// injects its own faults calls this after it has healed them.
    pub fn end_load(&mut self, now: Time) -> Vec<Output> {
        if let Phase::Loading { until } = &mut self.phase {
            *until = now.min(*until);
        }
        self.handle(now, Input::Timeout)
    }

    /// The time of the next timeout, or `None` if the run is only waiting for output from the nodes.
    pub fn deadline(&self) -> Option<Time> {
        let phase = match self.phase {
            Phase::Loading { until } => {
                self.nemesis.next_due().map_or(Some(until), |due| Some(until.min(due)))
            }
            Phase::Quiet { until } => Some(until),
            Phase::Last { .. } | Phase::Starting | Phase::Draining | Phase::Over => None,
        };
        let asks = matches!(self.phase, Phase::Loading { .. } | Phase::Last { .. });
        let clients = self.clients.next_due(&self.nodes, self.request_phase(), asks);
        [phase, clients, self.network.next_due(), self.nodes.next_due()].into_iter().flatten().min()
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn seed(&self) -> u64 {
        self.settings.seed
    }

    pub fn load(&self) -> &dyn Load {
        &*self.load
    }

    pub fn counts(&self) -> Counts {
        self.network.counts
    }

    /// The members of the cluster.
    pub fn present(&self) -> Vec<u32> {
        self.nodes.present()
    }

    pub fn trouble(&self) -> Option<&str> {
        self.trouble.as_deref()
    }

    pub fn remarks(&self) -> &BTreeSet<String> {
        &self.remarks
    }

    /// Whether faults were asked for, but the time limit left no room for one.
    pub(crate) fn has_missed_faults(&self) -> bool {
        self.remarks.contains(NO_FAULT) && !self.omits_all_faults()
    }

    /// The first operation that timed out, as an index into the history.
    pub fn first_unanswered(&self) -> Option<usize> {
        self.outages.first_unanswered
    }

    /// The nodes that have stopped serving requests, and have not resumed after the faults.
    pub(crate) fn stopped_nodes(&self) -> Vec<u32> {
        self.present().into_iter().filter(|&node| self.outages.is_lasting(node)).collect()
    }

    /// Aborts the run because of an error that is not visible in the history.
    pub fn fail(&mut self, what: String) {
        self.trouble.get_or_insert(what);
        self.phase = Phase::Over;
    }

    /// Aborts the run at the user's request.
    pub fn interrupt(&mut self) {
        self.is_interrupted = true;
        self.phase = Phase::Over;
    }

    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// The first node whose answer to a setup request is overdue, and a sentence that says so.
    pub(crate) fn overdue(&self, now: Time) -> Option<(u32, String)> {
        let (node, timeout) = (self.nodes.overdue(now)?, self.setup_timeout().as_secs());
        let request = self.nodes.pending_request(node);
        Some((node, format!("n{node} did not answer {request} within {timeout} s")))
    }

    fn request_phase(&self) -> Asking {
        if matches!(self.phase, Phase::Last { .. }) { Asking::Last } else { Asking::Usual }
    }

    /// Performs all work that is due.
    fn advance(&mut self, now: Time) {
        while let Some((message, arrives)) = self.network.arrive(now) {
            if arrives {
                self.deliver(now, message);
            } else {
                self.note_loss(now, &message, "partition");
            }
        }
        self.time_out_requests(now);
        if let Some((_, text)) = self.overdue(now) {
            self.fail(text);
        }
        if matches!(self.phase, Phase::Loading { .. }) {
            while let Some(step) = self.nemesis.act(now, &self.nodes.present()) {
                if self.is_selected(now, &step) {
                    self.change(now, step);
                }
            }
        }
        self.enter_next_phase(now);
        match self.phase {
            Phase::Loading { .. } => self.send_at_rate(now),
            Phase::Last { .. } => self.send_final_requests(now),
            _ => {}
        }
    }

    fn enter_next_phase(&mut self, now: Time) {
        let is_idle = self.clients.are_idle() && self.nodes.are_ready();
        let next = match self.phase {
            Phase::Starting if self.nodes.are_ready() => {
                let Settings { nemesis_interval, faults, .. } = &self.settings;
                self.nemesis = Nemesis::new(*nemesis_interval, self.rng.fork(), now, faults);
                if self.nemesis.next_due().is_some_and(|due| due >= now + self.settings.time_limit) {
                    self.remarks.insert(NO_FAULT.to_owned());
                }
                self.clients.start(now);
                Phase::Loading { until: now + self.settings.time_limit }
            }
            Phase::Loading { until } if until <= now || self.has_recovered_in_overtime() => {
                self.end_faults(now);
                Phase::Draining
            }
            Phase::Draining if is_idle && self.load.has_last_calls() => {
                Phase::Quiet { until: now + self.settings.quiet }
            }
            Phase::Draining if is_idle && self.needs_overtime() => self.begin_overtime(now),
            Phase::Draining if is_idle => Phase::Over,
            Phase::Quiet { until } if until <= now => {
                self.clients.cover(&self.nodes.present());
                self.begin_final_round(now);
                Phase::Last { until: now + FINAL_READS_TIMEOUT }
            }
            Phase::Last { until }
                if self.clients.are_idle() && (until <= now || self.clients.have_finished()) =>
            {
                self.end_final_round(now).map_or(Phase::Over, |pause| Phase::Quiet { until: now + pause })
            }
            _ => return,
        };
        self.phase = next;
        if next == Phase::Over {
            self.remarks
                .extend(self.nodes.present().into_iter().filter_map(|node| self.outages.remark(node)));
        }
        // The new phase may already be complete, for example if its duration is zero.
        self.enter_next_phase(now);
    }

    /// `ovid test` has its own check for progress, and a run without any success is invalid anyway.
    fn needs_overtime(&self) -> bool {
        self.thorough.is_none()
            && self.outages.overtime.is_none()
            && self.outages.has_any(&self.present())
            && self.load.tallies().values().any(|tally| tally.ok > 0)
    }

    /// The nodes get as long as they would have for final reads.
    fn begin_overtime(&mut self, now: Time) -> Phase {
        self.outages.overtime = Some(now);
        self.nemesis = Nemesis::new(self.settings.nemesis_interval, self.rng.fork(), now, &BTreeSet::new());
        self.clients.start(now);
        Phase::Loading { until: now + self.settings.quiet + FINAL_READS_TIMEOUT }
    }

    fn has_recovered_in_overtime(&self) -> bool {
        self.outages.overtime.is_some() && !self.outages.has_any(&self.present())
    }

    fn send(&mut self, now: Time, from: Party, to: Party, body: Body) {
        let message = Message::new(self.next_message(), from, to, body);
        self.route(now, message);
    }

    fn next_message(&mut self) -> u64 {
        self.messages += 1;
        self.messages
    }

    fn event(&mut self, now: Time, party: Party, what: What) {
        self.outputs.push(Output::Event(Event { at_ns: now.as_nanos(), server: party.to_string(), what }));
    }

    /// Like [`Run::event`], but only if messages are traced.
    fn message_event(&mut self, now: Time, party: Party, what: impl FnOnce() -> What) {
        if self.settings.traces_messages {
            self.event(now, party, what());
        }
    }
}

const NO_FAULT: &str =
    "The run ended before its first fault: raise --time-limit, or lower --nemesis-interval.";
/// How long clients keep retrying the final reads without making progress.
const FINAL_READS_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
