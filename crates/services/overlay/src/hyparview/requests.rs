//! Fills the active view by sending neighbour requests (`HyParView` paper, DSN 2007, Section 4.3). Each
//! request uses its own link, and retries back off.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Epoch, Why};

use super::links::{Link, RequestKind, Stage};
use super::{HyParView, NEVER};
use crate::{Control, Effect, Id};

/// The retry state for neighbour requests. A *round* ends when every known node has been tried.
#[derive(Debug)]
pub(super) struct Requests<I> {
    /// The contacts passed to `join`, in order. They are kept until the node leaves.
    pub(super) contacts: Vec<I>,
    /// Whether to send `JOIN` to a contact even if the node already has neighbours.
    pub(super) joining: bool,
    /// The number of rounds in which no contact replied while the node had neighbours.
    pub(super) joining_rounds: u8,
    /// The index of the next contact to try.
    pub(super) contact: usize,
    /// The number of contacts tried in this round.
    pub(super) contacts_asked: usize,
    /// Whether every known node has been tried without success. If so, only newly learned ids are tried until
    /// the backoff ends.
    round_over: bool,
    /// The number of consecutive failed rounds.
    rounds: u8,
}

impl<I> Default for Requests<I> {
    fn default() -> Self {
        let (contacts, joining, contact, contacts_asked) = (Vec::new(), false, 0, 0);
        let (round_over, rounds, joining_rounds) = (false, 0, 0);
        Self { contacts, joining, joining_rounds, contact, contacts_asked, round_over, rounds }
    }
}

impl<I: Id> HyParView<I> {
    /// Opens a link for a request. Returns false if an existing link to the peer has to close first.
    pub(super) fn request(&mut self, now: Time, peer: I, kind: RequestKind) -> bool {
        if let Some(index) = self.links.find(peer) {
            return match &mut self.links[index].stage {
                // A request to this node is already waiting for its link. If it is a plain `NEIGHBOUR`, the
                // new request replaces it.
                Stage::Connecting(old) => {
                    if old.fills() {
                        *old = kind;
                    }
                    true
                }
                Stage::Requested(_) => true,
                Stage::Incoming | Stage::Promised | Stage::Draining | Stage::Closing => false,
            };
        }
        self.counts.requests = self.counts.requests.wrapping_add(1);
        let (epoch, stage) = (Epoch::default(), Stage::Connecting(kind));
        self.links.push(Link { peer, epoch, stage, deadline: now + self.options.timeout });
        self.effects.push_back(Effect::Link(peer));
        true
    }

    /// Sends the request once its link is up.
    pub(super) fn send_request(&mut self, now: Time, index: usize, epoch: Epoch, kind: RequestKind) {
        // The priority is high only if the node has no neighbours (Section 4.3) and no other request is
        // awaiting its reply.
        let high = self.active.is_empty() && !self.links.iter().any(Link::reserves_slot);
        // An isolated node connects to several peers in parallel. If it has already sent a request to another
        // peer, or has gained a neighbour, downgrade this `JOIN` to a `NEIGHBOUR` request.
        let kind = if kind == RequestKind::Join && !high && !self.requests.joining {
            RequestKind::Neighbour
        } else {
            kind
        };
        let link = &mut self.links[index];
        link.epoch = epoch;
        link.stage = Stage::Requested(kind);
        let peer = link.peer;
        let control = match kind {
            RequestKind::Join => Control::Join,
            RequestKind::JoinReply => Control::JoinReply,
            RequestKind::Neighbour => Control::Neighbour { high },
            RequestKind::Bridge => Control::Neighbour { high: true },
            RequestKind::Exchange => self.on_exchange_link_up(now),
        };
        self.send(peer, control);
        // The wire protocol of the Erlang implementation `gen_hypar` does not acknowledge these requests, so
        // they count as accepted immediately.
        if !self.own_dialect() && matches!(kind, RequestKind::Join | RequestKind::JoinReply) {
            self.admit(now, index);
            self.notify_up(peer);
        }
    }

    /// Handles `NEIGHBOUR`: the sender asks to become a neighbour (Section 4.3).
    pub(super) fn on_neighbour_request(&mut self, now: Time, index: usize, high: bool) {
        let link = self.links[index];
        let also_requested = link.reserves_slot();
        // Each of this node's pending requests reserves a slot in the active view, so that the slot is still
        // free when the reply arrives.
        let promised = self.links.iter().filter(|link| link.reserves_slot()).count();
        let accept = high || also_requested || self.active.len() + promised < self.options.active_size;
        if accept {
            self.admit(now, index);
        } else {
            self.links[index].stage = Stage::Closing;
            self.links[index].deadline = now + self.options.timeout;
        }
        self.send(link.peer, Control::NeighbourReply { accept });
        if accept {
            self.notify_up(link.peer);
        }
    }

    /// Handles the reply to a neighbour request.
    pub(super) fn on_neighbour_reply(&mut self, now: Time, index: usize, kind: RequestKind, accept: bool) {
        let peer = self.links[index].peer;
        if !accept {
            self.counts.declined = self.counts.declined.wrapping_add(1);
            self.close(now, index);
            // A node that declines stays in the passive view. The backoff is random, so that nodes looking
            // for neighbours at the same time do not decline each other for ever.
            self.back_off_briefly(now);
            return self.refill(now);
        }
        self.counts.accepted = self.counts.accepted.wrapping_add(1);
        if kind.fills() && self.active.len() >= self.options.active_size {
            // While this request was pending, joins and high-priority requests, which cannot be declined,
            // took the remaining slots in the active view. So disconnect from the peer, although it has
            // accepted.
            self.send(peer, Control::Disconnect);
            self.links[index].stage = Stage::Closing;
            self.links[index].deadline = now + self.options.timeout;
            return;
        }
        self.admit(now, index);
        self.notify_up(peer);
    }

    /// Handles a request that failed because the peer was unreachable or did not reply.
    pub(super) fn request_failed(&mut self, now: Time, peer: I, kind: RequestKind, why: Why) {
        self.counts.failed = self.counts.failed.wrapping_add(1);
        // Section 4.3: an unreachable node is removed from the passive view.
        if why != Why::Closed
            && self.passive.remove(peer)
            && (why != Why::Unreachable || self.active.is_empty())
        {
            // If an isolated node cannot reach a peer, the isolated node itself may be at fault. So keep the
            // peer in the memory, the reserve of ids beyond the passive view.
            self.remember_lost(peer);
        }
        if kind == RequestKind::Neighbour || kind == RequestKind::Join {
            self.refill(now);
        }
    }

    /// Adds the peer of the link at `index` to the active view, evicting a neighbour if the view is full.
    pub(super) fn admit(&mut self, now: Time, index: usize) {
        let Link { peer, epoch, .. } = self.links.remove(index);
        self.cancel_exchange(now, peer);
        self.make_room(now);
        self.active.push(self.options.active_size, peer, now, epoch);
        self.passive.remove(peer);
        if self.requests.joining && self.requests.contacts.contains(&peer) {
            self.requests.joining = false;
        }
        if self.active.len() >= self.options.active_size {
            self.requests.rounds = 0;
            self.drop_needless_requests();
        }
    }

    /// Notifies the upper layer of a new neighbour. Call this after queueing the handshake reply.
    pub(super) fn notify_up(&mut self, peer: I) {
        self.effects.push_back(Effect::Up(peer));
    }

    /// Cancels `NEIGHBOUR` requests that are still connecting, once the active view is full.
    fn drop_needless_requests(&mut self) {
        let needless = |link: &Link<I>| link.stage == Stage::Connecting(RequestKind::Neighbour);
        while let Some(index) = self.links.iter().position(needless) {
            let link = self.links.remove(index);
            self.effects.push_back(Effect::Unlink(link.peer));
        }
    }

    /// Reacts to a slot in the active view becoming free.
    pub(super) fn neighbour_lost(&mut self, now: Time) {
        // A long backoff caused by earlier failures should not delay replacing this neighbour.
        if self.requests.round_over {
            self.requests.rounds = 0;
            self.requests_at = self.requests_at.min(now + self.round_backoff());
        } else if self.active.is_empty() {
            self.refresh();
        }
        self.refill(now);
    }

    /// Sends requests to fill free slots in the active view. Each pending request reserves a slot, so
    /// requests are sent for at most half of the free slots, rounded up. The other slots stay available for
    /// incoming requests.
    pub(super) fn refill(&mut self, now: Time) {
        if !self.running || (!self.requests.round_over && self.requests_at != NEVER && now < self.requests_at)
        {
            return;
        }
        if self.requests.joining {
            self.request_contact(now);
        }
        loop {
            let count = |fits: fn(RequestKind) -> bool| {
                self.links.iter().filter(|link| link.request_kind().is_some_and(fits)).count()
            };
            let promised = count(|kind| matches!(kind, RequestKind::JoinReply | RequestKind::Bridge))
                + self.links.iter().filter(|link| link.stage == Stage::Promised).count();
            let pending = count(|kind| matches!(kind, RequestKind::Neighbour | RequestKind::Join));
            let free = self.options.active_size.saturating_sub(self.active.len() + promised);
            if pending >= free.div_ceil(2) {
                return;
            }
            let Some((candidate, kind)) = self.candidate() else {
                if pending == 0 && !self.requests.round_over {
                    self.end_round(now);
                }
                return;
            };
            self.request(now, candidate, kind);
        }
    }

    /// Picks the next node to try. The passive view comes first. The memory comes next, but only if this node
    /// is isolated or its passive view is not full, for example after a mass failure. An isolated node
    /// finally falls back on its contacts.
    fn candidate(&mut self) -> Option<(I, RequestKind)> {
        while let Some(id) = self.passive.take_fresh(&mut self.rng) {
            if self.links.find(id).is_none() {
                return Some((id, RequestKind::Neighbour));
            }
        }
        let alone = self.active.is_empty();
        if self.passive.is_full() && !alone {
            return None;
        }
        while let Some(id) = self.memory.peers().take_fresh(&mut self.rng) {
            let known = id == self.me || self.is_active(id) || self.passive.contains(id);
            if !known && self.links.find(id).is_none() {
                return Some((id, if alone { RequestKind::Join } else { RequestKind::Neighbour }));
            }
        }
        if !alone || self.is_join_pending() {
            return None;
        }
        self.next_contact().map(|contact| (contact, RequestKind::Join))
    }

    /// The next contact that has not been tried in this round.
    fn next_contact(&mut self) -> Option<I> {
        let count = self.requests.contacts.len();
        while self.requests.contacts_asked < count {
            let contact = self.requests.contacts[self.requests.contact % count];
            self.requests.contact = self.requests.contact % count + 1;
            self.requests.contacts_asked += 1;
            if self.links.find(contact).is_none() && !self.is_active(contact) {
                return Some(contact);
            }
        }
        None
    }

    /// Whether a `JOIN` is pending. Contacts are tried one at a time, because each contact that accepts
    /// evicts a neighbour and announces the joiner to all its other neighbours.
    fn is_join_pending(&self) -> bool {
        self.links.iter().any(|link| link.request_kind() == Some(RequestKind::Join))
    }

    /// Sends `JOIN` to the next contact, unless a `JOIN` is already pending.
    fn request_contact(&mut self, now: Time) {
        if self.is_join_pending() {
            return;
        }
        match self.next_contact() {
            Some(contact) => {
                self.request(now, contact, RequestKind::Join);
            }
            None if !self.requests.round_over => self.end_round(now),
            None => {}
        }
    }

    /// Delays the next request by a short random time.
    fn back_off_briefly(&mut self, now: Time) {
        if !self.requests.round_over {
            self.requests_at = now + self.rng.duration(Duration::ZERO, self.options.timeout / 128);
        }
    }

    /// Ends a round in which every known node was tried, and starts a randomised exponential backoff.
    pub(super) fn end_round(&mut self, now: Time) {
        let contacts =
            !self.requests.contacts.is_empty() && (self.requests.joining || self.active.is_empty());
        if self.passive.is_empty() && self.memory.is_empty() && !contacts {
            // There is no node to retry until a shuffle brings new ids.
            return;
        }
        self.requests.round_over = true;
        self.requests.rounds = (self.requests.rounds + 1).min(ROUNDS_MAX);
        if self.requests.joining && !self.active.is_empty() {
            // The node has neighbours, so it can eventually give up on contacts that never reply.
            self.requests.joining_rounds += 1;
            self.requests.joining = self.requests.joining_rounds < ROUNDS_MAX;
        }
        self.requests_at = now + self.round_backoff();
    }

    /// Starts a new round, in which every node may be tried again.
    fn refresh(&mut self) {
        self.passive.refresh();
        self.memory.peers().refresh();
        self.requests.contacts_asked = 0;
    }

    fn round_backoff(&mut self) -> Duration {
        let longest = (self.options.timeout / 16) * (1 << self.requests.rounds);
        self.rng.duration(longest / 2, longest)
    }

    /// Resumes requests after a backoff.
    pub(super) fn end_backoff(&mut self, now: Time) {
        self.requests_at = NEVER;
        if std::mem::take(&mut self.requests.round_over) {
            self.refresh();
        }
        self.refill(now);
    }
}

/// The backoff between rounds doubles this many times, up to four times the request timeout.
const ROUNDS_MAX: u8 = 6;
