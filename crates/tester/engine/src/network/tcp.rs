//! The states of a TCP connection, after RFC 9293, `tcp(7)` and the observed behaviour of Linux.
//!
//! **Differences from Linux.** There is no congestion control, and an automatically chosen port does not stay
//! in `TIME_WAIT`.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_stepper::net::State::{
    CloseWait, Closed, Closing, Established, FinWait1, FinWait2, LastAck, Listen, SynReceived, SynSent,
    TimeWait,
};
use ovid_stepper::net::{
    DRAINED, ERROR, Errno, HANGUP, Loan, MARKED, Protocol, READ_HANGUP, READABLE, SocketId, URGENT, WRITABLE,
};

use super::socket::{Owner, Phase, Pipe, Segment, Socket, Urgency};
use super::timeouts::RTO_MAX;
use super::{Network, Outgoing, Timer};
use crate::links::Cut;

impl Network {
    pub(super) fn listen(&mut self, id: SocketId, backlog: u32) -> Result<(), Errno> {
        let socket = self.socket(id);
        let has_dialled = socket.attempt > 0;
        if has_dialled || socket.phase != Phase::Unconnected || !matches!(socket.state, Closed | Listen) {
            return Err(Errno::INVAL);
        }
        socket.backlog = (backlog as usize).min(BACKLOG_MAX);
        if socket.state == Closed {
            self.choose_port(id, None)?;
            self.take_port(id)?;
            let socket = self.socket(id);
            (socket.state, socket.peer) = (Listen, None);
            let port = socket.local.port();
            self.listening.insert((port, id));
            self.routes_version += 1;
        }
        Ok(())
    }

    pub(super) fn accept(&mut self, id: SocketId) -> Result<SocketId, Errno> {
        let listener = self.socket(id);
        let error = if listener.state == Listen { Errno::AGAIN } else { Errno::INVAL };
        let (accepted, owner) = (listener.acceptable.pop_front().ok_or(error)?, listener.owner);
        self.socket(accepted).owner = owner;
        Ok(accepted)
    }

    pub(super) fn connect_stream(&mut self, id: SocketId, address: Option<SocketAddr>) -> Result<(), Errno> {
        let socket = self.socket(id);
        match (address, socket.phase, socket.state) {
            (None, ..) => self.disconnect(id),
            (_, Phase::Disconnecting, _) => return Err(Errno::INVAL),
            (_, Phase::Connecting, SynSent) => return Err(Errno::ALREADY),
            (_, Phase::Connecting, Closed | TimeWait) => {
                let error = socket.error.take().unwrap_or(Errno::CONNABORTED);
                self.disconnect(id);
                return Err(error);
            }
            (_, Phase::Connecting, _) => socket.phase = Phase::Connected,
            (Some(address), Phase::Unconnected, Closed) => {
                let host = socket.host;
                if let Some(dialler) = self.hosts.get_mut(&host) {
                    dialler.last_dialled = Some(address);
                }
                let route = self.route(id, address)?;
                let forwarded = self.forward(self.sockets[&id].host, route.source, route.destination);
                let socket = self.socket(id);
                (socket.local, socket.peer, socket.peer_host) =
                    (route.source, Some(route.destination), forwarded.map_or(route.host, |it| it.host));
                (socket.state, socket.phase, socket.error) = (SynSent, Phase::Connecting, None);
                socket.attempt += 1;
                let attempt = socket.attempt;
                self.socket(id).dialled_at = self.now;
                self.retransmit(id, attempt, 0);
                return Err(Errno::INPROGRESS);
            }
            _ => return Err(Errno::ISCONN),
        }
        Ok(())
    }

    pub(super) fn shut_down_stream(&mut self, id: SocketId, reads: bool, writes: bool) -> Result<(), Errno> {
        let socket = self.socket(id);
        let was_closed = socket.is_closed();
        if socket.phase == Phase::Connecting {
            socket.phase = if was_closed { Phase::Disconnecting } else { Phase::Connected };
        }
        match socket.state {
            Listen if !reads => {}
            Listen | SynSent => self.disconnect(id),
            _ => {
                socket.is_read_shut |= reads;
                socket.is_write_shut |= writes;
                if writes {
                    self.send_fin(id);
                }
            }
        }
        self.wake(id, ANY);
        if was_closed { Err(Errno::NOTCONN) } else { Ok(()) }
    }

    pub(super) fn close_stream(&mut self, id: SocketId) {
        let socket = self.socket(id);
        (socket.owner, socket.is_read_shut, socket.is_write_shut) = (Owner::Nobody, true, true);
        let has_unread = !std::mem::take(&mut socket.received).is_empty();
        socket.mark = None;
        match socket.state {
            Listen => self.stop_listening(id),
            SynSent => self.set_closed(id),
            Closed => self.release_port(id),
            TimeWait => {}
            _ if has_unread || socket.options.linger_seconds == Some(0) => self.abort(id),
            FinWait2 => self.expire_later(id),
            _ => self.send_fin(id),
        }
        if let Some(other) = self.sockets.get(&id).and_then(|it| it.other) {
            self.offer_room(other);
        }
        self.collect(id);
    }

    /// Ends a connection or a listener without sending anything.
    pub(super) fn forget_stream(&mut self, id: SocketId) {
        self.drop_unsent(id);
        let socket = self.socket(id);
        socket.acceptable.clear();
        if socket.owner == Owner::Listener {
            socket.owner = Owner::Nobody;
        }
        let excess_bytes = socket.excess_bytes();
        socket.truncate_received(0);
        if let Some(other) = socket.other {
            self.socket(other).pipe.unconfirmed_bytes += excess_bytes;
        }
        self.set_closed(id);
        self.release_port(id);
    }

    pub(super) fn send_to_stream(
        &mut self,
        id: SocketId,
        bytes: &[u8],
        urgency: Urgency,
    ) -> Result<usize, Errno> {
        let (room, socket) = (self.room(id), self.socket(id));
        match (socket.error.take(), socket.state) {
            (Some(error), _) => return Err(error),
            (_, SynSent) => return Err(Errno::AGAIN),
            (_, Established | CloseWait) if !socket.is_write_shut => {}
            _ => return Err(Errno::PIPE),
        }
        let count = bytes.len().min(room);
        if count > 0 {
            self.transmit(id, Segment::Data(bytes[..count].to_vec(), urgency));
        }
        self.socket(id).is_congested |= !self.is_writable(id);
        if count == 0 && !bytes.is_empty() { Err(Errno::AGAIN) } else { Ok(count) }
    }

    pub(super) fn receive_from_stream(
        &mut self,
        id: SocketId,
        capacity: usize,
        peeks: bool,
    ) -> Result<Vec<u8>, Errno> {
        let socket = self.socket(id);
        if socket.state == Listen {
            return Err(Errno::NOTCONN);
        }
        let readable = socket.readable();
        let taken = readable.start..readable.end.min(readable.start.saturating_add(capacity));
        let (front, back) = socket.received.as_slices();
        let in_front = taken.start.min(front.len())..taken.end.min(front.len());
        let in_back = taken.start.saturating_sub(front.len())..taken.end.saturating_sub(front.len());
        let bytes = [&front[in_front], &back[in_back]].concat();
        // Even a read that finds nothing else passes the urgent byte.
        if !peeks && capacity > 0 && taken.end > 0 {
            self.consume_received(id, taken.end);
        }
        let socket = self.socket(id);
        if readable.is_empty() && !socket.has_received_fin && (capacity > 0 || socket.received.is_empty()) {
            socket.error.take().map_or(Ok(()), Err)?;
            if !socket.is_read_shut {
                return Err(if socket.is_closed() { Errno::NOTCONN } else { Errno::AGAIN });
            }
        }
        Ok(bytes)
    }

    fn consume_received(&mut self, id: SocketId, count: usize) {
        let socket = self.socket(id);
        let was_full = socket.is_full();
        socket.consume(count);
        if socket.received.is_empty() {
            socket.received.shrink_to(IDLE_BUFFER_BYTES);
        }
        if let Some(other) = socket.other {
            if was_full {
                self.update_window(id);
            }
            self.offer_room(other);
        }
    }

    pub(super) fn stream_events(&self, id: SocketId) -> i16 {
        let it = &self.sockets[&id];
        if it.state == Listen {
            return if it.acceptable.is_empty() { 0 } else { READABLE };
        }
        let events = [
            (it.is_read_shut && it.is_write_shut || it.is_closed(), HANGUP),
            (it.is_read_shut, READABLE | READ_HANGUP),
            (it.received.len() >= it.options.receive_bytes_min + it.skipped_bytes(), READABLE),
            (it.has_urgent_byte(), URGENT),
            (it.state != SynSent && (it.is_write_shut || self.is_writable(id)), WRITABLE),
            (it.error.is_some(), ERROR),
            (it.options.linger_seconds.is_some() && self.unacknowledged(id) == 0, DRAINED),
        ];
        events.into_iter().fold(0, |all, (holds, event)| if holds { all | event } else { all })
    }

    /// What is on its way, and what exceeds the receiver's buffer.
    pub(super) fn unacknowledged(&self, id: SocketId) -> usize {
        let socket = &self.sockets[&id];
        let Some(other) = socket.other.filter(|_| !socket.is_closed()).map(|other| &self.sockets[&other])
        else {
            return 0;
        };
        socket.pipe.bytes + socket.pipe.unconfirmed_bytes + other.excess_bytes()
    }

    pub(super) fn room(&self, id: SocketId) -> usize {
        self.sockets[&id].options.send_bytes_max.saturating_sub(self.unacknowledged(id))
    }

    pub(super) fn stream_loan(&self, id: SocketId) -> Option<Loan> {
        let socket = &self.sockets[&id];
        let is_master = |other: &Socket| other.owner == Owner::Master && other.state == Established;
        let is_plain = socket.state == Established
            && !(socket.is_read_shut || socket.is_write_shut)
            && socket.error.is_none()
            && socket.mark.is_none()
            && socket.options.linger_seconds.is_none()
            && socket.options.receive_bytes_min == 1
            && !socket.is_full();
        let other = self.sockets.get(&socket.other.filter(|_| is_plain)?)?;
        let is_local = socket.host == socket.peer_host && !is_master(other);
        // The loan outlasts the step, and what the peer has not read may count against the room by then.
        let reserve = socket.options.send_bytes_max.div_ceil(3) + other.received.len();
        let room_bytes = self.room(id).checked_sub(reserve)? / 2;
        let room_bytes = if is_local { 0 } else { room_bytes };
        let loan = Loan { unread_bytes: socket.received.len(), datagrams: 0, room_bytes };
        debug_assert_eq!(loan.events(), self.stream_events(id));
        (!is_local || !other.is_congested).then_some(loan)
    }

    /// Wakes a writer that waits for room, or a `close` that lingers.
    pub(super) fn offer_room(&mut self, id: SocketId) {
        let socket = &self.sockets[&id];
        let lingers = socket.options.linger_seconds.is_some() && self.unacknowledged(id) == 0;
        if socket.is_congested && self.is_writable(id) {
            self.socket(id).is_congested = false;
            self.wake(id, WRITABLE);
        } else if lingers {
            self.wake(id, 0);
        }
    }

    /// Sends the SYN for the `count`-th time after the first, or gives up.
    pub(super) fn retransmit(&mut self, id: SocketId, attempt: u32, count: u32) {
        let Some(socket) = self.sockets.get(&id).filter(|it| (it.state, it.attempt) == (SynSent, attempt))
        else {
            return;
        };
        let (ends, retries) = (socket.ends(), socket.options.syn_retries);
        let deadline = socket.options.user_timeout.map(|timeout| socket.dialled_at + timeout);
        let is_lost = |it: &Socket| it.state == Closed && it.pipe.is_empty();
        if let Some(other) = socket.other.filter(|other| is_lost(&self.sockets[other])) {
            (self.socket(id).other, self.socket(other).other) = (None, None);
            self.collect(other);
        }
        let is_unanswered = self.socket(id).other.is_none();
        if count > retries || deadline.is_some_and(|deadline| deadline <= self.now) {
            return self.fail(id, Errno::TIMEDOUT);
        } else if is_unanswered && self.has_local_handshake(ends) && !self.is_cut(ends) {
            self.receive_syn(id);
        } else if is_unanswered {
            self.outbox.push(Outgoing::Syn(id));
        }
        if self.sockets[&id].state == SynSent {
            let next = self.now + Duration::from_secs(2_u64.saturating_pow(count)).min(RTO_MAX);
            self.schedule(next.min(deadline.unwrap_or(next)), Timer::Retransmit(id, attempt, count + 1));
        }
    }

    pub(super) fn launch_syn(&mut self, id: SocketId) {
        let Some(socket) = self.sockets.get(&id) else { return };
        let (ends, attempt, now) = (socket.ends(), socket.attempt, self.now);
        let delay =
            if self.has_local_handshake(ends) { Duration::ZERO } else { self.link(ends).faults.delay };
        let at = self.link(ends).carry(now) + delay;
        self.schedule(at, Timer::Syn(id, attempt));
    }

    pub(super) fn is_dialling(&self, id: SocketId, attempt: u32) -> bool {
        self.sockets.get(&id).is_some_and(|it| (it.state, it.attempt, it.other) == (SynSent, attempt, None))
    }

    /// Handles the arrival of a socket's SYN at its destination.
    pub(super) fn receive_syn(&mut self, id: SocketId) {
        if !self.resolve_peer(id) {
            return;
        }
        let &mut Socket { host, peer_host, local, peer, attempt, .. } = self.socket(id);
        let destination = peer.expect("it is dialling");
        let (local, destination) = self
            .forward(host, local, destination)
            .map_or((local, destination), |it| (it.source, it.destination));
        let peer_host = self.taker(peer_host, Protocol::Tcp, local, destination);
        self.socket(id).peer_host = peer_host;
        let ends = (host, peer_host);
        let cuts =
            [ends, (peer_host, host)].map(|ends| self.links.get(&ends).and_then(|link| link.faults.cut));
        let listener = self.receiver(peer_host, Protocol::Tcp, local, destination);
        self.note_attempt(ends, Some(destination.port()), listener.is_none());
        self.note_dial(id, destination, listener.is_none());
        let listener = match (cuts, listener) {
            _ if self.unpowered.contains(&peer_host) || self.are_apart(ends) => return,
            ([Some(Cut::Drop), _] | [None, Some(Cut::Drop)], _) => return,
            ([None, _], Some(listener)) => listener,
            _ => return self.send_refusal(id, attempt, ends),
        };
        let (is_local, it) = (self.has_local_handshake(ends), &self.sockets[&listener]);
        if it.acceptable.len() > if is_local && host != peer_host { BACKLOG_MAX } else { it.backlog } {
            return;
        }
        if let Some(dialler) = self.hosts.get_mut(&host) {
            dialler.has_reached_peer |= host != peer_host;
        }
        self.last_recorded += u64::from(host != peer_host);
        let recorded = self.last_recorded;
        let answering = self.add(Socket {
            options: it.options,
            state: SynReceived,
            phase: Phase::Connected,
            local: destination,
            is_address_chosen: true,
            peer: Some(local),
            peer_host: host,
            other: Some(id),
            listener: Some(listener),
            recorded,
            ..Socket::new(peer_host, Owner::Listener, Protocol::Tcp, it.is_v6)
        });
        (self.socket(id).other, self.socket(id).recorded) = (Some(answering), recorded);
        self.note_stream(id, "open", format_args!(r#""port":{}"#, destination.port()), None);
        if is_local {
            self.deliver(answering, Segment::SynAck);
        } else {
            self.transmit(answering, Segment::SynAck);
        }
    }

    /// Tells a socket that nothing listens at its destination.
    fn send_refusal(&mut self, id: SocketId, attempt: u32, (from, to): (u32, u32)) {
        if from == to {
            return self.refuse(id, attempt);
        }
        let now = self.now;
        let at = self.link((to, from)).answer(now);
        self.schedule(at, Timer::Refusal(id, attempt));
    }

    pub(super) fn refuse(&mut self, id: SocketId, attempt: u32) {
        if self.is_dialling(id, attempt) {
            self.fail(id, Errno::CONNREFUSED);
        }
    }

    /// Handles the arrival of a segment that the socket `from` has sent.
    pub(super) fn deliver(&mut self, from: SocketId, segment: Segment) {
        let id = self.socket(from).other.expect("only the ends of a connection send segments");
        if !matches!(segment, Segment::Reset) {
            self.acknowledge(id);
        }
        let (host, sender) = self.socket(id).ends();
        let can_vanish = host != sender && self.has_timeouts(sender);
        let socket = self.socket(id);
        match (segment, socket.state) {
            (Segment::Reset, _) => {
                self.note_end(id, "reset");
                self.receive_reset(id);
            }
            (Segment::SynAck, SynSent) => {
                socket.state = Established;
                self.set_alarm(id);
                self.wake(id, ANY);
                self.transmit(id, Segment::Ack);
            }
            (Segment::Ack, SynReceived) => self.establish(id),
            // Nobody will read the data.
            (Segment::Data(..), FinWait1 | FinWait2) if socket.is_read_shut => {
                socket.error = Some(Errno::CONNRESET);
                self.abort(id);
            }
            (Segment::Data(bytes, urgency), Established | FinWait1 | FinWait2) => {
                socket.received.extend(&bytes);
                if urgency == Urgency::LastByte {
                    socket.set_mark();
                }
                if (1..=bytes.len()).contains(&socket.excess_bytes()) {
                    self.note_window(from, true);
                }
                self.note_delivery(from, bytes.len());
                self.tap((sender, host), &bytes);
                self.wake(id, READABLE | URGENT | if urgency == Urgency::LastByte { MARKED } else { 0 });
            }
            (Segment::Fin, Established | FinWait1 | FinWait2) if socket.is_full() && can_vanish => {
                socket.timeouts.has_held_fin = true;
            }
            (Segment::Fin, Established | FinWait1 | FinWait2) => self.receive_fin(id, from),
            _ => self.transmit(id, Segment::Reset),
        }
    }

    pub(super) fn receive_reset(&mut self, id: SocketId) {
        match self.socket(id).state {
            Closed => {}
            TimeWait => self.set_closed(id),
            SynSent => self.fail(id, Errno::CONNREFUSED),
            CloseWait => self.fail(id, Errno::PIPE),
            _ => self.fail(id, Errno::CONNRESET),
        }
    }

    /// Ends the wait of a closed socket in `FIN_WAIT2` or `TIME_WAIT`.
    pub(super) fn expire(&mut self, id: SocketId) {
        if self
            .sockets
            .get(&id)
            .is_some_and(|it| it.expires_at <= self.now && matches!(it.state, FinWait2 | TimeWait))
        {
            self.set_closed(id);
            self.collect(id);
        }
    }

    /// Removes a connection of which nothing is left.
    pub(super) fn collect(&mut self, id: SocketId) {
        let Some(socket) = self.sockets.get(&id) else { return };
        let ends = [Some(id), socket.other];
        let is_over = |it: &Socket| it.owner == Owner::Nobody && it.state == Closed && it.pipe.is_empty();
        if ends.iter().flatten().all(|end| is_over(&self.sockets[end])) {
            for end in ends.into_iter().flatten() {
                self.release_port(end);
                self.sockets.remove(&end);
            }
        }
    }

    pub(super) fn has_local_handshake(&self, (from, to): (u32, u32)) -> bool {
        from == to || self.hosts[&from].address.is_none()
    }

    /// As in Linux, a third of the buffer must be free.
    fn is_writable(&self, id: SocketId) -> bool {
        self.room(id) * 3 >= self.sockets[&id].options.send_bytes_max
    }

    fn establish(&mut self, id: SocketId) {
        let Some(listener) =
            self.socket(id).listener.filter(|it| self.sockets.get(it).is_some_and(|it| it.state == Listen))
        else {
            return self.abort(id);
        };
        self.socket(id).state = Established;
        let port = self.socket(id).local.port();
        self.bound.insert((port, id));
        // A connection inherits the effect of a `shutdown` that came before `listen`.
        let &mut Socket { is_read_shut, is_write_shut, .. } = self.socket(listener);
        (self.socket(id).is_read_shut, self.socket(id).is_write_shut) = (is_read_shut, is_write_shut);
        if is_write_shut {
            self.send_fin(id);
        }
        self.socket(listener).acceptable.push_back(id);
        self.wake(listener, READABLE);
    }

    fn send_fin(&mut self, id: SocketId) {
        let socket = self.socket(id);
        socket.state = match socket.state {
            Established => FinWait1,
            CloseWait => LastAck,
            _ => return,
        };
        self.transmit(id, Segment::Fin);
    }

    fn receive_fin(&mut self, id: SocketId, from: SocketId) {
        let socket = self.socket(id);
        (socket.is_read_shut, socket.has_received_fin) = (true, true);
        match socket.state {
            Established => socket.state = CloseWait,
            FinWait1 => socket.state = Closing,
            _ => {
                self.note_end(id, "closed");
                self.enter_time_wait(id);
            }
        }
        self.wake(id, ANY);
        let sender = self.socket(from);
        match sender.state {
            FinWait1 => sender.state = FinWait2,
            Closing => self.enter_time_wait(from),
            LastAck => self.set_closed(from),
            _ => {}
        }
        if (self.socket(from).state, self.socket(from).owner) == (FinWait2, Owner::Nobody) {
            self.expire_later(from);
        }
        self.wake(from, ANY);
    }

    fn enter_time_wait(&mut self, id: SocketId) {
        let socket = self.socket(id);
        if socket.is_port_chosen || socket.listener.is_some() {
            socket.state = TimeWait;
            self.stop_timeouts(id);
            self.expire_later(id);
        } else {
            self.set_closed(id);
        }
    }

    /// Closes a socket in `TIME_WAIT`. Another socket holds its address for the rest of the wait.
    pub(super) fn detach_time_wait(&mut self, id: SocketId) {
        let &mut Socket { host, is_v6, options, state, local, expires_at, .. } = self.socket(id);
        assert_eq!(state, TimeWait);
        let unowned = Socket::new(host, Owner::Nobody, Protocol::Tcp, is_v6);
        let rest = self.add(Socket { options, state, local, expires_at, ..unowned });
        self.bound.insert((local.port(), rest));
        self.schedule(expires_at, Timer::Expiry(rest));
        self.set_closed(id);
    }

    fn expire_later(&mut self, id: SocketId) {
        let at = self.now + LINGER;
        self.socket(id).expires_at = at;
        self.schedule(at, Timer::Expiry(id));
    }

    pub(super) fn abort(&mut self, id: SocketId) {
        let needs_reset =
            matches!(self.socket(id).state, Established | CloseWait | FinWait1 | FinWait2 | SynReceived);
        self.finish(id);
        if needs_reset {
            // What has not got through is never retransmitted.
            let ends = self.socket(id).ends();
            if self.is_cut(ends) {
                self.socket(id).pipe = Pipe::default();
            }
            self.transmit(id, Segment::Reset);
        }
    }

    pub(super) fn fail(&mut self, id: SocketId, error: Errno) {
        self.socket(id).error = Some(error);
        self.finish(id);
    }

    fn finish(&mut self, id: SocketId) {
        let socket = self.socket(id);
        (socket.is_read_shut, socket.is_write_shut) = (true, true);
        self.set_closed(id);
        self.wake(id, ANY);
    }

    fn set_closed(&mut self, id: SocketId) {
        let socket = self.socket(id);
        if std::mem::replace(&mut socket.state, Closed) == SynReceived {
            socket.owner = Owner::Nobody;
        }
        if !socket.is_port_chosen || socket.owner == Owner::Nobody {
            self.release_port(id);
        }
        self.stop_timeouts(id);
    }

    fn stop_listening(&mut self, id: SocketId) {
        let port = self.socket(id).local.port();
        self.listening.remove(&(port, id));
        self.set_closed(id);
        for waiting in std::mem::take(&mut self.socket(id).acceptable) {
            self.socket(waiting).owner = Owner::Nobody;
            self.abort(waiting);
            self.collect(waiting);
        }
    }

    /// Makes a socket unconnected again. What is left of its connection continues under another id.
    fn disconnect(&mut self, id: SocketId) {
        let state = self.socket(id).state;
        match state {
            Listen => self.stop_listening(id),
            Closed | TimeWait | LastAck | Closing => self.set_closed(id),
            _ => {
                self.socket(id).error = Some(Errno::CONNRESET);
                self.abort(id);
            }
        }
        let socket = self.socket(id);
        socket.forget_automatic_address();
        (socket.phase, socket.peer) = (Phase::Unconnected, None);
        socket.truncate_received(0);
        (socket.is_read_shut, socket.is_write_shut, socket.has_received_fin) = (false, false, false);
        if let Some(other) = socket.other.take() {
            let rest = Socket {
                other: Some(other),
                peer_host: socket.peer_host,
                recorded: socket.recorded,
                pipe: std::mem::take(&mut socket.pipe),
                ..Socket::new(socket.host, Owner::Nobody, Protocol::Tcp, false)
            };
            let times: Vec<_> = rest.pipe.on_wire.iter().chain(&rest.pipe.held).map(|&(at, _)| at).collect();
            let rest = self.add(rest);
            for at in times {
                self.schedule(at, Timer::Pump(rest));
            }
            self.socket(other).other = Some(rest);
            self.outbox.push(Outgoing::Segments(rest));
        }
    }
}

/// A change of state wakes all waiters.
const ANY: i16 = READABLE | URGENT | WRITABLE | ERROR | HANGUP | READ_HANGUP;
/// The default of `net.core.somaxconn`.
const BACKLOG_MAX: usize = 4096;
/// The length of `TIME_WAIT`, and the default of `net.ipv4.tcp_fin_timeout`.
const LINGER: Duration = Duration::from_secs(60);
const IDLE_BUFFER_BYTES: usize = 4096;
