//! The status that a node reports to its user: connectivity, group membership and message delivery.

use std::fmt;
use std::net::SocketAddr;

use ovid_agent::time::{POSSIBLE_FROM_MS, Time};

use super::Node;
use crate::groups::group::Access;
use crate::groups::history::AHEAD_MS_MAX;
use crate::groups::message::{GroupId, MessageId};
use crate::groups::person::PersonId;
use crate::groups::policy::Role;
use crate::groups::relay::Topic;

/// Whether a node can reach other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Connection {
    pub is_connected: bool,
    /// The number of relays to which the node is logged in.
    pub relays: usize,
}

/// The delivery state of one of the user's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// No other node is known to have the message.
    Waiting,
    /// For each recipient, a relay that the recipient uses says that it has stored the message, with
    /// everything that is needed to read it.
    Held,
    /// A relay has stored the message, but a recipient is not known to use that relay.
    Unreachable,
    /// No other node is known to have the message, and the outbox has no room for it.
    OutboxFull,
    /// `to` is the number of users who have signed a receipt for the message, and `of` is the number of
    /// intended recipients.
    Delivered { to: usize, of: usize },
}

/// Signals that the connection state, or a delivery state or the user's membership in a group, may have
/// changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StatusEvent {
    Connection,
    Delivery(GroupId),
    Membership(GroupId),
}

/// Why the user is not a member of a group that this node follows, and will not become one by waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exclusion {
    Removed,
    /// The user has left on another machine.
    Left,
    InvitationClosed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Membership {
    pub person: PersonId,
    pub role: Role,
    pub is_online: bool,
}

/// Appended to the description of a private group that has not admitted the user yet.
pub(crate) const NOT_ADMITTED: &str = ". You are not a member yet: wait until the inviter's node is online";

impl Node {
    pub(crate) fn next_status(&mut self) -> Option<StatusEvent> {
        self.status.pop_first()
    }

    pub(crate) fn connection(&self) -> Connection {
        self.connection
    }

    /// The other nodes that this node uses as relays, whether or not they are reachable. A host name appears
    /// as its [placeholder](ovid_agent::grid::hosts).
    pub(crate) fn relay_addresses(&self) -> Vec<SocketAddr> {
        self.relays.addresses().collect()
    }

    /// The delivery state of one of the user's messages. Public groups have no receipts, so their messages
    /// have a state only until the node connects to another follower.
    pub(crate) fn delivery(&self, id: GroupId, message: MessageId) -> Option<Delivery> {
        let (group, me) = (self.groups.get(&id)?, self.me.identity.id());
        let (follower, author) = (&group.follower, message.stream.author);
        let message =
            follower.history().get(message).filter(|_| author == me && group.other(me) != Some(me))?;
        let Some(slot) = follower.slot_of(message) else {
            return group.alone_since_ms.filter(|since| *since <= message.time_ms).map(|_| Delivery::Waiting);
        };
        if let (to @ 1.., lacking) = follower.readers(message.id) {
            return Some(Delivery::Delivered { to, of: to + lacking });
        }
        if follower.is_blocked() && !self.is_posted(id, message.id) {
            return Some(Delivery::OutboxFull);
        }
        let (topic, inbox) =
            (group.topic.filter(|_| follower.has_posted_policy()), group.other(me).map(Topic));
        let relays = topic.map_or_default(|topic| self.relays.holders(topic, slot, inbox));
        let is_served = |person| relays.iter().any(|relay| self.relay_users.contains(person, *relay));
        // Recipients refuse a message with a wrong date, and only its author can sign it again.
        let is_dated = (POSSIBLE_FROM_MS..=self.checked_ms + AHEAD_MS_MAX).contains(&message.time_ms);
        Some(if relays.is_empty() || !is_dated {
            Delivery::Waiting
        } else if follower.lacking(message.id).all(is_served) {
            Delivery::Held
        } else {
            Delivery::Unreachable
        })
    }

    /// Whether one of the user's messages is in the outbox.
    pub(in crate::groups) fn is_posted(&self, id: GroupId, message: MessageId) -> bool {
        self.groups.get(&id).is_some_and(|group| {
            let slot = group.follower.history().get(message).and_then(|it| group.follower.slot_of(it));
            group.topic.zip(slot).is_some_and(|(topic, slot)| self.relays.outbox.is_pending(topic, slot))
        })
    }

    /// The members of a private group or direct conversation, or the online users of a public group.
    pub(crate) fn members(&self, id: GroupId) -> Vec<Membership> {
        let Some(group) = self.groups.get(&id) else { return Vec::new() };
        let follower = &group.follower;
        let mut people: Vec<PersonId> = match follower.group().access() {
            Access::Private { .. } => follower.policy().members().keys().copied().collect(),
            Access::Direct { people: (one, other), .. } => vec![*one, *other],
            Access::Open | Access::Founded => follower.people().online().map(|(person, _)| person).collect(),
        };
        people.dedup();
        let is_online = |person| follower.people().get(person).is_some_and(|known| known.is_online);
        let member = |person| Membership { person, role: group.role(person), is_online: is_online(person) };
        people.into_iter().map(member).collect()
    }

    pub(crate) fn exclusion(&self, id: GroupId) -> Option<Exclusion> {
        let (policy, me) = (self.groups.get(&id)?.follower.policy(), self.me.identity.id());
        if policy.is_removed(me) {
            Some(Exclusion::Removed)
        } else if policy.is_turned_away(me) {
            Some(Exclusion::InvitationClosed)
        } else {
            (policy.has_left(me) && policy.application(me).is_none()).then_some(Exclusion::Left)
        }
    }

    /// A sentence that says who can read a group.
    pub(crate) fn about(&self, id: GroupId) -> String {
        let Some(group) = self.groups.get(&id) else { return String::new() };
        let (label, me, policy) = (self.label(id), self.me.identity.id(), group.follower.policy());
        let mut invitations = self.invitations_named(policy.group().name());
        if !policy.group().is_sealed() {
            let text = format!("{label} is public: anyone can join it and read its history");
            return match invitations.next() {
                Some((from, _)) => {
                    format!("{text}. It is not the private group to which {} invited you", self.name_of(from))
                }
                None => text,
            };
        }
        if !policy.group().is_private() {
            return format!("this conversation is private: only you and {label} can read it");
        }
        let inviter = invitations.find(|(_, invitation)| invitation.group() == policy.group());
        let inviter = inviter.map_or_default(|(from, _)| format!(". {} invited you", self.name_of(from)));
        let standing = match self.exclusion(id) {
            Some(Exclusion::Removed) => ". You were removed from it",
            Some(Exclusion::Left) => ". You have left it: to return, ask for a new invitation",
            Some(Exclusion::InvitationClosed) => ". Your invitation is closed: ask for a new invitation",
            None if group.role(me) != Role::Outsider => "",
            None if policy.application(me).is_some() => NOT_ADMITTED,
            None => ". You are not a member: ask for a new invitation",
        };
        format!("{label} is private: only its members can read it{inviter}{standing}")
    }

    /// Notes the time that other nodes confirm, which bounds the dates of the messages that count as held.
    pub(super) fn check_clock(&mut self, now: Time, trusts_own: bool) {
        let dht = self.dht.as_ref().filter(|dht| dht.has_compared_clocks());
        let unix_ms = match dht {
            Some(dht) if self.clock.correction_ms() == 0 => dht.unix_ms(now),
            None if !trusts_own => return,
            _ => self.at(now).unix_ms,
        };
        if std::mem::replace(&mut self.checked_ms, unix_ms).abs_diff(unix_ms) > AHEAD_MS_MAX / 2 {
            self.status.extend(self.by_topic.values().copied().map(StatusEvent::Delivery));
        }
    }

    /// Recomputes the connection state, and emits an event if it has changed.
    pub(super) fn update_connection(&mut self) {
        let relays = self.relays.connected();
        let links = relays + self.relay.clients() + self.linked.len();
        // When the last link breaks, disregard earlier DHT datagrams too, because the DHT takes much longer
        // to detect that the same peer is gone.
        if std::mem::replace(&mut self.links, links) > 0 && links == 0 {
            self.dht_heard_at = None;
        }
        let connection = Connection { is_connected: links > 0 || self.dht_heard_at.is_some(), relays };
        if std::mem::replace(&mut self.connection, connection) != connection {
            self.status.insert(StatusEvent::Connection);
        }
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.is_connected, self.relays) {
            (false, _) => f.write_str(
                "not connected to any other node, so messages wait here. To connect, start the node with \
                 --join HOST or --lan, and check that the other node is running",
            ),
            (true, 0) => f.write_str("connected, without a relay"),
            (true, 1) => f.write_str("connected, with 1 relay"),
            (true, relays) => write!(f, "connected, with {relays} relays"),
        }
    }
}

impl fmt::Display for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Waiting => f.write_str("waiting"),
            Self::OutboxFull => f.write_str("waiting: your outbox is full of unconfirmed messages"),
            Self::Held => f.write_str("held by a relay"),
            Self::Unreachable => f.write_str("waiting: a recipient is not known to use your relay"),
            Self::Delivered { to, of } if to < of => write!(f, "delivered to {to} of {of}"),
            Self::Delivered { .. } => f.write_str("delivered"),
        }
    }
}
