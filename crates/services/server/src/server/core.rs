//! The core: the logic shared by the three kinds of server, which are lab servers, boxes and overlay members.
//! A [`Role`] supplies the parts that differ.
//!
//! **The path of a message.** Received bytes go to [`Core::received`]. The link manager identifies the peer,
//! and the link's reader splits the bytes into lines or frames. The role delivers each of them to an agent
//! with [`Core::deliver`]. The agent's outputs are executed before the next input. Replies go to *sessions*,
//! which are the connections of masters. Everything else goes to the role, which sends messages through the
//! link manager.
//!
//! Roles import this module, never the other way round. Roles are type parameters, so a message costs no
//! dynamic dispatch.

use std::collections::VecDeque;

use bytes::Bytes;
use log::warn;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::{
    AgentBytes, Epoch, Input, NetworkEvent, Outbox, Output, Peer, Request, Taken, Why, log_throttle,
};
use ovid_trace::What;

use super::agents::{HostedAgents, QueuedInput};
use super::connections::Connections;
use super::link::Piece;
use super::link_manager::{LinkEvent, LinkManager};
use super::master::{Batch, session};
use super::outputs::{Action, ConnId, Outputs};
use super::settings::Settings;
use super::tracing::Tracing;

/// The maximum number of queued inputs delivered to agents before the sockets are served again.
const QUEUED_INPUTS_PER_TURN: usize = 4096;

/// The state of a server, except for the connections of its masters.
#[derive(Debug)]
pub(super) struct Core<R> {
    pub(super) links: LinkManager,
    pub(super) agents: HostedAgents,
    /// The ports and connections of agents.
    pub(super) connections: Connections,
    pub(super) outputs: Outputs,
    pub(super) tracing: Tracing,
    pub(super) role: Box<R>,
    pub(super) started: Time,
    /// Set when the process is about to exit. All further inputs are ignored.
    pub(super) ending: bool,
    /// The agents' pending outputs to sessions, in order.
    pub(super) session_outputs: VecDeque<SessionOutput>,
    misunderstood: u64,
}

/// An output from an agent to a session.
#[derive(Debug)]
pub(super) enum SessionOutput {
    /// The reply to a command.
    Answer(Request, Vec<Bytes>),
    /// An unsolicited line.
    Line(ConnId, Bytes),
}

/// The behaviour that differs between lab servers, boxes and overlay members.
pub(super) trait Role: Sized {
    /// The agent that gets the commands of the session on `conn`.
    fn agent_of_session(&self, conn: ConnId) -> Option<Peer>;

    /// The name of an agent, for log lines and traces.
    fn agent_name(&self, agent: Peer) -> &str;

    /// Formats a command for the trace.
    fn command_text(&self, _agent: Peer, line: String) -> String {
        line
    }

    /// A command that the server executes itself, even if the session has an agent.
    fn own_command(&self) -> Option<&'static [u8]> {
        None
    }

    /// Executes a command that the session's agent did not consume.
    fn command(core: &mut Core<Self>, batch: &mut Batch<'_>, line: &[u8], agent: Option<Peer>, now: Time);

    /// Called when a master connects.
    fn session_opened(_core: &mut Core<Self>, _conn: ConnId) {}

    /// Called when a session ends.
    fn session_closed(_core: &mut Core<Self>, _conn: ConnId) {}

    /// Whether back-pressure pauses the session on `conn`.
    fn is_paused(core: &Core<Self>, _conn: ConnId, now: Time) -> bool {
        core.links.congested(now)
    }

    /// Called when a connection is accepted on the link port.
    fn link_accepted(core: &mut Core<Self>, now: Time) -> ConnId {
        core.links.accepted(now, &mut core.outputs)
    }

    /// Called when a link comes up.
    fn link_up(_core: &mut Core<Self>, _peer: ServerId, _epoch: Epoch, _now: Time) {}

    /// Called when a link goes down.
    fn link_down(_core: &mut Core<Self>, _peer: ServerId, _epoch: Epoch, _why: Why, _now: Time) {}

    /// Called when a link receives lines or a frame.
    fn received(_core: &mut Core<Self>, _conn: ConnId, _from: ServerId, _piece: Piece<'_>, _now: Time) {}

    /// Delivers a network event to an agent.
    fn network_event(core: &mut Core<Self>, agent: Peer, event: NetworkEvent<'_>, now: Time) {
        core.deliver(agent, Input::Outside(event), now);
    }

    /// Whether the event loop may read from an agent's connection now.
    fn may_read(_core: &Core<Self>, _conn: ConnId, _now: Time) -> bool {
        true
    }

    /// Executes an agent's output. The core handles replies and notes itself.
    fn execute(core: &mut Core<Self>, agent: Peer, output: Output<AgentBytes>, now: Time);

    /// Delivers an input from the inbox (the server's queue of inputs) to an agent.
    fn deliver_queued(core: &mut Core<Self>, agent: Peer, queued: QueuedInput, now: Time);

    /// Handles the role's timers that are due at `now`.
    fn timeout(_core: &mut Core<Self>, _now: Time) {}

    /// The latest time at which `timeout` must be called.
    fn deadline(&self) -> Option<Time> {
        None
    }
}

impl SessionOutput {
    fn is_for(&self, conn: ConnId) -> bool {
        match self {
            Self::Answer(request, _) => request.session == session(conn),
            Self::Line(to, _) => *to == conn,
        }
    }
}

impl<R: Role> Core<R> {
    /// Creates a core without agents.
    pub(super) fn new(settings: Settings, role: R, now: Time) -> Self {
        let name = settings.links.roster.name(settings.links.roster.own());
        let mut tracing = Tracing::new(settings.tracing.then_some(name));
        tracing.note(now, || What::Start);
        let mut agents = HostedAgents::default();
        agents.outbox = Outbox::new(settings.tracing);
        Self {
            connections: Connections::new(settings.connections_max),
            links: LinkManager::new(settings.links, now),
            agents,
            outputs: Outputs::default(),
            tracing,
            role: Box::new(role),
            started: now,
            ending: false,
            session_outputs: VecDeque::new(),
            misunderstood: 0,
        }
    }

    /// Handles bytes received on a link.
    pub(super) fn received(&mut self, conn: ConnId, bytes: &[u8], now: Time) {
        if !self.ending && self.links.received(conn, bytes, now, &mut self.outputs) {
            self.read(conn, bytes, now);
        }
    }

    /// Splits a link's bytes into lines or frames, and passes them to the role.
    fn read(&mut self, conn: ConnId, mut bytes: &[u8], now: Time) {
        let Some((peer, mut reader)) = self.links.lend_reader(conn) else { return };
        loop {
            match reader.cut(&mut bytes) {
                Ok(None) => return self.links.return_reader(conn, reader),
                Ok(Some(piece)) => R::received(self, conn, peer, piece, now),
                Err(error) => {
                    self.links.abort(conn, &error.to_string(), now, &mut self.outputs);
                    return;
                }
            }
        }
    }

    /// Delivers an input to an agent and executes its outputs. If an output stops the process, the remaining
    /// outputs are discarded.
    pub(super) fn deliver(&mut self, agent: Peer, input: Input<'_, AgentBytes>, now: Time) {
        if self.ending {
            return;
        }
        // Move the outbox out of `self` while its outputs are executed. That is safe because no agent
        // receives an input in the meantime.
        let mut outbox = std::mem::take(&mut self.agents.outbox);
        let Some(hosted) = self.agents.get_mut(agent).filter(|hosted| hosted.agent.halted().is_none()) else {
            self.agents.outbox = outbox;
            return;
        };
        let handled = hosted.agent.handle(now, input, &mut outbox);
        if let Some(why) = hosted.agent.halted().map(str::to_owned) {
            self.agents.post(agent, QueuedInput::Halt { why });
        }
        if let Err(error) = handled
            && log_throttle::should_log(&mut self.misunderstood)
        {
            let (name, so_far) = (self.role.agent_name(agent), self.misunderstood);
            warn!("server: message not understood agent={name} why=\"{error}\" so_far={so_far}");
        }
        if !outbox.is_empty() {
            for output in outbox.drain() {
                if !self.ending {
                    self.execute(agent, output, now);
                }
            }
        }
        self.agents.outbox = outbox;
        self.agents.rearm(agent);
    }

    fn execute(&mut self, agent: Peer, output: Output<AgentBytes>, now: Time) {
        match output {
            Output::Reply { to, parts } => {
                self.tracing.answer(now, &parts);
                self.agents.clear_reply(agent, to);
                self.session_outputs.push_back(SessionOutput::Answer(to, parts));
            }
            Output::Note { text } => {
                let text = format!("{}: {text}", self.role.agent_name(agent));
                self.tracing.note(now, || What::Note { text });
            }
            output => R::execute(self, agent, output, now),
        }
    }

    /// Processes pending link events and the inputs queued in the inbox.
    pub(super) fn work(&mut self, now: Time) {
        if self.ending {
            return;
        }
        self.handle_link_events(now);
        for _ in 0..QUEUED_INPUTS_PER_TURN {
            let Some((agent, queued)) = self.agents.next_queued() else { return };
            R::deliver_queued(self, agent, queued, now);
            self.handle_link_events(now);
        }
    }

    fn handle_link_events(&mut self, now: Time) {
        while let Some(event) = self.links.next_event() {
            self.tracing.link_event(now, &self.links, &event);
            match event {
                LinkEvent::Up { peer, epoch, conn, received } => {
                    R::link_up(self, peer, epoch, now);
                    self.read(conn, &received, now);
                }
                LinkEvent::Redundant { conn, received } => self.read(conn, &received, now),
                LinkEvent::Down { peer, epoch, why, .. } => R::link_down(self, peer, epoch, why, now),
                LinkEvent::Suspected { .. } | LinkEvent::Resumed { .. } => {}
            }
        }
    }

    /// Delivers `Start` to an agent, unless it has already started.
    pub(super) fn start_agent(&mut self, agent: Peer, now: Time) {
        let Some(hosted) = self.agents.get_mut(agent) else { return };
        // If a log fails right after it was opened, `Start` is queued twice.
        if !std::mem::replace(&mut hosted.started, true) {
            let rerouted = hosted.rerouted.take();
            self.deliver(agent, Input::Start, now);
            if let Some(routes) = rerouted {
                self.deliver(agent, Input::Rerouted { routes: &routes }, now);
            }
        }
    }

    /// Handles all timers that are due at `now`.
    pub(super) fn timeout(&mut self, now: Time) {
        if self.ending {
            return;
        }
        self.links.timeout(now, &mut self.outputs);
        self.handle_link_events(now);
        for agent in self.agents.due(now) {
            // Skip agents that have not started. Such an agent can have a deadline if it set one while its
            // log was being replayed. The timer is not lost, because starting the agent sets it again.
            if self.agents.get(agent).is_some_and(|hosted| hosted.started) {
                self.deliver(agent, Input::Timeout, now);
            }
        }
        self.close_expired_connections(now);
        R::timeout(self, now);
    }

    /// The latest time at which `timeout` must be called.
    pub(super) fn deadline(&self) -> Time {
        let others = [self.agents.deadline(), self.connections.deadline(), self.role.deadline()];
        others.into_iter().flatten().fold(self.links.deadline(), Time::min)
    }

    /// Stops the process with [`Action::Crash`] or [`Action::Stop`].
    pub(super) fn end(&mut self, action: Action, now: Time) {
        let event = if action == Action::Crash { What::Crash } else { What::Stop };
        self.end_with_event(action, event, now);
    }

    /// Stops the process, with `event` as the last event of its trace.
    pub(super) fn end_with_event(&mut self, action: Action, event: What, now: Time) {
        if self.ending {
            return;
        }
        self.tracing.note(now, || event);
        self.outputs.act(action);
        self.ending = true;
    }

    /// Stops recording trace events.
    pub(super) fn end_trace(&mut self) {
        self.tracing.end();
        self.agents.outbox = Outbox::default();
    }
}

/// Commands from masters.
impl<R: Role> Core<R> {
    /// Executes, in order, the commands that arrived in one read from a master's connection.
    pub(super) fn command(&mut self, batch: &mut Batch<'_>, now: Time) {
        while !self.ending && batch.may_continue() {
            let agent = self.role.agent_of_session(batch.conn());
            let own = self.role.own_command();
            let is_own = own.is_some() && batch.first_line().map(<[u8]>::trim_ascii) == own;
            if let Some(agent) = agent.filter(|_| !is_own)
                && self.agents.get(agent).is_some_and(|hosted| hosted.started)
            {
                let taken = Taken::default();
                // When tracing, offer one command at a time, so that each is followed by its effects in the
                // trace.
                let commands = batch.offer(&taken, self.tracing.is_on() || own.is_some());
                let offered_bytes = commands.rest_bytes();
                self.trace_command(agent, commands.peek(), now);
                let request = batch.next_request();
                self.agents.expect_reply(agent, request);
                self.deliver(agent, Input::Commands { commands }, now);
                if !taken.asked() {
                    self.agents.clear_reply(agent, request);
                }
                batch.took(offered_bytes, &taken);
                self.send_session_outputs(batch);
                if taken.asked() || taken.bytes_left() == 0 {
                    continue;
                }
            }
            let Some(line) = batch.next_line() else { break };
            R::command(self, batch, line, agent, now);
        }
        if self.ending {
            batch.discard();
        }
    }

    fn trace_command(&mut self, agent: Peer, line: Option<&[u8]>, now: Time) {
        if self.tracing.is_on() {
            let line = String::from_utf8_lossy(line.unwrap_or_default()).into_owned();
            let text = self.role.command_text(agent, line);
            self.tracing.note(now, || What::Command { text });
        }
    }

    /// Passes outputs to a master while its batch of commands is still being handled, so that a large reply
    /// can apply back-pressure to the remaining commands.
    fn send_session_outputs(&mut self, batch: &mut Batch<'_>) {
        let conn = batch.conn();
        while self.session_outputs.front().is_some_and(|output| output.is_for(conn))
            && let Some(output) = self.session_outputs.pop_front()
        {
            match output {
                SessionOutput::Answer(request, parts) => batch.answer_request(request.number, parts),
                SessionOutput::Line(_, line) => batch.say(line),
            }
        }
    }
}
