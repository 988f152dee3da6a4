//! The timers of a TCP connection: retransmissions, keepalives and `TCP_USER_TIMEOUT`, after `tcp(7)`.
//! `tests/programs/timeouts.txt` lists what Linux does.
//!
//! **Invariant.** A healthy connection has no timer. Its keepalive probes would all be answered, so their
//! times are computed only when a link is cut or the other end disappears.
//!
//! A lab's connections have no timers at all, like those through the relay.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_stepper::net::{Errno, READABLE, Setting, SocketId, State};

use super::socket::{Owner, Pipe, Segment, Stall, Timeouts};
use super::{Network, Outgoing, Timer};

/// What an alarm is for.
#[derive(Clone, Copy)]
pub(super) enum Alarm {
    Retransmission,
    Keepalive,
    Timeout,
}

impl Network {
    /// Makes the connections that wait for their next retransmission send it now.
    pub fn skip_backoffs(&mut self) {
        for (&id, socket) in &self.sockets {
            if socket.state == State::SynSent && socket.other.is_none() && socket.host != socket.peer_host {
                self.outbox.push(Outgoing::Syn(id));
            }
        }
        for id in self.connections(|_| true) {
            if self.sockets.get(&id).is_some_and(|it| it.timeouts.stall.is_some()) {
                self.resend(id);
                self.set_alarm(id);
                self.pump(id);
            }
        }
    }

    pub(super) fn has_timeouts(&self, host: u32) -> bool {
        self.hosts[&host].address.is_some()
    }

    pub(super) fn set_option(&mut self, id: SocketId, setting: Setting) {
        let (now, socket) = (self.now, self.socket(id));
        match setting {
            Setting::KeepAlive(true) if !socket.options.keeps_alive => {
                socket.timeouts.probe_at = now + socket.options.keepalive_idle;
            }
            Setting::KeepAliveIdle(_) => socket.timeouts.probe_at = now,
            _ => {}
        }
        let was_full = socket.excess_bytes() > 0;
        socket.options.apply(setting);
        if was_full && socket.excess_bytes() == 0 {
            self.update_window(id);
        }
        self.set_alarm(id);
    }

    /// Call this when the links of a connection have changed, or its other end has disappeared.
    pub(super) fn review_timeouts(&mut self, id: SocketId) {
        let socket = &self.sockets[&id];
        // The answer to a SYN and the probes of a closed window are repeated as data is.
        let is_waiting = socket.state == State::SynReceived || socket.timeouts.window_closed_at.is_some();
        if is_waiting && self.is_broken(id) {
            self.stall(id, false);
        }
        self.set_alarm(id);
    }

    /// Call this when a connection has ended for a socket. What has not got through is never sent again.
    pub(super) fn stop_timeouts(&mut self, id: SocketId) {
        let is_blocked = self.awaits_retransmission(id);
        self.cancel_alarm(id);
        let socket = self.socket(id);
        socket.timeouts = Timeouts::default();
        if is_blocked {
            socket.pipe = Pipe::default();
        }
        if let Some(other) = socket.other {
            self.review_timeouts(other);
        }
    }

    /// Notes that a socket has sent something for which no acknowledgement will come.
    pub(super) fn stall(&mut self, id: SocketId, has_gap: bool) {
        let (now, socket) = (self.now, &self.sockets[&id]);
        if !socket.is_closed() && self.has_timeouts(socket.host) {
            let first = Stall { since: now, retransmit_at: now + RTO_MIN, has_gap };
            self.socket(id).timeouts.stall.get_or_insert(first).has_gap |= has_gap;
            self.set_alarm(id);
        }
    }

    /// Whether a socket's segments cannot be delivered even over a link that works.
    pub(super) fn awaits_retransmission(&self, id: SocketId) -> bool {
        self.sockets[&id].timeouts.stall.is_some_and(|it| it.has_gap || self.now >= it.since + FIRST_TIMEOUT)
    }

    /// Before the first timeout, the acknowledgement of a later segment reveals a gap, which is filled at
    /// once.
    pub(super) fn retransmit_fast(&mut self, id: SocketId) {
        let (now, socket) = (self.now, &self.sockets[&id]);
        if let Some(stall) = socket.timeouts.stall
            && now < stall.since + FIRST_TIMEOUT
            && !self.is_broken(id)
        {
            self.socket(id).timeouts.stall = Some(Stall { has_gap: false, ..stall });
        }
    }

    /// Notes a packet from the other end, which acknowledges all that has arrived there.
    pub(super) fn acknowledge(&mut self, id: SocketId) {
        let (now, socket) = (self.now, self.socket(id));
        let has_more_room = std::mem::take(&mut socket.pipe.unconfirmed_bytes) > 0;
        let timeouts = &mut socket.timeouts;
        (timeouts.heard_at, timeouts.unanswered_probes) = (now, 0);
        if timeouts.alarm.is_some() {
            if timeouts.stall.take_if(|stall| !stall.has_gap).is_some() || has_more_room {
                self.schedule(now, Timer::Pump(id));
            }
            self.review_timeouts(id);
        }
    }

    /// Notes that the other end's buffer has overflowed, or that its program has read from such a buffer.
    pub(super) fn note_window(&mut self, id: SocketId, is_closed: bool) {
        self.socket(id).timeouts.window_closed_at = is_closed.then_some(self.now);
        self.set_alarm(id);
    }

    /// Tells the other end that a socket whose buffer was full has more room.
    pub(super) fn update_window(&mut self, id: SocketId) {
        let socket = self.socket(id);
        let (Some(other), is_full, ends) = (socket.other, socket.excess_bytes() > 0, socket.ends()) else {
            return;
        };
        let has_fin = !is_full && std::mem::take(&mut socket.timeouts.has_held_fin);
        let has_vanished = std::mem::take(&mut socket.timeouts.owes_window_update);
        self.note_window(other, is_full);
        if has_fin {
            self.deliver(other, Segment::Fin);
        } else if has_vanished && !self.is_cut(ends) {
            self.transmit(other, Segment::Reset);
        }
    }

    /// Call this before an end vanishes silently. What exceeds the receiver's buffer has never left it.
    pub(super) fn drop_unsent(&mut self, id: SocketId) {
        let Some(other) = self.socket(id).other else { return };
        let receiver = self.socket(other);
        if receiver.excess_bytes() > 0 && !receiver.has_received_fin && !receiver.is_closed() {
            receiver.truncate_received(receiver.options.receive_bytes_max);
            receiver.timeouts.has_held_fin = false;
            receiver.timeouts.owes_window_update = true;
            self.socket(id).pipe = Pipe::default();
            self.wake(other, READABLE);
        }
    }

    pub(super) fn handle_alarm(&mut self, id: SocketId, alarm: Alarm) {
        match alarm {
            Alarm::Retransmission => self.back_off(id),
            Alarm::Keepalive => self.keep_alive(id),
            Alarm::Timeout => self.time_out(id),
        }
        self.set_alarm(id);
        self.pump(id);
    }

    /// Brings a socket's entry in the network's timers up to date.
    pub(super) fn set_alarm(&mut self, id: SocketId) {
        let next = self.next_alarm(id);
        self.cancel_alarm(id);
        if let Some((at, alarm)) = next {
            let at = at.max(self.now);
            self.schedule(at, Timer::Alarm(id, alarm));
            self.socket(id).timeouts.alarm = Some((at, self.sequence));
        }
    }

    fn cancel_alarm(&mut self, id: SocketId) {
        if let Some(key) = self.socket(id).timeouts.alarm.take() {
            self.timers.remove(&key);
        }
    }

    fn next_alarm(&mut self, id: SocketId) -> Option<(Time, Alarm)> {
        let socket = &self.sockets[&id];
        let is_connected = socket.other.is_some() && !socket.is_closed() && socket.state != State::SynSent;
        if !is_connected || !self.has_timeouts(socket.host) {
            return None;
        }
        let Timeouts { stall, window_closed_at, unanswered_probes, alarm, .. } = socket.timeouts;
        let timeout = |since| Some((since + FIRST_TIMEOUT + socket.options.user_timeout?, Alarm::Timeout));
        if let Some(Stall { since, retransmit_at, .. }) = stall {
            let earlier = timeout(since).filter(|&(at, _)| at <= retransmit_at);
            return earlier.or(Some((retransmit_at, Alarm::Retransmission)));
        } else if let Some(since) = window_closed_at {
            return timeout(since);
        } else if !socket.options.keeps_alive || unanswered_probes == 0 && !self.is_broken(id) {
            return None;
        }
        let (now, socket) = (self.now, self.socket(id));
        let (timeouts, idle) = (&mut socket.timeouts, socket.options.keepalive_idle);
        timeouts.probe_at = timeouts.probe_at.max(timeouts.heard_at + idle);
        if alarm.is_none() && timeouts.probe_at < now {
            // All probes up to now were answered.
            let period = idle.max(socket.options.keepalive_interval).as_secs();
            let periods = now.since(timeouts.probe_at).as_secs() / period;
            timeouts.heard_at = timeouts.probe_at + Duration::from_secs(periods * period);
            timeouts.probe_at = timeouts.heard_at + Duration::from_secs(period);
        }
        Some((timeouts.probe_at, Alarm::Keepalive))
    }

    /// Whether a packet of this socket would not be acknowledged.
    pub(super) fn is_broken(&self, id: SocketId) -> bool {
        let socket = &self.sockets[&id];
        let (from, to) = socket.ends();
        self.is_cut((from, to))
            || self.is_cut((to, from))
            || socket.other.is_some_and(|other| self.sockets[&other].state == State::Closed)
    }

    /// Retransmits and doubles the time until the next attempt, or gives up.
    fn back_off(&mut self, id: SocketId) {
        let (now, socket) = (self.now, self.socket(id));
        let stall = socket.timeouts.stall.as_mut().expect("the alarm is cancelled when a stall ends");
        let limit = if socket.owner == Owner::Nobody { ORPHAN_TIMEOUT } else { RETRANSMISSION_TIMEOUT };
        if socket.options.user_timeout.is_none() && now >= stall.since + FIRST_TIMEOUT + limit {
            return self.time_out(id);
        }
        stall.retransmit_at = now + now.since(stall.since).min(RTO_MAX);
        self.resend(id);
    }

    /// The other end is not told.
    fn time_out(&mut self, id: SocketId) {
        self.note_end(id, "timed out");
        self.drop_unsent(id);
        self.fail(id, Errno::TIMEDOUT);
    }

    fn resend(&mut self, id: SocketId) {
        if self.is_cut(self.sockets[&id].ends()) {
            return;
        }
        let stall = self.socket(id).timeouts.stall.as_mut().expect("only a stalled socket retransmits");
        if std::mem::take(&mut stall.has_gap) {
            self.deliver_due(id);
        }
        self.probe(id);
    }

    fn keep_alive(&mut self, id: SocketId) {
        let (now, socket) = (self.now, self.socket(id));
        let timeouts = &mut socket.timeouts;
        let is_dead = match socket.options.user_timeout {
            Some(limit) => timeouts.unanswered_probes > 0 && now >= timeouts.heard_at + limit,
            None => timeouts.unanswered_probes >= socket.options.keepalive_probes,
        };
        if is_dead {
            socket.error = Some(Errno::TIMEDOUT);
            self.note_end(id, "keepalives unanswered");
            return self.abort(id);
        }
        timeouts.unanswered_probes += 1;
        timeouts.probe_at = now + socket.options.keepalive_interval;
        self.probe(id);
    }

    /// Sends a segment that has nothing new, and so only asks for an answer.
    fn probe(&mut self, id: SocketId) {
        let socket = &self.sockets[&id];
        let other = socket.other.expect("only a connection has timers");
        if !self.is_broken(id) {
            self.acknowledge(id);
        } else if !self.is_cut(socket.ends()) && self.sockets[&other].state == State::Closed {
            self.transmit(other, Segment::Reset);
        }
    }
}

/// Linux's 200 ms, and a round trip in ticks of its clock.
const RTO_MIN: Duration = Duration::from_millis(206);
pub(super) const RTO_MAX: Duration = Duration::from_secs(120);
/// The first repetition is a tail loss probe. The limits count from the second.
const FIRST_TIMEOUT: Duration = RTO_MIN.saturating_mul(2);
/// The result of the defaults of `net.ipv4.tcp_retries2`, and of `tcp_orphan_retries` for a closed socket.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(924_600);
const ORPHAN_TIMEOUT: Duration = Duration::from_millis(102_200);
