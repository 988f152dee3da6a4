//! The methods of [`Server`] that only boxes and overlay members need.

use std::net::{Ipv4Addr, SocketAddr};

use ovid_agent::grid::BoxAddress;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Done, ErasedAgent, Exchange, Found, HttpRequest, Input, Lsn, Recovered, Registry};

use super::boxes::{BoxRole, BoxSetup};
use super::core::Core;
use super::master::Masters;
use super::{AnyCore, ConnId, ListenerId, LogId, OverlaySetup, Server, Settings, WorkId};
use crate::config::AgentId;

impl Server {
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

    /// Attaches a master's connection to an agent of a box. Call this before the connection's first line
    /// arrives. Returns `false` if the box has no such agent.
    pub fn attach(&mut self, conn: ConnId, agent: &AgentId) -> bool {
        self.core.as_box().is_some_and(|core| core.attach(conn, agent.as_str()))
    }

    /// The wall clock that a box's agents use. The host sets this clock whenever the system time may have
    /// changed.
    pub fn calendar(&self) -> Option<&Calendar> {
        if let AnyCore::Box(core) = &self.core { Some(core.role.calendar()) } else { None }
    }

    /// Delivers a timeout input to all agents of a box, regardless of their deadlines.
    pub fn wake_agents(&mut self, now: Time) {
        self.on_box(now, |core| core.deliver_to_all(|| Input::Timeout, now));
    }

    /// Whether the host may postpone the flush of a touched connection until it is about to sleep.
    pub(crate) fn may_batch(&self, conn: ConnId) -> bool {
        matches!(&self.core, AnyCore::Box(core) if core.links.may_batch(conn))
    }
}

/// Results of the actions that a box's agents requested.
impl Server {
    /// Reports that the TLS handshake of an incoming connection is complete.
    pub fn agreed(&mut self, conn: ConnId, now: Time) {
        self.on_box(now, |core| core.handshake_done(conn, now));
    }

    /// Reports that the port of an [`Action::Listen`](super::Action::Listen) is open at the address `at`.
    pub fn listening(&mut self, listener: ListenerId, at: SocketAddr, now: Time) {
        self.on_box(now, |core| core.listening(listener, at, now));
    }

    /// Reports that the port of an [`Action::Listen`](super::Action::Listen) cannot be opened.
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
    /// Returns the id that the later [`Action::Respond`](super::Action::Respond) will carry, or `None` if the
    /// port is closed.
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

    /// Reports the result of an [`Action::Compute`](super::Action::Compute).
    pub fn computed(&mut self, work: WorkId, done: Done, now: Time) {
        self.on_box(now, |core| core.computed(work, done, now));
    }

    /// Reports that the store of an [`Action::OpenStore`](super::Action::OpenStore) has been recovered.
    pub fn store_recovered(&mut self, log: LogId, recovered: &Recovered, now: Time) {
        self.on_box(now, |core| core.store_recovered(log, recovered, now));
    }

    /// Reports that every [`Action::Write`](super::Action::Write) up to `upto` is durable.
    pub fn store_stored(&mut self, log: LogId, upto: Lsn, now: Time) {
        self.on_box(now, |core| core.store_stored(log, upto, now));
    }

    /// Reports the result of an [`Action::Read`](super::Action::Read).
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
    pub(super) fn on_box<T>(&mut self, now: Time, act: impl FnOnce(&mut Core<BoxRole>) -> T) -> Option<T> {
        let result = self.core.as_box().map(act);
        self.settle(now);
        result
    }
}

impl AnyCore {
    pub(super) fn as_box(&mut self) -> Option<&mut Core<BoxRole>> {
        if let Self::Box(core) = self { Some(core) } else { None }
    }
}
