//! The part of the simulator that hosts agents. It passes an input to an agent, and applies all resulting
//! outputs in order before it passes the next input.

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Commands, Dest, Input, Output, Request, Taken, Wire};
use ovid_trace::What;

use super::{
    Agent, Announcement, Answer, Event, Held, Peer, Port, ReceivedCommand, Route, Session, World, clock, mark,
};

/// The result of [`World::command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    /// The agent accepted the command. If the variant holds a request id, the agent will answer.
    Taken(Option<Request>),
    /// The agent does not know this command.
    NotUnderstood,
    /// The agent is paused and will receive the command when it resumes.
    Later,
    /// The agent is down.
    Dead,
}

/// An agent that gets more timeouts than this at a single instant is assumed to be livelocked.
const TIMEOUTS_AT_ONCE_MAX: u32 = 1_000;

impl<A: Agent> World<A> {
    /// Sets the targets of an agent's route `name`. A route with several targets is a multicast. If the agent
    /// has started, it is notified.
    pub fn route(&mut self, peer: Peer, name: &str, targets: &[(Peer, Port)]) {
        let node = self.node_mut(peer);
        let targets = targets.to_vec();
        match node.routes.iter_mut().find(|route| route.name == name) {
            Some(route) => route.targets = targets,
            None => node.routes.push(Route { name: name.to_owned(), targets }),
        }
        if self.node(peer).started {
            self.rerouted(peer);
        }
    }

    /// Sends an agent one command line, without a newline, on behalf of `session`.
    pub fn command(&mut self, peer: Peer, session: Session, line: &str) -> CommandOutcome {
        let node = self.node_mut(peer);
        if node.agent.is_none() {
            return CommandOutcome::Dead;
        }
        if node.paused {
            node.held.push(Held::Command { session, line: line.to_owned() });
            return CommandOutcome::Later;
        }
        self.start(peer);
        self.trace_event(peer, |_| What::Command { text: line.to_owned() });
        self.digest(mark::COMMAND, peer, session.0);
        self.digest.bytes(line.as_bytes());
        let number = self.requests.get(&(peer, session)).map_or(0, |last| last + 1);
        let request = Request { session, number };
        let (region, taken) = (format!("{line}\n"), Taken::default());
        // Record the command first, so that checkers see it before its effects.
        let position = self.happened.told.len();
        self.happened.told.push(ReceivedCommand { to: peer, session, line: line.to_owned(), request: None });
        let commands = Commands::new(region.as_bytes(), true, request, &taken);
        self.apply_input(peer, Input::Commands { commands });
        if taken.bytes_left() > 0 {
            self.happened.told.remove(position);
            return CommandOutcome::NotUnderstood;
        }
        if !taken.asked() {
            return CommandOutcome::Taken(None);
        }
        self.requests.insert((peer, session), number);
        self.happened.told[position].request = Some(request);
        CommandOutcome::Taken(Some(request))
    }

    pub(super) fn start(&mut self, peer: Peer) {
        let node = self.node(peer);
        if node.started || node.agent.is_none() || self.hold(peer, Event::Start { peer }) {
            return;
        }
        self.trace_event(peer, |_| What::Start);
        self.begin(peer);
    }

    /// Delivers an agent's startup inputs. The caller has already added the start to the trace.
    pub(super) fn begin(&mut self, peer: Peer) {
        self.nodes[peer.index()].started = true;
        self.happened.started.push(peer);
        self.recover_store(peer);
        self.digest(mark::START, peer, 0);
        self.apply_input(peer, Input::Start);
    }

    fn rerouted(&mut self, peer: Peer) {
        let mut names: Vec<String> = self.node(peer).routes.iter().map(|route| route.name.clone()).collect();
        names.sort_unstable();
        self.digest(mark::REROUTE, peer, names.len() as u64);
        self.apply_input(peer, Input::Rerouted { routes: &names });
    }

    /// Passes one input to an agent and applies its outputs. Has no effect if the agent is down.
    pub(super) fn apply_input(&mut self, peer: Peer, input: Input<'_, A::Msg>) {
        let now = clock::local(self.now, self.nodes[peer.index()].drift_ppm);
        let step = if self.trace.is_some() { self.begin_step(peer, &input) } else { None };
        let Some(agent) = &mut self.nodes[peer.index()].agent else { return };
        if agent.halted().is_some() {
            return;
        }
        agent.handle(now, input, &mut self.outbox);
        if let Some(what) = agent.halted().map(|why| format!("agent {peer} halted: {why}")) {
            self.report_violation("halted", what);
        }
        self.figures.events += 1;
        if self.happened.touched.last() != Some(&peer) {
            self.happened.touched.push(peer);
        }
        if !self.outbox.is_empty() {
            self.apply_outputs(peer);
        }
        self.arm(peer);
        if let Some(step) = step {
            self.end_step(peer, &step);
        }
    }

    fn apply_outputs(&mut self, peer: Peer) {
        let mut outbox = std::mem::take(&mut self.outbox);
        for output in outbox.drain() {
            match output {
                Output::Send { to: Dest::Peer(to, port), message } => self.send(peer, to, port, message),
                Output::Send { to: Dest::Route(name), message } => self.send_on_route(peer, &name, message),
                Output::Lines { .. } => {
                    self.report_violation(
                        "outputs",
                        format!("agent {peer} sent lab protocol lines, which need a whole-server simulation"),
                    );
                }
                Output::Reply { to, parts } => self.answer(peer, to, &parts),
                Output::Say { line } => {
                    let line = text(&line);
                    self.digest(mark::SAY, peer, 0);
                    self.digest.bytes(line.as_bytes());
                    self.trace_event(peer, |_| What::Answer { text: line.clone() });
                    self.happened.said.push(Announcement { from: peer, line });
                }
                Output::Propose { record } => self.propose(peer, record),
                Output::Link { peer: other } => self.open_link(peer, other),
                Output::Unlink { peer: other } => self.close_link(peer, other),
                Output::Post { to: (to, port), message } => self.post(peer, to, port, message),
                Output::Barrier { token } => self.barrier(peer, token),
                // A scan reads the agent's rows. The logs that the simulator provides store no rows, so the
                // result is empty.
                Output::Look(scan) => self.answer_empty_scan(peer, scan.token),
                Output::Outside(request) => self.handle_request(peer, request),
                Output::Compute { token, work } => self.start_work(peer, token, work),
                Output::Write(write) => self.write(peer, write),
                Output::Read(read) => self.read(peer, &read),
                Output::Stop | Output::Discard => {}
                Output::Note { text } => self.trace_event(peer, |_| What::Note { text }),
            }
        }
        self.outbox = outbox;
    }

    fn send_on_route(&mut self, from: Peer, name: &str, message: A::Msg) {
        let node = &mut self.nodes[from.index()];
        let Some(position) = node.routes.iter().position(|route| route.name == name) else {
            let what = || What::Note { text: format!("sent to {name:?}, but has no route with that name") };
            return self.trace_event(from, |_| what());
        };
        let targets = std::mem::take(&mut node.routes[position].targets);
        if let Some((&(last, port), others)) = targets.split_last() {
            for &(to, port) in others {
                self.send(from, to, port, message.clone());
            }
            self.send(from, last, port, message);
        }
        self.nodes[from.index()].routes[position].targets = targets;
    }

    fn answer(&mut self, from: Peer, to: Request, parts: &[Bytes]) {
        let line = text(&parts.concat());
        self.digest(mark::ANSWER, from, to.number);
        self.digest.bytes(line.as_bytes());
        self.trace_event(from, |_| What::Answer { text: line.clone() });
        self.happened.answers.push(Answer { from, to, line });
    }

    /// Schedules a timeout for the agent's deadline. If an earlier timeout is already queued, it is left in
    /// place, and the deadline is read again when it fires.
    pub(super) fn arm(&mut self, peer: Peer) {
        let node = &mut self.nodes[peer.index()];
        let running = node.agent.as_ref().filter(|agent| agent.halted().is_none());
        let Some(deadline) = running.and_then(Agent::deadline) else { return };
        let deadline = clock::global(deadline, node.drift_ppm);
        if node.timer.scheduled.is_some_and(|scheduled| scheduled <= deadline) {
            return;
        }
        let deadline = deadline.max(self.now);
        node.timer.generation = node.timer.generation.wrapping_add(1);
        node.timer.scheduled = Some(deadline);
        let generation = node.timer.generation;
        self.push(deadline, Event::Timeout { peer, generation });
    }

    pub(super) fn time_out(&mut self, peer: Peer, generation: u32) {
        let now = self.now;
        self.prefetch(peer);
        let node = &mut self.nodes[peer.index()];
        let local = clock::local(now, node.drift_ppm);
        // A paused agent's deadline is read again when it resumes.
        if node.timer.generation != generation || node.paused {
            return;
        }
        node.timer.scheduled = None;
        if node.agent.as_ref().and_then(Agent::deadline).is_none_or(|deadline| deadline > local) {
            return self.arm(peer);
        }
        let at_once = if node.timeouts.0 == now { node.timeouts.1 + 1 } else { 1 };
        node.timeouts = (now, at_once);
        if at_once > TIMEOUTS_AT_ONCE_MAX {
            let what =
                format!("agent {peer} did not advance its deadline after {TIMEOUTS_AT_ONCE_MAX} timeouts");
            return self.report_violation("deadline", what);
        }
        self.digest(mark::TIMEOUT, peer, 0);
        self.apply_input(peer, Input::Timeout);
    }

    /// Encodes a message and decodes it again, if `Settings::wire` is set.
    pub(super) fn through_codec(&mut self, from: Peer, port: Port, message: A::Msg) -> Option<A::Msg> {
        if !self.settings.wire {
            return Some(message);
        }
        let mut bytes = std::mem::take(&mut self.encoded);
        bytes.clear();
        message.encode(&mut bytes);
        self.digest.bytes(&bytes);
        let decoded = A::Msg::decode(port, &bytes);
        self.encoded = bytes;
        decoded
            .map_err(|error| {
                let what = format!("cannot decode {message:?} from agent {from} to port {port}: {error}");
                self.report_violation("wire", what);
            })
            .ok()
    }

    /// Delivers the events that were deferred while an agent was paused, in order.
    pub(super) fn catch_up(&mut self, peer: Peer) {
        let held = std::mem::take(&mut self.node_mut(peer).held);
        for held in held {
            match held {
                Held::Event(event) => self.handle_event(event),
                Held::LinkDown { peer: other, epoch, why } => {
                    self.apply_input(peer, Input::LinkDown { peer: other, epoch, why });
                }
                Held::Command { session, line } => {
                    self.command(peer, session, &line);
                }
            }
        }
        // A timeout that fired during the pause was ignored, so schedule the deadline again.
        self.node_mut(peer).timer.scheduled = None;
        self.arm(peer);
    }

    /// Cancels the timeout of a crashed agent.
    pub(super) fn disarm(&mut self, peer: Peer) {
        let node = self.node_mut(peer);
        node.timer.generation = node.timer.generation.wrapping_add(1);
        node.timer.scheduled = None;
        node.timeouts = (Time::ZERO, 0);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
