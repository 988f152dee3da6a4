//! Links that agents open and close. Unlike persistent links, they are removed once they are down.
//!
//! All outputs of an agent are carried out before any agent handles another input. So an immediate
//! notification waits as a [`PendingLinkDown`] for the next event.

use std::time::Duration;

use ovid_agent::{Epoch, Peer, Why};
use ovid_trace::What;

use super::links::{LaneId, LinkId};
use super::{Agent, Event, World, mark};
use crate::Carrier;

/// How long an agent that requests a link waits during a partition or a pause before the peer counts as
/// unreachable. A dead peer counts as unreachable as soon as the attempt to connect is due.
const CONNECTING_LIMIT: Duration = Duration::from_secs(3);

/// A notification that a link is down, which an agent has not received yet.
#[derive(Debug)]
pub(super) struct PendingLinkDown {
    to: Peer,
    /// The incarnation for which the notification is meant.
    incarnation: u32,
    peer: Peer,
    epoch: Epoch,
    why: Why,
}

impl<A: Agent> World<A> {
    /// Carries out [`Output::Link`](ovid_agent::Output::Link).
    pub(super) fn open_link(&mut self, peer: Peer, other: Peer) {
        self.digest(mark::LINK, peer, u64::from(other.0));
        self.trace_event(peer, |world| What::Note {
            text: format!("opens a link to {}", world.name_of(other)),
        });
        if self.settings.carrier == Carrier::Datagram {
            return self.report_violation(
                "outputs",
                format!("agent {peer} requested a link, which datagrams do not have"),
            );
        }
        if other == peer || other.index() >= self.nodes.len() {
            let epoch = self.links.next_epoch();
            return self.queue_link_down(peer, other, epoch, Why::Unreachable);
        }
        let id = self.links.find(peer, other).or_else(|| self.links.add(peer, other, false));
        let id = id.expect("it was added where there was none");
        let link = self.links.get_mut(id);
        let end = link.end(peer);
        if link.persistent || link.up[end] || link.requested[end] {
            return;
        }
        link.requested[end] = true;
        if link.closing_end.is_some() {
            // The previous epoch has to end first.
            self.limit(id);
        } else if !link.connecting && !link.limited {
            self.begin_to_connect(id);
        }
    }

    /// Carries out [`Output::Unlink`](ovid_agent::Output::Unlink).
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

    /// Sends the end of a link behind the messages in flight.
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

    /// All messages in one direction of a link have arrived. If the sender had closed the link, it ends now.
    pub(super) fn lane_ended(&mut self, lane: LaneId) {
        if self.links.get(lane.link).closed_by(lane.from_end) {
            self.take_down(lane.link, Why::Closed);
        }
    }

    /// Handles an attempt to connect that failed. Persistent links are connected again when the obstacle is
    /// gone.
    pub(super) fn connecting_failed(&mut self, id: LinkId) {
        let link = self.links.get(id);
        if link.persistent || !link.is_requested() {
            return;
        }
        if link.ends.iter().any(|&peer| !self.is_alive(peer)) {
            self.answer_unreachable(id);
        } else {
            self.limit(id);
        }
    }

    /// Limits how long the agents that requested a link wait for an answer.
    fn limit(&mut self, id: LinkId) {
        let link = self.links.get_mut(id);
        if !link.limited {
            link.limited = true;
            let generation = link.generation;
            self.push(self.now + CONNECTING_LIMIT, Event::GiveUp { link: id, generation });
        }
    }

    /// Connecting has taken too long.
    pub(super) fn stop_connecting(&mut self, id: LinkId, generation: u32) {
        if self.links.current(id, generation).is_some() {
            self.answer_unreachable(id);
        }
    }

    /// Notifies the agents that requested a link that the peer is unreachable.
    fn answer_unreachable(&mut self, id: LinkId) {
        let link = self.links.get_mut(id);
        let (ends, requested) = (link.ends, std::mem::take(&mut link.requested));
        link.limited = false;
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

    /// Queues the notification that a link is down until the agent's outputs are carried out.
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
