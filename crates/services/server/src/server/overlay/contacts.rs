//! Resolves the host names of contacts, the servers through which this one joins the overlay. The membership
//! protocol uses only IP addresses, so a name must be resolved before the join. It is resolved again while
//! this server has no neighbours, since the contact's address may have changed.

use std::net::IpAddr;
use std::time::Duration;

use ovid_agent::grid::BoxAddress;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

/// The initial and maximum backoff between two lookups of the same name.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// All contacts given by host name.
#[derive(Debug, Default)]
pub(super) struct Contacts(SortedMap<BoxAddress, Contact>);

#[derive(Clone, Copy, Debug)]
struct Contact {
    /// When the next lookup is due.
    at: Time,
    backoff: Duration,
    /// Whether the name has never been resolved. Once it resolves, this server joins through the contact even
    /// if it already has neighbours.
    is_new: bool,
}

impl Contacts {
    pub(super) fn add(&mut self, contact: BoxAddress, now: Time) {
        self.0.insert(contact, Contact { at: now, backoff: BACKOFF_MIN, is_new: true });
    }

    /// When the next lookup is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.values().map(|contact| contact.at).min()
    }

    /// The hosts whose lookup is due.
    pub(super) fn due(&mut self, now: Time, is_alone: bool) -> Vec<IpAddr> {
        let mut hosts = Vec::new();
        for (name, contact) in self.0.iter_mut().filter(|(_, contact)| contact.at <= now) {
            if is_alone || contact.is_new {
                hosts.push(name.ip());
                contact.at = now + contact.backoff;
                contact.backoff = (contact.backoff * 2).min(BACKOFF_MAX);
            } else {
                (contact.at, contact.backoff) = (now + BACKOFF_MAX, BACKOFF_MIN);
            }
        }
        hosts
    }

    /// The contacts to join through, now that `host` has been resolved.
    pub(super) fn found(&mut self, host: IpAddr, is_alone: bool) -> Vec<BoxAddress> {
        let there = self.0.iter_mut().filter(|(name, _)| name.ip() == host);
        there
            .filter_map(|(name, contact)| (std::mem::take(&mut contact.is_new) || is_alone).then_some(*name))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_looked_up_until_it_is_found_and_again_while_there_are_no_neighbours() {
        let contact = BoxAddress::read("a.example:3001").expect("a name");
        let (mut contacts, now) = (Contacts::default(), Time::ZERO);
        contacts.add(contact, now);
        assert_eq!(contacts.due(now, false), [contact.ip()]);
        assert!(contacts.due(now, false).is_empty());
        assert_eq!(contacts.due(now + BACKOFF_MIN, false), [contact.ip()]);
        assert_eq!(contacts.found(contact.ip(), false), [contact]);
        assert!(contacts.found(contact.ip(), false).is_empty(), "already joined through this contact");
        let later = now + BACKOFF_MAX;
        assert!(contacts.due(later, false).is_empty(), "there are neighbours");
        assert_eq!(contacts.deadline(), Some(later + BACKOFF_MAX));
        assert_eq!(contacts.due(later + BACKOFF_MAX, true), [contact.ip()]);
        assert_eq!(contacts.found(contact.ip(), true), [contact]);
    }
}
