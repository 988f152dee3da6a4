//! Drives the protocol: delivers one event at a time and writes the log. Messages and replies are held back
//! until the state that they report is durable.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use log::error;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Commands, Configure, Dest, Input, Mistake, Outbox, Output, Peer, Port, Request, Setup,
};

use super::Commit;
use super::messages::{Body, Line, Message, State};

/// How long a starting server waits for a coordinator before it starts an election.
const COORDINATOR_TIMEOUT: Duration = Duration::from_millis(500);

impl Configure for Commit {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let (id, servers) = (setup.need_attr("id")?, setup.need_attr("n")?);
        let flaw = setup.attr("mistake")?;
        setup.all_routes();
        if id >= servers {
            return Err(Mistake::in_attr("id", format!("expected a number below {servers}, found {id}")));
        }
        Ok(Self::new(id, servers, flaw))
    }
}

impl Agent for Commit {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        match input {
            // Ignore inputs once this server has crashed on command. The simulator keeps delivering them
            // after an agent stops.
            _ if self.has_crashed() => return,
            Input::Start => self.election_at = Some(now + COORDINATOR_TIMEOUT),
            Input::Timeout if self.election_at.is_some_and(|at| now >= at) => {
                self.election_at = None;
                self.driver.push(Event::Begin);
            }
            Input::LinkUp { peer, .. } => self.driver.push(Event::Linked(peer)),
            Input::LinkDown { peer, .. } => self.driver.push(Event::Unlinked(peer)),
            Input::Message { from, message, .. } => self.driver.push(Event::Message(from, message)),
            Input::Commands { commands } => self.driver.take_lines(commands),
            Input::Committed { .. } if self.driver.is_writing() => self.driver.written(out),
            Input::Committed { record, .. } => {
                self.state = self.driver.restore(record);
                self.first_start = None;
            }
            Input::NotCommitted { why, .. } => {
                error!("commit: this server cannot continue without its log why=\"{why}\"");
                out.stop();
            }
            _ => {}
        }
        while let Some(event) = self.driver.next() {
            self.on(event);
            self.driver.finish(&self.state, out);
        }
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        self.rows()
    }

    fn deadline(&self) -> Option<Time> {
        self.election_at
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![("term", self.term), ("number", self.state.number), ("songs", self.state.playlist.len() as u64)]
    }
}

impl Commit {
    fn on(&mut self, event: Event) {
        match event {
            Event::Begin => self.elect(),
            Event::Linked(peer) => {
                if let Some(first_start) = &mut self.first_start {
                    first_start.unidentified.insert(peer);
                }
                self.greet(peer);
            }
            Event::Unlinked(peer) => {
                let id = self.driver.links.iter().find(|(_, linked)| **linked == peer).map(|(id, _)| *id);
                if let Some(id) = id {
                    self.driver.links.remove(&id);
                    self.on_peer_down(id);
                }
                if self.first_start.as_mut().is_some_and(|first| first.unidentified.remove(&peer)) {
                    self.advance();
                }
            }
            Event::Message(peer, message) => self.on_message(peer, message),
            Event::Line(line, request) => self.obey(line, request),
        }
    }

    /// Sends this server's id and term to a peer.
    pub(super) fn greet(&mut self, peer: Peer) {
        self.driver.send_to(peer, Message { from: self.id, term: self.term, body: Body::Hello });
    }
}

/// An input to the protocol.
#[derive(Clone, Debug)]
enum Event {
    /// The startup wait for a running coordinator has expired.
    Begin,
    /// A link to another server is up.
    Linked(Peer),
    /// A link to another server is down.
    Unlinked(Peer),
    Message(Peer, Message),
    /// A command from a master. The `Request` is present if the command needs a reply.
    Line(Line, Option<Request>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Driver {
    events: VecDeque<Event>,
    /// The outputs of the last event, held until the resulting state is durable.
    outputs: Vec<Output<Message>>,
    /// The last state that was submitted to the log.
    logged: State,
    /// `false` only with the injected bug `NoLog`.
    has_log: bool,
    /// Whether the last record is still being written to disk.
    writing: bool,
    stopped: bool,
    /// Maps server ids to the peer numbers by which the runtime identifies links.
    pub(super) links: BTreeMap<u16, Peer>,
}

impl Driver {
    pub(super) fn new(has_log: bool) -> Self {
        Self { has_log, ..Self::default() }
    }

    fn push(&mut self, event: Event) {
        self.events.push_back(event);
    }

    /// Queues a master's commands, up to and including the first one that needs a reply.
    fn take_lines(&mut self, mut commands: Commands<'_>) {
        while let Some(line) = commands.take() {
            let line = Line::parse(&String::from_utf8_lossy(line));
            if line.is_answered() {
                return self.push(Event::Line(line, Some(commands.will_answer())));
            }
            self.push(Event::Line(line, None));
        }
    }

    /// Restores the state from a log record after a restart.
    fn restore(&mut self, record: &[u8]) -> State {
        self.logged = serde_json::from_slice(record).unwrap_or_default();
        self.logged.clone()
    }

    /// The next event, or `None` while a log write is in progress.
    fn next(&mut self) -> Option<Event> {
        if self.writing { None } else { self.events.pop_front() }
    }

    /// Completes an event. If `state` has changed, logs it and holds back the event's outputs. Otherwise
    /// releases the outputs.
    fn finish(&mut self, state: &State, out: &mut Outbox<Message>) {
        if *state == self.logged || !self.has_log {
            return self.release(out);
        }
        out.propose(serde_json::to_vec(state).expect("a state serializes to JSON"));
        (self.logged, self.writing) = (state.clone(), true);
    }

    /// Releases the outputs now that the last state is durable.
    fn written(&mut self, out: &mut Outbox<Message>) {
        self.writing = false;
        self.release(out);
    }

    /// Whether a log write or an event is pending.
    pub(super) fn is_busy(&self) -> bool {
        self.writing || !self.events.is_empty()
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.stopped
    }

    fn release(&mut self, out: &mut Outbox<Message>) {
        for output in self.outputs.drain(..) {
            self.stopped |= output == Output::Stop;
            if !self.stopped || output == Output::Stop {
                out.push(output);
            }
        }
    }

    pub(super) fn send(&mut self, to: u16, message: Message) {
        if let Some(peer) = self.links.get(&to) {
            self.send_to(*peer, message);
        }
    }

    pub(super) fn send_to(&mut self, peer: Peer, message: Message) {
        self.outputs.push(Output::Send { to: Dest::Peer(peer, Port(1)), message });
    }

    pub(super) fn reply(&mut self, to: Request, line: String) {
        self.outputs.push(Output::Reply { to, parts: vec![line.into()] });
    }

    pub(super) fn say(&mut self, line: String) {
        self.outputs.push(Output::Say { line: line.into() });
    }

    /// Stops the process. Later outputs are discarded.
    pub(super) fn stop(&mut self) {
        self.outputs.push(Output::Stop);
    }
}
