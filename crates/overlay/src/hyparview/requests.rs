//! How a node gets neighbours (Section 4.3). Each request has a link of its own, and pauses separate the attempts.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Epoch, Why};

use super::links::{Link, RequestKind, Stage};
use super::{HyParView, NEVER};
use crate::{Control, Effect, Id};

/// The schedule of the requests. A *round* ends when every known node has been asked.
#[derive(Debug)]
pub(super) struct Requests<I> {
    /// The contacts that were passed to `join`, in order. They are kept until the node leaves.
    pub(super) contacts: Vec<I>,
    /// Whether a contact has to be asked even if the node has neighbours.
    pub(super) joining: bool,
    /// The number of rounds in which no contact answered a node that had neighbours.
    pub(super) joining_rounds: u8,
    /// The index of the next contact to ask.
    pub(super) contact: usize,
    /// The number of contacts asked in this round.
    pub(super) contacts_asked: usize,
    /// Every known node was asked without success. Until the pause is over, only new ids are asked.
    round_over: bool,
    /// The number of consecutive rounds without success.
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
    /// Opens a link for a request. Returns false if there is another link to the peer that has to be closed first.
    pub(super) fn request(&mut self, now: Time, peer: I, kind: RequestKind) -> bool {
        if let Some(index) = self.links.find(peer) {
            return match &mut self.links[index].stage {
                // If two requests to the same node coincide, the stronger one is made.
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

    /// The link is up: sends the request.
    pub(super) fn send_request(&mut self, now: Time, index: usize, epoch: Epoch, kind: RequestKind) {
        // High priority only if the node has no neighbour (Section 4.3), and no open request that may give it one.
        let high = self.active.is_empty() && !self.links.iter().any(Link::reserves_place);
        // An isolated node asks several others at the same time. This one was slower than another.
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
        // A request without an answer is always accepted.
        if !self.own_dialect() && matches!(kind, RequestKind::Join | RequestKind::JoinReply) {
            self.admit(now, index);
            self.notify_up(peer);
        }
    }

    /// `NEIGHBOUR`: a node asks to become a neighbour (Section 4.3).
    pub(super) fn on_neighbour_request(&mut self, now: Time, index: usize, high: bool) {
        let link = self.links[index];
        let also_requested = link.reserves_place();
        // Places for which this node has open requests are reserved, so that they are still free when the answers
        // come.
        let promised = self.links.iter().filter(|link| link.reserves_place()).count();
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

    /// The answer to a request has come.
    pub(super) fn on_neighbour_reply(&mut self, now: Time, index: usize, kind: RequestKind, accept: bool) {
        let peer = self.links[index].peer;
        if !accept {
            self.counts.declined = self.counts.declined.wrapping_add(1);
            self.close(now, index);
            // A node that declines stays in the passive view. The pause has a random length, so that nodes which look
            // for neighbours at the same time do not decline each other for ever.
            self.pause(now);
            return self.refill(now);
        }
        self.counts.accepted = self.counts.accepted.wrapping_add(1);
        if kind.fills() && self.active.len() >= self.options.active_size {
            // The free places were taken in the meantime by nodes that had to be accepted.
            self.send(peer, Control::Disconnect);
            self.links[index].stage = Stage::Closing;
            self.links[index].deadline = now + self.options.timeout;
            return;
        }
        self.admit(now, index);
        self.notify_up(peer);
    }

    /// A request has failed: the node cannot be reached, or does not answer.
    pub(super) fn request_failed(&mut self, now: Time, peer: I, kind: RequestKind, why: Why) {
        self.counts.failed = self.counts.failed.wrapping_add(1);
        // Section 4.3: a node that cannot be reached is removed from the passive view.
        if why != Why::Closed
            && self.passive.remove(peer)
            && (why != Why::Unreachable || self.active.is_empty())
        {
            // If an isolated node can reach no other, it may itself be the one that is cut off.
            self.remember_lost(peer);
        }
        if kind == RequestKind::Neighbour || kind == RequestKind::Join {
            self.refill(now);
        }
    }

    /// Makes the node on this link a neighbour, in place of another one if the active view is full.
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

    /// Notifies the layer of a new neighbour. This comes after the answer on the link.
    pub(super) fn notify_up(&mut self, peer: I) {
        self.effects.push_back(Effect::Up(peer));
    }

    /// Cancels requests whose links are not up yet, if there is no free place for them any more.
    fn drop_needless_requests(&mut self) {
        let needless = |link: &Link<I>| link.stage == Stage::Connecting(RequestKind::Neighbour);
        while let Some(index) = self.links.iter().position(needless) {
            let link = self.links.remove(index);
            self.effects.push_back(Effect::Unlink(link.peer));
        }
    }

    /// A place in the active view has become free.
    pub(super) fn neighbour_lost(&mut self, now: Time) {
        // A long pause may come from many failures before; it does not apply to the new situation.
        if self.requests.round_over {
            self.requests.rounds = 0;
            self.requests_at = self.requests_at.min(now + self.round_pause());
        } else if self.active.is_empty() {
            self.refresh();
        }
        self.refill(now);
    }

    /// Requests neighbours for free places. At most half of the places, rounded up, have a request at a time, so that
    /// other nodes that ask find free places, too.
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
            let asking = count(|kind| matches!(kind, RequestKind::Neighbour | RequestKind::Join));
            let free = self.options.active_size.saturating_sub(self.active.len() + promised);
            if asking >= free.div_ceil(2) {
                return;
            }
            let Some((candidate, kind)) = self.candidate() else {
                if asking == 0 && !self.requests.round_over {
                    self.end_round(now);
                }
                return;
            };
            self.request(now, candidate, kind);
        }
    }

    /// The next node to ask. It comes from the passive view. If that is not full, for example because most nodes have
    /// failed, a node from the memory is next. An isolated node also asks its contacts.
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
        if !alone || self.is_joining_somebody() {
            return None;
        }
        self.next_contact().map(|contact| (contact, RequestKind::Join))
    }

    /// The next contact that was not asked in this round.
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

    /// Whether a contact is being asked. Contacts are asked one at a time, because each one that accepts removes a
    /// neighbour and announces the joining node to all others.
    fn is_joining_somebody(&self) -> bool {
        self.links.iter().any(|link| link.request_kind() == Some(RequestKind::Join))
    }

    /// Asks the next contact, unless there is an open request to one.
    fn request_contact(&mut self, now: Time) {
        if self.is_joining_somebody() {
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

    /// A short pause of random length.
    fn pause(&mut self, now: Time) {
        if !self.requests.round_over {
            self.requests_at = now + self.rng.duration(Duration::ZERO, self.options.timeout / 128);
        }
    }

    /// Every known node was asked. A pause of random length follows, which becomes longer with each round.
    pub(super) fn end_round(&mut self, now: Time) {
        let contacts =
            !self.requests.contacts.is_empty() && (self.requests.joining || self.active.is_empty());
        if self.passive.is_empty() && self.memory.is_empty() && !contacts {
            // No other node is known until a shuffle brings new ids.
            return;
        }
        self.requests.round_over = true;
        self.requests.rounds = (self.requests.rounds + 1).min(ROUNDS_MAX);
        if self.requests.joining && !self.active.is_empty() {
            // This node has neighbours, so it need not ask a contact for ever that never answers.
            self.requests.joining_rounds += 1;
            self.requests.joining = self.requests.joining_rounds < ROUNDS_MAX;
        }
        self.requests_at = now + self.round_pause();
    }

    /// Begins a new round, in which every node may be asked again.
    fn refresh(&mut self) {
        self.passive.refresh();
        self.memory.peers().refresh();
        self.requests.contacts_asked = 0;
    }

    fn round_pause(&mut self) -> Duration {
        let longest = (self.options.timeout / 16) * (1 << self.requests.rounds);
        self.rng.duration(longest / 2, longest)
    }

    /// A pause is over.
    pub(super) fn end_pause(&mut self, now: Time) {
        self.requests_at = NEVER;
        if std::mem::take(&mut self.requests.round_over) {
            self.refresh();
        }
        self.refill(now);
    }
}

/// The pause between rounds doubles this many times, up to four times the time-out of a request.
const ROUNDS_MAX: u8 = 6;
