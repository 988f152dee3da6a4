//! The join procedure (`HyParView` paper, DSN 2007, Section 4.2).

use ovid_agent::time::Time;

use super::HyParView;
use super::links::RequestKind;
use crate::{Control, Id};

impl<I: Id> HyParView<I> {
    /// Joins the overlay through `contact`. Each call adds a contact, and the contacts are tried in turn
    /// until one replies. The node keeps its contacts until it leaves, so that it can rejoin if it becomes
    /// isolated.
    pub fn join(&mut self, now: Time, contact: I) {
        self.start(now);
        if contact == self.me {
            return;
        }
        self.counts.joins = self.counts.joins.wrapping_add(1);
        let contacts = &mut self.requests.contacts;
        let known = contacts.iter().position(|other| *other == contact);
        if known.is_none() {
            if contacts.len() >= CONTACTS_MAX {
                contacts.remove(0);
            }
            contacts.push(contact);
        }
        if self.neighbour(contact).is_some() {
            return;
        }
        let contacts = &mut self.requests;
        if !contacts.joining {
            contacts.joining = true;
            contacts.joining_rounds = 0;
            // Try the new contact immediately, even if a round of requests has just failed.
            contacts.contact = known.unwrap_or(contacts.contacts.len() - 1);
            contacts.contacts_asked = contacts.contacts_asked.min(contacts.contacts.len() - 1);
        }
        self.refill(now);
    }

    /// Forgets a node that is known to have stopped: removes it from the passive view and the memory and, if
    /// `contact` is true, from the contacts.
    pub fn forget(&mut self, peer: I, contact: bool) {
        self.passive.remove(peer);
        self.memory.peers().remove(peer);
        if contact {
            self.requests.contacts.retain(|other| *other != peer);
        }
    }

    /// Handles `JOIN`, which is always accepted. The new node becomes a neighbour and is announced to all
    /// other neighbours with `FORWARDJOIN`. If the active view is full, another neighbour is evicted first.
    pub(super) fn on_join(&mut self, now: Time, index: usize) {
        let joiner = self.links[index].peer;
        self.admit(now, index);
        self.acknowledge(joiner);
        self.notify_up(joiner);
        let ttl = self.options.arwl;
        for index in 0..self.active.len() {
            let peer = self.active.peers()[index];
            if peer != joiner {
                self.send_to_neighbour(now, peer, Control::ForwardJoin { joiner, ttl });
            }
        }
    }

    /// Handles `FORWARDJOIN`: ends the random walk here, or forwards it to a random neighbour.
    pub(super) fn on_forward_join(&mut self, now: Time, from: I, joiner: I, ttl: u8) {
        if joiner == self.me {
            return self.ignore();
        }
        let ttl = ttl.min(self.options.arwl);
        if ttl == 0 || self.active.len() <= 1 {
            return self.adopt(now, joiner);
        }
        if ttl == self.options.prwl {
            self.add_passive(joiner, true);
        }
        match self.random_neighbour([from, joiner]) {
            Some(next) => {
                self.send_to_neighbour(now, next, Control::ForwardJoin { joiner, ttl: ttl - 1 });
            }
            // There is no neighbour to forward to, because the only ones are the sender and the joiner. The
            // paper does not cover this case. The joiner is already in the active view, so `adopt` does
            // nothing.
            None => self.adopt(now, joiner),
        }
    }

    /// Ends a `FORWARDJOIN` walk by sending `JOINREPLY` to the joiner, which becomes a neighbour once it
    /// replies.
    fn adopt(&mut self, now: Time, joiner: I) {
        if self.neighbour(joiner).is_some() {
            return;
        }
        let adopting =
            self.links.iter().filter(|link| link.request_kind() == Some(RequestKind::JoinReply)).count();
        if adopting >= self.options.active_size || !self.request(now, joiner, RequestKind::JoinReply) {
            self.add_passive(joiner, true);
        }
    }

    /// Acknowledges a request that is always accepted (`JOIN` or `JOINREPLY`). The wire protocol of
    /// `gen_hypar`, an Erlang implementation, has no such acknowledgement, so nothing is sent in that
    /// dialect.
    pub(super) fn acknowledge(&mut self, peer: I) {
        if self.own_dialect() {
            self.send(peer, Control::NeighbourReply { accept: true });
        }
    }
}

/// The maximum number of contacts to keep.
const CONTACTS_MAX: usize = 10_000;
