//! Discovery: sends `Hello` to the local network and to the seeds. Seeds are the members that the operator
//! has configured as entry points to the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use log::warn;
use ovid_agent::grid::hosts;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::MemberId;
use super::keys::Way;

/// The seed members and the schedule for contacting them.
#[derive(Debug)]
pub(super) struct Contacts {
    contacts: Vec<Contact>,
    /// Whether to also send `Hello` by multicast.
    multicast: bool,
    next_at: Time,
    /// The current backoff between rounds of `Hello` messages.
    backoff: Duration,
}

#[derive(Debug)]
struct Contact {
    address: SocketAddr,
    /// The member that responded at this address.
    member: Option<MemberId>,
    attempts: u32,
}

/// A `Hello` to send. If `to` is `None`, it is sent by multicast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Greeting {
    pub(super) to: Option<SocketAddr>,
    pub(super) way: Way,
    pub(super) number: u32,
}

const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// A seed that has never responded is reported once, after about ten seconds.
const WARN_AT_ATTEMPT: u32 = 5;
/// The number in a `Hello` that is not addressed to a seed. Each `Hello` carries a number that the reply
/// echoes, normally the index of the seed.
pub(super) const NOT_A_SEED: u32 = u32::MAX;
/// The number that marks a multicast `Hello`.
pub(super) const MULTICAST: u32 = u32::MAX - 1;

impl Contacts {
    pub(super) fn new(now: Time, addresses: &[SocketAddr], multicast: bool) -> Self {
        let mut contacts = Self { contacts: Vec::new(), multicast, next_at: now, backoff: BACKOFF_MIN };
        for address in addresses {
            contacts.add(now, *address);
        }
        contacts
    }

    pub(super) fn add(&mut self, now: Time, address: SocketAddr) {
        if !self.contacts.iter().any(|contact| contact.address == address) {
            self.contacts.push(Contact { address, member: None, attempts: 0 });
        }
        (self.next_at, self.backoff) = (now, BACKOFF_MIN);
    }

    /// Notes that `member` responded to the `Hello` with this number.
    pub(super) fn answered(&mut self, number: u32, member: MemberId) {
        let contact = usize::try_from(number).ok().and_then(|index| self.contacts.get_mut(index));
        if let Some(contact) = contact {
            contact.member = Some(member);
        }
    }

    /// The `Hello` messages that are due. A seed is retried until it responds. Retries resume if the member
    /// that responded is no longer alive.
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
            if contact.attempts == WARN_AT_ATTEMPT && contact.member.is_none() {
                warn!(
                    "gossip: cannot join through {}, which does not respond; retrying. Check its port and the key",
                    hosts::shown(contact.address)
                );
            }
            // Use TCP if the seed is a host name, because only TCP connections resolve names. For other
            // seeds, use TCP on every second attempt, because some networks drop UDP.
            let by_stream =
                hosts::name_of(contact.address.ip()).is_some() || contact.attempts.is_multiple_of(2);
            let way = if by_stream { Way::Stream } else { Way::Datagram };
            greetings.push(Greeting { to: Some(contact.address), way, number });
        }
        if self.multicast && is_alone {
            greetings.push(Greeting { to: None, way: Way::Datagram, number: MULTICAST });
        }
        self.backoff = if greetings.is_empty() { BACKOFF_MAX } else { (self.backoff * 2).min(BACKOFF_MAX) };
        self.next_at = now + rng.duration(self.backoff * 3 / 4, self.backoff);
        greetings
    }

    pub(super) fn deadline(&self) -> Time {
        self.next_at
    }
}
