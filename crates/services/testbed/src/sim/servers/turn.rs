//! The event loop of a simulated server: accepting, reading, writing and timers. A *turn* handles one input,
//! all its outputs, and then any timeouts that are due. The I/O actions that a server requests are executed
//! in the `actions` module.

use ovid_agent::rng::Probability;
use ovid_agent::time::Time;
use ovid_agent::wire::Cut;
use ovid_server::server::{ConnId, PortKind, Server};

use super::ends::{EndId, Holder, Listener, Phase, Purpose};
use super::event::{Event, TURN};
use super::host::Host;
use super::pipe::{ReadResult, Segment};
use super::ports::{Accepts, Owner};
use super::records::Direction;
use super::{ServerWorld, Visitor};

/// The probability that a write takes as many bytes as fit in the send buffer. Otherwise the write is
/// partial, with a random length.
const WHOLE_WRITES: Probability = Probability::percent(50);

impl ServerWorld {
    pub(super) fn handle_event(&mut self, event: Event) {
        match event {
            Event::ConnectAttempt { connection } => self.connect_attempt(connection),
            Event::Answered { connection } => {
                if let Some(dialler) = self.network.answer(connection, self.now) {
                    self.dial_ended(connection, dialler, true);
                }
            }
            Event::Refused { connection } => {
                if let Some(dialler) = self.network.refuse(connection, self.now) {
                    self.dial_ended(connection, dialler, false);
                }
            }
            Event::Arrive(end) => {
                if self.network.arrive(end, self.now) {
                    self.on_ready(end);
                }
            }
            Event::Read(end) => {
                if let Some(state) = self.network.end_mut(end) {
                    state.read_scheduled = false;
                    self.on_ready(end);
                }
            }
            Event::Flush(end) => self.flush_again(end),
            Event::Datagram { datagram } => self.datagram_due(datagram),
            Event::HttpTimeout(end) => {
                let holder = self.network.end(end).map(|state| state.holder);
                if let Some(id) = holder.and_then(|holder| self.running_server(holder))
                    && !self.host(id).frozen
                {
                    self.check_http_timeout(id, end);
                    self.finish_turn(id);
                }
            }
            Event::Disk { server, incarnation } => self.batch_done(server, incarnation),
            Event::Timer { server, incarnation } => self.timer(server, incarnation),
        }
    }

    /// Runs one turn: gives a server one input, executes its outputs, and handles any timeouts that are due.
    pub(super) fn turn(&mut self, id: u16, input: impl FnOnce(&mut Server, Time)) {
        self.input(id, input);
        self.finish_turn(id);
    }

    /// Accepts a pending connection at server `id`, or puts it in the backlog if the server is frozen.
    pub(super) fn listen(&mut self, id: u16, end: EndId) {
        if self.host(id).frozen {
            self.host_mut(id).backlog.insert(end);
        } else {
            self.accept(id, end);
            self.finish_turn(id);
            self.on_ready(end);
        }
    }

    /// Resumes a frozen server. In a single turn, the server handles everything that arrived while it was
    /// frozen.
    pub(super) fn thaw(&mut self, id: u16) {
        let host = self.host_mut(id);
        let (dials, backlog) = (std::mem::take(&mut host.late_dials), std::mem::take(&mut host.backlog));
        if std::mem::take(&mut host.disk_is_late) {
            self.take_disk_answers(id);
        }
        for (conn, connected) in dials {
            self.notify_dial(id, conn, connected);
        }
        for end in backlog {
            self.accept(id, end);
        }
        self.deliver_late_datagrams(id);
        let mut ends: Vec<EndId> =
            self.hosts.get(&id).map_or_default(|host| host.ends.values().copied().collect());
        self.network.rng.shuffle(&mut ends);
        for end in &ends {
            self.read(id, *end);
        }
        let http: Vec<EndId> = self.hosts.get(&id).map_or_default(|host| host.http.keys().copied().collect());
        for end in http {
            self.read_http(id, end);
            self.check_http_timeout(id, end);
        }
        self.finish_turn(id);
        for end in ends {
            self.flush_again(end);
        }
    }

    /// Writes the data in the outbox of `end`: a client's writes, an HTTP response, or server output that a
    /// test has rewritten with a `Saboteur`.
    pub(super) fn flush_outbox(&mut self, end: EndId) {
        if self.network.end(end).is_some_and(|state| state.phase == Phase::Dialling) {
            return;
        }
        loop {
            let room = self.network.room(end, self.now);
            let Some(state) = self.network.end_mut(end) else { return };
            let count = room.min(state.outbox.len());
            if count == 0 {
                if state.outbox.is_empty() && std::mem::take(&mut state.finishing) {
                    self.network.send(end.other(), Segment::End, self.now);
                }
                return;
            }
            let bytes = state.outbox.split_to(count);
            self.network.send(end.other(), Segment::Bytes(bytes), self.now);
        }
    }
}

/// Events.
impl ServerWorld {
    fn connect_attempt(&mut self, connection: u64) {
        let ends = [0, 1].map(|side| self.network.end(EndId { connection, side }).map(|end| end.holder));
        let [Some(dialler), Some(Holder::Server { server, .. })] = ends else { return };
        let (target, purpose) = match (self.network.route(connection), dialler.machine()) {
            // Since the last attempt, another server on the same machine may have taken over the port.
            (Some(route), Some(from)) => match self.ports.acceptor(from, route.to) {
                Some((target, purpose)) => (target, Some(purpose)),
                None => (server, None),
            },
            _ => (server, Some(Purpose::Server(PortKind::Links))),
        };
        let backlog_max = self.network.streams.backlog_max;
        let listener = match (purpose, self.hosts.get(&target)) {
            (None, _) | (_, None) => Listener::None,
            (_, Some(host)) if host.frozen && self.network.backlog(host.holder(target)) >= backlog_max => {
                Listener::Full
            }
            (Some(purpose), Some(host)) => Listener::Ready { incarnation: host.incarnation, purpose },
        };
        self.network.connect_attempt(connection, target, listener, self.now);
    }

    /// Handles the outcome of a dial when it reaches the dialler's machine.
    fn dial_ended(&mut self, connection: u64, (holder, conn): (Holder, ConnId), connected: bool) {
        if holder.server().is_none() {
            let visitor = Visitor(connection);
            self.visited.insert(visitor);
            return self.flush_outbox(visitor.own_end());
        }
        let Some(id) = self.running_server(holder) else { return };
        let host = self.host_mut(id);
        if host.frozen {
            host.late_dials.push((conn, connected));
        } else {
            self.notify_dial(id, conn, connected);
            self.finish_turn(id);
        }
    }

    fn notify_dial(&mut self, id: u16, conn: ConnId, connected: bool) {
        self.digest_input(id, 'd', conn, &[u8::from(connected)]);
        if connected {
            self.label(id, conn);
            self.input(id, |server, now| server.connected(conn, now));
            if self.is_agent_connection(id, conn) {
                self.flush(id, conn);
            }
        } else {
            self.host_mut(id).disconnect(conn);
            self.input(id, |server, now| server.failed(conn, "refused", now));
        }
    }

    fn timer(&mut self, id: u16, incarnation: u32) {
        let now = self.now;
        let Some(host) = self.hosts.get_mut(&id) else { return };
        // Ignore a stale timer event. A timer becomes stale when it is replaced by one with an earlier
        // deadline.
        if host.incarnation == incarnation && host.armed.is_some_and(|armed| armed <= now) {
            host.armed = None;
            if !host.frozen {
                self.digest_input(id, 't', ConnId(0), &[]);
                self.turn(id, |_, _| {});
            }
        }
    }

    /// Handles a connection end that has become readable, is ready to be accepted, or was closed by the peer.
    fn on_ready(&mut self, end: EndId) {
        let Some(state) = self.network.end(end) else { return };
        let (holder, conn, phase, purpose) = (state.holder, state.conn, state.phase, state.purpose);
        let (established, over) = (state.incoming.established, state.incoming.ending().is_some());
        if holder.server().is_none() {
            self.visited.insert(Visitor(end.connection));
        }
        let Some(id) = self.running_server(holder) else { return };
        match phase {
            Phase::Backlog if self.host(id).backlog.contains(&end) => {}
            Phase::Backlog if established => self.listen(id, end),
            Phase::Backlog if over => self.network.close(end, self.now),
            Phase::Dialling if over => {
                self.network.close(end, self.now);
                self.dial_ended(end.connection, (holder, conn), false);
            }
            Phase::Open if !self.host(id).frozen => {
                match purpose {
                    Purpose::Http(_) => self.read_http(id, end),
                    Purpose::Server(_) | Purpose::Agent(_) => self.read(id, end),
                }
                self.finish_turn(id);
            }
            _ => {}
        }
    }

    fn flush_again(&mut self, end: EndId) {
        let Some(state) = self.network.end(end) else { return };
        let (holder, conn, purpose) = (state.holder, state.conn, state.purpose);
        match self.running_server(holder) {
            Some(id) if !self.host(id).frozen => {
                match purpose {
                    Purpose::Http(_) => self.flush_http(id, end),
                    Purpose::Server(_) | Purpose::Agent(_) => self.flush(id, conn),
                }
                self.finish_turn(id);
            }
            Some(_) => {}
            None => self.flush_outbox(end),
        }
    }

    /// The holder's server, if it is still running in the same incarnation.
    fn running_server(&self, holder: Holder) -> Option<u16> {
        let Holder::Server { server, incarnation } = holder else { return None };
        self.hosts.get(&server).filter(|host| host.incarnation == incarnation).map(|_| server)
    }
}

/// Turns.
impl ServerWorld {
    pub(super) fn input(&mut self, id: u16, input: impl FnOnce(&mut Server, Time)) {
        if let Some(host) = self.hosts.get_mut(&id) {
            self.inputs += 1;
            input(&mut host.server, self.now);
            self.settle(id);
            self.record_links(id);
        }
    }

    /// Finishes a turn: handles due timeouts, flushes the agents' connections, records link changes and sets
    /// the timer.
    pub(super) fn finish_turn(&mut self, id: u16) {
        if let Some(host) = self.hosts.get_mut(&id) {
            host.server.timeout(self.now);
            self.settle(id);
            self.flush_outside(id);
            self.record_links(id);
        }
        let now = self.now;
        let Some(host) = self.hosts.get_mut(&id) else { return };
        // Data that agents sent during the flush is written in the next turn.
        let deadline = if host.server.touched_outside() > 0 { now } else { host.server.deadline() };
        let at = deadline.max(now + TURN);
        if host.armed.is_none_or(|armed| at < armed) {
            host.armed = Some(at);
            let incarnation = host.incarnation;
            self.network.schedule.push(at, Event::Timer { server: id, incarnation });
        }
        let Host { server, waiting, ends, .. } = host;
        let readable: Vec<ConnId> =
            waiting.iter().copied().filter(|conn| server.may_read(*conn, now)).collect();
        for conn in readable {
            waiting.remove(&conn);
            if let Some(end) = ends.get(&conn) {
                self.network.schedule_read(*end, now + TURN);
            }
        }
    }

    /// Flushes each agent connection that has new output. Each is flushed only once, so that everything
    /// queued in this turn is written together.
    fn flush_outside(&mut self, id: u16) {
        let touched = self.hosts.get(&id).map_or(0, |host| host.server.touched_outside());
        for _ in 0..touched {
            if let Some(conn) = self.hosts.get_mut(&id).and_then(|host| host.server.next_touched_outside()) {
                self.flush(id, conn);
            }
        }
        if touched > 0 {
            self.settle(id);
        }
    }

    fn accept(&mut self, id: u16, end: EndId) {
        let now = self.now;
        let route = self.network.route(end.connection);
        let Some(state) = self.network.end_mut(end) else { return };
        let host = self.hosts.get_mut(&id).expect("the server is running");
        let conn = match (state.purpose, route) {
            (Purpose::Server(port_kind), _) => Some(host.server.accepted(port_kind, now)),
            (Purpose::Agent(Some(listener)), Some(route)) => {
                host.server.accepted_for_agent(listener, route.from, now)
            }
            (Purpose::Http(listener), _) => return self.accept_http(id, end, listener),
            (Purpose::Agent(_), _) => None,
        };
        state.phase = Phase::Open;
        if let Some(conn) = conn {
            host.ends.insert(conn, end);
            state.conn = conn;
            self.digest_input(id, 'a', conn, &[]);
            self.label(id, conn);
        } else {
            self.network.close(end, now);
        }
        self.input(id, |_, _| {});
        if let Some(conn) = conn.filter(|_| self.is_encrypted(id, end)) {
            self.input(id, |server, now| server.agreed(conn, now));
        }
    }

    /// Whether a connection was accepted at an agent's TLS port.
    fn is_encrypted(&self, id: u16, end: EndId) -> bool {
        let listener = self.network.end(end).and_then(|state| state.purpose.listener());
        let port = listener.and_then(|listener| self.ports.port(self.owner(id, listener)?));
        port.is_some_and(|port| port.accepts == Accepts::Connections { tls: true })
    }

    fn is_agent_connection(&self, id: u16, conn: ConnId) -> bool {
        let end = self.hosts.get(&id).and_then(|host| host.ends.get(&conn));
        let state = end.and_then(|end| self.network.end(*end));
        state.is_some_and(|state| matches!(state.purpose, Purpose::Agent(_)))
    }

    /// Reads once from `end`, unless the server has paused reading from it.
    fn read(&mut self, id: u16, end: EndId) {
        let (now, Some(host)) = (self.now, self.hosts.get_mut(&id)) else { return };
        let Some(state) = self.network.end(end) else { return };
        let conn = state.conn;
        if !state.incoming.is_readable() || state.phase != Phase::Open {
            return;
        }
        if !host.server.may_read(conn, now) {
            host.waiting.insert(conn);
            return;
        }
        match self.network.read(end, false, now) {
            ReadResult::Bytes(bytes) => {
                self.tap(id, end, Direction::In, &bytes);
                self.digest_input(id, 'r', conn, &bytes);
                self.input(id, |server, now| server.received(conn, &bytes, now));
            }
            ReadResult::End => {
                host.failures.insert(end, "closed by the other side");
                self.digest_input(id, 'e', conn, &[]);
                self.input(id, |server, now| server.ended(conn, now));
            }
            ReadResult::Reset => {
                host.failures.insert(end, "reset");
                host.disconnect(conn);
                self.network.close(end, now);
                self.digest_input(id, 'f', conn, &[]);
                self.input(id, |server, now| server.failed(conn, "reset", now));
            }
            ReadResult::Nothing => {}
        }
        if self.network.end(end).is_some_and(|state| state.incoming.is_readable()) {
            self.network.schedule_read(end, now + TURN);
        }
    }

    /// Writes as much of the send queue of `conn` as fits in the connection's send buffer.
    pub(super) fn flush(&mut self, id: u16, conn: ConnId) {
        let Some(end) = self.hosts.get(&id).and_then(|host| host.ends.get(&conn)).copied() else { return };
        let Some(state) = self.network.end(end).filter(|state| state.phase == Phase::Open) else { return };
        if let Purpose::Server(port_kind) = state.purpose
            && self.saboteur.is_some()
        {
            return self.flush_sabotaged(id, conn, end, port_kind);
        }
        while let Some(host) = self.hosts.get_mut(&id)
            && let Some(queue) = host.server.outgoing(conn).filter(|queue| !queue.is_empty())
        {
            let waiting = queue.bytes();
            let most = self.network.room(end, self.now).min(waiting);
            if most == 0 {
                return host.server.write_blocked(conn);
            }
            let rng = &mut self.network.rng;
            let count = if rng.chance(WHOLE_WRITES) { most } else { 1 + rng.index(most) };
            let bytes = host.take(conn, count, self.now);
            self.tap(id, end, Direction::Out, &bytes);
            self.network.send(end.other(), Segment::Bytes(bytes), self.now);
        }
    }

    /// Passes all of the server's output on `conn` through the `Saboteur`, which may rewrite it.
    fn flush_sabotaged(&mut self, id: u16, conn: ConnId, end: EndId, port_kind: PortKind) {
        let (Some(saboteur), Some(host)) = (&mut self.saboteur, self.hosts.get_mut(&id)) else { return };
        let mut out = Vec::new();
        while let bytes = host.take(conn, usize::MAX, self.now)
            && !bytes.is_empty()
        {
            let (Some(state), mut rest) = (self.network.end_mut(end), &bytes[..]) else { return };
            while let Some(cut) = state.taps[Direction::Out as usize].cut(&mut rest) {
                let Cut::Lines(lines) = cut else { continue };
                for line in lines.split_inclusive(|byte| *byte == b'\n') {
                    saboteur.line(id, port_kind, end.connection, line, &mut out);
                }
            }
        }
        if let Some(state) = self.network.end_mut(end) {
            state.outbox.extend_from_slice(&out);
            self.flush_outbox(end);
        }
    }

    /// The owner under which an agent's port is registered in the port table.
    pub(super) fn owner(&self, id: u16, listener: ovid_server::server::ListenerId) -> Option<Owner> {
        let incarnation = self.hosts.get(&id)?.incarnation;
        Some(Owner::Agent { server: id, incarnation, listener })
    }
}
