//! Links to nodes outside the active view: prospective and former neighbours.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Epoch, Why};

use super::{HyParView, NEVER};
use crate::{Effect, Id, Reason};

/// The request that a node sends as its first message on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// `JOIN`.
    Join,
    /// `JOINREPLY`.
    JoinReply,
    /// `NEIGHBOUR`, to fill a free slot in the active view. Its priority is chosen when the message is sent.
    Neighbour,
    /// A high-priority `NEIGHBOUR` to a node in another island (a disconnected component of the overlay).
    Bridge,
    /// A request to replace an existing neighbour with a closer one (X-BOT; see `optimise.rs`).
    Exchange,
}

impl RequestKind {
    /// Whether the request only serves to fill a free slot, and so is pointless once the active view is full.
    pub(super) fn fills(self) -> bool {
        self == Self::Neighbour
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Link<I> {
    pub(super) peer: I,
    /// The link's epoch, which distinguishes it from earlier links to the same peer. Not valid while the link
    /// is connecting.
    pub(super) epoch: Epoch,
    pub(super) stage: Stage,
    /// The time at which the link times out.
    pub(super) deadline: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The link is being opened in order to send this request.
    Connecting(RequestKind),
    /// The link is up and the request has been sent.
    Requested(RequestKind),
    /// The peer opened the link and has not sent its request yet.
    Incoming,
    /// The peer opened the link, and this node has agreed to replace an existing neighbour with the peer
    /// (X-BOT).
    Promised,
    /// The peer is a former neighbour that has been sent `DISCONNECT`. Its messages still reach the upper
    /// layer, such as the broadcast protocol. That layer learns of the removal when the link closes.
    Draining,
    /// No more messages are expected. Either the peer is about to close the link, or this node has closed it.
    Closing,
}

/// All links to non-neighbours, oldest first. The list is short and usually empty.
#[derive(Debug)]
pub(super) struct Links<I>(Vec<Link<I>>);

impl<I> Default for Links<I> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<I: Id> Links<I> {
    #[inline]
    pub(super) fn find(&self, peer: I) -> Option<usize> {
        self.0.iter().position(|link| link.peer == peer)
    }

    pub(super) fn push(&mut self, link: Link<I>) {
        self.0.push(link);
    }

    pub(super) fn pop(&mut self) -> Option<Link<I>> {
        self.0.pop()
    }

    pub(super) fn remove(&mut self, index: usize) -> Link<I> {
        let link = self.0.remove(index);
        if self.0.is_empty() && self.0.capacity() > LINKS_KEPT {
            self.0 = Vec::new();
        }
        link
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, Link<I>> {
        self.0.iter()
    }

    /// The index of a link that has timed out.
    pub(super) fn due(&self, now: Time) -> Option<usize> {
        self.0.iter().position(|link| link.deadline <= now)
    }

    /// Extends all deadlines.
    pub(super) fn postpone(&mut self, by: Duration) {
        self.0.iter_mut().for_each(|link| link.deadline = link.deadline + by);
    }

    pub(super) fn deadline(&self) -> Time {
        self.0.iter().map(|link| link.deadline).min().unwrap_or(NEVER)
    }
}

impl<I> Index<usize> for Links<I> {
    type Output = Link<I>;

    fn index(&self, index: usize) -> &Link<I> {
        &self.0[index]
    }
}

impl<I> IndexMut<usize> for Links<I> {
    fn index_mut(&mut self, index: usize) -> &mut Link<I> {
        &mut self.0[index]
    }
}

impl<I> Link<I> {
    /// The request pending on this link.
    pub(super) fn request_kind(&self) -> Option<RequestKind> {
        match self.stage {
            Stage::Connecting(kind) | Stage::Requested(kind) => Some(kind),
            Stage::Incoming | Stage::Promised | Stage::Draining | Stage::Closing => None,
        }
    }

    /// Whether the link has a pending request that will take a slot in the active view if it is accepted.
    pub(super) fn reserves_slot(&self) -> bool {
        matches!(self.stage, Stage::Requested(kind) if kind != RequestKind::Exchange)
    }
}

impl<I: Id> HyParView<I> {
    /// Closes a link from this end. No new request is sent to the peer until `link_down` confirms that the
    /// link is closed.
    pub(super) fn close(&mut self, now: Time, index: usize) {
        let link = &mut self.links[index];
        link.stage = Stage::Closing;
        link.deadline = now + self.options.timeout;
        self.effects.push_back(Effect::Unlink(link.peer));
    }

    /// Handles the loss of a link to a non-neighbour.
    pub(super) fn on_link_down(&mut self, now: Time, index: usize, why: Why) {
        let link = self.links.remove(index);
        match link.stage {
            Stage::Draining => self.effects.push_back(Effect::Down(link.peer, Reason::Demoted)),
            // If two nodes connect to each other simultaneously, one of the two links is closed. If the
            // closed link carried this node's request, resend the request on the other link.
            Stage::Requested(kind) if why == Why::Closed && kind != RequestKind::Exchange => {
                let deadline = now + self.options.timeout / 16;
                self.links.push(Link { stage: Stage::Connecting(kind), deadline, ..link });
            }
            Stage::Connecting(kind) | Stage::Requested(kind) => {
                self.request_failed(now, link.peer, kind, why);
            }
            Stage::Incoming | Stage::Promised | Stage::Closing => {}
        }
        self.cancel_exchange(now, link.peer);
        // While this link existed, the peer could not be asked to become a neighbour. Now it can.
        if self.active.is_empty() {
            self.refill(now);
        }
    }

    /// Handles a link that has timed out.
    pub(super) fn on_link_timeout(&mut self, now: Time, index: usize) {
        self.effects.push_back(Effect::Unlink(self.links[index].peer));
        self.on_link_down(now, index, Why::Broken);
    }

    /// Closes the oldest idle link if there are too many. A link is idle if its stage is `Incoming`,
    /// `Closing` or `Draining`. Without this limit, peers could open any number of links.
    pub(super) fn make_room_for_a_link(&mut self) {
        let idle = |link: &Link<I>| matches!(link.stage, Stage::Incoming | Stage::Closing | Stage::Draining);
        if self.links.iter().filter(|link| idle(link)).count() < LINKS_IDLE_MAX {
            return;
        }
        if let Some(index) = self.links.iter().position(idle) {
            let link = self.links.remove(index);
            if link.stage == Stage::Draining {
                self.effects.push_back(Effect::Down(link.peer, Reason::Demoted));
            }
            self.effects.push_back(Effect::Unlink(link.peer));
        }
    }
}

/// The maximum number of idle links.
pub(super) const LINKS_IDLE_MAX: usize = 128;

/// An empty list of links keeps its allocation if the capacity is at most this.
const LINKS_KEPT: usize = 4;
