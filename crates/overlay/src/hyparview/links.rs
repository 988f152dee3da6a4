//! The links to nodes that are not neighbours: each belongs to a future or a former neighbour.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Epoch, Why};

use super::{HyParView, NEVER};
use crate::{Effect, Id, Reason};

/// The request that a node makes with its first message on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// `JOIN`.
    Join,
    /// `JOINREPLY`.
    JoinReply,
    /// `NEIGHBOUR`, to fill a free place. The priority is determined when the message is sent.
    Neighbour,
    /// `NEIGHBOUR` of high priority to a node in another island.
    Bridge,
    /// A request to become a neighbour in place of another one (X-BOT).
    Exchange,
}

impl RequestKind {
    /// Whether the request only fills a free place, and is pointless if there is none any more.
    pub(super) fn fills(self) -> bool {
        self == Self::Neighbour
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Link<I> {
    pub(super) peer: I,
    /// The epoch of the link; meaningless while it is being opened.
    pub(super) epoch: Epoch,
    pub(super) stage: Stage,
    /// The time at which the link is given up.
    pub(super) deadline: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The link is being opened in order to make this request.
    Connecting(RequestKind),
    /// The link is up, and the request was sent.
    Requested(RequestKind),
    /// The peer has opened the link, and has not made its request yet.
    Incoming,
    /// The peer has opened the link, and this node has agreed to make it a neighbour in place of another one.
    Promised,
    /// The peer was a neighbour, and was sent `DISCONNECT`. Messages from it still reach the layer, which is notified
    /// when the link is closed.
    Draining,
    /// No more messages are expected. The peer closes the link, or this node has done so.
    Closing,
}

/// All such links, the oldest first. There are few at a time, mostly none.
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

    /// A link whose deadline has passed.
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
    /// The open request on this link.
    pub(super) fn request_kind(&self) -> Option<RequestKind> {
        match self.stage {
            Stage::Connecting(kind) | Stage::Requested(kind) => Some(kind),
            Stage::Incoming | Stage::Promised | Stage::Draining | Stage::Closing => None,
        }
    }

    /// Whether an answer is pending that makes the peer a neighbour if there is a free place.
    pub(super) fn reserves_place(&self) -> bool {
        matches!(self.stage, Stage::Requested(kind) if kind != RequestKind::Exchange)
    }
}

impl<I: Id> HyParView<I> {
    /// Closes a link from this end. There is no request to the peer over a new link before the host has confirmed
    /// that this one is closed.
    pub(super) fn close(&mut self, now: Time, index: usize) {
        let link = &mut self.links[index];
        link.stage = Stage::Closing;
        link.deadline = now + self.options.timeout;
        self.effects.push_back(Effect::Unlink(link.peer));
    }

    /// A link to a node that is not a neighbour is down.
    pub(super) fn link_is_down(&mut self, now: Time, index: usize, why: Why) {
        let link = self.links.remove(index);
        match link.stage {
            Stage::Draining => self.effects.push_back(Effect::Down(link.peer, Reason::Demoted)),
            // If two nodes open links to each other at the same time, one of the links is closed. It may be the one
            // with the request, which is then repeated on the other.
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
        // A node that was passed over because of this link can be asked again.
        if self.active.is_empty() {
            self.refill(now);
        }
    }

    /// The deadline of a link has passed.
    pub(super) fn link_is_late(&mut self, now: Time, index: usize) {
        self.effects.push_back(Effect::Unlink(self.links[index].peer));
        self.link_is_down(now, index, Why::Broken);
    }

    /// Closes the oldest link without a request of this node if there are too many of them. Otherwise other nodes
    /// could open any number.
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

/// The most open links without a request of this node.
pub(super) const LINKS_IDLE_MAX: usize = 128;

/// The capacity that is kept when there are no links.
const LINKS_KEPT: usize = 4;
