//! Joins an overlay through a contact, which is a server that is already a member. Contacts are given at
//! startup or in a master's `join` command.

use std::net::IpAddr;

use ovid_agent::grid::BoxAddress;
use ovid_agent::time::Time;

use super::OverlayRole;
use crate::server::core::Core;
use crate::server::outputs::Action;

impl Core<OverlayRole> {
    /// Sends a join request to a contact, after resolving its host name if it has one.
    pub(super) fn ask_contact(&mut self, contact: BoxAddress, now: Time) {
        if contact.is_named() {
            self.role.contacts.add(contact, now);
            self.look_up_contacts(now);
        } else {
            self.with_node(now, |node| node.join(now, contact));
        }
    }

    /// Requests the lookups that are due.
    pub(super) fn look_up_contacts(&mut self, now: Time) {
        let is_alone = self.role.is_alone();
        for host in self.role.contacts.due(now, is_alone) {
            self.outputs.act(Action::LookUp(host));
        }
    }

    /// Handles the addresses `at` to which `host` has resolved: joins through the contacts on that host, at
    /// each address.
    pub(in crate::server) fn contact_located(&mut self, host: IpAddr, at: &[IpAddr], now: Time) {
        let is_alone = self.role.is_alone();
        let (contacts, own) = (self.role.contacts.found(host, is_alone), self.role.address);
        for name in contacts {
            let places = at.iter().map(|ip| BoxAddress::new((*ip, name.port()).into()));
            for place in places.filter(|place| *place != own) {
                if !self.role.node.reaches(place.ip()) {
                    continue;
                }
                self.with_node(now, |node| node.join(now, place));
            }
        }
    }

    /// Queues a master's request to join through `contact`. Returns `false` if the queue is full.
    pub(super) fn ask_to_join(&mut self, contact: BoxAddress, now: Time) -> bool {
        let fits = self.role.joins.ask(contact);
        self.start_due_joins(now);
        fits
    }

    /// Starts the joins that are due, and reports those that timed out.
    pub(super) fn start_due_joins(&mut self, now: Time) {
        loop {
            let role = &mut *self.role;
            let is_alone = role.is_alone();
            let Some(contact) = role.joins.next(is_alone, now) else { break };
            if !role.node.membership().is_active(contact) {
                // Allow time for the dial and the request, and for a second attempt if the contact switches
                // links meanwhile.
                role.joins.asked.insert(contact, now + role.timeout * 2);
                self.with_node(now, |node| node.join(now, contact));
            }
        }
        while let Some(contact) = self.role.joins.next_expired(now) {
            self.notify_watchers(|| format!("join_failed {contact} silent"));
        }
    }

    /// Notes that a server has become a neighbour.
    pub(super) fn note_joined(&mut self, peer: BoxAddress) {
        self.role.joins.asked.remove(&peer);
        self.role.absent.forget(peer);
    }

    /// Handles an unreachable server: if a join through it is pending, reports that join as failed.
    pub(super) fn note_unreachable(&mut self, peer: BoxAddress) {
        if self.role.joins.asked.remove(&peer).is_some() {
            self.notify_watchers(|| format!("join_failed {peer} unreachable"));
        }
    }

    /// Notes that a server's machine refused a connection. Call this before handling the failed dial.
    pub(in crate::server) fn dial_refused(&mut self, peer: BoxAddress, now: Time) {
        let role = &mut *self.role;
        if role.absent.note(peer, now) {
            role.node.forget(peer, !role.first_contacts.contains(&peer));
        }
    }
}
