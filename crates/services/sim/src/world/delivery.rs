//! Message delivery, over ordered links or as datagrams.

use ovid_agent::{Input, Peer, Port, Why};

use super::flights::{Flight, Slot};
use super::links::{LaneId, LinkId};
use super::{Agent, Event, World, mark};
use crate::Carrier;

/// The drop reason for a message that the user dropped while stepping through a run.
const DROPPED: &str = "you dropped it";

impl<A: Agent> World<A> {
    /// Sends one message to one agent.
    #[inline]
    pub(super) fn send(&mut self, from: Peer, to: Peer, port: Port, message: A::Msg) {
        let Some((id, message)) = self.dispatch(from, to, port, message) else { return };
        let flight = Flight { from, to, port, arrives: self.now, id, message };
        if to.index() >= self.nodes.len() {
            self.record_drop(from, to, id, "there is no such agent");
        } else if from == to {
            let slot = self.flights.insert(flight);
            self.push(self.now, Event::Loopback { slot, incarnation: self.node(from).incarnation });
        } else {
            match self.settings.carrier {
                Carrier::Stream => self.send_on_link(flight),
                Carrier::Datagram => self.send_datagram(flight),
            }
        }
    }

    /// Assigns a message its id and records that it was sent.
    #[inline]
    fn dispatch(&mut self, from: Peer, to: Peer, port: Port, message: A::Msg) -> Option<(u64, A::Msg)> {
        let id = self.next_message;
        self.next_message += 1;
        self.digest(mark::SEND, from, u64::from(to.0) << 16 | u64::from(port.0));
        if self.trace.is_some() {
            self.trace_send(from, to, id, &message);
        }
        let message = self.through_codec(from, port, message)?;
        Some((id, message))
    }

    #[inline]
    fn send_on_link(&mut self, mut flight: Flight<A::Msg>) {
        self.prefetch(flight.to);
        let Some(id) = self.links.find(flight.from, flight.to) else {
            return self.record_drop(flight.from, flight.to, flight.id, "there is no link");
        };
        let link = self.links.get_mut(id);
        let from_end = link.end(flight.from);
        if !link.up[from_end] {
            return self.record_drop(flight.from, flight.to, flight.id, "the link is down");
        }
        if link.closing_end.is_some() {
            return self.record_drop(flight.from, flight.to, flight.id, "the receiver closed the link");
        }
        if !link.is_up() {
            // The peer is dead, and this send is how the sender detects that.
            let generation = link.generation;
            self.record_drop(flight.from, flight.to, flight.id, "the receiver has crashed");
            self.push(self.now, Event::Noticed { link: id, generation });
            return;
        }
        let lane = &mut link.lanes[from_end];
        if lane.chain.len() >= self.settings.queue_messages_max {
            let generation = link.generation;
            self.record_drop(flight.from, flight.to, flight.id, "the queue is full");
            // The agent's outputs are still being applied, so wait for the next event to take the link down
            // and notify the agent.
            return self.push(self.now, Event::Full { link: id, generation });
        }
        flight.arrives = self.now + self.settings.travel(&mut self.network, flight.from, flight.to);
        flight.arrives = self.edited_arrival(flight.id, flight.arrives);
        let lane = &mut self.links.get_mut(id).lanes[from_end];
        self.flights.push(&mut lane.chain, flight);
        self.schedule(LaneId { link: id, from_end });
    }

    /// Schedules the arrival of the first message in one direction of a link, unless it is already scheduled.
    pub(super) fn schedule(&mut self, lane: LaneId) {
        let link = self.links.get_mut(lane.link);
        let stalled_until = link.stalled_until;
        let generation = link.generation;
        let link_ends = link.closed_by(lane.from_end);
        let state = &mut link.lanes[lane.from_end];
        if state.scheduled {
            return;
        }
        let arrives = match self.flights.first_arrival_time(&state.chain) {
            Some(arrives) => arrives,
            // The sender has closed the link and its last message has arrived, so the close itself is due
            // now.
            None if link_ends => self.now,
            None => return,
        };
        state.scheduled = true;
        let from_high = lane.from_end == 1;
        self.push(arrives.max(stalled_until), Event::Lane { link: lane.link, from_high, generation });
    }

    pub(super) fn lane_due(&mut self, id: LinkId, from_high: bool, generation: u32) {
        let Some(link) = self.links.current(id, generation) else { return };
        let (from_end, stalled) = (usize::from(from_high), link.stalled_until > self.now);
        let (from, to) = (link.ends[from_end], link.ends[1 - from_end]);
        let lane = LaneId { link: id, from_end };
        let held_up = self.partitions.between(from, to) || self.node(to).paused;
        let state = &mut self.links.get_mut(id).lanes[from_end];
        state.scheduled = false;
        if stalled {
            return self.schedule(lane);
        }
        if held_up {
            return;
        }
        let Some(flight) = self.flights.pop(&mut state.chain) else { return self.lane_ended(lane) };
        if self.is_dropped_by_edit(flight.id) {
            // Links are reliable while they are up, so dropping a message breaks the link.
            self.record_drop(from, to, flight.id, DROPPED);
            return self.take_down(id, Why::Broken);
        }
        self.schedule(lane);
        self.deliver(flight);
    }

    /// Reschedules the messages to and from an agent after a fault that blocked them has ended.
    pub(super) fn schedule_lanes_of(&mut self, peer: Peer) {
        for position in 0..self.links.of(peer).len() {
            let (_, link) = self.links.of(peer)[position];
            for from_end in [0, 1] {
                self.schedule(LaneId { link, from_end });
            }
        }
    }

    /// Applies [`Output::Post`](ovid_agent::Output::Post), which sends a one-shot message without a link.
    /// Such a message uses its own connection, so the time to connect is added to its latency.
    pub(super) fn post(&mut self, from: Peer, to: Peer, port: Port, message: A::Msg) {
        if from == to || to.index() >= self.nodes.len() || self.settings.carrier == Carrier::Datagram {
            return self.send(from, to, port, message);
        }
        let Some((id, message)) = self.dispatch(from, to, port, message) else { return };
        if self.partitions.between(from, to) || self.partitions.between(to, from) {
            return self.record_drop(from, to, id, "a partition");
        }
        self.prefetch(to);
        let connecting = self.settings.connecting.draw(&mut self.network);
        let arrives = self.now + connecting + self.settings.travel(&mut self.network, from, to);
        let arrives = self.edited_arrival(id, arrives);
        let slot = self.flights.insert(Flight { from, to, port, arrives, id, message });
        self.push(arrives, Event::Datagram { slot });
    }

    fn send_datagram(&mut self, flight: Flight<A::Msg>) {
        let (from, to, id) = (flight.from, flight.to, flight.id);
        if self.partitions.between(from, to) {
            return self.record_drop(from, to, id, "a partition");
        }
        if self.network.chance(self.settings.loss) {
            return self.record_drop(from, to, id, "lost");
        }
        let copy = self.network.chance(self.settings.duplicate).then(|| flight.clone());
        for mut flight in copy.into_iter().chain([flight]) {
            let arrives = self.now + self.settings.datagram_travel(&mut self.network, from, to);
            flight.arrives = self.edited_arrival(id, arrives);
            let arrives = flight.arrives;
            let slot = self.flights.insert(flight);
            self.push(arrives, Event::Datagram { slot });
        }
    }

    pub(super) fn datagram_due(&mut self, slot: Slot) {
        let flight = self.flights.get(slot);
        let (from, to, id) = (flight.from, flight.to, flight.id);
        if self.node(to).agent.is_none() {
            self.flights.remove(slot);
            return self.record_drop(from, to, id, "the receiver is down");
        }
        if self.partitions.between(from, to) {
            self.flights.remove(slot);
            return self.record_drop(from, to, id, "a partition");
        }
        if self.is_dropped_by_edit(id) {
            self.flights.remove(slot);
            return self.record_drop(from, to, id, DROPPED);
        }
        if self.hold(to, Event::Datagram { slot }) {
            return;
        }
        // A message can arrive before its receiver has started, but only at the very beginning of a run.
        self.start(to);
        let flight = self.flights.remove(slot);
        self.deliver(flight);
    }

    pub(super) fn loopback_due(&mut self, slot: Slot, incarnation: u32) {
        let to = self.flights.get(slot).to;
        if self.node(to).incarnation != incarnation {
            self.flights.remove(slot);
        } else if !self.hold(to, Event::Loopback { slot, incarnation }) {
            let flight = self.flights.remove(slot);
            self.deliver(flight);
        }
    }

    #[inline]
    fn deliver(&mut self, flight: Flight<A::Msg>) {
        let Flight { from, to, port, id, message, .. } = flight;
        self.figures.messages += 1;
        self.digest(mark::RECEIVE, to, id);
        if self.trace.is_some() {
            self.trace_receive(from, to, id, &message);
        }
        self.apply_input(to, Input::Message { from, port, message });
    }
}
