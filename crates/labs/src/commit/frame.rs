//! The frame around the protocol. It passes on one event at a time, and writes the log. Messages and answers leave when the log has the state that they tell
//! of.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use log::error;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Commands, Configure, Dest, Input, Mistake, Outbox, Output, Peer, Port, Request, Setup,
};

use super::Commit;
use super::messages::{Body, Line, Message, State};

/// How long a server that starts waits for a coordinator, before it takes over.
const PATIENCE: Duration = Duration::from_millis(500);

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
            // A simulated host goes on.
            _ if self.has_crashed() => return,
            Input::Start => self.begins_at = Some(now + PATIENCE),
            Input::Timeout if self.begins_at.is_some_and(|at| now >= at) => {
                self.begins_at = None;
                self.frame.push(Event::Begin);
            }
            Input::LinkUp { peer, .. } => self.frame.push(Event::Linked(peer)),
            Input::LinkDown { peer, .. } => self.frame.push(Event::Unlinked(peer)),
            Input::Message { from, message, .. } => self.frame.push(Event::Message(from, message)),
            Input::Commands { commands } => self.frame.take_lines(commands),
            Input::Committed { .. } if self.frame.is_writing() => self.frame.written(out),
            Input::Committed { record, .. } => {
                self.state = self.frame.recall(record);
                self.first_start = None;
            }
            Input::NotCommitted { why, .. } => {
                error!("commit: this server cannot go on without its log why=\"{why}\"");
                out.stop();
            }
            _ => {}
        }
        while let Some(event) = self.frame.next() {
            self.on(event);
            self.frame.finish(&self.state, out);
        }
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        self.rows()
    }

    fn deadline(&self) -> Option<Time> {
        self.begins_at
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
                let id = self.frame.links.iter().find(|(_, linked)| **linked == peer).map(|(id, _)| *id);
                if let Some(id) = id {
                    self.frame.links.remove(&id);
                    self.lost(id);
                }
                if self.first_start.as_mut().is_some_and(|first| first.unidentified.remove(&peer)) {
                    self.go_on();
                }
            }
            Event::Message(peer, message) => self.received(peer, message),
            Event::Line(line, request) => self.obey(line, request),
        }
    }

    /// Says who this server is.
    pub(super) fn greet(&mut self, peer: Peer) {
        self.frame.send_to(peer, Message { from: self.id, term: self.term, body: Body::Hello });
    }
}

/// What happens to a server.
#[derive(Clone, Debug)]
enum Event {
    /// It has waited long enough for others that run already.
    Begin,
    /// There is a link to another server.
    Linked(Peer),
    /// That link is lost.
    Unlinked(Peer),
    Message(Peer, Message),
    /// A line of a master, with the request that is to be answered.
    Line(Line, Option<Request>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Frame {
    events: VecDeque<Event>,
    /// What the last event has led to.
    outputs: Vec<Output<Message>>,
    /// The last state that was given to the log.
    logged: State,
    /// `false` for a server that forgets everything, by mistake.
    has_log: bool,
    /// The last record is not on the disk yet.
    writing: bool,
    stopped: bool,
    /// The others by their ids. The host has numbers of its own for them.
    pub(super) links: BTreeMap<u16, Peer>,
}

impl Frame {
    pub(super) fn new(has_log: bool) -> Self {
        Self { has_log, ..Self::default() }
    }

    fn push(&mut self, event: Event) {
        self.events.push_back(event);
    }

    /// Takes lines of a master, up to the first one that is answered.
    fn take_lines(&mut self, mut commands: Commands<'_>) {
        while let Some(line) = commands.take() {
            let line = Line::parse(&String::from_utf8_lossy(line));
            if line.is_answered() {
                return self.push(Event::Line(line, Some(commands.will_answer())));
            }
            self.push(Event::Line(line, None));
        }
    }

    /// The state that the log had when the server crashed.
    fn recall(&mut self, record: &[u8]) -> State {
        self.logged = serde_json::from_slice(record).unwrap_or_default();
        self.logged.clone()
    }

    /// The next event, unless the log is being written.
    fn next(&mut self) -> Option<Event> {
        if self.writing { None } else { self.events.pop_front() }
    }

    /// An event is handled, and the server has this state now.
    fn finish(&mut self, state: &State, out: &mut Outbox<Message>) {
        if *state == self.logged || !self.has_log {
            return self.release(out);
        }
        out.propose(serde_json::to_vec(state).expect("a state can be written as JSON"));
        (self.logged, self.writing) = (state.clone(), true);
    }

    /// The log has the last state.
    fn written(&mut self, out: &mut Outbox<Message>) {
        self.writing = false;
        self.release(out);
    }

    /// Whether there is something that it has not done yet.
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

    /// Ends the process. Nothing that follows leaves.
    pub(super) fn stop(&mut self) {
        self.outputs.push(Output::Stop);
    }
}
