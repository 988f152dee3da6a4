//! Joining an overlay: through the contacts that the server was started with, and through those that masters name in `join`.

use std::net::IpAddr;

use ovid_agent::grid::BoxAddress;
use ovid_agent::time::Time;

use super::OverlayRole;
use crate::server::core::Core;
use crate::server::outputs::Action;

impl Core<OverlayRole> {
    /// Asks a server to let this one in: at once, or as soon as its name is looked up.
    pub(super) fn ask_contact(&mut self, contact: BoxAddress, now: Time) {
        if contact.is_named() {
            self.role.contacts.add(contact, now);
            self.look_up_contacts(now);
        } else {
            self.with_node(now, |node| node.join(now, contact));
        }
    }

    /// Requests the look-ups that are due.
    pub(super) fn look_up_contacts(&mut self, now: Time) {
        let is_alone = self.role.is_alone();
        for host in self.role.contacts.due(now, is_alone) {
            self.outputs.act(Action::LookUp(host));
        }
    }

    /// A host was looked up: its servers are asked at each of its addresses.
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

    /// A master wants this server to join the overlay that `contact` is in. `false` if too many joins wait.
    pub(super) fn ask_to_join(&mut self, contact: BoxAddress, now: Time) -> bool {
        let fits = self.role.joins.ask(contact);
        self.carry_out_joins(now);
        fits
    }

    /// Starts the joins that are due and reports those that got no answer in time.
    pub(super) fn carry_out_joins(&mut self, now: Time) {
        loop {
            let role = &mut *self.role;
            let is_alone = role.is_alone();
            let Some(contact) = role.joins.next(is_alone, now) else { break };
            if !role.node.membership().is_active(contact) {
                // Time for the dial and the request, and for both again if the contact changes links meanwhile.
                role.joins.asked.insert(contact, now + role.timeout * 2);
                self.with_node(now, |node| node.join(now, contact));
            }
        }
        while let Some(contact) = self.role.joins.next_late(now) {
            self.notify_watchers(|| format!("join_failed {contact} silent"));
        }
    }

    /// A server has become a neighbour.
    pub(super) fn note_joined(&mut self, peer: BoxAddress) {
        self.role.joins.asked.remove(&peer);
        self.role.absent.forget(peer);
    }

    /// A server could not be reached.
    pub(super) fn note_unreachable(&mut self, peer: BoxAddress) {
        if self.role.joins.asked.remove(&peer).is_some() {
            self.notify_watchers(|| format!("join_failed {peer} unreachable"));
        }
    }

    /// A server's machine refused the connection. To be called before the failed dial is handled.
    pub(in crate::server) fn dial_refused(&mut self, peer: BoxAddress, now: Time) {
        let role = &mut *self.role;
        if role.absent.note(peer, now) {
            role.node.forget(peer, !role.first_contacts.contains(&peer));
        }
    }
}
