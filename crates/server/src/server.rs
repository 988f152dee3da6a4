//! The server as a state machine: links to other servers, masters, and the agents that it hosts. It knows no socket, clock or thread.
//!
//! **How a host drives it.** The host reports one event (a connection opened, bytes arrived, a connection closed, time passed). It then carries out
//! [`Server::next_action`] until there is none, and flushes the connections that [`Server::next_touched`] names. It calls `timeout` when
//! [`Server::deadline`] has come. The connections of [`Server::next_touched_outside`] may wait until the host is about to sleep, so that what several events
//! have caused leaves in one write.
//!
//! **The path of a message:** connection -> `link_manager` (whose it is) -> `core` (cuts it, gives it to an agent) -> the role (`lab`, `boxes` or `overlay`:
//! what the agent's outputs mean) -> `link_manager` -> `outputs` (what the host is to do). Commands of masters enter through `master`, and reach the agents
//! through the core as well. Connections that agents have with others go through `network`.
//!
//! **Roles.** A lab's server hosts the chatroom and speaks the lab's lines. A box hosts the agents of a configuration and speaks frames. A member of an
//! overlay hosts the chatroom, too, but has connections to a few neighbours only.

mod boxes;
mod chatroom;
mod connections;
mod core;
mod hosting;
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
#[cfg(feature = "full")]
pub(crate) use self::boxes::backups::{BackedUp, BackupStatus, LogIndexes};
pub use self::boxes::{BoxSetup, ExperimentSetup};
use self::core::{Core, Role, SessionOutput};
use self::lab::LabRole;
pub use self::link_manager::{LinkManager, LinkSettings, PeerState, Roster};
use self::master::Masters;
pub use self::outputs::{Action, ConnId, ListenerId, LogId, Outputs, WorkId};
use self::overlay::OverlayRole;
pub use self::overlay::OverlaySetup;
pub use self::queue::OutQueue;
pub use self::settings::{ReplyFraming, Settings};
pub use self::status::{
    AgentStatus, BoxStatus, NeighbourStatus, OverlayStatus, PeerStatus, PortStatus, Status,
};
use crate::config::AgentId;

/// The port through which a connection came in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// The port for other servers.
    Links,
    /// The port for masters.
    Masters,
    /// Standard input: a master without a connection.
    Console,
}

/// The former name of [`PortKind`].
#[doc(hidden)]
pub use self::PortKind as Door;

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

/// Evaluates an expression with the core, whatever its role. One match instead of dynamic dispatch.
macro_rules! with_core {
    ($any:expr, $core:ident => $do:expr) => {
        match $any {
            AnyCore::Lab($core) => $do,
            AnyCore::Box($core) => $do,
            AnyCore::Overlay($core) => $do,
        }
    };
}

/// Starting a server.
impl Server {
    /// A server of a lab that starts at `now`. Its message log takes at most `log_bytes_max` bytes.
    pub fn lab(settings: Settings, log_bytes_max: usize, now: Time) -> Self {
        let masters = Masters::of(&settings);
        Self { masters, core: AnyCore::Lab(Core::of_lab(settings, log_bytes_max, now)) }
    }

    /// A box of a configuration that starts at `now`. The roster in `settings` has only the box itself; the others are in the setup.
    pub fn of_box(settings: Settings, setup: BoxSetup<impl Into<Registry>>, now: Time) -> Self {
        let masters = Masters::of(&settings);
        Self { masters, core: AnyCore::Box(Core::of_box(settings, setup.unwrapped(), now)) }
    }

    /// A server of a lab other than the chatroom, which starts at `now`: a box whose masters all speak to `agent`. Their command `crash` ends the process.
    pub fn of_lab_agent(
        settings: Settings,
        setup: BoxSetup<impl Into<Registry>>,
        agent: &AgentId,
        now: Time,
    ) -> Self {
        let masters = Masters::of(&settings);
        let mut core = Core::of_box(settings, setup.unwrapped(), now);
        core.serve_masters_by(agent);
        Self { masters, core: AnyCore::Box(core) }
    }

    /// A server without a configuration that hosts only this agent, as a part of another program.
    pub fn of_agent(agent: Box<dyn ErasedAgent>, connections_max: usize, now: Time) -> Self {
        let address = BoxAddress::new(SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
        let settings = Settings::embedded(address, connections_max);
        let setup = BoxSetup::empty(address);
        let masters = Masters::of(&settings);
        let mut core = Core::of_box(settings, setup, now);
        core.host(&"agent".parse().expect("a valid name"), agent, now);
        Self { masters, core: AnyCore::Box(core) }
    }

    /// A member of an overlay that starts at `now`. The roster in `settings` has only the server itself. The message log of its chatroom takes at most
    /// `log_bytes_max` bytes.
    pub fn of_overlay(settings: Settings, setup: OverlaySetup, log_bytes_max: usize, now: Time) -> Self {
        let masters = Masters::of(&settings);
        Self { masters, core: AnyCore::Overlay(Core::of_overlay(settings, setup, log_bytes_max, now)) }
    }
}

/// Connections of masters and links.
impl Server {
    /// A connection came in through `door`. The result names it from now on.
    pub fn accepted(&mut self, door: PortKind, now: Time) -> ConnId {
        let Self { masters, core } = self;
        let (conn, greets) = with_core!(core, core => {
            if door == PortKind::Links {
                return Role::link_accepted(core, now);
            }
            if let Some(closed) = masters.make_room(now, &mut core.outputs) {
                Role::session_closed(core, closed);
            }
            let conn = masters.accepted(door == PortKind::Console, now, &mut core.outputs);
            Role::session_opened(core, conn);
            (conn, !core.session_outputs.is_empty())
        });
        if greets {
            self.settle(now);
        }
        conn
    }

    /// A dial has succeeded.
    pub fn connected(&mut self, conn: ConnId, now: Time) {
        with_core!(&mut self.core, core => {
            if !core.connections.holds(conn) {
                return core.links.connected(conn, now, &mut core.outputs);
            }
            core.connection_connected(conn, now);
        });
        self.settle(now);
    }

    /// Names a connection between servers for traces. Both ends use the same name, and no other connection has it.
    pub fn label(&mut self, conn: ConnId, label: impl Into<String>) {
        with_core!(&mut self.core, core => match core.connections.get_mut(conn) {
            Some(connection) => connection.label = label.into(),
            None => core.links.set_label(conn, label.into()),
        });
    }

    /// Attaches a master's connection to an agent of a box, before its first line. `false` if the box has no such agent.
    pub fn attach(&mut self, conn: ConnId, agent: &AgentId) -> bool {
        self.core.as_box().is_some_and(|core| core.attach(conn, agent.as_str()))
    }

    /// Bytes arrived.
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

    /// The other side will send no more. All that it sent has been passed to [`Server::received`].
    pub fn ended(&mut self, conn: ConnId, now: Time) {
        if self.masters.holds(conn) {
            self.masters.ended(conn);
            self.close_if_served(conn);
        } else if with_core!(&self.core, core => core.connections.holds(conn)) {
            with_core!(&mut self.core, core => core.connection_ended(conn, now));
            self.settle(now);
        } else if with_core!(&self.core, core => core.links.holds(conn)) {
            with_core!(&mut self.core, core => core.outputs.act(Action::Close(conn)));
            self.closed(conn, Why::Closed, "closed by the other side", now);
        }
    }

    /// A dial was refused: the machine is up, but nothing listens at that port. The host has closed the connection.
    pub fn refused(&mut self, conn: ConnId, why: &str, now: Time) {
        if let AnyCore::Overlay(core) = &mut self.core
            && let Some(peer) = core.connections.dialled(conn)
        {
            core.dial_refused(BoxAddress::new(peer), now);
        }
        self.failed(conn, why, now);
    }

    /// The connection broke, or could not be made. The host has closed it.
    pub fn failed(&mut self, conn: ConnId, why: &str, now: Time) {
        self.closed(conn, Why::Broken, why, now);
    }

    /// Everything that [`Action::Drain`] asked for has been read.
    pub fn drained(&mut self, conn: ConnId, now: Time) {
        with_core!(&mut self.core, core => core.links.drained(conn, now, &mut core.outputs));
        self.settle(now);
    }

    /// The host has taken `written` bytes from the front of [`Server::outgoing`].
    pub fn wrote(&mut self, conn: ConnId, written: usize, now: Time) {
        let Self { masters, core } = self;
        if masters.holds(conn) {
            with_core!(core, core => {
                masters.wrote(conn, written, &mut |batch| core.command(batch, now));
                core.outputs.touch(conn);
            });
            self.settle(now);
            self.close_if_served(conn);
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

    /// What waits to be sent on `conn`; `None` if the server has forgotten the connection.
    pub fn outgoing(&self, conn: ConnId) -> Option<&OutQueue> {
        let of_core = || with_core!(&self.core, core => core.links.outgoing(conn).or_else(|| core.connections.outgoing(conn)));
        self.masters.outgoing(conn).or_else(of_core)
    }

    /// Whether the host may read from `conn` now, to be asked again after each event. Links may always be read. A master waits while it does not take its
    /// answers, and while links or agents cannot keep up with the commands of masters. So does a connection of an agent.
    pub fn may_read(&self, conn: ConnId, now: Time) -> bool {
        with_core!(&self.core, core => {
            if core.connections.holds(conn) {
                return Role::may_read(core, conn, now);
            }
            !self.masters.holds(conn) || (self.masters.may_read(conn) && !Role::holds_back(core, conn, now))
        })
    }

    /// The links that are up, each with its connection. A suspected peer still has one. On an overlay servers have no numbers, and those here only distinguish the
    /// links.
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

    fn close_if_served(&mut self, conn: ConnId) {
        if self.masters.take_served(conn) {
            with_core!(&mut self.core, core => {
                Role::session_closed(core, conn);
                core.outputs.act(Action::Close(conn));
            });
        }
    }
}

/// Results of what the agents of a box have asked for.
impl Server {
    /// Encryption is set up on a connection that came in.
    pub fn agreed(&mut self, conn: ConnId, now: Time) {
        self.on_box(now, |core| core.handshake_done(conn, now));
    }

    /// The port of an [`Action::Listen`] is open, at this address.
    pub fn listening(&mut self, listener: ListenerId, at: SocketAddr, now: Time) {
        self.on_box(now, |core| core.listening(listener, at, now));
    }

    /// The port of an [`Action::Listen`] cannot be opened.
    pub fn not_listening(&mut self, listener: ListenerId, why: &str, now: Time) {
        self.on_box(now, |core| core.not_listening(listener, why, now));
    }

    /// A connection came in through an agent's port. The result names it from now on; the host closes it at once if there is none.
    #[must_use]
    pub fn accepted_for_agent(
        &mut self,
        listener: ListenerId,
        peer: SocketAddr,
        now: Time,
    ) -> Option<ConnId> {
        self.on_box(now, |core| core.accepted_for_agent(listener, peer, now)).flatten()
    }

    /// A datagram arrived at an agent's port.
    pub fn datagram(&mut self, listener: ListenerId, from: SocketAddr, bytes: &[u8], now: Time) {
        self.on_box(now, |core| core.datagram(listener, from, bytes, now));
    }

    /// A request arrived at an HTTP port, and [`HttpSettings::admit`](ovid_agent::HttpSettings::admit) allows it. Returns its number, by which the response names
    /// it; `None` if the port is closed. The host waits for an [`Action::Respond`].
    #[must_use]
    pub fn http_request(
        &mut self,
        listener: ListenerId,
        request: &HttpRequest,
        now: Time,
    ) -> Option<Exchange> {
        self.on_box(now, |core| core.http_request(listener, request, now)).flatten()
    }

    /// Whether the host may pass on requests to HTTP ports now, to be asked again after each event. Otherwise they wait, like connections that may not be read.
    /// Only requests to agents have to wait: the status page is needed most while a box is overloaded.
    pub fn may_take_requests(&self, now: Time) -> bool {
        matches!(&self.core, AnyCore::Box(core) if core.keeps_up(now) || !core.connections.has_http_ports())
    }

    /// The client of an HTTP request has closed the connection, or has waited for too long. No effect if the response is complete.
    pub fn http_closed(&mut self, exchange: Exchange, now: Time) {
        self.on_box(now, |core| core.http_closed(exchange, now));
    }

    /// The result of an [`Action::Compute`].
    pub fn computed(&mut self, work: WorkId, done: Done, now: Time) {
        self.on_box(now, |core| core.computed(work, done, now));
    }

    /// The host cannot write what waits on `conn` now. It goes on when it can.
    pub fn write_blocked(&mut self, conn: ConnId) {
        with_core!(&mut self.core, core => core.connections.note_held_up(conn));
    }

    /// The folder of an [`Action::OpenStore`] has been read.
    pub fn store_recovered(&mut self, log: LogId, recovered: &Recovered, now: Time) {
        self.on_box(now, |core| core.store_recovered(log, recovered, now));
    }

    /// Every [`Action::Write`] up to `upto` is durable.
    pub fn store_stored(&mut self, log: LogId, upto: Lsn, now: Time) {
        self.on_box(now, |core| core.store_stored(log, upto, now));
    }

    /// The result of an [`Action::Read`].
    pub fn store_found(&mut self, log: LogId, found: Found, now: Time) {
        self.on_box(now, |core| core.store_found(log, found, now));
    }

    /// A log can no longer be read or written.
    pub fn log_failed(&mut self, log: LogId, why: &str, now: Time) {
        self.on_box(now, |core| core.log_failed(log, why));
    }

    /// Only boxes ask for these things, so on other servers nothing happens.
    fn on_box<T>(&mut self, now: Time, act: impl FnOnce(&mut Core<BoxRole>) -> T) -> Option<T> {
        let result = self.core.as_box().map(act);
        self.settle(now);
        result
    }
}

/// Time, actions for the host, and the state of the server.
impl Server {
    /// The calendar of a box, which its agents use. The host sets it whenever the system's calendar may have changed.
    pub fn calendar(&self) -> Option<&Calendar> {
        if let AnyCore::Box(core) = &self.core { Some(core.role.calendar()) } else { None }
    }

    /// A host name was looked up: the host for which the address `host` stands is at these addresses now ([`ovid_agent::grid::hosts`]).
    pub fn located(&mut self, host: IpAddr, at: &[IpAddr], now: Time) {
        with_core!(&mut self.core, core => core.links.locate(host, at));
        if let AnyCore::Overlay(core) = &mut self.core {
            core.contact_located(host, at, now);
        }
        self.settle(now);
    }

    /// Does what is due at `now`. Early or repeated calls are harmless.
    pub fn timeout(&mut self, now: Time) {
        with_core!(&mut self.core, core => core.timeout(now));
        self.settle(now);
    }

    /// Gives all agents of a box a timeout, whatever their deadlines.
    pub fn wake_agents(&mut self, now: Time) {
        self.on_box(now, |core| core.deliver_to_all(|| Input::Timeout, now));
    }

    /// When [`Server::timeout`] is to be called, at the latest.
    pub fn deadline(&self) -> Time {
        with_core!(&self.core, core => core.deadline())
    }

    /// The host is about to end the process in order, for a reason of its own. This writes the last event of the trace, a member of an overlay leaves it, and the agents of a box are notified.
    /// The host still flushes the touched connections, as far as they take anything.
    pub fn stopped(&mut self, now: Time) {
        match &mut self.core {
            AnyCore::Overlay(core) => core.leave(now),
            AnyCore::Box(core) => core.deliver_to_all(|| Input::Stopping, now),
            AnyCore::Lab(_) => {}
        }
        with_core!(&mut self.core, core => core.tracing.note(now, || What::Stop));
    }

    /// The next action to carry out.
    pub fn next_action(&mut self) -> Option<Action> {
        with_core!(&mut self.core, core => core.outputs.next_action())
    }

    /// The next connection that has something new to send.
    pub fn next_touched(&mut self) -> Option<ConnId> {
        with_core!(&mut self.core, core => core.outputs.next_touched())
    }

    /// The next connection of an agent that has something new to send.
    pub fn next_touched_outside(&mut self) -> Option<ConnId> {
        with_core!(&mut self.core, core => {
            let conn = core.outputs.next_touched_outside()?;
            core.connections.note_taken(conn);
            Some(conn)
        })
    }

    /// How many connections of agents have something new to send.
    pub fn touched_outside(&self) -> usize {
        with_core!(&self.core, core => core.outputs.touched_outside())
    }

    /// The next event for the trace, if the settings ask for one.
    pub fn next_event(&mut self) -> Option<Event> {
        with_core!(&mut self.core, core => core.tracing.next_event())
    }

    /// The trace can no longer be written: no events are kept for [`Server::next_event`].
    pub fn end_trace(&mut self) {
        with_core!(&mut self.core, core => core.end_trace());
    }

    /// The state of a lab's server.
    pub fn status(&self, now: Time) -> Status {
        with_core!(&self.core, core => core.lab_status(now))
    }

    /// Handles what an event has caused, and passes the outputs of agents to the masters. Agents of a box that never stop sending to each other get a limited
    /// number of inputs; the rest waits for the next event.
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
mod tests;
