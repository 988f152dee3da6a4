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
#[cfg(feature = "boxes")]
mod boxes;
mod chatroom;
mod connections;
#[cfg(feature = "boxes")]
mod control_port;
mod core;
mod lab;
mod link;
mod link_manager;
mod master;
mod network;
#[cfg_attr(not(feature = "boxes"), path = "server/other_roles/absent.rs")]
mod other_roles;
mod outputs;
#[cfg(feature = "boxes")]
mod overlay;
mod queue;
mod settings;
mod status;
mod tracing;

use std::net::IpAddr;

use ovid_agent::Why;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_trace::{Event, What};

#[cfg(feature = "boxes")]
use self::boxes::BoxRole;
#[cfg(feature = "service")]
pub(crate) use self::boxes::backups::{BackedUp, BackupStatus, LogIndexes};
#[cfg(feature = "boxes")]
pub use self::boxes::{BoxSetup, ExperimentSetup};
use self::core::{Core, Role, SessionOutput};
use self::lab::LabRole;
pub use self::link_manager::{LinkSettings, PeerState, Roster};
use self::master::Masters;
pub(crate) use self::master::gate::Caller;
#[doc(hidden)]
pub use self::master::gate::{CONTROL_TOKEN_VARIABLE, DENIED};
pub use self::outputs::{Action, ConnId, ListenerId, LogId, WorkId};
#[cfg(feature = "boxes")]
use self::overlay::OverlayRole;
#[cfg(feature = "boxes")]
pub use self::overlay::OverlaySetup;
pub use self::queue::OutQueue;
pub use self::settings::{ReplyFraming, Settings};
pub use self::status::{AgentStatus, BoxStatus, OverlayStatus, PeerStatus, Status};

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
    #[cfg(feature = "boxes")]
    Box(Core<BoxRole>),
    #[cfg(feature = "boxes")]
    Overlay(Core<OverlayRole>),
}

/// Evaluates an expression with the core, whatever its role. Uses a `match` to avoid dynamic dispatch.
macro_rules! with_core {
    ($any:expr, $core:ident => $do:expr) => {
        match $any {
            AnyCore::Lab($core) => $do,
            #[cfg(feature = "boxes")]
            AnyCore::Box($core) => $do,
            #[cfg(feature = "boxes")]
            AnyCore::Overlay($core) => $do,
        }
    };
}

impl Server {
    /// Creates a chat room lab server. Its message log holds at most `log_bytes_max` bytes.
    pub fn lab(settings: Settings, log_bytes_max: usize, now: Time) -> Self {
        let masters = Masters::of(&settings);
        Self { masters, core: AnyCore::Lab(Core::of_lab(settings, log_bytes_max, now)) }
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
        #[cfg(feature = "boxes")]
        if let AnyCore::Overlay(core) = &mut self.core
            && let Some(peer) = core.connections.dialled(conn)
        {
            core.dial_refused(ovid_agent::grid::BoxAddress::new(peer), now);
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

    /// Reports that a write to `conn` would block. The host resumes once the connection is writable.
    pub fn write_blocked(&mut self, conn: ConnId) {
        with_core!(&mut self.core, core => core.connections.mark_write_blocked(conn));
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

    /// Whether `conn` connects this server to another one of its lab or grid.
    pub(crate) fn is_link(&self, conn: ConnId) -> bool {
        // All connections that a lab's overlay member dials are links.
        !self.is_box() || with_core!(&self.core, core => core.links.holds(conn))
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
            #[cfg(feature = "boxes")]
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

/// Time, actions for the host, and the state of the server.
impl Server {
    /// Reports the result of a DNS lookup: a host name now resolves to `at`. `host` is the placeholder IP
    /// address that stands for the name; see [`ovid_agent::grid::hosts`].
    pub fn located(&mut self, host: IpAddr, at: &[IpAddr], now: Time) {
        with_core!(&mut self.core, core => core.links.locate(host, at));
        #[cfg(feature = "boxes")]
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

    /// The latest time at which [`Server::timeout`] must be called.
    pub fn deadline(&self) -> Time {
        with_core!(&self.core, core => core.deadline())
    }

    /// Reports that the host has initiated a graceful shutdown. An overlay member leaves its overlay, a box
    /// notifies its agents, and the trace gets its last event. Afterwards the host still flushes the touched
    /// connections, as far as they accept data.
    pub fn stopped(&mut self, now: Time) {
        match &mut self.core {
            #[cfg(feature = "boxes")]
            AnyCore::Overlay(core) => core.leave(now),
            #[cfg(feature = "boxes")]
            AnyCore::Box(core) => core.deliver_to_all(|| ovid_agent::Input::Stopping, now),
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

#[cfg(test)]
pub(crate) mod tests;
