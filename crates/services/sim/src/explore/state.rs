//! A global state in the model checker, and its transitions.

use std::fmt::Debug;
use std::rc::Rc;

use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Commands, Dest, Epoch, Index, Input, Outbox, Output, Peer, Port, Request, Session, Taken, Why,
    Wire,
};
use ovid_trace::{Event, What};

use super::fingerprint::fingerprint;
use super::{Model, Search};
use crate::{Digest, scramble};

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// Delivers the message, stored record or link-down notification at this index in [`State::pending`].
    Arrive(u32),
    Timeout(Peer),
    Crash(Peer),
    Restart(Peer),
    /// Issues the next command.
    Command,
}

/// All agents, and everything in flight between them. States share their unchanged parts.
pub(super) struct State<A: Agent> {
    nodes: Vec<Rc<Node<A>>>,
    /// The inputs in flight, in the order in which they were sent.
    pending: Vec<Rc<Pending<A::Msg>>>,
    commands_given: usize,
}

#[derive(Clone)]
struct Node<A> {
    /// `None` while the agent is down.
    agent: Option<A>,
    /// Whether the agent stopped voluntarily, in which case it does not restart.
    stopped: bool,
    /// The agent's clock, which advances only when a timeout fires.
    now: Time,
    /// The records on the agent's disk.
    log: Vec<Rc<Vec<u8>>>,
    /// A digest of all records in `log`.
    log_digest: Digest,
    crashes: u32,
    fingerprint: u64,
}

/// An input in flight to an agent.
struct Pending<M> {
    from: Peer,
    to: Peer,
    what: Arrival<M>,
    fingerprint: u64,
}

#[derive(Clone, Debug)]
enum Arrival<M> {
    Message {
        port: Port,
        message: M,
    },
    LinkDown,
    /// A record that the agent's disk has not stored yet.
    Record(Vec<u8>),
}

/// If the agents are not idle after this many startup events, they are assumed never to become idle.
const SETTLING_EVENTS_MAX: u32 = 10_000;

/// The trace being recorded, if any.
type Trace<'a> = Option<&'a mut Vec<Event>>;

impl<A: Agent + Clone + Debug> State<A> {
    /// The state after all agents have started.
    pub(super) fn first<M: Model<Agent = A>>(search: &Search<'_, M>, trace: Trace<'_>) -> Self {
        let peers = (0..search.model.agents()).map(Peer);
        let nodes = peers.clone().map(|peer| {
            let agent = Some(search.model.make(peer));
            Rc::new(Node {
                agent,
                stopped: false,
                now: Time::ZERO,
                log: Vec::new(),
                log_digest: Digest::default(),
                crashes: 0,
                fingerprint: 0,
            })
        });
        let state = Self { nodes: nodes.collect(), pending: Vec::new(), commands_given: 0 };
        let mut transition = Transition { state, search, trace };
        peers.clone().for_each(|peer| transition.start(peer));
        peers.for_each(|peer| transition.connect(peer, peer.0));
        if search.model.begins_idle() {
            transition.settle();
        }
        transition.state
    }

    /// The enabled transitions.
    pub(super) fn choices<M: Model<Agent = A>>(&self, search: &Search<'_, M>) -> Vec<Choice> {
        let mut choices = Vec::new();
        for (position, pending) in self.pending.iter().enumerate() {
            let position32 = u32::try_from(position).expect("few messages");
            let earlier = &self.pending[..position];
            let is_message = matches!(pending.what, Arrival::Message { .. });
            let waits = if matches!(pending.what, Arrival::LinkDown) {
                earlier
                    .iter()
                    .any(|other| other.is_before(pending) && matches!(other.what, Arrival::LinkDown))
            } else if is_message && !search.in_order {
                // Identical messages lead to the same state, so deliver only the first.
                earlier.iter().any(|other| other.fingerprint == pending.fingerprint)
            } else {
                earlier.iter().any(|other| other.is_before(pending))
            };
            if !waits {
                choices.push(Choice::Arrive(position32));
            }
        }
        for (peer, node) in (0..).map(Peer).zip(&self.nodes) {
            if search.model.has_timeouts() && node.waits() {
                choices.push(Choice::Timeout(peer));
            }
            if search.crashes && node.agent.is_some() {
                choices.push(Choice::Crash(peer));
            } else if search.crashes
                && !node.stopped
                && !self.pending.iter().any(|it| it.is_crash_notice_for(peer))
            {
                choices.push(Choice::Restart(peer));
            }
        }
        if let Some((to, _)) = search.commands.get(self.commands_given)
            && self.nodes[to.index()].agent.is_some()
        {
            choices.push(Choice::Command);
        }
        choices
    }

    /// The successor state for `choice`. Returns `None` if `choice` delivers an unordered message that has no
    /// effect in this state. Skipping that transition is safe, because the message can still be delivered
    /// later.
    pub(super) fn after<M: Model<Agent = A>>(
        &self,
        search: &Search<'_, M>,
        choice: Choice,
        trace: Trace<'_>,
    ) -> Option<Self> {
        let state = Self {
            nodes: self.nodes.clone(),
            pending: self.pending.clone(),
            commands_given: self.commands_given,
        };
        let mut transition = Transition { state, search, trace };
        match choice {
            Choice::Arrive(position) => {
                let pending = transition.state.pending.remove(position as usize);
                if matches!(pending.what, Arrival::LinkDown) {
                    transition.state.lose_before(position as usize, &pending);
                }
                transition.arrive(&pending);
                let is_message = matches!(pending.what, Arrival::Message { .. });
                let to = pending.to.index();
                if is_message
                    && !search.in_order
                    && transition.state.pending.len() < self.pending.len()
                    && transition.state.nodes[to].fingerprint == self.nodes[to].fingerprint
                {
                    return None;
                }
                if is_message && search.duplicates {
                    transition.state.pending.insert(position as usize, pending);
                }
            }
            Choice::Timeout(peer) => transition.time_out(peer),
            Choice::Crash(peer) => transition.go_down(peer, false),
            Choice::Restart(peer) => {
                let node = Rc::make_mut(&mut transition.state.nodes[peer.index()]);
                node.agent = Some(search.model.make(peer));
                transition.start(peer);
                transition.connect(peer, search.model.agents());
            }
            Choice::Command => transition.command(),
        }
        Some(transition.state)
    }

    /// Drops the messages that were sent on a link before it went down.
    fn lose_before(&mut self, position: usize, link_down: &Pending<A::Msg>) {
        let mut positions = 0..;
        self.pending.retain(|other| positions.next() >= Some(position) || !other.is_before(link_down));
    }

    /// All agents, with `None` for those that are down.
    pub(super) fn agents(&self) -> Vec<Option<&A>> {
        self.nodes.iter().map(|node| node.agent.as_ref()).collect()
    }

    /// A hash that is the same for equal states.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut sum = scramble(self.commands_given as u64 + 1);
        for (position, node) in (1..).zip(&self.nodes) {
            sum = sum.wrapping_add(scramble(node.fingerprint ^ position));
        }
        for (position, pending) in self.pending.iter().enumerate() {
            // Order matters only among inputs with the same sender and receiver.
            let earlier = self.pending[..position].iter().filter(|other| other.is_before(pending)).count();
            sum = sum.wrapping_add(scramble(pending.fingerprint.wrapping_add(earlier as u64)));
        }
        sum
    }

    /// Describes a transition from this state in one line.
    pub(super) fn describe<M: Model<Agent = A>>(&self, search: &Search<'_, M>, choice: Choice) -> String {
        match choice {
            Choice::Arrive(position) => self.pending[position as usize].to_string(),
            Choice::Timeout(peer) => format!("the timeout of {peer} fires"),
            Choice::Crash(peer) => format!("{peer} crashes"),
            Choice::Restart(peer) => format!("{peer} restarts"),
            Choice::Command => {
                let (to, line) = &search.commands[self.commands_given];
                format!("{to} gets the command {line:?}")
            }
        }
    }
}

impl<A: Agent> Node<A> {
    /// Whether the agent has a timeout pending.
    fn waits(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| agent.deadline().is_some())
    }
}

impl<M> Pending<M> {
    /// Whether `later` is in the same FIFO queue, and so must arrive after this input. Disk writes have their
    /// own queue.
    fn is_before(&self, later: &Self) -> bool {
        let is_record = |pending: &Self| matches!(pending.what, Arrival::Record(_));
        (self.from, self.to, is_record(self)) == (later.from, later.to, is_record(later))
    }

    fn is_crash_notice_for(&self, peer: Peer) -> bool {
        self.from == peer && matches!(self.what, Arrival::LinkDown)
    }
}

impl<M: Debug> std::fmt::Display for Pending<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.what {
            Arrival::Message { message, .. } => write!(f, "{} -> {}: {message:?}", self.from, self.to),
            Arrival::LinkDown => write!(f, "{} notices that {} is down", self.to, self.from),
            Arrival::Record(record) => {
                write!(f, "the disk of {} has stored {}", self.to, String::from_utf8_lossy(record))
            }
        }
    }
}

/// Applies one transition and its consequences to a state.
struct Transition<'a, M: Model> {
    state: State<M::Agent>,
    search: &'a Search<'a, M>,
    trace: Trace<'a>,
}

impl<M: Model> Transition<'_, M> {
    fn arrive(&mut self, pending: &Pending<<M::Agent as Agent>::Msg>) {
        let &Pending { from, to, .. } = pending;
        match pending.what.clone() {
            Arrival::Message { port, message } => {
                self.record(to, || What::Receive {
                    from: from.to_string(),
                    link: String::new(),
                    kind: message.kind().to_owned(),
                    text: format!("{message:?}"),
                    id: Some(pending.fingerprint),
                });
                self.apply(to, Input::Message { from, port, message });
            }
            Arrival::LinkDown => {
                self.apply(to, Input::LinkDown { peer: from, epoch: Epoch(1), why: Why::Broken });
            }
            Arrival::Record(record) => self.store(to, record),
        }
    }

    fn store(&mut self, peer: Peer, record: Vec<u8>) {
        let node = Rc::make_mut(&mut self.state.nodes[peer.index()]);
        let record = Rc::new(record);
        node.log.push(Rc::clone(&record));
        node.log_digest.bytes(&record);
        let index = Index(node.log.len() as u64);
        self.apply(peer, Input::Committed { index, record: &record });
    }

    fn time_out(&mut self, peer: Peer) {
        let node = Rc::make_mut(&mut self.state.nodes[peer.index()]);
        let deadline = node.agent.as_ref().and_then(Agent::deadline);
        node.now = deadline.map_or(node.now, |deadline| deadline.max(node.now));
        self.apply(peer, Input::Timeout);
    }

    /// Runs until the agents are idle. Inputs are delivered in the order of sending, and timeouts fire only
    /// when nothing is in flight.
    fn settle(&mut self) {
        for _ in 0..SETTLING_EVENTS_MAX {
            if !self.state.pending.is_empty() {
                let pending = self.state.pending.remove(0);
                self.arrive(&pending);
            } else if let Some(position) = self.state.nodes.iter().position(|node| node.waits()) {
                self.time_out(Peer(u32::try_from(position).expect("few agents")));
            } else {
                return;
            }
        }
        panic!("the agents do not become idle after startup: `begins_idle` must return false for them");
    }

    /// Replays a new agent's log and starts it.
    fn start(&mut self, peer: Peer) {
        self.record(peer, || What::Start);
        let log = self.state.nodes[peer.index()].log.clone();
        for (index, record) in (1..).map(Index).zip(&log) {
            self.apply(peer, Input::Committed { index, record });
        }
        self.apply(peer, Input::Start);
    }

    /// Links `peer` to each running agent whose number is below `count`.
    fn connect(&mut self, peer: Peer, count: u32) {
        for other in (0..count).map(Peer).filter(|&other| other != peer && self.search.in_order) {
            if self.state.nodes[other.index()].agent.is_some() {
                let crashes = |it: Peer| self.state.nodes[it.index()].crashes;
                let epoch = Epoch(1 + crashes(peer) + crashes(other));
                self.apply(peer, Input::LinkUp { peer: other, epoch });
                self.apply(other, Input::LinkUp { peer, epoch });
            }
        }
    }

    fn go_down(&mut self, peer: Peer, stopped: bool) {
        self.record(peer, || if stopped { What::Stop } else { What::Crash });
        let node = Rc::make_mut(&mut self.state.nodes[peer.index()]);
        node.agent = None;
        node.stopped = stopped;
        node.crashes += 1;
        self.state.pending.retain(|pending| pending.to != peer);
        if self.search.in_order {
            for other in (0..self.search.model.agents()).map(Peer) {
                if self.state.nodes[other.index()].agent.is_some() {
                    self.send(peer, other, Arrival::LinkDown);
                }
            }
        }
        self.update(peer);
    }

    fn command(&mut self) {
        let number = self.state.commands_given;
        let (to, line) = &self.search.commands[number];
        self.state.commands_given += 1;
        self.record(*to, || What::Command { text: line.clone() });
        let (region, taken) = (format!("{line}\n"), Taken::default());
        let request = Request { session: Session(0), number: number as u64 };
        self.apply(
            *to,
            Input::Commands { commands: Commands::new(region.as_bytes(), true, request, &taken) },
        );
    }

    /// Passes one input to an agent and applies its outputs.
    fn apply(&mut self, peer: Peer, input: Input<'_, <M::Agent as Agent>::Msg>) {
        let node = Rc::make_mut(&mut self.state.nodes[peer.index()]);
        let Some(agent) = node.agent.as_mut().filter(|agent| agent.halted().is_none()) else { return };
        let mut outbox = Outbox::new(self.trace.is_some());
        agent.handle(node.now, input, &mut outbox);
        self.update(peer);
        let mut records = Vec::new();
        for output in outbox.drain() {
            match output {
                Output::Send { to: Dest::Peer(to, port), message }
                | Output::Post { to: (to, port), message } => {
                    self.send(peer, to, Arrival::Message { port, message });
                }
                Output::Send { to: Dest::Route(name), message } => {
                    for (to, port) in self.search.model.route(peer, &name) {
                        self.send(peer, to, Arrival::Message { port, message: message.clone() });
                    }
                }
                Output::Propose { record } if self.search.model.has_slow_disks() => {
                    self.send(peer, peer, Arrival::Record(record));
                }
                Output::Propose { record } => records.push(record),
                Output::Reply { parts, .. } => self.answer(peer, &parts.concat()),
                Output::Say { line } => self.answer(peer, &line),
                Output::Note { text } => self.record(peer, || What::Note { text }),
                Output::Stop => self.go_down(peer, true),
                _ => {}
            }
        }
        for record in records {
            self.store(peer, record);
        }
    }

    fn send(&mut self, from: Peer, to: Peer, what: Arrival<<M::Agent as Agent>::Msg>) {
        let hash = if let Arrival::Record(record) = &what {
            let mut digest = Digest::default();
            digest.bytes(record);
            fingerprint(&(to, digest.value()), Time::ZERO)
        } else {
            fingerprint(&(from, to, &what), Time::ZERO)
        };
        if let Arrival::Message { message, .. } = &what {
            self.record(from, || What::Send {
                to: to.to_string(),
                link: String::new(),
                kind: message.kind().to_owned(),
                text: format!("{message:?}"),
                id: Some(hash),
            });
        }
        // Messages to an agent that is down are lost.
        if self.state.nodes.get(to.index()).is_some_and(|node| node.agent.is_some()) {
            self.state.pending.push(Rc::new(Pending { from, to, what, fingerprint: hash }));
        }
    }

    fn answer(&mut self, from: Peer, line: &[u8]) {
        self.record(from, || What::Answer { text: String::from_utf8_lossy(line).into_owned() });
    }

    fn update(&mut self, peer: Peer) {
        let node = Rc::make_mut(&mut self.state.nodes[peer.index()]);
        // Without crashes the log is never replayed, so it does not distinguish states.
        let log = if self.search.crashes { node.log_digest.value() } else { 0 };
        node.fingerprint = fingerprint(&(&node.agent, node.stopped, log), node.now);
    }

    /// Adds an event to the trace, if there is one. Events are spaced one millisecond apart.
    fn record(&mut self, peer: Peer, what: impl FnOnce() -> What) {
        if let Some(trace) = &mut self.trace {
            let at_ns = 1_000_000 * trace.len() as u64;
            trace.push(Event { at_ns, server: peer.to_string(), what: what() });
        }
    }
}
