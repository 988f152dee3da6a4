//! One run of a workload against nodes: who is told what, and when.
//!
//! A run has no process, socket or clock. Its host passes in the time and the nodes' lines, and carries out the
//! [`Output`]s. So the nodes may be processes, or agents in simulated time.

mod clients;
mod delivery;
mod faults;
mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_trace::{Event, What};

use self::clients::Clients;
use self::nodes::Nodes;
use super::message::{Body, Message, Party};
use super::nemesis::{Fault, Nemesis};
use super::network::{Conditions, Counts, Network};
use super::services::Services;
use super::workload::{Asking, Load};

#[derive(Clone, Debug)]
pub struct Settings {
    /// The numbers in the nodes' names.
    pub nodes: Vec<u32>,
    /// Clients at a time.
    pub concurrency: u32,
    /// Requests a second, by all clients together; 0 for none.
    pub rate: f64,
    pub time_limit: Duration,
    /// Between the faults' end and the last reads.
    pub quiet: Duration,
    pub conditions: Conditions,
    pub faults: BTreeSet<Fault>,
    pub nemesis_interval: Duration,
    /// Whether to report each message as an event.
    pub traces_messages: bool,
    pub seed: u64,
}

/// What the host passes in.
#[derive(Debug)]
pub enum Input<'a> {
    /// Without the newline.
    Line { node: u32, line: &'a [u8] },
    /// A node has ended by itself. `how`: for the user, such as "exit status 1".
    Ended { node: u32, how: String },
    /// The run's deadline has passed.
    Timeout,
}

/// What the host has to do, in order.
#[derive(Debug, PartialEq)]
pub enum Output {
    /// Start a node, or start it again.
    Start(u32),
    /// Without the newline.
    Write {
        node: u32,
        line: Vec<u8>,
    },
    /// End a node without notice.
    Kill(u32),
    Pause(u32),
    Resume(u32),
    /// For the trace.
    Event(Event),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Nodes are started and told who they are.
    Starting,
    /// Clients send requests, and faults happen.
    Loading {
        until: Time,
    },
    /// The faults have ended. Clients wait for their answers.
    Draining,
    /// Nodes have time to repair what the faults did.
    Quiet {
        until: Time,
    },
    /// Clients ask what the nodes know in the end.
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
    nemesis: Nemesis,
    phase: Phase,
    messages: u64,
    /// What the nemesis has done and has to undo.
    partitions: Vec<u64>,
    paused: BTreeSet<u32>,
    /// Messages for nodes that have not answered `init`.
    early: BTreeMap<u32, Vec<Message>>,
    /// The greatest number that a node had: names are never used again.
    newest: u32,
    outputs: Vec<Output>,
    is_interrupted: bool,
    /// Why the run ended early.
    trouble: Option<String>,
    /// What users should know, each once.
    remarks: BTreeSet<String>,
}

impl Run {
    /// The first input starts the nodes.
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
            nemesis,
            phase: Phase::Starting,
            messages: 0,
            partitions: Vec::new(),
            paused: BTreeSet::new(),
            early: BTreeMap::new(),
            newest: settings.nodes.iter().copied().max().unwrap_or(0),
            outputs: Vec::new(),
            is_interrupted: false,
            trouble: None,
            remarks: BTreeSet::new(),
            settings,
        }
    }

    /// Applies an input, and returns what the host has to do.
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

    /// As [`Run::handle`] without an input, but clients send no more requests. For a host that has faults of its own, and has
    /// ended them.
    pub fn end_load(&mut self, now: Time) -> Vec<Output> {
        if let Phase::Loading { until } = &mut self.phase {
            *until = now.min(*until);
        }
        self.handle(now, Input::Timeout)
    }

    /// When the run wants to be called at the latest. `None`: not before the next line.
    pub fn deadline(&self) -> Option<Time> {
        let phase = match self.phase {
            Phase::Loading { until } => {
                self.nemesis.next_due().map_or(Some(until), |due| Some(until.min(due)))
            }
            Phase::Quiet { until } => Some(until),
            Phase::Last { .. } | Phase::Starting | Phase::Draining | Phase::Over => None,
        };
        let asks = matches!(self.phase, Phase::Loading { .. } | Phase::Last { .. });
        let clients = self.clients.next_due(&self.nodes, self.phase_asks(), asks);
        [phase, clients, self.network.next_due(), self.nodes.next_due()].into_iter().flatten().min()
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn load(&self) -> &dyn Load {
        &*self.load
    }

    pub fn counts(&self) -> Counts {
        self.network.counts
    }

    /// The nodes that belong to the cluster.
    pub fn present(&self) -> Vec<u32> {
        self.nodes.present()
    }

    pub fn trouble(&self) -> Option<&str> {
        self.trouble.as_deref()
    }

    pub fn remarks(&self) -> &BTreeSet<String> {
        &self.remarks
    }

    /// Ends the run because something is wrong that no history shows.
    pub fn fail(&mut self, what: String) {
        self.trouble.get_or_insert(what);
        self.phase = Phase::Over;
    }

    /// Ends the run because the user wants so.
    pub fn interrupt(&mut self) {
        self.is_interrupted = true;
        self.phase = Phase::Over;
    }

    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    fn phase_asks(&self) -> Asking {
        if matches!(self.phase, Phase::Last { .. }) { Asking::Last } else { Asking::Usual }
    }

    /// Does all that is due.
    fn advance(&mut self, now: Time) {
        while let Some((message, arrives)) = self.network.arrive(now) {
            if arrives {
                self.deliver(now, message);
            } else {
                self.note_loss(now, &message, "partition");
            }
        }
        self.end_overdue(now);
        if let Some(node) = self.nodes.overdue(now) {
            let patience = self.start_patience().as_secs();
            self.fail(format!("n{node} did not answer {} within {patience} s", self.nodes.is_asked(node)));
        }
        if matches!(self.phase, Phase::Loading { .. }) {
            while let Some(step) = self.nemesis.act(now, &self.nodes.present()) {
                self.change(now, step);
            }
        }
        self.enter_next_phase(now);
        match self.phase {
            Phase::Loading { .. } => self.ask_at_rate(now),
            Phase::Last { .. } => self.ask_last(now),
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
                    self.remarks.insert("The run ended before its first fault: raise --time-limit, or lower --nemesis-interval.".to_owned());
                }
                self.clients.start(now);
                Phase::Loading { until: now + self.settings.time_limit }
            }
            Phase::Loading { until } if until <= now => {
                self.end_faults(now);
                Phase::Draining
            }
            Phase::Draining if is_idle && self.load.has_last_calls() => {
                Phase::Quiet { until: now + self.settings.quiet }
            }
            Phase::Draining if is_idle => Phase::Over,
            Phase::Quiet { until } if until <= now => {
                self.clients.cover(&self.nodes.present());
                Phase::Last { until: now + LAST_READS_MAX }
            }
            Phase::Last { until }
                if self.clients.are_idle() && (until <= now || self.clients.have_finished()) =>
            {
                Phase::Over
            }
            _ => return,
        };
        self.phase = next;
        // A phase may end at once, such as one of no length.
        self.enter_next_phase(now);
    }

    fn send(&mut self, now: Time, from: Party, to: Party, body: Body) {
        let message = Message::new(self.next_message(), from, to, body);
        self.pass_on(now, message);
    }

    fn next_message(&mut self) -> u64 {
        self.messages += 1;
        self.messages
    }

    fn event(&mut self, now: Time, party: Party, what: What) {
        self.outputs.push(Output::Event(Event { at_ns: now.as_nanos(), server: party.to_string(), what }));
    }

    /// Like [`Run::event`], for what happens to a message.
    fn message_event(&mut self, now: Time, party: Party, what: impl FnOnce() -> What) {
        if self.settings.traces_messages {
            self.event(now, party, what());
        }
    }
}

/// How long clients go on asking at the end.
const LAST_READS_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
