//! UDP sockets, after `udp(7)`. There is no broadcast and no multicast.

use std::net::SocketAddr;

use ovid_stepper::net::{
    Dispatch, ERROR, Envelope, Errno, FAILED, HANGUP, HOP_LIMIT, Loan, Protocol, READ_HANGUP, READABLE,
    Received, SocketId, State, WRITABLE,
};

use super::packets::{Datagram, Route};
use super::retraction::Sent;
use super::{NAME_SERVER, Network, Outgoing, Timer};
use crate::links::Fate;

impl Network {
    pub(super) fn connect_datagrams(
        &mut self,
        id: SocketId,
        address: Option<SocketAddr>,
    ) -> Result<(), Errno> {
        let route = address.map(|address| self.route(id, address)).transpose()?;
        self.routes_version += 1;
        let socket = self.socket(id);
        if let Some(route) = route {
            (socket.state, socket.local, socket.peer) =
                (State::Established, route.source, Some(route.destination));
            socket.peer_host = route.host;
            return Ok(());
        }
        (socket.state, socket.peer) = (State::Closed, None);
        socket.forget_automatic_address();
        if !socket.is_port_chosen {
            self.release_port(id);
            self.socket(id).local.set_port(0);
        }
        Ok(())
    }

    pub(super) fn shut_down_datagrams(
        &mut self,
        id: SocketId,
        reads: bool,
        writes: bool,
    ) -> Result<(), Errno> {
        let socket = self.socket(id);
        socket.is_read_shut |= reads;
        socket.is_write_shut |= writes;
        let result = socket.peer.map(drop).ok_or(Errno::NOTCONN);
        self.wake(id, READABLE | WRITABLE | HANGUP);
        result
    }

    /// The first part of a datagram decides how it is sent. An error discards all parts.
    pub(super) fn send_datagram(
        &mut self,
        id: SocketId,
        bytes: &[u8],
        dispatch: Dispatch,
    ) -> Result<usize, Errno> {
        let mut datagram = match self.socket(id).corked.take() {
            Some(begun) => begun,
            None => self.begin_datagram(id, dispatch)?,
        };
        let Route { host, destination, .. } = datagram.route;
        let length_max = match (datagram.dispatch.may_fragment, destination.is_ipv4()) {
            (true, true) => V4_DATAGRAM_BYTES_MAX,
            (true, false) => 65_527,
            (false, true) => self.path_mtu((datagram.host, host), destination) - V4_HEADER_BYTES,
            (false, false) => self.path_mtu((datagram.host, host), destination) - V6_HEADER_BYTES,
        };
        if datagram.bytes.len() + bytes.len() > length_max {
            return Err(Errno::MSGSIZE);
        }
        let socket = self.socket(id);
        socket.error.take().or(socket.is_write_shut.then_some(Errno::PIPE)).map_or(Ok(()), Err)?;
        datagram.bytes.extend(bytes);
        datagram.dispatch.sent_ns = dispatch.sent_ns;
        socket.corked = Some(datagram);
        if !dispatch.has_more {
            self.uncork(id);
        }
        Ok(bytes.len())
    }

    /// Sends the datagram that a socket has begun, if any.
    pub(super) fn uncork(&mut self, id: SocketId) {
        let Some(datagram) = self.socket(id).corked.take() else { return };
        if self.is_vacant(datagram.host, datagram.route.destination.ip()) {
            return;
        }
        if datagram.host == datagram.route.host {
            self.deliver_datagram(datagram);
        } else if self.datagram_bytes < IN_FLIGHT_BYTES_MAX {
            self.datagram_bytes += cost(&datagram.bytes);
            self.outbox.push(Outgoing::Datagram(datagram));
        }
    }

    pub(super) fn receive_datagram(&mut self, id: SocketId, peeks: bool) -> Result<Received, Errno> {
        let socket = self.socket(id);
        socket.error.take().map_or(Ok(()), Err)?;
        let first = if peeks { socket.datagrams.front().cloned() } else { socket.datagrams.pop_front() };
        let first = first.ok_or(Errno::AGAIN)?;
        socket.datagram_bytes -= if peeks { 0 } else { cost(&first.0) };
        Ok(first)
    }

    pub(super) fn receive_refused(&mut self, id: SocketId) -> Result<Received, Errno> {
        let socket = self.socket(id);
        let first = socket.refused.pop_front().ok_or(Errno::AGAIN)?;
        socket.datagram_bytes -= cost(&first.0);
        socket.error = socket.refused.front().map(|_| Errno::CONNREFUSED);
        Ok(first)
    }

    pub(super) fn purge_refused(&mut self, id: SocketId) {
        let socket = self.socket(id);
        socket.datagram_bytes -= socket.refused.drain(..).map(|it| cost(&it.0)).sum::<usize>();
    }

    pub(super) fn datagram_events(&self, id: SocketId) -> i16 {
        let it = &self.sockets[&id];
        let events = [
            (it.is_read_shut && it.is_write_shut, HANGUP),
            (it.is_read_shut, READABLE | READ_HANGUP),
            (!it.datagrams.is_empty(), READABLE),
            (it.error.is_some(), ERROR | FAILED),
            (!it.refused.is_empty(), ERROR),
        ];
        events.into_iter().fold(WRITABLE, |all, (holds, event)| if holds { all | event } else { all })
    }

    pub(super) fn datagram_loan(&self, id: SocketId) -> Option<Loan> {
        let it = &self.sockets[&id];
        let is_plain = !(it.is_read_shut || it.is_write_shut)
            && it.error.is_none()
            && it.refused.is_empty()
            && it.corked.is_none();
        let datagrams = it.datagrams.len();
        let unread_bytes = it.datagram_bytes - datagrams * cost(&[]);
        is_plain.then_some(Loan { unread_bytes, datagrams, room_bytes: V4_DATAGRAM_BYTES_MAX })
    }

    /// A datagram to a closed port of its own host goes unnoticed too, unless its sender is connected.
    pub(super) fn sends_unnoticed(&mut self, id: SocketId, to: Option<SocketAddr>) -> bool {
        if !self.holds_port(id) {
            return false;
        }
        let Ok(datagram) = self.begin_datagram(id, Dispatch { to, ..Dispatch::default() }) else {
            return false;
        };
        let Route { host, source, destination } = datagram.route;
        let receiver = |from, to| self.receiver(host, Protocol::Udp, from, to);
        host != datagram.host
            || destination != NAME_SERVER.into()
                && receiver(source, destination).is_none()
                && receiver(destination, source).is_none_or(|it| self.sockets[&it].peer.is_none())
    }

    /// Adds a datagram to a socket's queue. Returns whether there was room.
    pub(super) fn queue_datagram(&mut self, id: SocketId, received: Received) -> bool {
        let socket = self.socket(id);
        let has_room = socket.datagram_bytes < socket.options.receive_bytes_max;
        if has_room {
            socket.datagram_bytes += cost(&received.0);
            socket.datagrams.push_back(received);
            self.wake(id, READABLE);
        } else {
            socket.overflows = socket.overflows.wrapping_add(1);
        }
        has_room
    }

    pub(super) fn launch_datagram(&mut self, mut datagram: Box<Datagram>) {
        let (ends @ (from, to), now) = ((datagram.host, datagram.route.host), self.now);
        self.last_recorded += 1;
        datagram.recorded = self.last_recorded;
        let fields = format_args!(r#""id":{},"from":{from},"to":{to}"#, datagram.recorded);
        self.note("datagram", fields, Some(&datagram.bytes));
        if self.is_cut(ends) {
            self.datagram_bytes -= cost(&datagram.bytes);
            return;
        }
        self.count(ends, &datagram.bytes);
        let arrival = self.link(ends).carry(now);
        self.schedule(arrival, Timer::Datagram(datagram));
        self.last_sent.push((ends, Sent::Datagram((arrival, self.sequence))));
    }

    pub(super) fn apply_faults(&mut self, datagram: Box<Datagram>) {
        let (ends, seed) = ((datagram.host, datagram.route.host), self.seed);
        let delay = self.link(ends).faults.delay;
        match self.link(ends).fate(seed, ends) {
            Fate::Passes => {}
            Fate::Dropped => {
                self.datagram_hits.dropped += 1;
                self.datagram_bytes -= cost(&datagram.bytes);
                return;
            }
            Fate::Duplicated(lag) => {
                self.datagram_hits.duplicated += 1;
                self.datagram_bytes += cost(&datagram.bytes);
                self.schedule(self.now + delay + lag, Timer::LateDatagram(datagram.clone()));
            }
        }
        if delay.is_zero() {
            self.land_datagram(datagram);
        } else {
            self.schedule(self.now + delay, Timer::LateDatagram(datagram));
        }
    }

    pub(super) fn land_datagram(&mut self, datagram: Box<Datagram>) {
        let ends = (datagram.host, datagram.route.host);
        if self.is_cut(ends) {
            self.discard_datagram(&datagram);
        } else if let Some(parked) = self.parked.get_mut(&ends) {
            parked.push(*datagram);
        } else {
            self.hand_over_datagram(datagram);
        }
    }

    pub(super) fn discard_datagram(&mut self, datagram: &Datagram) {
        self.datagram_bytes -= cost(&datagram.bytes);
    }

    pub(super) fn hand_over_datagram(&mut self, datagram: Box<Datagram>) {
        let ends = (datagram.host, datagram.route.host);
        self.datagram_bytes -= cost(&datagram.bytes);
        let (recorded, length) = (datagram.recorded, datagram.bytes.len());
        if self.deliver_datagram(datagram) {
            self.host(ends.1).senders.insert((ends.0, None));
            self.link(ends).delivered_bytes += length as u64;
            self.note("arrive", format_args!(r#""id":{recorded}"#), None);
        }
    }

    /// Tells the sender that nothing has received its datagram, if it is connected or has an error queue.
    pub(super) fn report_unreachable(&mut self, mut datagram: Datagram) {
        let Route { source, destination, .. } = datagram.route;
        let Some(id) = self.receiver(datagram.host, Protocol::Udp, destination, source) else { return };
        let envelope = Envelope {
            source: destination,
            destination: source,
            hop_limit: HOP_LIMIT,
            ..self.envelope(&datagram, 0)
        };
        let (socket, is_queued) = (self.socket(id), datagram.dispatch.queues_errors);
        if is_queued && socket.datagram_bytes < socket.options.receive_bytes_max {
            // An ICMP message fits in the smallest packet that every host must accept.
            datagram.bytes.truncate(if source.is_ipv4() {
                576 - 2 * V4_HEADER_BYTES
            } else {
                1280 - 2 * V6_HEADER_BYTES
            });
            socket.datagram_bytes += cost(&datagram.bytes);
            socket.refused.push_back((datagram.bytes, Some(envelope)));
        }
        if is_queued || socket.peer.is_some() {
            socket.error = Some(Errno::CONNREFUSED);
            self.wake(id, ERROR | FAILED);
        }
    }

    fn begin_datagram(&mut self, id: SocketId, dispatch: Dispatch) -> Result<Box<Datagram>, Errno> {
        self.choose_port(id, dispatch.to.map(|to| to.port()))?;
        let destination = dispatch.to.or(self.socket(id).peer).ok_or(Errno::DESTADDRREQ)?;
        if destination.port() == 0 {
            return Err(Errno::INVAL);
        }
        let (host, mut route) = (self.socket(id).host, self.route(id, destination)?);
        if let Some(source) = dispatch.source {
            if !self.is_local(host, source) {
                return Err(if source.is_ipv4() { Errno::NETUNREACH } else { Errno::INVAL });
            }
            let leaves_loopback = host != route.host
                && self.host(host).address.is_some()
                && !self.host(host).has_address(source);
            if leaves_loopback || source.is_ipv4() != destination.is_ipv4() {
                return Err(Errno::INVAL);
            }
            route.source.set_ip(source);
        }
        Ok(Box::new(Datagram { host, route, dispatch, bytes: Vec::new(), recorded: 0 }))
    }

    /// Returns whether a socket has taken it.
    fn deliver_datagram(&mut self, datagram: Box<Datagram>) -> bool {
        let Route { host, source, destination } = datagram.route;
        if destination == NAME_SERVER.into()
            && let Some(zone) = self.zone_of(host)
        {
            self.note_query(host, &datagram.bytes);
            let turn = crate::hash(&(self.seed, self.now.as_nanos(), source.port()));
            if let Some(bytes) = zone.respond(&datagram.bytes, turn) {
                let route = Route { host, source: destination, destination: source };
                self.deliver_datagram(Box::new(Datagram { route, bytes, ..*datagram }));
            }
            return true;
        }
        if let Some(id) = self.receiver(host, Protocol::Udp, source, destination) {
            self.tap((datagram.host, host), &datagram.bytes);
            let envelope = self.envelope(&datagram, self.sockets[&id].overflows);
            return self.queue_datagram(id, (datagram.bytes, Some(envelope)));
        }
        let (back, now) = ((host, datagram.host), self.now);
        if host == datagram.host {
            self.report_unreachable(*datagram);
        } else if !self.is_cut(back) {
            let at = self.link(back).answer(now);
            self.schedule(at, Timer::Unreachable(datagram));
        }
        false
    }

    fn envelope(&self, datagram: &Datagram, overflows: u32) -> Envelope {
        let Route { host, source, destination } = datagram.route;
        let Dispatch { hop_limit, traffic_class, sent_ns, .. } = datagram.dispatch;
        let arrived_ns = self.now.as_nanos().max(if host == datagram.host { sent_ns } else { 0 });
        Envelope { source, destination, hop_limit, traffic_class, arrived_ns, overflows }
    }
}

/// Linux also charges a buffer for the datagram's headers and bookkeeping.
fn cost(bytes: &[u8]) -> usize {
    bytes.len() + 768
}

/// Beyond this, datagrams are dropped, as by a router with a full queue.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
const V4_DATAGRAM_BYTES_MAX: usize = 65_507;
/// The header of IP, and that of UDP or ICMP.
const V4_HEADER_BYTES: usize = 28;
const V6_HEADER_BYTES: usize = 48;
