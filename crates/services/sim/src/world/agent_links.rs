//! Links that agents open and close. Unlike the persistent links that a test adds, they are removed once they
//! are down.
//!
//! All of an agent's outputs are applied before any agent handles another input. A link-down notification
//! caused by an output is therefore queued as a [`PendingLinkDown`] until the next event.

use std::time::Duration;

use ovid_agent::{Epoch, Peer, Why};
use ovid_trace::What;

use super::links::{LaneId, LinkId};
use super::{Agent, Event, World, mark};
use crate::Carrier;

/// How long a link request waits during a partition or pause before the peer is reported unreachable. A peer
/// that is down is reported sooner, when the connection attempt fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A link-down notification that has not been delivered yet.
#[derive(Debug)]
pub(super) struct PendingLinkDown {
    to: Peer,
    /// The receiver's incarnation (crash count). If the receiver crashes before delivery, the notification is
    /// dropped.
    incarnation: u32,
    peer: Peer,
    epoch: Epoch,
    why: Why,
}

impl<A: Agent> World<A> {
    /// Applies [`Output::Link`](ovid_agent::Output::Link).
    pub(super) fn open_link(&mut self, peer: Peer, other: Peer) {
        self.digest(mark::LINK, peer, u64::from(other.0));
        self.trace_event(peer, |world| What::Note {
            text: format!("opens a link to {}", world.name_of(other)),
        });
        if self.settings.carrier == Carrier::Datagram {
            return self.report_violation(
                "outputs",
                format!("agent {peer} requested a link, but the datagram carrier has no links"),
            );
        }
        if other == peer || other.index() >= self.nodes.len() {
            let epoch = self.links.next_epoch();
            return self.queue_link_down(peer, other, epoch, Why::Unreachable);
        }
        let id = self.links.find(peer, other).or_else(|| self.links.add(peer, other, false));
        let id = id.expect("the link exists or was just added");
        let link = self.links.get_mut(id);
        let end = link.end(peer);
        if link.persistent || link.up[end] || link.requested[end] {
            return;
        }
        link.requested[end] = true;
        if link.closing_end.is_some() {
            // The link is still closing, and cannot reconnect until it has closed.
            self.start_connect_timeout(id);
        } else if !link.connecting && !link.has_connect_timeout {
            self.begin_to_connect(id);
        }
    }

    /// Applies [`Output::Unlink`](ovid_agent::Output::Unlink).
    pub(super) fn close_link(&mut self, peer: Peer, other: Peer) {
        self.digest(mark::UNLINK, peer, u64::from(other.0));
        self.trace_event(peer, |world| What::Note {
            text: format!("closes its link to {}", world.name_of(other)),
        });
        if peer == other || other.index() >= self.nodes.len() {
            return;
        }
        let Some(id) = self.links.find(peer, other).filter(|&id| !self.links.get(id).persistent) else {
            return;
        };
        let link = self.links.get_mut(id);
        let (end, epoch) = (link.end(peer), link.epoch);
        let was_up = std::mem::take(&mut link.up[end]);
        link.requested[end] = false;
        if was_up {
            let other_is_up = link.up[1 - end];
            self.drop_lane(LaneId { link: id, from_end: 1 - end }, "the receiver closed the link");
            self.queue_link_down(peer, other, epoch, Why::Closed);
            if other_is_up {
                return self.send_end(LaneId { link: id, from_end: end });
            }
        }
        let link = self.links.get(id);
        if link.is_down() && (was_up || !link.is_requested()) {
            self.end_down(id);
        }
    }

    /// Sends a graceful close, which arrives after the messages in flight.
    fn send_end(&mut self, lane: LaneId) {
        let after = self.settings.delay.draw(&mut self.network);
        let link = self.links.get_mut(lane.link);
        link.closing_end = Some(lane.from_end == 1);
        let generation = link.generation;
        let state = &mut link.lanes[lane.from_end];
        if state.chain.len() == 0 {
            state.scheduled = true;
            let from_high = lane.from_end == 1;
            self.push(self.now + after, Event::Lane { link: lane.link, from_high, generation });
        }
    }

    /// Called when all messages in one direction of a link have arrived. If the sender has closed the link,
    /// it goes down now.
    pub(super) fn lane_ended(&mut self, lane: LaneId) {
        if self.links.get(lane.link).closed_by(lane.from_end) {
            self.take_down(lane.link, Why::Closed);
        }
    }

    /// Handles a failed connection attempt. Persistent links are retried when the blocking fault ends.
    pub(super) fn connecting_failed(&mut self, id: LinkId) {
        let link = self.links.get(id);
        if link.persistent || !link.is_requested() {
            return;
        }
        if link.ends.iter().any(|&peer| !self.is_alive(peer)) {
            self.answer_unreachable(id);
        } else {
            self.start_connect_timeout(id);
        }
    }

    /// Schedules the connect timeout for the agents that requested a link.
    fn start_connect_timeout(&mut self, id: LinkId) {
        let link = self.links.get_mut(id);
        if !link.has_connect_timeout {
            link.has_connect_timeout = true;
            let generation = link.generation;
            self.push(self.now + CONNECT_TIMEOUT, Event::GiveUp { link: id, generation });
        }
    }

    /// Handles the connect timeout.
    pub(super) fn stop_connecting(&mut self, id: LinkId, generation: u32) {
        if self.links.current(id, generation).is_some() {
            self.answer_unreachable(id);
        }
    }

    /// Notifies the agents that requested a link that the peer is unreachable.
    fn answer_unreachable(&mut self, id: LinkId) {
        let link = self.links.get_mut(id);
        let (ends, requested) = (link.ends, std::mem::take(&mut link.requested));
        link.has_connect_timeout = false;
        link.connecting = false;
        if link.is_down() {
            self.links.remove(id);
        }
        for end in [0, 1] {
            if requested[end] {
                let epoch = self.links.next_epoch();
                self.notify_link_down(ends[end], ends[1 - end], epoch, Why::Unreachable);
            }
        }
    }

    /// Queues a link-down notification until the agent's outputs have been applied.
    fn queue_link_down(&mut self, to: Peer, peer: Peer, epoch: Epoch, why: Why) {
        let incarnation = self.node(to).incarnation;
        self.link_downs.push_back(PendingLinkDown { to, incarnation, peer, epoch, why });
        self.push(self.now, Event::LinkDown);
    }

    pub(super) fn notify_first_link_down(&mut self) {
        let Some(PendingLinkDown { to, incarnation, peer, epoch, why }) = self.link_downs.pop_front() else {
            return;
        };
        if self.node(to).incarnation == incarnation {
            self.notify_link_down(to, peer, epoch, why);
        }
    }
}
