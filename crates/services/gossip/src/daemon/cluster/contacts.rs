//! Discovery: sends `Hello` to the local network and to the seeds. Seeds are the members that the operator
//! has configured as entry points to the cluster.
//!
//! `Hello` alternates between UDP and TCP. If joining fails, the results of the TCP attempts reveal the
//! cause.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::grid::hosts;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::MemberId;
use super::keys::Way;
use crate::daemon::model::{Problem, ProblemKind};

/// The seed members and the schedule for contacting them.
#[derive(Debug)]
pub(super) struct Contacts {
    contacts: Vec<Contact>,
    next_number: u32,
    /// Whether to also send `Hello` by multicast.
    multicast: bool,
    next_at: Time,
    /// The current backoff between rounds of `Hello` messages.
    backoff: Duration,
}

#[derive(Debug)]
struct Contact {
    address: SocketAddr,
    /// The number in each `Hello` to this contact.
    number: u32,
    /// The member that responded at this address.
    member: Option<MemberId>,
    /// Whether the address is only a stored one, and was not given by the operator.
    is_remembered: bool,
    /// The number of `Hello` messages sent to this contact since the last successful join through it.
    attempts: u32,
    /// Whether a `Hello` sent over TCP has not been answered yet.
    awaits_welcome: bool,
    finding: Finding,
}

/// What the attempts so far have shown about a contact.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    Silent,
    /// No TCP connection could be opened, for this reason.
    Unreachable(String),
    /// The contact has closed this many consecutive connections without answering, as a daemon does if it
    /// cannot decrypt a packet. A single closed connection proves nothing, because the contact may have
    /// crashed.
    HangsUp {
        times: u32,
    },
    /// The contact has answered this many times over TCP since its last answer over UDP.
    Answers {
        streams: u32,
    },
    /// The contact is this member, as happens when all hosts have the same list of seeds.
    Own,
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
/// The number of attempts after which a failure to join is reported. They take about six seconds.
const REPORT_AT_ATTEMPT: u32 = 4;
/// The number in a `Hello` that is not addressed to a seed. Each `Hello` carries a number that the reply
/// echoes, normally that of the seed.
pub(super) const NOT_A_SEED: u32 = u32::MAX;
/// The number that marks a multicast `Hello`.
pub(super) const MULTICAST: u32 = u32::MAX - 1;

impl Contacts {
    pub(super) fn new(now: Time, addresses: &[SocketAddr], multicast: bool) -> Self {
        let mut contacts =
            Self { contacts: Vec::new(), next_number: 0, multicast, next_at: now, backoff: BACKOFF_MIN };
        for address in addresses {
            contacts.add(now, *address);
        }
        contacts
    }

    pub(super) fn add(&mut self, now: Time, address: SocketAddr) {
        self.remember(address);
        if let Some(contact) = self.at(address) {
            contact.is_remembered = false;
        }
        (self.next_at, self.backoff) = (now, BACKOFF_MIN);
    }

    pub(super) fn remember(&mut self, address: SocketAddr) {
        if self.at(address).is_none() {
            self.contacts.push(Contact {
                address,
                number: self.next_number,
                member: None,
                is_remembered: true,
                attempts: 0,
                awaits_welcome: false,
                finding: Finding::Silent,
            });
            self.next_number = (self.next_number + 1) % MULTICAST;
        }
    }

    /// Stops greeting the remembered contacts other than `addresses`.
    pub(super) fn forget_all_but(&mut self, addresses: &[SocketAddr]) {
        self.contacts.retain(|contact| !contact.is_remembered || addresses.contains(&contact.address));
    }

    fn at(&mut self, address: SocketAddr) -> Option<&mut Contact> {
        self.contacts.iter_mut().find(|contact| contact.address == address)
    }

    fn numbered(&mut self, number: u32) -> Option<&mut Contact> {
        self.contacts.iter_mut().find(|contact| contact.number == number)
    }

    /// The members that have responded.
    pub(super) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.contacts.iter().filter_map(|contact| contact.member)
    }

    /// Whether the operator has named other members to join through, and none of them has responded.
    pub(super) fn are_all_silent(&self) -> bool {
        let mut named =
            self.contacts.iter().filter(|it| !it.is_remembered && it.finding != Finding::Own).peekable();
        named.peek().is_some() && named.all(|contact| contact.member.is_none())
    }

    /// Notes that `member` responded to the `Hello` with this number.
    pub(super) fn answered(&mut self, number: u32, member: MemberId, way: Way) {
        let Some(contact) = self.numbered(number) else { return };
        let streams = match (way, &contact.finding) {
            (Way::Datagram, _) => 0,
            (Way::Stream, Finding::Answers { streams }) => streams.saturating_add(1),
            (Way::Stream, _) => 1,
        };
        (contact.member, contact.awaits_welcome) = (Some(member), false);
        contact.finding = Finding::Answers { streams };
    }

    /// Notes that this member has received its own `Hello` with this number.
    pub(super) fn reached_self(&mut self, number: u32) {
        if let Some(contact) = self.numbered(number) {
            (contact.finding, contact.awaits_welcome) = (Finding::Own, false);
        }
    }

    pub(super) fn stream_failed(&mut self, to: SocketAddr, why: &str) {
        if let Some(contact) = self.at(to)
            && std::mem::take(&mut contact.awaits_welcome)
            && !matches!(contact.finding, Finding::Unreachable(_) | Finding::Own)
        {
            contact.finding = Finding::Unreachable(why.to_owned());
        }
    }

    pub(super) fn stream_closed(&mut self, peer: SocketAddr) {
        if let Some(contact) = self.at(peer)
            && std::mem::take(&mut contact.awaits_welcome)
        {
            let before = if let Finding::HangsUp { times } = contact.finding { times } else { 0 };
            contact.finding = Finding::HangsUp { times: before.saturating_add(1) };
        }
    }

    /// The contacts through which this member cannot join. `is_listed` returns whether the membership table
    /// has a member with the given address.
    pub(super) fn problems(
        &self,
        is_alone: bool,
        has_joined: impl Fn(MemberId) -> bool,
        is_listed: impl Fn(SocketAddr) -> bool,
    ) -> Vec<Problem> {
        let problem = |contact: &Contact| {
            if contact.attempts < REPORT_AT_ATTEMPT || contact.member.is_some_and(&has_joined) {
                return None;
            }
            // Do not report a known member as unresponsive, because the member list already shows that it is
            // down.
            let is_news = || {
                contact.member.is_none()
                    && (is_alone || !contact.is_remembered)
                    && !is_listed(contact.address)
            };
            let cause = match &contact.finding {
                Finding::Silent if is_news() => "it does not respond. Check its address and port".to_owned(),
                Finding::Unreachable(why) if is_news() => format!(
                    "it does not respond ({why}). Check that a daemon runs there, and that no firewall \
                     blocks the port"
                ),
                Finding::HangsUp { times: 2.. } if is_alone || !contact.is_remembered => {
                    "it accepts connections but rejects this member's packets. It probably uses a \
                     different encryption key"
                        .to_owned()
                }
                Finding::Answers { streams: 2.. } => {
                    "it answers over TCP but not over UDP. Check that no firewall blocks UDP on its port \
                     or on this member's port"
                        .to_owned()
                }
                _ => return None,
            };
            let text = format!("cannot join through {}: {cause}", hosts::shown(contact.address));
            Some(Problem { kind: ProblemKind::Join, text })
        };
        self.contacts.iter().filter_map(problem).collect()
    }

    /// The `Hello` messages that are due. A seed is retried unless the member that responded at its address
    /// is among `joined`.
    pub(super) fn due(
        &mut self,
        now: Time,
        rng: &mut Rng,
        is_alone: bool,
        joined: &[MemberId],
    ) -> Vec<Greeting> {
        if now < self.next_at {
            return Vec::new();
        }
        let mut greetings = Vec::new();
        for contact in &mut self.contacts {
            if contact.member.is_some_and(|member| joined.contains(&member)) {
                (contact.attempts, contact.finding) = (0, Finding::Silent);
                continue;
            }
            contact.attempts += 1;
            // Use TCP if the seed is a host name, because only TCP connections resolve names. For other
            // seeds, use TCP on every second attempt, because some networks drop UDP.
            let by_stream =
                hosts::name_of(contact.address.ip()).is_some() || contact.attempts.is_multiple_of(2);
            contact.awaits_welcome |= by_stream;
            let way = if by_stream { Way::Stream } else { Way::Datagram };
            greetings.push(Greeting { to: Some(contact.address), way, number: contact.number });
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
