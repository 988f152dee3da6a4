//! End-to-end encryption of private groups and direct conversations.
//!
//! **Direct conversations** have one permanent key, derived from the two users' shared secret.
//!
//! **Private groups** rotate their key whenever a user may have lost access. Each key belongs to an *epoch*
//! of the group's policy. The epoch changes whenever a user leaves or is removed, an invitation is closed
//! or the moderators change. A writer uses a key that belongs to the current epoch and whose creator is still
//! a member. If several keys qualify, every writer picks the one with the greatest id. If none does, the
//! writer creates a key, encrypts it once for each member, and sends it as a message just before the text.
//!
//! **Guarantees and limits.** A user who has left counts as removed.
//! - A removed user cannot read messages whose authors knew of the removal.
//! - A key that a removed user created is not used for new messages, even if it arrives after the removal.
//! - Newcomers can read the history, and get the keys for it from any node that follows the group (a
//!   follower). A key is given only to members, and never to a user whose removal was in effect when the key
//!   was created. A readmitted user therefore cannot read the messages written during their absence.
//! - A writer who leaves messages at a relay also leaves their key there, encrypted for the same members who
//!   could request it.
//! - Keys are kept as long as the messages that use them. An attacker who steals a member's disk can read the
//!   messages on it.
//! - Settings, requests and presence are encrypted with a key derived from the secret salt in the group's
//!   invitations ([`Envelope`]). Anyone who was ever invited can therefore read any such packet that they
//!   receive.
//!
//! **The members' copies of a group key** are encrypted with an ephemeral X25519 key, not with the writer's
//! own key. The writer's secret key alone therefore cannot open other members' copies, and no two group keys
//! are encrypted with the same secret. The signature of the message identifies the key's creator.

mod exchange;
mod key;
mod seal;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, Rest, encoded};
use ovid_agent::sorted::SortedSet;
use thiserror::Error;

pub(crate) use self::key::KeyId;
use self::key::{GroupKey, NewKey};
pub(crate) use self::seal::Envelope;
use self::seal::{OVERHEAD, Secret};
use super::group::{Access, GroupRef};
use super::message::{BODY_BYTES_MAX, Content};
use super::person::{Identity, PersonId};
use super::policy::{GroupPolicy, Mark, Role};

/// A user's keys for one group. The encoded keyring contains the secret keys, so a file that holds it must be
/// readable only by the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keyring {
    group: GroupRef,
    /// In the order in which they were received.
    keys: Vec<GroupKey>,
}

/// The encrypted message bodies that are needed to send one text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sealed {
    /// Bodies that distribute a new key. They must precede `body`.
    pub keys: Vec<Bytes>,
    pub body: Bytes,
}

/// The result of decrypting a message body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Opened {
    Content(Content),
    /// The body carried a key that is now in the keyring. It may unlock other messages.
    Learned(KeyId),
    /// The body needs a missing key, which another follower may have: see [`Keyring::request`].
    Missing(KeyId),
    /// The body is malformed or cannot be decrypted with any key.
    Damaged,
}

impl Opened {
    pub(crate) fn content(self) -> Option<Content> {
        match self {
            Self::Content(content) => Some(content),
            _ => None,
        }
    }
}

/// Why a text cannot be encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum SealError {
    #[error("you are not a member of this group")]
    Outsider,
    #[error("the text is too long")]
    Long,
}

/// The body of a message in a private or direct group.
enum Body {
    Text {
        key: KeyId,
        sealed: Bytes,
    },
    /// A [`NewKey`], wrapped in an [`Envelope`] because it reveals the members.
    NewKey(Bytes),
    /// A text in a direct conversation.
    Direct(Bytes),
}

encoded! { struct Keyring { group, keys } }
encoded! {
    enum Body {
        0 => Text { key, sealed as Rest },
        1 => NewKey(sealed as Rest),
        2 => Direct(sealed as Rest),
    }
}

/// The maximum number of keys. Beyond it, the oldest key is evicted, and is requested again if a message
/// needs it.
const KEYS_MAX: usize = 1_000;
/// The bytes that encryption and framing add to a text.
const TEXT_OVERHEAD: usize = 1 + size_of::<KeyId>() + OVERHEAD;

impl KeyId {
    /// The key of a text in a private group.
    pub(super) fn of_body(body: &Bytes) -> Option<Self> {
        if let Ok(Body::Text { key, .. }) = Reader::new(body).read_all() { Some(key) } else { None }
    }
}

impl Keyring {
    pub(crate) fn new(group: GroupRef) -> Self {
        Self { group, keys: Vec::new() }
    }

    /// Builds the message bodies for a text written by `me`. In public groups, the body is the plaintext
    /// content. `fresh` supplies random bytes.
    pub(crate) fn seal(
        &mut self,
        me: &Identity,
        policy: &GroupPolicy,
        content: &Content,
        fresh: &mut dyn FnMut() -> [u8; 32],
    ) -> Result<Sealed, SealError> {
        let text = content.to_bytes();
        if text.len() + TEXT_OVERHEAD > BODY_BYTES_MAX {
            return Err(SealError::Long);
        }
        if policy.role(me.id()) == Role::Outsider {
            return Err(SealError::Outsider);
        }
        let (mut keys, author) = (Vec::new(), &me.id().0);
        let body = match self.group.access() {
            Access::Open | Access::Founded => return Ok(Sealed { keys, body: text }),
            Access::Direct { secret, .. } => {
                Body::Direct(direct(secret.0).seal(author, &text, fresh()).into())
            }
            Access::Private { .. } => {
                let key = if let Some(key) = self.current(policy) {
                    key.clone()
                } else {
                    let key = GroupKey::new(self.group.id(), me, policy.epoch().clone(), fresh());
                    keys = self.bodies_of(&key, policy, fresh);
                    self.keep(key.clone());
                    key
                };
                let sealed = Secret(key.secret).seal(author, &text, fresh()).into();
                Body::Text { key: key.id, sealed }
            }
        };
        Ok(Sealed { keys, body: body.encoded().into() })
    }

    /// Decrypts the body of a message signed by `author`. If the body carries a key, adds it to the keyring.
    pub(crate) fn open(&mut self, me: &Identity, author: PersonId, body: &Bytes) -> Opened {
        match (Reader::new(body).read_all(), self.group.access()) {
            (Ok(Body::NewKey(sealed)), Access::Private { .. }) => self.learn(me, author, &sealed),
            _ => self.read(author, body),
        }
    }

    /// Like [`open`](Self::open), but only for texts: it never adds a key.
    pub(crate) fn read(&self, author: PersonId, body: &Bytes) -> Opened {
        let content = |text: Option<Vec<u8>>| {
            text.and_then(|text| Content::read(&text).ok()).map_or(Opened::Damaged, Opened::Content)
        };
        if !self.group.is_sealed() {
            return content(Some(body.to_vec()));
        }
        match (Reader::new(body).read_all(), self.group.access()) {
            (Ok(Body::Direct(sealed)), Access::Direct { secret, .. }) => {
                content(direct(secret.0).open(&author.0, &sealed))
            }
            (Ok(Body::Text { key: id, sealed }), Access::Private { .. }) => {
                let key = self.keys.iter().find(|key| key.id == id);
                key.map_or(Opened::Missing(id), |key| content(Secret(key.secret).open(&author.0, &sealed)))
            }
            _ => Opened::Damaged,
        }
    }

    /// Drops the keys that none of `bodies` uses, except the current key. `bodies` must cover the whole
    /// history.
    pub(crate) fn keep_used<'b>(
        &mut self,
        policy: &GroupPolicy,
        bodies: impl IntoIterator<Item = &'b Bytes>,
    ) {
        let mut used: SortedSet<_> = self.current(policy).map(|key| key.id).into_iter().collect();
        used.extend(bodies.into_iter().filter_map(KeyId::of_body));
        self.keys.retain(|key| used.contains(&key.id));
    }

    pub(super) fn contains(&self, id: KeyId) -> bool {
        self.keys.iter().any(|key| key.id == id)
    }

    pub(super) fn is_current(&self, policy: &GroupPolicy, id: KeyId) -> bool {
        self.current(policy).is_some_and(|key| key.id == id)
    }

    /// The key for new messages. Followers with the same keys and policy pick the same one.
    fn current(&self, policy: &GroupPolicy) -> Option<&GroupKey> {
        let is_current = |key: &&GroupKey| {
            key.epoch.tag == policy.epoch().tag && policy.role(key.creator) != Role::Outsider
        };
        self.keys.iter().filter(is_current).max_by_key(|key| key.id)
    }

    fn bodies_of(
        &self,
        key: &GroupKey,
        policy: &GroupPolicy,
        fresh: &mut dyn FnMut() -> [u8; 32],
    ) -> Vec<Bytes> {
        let envelope = Envelope::of(&self.group).expect("private groups have a secret");
        let parts = key.sealed_for(policy.members().iter(), fresh());
        parts
            .iter()
            .map(|part| Body::NewKey(envelope.seal(&part.encoded(), fresh())).encoded().into())
            .collect()
    }

    /// The key that `body` distributes, if it was created while `me` was removed. No follower hands it over.
    pub(super) fn withheld(&self, me: PersonId, body: &Bytes) -> Option<KeyId> {
        let Ok(Body::NewKey(sealed)) = Reader::new(body).read_all() else { return None };
        self.new_key(&sealed).filter(|new| new.epoch.removed.contains(&Mark::of(me))).map(|new| new.id)
    }

    fn new_key(&self, sealed: &[u8]) -> Option<NewKey> {
        Reader::copying(&Envelope::of(&self.group)?.open(sealed)?).read_all().ok()
    }

    fn learn(&mut self, me: &Identity, creator: PersonId, sealed: &[u8]) -> Opened {
        let Some(new) = self.new_key(sealed) else { return Opened::Damaged };
        let id = new.id;
        if self.keys.iter().any(|key| key.id == id) {
            return Opened::Learned(id);
        }
        let Some(key) = new.open(self.group.id(), me, creator) else { return Opened::Missing(id) };
        self.keep(key);
        Opened::Learned(id)
    }

    fn keep(&mut self, key: GroupKey) {
        if self.keys.len() == KEYS_MAX {
            self.keys.remove(0);
        }
        self.keys.push(key);
    }
}

fn direct(secret: [u8; 32]) -> Secret {
    Secret(secret).derive(b"direct", &[])
}
