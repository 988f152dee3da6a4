//! Carries the segments of a connection over its links, in order, and applies the links' faults to them.

use std::fmt::Arguments;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_stepper::net::SocketId;

use super::retraction::Sent;
use super::socket::{Owner, Pipe, Segment, Urgency};
use super::{Network, Outgoing, Timer};
use crate::links::SPLIT_GAP;

impl Network {
    /// Loses so many of the next messages that a host sends on the connections that it has accepted. A stream
    /// has no gaps, so each loss resets its connection.
    pub fn lose_replies(&mut self, host: u32, count: u32) {
        self.host(host).lost_replies = count;
    }

    /// Whether the other end of a connection has received bytes that it has not read.
    pub(crate) fn is_unread(&self, id: SocketId) -> bool {
        self.sockets[&id].other.is_some_and(|other| !self.sockets[&other].received.is_empty())
    }

    pub(super) fn transmit(&mut self, id: SocketId, segment: Segment) {
        let socket = self.socket(id);
        if socket.host == socket.peer_host {
            return self.deliver(id, segment);
        }
        let (is_first, pipe) = (socket.pipe.outgoing.is_empty(), &mut socket.pipe);
        let is_data = matches!(segment, Segment::Data(..));
        pipe.bytes += if let Segment::Data(bytes, _) = &segment { bytes.len() } else { 0 };
        match (pipe.outgoing.last_mut(), segment) {
            (Some(Segment::Data(earlier, ending @ Urgency::Ordinary)), Segment::Data(bytes, urgency)) => {
                earlier.extend(bytes);
                *ending = urgency;
            }
            (_, segment) => pipe.outgoing.push(segment),
        }
        let is_latest = matches!(self.outbox.last(), Some(Outgoing::Segments(last)) if *last == id);
        self.is_reordered |= is_data && !is_first && !is_latest;
        self.outbox.extend(is_first.then_some(Outgoing::Segments(id)));
    }

    pub(super) fn launch_segments(&mut self, id: SocketId) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        let (ends, segments, now) = (socket.ends(), std::mem::take(&mut socket.pipe.outgoing), self.now);
        if ends.0 == ends.1 {
            return self.collect(id);
        }
        let is_reply = socket.listener.is_some() && segments.iter().any(|it| matches!(it, Segment::Data(..)));
        if let Some(other) = socket.other.filter(|_| is_reply && self.hosts[&ends.0].lost_replies > 0) {
            self.host(ends.0).lost_replies -= 1;
            self.reset_by_fault(id);
            return self.reset_by_fault(other);
        }
        let arrival = self.link(ends).carry(now);
        for segment in segments {
            if let Segment::Data(bytes, _) = &segment {
                self.count(ends, bytes);
                self.last_sent.push((ends, Sent::Segment(id)));
                self.note_stream(id, "write", format_args!(r#""size":{}"#, bytes.len()), Some(bytes));
            }
            self.socket(id).pipe.on_wire.push_back((arrival, segment));
        }
        self.retransmit_fast(id);
        self.schedule(arrival, Timer::Pump(id));
    }

    /// On loopback, all that a server has sent is delivered before anyone can notice its death, and the labs'
    /// models rely on that. So the end of a dead server's connection follows its last packets on all links.
    pub(super) fn delay_news_of_death(&mut self, id: SocketId) {
        let Some(socket) = self.sockets.get(&id) else { return };
        let (host, last) = (socket.host, socket.pipe.on_wire.back());
        if !matches!(last, Some((_, Segment::Fin | Segment::Reset)))
            || self.hosts[&host].address.is_some()
            || self.has_open_ports(host)
        {
            return;
        }
        let arrivals =
            self.links.iter().filter(|((from, _), _)| *from == host).filter_map(|(_, it)| it.last_arrival());
        let due = arrivals.fold(self.now, Time::max) + EXIT_TIME;
        if let Some((arrival, _)) = self.socket(id).pipe.on_wire.back_mut() {
            *arrival = due;
        }
        self.schedule(due, Timer::Pump(id));
    }

    /// Delivers the segments of a socket that are due, unless they are lost or wait behind one that is.
    pub(super) fn pump(&mut self, id: SocketId) {
        let Some(socket) = self.sockets.get(&id).filter(|it| it.other.is_some()) else { return };
        let (from, to) = socket.ends();
        if socket.pipe.unconfirmed_bytes > 0 && !self.has_timeouts(from) && !self.is_cut((to, from)) {
            self.acknowledge(id);
        }
        if self.awaits_retransmission(id) {
            // Its alarm continues.
        } else if !self.is_cut((from, to)) {
            self.deliver_due(id);
        } else if self.has_timeouts(from) {
            self.lose_due(id);
        }
        self.offer_room(id);
        self.collect(id);
    }

    pub(super) fn deliver_due(&mut self, id: SocketId) {
        let now = self.now;
        self.leave_wire(id, now);
        let pipe = &mut self.socket(id).pipe;
        while let Some((_, segment)) = pop_due(&mut pipe.held, now) {
            pipe.parked.push_back(segment);
        }
        if !self.parked.contains_key(&self.sockets[&id].ends()) {
            self.deliver_parked(id);
        }
    }

    pub(super) fn deliver_parked(&mut self, id: SocketId) {
        let mut needs_answer = false;
        while let Some(segment) = self.socket(id).pipe.parked.pop_front() {
            self.socket(id).pipe.bytes -=
                if let Segment::Data(bytes, _) = &segment { bytes.len() } else { 0 };
            needs_answer |= !matches!(segment, Segment::Ack | Segment::Reset);
            self.deliver(id, segment);
        }
        if needs_answer && self.is_broken(id) {
            self.stall(id, false);
        } else if needs_answer {
            self.acknowledge(id);
        }
    }

    /// A lost segment stays in the pipe for its retransmission, unless its sender has given up the
    /// connection. In particular, a reset is sent only once.
    fn lose_due(&mut self, id: SocketId) {
        let (now, socket) = (self.now, self.socket(id));
        let first = socket.pipe.held.front().or(socket.pipe.on_wire.front());
        if first.is_none_or(|&(due, _)| due > now) {
            return;
        }
        if socket.is_closed() {
            socket.pipe = Pipe::default();
        } else {
            self.stall(id, true);
        }
    }

    pub(super) fn reset_by_fault(&mut self, id: SocketId) {
        if self.sockets.get(&id).is_some_and(|it| !it.is_closed()) {
            self.note_end(id, "reset by the script");
        }
        if let Some(socket) = self.sockets.get_mut(&id) {
            socket.pipe = Pipe::default();
            self.receive_reset(id);
            self.collect(id);
        }
    }

    /// Replaces what a cut link holds by a reset.
    pub(super) fn lose_if_cut(&mut self, id: SocketId) {
        let socket = &self.sockets[&id];
        if self.is_cut(socket.ends()) && !(socket.is_closed() && socket.pipe.is_empty()) {
            self.socket(id).pipe = Pipe { held: [(Time::ZERO, Segment::Reset)].into(), ..Pipe::default() };
            self.receive_reset(id);
        }
    }

    pub(super) fn drop_second_half(&mut self, id: SocketId) {
        self.leave_wire(id, Time::from_nanos(u64::MAX));
        let pipe = &mut self.socket(id).pipe;
        let last = pipe.held.iter().rposition(|(_, segment)| matches!(segment, Segment::Data(..)));
        if std::mem::take(&mut pipe.ends_with_half)
            && let Some((_, Segment::Data(bytes, _))) = last.and_then(|place| pipe.held.remove(place))
        {
            pipe.bytes -= bytes.len();
        }
    }

    pub(super) fn note_delivery(&mut self, id: SocketId, count: usize) {
        let (from, to) = self.socket(id).ends();
        if from != to || self.socket(id).owner == Owner::Master {
            self.host(to).senders.insert((from, Some(id)));
        }
        if from != to {
            self.link((from, to)).delivered_bytes += count as u64;
            self.socket(id).pipe.unconfirmed_bytes += if self.is_cut((to, from)) { count } else { 0 };
            self.note_stream(id, "deliver", format_args!(r#""size":{count}"#), None);
        }
    }

    pub(super) fn note_end(&mut self, id: SocketId, why: &str) {
        self.note_stream(id, "close", format_args!(r#""why":"{why}""#), None);
    }

    /// Records an event of a connection between two hosts.
    pub(super) fn note_stream(
        &mut self,
        id: SocketId,
        event: &str,
        field: Arguments<'_>,
        data: Option<&[u8]>,
    ) {
        let ((from, to), link) = (self.socket(id).ends(), self.socket(id).recorded);
        if from != to {
            self.note(event, format_args!(r#""link":{link},"from":{from},"to":{to},{field}"#), data);
        }
    }

    /// Applies the link's faults to the segments that have crossed the wire by `until`.
    fn leave_wire(&mut self, id: SocketId, until: Time) {
        let ends = self.socket(id).ends();
        while let Some((arrival, mut segment)) = pop_due(&mut self.socket(id).pipe.on_wire, until) {
            let keeps_order = self.has_local_handshake(ends);
            let link = self.link(ends);
            let (mut due, mut second_half) = (arrival + link.faults.delay, None);
            match &mut segment {
                Segment::Ack if keeps_order => {
                    due = due.max(link.accept_at);
                    link.accept_at = due;
                }
                Segment::Data(bytes, urgency) => {
                    due = link.due(arrival);
                    let rest = link.split(bytes.len()).map(|at| bytes.split_off(at));
                    second_half = rest.map(|rest| Segment::Data(rest, std::mem::take(urgency)));
                }
                _ => {}
            }
            if matches!(segment, Segment::Data(..)) {
                self.socket(id).pipe.ends_with_half = second_half.is_some();
            }
            for (due, segment) in
                [(due, segment)].into_iter().chain(second_half.map(|half| (due + SPLIT_GAP, half)))
            {
                self.socket(id).pipe.held.push_back((due, segment));
                if due > self.now {
                    self.schedule(due, Timer::Pump(id));
                }
            }
        }
    }
}

fn pop_due(queue: &mut std::collections::VecDeque<(Time, Segment)>, now: Time) -> Option<(Time, Segment)> {
    queue.front().filter(|(due, _)| *due <= now)?;
    queue.pop_front()
}

/// Longer than a program needs to notice a packet.
const EXIT_TIME: Duration = Duration::from_millis(1);
