//! A setting: one policy change with its author, timestamp and signature.

use ovid_agent::codec::{Encoded, encoded};
use sha2::{Digest, Sha256};

use crate::groups::group::GroupSecret;
use crate::groups::message::GroupId;
use crate::groups::person::{BoxKey, Identity, PersonId, Signature};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    pub author: PersonId,
    /// Unix time in milliseconds.
    pub time_ms: u64,
    /// The change that this setting makes.
    pub ruling: PolicyChange,
    pub signature: Signature,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PolicyChange {
    Moderator {
        person: PersonId,
        yes: bool,
    },
    /// Opens or closes an invitation. `key` is the public key derived from the invitation's seed.
    Invitation {
        key: PersonId,
        is_open: bool,
    },
    Removed {
        person: PersonId,
        yes: bool,
    },
    /// The user cannot write until `until_ms`. Zero unmutes the user, and [`FOR_GOOD`] mutes them
    /// indefinitely.
    Muted {
        person: PersonId,
        until_ms: u64,
    },
    Topic(String),
    /// A membership in a private group, granted by a moderator or claimed with an invitation.
    Member {
        person: PersonId,
        box_key: BoxKey,
        nick: String,
        ticket: Option<Ticket>,
    },
}

/// Proves that a user has an invitation: the invitation's key has signed the user's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub invitation: PersonId,
    pub signature: Signature,
}

/// The piece of state that a setting writes. Only each author's latest setting for a register is kept.
///
/// Each variant depends only on the variants that are declared before it, so settings are evaluated and sent
/// in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Register {
    Moderator(PersonId),
    Invitation(PersonId),
    Removed(PersonId),
    Muted(PersonId),
    Topic,
    Member(PersonId),
}

encoded! { struct Setting { author, time_ms, ruling, signature } }
encoded! { struct Ticket { invitation, signature } }
encoded! {
    enum PolicyChange {
        0 => Moderator { person, yes },
        1 => Invitation { key, is_open },
        2 => Removed { person, yes },
        3 => Muted { person, until_ms },
        4 => Topic(topic),
        5 => Member { person, box_key, nick, ticket },
    }
}

/// The `until_ms` of an indefinite mute.
pub(crate) const FOR_GOOD: u64 = u64::MAX;
pub(crate) const TOPIC_BYTES_MAX: usize = 400;
pub(crate) const NICK_BYTES_MAX: usize = 64;

impl Setting {
    pub(super) fn new(group: GroupId, author: &Identity, time_ms: u64, ruling: PolicyChange) -> Self {
        let mut setting = Self { author: author.id(), time_ms, ruling, signature: [0; 64] };
        setting.signature = author.sign(&setting.signed(group));
        setting
    }

    /// Checks that the author signed the setting for this group, and that its ticket, if any, is genuine.
    pub(super) fn is_genuine(&self, group: GroupId) -> bool {
        let has_ticket = match &self.ruling {
            PolicyChange::Member { person, ticket: Some(ticket), .. } => ticket.is_genuine(group, *person),
            _ => true,
        };
        has_ticket && self.author.has_signed(&self.signed(group), &self.signature)
    }

    pub(super) fn hash(&self) -> [u8; 32] {
        Sha256::digest(self.encoded()).into()
    }

    fn signed(&self, group: GroupId) -> Vec<u8> {
        let mut bytes = b"ovid herd setting".to_vec();
        group.put(&mut bytes);
        self.author.put(&mut bytes);
        self.time_ms.put(&mut bytes);
        self.ruling.put(&mut bytes);
        bytes
    }
}

impl PolicyChange {
    pub(super) fn register(&self) -> Register {
        match *self {
            Self::Moderator { person, .. } => Register::Moderator(person),
            Self::Invitation { key, .. } => Register::Invitation(key),
            Self::Removed { person, .. } => Register::Removed(person),
            Self::Muted { person, .. } => Register::Muted(person),
            Self::Topic(_) => Register::Topic,
            Self::Member { person, .. } => Register::Member(person),
        }
    }

    /// Whether the change's texts are within their limits and free of control characters.
    pub(super) fn has_valid_text(&self) -> bool {
        let is_proper = |text: &str, max| text.len() <= max && !text.chars().any(char::is_control);
        match self {
            Self::Topic(topic) => is_proper(topic, TOPIC_BYTES_MAX),
            Self::Member { nick, .. } => is_proper(nick, NICK_BYTES_MAX),
            _ => true,
        }
    }
}

impl Ticket {
    /// Creates the proof that `newcomer` has the invitation with this seed.
    pub(super) fn new(group: GroupId, seed: GroupSecret, newcomer: PersonId) -> Self {
        let invitation = Identity::of_seed(seed.0);
        Self { invitation: invitation.id(), signature: invitation.sign(&Self::signed(group, newcomer)) }
    }

    fn is_genuine(&self, group: GroupId, newcomer: PersonId) -> bool {
        self.invitation.has_signed(&Self::signed(group, newcomer), &self.signature)
    }

    fn signed(group: GroupId, newcomer: PersonId) -> Vec<u8> {
        let mut bytes = b"ovid herd ticket".to_vec();
        group.put(&mut bytes);
        newcomer.put(&mut bytes);
        bytes
    }
}

impl Register {
    /// Whether this register holds a user's membership or [departure](super::farewell).
    pub(super) fn is_about(self, person: PersonId) -> bool {
        [Self::Member(person), Self::Muted(person), Self::Invitation(person)].contains(&self)
    }

    /// How many registers of this kind are kept per author. The most recently written ones are kept.
    pub(super) fn limit(self) -> usize {
        match self {
            Self::Moderator(_) => 100,
            Self::Invitation(_) | Self::Removed(_) | Self::Muted(_) | Self::Member(_) => 1_000,
            Self::Topic => 1,
        }
    }

    /// A number that identifies the register's kind. Registers of the same kind share one limit.
    pub(super) fn kind(self) -> u8 {
        match self {
            Self::Moderator(_) => 0,
            Self::Invitation(_) => 1,
            Self::Removed(_) => 2,
            Self::Muted(_) => 3,
            Self::Topic => 4,
            Self::Member(_) => 5,
        }
    }
}
