//! The network between the servers: connections, their delays, and faults that block data. It knows processes
//! only by number; `host.rs` tracks whether a process is frozen or wants to read.
//!
//! The network models TCP as a process sees it. Bytes arrive in order or not at all, and blocked bytes are
//! retransmitted. An unanswered connection attempt is retried 1, 3, 7 ... seconds after it began. If a
//! process has exited, its machine responds with a reset. A machine that has disappeared does not respond.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_server::server::{ConnId, PortKind};
use ovid_sim::queue::Queue;

use super::ends::{Connection, End, EndId, Holder, Listener, Phase, Purpose, Route};
use super::event::Event;
use super::pipe::{Ending, ReadResult, Segment};
use super::{Streams, Visitor};

/// The initial retry interval of a connection attempt. It doubles with each attempt.
const CONNECT_RETRY: Duration = Duration::from_secs(1);
/// The maximum retransmission timeout.
const RETRANSMIT_MAX: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(super) struct Network {
    pub(super) streams: Streams,
    pub(super) schedule: Queue<Event>,
    pub(super) rng: Rng,
    connections: SortedMap<u64, Connection>,
    used: u64,
    /// For each partition, the pairs of servers in which the first cannot reach the second.
    partitions: SortedMap<u64, SortedSet<(u16, u16)>>,
    /// The machines that have disappeared.
    vanished: SortedSet<u16>,
}

impl Network {
    pub(super) fn new(streams: Streams, rng: Rng) -> Self {
        Self {
            streams,
            schedule: Queue::default(),
            rng,
            connections: SortedMap::new(),
            used: 0,
            partitions: SortedMap::new(),
            vanished: SortedSet::new(),
        }
    }

    pub(super) fn end(&self, name: EndId) -> Option<&End> {
        self.connections.get(&name.connection).map(|connection| &connection.ends[name.side])
    }

    pub(super) fn end_mut(&mut self, name: EndId) -> Option<&mut End> {
        self.connections.get_mut(&name.connection).map(|connection| &mut connection.ends[name.side])
    }

    /// The addresses of a connection that was dialled by address.
    pub(super) fn route(&self, connection: u64) -> Option<Route> {
        self.connections.get(&connection)?.route
    }

    /// Starts dialling the link port of server `target`.
    pub(super) fn dial(&mut self, from: Holder, conn: ConnId, target: u16, now: Time) -> EndId {
        self.begin_dial((from, conn, Purpose::Server(PortKind::Links)), target, now)
    }

    /// Starts dialling the address `to` on the machine `target`, from the source address `ip`.
    pub(super) fn dial_address(
        &mut self,
        from: (Holder, ConnId),
        ip: IpAddr,
        (target, to): (u16, SocketAddr),
        now: Time,
    ) -> EndId {
        let name = self.begin_dial((from.0, from.1, Purpose::Agent(None)), target, now);
        let port = FIRST_EPHEMERAL_PORT + u16::try_from(name.connection % EPHEMERAL_PORTS).expect("a port");
        if let Some(connection) = self.connections.get_mut(&name.connection) {
            connection.route = Some(Route { from: SocketAddr::new(ip, port), to });
        }
        name
    }

    fn begin_dial(
        &mut self,
        (from, conn, purpose): (Holder, ConnId, Purpose),
        target: u16,
        now: Time,
    ) -> EndId {
        let to = Holder::Server { server: target, incarnation: 0 };
        let name =
            self.add([End::new(from, purpose, Phase::Dialling), End::new(to, purpose, Phase::Unreached)]);
        self.end_mut(name).expect("just added").conn = conn;
        let delay = self.delay_to(name.other());
        self.schedule.push(now + delay, Event::ConnectAttempt { connection: name.connection });
        name
    }

    /// Connects a client to a server. The server's machine accepts immediately.
    pub(super) fn visit(&mut self, to: Holder, port_kind: PortKind) -> Visitor {
        let purpose = Purpose::Server(port_kind);
        let name = self
            .add([End::new(Holder::Visitor, purpose, Phase::Open), End::new(to, purpose, Phase::Backlog)]);
        self.end_mut(name.other()).expect("just added").incoming.established = true;
        Visitor(name.connection)
    }

    /// Handles a connection attempt at the time when it would reach the machine `target`. If a fault blocks
    /// the attempt, schedules a retry.
    pub(super) fn connect_attempt(&mut self, connection: u64, target: u16, listener: Listener, now: Time) {
        let (name, Some(attempt)) = (EndId { connection, side: 0 }, self.connections.get_mut(&connection))
        else {
            return;
        };
        if attempt.ends[0].phase != Phase::Dialling {
            return;
        }
        attempt.attempts += 1;
        if attempt.ends[1].holder.server() != Some(target) {
            attempt.ends[1].holder = Holder::Server { server: target, incarnation: 0 };
        }
        let wait = CONNECT_RETRY * (1 << (attempt.attempts - 1).min(6));
        let unreachable = self.cut_off(name) || self.cut_off(name.other()) || self.vanished.contains(&target);
        let delay = self.delay_to(name);
        match listener {
            _ if unreachable => self.schedule.push(now + wait, Event::ConnectAttempt { connection }),
            Listener::None => self.schedule.push(now + delay, Event::Refused { connection }),
            Listener::Full => self.schedule.push(now + wait, Event::ConnectAttempt { connection }),
            Listener::Ready { incarnation, purpose } => {
                let end = self.end_mut(name.other()).expect("the connection exists");
                end.holder = Holder::Server { server: target, incarnation };
                (end.phase, end.purpose) = (Phase::Backlog, purpose);
                self.schedule.push(now + delay, Event::Answered { connection });
            }
        }
    }

    /// Delivers the listener's SYN-ACK to the dialler's machine, which can then start sending data. Returns
    /// the dialler, or `None` if the response is blocked or the dialler has given up.
    pub(super) fn answer(&mut self, connection: u64, now: Time) -> Option<(Holder, ConnId)> {
        let dialler = self.answer_arrives(connection, now)?;
        let name = EndId { connection, side: 0 };
        self.end_mut(name)?.phase = Phase::Open;
        self.send(name.other(), Segment::HandshakeDone, now);
        Some(dialler)
    }

    /// Delivers a refusal to the dialler's machine and ends the attempt. The return value is the same as for
    /// [`Network::answer`].
    pub(super) fn refuse(&mut self, connection: u64, now: Time) -> Option<(Holder, ConnId)> {
        let dialler = self.answer_arrives(connection, now)?;
        self.connections.remove(&connection);
        Some(dialler)
    }

    fn answer_arrives(&mut self, connection: u64, now: Time) -> Option<(Holder, ConnId)> {
        let name = EndId { connection, side: 0 };
        let end = self.end(name).filter(|end| end.phase == Phase::Dialling)?;
        let dialler = (end.holder, end.conn);
        if self.cut_off(name) {
            self.schedule.push(now + CONNECT_RETRY, Event::ConnectAttempt { connection });
            return None;
        }
        Some(dialler)
    }

    /// Schedules a read on the connection end `name` for time `at`, unless one is already scheduled.
    pub(super) fn schedule_read(&mut self, name: EndId, at: Time) {
        if let Some(end) = self.end_mut(name)
            && !std::mem::replace(&mut end.read_scheduled, true)
        {
            self.schedule.push(at, Event::Read(name));
        }
    }

    /// Puts `segment` in flight to `to`.
    pub(super) fn send(&mut self, to: EndId, segment: Segment, now: Time) {
        let Some(connection) = self.connections.get_mut(&to.connection) else { return };
        if !connection.broken {
            let at = now + connection.delays[to.side];
            self.push(to, segment, at);
        }
    }

    /// Delivers the data that is due at the connection end `to`. Returns whether the process that owns this
    /// end needs to be woken.
    pub(super) fn arrive(&mut self, to: EndId, now: Time) -> bool {
        let cut_off = self.cut_off(to);
        let Some(connection) = self.connections.get_mut(&to.connection) else { return false };
        let End { incoming: pipe, phase, .. } = &mut connection.ends[to.side];
        pipe.scheduled = false;
        match pipe.next_arrival() {
            None => return false,
            Some(_) if cut_off => {
                pipe.held_since.get_or_insert(now);
                return false;
            }
            Some(at) if at > now => {
                self.wake(to);
                return false;
            }
            Some(_) => {}
        }
        if matches!(phase, Phase::Closed | Phase::Vanished) {
            if pipe.lose_all() {
                self.send(to.other(), Segment::Reset, now);
            }
            return false;
        }
        pipe.deliver_due(now);
        self.wake(to);
        true
    }

    /// Reads the data that has arrived at `end`. Unless `all` is true, this may be a short read.
    pub(super) fn read(&mut self, end: EndId, all: bool, now: Time) -> ReadResult {
        let longest = match self.streams.short_reads {
            probability if !all && self.rng.chance(probability) => 1 + self.rng.index(8),
            _ => READ_BYTES_MAX,
        };
        let acknowledged = !self.cut_off(end.other());
        let Some(connection) = self.connections.get_mut(&end.connection) else { return ReadResult::Nothing };
        let pipe = &mut connection.ends[end.side].incoming;
        let reading = pipe.read(if all { usize::MAX } else { longest });
        if let ReadResult::Bytes(bytes) = &reading {
            if !acknowledged {
                pipe.unacknowledged += bytes.len();
            } else if std::mem::take(&mut pipe.writer_waits) {
                self.schedule.push(now + connection.delays[1 - end.side], Event::Flush(end.other()));
            }
        }
        reading
    }

    /// The number of bytes that the holder of `end` can write now. If that is 0, the holder is notified when
    /// it can write again.
    pub(super) fn room(&mut self, end: EndId, now: Time) -> usize {
        let capacity = self.streams.pipe_bytes;
        let spuriously_full = self.rng.chance(self.streams.short_writes);
        let Some(end_there) = self.end_mut(end.other()) else { return 0 };
        let room = end_there.incoming.room(capacity);
        if room == 0 {
            end_there.incoming.writer_waits = true;
        } else if spuriously_full && room < capacity {
            let wait = self.streams.delay.draw(&mut self.rng);
            self.schedule.push(now + wait, Event::Flush(end));
            return 0;
        }
        room
    }

    /// Half-closes `end`. Its holder can still read.
    pub(super) fn finish(&mut self, end: EndId, now: Time) {
        if let Some(state) = self.end_mut(end).filter(|state| state.phase == Phase::Open && !state.finished) {
            state.finished = true;
            self.send(end.other(), Segment::End, now);
        }
    }

    /// Closes `end`, because its holder asked for it or has exited.
    pub(super) fn close(&mut self, end: EndId, now: Time) {
        let Some(closing) = self.end_mut(end) else { return };
        let (was, unread) = (closing.phase, closing.incoming.arrived_bytes() > 0);
        let finished = closing.finished;
        closing.phase = Phase::Closed;
        let abrupt = unread || was != Phase::Open || closing.incoming.ending() == Some(Ending::Reset);
        if abrupt || !finished {
            self.send(end.other(), if abrupt { Segment::Reset } else { Segment::End }, now);
        }
        self.forget_if_over(end.connection);
    }

    /// Makes the machine of `server` disappear. `ends` are its connection ends. Its peers are not notified,
    /// and data in flight is lost.
    pub(super) fn vanish(&mut self, server: u16, ends: &[EndId], now: Time) {
        self.vanished.insert(server);
        for name in ends {
            let Some(connection) = self.connections.get_mut(&name.connection) else { continue };
            let gone = &mut connection.ends[name.side];
            gone.phase = Phase::Vanished;
            // Let peers that are blocked on a full window write again. This models TCP's window probes.
            gone.incoming.lose_arrived();
            if std::mem::take(&mut gone.incoming.writer_waits) {
                self.schedule.push(now, Event::Flush(name.other()));
            }
            let other = &mut connection.ends[1 - name.side];
            // Drop the data in flight, unless the connection is broken. A broken connection's resets come
            // from the network, not from this machine, so they still arrive.
            if !connection.broken {
                other.incoming.lose_after(Time::ZERO);
            }
            if other.phase == Phase::Backlog && !other.incoming.established {
                other.phase = Phase::Closed;
            }
            self.forget_if_over(name.connection);
        }
    }

    /// Restarts the machine of `server`. Peers that still send on old connections will receive a reset.
    pub(super) fn machine_starts(&mut self, server: u16, now: Time) {
        if self.vanished.remove(&server) {
            self.release(now);
        }
    }

    /// Starts a one-way partition from the servers `from` to the servers `to`.
    pub(super) fn partition(&mut self, id: u64, from: &[u16], to: &[u16]) {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
        self.partitions.insert(id, pairs.collect());
    }

    /// Heals a partition. The blocked data is retransmitted after a delay. Returns the lowest-numbered server
    /// on the partition's sending side.
    pub(super) fn heal(&mut self, id: u64, now: Time) -> Option<u16> {
        let pairs = self.partitions.remove(&id)?;
        self.release(now);
        pairs.first().map(|(from, _)| *from)
    }

    /// Breaks all connections between two servers. Each side receives a reset after its own random delay, and
    /// later data is lost.
    pub(super) fn break_between(&mut self, one: u16, other: u16, now: Time) {
        for connection in self.between(one, other) {
            self.connections.get_mut(&connection).expect("the connection exists").broken = true;
            for side in 0..2 {
                let at = now + self.streams.delay.draw(&mut self.rng);
                let to = EndId { connection, side };
                if let Some(end) = self.end_mut(to) {
                    end.incoming.lose_after(at);
                }
                self.push(to, Segment::Reset, at);
            }
        }
    }

    /// Stalls the connections between two servers until `until`.
    pub(super) fn stall_between(&mut self, one: u16, other: u16, until: Time) {
        for connection in self.between(one, other) {
            for end in &mut self.connections.get_mut(&connection).expect("the connection exists").ends {
                end.incoming.not_before = end.incoming.not_before.max(until);
            }
        }
    }

    /// The number of connections that the machine of `holder` has accepted but its process has not.
    pub(super) fn backlog(&self, holder: Holder) -> usize {
        let waits = |end: &&End| end.holder == holder && end.phase == Phase::Backlog;
        self.connections.values().map(|connection| &connection.ends[1]).filter(waits).count()
    }

    /// All connection ends of `holder`, including those that its process has not yet accepted.
    pub(super) fn held_by(&self, holder: Holder) -> Vec<EndId> {
        let names = self.connections.iter().flat_map(|(connection, held)| {
            let sides = (0..2).filter(|side| held.ends[*side].holder == holder);
            sides.map(|side| EndId { connection: *connection, side })
        });
        names.collect()
    }
}

/// The maximum size of one read.
const READ_BYTES_MAX: usize = 64 * 1024;
/// The ephemeral port range (RFC 6335).
pub(super) const FIRST_EPHEMERAL_PORT: u16 = 49_152;
const EPHEMERAL_PORTS: u64 = 16_384;

impl Network {
    fn add(&mut self, ends: [End; 2]) -> EndId {
        self.used += 1;
        let delays = [(); 2].map(|()| self.streams.delay.draw(&mut self.rng));
        let connection = Connection { ends, delays, attempts: 0, broken: false, route: None };
        self.connections.insert(self.used, connection);
        EndId { connection: self.used, side: 0 }
    }

    fn delay_to(&self, end: EndId) -> Duration {
        self.connections.get(&end.connection).map_or(Duration::ZERO, |it| it.delays[end.side])
    }

    fn push(&mut self, to: EndId, segment: Segment, at: Time) {
        if let Some(end) = self.end_mut(to) {
            end.incoming.push(at, segment);
            self.wake(to);
        }
    }

    /// Schedules the next arrival at `to`, unless one is already scheduled.
    fn wake(&mut self, to: EndId) {
        let Some(connection) = self.connections.get_mut(&to.connection) else { return };
        let pipe = &mut connection.ends[to.side].incoming;
        if let Some(at) = pipe.next_arrival()
            && !std::mem::replace(&mut pipe.scheduled, true)
        {
            self.schedule.push(at, Event::Arrive(to));
        }
    }

    /// Whether data from the other end to `end` is blocked.
    fn cut_off(&self, end: EndId) -> bool {
        let Some(connection) = self.connections.get(&end.connection) else { return false };
        let (to, from) = (&connection.ends[end.side], &connection.ends[1 - end.side]);
        let (Some(to_machine), Some(from_machine)) = (to.holder.machine(), from.holder.machine()) else {
            return false;
        };
        (to.phase == Phase::Vanished && self.vanished.contains(&to_machine))
            || self.is_partitioned(from_machine, to_machine)
    }

    /// Whether a partition blocks data from one machine to another.
    pub(super) fn is_partitioned(&self, from: u16, to: u16) -> bool {
        self.partitions.values().any(|pairs| pairs.contains(&(from, to)))
    }

    /// Retransmits data that is no longer blocked. TCP backs off exponentially, so the wait for the next
    /// retransmission is random and may be as long as the outage was.
    fn release(&mut self, now: Time) {
        let names: Vec<EndId> = self
            .connections
            .keys()
            .flat_map(|connection| [0, 1].map(|side| EndId { connection: *connection, side }))
            .filter(|name| !self.cut_off(*name))
            .collect();
        for name in names {
            let Some(end) = self.end_mut(name) else { continue };
            if let Some(since) = end.incoming.held_since.take() {
                let outage = now.since(since).min(RETRANSMIT_MAX);
                let wait = self.rng.duration(Duration::ZERO, outage);
                let pipe = &mut self.end_mut(name).expect("the connection exists").incoming;
                pipe.not_before = pipe.not_before.max(now + wait);
                self.wake(name);
            }
            // Traffic in this direction carries the acknowledgements for the other direction.
            let Some(there) = self.end_mut(name.other()) else { continue };
            let freed = std::mem::take(&mut there.incoming.unacknowledged) > 0;
            if freed && std::mem::take(&mut there.incoming.writer_waits) {
                self.schedule.push(now, Event::Flush(name));
            }
        }
    }

    fn between(&self, one: u16, other: u16) -> Vec<u64> {
        let joins = |connection: &Connection| {
            let machines = connection.ends.each_ref().map(|end| end.holder.machine());
            let reached = connection.ends[1].phase != Phase::Unreached;
            reached && (machines == [Some(one), Some(other)] || machines == [Some(other), Some(one)])
        };
        let found = self.connections.iter().filter(|(_, connection)| !connection.broken && joins(connection));
        found.map(|(number, _)| *number).collect()
    }

    fn forget_if_over(&mut self, connection: u64) {
        let over = |end: &End| matches!(end.phase, Phase::Closed | Phase::Vanished | Phase::Unreached);
        if self.connections.get(&connection).is_some_and(|it| it.ends.iter().all(over)) {
            self.connections.remove(&connection);
        }
    }
}
