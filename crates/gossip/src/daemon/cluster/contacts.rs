//! Finding others: contacts that were named by an operator, members that have failed, and the local network.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::grid::hosts;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::MemberId;
use super::keys::Way;

/// Whom to greet, and when.
#[derive(Debug)]
pub(super) struct Contacts {
    contacts: Vec<Contact>,
    /// Whether to greet the local network, too.
    multicast: bool,
    next_at: Time,
    /// How long to wait after the next greeting of all that have not answered.
    pause: Duration,
}

#[derive(Debug)]
struct Contact {
    address: SocketAddr,
    /// The member that has answered there.
    member: Option<MemberId>,
    attempts: u32,
}

/// A greeting to send. Without an address it is for the local network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Greeting {
    pub(super) to: Option<SocketAddr>,
    pub(super) way: Way,
    pub(super) number: u32,
}

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// The number of a greeting that is not for a contact.
pub(super) const OTHER: u32 = u32::MAX;
/// The number of a greeting for the local network.
pub(super) const EVERYBODY: u32 = u32::MAX - 1;

impl Contacts {
    pub(super) fn new(now: Time, addresses: &[SocketAddr], multicast: bool) -> Self {
        let mut contacts = Self { contacts: Vec::new(), multicast, next_at: now, pause: PAUSE_MIN };
        for address in addresses {
            contacts.add(now, *address);
        }
        contacts
    }

    pub(super) fn add(&mut self, now: Time, address: SocketAddr) {
        if !self.contacts.iter().any(|contact| contact.address == address) {
            self.contacts.push(Contact { address, member: None, attempts: 0 });
        }
        (self.next_at, self.pause) = (now, PAUSE_MIN);
    }

    /// A member has answered a greeting with this number.
    pub(super) fn answered(&mut self, number: u32, member: MemberId) {
        let contact = usize::try_from(number).ok().and_then(|index| self.contacts.get_mut(index));
        if let Some(contact) = contact {
            contact.member = Some(member);
        }
    }

    /// The greetings that are due. A contact is greeted until it has answered, and again once the member there is no longer alive.
    pub(super) fn due(
        &mut self,
        now: Time,
        rng: &mut Rng,
        is_alone: bool,
        is_alive: impl Fn(MemberId) -> bool,
    ) -> Vec<Greeting> {
        if now < self.next_at {
            return Vec::new();
        }
        let mut greetings = Vec::new();
        for (number, contact) in (0..).zip(&mut self.contacts) {
            if contact.member.is_some_and(&is_alive) {
                continue;
            }
            contact.attempts += 1;
            // Connections look up the names of hosts. Every other attempt takes one anyway: some networks drop datagrams.
            let by_stream =
                hosts::name_of(contact.address.ip()).is_some() || contact.attempts.is_multiple_of(2);
            let way = if by_stream { Way::Stream } else { Way::Datagram };
            greetings.push(Greeting { to: Some(contact.address), way, number });
        }
        if self.multicast && is_alone {
            greetings.push(Greeting { to: None, way: Way::Datagram, number: EVERYBODY });
        }
        self.pause = if greetings.is_empty() { PAUSE_MAX } else { (self.pause * 2).min(PAUSE_MAX) };
        self.next_at = now + rng.duration(self.pause * 3 / 4, self.pause);
        greetings
    }

    pub(super) fn deadline(&self) -> Time {
        self.next_at
    }
}
