//! The server as a state machine. It manages the links to other servers, the connections of *masters*
//! (clients that send commands, such as a lab's test driver), and the agents that the server runs. It uses no
//! sockets, clocks or threads: its *host*, the event loop or the simulator, provides those.
//!
//! **How a host drives it.** The host reports one event: a connection opened, bytes arrived, a connection
//! closed, or time passed. It then executes every action from [`Server::next_action`], and flushes the
//! connections that [`Server::next_touched`] returns. (A connection is *touched* when it has new data to
//! send.) It calls `timeout` when [`Server::deadline`] is reached. The agents' own connections, from
//! [`Server::next_touched_outside`], need not be flushed until the host is about to sleep. That batches the
//! output of several events into one write.
//!
//! **Roles.** A server has one of three roles, and `core` contains the logic that they share.
//! - A *lab server* (`lab`) runs the chat room and speaks the lab's line protocol.
//! - A *box* (`boxes`) runs the agents of a configuration and exchanges framed messages with other boxes.
//! - An *overlay member* (`overlay`) also runs the chat room, but is connected to only a few neighbours.
//!
//! **The path of a message.**
//! 1. `link_manager` identifies the peer of the connection.
//! 2. `core` splits the bytes into messages and delivers them to an agent.
//! 3. The role interprets the agent's outputs.
//! 4. `link_manager` queues outgoing messages, and `outputs` collects the actions for the host.
//!
//! Masters' commands enter through `master`, and also reach the agents through `core`. The agents' own
//! connections go through `network`.

mod agents;
mod boxes;
mod chatroom;
mod connections;
mod control_port;
mod core;
mod lab;
mod link;
mod link_manager;
mod master;
mod network;
mod outputs;
mod overlay;
mod queue;
mod settings;
mod status;
mod tracing;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ovid_agent::grid::{BoxAddress, ServerId};
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Done, ErasedAgent, Exchange, Found, HttpRequest, Input, Lsn, Recovered, Registry, Why};
use ovid_trace::{Event, What};

use self::boxes::BoxRole;
#[cfg(feature = "service")]
pub(crate) use self::boxes::backups::{BackedUp, BackupStatus, LogIndexes};
pub use self::boxes::{BoxSetup, ExperimentSetup};
use self::core::{Core, Role, SessionOutput};
use self::lab::LabRole;
pub use self::link_manager::{LinkSettings, PeerState, Roster};
use self::master::Masters;
pub(crate) use self::master::gate::Caller;
#[doc(hidden)]
pub use self::master::gate::{CONTROL_TOKEN_VARIABLE, DENIED};
pub use self::outputs::{Action, ConnId, ListenerId, LogId, WorkId};
use self::overlay::OverlayRole;
pub use self::overlay::OverlaySetup;
pub use self::queue::OutQueue;
pub use self::settings::{ReplyFraming, Settings};
pub use self::status::{AgentStatus, BoxStatus, OverlayStatus, PeerStatus, Status};
use crate::config::AgentId;

/// The port on which a connection was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// The port for other servers.
    Links,
    /// The port for masters.
    Masters,
    /// Standard input: a master without a connection.
    Console,
}

/// One server of a grid.
#[derive(Debug)]
pub struct Server {
    masters: Masters,
    core: AnyCore,
}

/// The core of a server with its role.
#[derive(Debug)]
enum AnyCore {
    Lab(Core<LabRole>),
    Box(Core<BoxRole>),
    Overlay(Core<OverlayRole>),
}

/// Evaluates an expression with the core, whatever its role. Uses a `match` to avoid dynamic dispatch.
macro_rules! with_core {
    ($any:expr, $core:ident => $do:expr) => {
        match $any {
            AnyCore::Lab($core) => $do,
            AnyCore::Box($core) => $do,
            AnyCore::Overlay($core) => $do,
        }
    };
}

/// Constructors.
impl Server {
    /// Creates a chat room lab server. Its message log holds at most `log_bytes_max` bytes.
    pub fn lab(settings: Settings, log_bytes_max: usize, now: Time) -> Self {
        let masters = Masters::of(&settings);
        Self { masters, core: AnyCore::Lab(Core::of_lab(settings, log_bytes_max, now)) }
    }

    /// Creates a box. The roster in `settings` contains only the box itself; the other boxes come from
    /// `setup`.
    pub fn of_box(settings: Settings, setup: BoxSetup<impl Into<Registry>>, now: Time) -> Self {
        let masters = Masters::of(&settings);
        Self { masters, core: AnyCore::Box(Core::of_box(settings, setup.with_plain_registry(), now)) }
    }

    /// Creates a server for a lab other than the chat room: a box that passes all masters' commands to
    /// `agent`. The `crash` command kills the process.
    pub fn of_lab_agent(
        settings: Settings,
        setup: BoxSetup<impl Into<Registry>>,
        agent: &AgentId,
        now: Time,
    ) -> Self {
        let masters = Masters::of(&settings);
        let mut core = Core::of_box(settings, setup.with_plain_registry(), now);
        core.serve_masters_by(agent);
        Self { masters, core: AnyCore::Box(core) }
    }

    /// Creates a server that hosts only this agent and has no configuration, for embedding in another
    /// program.
    pub fn of_agent(agent: Box<dyn ErasedAgent>, connections_max: usize, now: Time) -> Self {
        let address = BoxAddress::new(SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
        let settings = Settings::embedded(address, connections_max);
        let setup = BoxSetup::empty(address);
        let masters = Masters::of(&settings);
        let mut core = Core::of_box(settings, setup, now);
        core.host(&"agent".parse().expect("a valid name"), agent, now);
        Self { masters, core: AnyCore::Box(core) }
    }

    /// Creates an overlay member. The roster in `settings` contains only the server itself. Its chat room's
    /// message log holds at most `log_bytes_max` bytes.
    pub fn of_overlay(settings: Settings, setup: OverlaySetup, log_bytes_max: usize, now: Time) -> Self {
        let masters = Masters::of(&settings);
        Self { masters, core: AnyCore::Overlay(Core::of_overlay(settings, setup, log_bytes_max, now)) }
    }
}

/// Connections of masters and links.
impl Server {
    /// Reports a connection accepted on a port of the given kind. Returns the connection's id.
    pub fn accepted(&mut self, kind: PortKind, now: Time) -> ConnId {
        let Self { masters, core } = self;
        let (conn, greets) = with_core!(core, core => {
            if kind == PortKind::Links {
                return Role::link_accepted(core, now);
            }
            if let Some(closed) = masters.make_room(now, &mut core.outputs) {
                Role::session_closed(core, closed);
            }
            let conn = masters.accepted(kind == PortKind::Console, now, &mut core.outputs);
            Role::session_opened(core, conn);
            (conn, !core.session_outputs.is_empty())
        });
        if greets {
            self.settle(now);
        }
        conn
    }

    /// Reports a successful dial.
    pub fn connected(&mut self, conn: ConnId, now: Time) {
        with_core!(&mut self.core, core => {
            if !core.connections.holds(conn) {
                return core.links.connected(conn, now, &mut core.outputs);
            }
            core.connection_connected(conn, now);
        });
        self.settle(now);
    }

    /// Sets the name under which a connection between servers appears in traces. The name must be unique, and
    /// the same at both ends.
    pub fn label(&mut self, conn: ConnId, label: impl Into<String>) {
        with_core!(&mut self.core, core => match core.connections.get_mut(conn) {
            Some(connection) => connection.label = label.into(),
            None => core.links.set_label(conn, label.into()),
        });
    }

    /// Attaches a master's connection to an agent of a box. Call this before the connection's first line
    /// arrives. Returns `false` if the box has no such agent.
    pub fn attach(&mut self, conn: ConnId, agent: &AgentId) -> bool {
        self.core.as_box().is_some_and(|core| core.attach(conn, agent.as_str()))
    }

    /// Reports bytes received on a connection.
    pub fn received(&mut self, conn: ConnId, bytes: &[u8], now: Time) {
        let Self { masters, core } = self;
        if masters.holds(conn) {
            with_core!(core, core => {
                masters.received(conn, bytes, now, &mut |batch| core.command(batch, now));
                core.outputs.touch(conn);
            });
        } else {
            with_core!(core, core => if core.connections.holds(conn) {
                core.connection_received(conn, bytes, now);
            } else {
                core.received(conn, bytes, now);
            });
        }
        self.settle(now);
    }

    /// Reports that the peer has closed its sending half. All the bytes that it sent must already have been
    /// passed to [`Server::received`].
    pub fn ended(&mut self, conn: ConnId, now: Time) {
        if self.masters.holds(conn) {
            self.masters.ended(conn);
            self.close_if_finished(conn);
        } else if with_core!(&self.core, core => core.connections.holds(conn)) {
            with_core!(&mut self.core, core => core.connection_ended(conn, now));
            self.settle(now);
        } else if with_core!(&self.core, core => core.links.holds(conn)) {
            with_core!(&mut self.core, core => core.outputs.act(Action::Close(conn)));
            self.closed(conn, Why::Closed, "closed by the other side", now);
        }
    }

    /// Reports a refused dial: the machine is up, but nothing listens on that port. The host has closed the
    /// connection.
    pub fn refused(&mut self, conn: ConnId, why: &str, now: Time) {
        if let AnyCore::Overlay(core) = &mut self.core
            && let Some(peer) = core.connections.dialled(conn)
        {
            core.dial_refused(BoxAddress::new(peer), now);
        }
        self.failed(conn, why, now);
    }

    /// Reports that a connection broke or could not be established. The host has closed it.
    pub fn failed(&mut self, conn: ConnId, why: &str, now: Time) {
        self.closed(conn, Why::Broken, why, now);
    }

    /// Reports that an [`Action::Drain`] is complete.
    pub fn drained(&mut self, conn: ConnId, now: Time) {
        with_core!(&mut self.core, core => core.links.drained(conn, now, &mut core.outputs));
        self.settle(now);
    }

    /// Reports that the host has sent `written` bytes from the front of [`Server::outgoing`].
    pub fn wrote(&mut self, conn: ConnId, written: usize, now: Time) {
        let Self { masters, core } = self;
        if masters.holds(conn) {
            with_core!(core, core => {
                masters.wrote(conn, written, &mut |batch| core.command(batch, now));
                core.outputs.touch(conn);
            });
            self.settle(now);
            self.close_if_finished(conn);
        } else {
            with_core!(core, core => {
                if !core.connections.holds(conn) {
                    return core.links.wrote(conn, written, now);
                }
                core.connection_wrote(conn, written, now);
            });
            self.settle(now);
        }
    }

    /// The send queue of `conn`, or `None` if the server no longer knows the connection.
    pub fn outgoing(&self, conn: ConnId) -> Option<&OutQueue> {
        let of_core = || with_core!(&self.core, core => core.links.outgoing(conn).or_else(|| core.connections.outgoing(conn)));
        self.masters.outgoing(conn).or_else(of_core)
    }

    /// Whether `conn` is [paced](ovid_agent::NetworkRequest::pace). Each part of its send queue then holds
    /// the bytes of one `NetworkRequest::Frames`.
    pub(crate) fn is_paced(&self, conn: ConnId) -> bool {
        let connection = with_core!(&self.core, core => core.connections.get(conn));
        connection.is_some_and(|connection| matches!(connection.pacing, connections::Pacing::On { .. }))
    }

    /// Reports whether the peer of a paced connection is behind, which means that it may not have received
    /// all the bytes that the host has sent.
    pub(crate) fn report_peer(&mut self, conn: ConnId, is_peer_behind: bool) {
        if let Some(connection) = with_core!(&mut self.core, core => core.connections.get_mut(conn)) {
            connection.pacing = connections::Pacing::On { is_peer_behind };
        }
    }

    /// Whether the host may read from `conn` now. Check again after each event.
    ///
    /// Links may always be read. Masters and agents' connections are subject to back-pressure: they are
    /// paused while the client at the other end is not reading its replies, and while links or agents cannot
    /// keep up.
    pub fn may_read(&self, conn: ConnId, now: Time) -> bool {
        with_core!(&self.core, core => {
            if core.connections.holds(conn) {
                return Role::may_read(core, conn, now);
            }
            !self.masters.holds(conn) || (self.masters.may_read(conn) && !Role::is_paused(core, conn, now))
        })
    }

    /// The links that are up, each with its connection. Includes links to peers that are suspected to have
    /// failed. An overlay member does not know the server ids of its peers, so it returns arbitrary ids that
    /// only distinguish the links.
    pub fn links_up(&self) -> Vec<(ServerId, ConnId)> {
        match &self.core {
            AnyCore::Overlay(core) => core.links_of_overlay(),
            core => with_core!(core, core => core.links.connections_up().collect()),
        }
    }

    fn closed(&mut self, conn: ConnId, why: Why, text: &str, now: Time) {
        if self.masters.closed(conn, text) {
            return with_core!(&mut self.core, core => Role::session_closed(core, conn));
        }
        with_core!(&mut self.core, core => if core.connections.holds(conn) {
            core.connection_failed(conn, text, now);
        } else {
            core.links.closed(conn, why, text, now);
        });
        self.settle(now);
    }

    fn close_if_finished(&mut self, conn: ConnId) {
        if self.masters.remove_if_finished(conn) {
            with_core!(&mut self.core, core => {
                Role::session_closed(core, conn);
                core.outputs.act(Action::Close(conn));
            });
        }
    }
}

/// Results of the actions that a box's agents requested.
impl Server {
    /// Reports that the TLS handshake of an incoming connection is complete.
    pub fn agreed(&mut self, conn: ConnId, now: Time) {
        self.on_box(now, |core| core.handshake_done(conn, now));
    }

    /// Reports that the port of an [`Action::Listen`] is open at the address `at`.
    pub fn listening(&mut self, listener: ListenerId, at: SocketAddr, now: Time) {
        self.on_box(now, |core| core.listening(listener, at, now));
    }

    /// Reports that the port of an [`Action::Listen`] cannot be opened.
    pub fn not_listening(&mut self, listener: ListenerId, why: &str, now: Time) {
        self.on_box(now, |core| core.not_listening(listener, why, now));
    }

    /// Reports a connection accepted on an agent's port. Returns the connection's id, or `None` if the host
    /// must close it immediately.
    #[must_use]
    pub fn accepted_for_agent(
        &mut self,
        listener: ListenerId,
        peer: SocketAddr,
        now: Time,
    ) -> Option<ConnId> {
        self.on_box(now, |core| core.accepted_for_agent(listener, peer, now)).flatten()
    }

    /// Reports a datagram received on an agent's port.
    pub fn datagram(&mut self, listener: ListenerId, from: SocketAddr, bytes: &[u8], now: Time) {
        self.on_box(now, |core| core.datagram(listener, from, bytes, now));
    }

    /// Reports an HTTP request that [`HttpSettings::admit`](ovid_agent::HttpSettings::admit) has allowed.
    /// Returns the id that the later [`Action::Respond`] will carry, or `None` if the port is closed.
    #[must_use]
    pub fn http_request(
        &mut self,
        listener: ListenerId,
        request: &HttpRequest,
        now: Time,
    ) -> Option<Exchange> {
        self.on_box(now, |core| core.http_request(listener, request, now)).flatten()
    }

    /// Whether the host may pass on HTTP requests now. Check again after each event. If no agent has an HTTP
    /// port, there is no back-pressure: all requests are then for the status page, which is needed most when
    /// a box is overloaded.
    pub fn may_take_requests(&self, now: Time) -> bool {
        matches!(&self.core, AnyCore::Box(core) if core.keeps_up(now) || !core.connections.has_http_ports())
    }

    /// Reports that the client of an HTTP request has disconnected or timed out. Has no effect if the
    /// response is complete.
    pub fn http_closed(&mut self, exchange: Exchange, now: Time) {
        self.on_box(now, |core| core.http_closed(exchange, now));
    }

    /// Reports the result of an [`Action::Compute`].
    pub fn computed(&mut self, work: WorkId, done: Done, now: Time) {
        self.on_box(now, |core| core.computed(work, done, now));
    }

    /// Reports that a write to `conn` would block. The host resumes once the connection is writable.
    pub fn write_blocked(&mut self, conn: ConnId) {
        with_core!(&mut self.core, core => core.connections.mark_write_blocked(conn));
    }

    /// Reports that the store of an [`Action::OpenStore`] has been recovered.
    pub fn store_recovered(&mut self, log: LogId, recovered: &Recovered, now: Time) {
        self.on_box(now, |core| core.store_recovered(log, recovered, now));
    }

    /// Reports that every [`Action::Write`] up to `upto` is durable.
    pub fn store_stored(&mut self, log: LogId, upto: Lsn, now: Time) {
        self.on_box(now, |core| core.store_stored(log, upto, now));
    }

    /// Reports the result of an [`Action::Read`].
    pub fn store_found(&mut self, log: LogId, found: Found, now: Time) {
        self.on_box(now, |core| core.store_found(log, found, now));
    }

    /// Reports how much space a log has left.
    pub fn store_space(&mut self, log: LogId, space: ovid_agent::DiskSpace, now: Time) {
        self.on_box(now, |core| core.store_space(log, space, now));
    }

    /// Reports that a log which has failed can be opened again. Its agent is restarted.
    pub fn store_has_room(&mut self, log: LogId, now: Time) {
        self.on_box(now, |core| core.store_has_room(log, now));
    }

    /// Reports that a log can no longer be read or written.
    pub fn log_failed(&mut self, log: LogId, why: &str, now: Time) {
        self.on_box(now, |core| core.log_failed(log, why));
    }

    /// Runs `act` if this server is a box. Only a box requests actions whose results arrive this way.
    fn on_box<T>(&mut self, now: Time, act: impl FnOnce(&mut Core<BoxRole>) -> T) -> Option<T> {
        let result = self.core.as_box().map(act);
        self.settle(now);
        result
    }
}

/// Time, actions for the host, and the state of the server.
impl Server {
    /// The wall clock that a box's agents use. The host sets this clock whenever the system time may have
    /// changed.
    pub fn calendar(&self) -> Option<&Calendar> {
        if let AnyCore::Box(core) = &self.core { Some(core.role.calendar()) } else { None }
    }

    /// Reports the result of a DNS lookup: a host name now resolves to `at`. `host` is the placeholder IP
    /// address that stands for the name; see [`ovid_agent::grid::hosts`].
    pub fn located(&mut self, host: IpAddr, at: &[IpAddr], now: Time) {
        with_core!(&mut self.core, core => core.links.locate(host, at));
        if let AnyCore::Overlay(core) = &mut self.core {
            core.contact_located(host, at, now);
        }
        self.settle(now);
    }

    /// Handles all timers that are due at `now`. Early or repeated calls are harmless.
    pub fn timeout(&mut self, now: Time) {
        with_core!(&mut self.core, core => core.timeout(now));
        self.settle(now);
    }

    /// Delivers a timeout input to all agents of a box, regardless of their deadlines.
    pub fn wake_agents(&mut self, now: Time) {
        self.on_box(now, |core| core.deliver_to_all(|| Input::Timeout, now));
    }

    /// The latest time at which [`Server::timeout`] must be called.
    pub fn deadline(&self) -> Time {
        with_core!(&self.core, core => core.deadline())
    }

    /// Reports that the host has initiated a graceful shutdown. An overlay member leaves its overlay, a box
    /// notifies its agents, and the trace gets its last event. Afterwards the host still flushes the touched
    /// connections, as far as they accept data.
    pub fn stopped(&mut self, now: Time) {
        match &mut self.core {
            AnyCore::Overlay(core) => core.leave(now),
            AnyCore::Box(core) => core.deliver_to_all(|| Input::Stopping, now),
            AnyCore::Lab(_) => {}
        }
        with_core!(&mut self.core, core => core.tracing.note(now, || What::Stop));
    }

    /// The next action for the host to execute.
    pub fn next_action(&mut self) -> Option<Action> {
        with_core!(&mut self.core, core => core.outputs.next_action())
    }

    /// The next connection that has new data to send.
    pub fn next_touched(&mut self) -> Option<ConnId> {
        with_core!(&mut self.core, core => core.outputs.next_touched())
    }

    /// Whether the host may postpone the flush of a touched connection until it is about to sleep.
    pub(crate) fn may_batch(&self, conn: ConnId) -> bool {
        matches!(&self.core, AnyCore::Box(core) if core.links.may_batch(conn))
    }

    /// The next agent connection that has new data to send.
    pub fn next_touched_outside(&mut self) -> Option<ConnId> {
        with_core!(&mut self.core, core => {
            let conn = core.outputs.next_touched_outside()?;
            core.connections.clear_touched(conn);
            Some(conn)
        })
    }

    /// The number of agent connections that have new data to send.
    pub fn touched_outside(&self) -> usize {
        with_core!(&self.core, core => core.outputs.touched_outside())
    }

    /// The next trace event, if tracing is enabled.
    pub fn next_event(&mut self) -> Option<Event> {
        with_core!(&mut self.core, core => core.tracing.next_event())
    }

    /// Reports that the trace can no longer be written. [`Server::next_event`] returns no further events.
    pub fn end_trace(&mut self) {
        with_core!(&mut self.core, core => core.end_trace());
    }

    /// The status of a lab server.
    pub fn status(&self, now: Time) -> Status {
        with_core!(&self.core, core => core.lab_status(now))
    }

    /// Processes the consequences of an event, and passes the agents' outputs to the masters. The number of
    /// inputs per call is bounded, because agents could message each other forever. The remaining inputs wait
    /// for the next event.
    fn settle(&mut self, now: Time) {
        let Self { masters, core } = self;
        with_core!(core, core => {
            core.work(now);
            while let Some(output) = core.session_outputs.pop_front() {
                let conn = match output {
                    SessionOutput::Answer(request, parts) => {
                        masters.answer(request, parts, &mut |batch| core.command(batch, now))
                    }
                    SessionOutput::Line(conn, line) => masters.say(conn, line).then_some(conn),
                };
                if let Some(conn) = conn {
                    core.outputs.touch(conn);
                }
            }
        });
    }
}

impl AnyCore {
    fn as_box(&mut self) -> Option<&mut Core<BoxRole>> {
        if let Self::Box(core) = self { Some(core) } else { None }
    }
}

#[cfg(test)]
pub(crate) mod tests;
